//! `quorate call`: runs the program of a prefix.

use super::args::read_value;
use crate::Failure;
use crate::cluster::policy::parse_escaped;
use crate::globals::Globals;
use crate::output::{Output, print_json, print_value};
use clap::Args;
use quorate_client::{Blob, Called};
use quorate_core::hex::hex;
use quorate_core::types::{Digest, Seq, Timestamp};
use quorate_kv::KvOperation;
use serde::Serialize;
use std::ffi::OsString;
use std::path::PathBuf;

/// Call the program of a prefix, and print its output
///
/// A program is a WebAssembly module that alone can change the keys under its prefix (see
/// 'quorate policy set'). Your client calls it on behalf of the party that owns the client, and
/// needs the rights to read and write the whole prefix. Each call is atomic.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate call bank/ 'transfer bolt 70'
  quorate call bank/ - --receipt transfer.receipt < transfer.json

Exits with 1 if the program refuses the call, fails, is paused, or has other code than expected.")]
pub struct Call {
    /// The prefix of the program; write \xNN for an arbitrary byte
    #[arg(value_parser = parse_escaped)]
    prefix: Blob,
    /// The input of the program, or - to read it from standard input
    #[arg(allow_hyphen_values = true)]
    input: OsString,
    /// Run the call only if the installed module has this SHA-256
    #[arg(long, value_name = "SHA256")]
    expect_code: Option<Digest>,
    /// Write a receipt to this new file; it proves the party, the input, the output and the code
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
}

#[derive(Serialize)]
struct CalledJson<'a> {
    revision: u64,
    seq: Seq,
    time: Timestamp,
    code: Digest,
    /// None unless it is UTF-8.
    output: Option<&'a str>,
    output_hex: String,
}

impl Call {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let input = read_value(&self.input)?[..].into();
        let call = KvOperation::Call { prefix: self.prefix.clone(), input, code: self.expect_code };
        let (done, saved) = globals.execute(call, self.receipt.as_deref())?;
        let Called { output, code, at, time, .. } = Called::from_outcome(done)?;
        let printed = match globals.output() {
            Output::Table => print_value(&output),
            Output::Json => print_json(&CalledJson {
                revision: at.revision,
                seq: at.seq,
                time,
                code,
                output: str::from_utf8(&output).ok(),
                output_hex: hex(&output),
            }),
        };
        printed.map_err(Failure::though_done)?;
        saved
    }
}
