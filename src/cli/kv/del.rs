//! `quorate del`: deletes a key.

use super::args::Key;
use crate::Failure;
use crate::globals::Globals;
use clap::Args;
use quorate_client::Error;
use quorate_kv::{Action, Delete, KvOperation, KvOutcome};
use quorate_state::KeyRange;
use serde_json::json;
use std::path::PathBuf;

/// Delete a key
///
/// Deleting a missing key succeeds.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate del --config demo/config/client-0.toml greeting
  quorate del --config demo/config/client-0.toml users/ --prefix
  quorate del --config demo/config/client-0.toml --key-hex 00ff")]
pub struct Del {
    #[command(flatten)]
    key: Key,
    /// Delete all keys with this prefix, atomically
    #[arg(long)]
    prefix: bool,
    /// Write a receipt to this new file, so that third parties can verify the operation
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
    #[command(flatten)]
    common: Globals,
}

impl Del {
    pub fn run(&self) -> Result<(), Failure> {
        let key = self.key.bytes();
        let operation = if self.prefix {
            let keys = KeyRange::prefix(&key);
            KvOperation::Do(Action::Delete(Delete { keys, returns_previous: false }))
        } else {
            KvOperation::delete(&key)
        };
        let ((at, outcome), saved) = self.common.execute(operation, self.receipt.as_deref())?;
        let KvOutcome::Deleted { count, .. } = outcome else {
            return Err(Error::Unreadable.into());
        };
        let has_existed = count > 0;
        let text = if self.prefix {
            format!("deleted {count} at revision {}\n", at.revision)
        } else if has_existed {
            format!("deleted at revision {}\n", at.revision)
        } else {
            "the key did not exist\n".to_owned()
        };
        let json = json!({ "revision": at.revision, "seq": at.seq.0, "existed": has_existed, "deleted": count });
        self.common.output().print(&text, &json).map_err(Failure::though_done)?;
        saved
    }
}
