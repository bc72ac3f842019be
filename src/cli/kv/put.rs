//! `quorate put`: writes the value of a key.

use super::args::{KeyAndValue, read_value};
use crate::Failure;
use crate::globals::Globals;
use clap::Args;
use quorate_core::types::Seq;
use quorate_kv::{Action, KvOperation, LeaseId};
use serde::Serialize;
use std::path::PathBuf;

/// Write the value of a key
///
/// On success, a quorum of replicas has the value on disk.
#[derive(Args)]
#[command(override_usage = "quorate put [OPTIONS] <KEY> <VALUE>
       quorate put [OPTIONS] --key-hex <HEX> <VALUE>")]
#[command(after_help = "Examples:
  quorate put acme/greeting hello
  quorate put acme/picture - < picture.png
  quorate put acme/invoice/7 paid --receipt invoice-7.receipt
  quorate put --key-hex 61636d652f00ff - < picture.png
  quorate put acme/hosts/7 up --lease 5f0c22a1")]
pub struct Put {
    #[command(flatten)]
    target: KeyAndValue,
    /// Attach the key to this lease; the key is deleted when the lease expires
    #[arg(long)]
    lease: Option<LeaseId>,
    /// Save a receipt in this new file: a proof of the operation, signed by the replicas, that
    /// third parties can check with 'quorate receipt verify'
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
}

#[derive(Serialize)]
struct PutJson {
    revision: u64,
    seq: Seq,
}

impl Put {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let (key, argument) = self.target.parts()?;
        let value = read_value(argument)?;
        let key = key.into();
        let value = Some(value.into());
        let lease = Some(self.lease.unwrap_or(LeaseId::NONE));
        let put = Action::Put(quorate_kv::Put { key, value, lease, returns_previous: false });
        let ((written, _), saved) =
            globals.execute(KvOperation::Do(put), self.receipt.as_deref())?;
        let text = format!("written at revision {}\n", written.revision);
        let json = PutJson { revision: written.revision, seq: written.seq };
        globals.output().print(&text, &json).map_err(Failure::after_success)?;
        saved
    }
}
