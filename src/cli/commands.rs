//! All commands, and the entry points that parse and run them.

use crate::globals::Globals;
use crate::{Failure, audit, cluster, help, kv, serve, tools};
use clap::error::ErrorKind;
use clap::{Args, Command, FromArgMatches, Subcommand};
use quorate_kv::KeyValue;
use quorate_receipt::Encoding;
use quorate_state::RawService;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

#[derive(Subcommand)]
enum StoreCommand {
    #[command(flatten)]
    Cluster(ClusterCommand),
    Put(kv::put::Put),
    Get(kv::get::Get),
    Del(kv::del::Del),
    Txn(kv::txn::Txn),
    Compact(kv::compact::Compact),
    Watch(kv::watch::Watch),
    History(kv::history::History),
    #[command(subcommand)]
    Lease(kv::lease::Command),
    Lock(kv::lock::Lock),
    Elect(kv::elect::Elect),
    #[command(subcommand)]
    Policy(cluster::policy::Command),
    #[command(subcommand)]
    Consent(kv::consent::Command),
    #[cfg(feature = "console")]
    Console(serve::console::Serve),
    #[cfg(feature = "gateway")]
    Gateway(serve::gateway::Serve),
    #[cfg(feature = "gateway")]
    #[command(subcommand)]
    User(serve::users::Command),
    #[cfg(feature = "gateway")]
    Import(tools::import::Command),
    #[command(subcommand)]
    Receipt(audit::receipt::Command),
    #[command(subcommand, hide = true)]
    Volume(serve::volume::Command),
    #[cfg(feature = "testing")]
    #[command(flatten)]
    Testing(tools::testing::Command),
    Completions(tools::completions::Completions),
    #[command(hide = true)]
    Manual(tools::manual::Manual),
}

#[derive(Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one")]
enum ServiceCommand {
    #[command(flatten)]
    Cluster(ClusterCommand),
    Completions(tools::completions::Completions),
}

// The commands of every binary. A doc comment would replace the binary's description in the help.
#[derive(Subcommand)]
enum ClusterCommand {
    Init(cluster::init::Init),
    #[command(subcommand)]
    Party(cluster::party::Command),
    #[command(subcommand)]
    Config(Config),
    Node(serve::node::Run),
    Status(cluster::status::ShowStatus),
    #[command(subcommand)]
    Member(cluster::member::Command),
    #[command(subcommand)]
    Client(cluster::client::Command),
    #[command(subcommand)]
    Proposal(cluster::proposal::Command),
    #[command(subcommand)]
    Evidence(audit::evidence::Command),
    #[command(subcommand)]
    Snapshot(audit::snapshot::Command),
    #[command(subcommand)]
    Ledger(audit::ledger::Command),
}

impl ClusterCommand {
    /// Runs the command. `encoding` tells whether the service is the store.
    fn run(
        self,
        globals: &Globals,
        service: Arc<dyn RawService>,
        encoding: Encoding,
    ) -> Result<(), Failure> {
        match self {
            ClusterCommand::Init(command) => command.run(globals, encoding),
            ClusterCommand::Party(command) => command.run(globals, &*service),
            ClusterCommand::Config(Config::Parameters(command)) => command.run(globals),
            ClusterCommand::Config(Config::Check(command)) => command.run(globals),
            ClusterCommand::Config(Config::Monitoring(command)) => command.run(globals),
            ClusterCommand::Node(command) => command.run(globals, service),
            ClusterCommand::Status(command) => command.run(globals, encoding),
            ClusterCommand::Member(command) => command.run(globals),
            ClusterCommand::Client(command) => command.run(globals, encoding),
            ClusterCommand::Proposal(command) => command.run(globals),
            ClusterCommand::Evidence(command) => command.run(globals),
            ClusterCommand::Snapshot(command) => command.run(globals, service),
            ClusterCommand::Ledger(command) => command.run(globals, service, encoding),
        }
    }
}

/// Show or change parameters, and check or write configuration files
#[derive(Subcommand)]
enum Config {
    #[command(flatten)]
    Parameters(cluster::parameters::Command),
    Check(cluster::config_check::Check),
    #[command(flatten)]
    Monitoring(cluster::monitoring::Command),
}

static SERVICE_BINARY: OnceLock<String> = OnceLock::new();

/// The name of this binary, for next steps that only a binary with the same service can take.
pub fn binary_name() -> &'static str {
    SERVICE_BINARY.get().map_or("quorate", String::as_str)
}

/// Where our systemd units expect the configuration, and the only data directory that they may write.
pub const PACKAGED_DIRECTORY: &str = "/etc/quorate";
const PACKAGED_DATA: &str = "/var/lib/quorate";

/// The data directory for a replica whose files are in this directory, unless it is the usual one.
pub fn packaged_data(directory: &Path) -> Option<String> {
    // The directory may not exist yet.
    let resolved = directory.canonicalize().or_else(|_| std::path::absolute(directory)).ok()?;
    (resolved == Path::new(PACKAGED_DIRECTORY)).then(|| PACKAGED_DATA.to_owned())
}

/// The command that starts a replica. Only root can read the keys of the packaged one, which must
/// not run as root.
pub fn start_command(config: &str) -> String {
    let packaged = Path::new(PACKAGED_DIRECTORY).join("config/replica.toml");
    if std::fs::canonicalize(config).is_ok_and(|path| path == packaged) {
        let backups = Path::new(PACKAGED_DIRECTORY).join("keys/backup.key").exists();
        let backups = if backups { " quorate-ledger quorate-snapshots" } else { "" };
        return format!("quorate config metrics IP && systemctl enable --now quorate{backups}");
    }
    format!("{} node --config {config}", binary_name())
}

