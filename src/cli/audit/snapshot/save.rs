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
/// The snapshot contains every write that was acknowledged before the command began. The data is
/// verified during the download, so a faulty replica cannot alter it. Your client needs the right
/// to read all keys. If FILE already holds a snapshot, it is replaced only once the new one is
/// complete, and --from-data never replaces it.
///
/// If the cluster has permanently lost its quorum, use --from-data to save each surviving disk: see
/// "Lost quorum" in docs/guides/restore.md.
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
    /// With --from-data: take the proofs of changes to the replicas and their keys from this
    /// snapshot of another disk; needed only if an error message asks for it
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
