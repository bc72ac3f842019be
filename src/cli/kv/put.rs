//! `quorate put`: writes the value of a key.

use super::args::{KeyAndValue, read_value};
use super::watch::parse_lease;
use crate::Failure;
use crate::globals::Globals;
use clap::Args;
use quorate_kv::{Action, KvOperation};
use serde_json::json;
use std::path::PathBuf;

/// Write the value of a key
///
/// On success, a quorum of replicas has the value on disk.
#[derive(Args)]
#[command(override_usage = "quorate put [OPTIONS] --config <FILE> <KEY> <VALUE>
       quorate put [OPTIONS] --config <FILE> --key-hex <HEX> <VALUE>")]
#[command(after_help = "Examples:
  quorate put --config demo/config/client-0.toml greeting hello
  quorate put --config demo/config/client-0.toml picture - < picture.png
  quorate put --config demo/config/client-0.toml invoice/7 paid --receipt invoice-7.receipt
  quorate put --config demo/config/client-0.toml --key-hex 00ff - < picture.png
  quorate put --config demo/config/client-0.toml hosts/7 up --lease 5f0c22a1")]
pub struct Put {
    #[command(flatten)]
    target: KeyAndValue,
    /// Attach the key to this lease; the key is deleted when the lease expires
    #[arg(long, value_parser = parse_lease)]
    lease: Option<u64>,
    /// Write a receipt to this new file, so that third parties can verify the operation
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
    #[command(flatten)]
    common: Globals,
}

impl Put {
    pub fn run(&self) -> Result<(), Failure> {
        let (key, argument) = self.target.parts()?;
        let value = read_value(argument)?;
        let (key, value, lease) = (key.into(), Some(value.into()), Some(self.lease.unwrap_or(0)));
        let put = Action::Put(quorate_kv::Put { key, value, lease, returns_previous: false });
        let ((written, _), saved) =
            self.common.execute(KvOperation::Do(put), self.receipt.as_deref())?;
        let text = format!("written at revision {}\n", written.revision);
        let json = json!({ "revision": written.revision, "seq": written.seq.0 });
        self.common.output().print(&text, &json).map_err(Failure::though_done)?;
        saved
    }
}
