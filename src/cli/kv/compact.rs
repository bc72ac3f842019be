//! `quorate compact`: deletes old revisions.

use crate::Failure;
use crate::globals::Globals;
use clap::Args;
use serde::Serialize;

/// Compact the key history up to a revision
///
/// Earlier revisions can no longer be read or watched. The cluster also compacts automatically when
/// the history exceeds the history_bytes parameter.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate compact 1200")]
pub struct Compact {
    /// The lowest revision to keep
    revision: u64,
}

#[derive(Serialize)]
struct CompactJson {
    first_revision: u64,
    revision: u64,
}

impl Compact {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let done = globals.run(async |client| client.compact(self.revision).await)?;
        let json = CompactJson { first_revision: self.revision, revision: done.revision };
        globals.output().print(&format!("compacted revision {}\n", self.revision), &json)
    }
}
