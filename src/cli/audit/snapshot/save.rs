//! `quorate snapshot save`: saves a verified snapshot of a running cluster, or the disk of a stopped replica.

use super::from_data;
use crate::Failure;
use crate::audit::download::{self, Rate};
use crate::globals::{Globals, parse_timeout};
use crate::output::Output;
use clap::Args;
use quorate_client::internal::{SavedSnapshot, save_snapshot};
use quorate_state::RawService;
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Save a snapshot of a running cluster, or of a stopped replica
///
/// The snapshot contains every write that was acknowledged before the command began. It is verified
/// while it arrives, so a lying replica cannot change it. The client needs the right to read all
/// keys. An existing FILE is replaced only by a complete snapshot, and never with --from-data.
///
/// After the loss of a quorum, --from-data saves what one surviving disk has: see "Lost quorum" in
/// docs/operations.md.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate snapshot save backup.snapshot --config demo/config/client-0.toml
  quorate snapshot save backup.snapshot --max-rate 200 -o json | jq .seq
  quorate snapshot save acme.snapshot --from-data /var/lib/quorate")]
pub struct Save {
    /// The file to write
    file: PathBuf,
    #[command(flatten)]
    rate: Rate,
    /// Read the data directory of a stopped replica instead, without changing it
    #[arg(long, value_name = "DIR", conflicts_with_all = ["max_rate", "timeout"])]
    from_data: Option<PathBuf>,
    /// Use the epoch proofs in another disk's snapshot, if 'quorate init --restore' asks for that
    #[arg(long, value_name = "FILE", requires = "from_data")]
    epoch_proofs: Option<PathBuf>,
    /// Client configuration file
    #[arg(
        long,
        value_name = "FILE",
        env = "QUORATE_CONFIG",
        required_unless_present = "from_data"
    )]
    config: Option<PathBuf>,
    /// How long to wait for the replicas, e.g. 30s [default: from the configuration file]
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

impl Save {
    pub fn run(&self, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let common = match (&self.from_data, &self.config) {
            (Some(data), _) => {
                return from_data::save(
                    data,
                    &self.file,
                    self.epoch_proofs.as_deref(),
                    self.output,
                );
            }
            (None, Some(config)) => Globals::of(config).with(self.timeout, self.output),
            (None, None) => unreachable!("clap requires one of the two"),
        };
        let file = self.file.display();
        let saved = download::run(&common, service, async |client, bar, stops| {
            let pace = self.rate.pace(bar);
            tokio::select! {
                saved = save_snapshot(client, &self.file, &pace) => Ok(saved?),
                () = stops.next() => Err(Failure::refused(format!("interrupted: {file} is unchanged"))),
            }
        })?;
        let SavedSnapshot { checkpoint, seq, time, epoch, bytes } = saved;
        let text = format!(
            "Saved and verified {file} ({}): all writes up to batch {seq}, in epoch {epoch}.\n",
            indicatif::HumanBytes(bytes)
        );
        let json = json!({
            "checkpoint": checkpoint.0,
            "seq": seq.0,
            "time_us": time.0,
            "epoch": epoch.0,
            "bytes": bytes,
        });
        self.output.print(&text, &json)
    }
}
