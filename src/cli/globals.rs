//! The options that work before and after every command, and the client that they describe.

use crate::commands::PACKAGED_DIRECTORY;
use crate::output::{Output, on_one_line};
use crate::serve::directories::Directories;
use crate::{Failure, files};
use clap::Args;
use quorate_client::internal::{
    ClientConfig, Executed, Offences, RawReceipted, await_late_answers, current_epoch,
    missing_quorum, offences, wrong_answers,
};
use quorate_client::{Client, ClientBuilder, KeyValueClient};
use quorate_core::sync::Mutex;
use quorate_core::types::ReplicaId;
use quorate_core::types::Span;
use quorate_kv::{KvOperation, KvOutcome};
use quorate_message::describe;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Runtime;

/// Maximum retry interval of a command.
///
/// A command does not know the primary. After this interval its request goes to all replicas.
pub const RETRY: Span = Span::milliseconds(100);

/// How long a command waits for connections before it says why it is waiting.
const SILENT_WAIT: Duration = Duration::from_secs(2);

const HEADING: &str = "Global options";

#[derive(Args)]
pub struct Globals {
    /// Configuration file of your client or replica [default, except for servers:
    /// config/client.toml in ~/quorate or /etc/quorate]
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    #[arg(env = "QUORATE_CONFIG", hide_env_values = true)]
    config: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, help_heading = HEADING, value_name = "FORMAT")]
    #[arg(value_enum, default_value_t = Output::Table)]
    output: Output,
    /// How long to wait for the cluster, e.g. 500ms [default: from the configuration]
    #[arg(long, global = true, help_heading = HEADING, value_name = "DURATION")]
    #[arg(value_parser = parse_timeout)]
    timeout: Option<Duration>,
}

/// Parses a timeout greater than 0.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    let time = Duration::from(text.parse::<Span>().map_err(|error| error.to_string())?);
    if time.is_zero() {
        Err("timeout must be greater than 0, e.g. 500ms or 5s".to_owned())
    } else {
        Ok(time)
    }
}

/// Whether a requested receipt was saved.
pub type Saved = Result<(), Failure>;

impl Globals {
    /// Connects to the cluster, calls `work` and closes the connections.
    pub fn with_client<T>(
        &self,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        Globals::with_client_of(self.client_builder()?, work)
    }

    /// Like [`Globals::with_client`], for a builder that the caller has changed.
    pub fn with_client_of<T>(
        builder: ClientBuilder,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        on_runtime(async {
            let client = builder.connect().await?;
            let mut warned = Offences::new();
            let mut result = tokio::select! {
                result = work(&client) => result,
                never = keep_warning_of_offences(&client, &mut warned) => never,
                never = warn_of_missing_quorum(&client) => never,
            };
            warn_of_wrong_answers(&client).await;
            if let Err(failure) = &mut result
                && failure.is_forbidden
                && let Some(rights) = describe_own_rights(&client).await
            {
                failure.message += &format!(". This client may {rights}");
            }
            warn_of_offences(&client, &mut warned);
            client.close().await;
            result
        })
    }

    /// Runs one request of the key-value service.
    pub fn run<T, E: Into<Failure>>(
        &self,
        request: impl AsyncFnOnce(&KeyValueClient) -> Result<T, E>,
    ) -> Result<T, Failure> {
        self.with_client(async |client| {
            let client = KeyValueClient::new(client.clone());
            request(&client).await.map_err(E::into)
        })
    }

    /// Executes one operation and saves its receipt to a new file, if one is named.
    ///
    /// The outcome is returned even if the receipt fails: the operation was executed.
    /// A refusal by the service has a receipt, too.
    pub fn execute(
        &self,
        operation: KvOperation,
        receipt_file: Option<&Path>,
    ) -> Result<((Executed, KvOutcome), Saved), Failure> {
        let Some(file) = receipt_file else {
            return Ok((self.run(async |client| client.execute(operation).await)?, Ok(())));
        };
        files::require_new(file)?;
        self.run(async |client| {
            let RawReceipted { result: answer, receipt } =
                client.execute_with_receipt(operation).await?;
            let saved = match receipt {
                Ok(receipt) => files::write_new(file, &receipt.to_bytes()),
                Err(error) => Err(Failure::no_quorum(error)),
            };
            if let (Err(_), Err(unsaved)) = (&answer, &saved) {
                note!("quorate: no receipt was saved: {}", unsaved.message);
            }
            Ok::<_, Failure>((answer?, saved.map_err(Failure::beside_answer)))
        })
    }

