//! `quorate snapshot save`: saves a verified snapshot of a running cluster, or the disk of a
//! stopped replica.

use super::from_data;
use crate::Failure;
use crate::audit::download::{self, Bandwidth};
use crate::globals::Globals;
use clap::Args;
use quorate_client::internal::{SavedSnapshot, save_snapshot};
use quorate_core::size::Size;
use quorate_state::RawService;
use std::path::PathBuf;
use std::sync::Arc;

/// Save a snapshot of a running cluster, or of a stopped replica
///
/// The snapshot contains every write that was acknowledged before the command began. It is verified
/// while it arrives, so a lying replica cannot change it. The client needs the right to read all
/// keys. An earlier snapshot in FILE is replaced only by a complete one, and never with
/// --from-data.
///
/// After the loss of a quorum, --from-data saves what one surviving disk has: see "Lost quorum" in
/// docs/guides/restore.md.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate snapshot save backup.snapshot
  quorate snapshot save backup.snapshot --max-bandwidth 200MiB -o json | jq .seq
  quorate snapshot save acme.snapshot --from-data /var/lib/quorate")]
pub struct Save {
    /// The file to write
    file: PathBuf,
    #[command(flatten)]
    bandwidth: Bandwidth,
    /// Read the data directory of a stopped replica instead, without changing it
    #[arg(long, value_name = "DIR", conflicts_with = "max_bandwidth")]
    from_data: Option<PathBuf>,
    /// Use the epoch proofs in another disk's snapshot, if 'quorate snapshot restore' asks for that
    #[arg(long, value_name = "FILE", requires = "from_data")]
    epoch_proofs: Option<PathBuf>,
}

impl Save {
    pub fn run(&self, globals: &Globals, service: Arc<dyn RawService>) -> Result<(), Failure> {
        if let Some(data) = &self.from_data {
            let proofs = self.epoch_proofs.as_deref();
            return from_data::save(data, &self.file, proofs, globals.output());
        }
        let file = self.file.display();
        let saved = download::run(
            globals,
            globals.config()?,
            service,
            async |client, bar, stops| {
                let pace = self.bandwidth.pace(bar);
                tokio::select! {
                    saved = save_snapshot(client, &self.file, &pace) => Ok(saved?),
                    () = stops.next() => Err(Failure::refused(format!("interrupted: {file} is unchanged"))),
                }
            },
        )?;
        let SavedSnapshot { seq, epoch, bytes, .. } = saved;
        let text = format!(
            "Saved and verified {file} ({}): all writes up to batch {seq}, in epoch {epoch}.\n",
            Size(bytes).rounded()
        );
        globals.output().print(&text, &saved)
    }
}
