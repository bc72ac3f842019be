//! `quorate program`: checks and runs a module on its author's machine, with the replicas' own
//! engine, limits and prices.

use crate::cluster::policy::parse_escaped;
use crate::globals::Globals;
use crate::kv::args::read_value;
use crate::output::{escape_controls, now};
use crate::{Failure, files};
use clap::{Args, Subcommand};
use quorate_admin::governance::ModuleFile;
use quorate_config::unescape;
use quorate_core::name::Name;
use quorate_core::size::Size;
use quorate_core::types::{Digest, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::ProgramError;
use quorate_program::limits::MAX_WORK;
use quorate_program::{Call, CallEnding, Fact, KeyChanges, LocalHost};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

/// From this size on, clearing the memory is most of the work of an ordinary call.
const LARGE_MEMORY_BYTES: u64 = 1 << 20;

/// Check a WebAssembly program, or run it without a cluster
///
/// To install a program, see 'quorate policy set --help'. To call an installed one, see 'quorate
/// call --help'.
#[derive(Subcommand)]
pub enum Command {
    /// Check that a module is a valid program, and print its SHA-256
    #[command(after_help = "Examples:
  quorate program check bank.wasm

Exits with 1 if the module is invalid.")]
    Check {
        /// The WebAssembly module
        module: PathBuf,
    },
    /// Run one call on this machine, and show its log, its changes and its cost
    ///
    /// The call has the same result as it would in a cluster. Its cost, which is shown as 'work',
    /// is also the same, because work is counted instead of measured.
    #[command(after_help = r#"Examples:
  quorate program run bank.wasm 'issue bolt 100' --state bank.json
  quorate program run bank.wasm 'transfer cora 70' --caller bolt --state bank.json

The state is a JSON object of keys without their prefix, and their values: {"balance/bolt": "100"}.
In both, \xNN is any byte.

Exits with 1 if the program refuses the call, or fails."#)]
    Run(Run),
}

#[derive(Args)]
pub struct Run {
    /// The WebAssembly module
    module: PathBuf,
    /// The input of the program, or - to read it from standard input
    #[arg(allow_hyphen_values = true)]
    input: OsString,
    /// The party that calls
    #[arg(long, value_name = "NAME", default_value = "acme")]
    caller: Name,
    /// The client that calls [default: the one with the party's name]
    #[arg(long, value_name = "NAME")]
    client: Option<Name>,
    /// The parties of the cluster
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        default_value = "acme,bolt,cora,dune"
    )]
    parties: Vec<Name>,
    /// The prefix of the program; write \xNN for an arbitrary byte
    #[arg(long, value_parser = parse_escaped, default_value = "program/")]
    prefix: Blob,
    /// The id of the cluster [default: all zeros]
    #[arg(long, value_name = "ID")]
    cluster_id: Option<Digest>,
    /// Read the program's keys from this file, and save the changes to it; the file need not exist
    /// yet
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// The time that the program sees, e.g. 2027-01-31T12:00:00Z [default: now]
    #[arg(long)]
    time: Option<Timestamp>,
}

#[derive(Serialize)]
struct ModuleReport {
    code: Digest,
    bytes: usize,
    memory_bytes: u64,
    instance_work_ns: u64,
}

/// All bytes are escaped as in the state file.
#[derive(Serialize)]
struct RunReport {
    is_accepted: bool,
    output: Option<String>,
    /// Why the call was not accepted.
    problem: Option<String>,
    /// A deleted key has no value.
    changes: BTreeMap<String, Option<String>>,
    log: Vec<String>,
    work_ns: u64,
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::Check { module } => {
                let ModuleFile { bytes, code, program, .. } = ModuleFile::load(module)?;
                globals.output().show(&ModuleReport {
                    code,
                    bytes: bytes.len(),
                    memory_bytes: program.initial_memory_bytes(),
                    instance_work_ns: program.instance_work(),
                })
            }
            Command::Run(command) => command.run(globals),
        }
    }
}

