//! Runs one replica until a signal stops it.

use crate::output::LogWriter;
use crate::signals::Stops;
use crate::{Exit, Failure};
use clap::Args;
use quorate_node::internal::{LogFormat, LogSettings, ReplicaConfig, StorageError};
use quorate_node::{NodeBuilder, NodeError};
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::oneshot;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Options to start a replica.
#[derive(Args)]
pub struct ServeArgs {
    /// Rejoin the cluster after losing the data directory, e.g. with a new, empty disk
    ///
    /// If the data directory is empty although this replica has run before, the replica fetches the
    /// state from the others. It votes again once the cluster has switched to new voting keys (a
    /// new epoch). Existing data is never moved or deleted. Don't leave this flag in a systemd unit,
    /// because a volume that is not mounted looks like a lost disk: use 'quorate member recover'.
    #[arg(long)]
    recover: bool,
    /// Also stop when standard input closes, e.g. because the parent process exited
    #[arg(long)]
    until_stdin_closes: bool,
    /// Show recent states at the admin address, and take the orders of 'quorate dev' there
    #[cfg(feature = "testing")]
    #[arg(long, hide = true)]
    witness: bool,
    /// With --witness: an earlier process of this replica was byzantine
    #[cfg(feature = "testing")]
    #[arg(long, hide = true)]
    has_lied: bool,
}

impl ServeArgs {
    /// Runs the replica with the options that `customize` sets.
    pub fn run(
        &self,
        config: ReplicaConfig,
        customize: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> Result<(), Failure> {
        start_logging(&config.log)?;
        if !quorate_node::internal::is_optimised() {
            tracing::warn!(
                "this build is unoptimised, and slow: for production, build with --release"
            );
        }
        // The name server may start later than this host.
        let exit = if config.awaits_name() { Exit::Temporary } else { Exit::Local };
        let node =
            NodeBuilder::from_config(config.clone()).map_err(|error| Failure::new(exit, error))?;
        #[cfg(feature = "testing")]
        let node = match self.witness {
            true => quorate_testkit::internal::Witness::attach(node, &config, self.has_lied)?,
            false => node,
        };
        // Only the node's user may read its data: files get mode 600, directories 700.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
        raise_file_limit();
        let runtime = crate::globals::runtime(None)?;
        runtime.block_on(run(customize(node).recover(self.recover), self.until_stdin_closes))
    }
}

/// Resolves when standard input closes; never, if that is not enabled.
pub async fn stdin_closed(is_enabled: bool) {
    let (closed, waiting) = oneshot::channel();
    if !is_enabled {
        return std::future::pending().await;
    }
    // A read from standard input cannot be cancelled, so it runs on a detached thread.
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        let _ = closed.send(());
    });
    // An error means that the thread ended, which also means end of input.
    let _ = waiting.await;
}

async fn run(node: NodeBuilder, until_stdin_closes: bool) -> Result<(), Failure> {
    let mut stops = Stops::new()?;
    let mut stdin_closed = std::pin::pin!(stdin_closed(until_stdin_closes));
    let started = tokio::select! {
        biased;
        started = node.start() => started,
        () = stops.next() => return Ok(()),
        () = &mut stdin_closed => return Ok(()),
    };
    let mut node = match started {
        Ok(node) => node,
        Err(error) => return fail_unless_removed(error),
    };
    tokio::select! {
        error = node.ended() => return fail_unless_removed(error),
        () = stops.next() => {}
        () = stdin_closed => {}
    }
    tracing::info!("stopping");
    node.hand_over().await;
    node.stop().await?;
    tracing::info!("stopped");
    Ok(())
}

/// A removed replica exits successfully, so that its supervisor does not start it again.
fn fail_unless_removed(error: NodeError) -> Result<(), Failure> {
    let NodeError::Removed(_) = &error else { return Err(error.into()) };
    tracing::info!("stopped: {error}");
    Ok(())
}

/// Raises the limit of open files to the maximum: each connection is an open file.
pub fn raise_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // If the system refuses, the old limit stays.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

impl From<NodeError> for Failure {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn from(error: NodeError) -> Failure {
        let exit = match &error {
            NodeError::Storage(error) if error.ended_for_lack_of_space() => Exit::Temporary,
            NodeError::Storage(StorageError::OutOfFiles { .. }) => Exit::Temporary,
            NodeError::RolledBack
            | NodeError::NoVotingKey
            | NodeError::Storage(StorageError::RolledBack { .. }) => Exit::NotVerified,
            NodeError::Storage(_)
            | NodeError::PermanentFirstKey(_)
            | NodeError::FirstKeyRemains { .. }
            | NodeError::FileLimit { .. }
            | NodeError::Version(_)
            | NodeError::OtherService { .. }
            | NodeError::Removed(_)
            | NodeError::Start(_)
            | NodeError::Base(_)
            | NodeError::Incidents(..)
            | NodeError::Endpoint(_) => Exit::Local,
            NodeError::DiskFullAtStart(_)
            | NodeError::DiskFullAtStop(_)
            | NodeError::Listen { .. }
            | NodeError::System { .. }
            | NodeError::ServicePanicked(_)
            | NodeError::Bug => Exit::Temporary,
            _ => quorate_core::unknown_variant(),
        };
        Failure::new(exit, error)
    }
}

/// Starts to write the log to standard error.
pub fn start_logging(log: &LogSettings) -> Result<(), Failure> {
    let filter = log.filter().map_err(Failure::local)?;
    // A log that cannot be written must not stop the node. By default, the library reports such
    // errors to standard error and panics if that fails too.
    let lines = tracing_subscriber::fmt()
        // Only the filter limits the levels.
        .with_max_level(LevelFilter::TRACE)
        .with_writer(|| LogWriter)
        .log_internal_errors(false);
    let started = match log.format {
        LogFormat::Text => lines.finish().with(filter).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).finish().with(filter).try_init(),
    };
    started.map_err(|error| Failure::local(format!("cannot start logging: {error}")))
}
