//! The command line: one file for each subcommand.

/// Prints a line to standard output. A reader that closed the pipe does not stop the command.
macro_rules! say {
    ($($message:tt)*) => {
        $crate::cli::print_line(format_args!($($message)*))
    };
}

/// Prints a line to standard error.
macro_rules! note {
    ($($message:tt)*) => {
        $crate::cli::print_error_line(format_args!($($message)*))
    };
}

mod access;
mod any_file;
mod binary_name;
mod clients;
mod completions;
mod config_check;
#[cfg(feature = "console")]
mod console;
mod del;
mod descendants;
mod download;
mod duration;
mod elect;
mod evidence;
mod files;
#[cfg(feature = "gateway")]
mod gateway;
mod get;
#[cfg(feature = "gateway")]
mod import;
mod init;
mod ledger;
mod list;
mod manual;
mod member;
mod node;
mod party;
mod proposal;
mod put;
mod receipt;
mod restore;
mod serve;
mod signals;
mod snapshot;
mod status;
#[cfg(feature = "testing")]
mod testing;
mod txn;
mod volume;
mod watch;
mod writers;

use access::Output;
use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use quorate_client::ConnectError;
use quorate_config::{ConfigError, KeyError};
use quorate_kv::{KeyValue, KvOperation};
use quorate_session::statement::Encoding;
use quorate_state::RawService;
use serde_json::json;
use std::ffi::OsString;
use std::fmt;
use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::runtime::Runtime;

/// Describes [`Exit`] in the top-level help. A subcommand's help names only its own special cases.
const EXIT_CODES: &str = "Exit codes:
  0  success
  1  the request was refused, or the key or record does not exist
  2  invalid usage
  3  no quorum, or the outcome is unknown: a write may still be executed
  4  verification failed, or there is evidence against a replica
  6  the cluster does not authorise this client
  7  the local configuration, keys or files are unusable
  8  a temporary problem on this host, e.g. a full disk";

/// A replicated key-value store that tolerates Byzantine faults
#[derive(Parser)]
#[command(name = "quorate", version, arg_required_else_help = true)]
#[command(after_help = format!("Examples:
  quorate init --dir demo
  quorate node --config demo/config/replica-0.toml
  quorate put --config demo/config/client-0.toml greeting hello
  quorate status --config demo/config/client-0.toml

{EXIT_CODES}"))]
enum StoreCommand {
    #[command(flatten)]
    Cluster(ClusterCommand),
    Put(put::Put),
    Get(get::Get),
    Del(del::Del),
    List(list::List),
    Txn(txn::Txn),
    Compact(txn::Compact),
    Watch(watch::Watch),
    #[command(subcommand)]
    Lease(watch::Lease),
    Lock(watch::Lock),
    Elect(elect::Elect),
    #[cfg(feature = "console")]
    Console(console::Serve),
    #[cfg(feature = "gateway")]
    Gateway(gateway::Serve),
    #[cfg(feature = "gateway")]
    Import(import::Command),
    #[command(subcommand)]
    Receipt(receipt::Command),
    #[command(subcommand)]
    Volume(volume::Command),
    #[cfg(feature = "testing")]
    #[command(flatten)]
    Testing(testing::Command),
    Completions(completions::Completions),
    #[command(hide = true)]
    Manual(manual::Manual),
}

/// A replicated service that tolerates Byzantine faults
#[derive(Parser)]
#[command(version = concat!("(Quorate ", env!("CARGO_PKG_VERSION"), ")"), arg_required_else_help = true)]
#[command(after_help = format!("Examples:
  quorate init --dir demo
  quorate node --config demo/config/replica-0.toml
  quorate status --config demo/config/client-0.toml

{EXIT_CODES}"))]
#[allow(clippy::large_enum_variant, reason = "a process has one")]
enum ServiceCommand {
    #[command(flatten)]
    Cluster(ClusterCommand),
    Completions(completions::Completions),
}

// The commands of every binary. A doc comment would replace the binary's description in the help.
#[derive(Subcommand)]
enum ClusterCommand {
    Init(init::Init),
    #[command(subcommand)]
    Party(party::Command),
    #[command(subcommand)]
    Config(Config),
    Node(node::Run),
    Status(status::ShowStatus),
    #[command(subcommand)]
    Member(member::Command),
    #[command(subcommand)]
    Client(clients::Command),
    #[command(subcommand)]
    Proposal(proposal::Command),
    #[command(subcommand)]
    Evidence(evidence::Command),
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    #[command(subcommand)]
    Ledger(ledger::Command),
}

