//! `quorate snapshot save`: saves a verified snapshot of a running cluster.

use crate::cli::Failure;
use crate::cli::access::CommonArgs;
use crate::cli::download::{self, Rate};
use clap::Args;
use quorate_client::internal::{SavedSnapshot, save_snapshot};
use quorate_state::RawService;
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;

/// Save a snapshot of a running cluster
///
/// The snapshot contains every write that was acknowledged before the command began. It is verified
/// while it arrives, so a lying replica cannot change it. The client needs the right to read all
/// keys. An existing FILE is replaced only by a complete snapshot.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate snapshot save backup.snapshot --config demo/config/client-0.toml
  quorate snapshot save backup.snapshot --max-rate 200 -o json | jq .seq")]
pub struct Save {
    /// The file to write
    file: PathBuf,
    #[command(flatten)]
    rate: Rate,
    #[command(flatten)]
    common: CommonArgs,
}

impl Save {
    pub fn run(&self, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let file = self.file.display();
        let saved = download::run(&self.common, service, async |client, bar, stops| {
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
        self.common.output().print(&text, &json)
    }
}