    /// The configuration file that the user has named. A server takes no other, because it must
    /// never act as the party's first client by accident.
    pub fn config_path(&self) -> Result<&Path, Failure> {
        self.config.as_deref().ok_or_else(|| {
            Failure::usage("no configuration file: add --config FILE, or set QUORATE_CONFIG")
        })
    }

    /// The configuration file of a command's client. By default, that is the party's first client.
    pub fn client_config_path(&self) -> Result<PathBuf, Failure> {
        self.config_path().map(Path::to_owned).or_else(|missing| {
            let own = std::env::home_dir().map(|home| home.join("quorate"));
            let directories = own.into_iter().chain([PACKAGED_DIRECTORY.into()]);
            let mut files = directories.map(|directory| directory.join("config/client.toml"));
            files.find(|file| file.exists()).ok_or(missing)
        })
    }

    pub fn config(&self) -> Result<ClientConfig, Failure> {
        Ok(ClientConfig::load(&self.client_config_path()?)?)
    }

    /// Like [`Globals::config`], for a service that may have directories of its own.
    pub fn service_config(&self, own: &Directories) -> Result<ClientConfig, Failure> {
        Ok(ClientConfig::load_for_service(self.config_path()?, &own.into())?)
    }

    /// Loads the client's configuration and keys, and applies the options.
    pub fn client_builder(&self) -> Result<ClientBuilder, Failure> {
        self.client_builder_of(self.config()?)
    }

    pub fn client_builder_of(&self, mut config: ClientConfig) -> Result<ClientBuilder, Failure> {
        config.settings.retry_interval = config.settings.retry_interval.min(RETRY);
        let timeout = self.timeout.unwrap_or(Duration::from_micros(config.settings.timeout.0));
        let builder = ClientBuilder::from_config(&config)?;
        Ok(builder.timeout(timeout))
    }

    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    pub fn output(&self) -> Output {
        self.output
    }
}

/// What the client may do: `read and write keys under "acme/", and read all keys`.
async fn describe_own_rights(client: &Client) -> Option<String> {
    let record = client.own_record().await.ok()??;
    let rights = Vec::from_iter(record.rights.keys.iter().map(describe::right));
    Some(if rights.is_empty() { "access no keys".to_owned() } else { rights.join(", and ") })
}

async fn warn_of_wrong_answers(client: &Client) {
    await_late_answers(client).await;
    // One command may connect several times.
    static NAMED: Mutex<BTreeSet<ReplicaId>> = Mutex::new(BTreeSet::new());
    let epoch = current_epoch(client);
    let differing = wrong_answers(client);
    let finding = if differing.len() > epoch.committee().faults() {
        "is one of several that gave another answer: the cluster may be split; run 'quorate status'"
    } else {
        "gave a wrong answer and was outvoted: it or its release is faulty; tell its operator"
    };
    for replica in differing.into_keys().filter(|id| NAMED.lock().insert(*id)) {
        note!("quorate: warning: {} {finding}", epoch.label(replica));
    }
}

/// Says early why a command is waiting. It goes on until its timeout, because the replicas may be
/// restarting.
async fn warn_of_missing_quorum(client: &Client) -> ! {
    tokio::time::sleep(SILENT_WAIT).await;
    if let Some(missing) = missing_quorum(client).await {
        note!("quorate: still waiting for a quorum; {}", on_one_line(missing));
    }
    std::future::pending().await
}

/// Names each replica that the client disconnects when it happens, because some commands never end.
async fn keep_warning_of_offences(client: &Client, warned: &mut Offences) -> ! {
    let mut changes = offences(client);
    while changes.changed().await.is_ok() {
        warn_of_offences(client, warned);
    }
    std::future::pending().await
}

/// Names the replicas that the client has disconnected since the last warning.
fn warn_of_offences(client: &Client, warned: &mut Offences) {
    let current = offences(client).borrow().clone();
    for (key @ (replica, offence), count) in &current {
        if warned.get(key) != Some(count) {
            let replica = current_epoch(client).label(*replica);
            note!(
                "quorate: warning: disconnected {replica} for a while: {offence}; tell its operator"
            );
        }
    }
    *warned = current;
}

/// Runs a future on a new runtime.
pub fn on_runtime<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = runtime(Some(2))?;
    let result = runtime.block_on(work);
    // Abandon tasks that still run.
    runtime.shutdown_background();
    result
}

/// Builds a runtime with this many worker threads; by default, one per core.
pub fn runtime(threads: Option<usize>) -> Result<Runtime, Failure> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if let Some(threads) = threads {
        builder.worker_threads(threads);
    }
    builder.enable_all().build().map_err(|error| {
        Failure::local(format!("cannot start threads ({error}): check 'ulimit -u' and 'ulimit -n'"))
    })
}
