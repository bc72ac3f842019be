//! `quorate del`: deletes a key.

use super::args::Key;
use crate::Failure;
use crate::globals::Globals;
use clap::Args;
use quorate_client::Error;
use quorate_core::types::Seq;
use quorate_kv::{Action, Delete, KvOperation, KvOutcome};
use quorate_state::KeyRange;
use serde::Serialize;
use std::path::PathBuf;

/// Delete a key
///
/// Deleting a missing key succeeds.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate del acme/greeting
  quorate del acme/users/ --prefix
  quorate del --key-hex 61636d652f00ff")]
pub struct Del {
    #[command(flatten)]
    key: Key,
    /// Delete all keys with this prefix, atomically
    #[arg(long)]
    prefix: bool,
    /// Save a receipt in this new file: a proof of the operation, signed by the replicas, that
    /// third parties can check with 'quorate receipt verify'
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
}

#[derive(Serialize)]
struct DelJson {
    revision: u64,
    seq: Seq,
    existed: bool,
    deleted: u64,
}

impl Del {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let key = self.key.bytes();
        let operation = if self.prefix {
            let keys = KeyRange::prefix(&key);
            KvOperation::Do(Action::Delete(Delete { keys, returns_previous: false }))
        } else {
            KvOperation::delete(&key)
        };
        let ((at, outcome), saved) = globals.execute(operation, self.receipt.as_deref())?;
        let KvOutcome::Deleted { count, .. } = outcome else {
            return Err(Error::Unreadable.into());
        };
        let existed = count > 0;
        let text = if self.prefix {
            format!("deleted {count} at revision {}\n", at.revision)
        } else if existed {
            format!("deleted at revision {}\n", at.revision)
        } else {
            "the key did not exist\n".to_owned()
        };
        let json = DelJson { revision: at.revision, seq: at.seq, existed, deleted: count };
        globals.output().print(&text, &json).map_err(Failure::after_success)?;
        saved
    }
}
