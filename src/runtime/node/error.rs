//! Why a node cannot start or has stopped.

use quorate_core::types::Epoch;
use quorate_driver::StopError;
use quorate_message::version;
use quorate_net as net;
use quorate_replica::StartError;
use quorate_state::RawService;
use quorate_storage::StorageError;
use std::net::SocketAddr;

/// Why a node cannot start or has stopped.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The storage failed, or is damaged.
    #[error(transparent)]
    Storage(
        #[doc(hidden)]
        #[from]
        StorageError,
    ),
    /// The disk is full or read-only at the start.
    #[error("{0}, then start the node again")]
    DiskFullAtStart(#[doc(hidden)] StorageError),
    /// The disk was full or read-only when the node was told to stop.
    #[error(
        "stopped while the log could not be written; no sent message depends on the lost records: \
         {0}, then start the node again"
    )]
    DiskFullAtStop(#[doc(hidden)] StorageError),
    /// The replica cannot start with the data on its disk.
    #[error(transparent)]
    Start(
        #[doc(hidden)]
        #[from]
        StartError,
    ),
    /// The files with evidence or a divergence cannot be read.
    #[error("cannot read the evidence in {0} ({1}): check the disk and the permissions")]
    Incidents(std::path::PathBuf, std::io::Error),
    /// The base of a restored cluster is unusable.
    #[error(transparent)]
    Base(#[from] quorate_config::ConfigError),
    /// The TLS key is unusable.
    #[error(transparent)]
    Endpoint(
        #[doc(hidden)]
        #[from]
        net::endpoint::BadEndpoint,
    ),
    /// The node cannot listen on an address.
    #[error(
        "cannot listen on {address} ({error}): this replica already runs, another process uses the \
         port, or the address belongs to another machine; correct `listen` or `admin` in the \
         replica's file"
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        error: std::io::Error,
    },
    /// The operating system refused a thread or randomness.
    #[error(
        "the operating system provides no {what} ({why}): free resources, then start the node again"
    )]
    System {
        /// The missing resource.
        what: &'static str,
        /// The system's error.
        why: String,
    },
    /// The limit of open files leaves no room for connections.
    #[error(
        "the limit of {allowed} open files leaves no room for connections: raise 'ulimit -n' (LimitNOFILE= in \
         systemd) to {needed}"
    )]
    FileLimit {
        /// The limit of this process.
        allowed: usize,
        /// The limit that the configured connections need.
        needed: usize,
    },
    /// The data directory is empty, and the first voting key was used before.
    #[error(
        "the data directory is empty, but this replica ran before: its volume is not mounted, \
         `data` in its file is wrong, or it lost its data. Only if the data is lost, run \
         'quorate member recover', and start the replica again"
    )]
    NoVotingKey,
    /// The file of the first voting key cannot be deleted, or has come back.
    #[error(
        "{0} cannot be deleted or has come back, so a lost disk would look like a first start, and \
         the replica could vote twice. If this replica ran before, remove that file and whatever \
         restores it; otherwise start it once without --recover, which copies the key, and then \
         remove the file"
    )]
    PermanentFirstKey(std::path::PathBuf),
    /// The data directory has the first voting key, but its file cannot be deleted.
    #[error(
        "cannot delete the first voting key {path} ({error}), so this replica does not vote: after \
         a lost disk, it could vote twice. The data directory has the key now. Remove the file and \
         whatever restores it, such as a mounted secret, and start the replica again. If it has \
         ever voted with another data directory, also empty this one, and run 'quorate member \
         recover'"
    )]
    FirstKeyRemains {
        /// The key file.
        path: std::path::PathBuf,
        /// The system's error.
        error: std::io::Error,
    },
    /// The replica is no member any more, and the others do not need it.
    #[error("this replica was removed, and epoch {0} has begun without it: delete its data")]
    Removed(#[doc(hidden)] Epoch),
    /// The epoch needs a newer binary.
    #[error(
        "the cluster uses protocol version {0}, but this binary supports only {supported:?}: install the \
         release that the other replicas run, and use a current cluster.toml",
        supported = Vec::from_iter(version::SUPPORTED)
    )]
    Version(u16),
    /// The log lacks signatures that peers hold (ST-5), or is older than the state (ST-6).
    #[error(
        "this replica's disk lost data or holds an old copy, or two processes run with its keys: \
         its log lacks signatures that peers hold, or is older than its state. It must not vote \
         with this log. Stop any other process with its keys, move everything out of the data \
         directory, run 'quorate member recover', and start this one: it votes again in the next \
         epoch"
    )]
    RolledBack,
    /// The data directory belongs to another service.
    #[error(
        "this binary runs the service {own}, but {path} says that the data belongs to {found}: start \
         the binary of that service. Only if you have renamed the service, or that file is damaged, \
         delete it"
    )]
    OtherService {
        /// The file that names the service.
        path: std::path::PathBuf,
        /// The name in that file.
        found: String,
        /// The name of this binary's service.
        own: &'static str,
    },
    /// The code of your service has panicked. The text names the client and the request.
    #[error(
        "{0}. This is a bug in the service, and not in Quorate: correct it, and start the replicas \
         with the new binary; see \"If your service panics\" in docs/examples/service.md"
    )]
    ServicePanicked(String),
    /// A bug in the program.
    #[error("internal error: please report it with the log above")]
    Bug,
}

quorate_core::debug_as_display!(NodeError);

impl NodeError {
    /// A thread of the node has ended without an error of its own, so it has panicked.
    pub(crate) fn of_panic(service: &dyn RawService) -> NodeError {
        let report = service.panic_report();
        report.map_or(NodeError::Bug, |report| NodeError::ServicePanicked(report.to_owned()))
    }
}

impl From<StopError> for NodeError {
    fn from(error: StopError) -> NodeError {
        match error {
            StopError::Storage(error) => NodeError::Storage(error),
            StopError::RolledBack => NodeError::RolledBack,
            StopError::Removed(epoch) => NodeError::Removed(epoch),
            StopError::Version(version) => NodeError::Version(version),
        }
    }
}