impl ClusterCommand {
    /// Runs the command. `first_request` is the command with its arguments that `init` suggests.
    fn run(self, service: Arc<dyn RawService>, first_request: (&str, &str)) -> Result<(), Failure> {
        match self {
            ClusterCommand::Init(command) => command.run(&service, first_request),
            ClusterCommand::Party(command) => command.run(&*service),
            ClusterCommand::Config(Config::Check(command)) => command.run(),
            ClusterCommand::Node(command) => command.run(service),
            ClusterCommand::Status(command) => command.run(None),
            ClusterCommand::Member(command) => command.run(),
            ClusterCommand::Client(command) => command.run(),
            ClusterCommand::Proposal(command) => command.run(),
            ClusterCommand::Evidence(command) => command.run(),
            ClusterCommand::Snapshot(command) => command.run(service),
            ClusterCommand::Ledger(command) => command.run(service, Encoding::Bytes),
        }
    }
}

/// Inspect configuration files
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate config check demo/config/*.toml
  quorate config check demo/config/*.toml -o json | jq .valid")]
enum Config {
    Check(config_check::Check),
}

/// Exit code of a failed command; [`EXIT_CODES`] has the meanings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    Refused = 1,
    Usage = 2,
    NoQuorum = 3,
    NotVerified = 4,
    NotAuthorised = 6,
    Local = 7,
    Temporary = 8,
}

impl Exit {
    /// Error name in JSON output; part of the interface.
    fn name(self) -> &'static str {
        match self {
            Exit::Refused => "refused",
            Exit::Usage => "usage",
            Exit::NoQuorum => "no_quorum",
            Exit::NotVerified => "not_verified",
            Exit::NotAuthorised => "not_authorised",
            Exit::Local => "local",
            Exit::Temporary => "temporary",
        }
    }
}

/// A failed command: the message for users and the exit code.
#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    /// Error name in JSON output; the help of `-o` lists them.
    pub name: &'static str,
    /// The problem, its likely cause and the next step.
    pub message: String,
    /// Whether JSON output already has its one object.
    has_answer: bool,
}

impl Failure {
    pub fn new(exit: Exit, message: impl fmt::Display) -> Failure {
        Failure { exit, name: exit.name(), message: message.to_string(), has_answer: false }
    }

    pub fn refused(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::Refused, message)
    }

    pub fn usage(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::Usage, message)
    }

    pub fn no_quorum(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::NoQuorum, message)
    }

    pub fn not_verified(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::NotVerified, message)
    }

    pub fn local(message: impl fmt::Display) -> Failure {
        Failure::new(Exit::Local, message)
    }

    /// Marks that the command has already printed its result.
    fn beside_answer(self) -> Failure {
        Failure { has_answer: true, ..self }
    }

    /// Adds that the operation succeeded although its result could not be printed.
    fn though_done(self) -> Failure {
        Failure { message: format!("the operation succeeded, but {}", self.message), ..self }
    }

    /// Prints the failure of a command, if any, and returns the exit code.
    fn exit_code(result: Result<(), Failure>, output: Output) -> ExitCode {
        result.map_or_else(|failure| failure.report(output), |()| ExitCode::SUCCESS)
    }

    /// Prints the failure and returns the exit code. JSON output gets exactly one object.
    fn report(self, output: Output) -> ExitCode {
        if output == Output::Json && !self.has_answer {
            say!(
                "{}",
                access::json_in_ascii(&json!({ "error": self.name, "message": self.message }))
            );
        }
        note!("quorate: {}", self.message);
        ExitCode::from(self.exit as u8)
    }
}

macro_rules! local_errors {
    ($($error:ty),*) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Failure {
                Failure::local(error)
            }
        }
    )*};
}

local_errors!(ConfigError, ConnectError, KeyError);
#[cfg(feature = "testing")]
local_errors!(quorate_testkit::internal::ProcessError);

/// Builds a runtime with this many worker threads; by default, one per core.
fn runtime(threads: Option<usize>) -> Result<Runtime, Failure> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads);
    }
    builder.enable_all().build().map_err(|error| {
        Failure::local(format!("cannot start threads ({error}): check 'ulimit -u' and 'ulimit -n'"))
    })
}

fn print_line(message: fmt::Arguments) {
    let mut out = std::io::stdout().lock();
    // A failed write cannot be reported anywhere.
    let _ = out.write_all(&binary_name::rename(format!("{message}\n").as_bytes()));
}

fn print_error_line(message: fmt::Arguments) {
    let mut err = std::io::stderr().lock();
    // `eprintln!` would panic if the reader is gone or the disk is full.
    let _ = err.write_all(&binary_name::rename(format!("{message}\n").as_bytes()));
}

/// Runs the command line of a binary that serves this service, and returns the exit code.
pub fn run_service(service: Arc<dyn RawService>) -> ExitCode {
    let definition = service_command(binary_name::adopt());
    let (command, output) = parse(definition.clone());
    let result = match command {
        ServiceCommand::Cluster(command) => command.run(service, ("status", "")),
        ServiceCommand::Completions(command) => command.run(definition),
    };
    Failure::exit_code(result, output)
}

fn service_command(name: &'static str) -> clap::Command {
    let command = binary_name::rename_help(name, ServiceCommand::command().name(name));
    command.mut_subcommand("completions", |command| command.after_help(completions::examples(name)))
}

/// Moves a leading `--config FILE` behind the subcommand, which defines that option.
fn with_config_after_subcommand(
    mut command: &clap::Command,
    mut arguments: Vec<OsString>,
) -> Vec<OsString> {
    let length = match arguments.get(1).map(|first| first.as_encoded_bytes()) {
        Some(b"--config") => 2,
        Some(first) if first.starts_with(b"--config=") => 1,
        _ => return arguments,
    };
    let mut end = 1 + length;
    while let Some(subcommand) = arguments.get(end).and_then(|name| command.find_subcommand(name)) {
        (command, end) = (subcommand, end + 1);
    }
    if let Some(moved) = arguments.get_mut(1..end) {
        moved.rotate_left(length);
    }
    arguments
}

/// Parses the command line. Exits after a usage error, and after printing the help.
fn parse<C: FromArgMatches>(definition: clap::Command) -> (C, Output) {
    let arguments = with_config_after_subcommand(&definition, std::env::args_os().collect());
    let matches = definition.try_get_matches_from(arguments).unwrap_or_else(|mut error| {
        if let Some(ContextValue::Strings(missing)) = error.get(ContextKind::InvalidArg)
            && missing.iter().any(|argument| argument.starts_with("--config "))
        {
            let tip = "set QUORATE_CONFIG to omit --config".into();
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
        }
        error.exit()
    });
    let command = C::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    (command, requested_output(&matches))
}

/// Runs the command line of the `quorate` binary, and returns the exit code.
pub fn run_store() -> ExitCode {
    let (command, output) = parse(StoreCommand::command());
    let result = match command {
        StoreCommand::Cluster(ClusterCommand::Status(command)) => {
            command.run(Some(KvOperation::Size.to_bytes().into()))
        }
        StoreCommand::Cluster(ClusterCommand::Ledger(command)) => {
            command.run(Arc::new(KeyValue), Encoding::Store)
        }
        StoreCommand::Cluster(command) => {
            command.run(Arc::new(KeyValue), ("put", " greeting hello"))
        }
        StoreCommand::Put(command) => command.run(),
        StoreCommand::Get(command) => command.run(),
        StoreCommand::Del(command) => command.run(),
        StoreCommand::List(command) => command.run(),
        StoreCommand::Txn(command) => command.run(),
        StoreCommand::Compact(command) => command.run(),
        StoreCommand::Watch(command) => command.run(),
        StoreCommand::Lease(command) => command.run(),
        StoreCommand::Lock(command) => command.run(),
        StoreCommand::Elect(command) => command.run(),
        #[cfg(feature = "console")]
        StoreCommand::Console(command) => command.run(),
        #[cfg(feature = "gateway")]
        StoreCommand::Gateway(command) => command.run(),
        #[cfg(feature = "gateway")]
        StoreCommand::Import(command) => command.run(),
        StoreCommand::Receipt(command) => command.run(),
        StoreCommand::Volume(command) => command.run(),
        #[cfg(feature = "testing")]
        StoreCommand::Testing(command) => command.run(),
        StoreCommand::Completions(command) => command.run(StoreCommand::command()),
        StoreCommand::Manual(command) => command.run(StoreCommand::command()),
    };
    Failure::exit_code(result, output)
}

/// The requested output format; a table for commands without `--output`.
fn requested_output(matches: &ArgMatches) -> Output {
    match matches.subcommand() {
        Some((_, subcommand)) => requested_output(subcommand),
        None => {
            let output = matches.try_get_one("output").ok().flatten();
            output.copied().unwrap_or(Output::Table)
        }
    }
}