impl Run {
    fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let ModuleFile { code, program, .. } = ModuleFile::load(&self.module)?;
        let input = read_value(&self.input)?;
        let keys = self.state.as_deref().map(load_keys).transpose()?.unwrap_or_default();
        let facts = BTreeMap::from([
            (Fact::Prefix, self.prefix.to_vec()),
            (Fact::Cluster, self.cluster_id.unwrap_or_default().0.to_vec()),
            (Fact::Parties, Fact::list(&self.parties)),
            (Fact::Client, self.client.as_ref().unwrap_or(&self.caller).as_str().into()),
        ]);
        let mut host = LocalHost { keys, facts, ..LocalHost::default() };
        let call =
            Call { input: &input, caller: &self.caller, time: self.time.unwrap_or_else(now) };
        let (result, changes) = match program.call(call, &mut host) {
            CallEnding::Accepted { output, changes } => (Ok(output), changes),
            CallEnding::Refused { reason } => {
                (Err(ProgramError::Refused { code, reason: reason.into() }), KeyChanges::new())
            }
            CallEnding::Failed(failure) => {
                (Err(ProgramError::Failed { code, failure }), KeyChanges::new())
            }
        };

        if let Some(path) = self.state.as_deref().filter(|_| !changes.is_empty()) {
            host.apply(&changes);
            save_keys(path, &host.keys)?;
        }

        let changes =
            changes.iter().map(|(key, value)| (escape(key), value.as_deref().map(escape)));
        globals.output().show(&RunReport {
            is_accepted: result.is_ok(),
            output: result.as_deref().ok().map(escape),
            problem: result.as_ref().err().map(ToString::to_string),
            changes: changes.collect(),
            log: host.log.iter().map(|line| escape(line)).collect(),
            work_ns: host.work,
        })?;
        result.map(drop).map_err(|error| Failure::refused(error).beside_answer())
    }
}

/// The inverse of [`unescape`]. Printable ASCII stays as it is.
fn escape(bytes: &[u8]) -> String {
    let escaped = bytes.iter().map(|byte| match byte {
        b' '..=b'~' if *byte != b'\\' => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    });
    escaped.collect()
}

fn load_keys(path: &Path) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Failure> {
    if !path.exists() {
        return Ok(BTreeMap::new());
    }
    let invalid = |problem: &str| {
        Failure::local(format!(
            "{} is no state file ({}): see 'quorate program run --help'",
            files::printable(path),
            escape_controls(problem)
        ))
    };
    let texts: BTreeMap<String, String> =
        serde_json::from_slice(&files::read(path)?).map_err(|error| invalid(&error.to_string()))?;
    let parse = |(key, value): (&String, &String)| {
        let pair = unescape(key).zip(unescape(value));
        pair.ok_or_else(|| invalid(&format!("a backslash must begin \\xNN, at the key {key:?}")))
    };
    texts.iter().map(parse).collect()
}

fn save_keys(path: &Path, keys: &BTreeMap<Vec<u8>, Vec<u8>>) -> Result<(), Failure> {
    let texts = BTreeMap::from_iter(keys.iter().map(|(key, value)| (escape(key), escape(value))));
    let json = serde_json::to_string_pretty(&texts).expect("all keys are strings") + "\n";
    if path.exists() {
        files::replace(path, json.as_bytes())
    } else {
        files::write_new(path, json.as_bytes())
    }
}

impl fmt::Display for ModuleReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "The module is a valid program.")?;
        writeln!(out, "SHA-256  {}", self.code)?;
        writeln!(out, "size     {} bytes", self.bytes)?;
        writeln!(out, "memory   {} at the start of a call", Size(self.memory_bytes))?;
        writeln!(
            out,
            "work     {} µs before the first instruction",
            self.instance_work_ns / 1_000
        )?;
        if self.memory_bytes >= LARGE_MEMORY_BYTES {
            writeln!(
                out,
                "Each call clears that memory. Most of it is usually the stack: with Rust, pass \
                 '-C link-arg=-zstack-size=32768'."
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for RunReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.log {
            writeln!(out, "log     {line}")?;
        }
        for (key, value) in &self.changes {
            match value {
                Some(value) => writeln!(out, "put     {key} = {value}")?,
                None => writeln!(out, "delete  {key}")?,
            }
        }
        if let Some(output) = &self.output {
            writeln!(out, "output  {output}")?;
        }
        writeln!(out, "work    {} µs of at most {}", self.work_ns / 1_000, MAX_WORK / 1_000)
    }
}