pub fn store_definition() -> Command {
    let command = StoreCommand::augment_subcommands(Command::new("quorate"));
    help::complete(Globals::augment_args(command))
        .about("A replicated key-value store that tolerates Byzantine faults")
        .version(env!("CARGO_PKG_VERSION"))
}

fn service_definition(name: &'static str, version: &'static str) -> Command {
    let command = ServiceCommand::augment_subcommands(Command::new(name));
    help::complete(Globals::augment_args(command))
        .about("A replicated service that tolerates Byzantine faults")
        .version(version)
}

/// Parses the command line. Exits after a usage error, and after printing the help.
fn parse<C: FromArgMatches>(mut definition: Command) -> (C, Globals) {
    // Nearly every command reads a private key, so all of them begin like this.
    if let Err(error) = quorate_os::forbid_core_dumps() {
        note!(
            "warning: a core dump could reveal private keys, because we cannot forbid it: {error}"
        );
    }
    let matches = definition.try_get_matches_from_mut(std::env::args_os()).unwrap_or_else(|error| {
        let arguments = Vec::from_iter(std::env::args_os().skip(1));
        if error.kind() == ErrorKind::DisplayHelp && may_expect_verdict(&arguments) {
            let problem = "nothing was verified, because an argument asks for help: pass --help \
                alone, or write ./NAME for a file whose name begins with '-'\n";
            clap::Error::raw(ErrorKind::ArgumentConflict, problem).exit();
        }
        if error.kind() == ErrorKind::InvalidSubcommand
            && let Some(advice) = help::find_replacement(&definition, &arguments)
        {
            clap::Error::raw(ErrorKind::InvalidSubcommand, advice).exit();
        }
        if error.use_stderr() {
            // The message quotes the argument, which may be the name of somebody else's file.
            note!("{}", error.render().to_string().trim_end());
            std::process::exit(error.exit_code());
        }
        error.exit()
    });
    let command = C::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    (command, Globals::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()))
}

/// Whether the caller may take the exit code 0 for "verified".
///
/// The help exits with 0, and a file that its sender named `-hotfix.receipt` asks for the help.
fn may_expect_verdict(arguments: &[OsString]) -> bool {
    let has_any =
        |words: &[&str]| words.iter().any(|word| arguments.contains(&OsString::from(word)));
    let is_verifier =
        has_any(&["receipt", "evidence", "snapshot", "ledger"]) && has_any(&["verify", "compare"]);
    // Two words name the command.
    let asks_only_for_help = arguments.len() == 3 && has_any(&["-h", "--help", "help"]);
    is_verifier && !asks_only_for_help
}

/// Runs the command line of a binary that serves this service, and returns the exit code.
pub fn run_service(service: Arc<dyn RawService>) -> ExitCode {
    let name = SERVICE_BINARY.get_or_init(|| {
        let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
        path.file_name().map_or("quorate".into(), |name| name.to_string_lossy().into_owned())
    });
    let own_version = service.version().unwrap_or_default();
    let version = &*format!("{own_version} (Quorate {})", env!("CARGO_PKG_VERSION")).leak();
    let (command, globals) = parse(service_definition(name, version));
    let result = match command {
        ServiceCommand::Cluster(command) => command.run(&globals, service, Encoding::Bytes),
        ServiceCommand::Completions(command) => command.run(service_definition(name, version)),
    };
    Failure::exit_code(result, globals.output())
}

/// Runs the command line of the `quorate` binary, and returns the exit code.
pub fn run_store() -> ExitCode {
    let (command, globals) = parse(store_definition());
    let result = match command {
        StoreCommand::Cluster(command) => {
            command.run(&globals, Arc::new(KeyValue), Encoding::Store)
        }
        StoreCommand::Put(command) => command.run(&globals),
        StoreCommand::Get(command) => command.run(&globals),
        StoreCommand::Del(command) => command.run(&globals),
        StoreCommand::Txn(command) => command.run(&globals),
        StoreCommand::Compact(command) => command.run(&globals),
        StoreCommand::Watch(command) => command.run(&globals),
        StoreCommand::History(command) => command.run(&globals),
        StoreCommand::Lease(command) => command.run(&globals),
        StoreCommand::Lock(command) => command.run(&globals),
        StoreCommand::Elect(command) => command.run(&globals),
        StoreCommand::Policy(command) => command.run(&globals),
        StoreCommand::Consent(command) => command.run(&globals),
        #[cfg(feature = "console")]
        StoreCommand::Console(command) => command.run(&globals),
        #[cfg(feature = "gateway")]
        StoreCommand::Gateway(command) => command.run(&globals),
        #[cfg(feature = "gateway")]
        StoreCommand::User(command) => command.run(&globals),
        #[cfg(feature = "gateway")]
        StoreCommand::Import(command) => command.run(&globals),
        StoreCommand::Volume(command) => command.run(&globals),
        StoreCommand::Receipt(command) => command.run(&globals),
        #[cfg(feature = "testing")]
        StoreCommand::Testing(command) => command.run(&globals),
        StoreCommand::Completions(command) => command.run(store_definition()),
        StoreCommand::Manual(command) => command.run(help::with_exit_codes(store_definition())),
    };
    Failure::exit_code(result, globals.output())
}
