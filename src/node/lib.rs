//! A node: one replica with its storage, its connections and its admin address.
//!
//! | module | purpose |
//! | --- | --- |
//! | `start` | assembles a node, and runs its thread |
//! | `event_loop` | owns the replica and its storage, and handles all events |
//! | `event`, `inbox` | waiting events, in a bounded queue for each source |
//! | `connections` | reads and checks the messages of replicas and clients |
//! | `budget` | limits the processor time that each sender may cause |
//! | `check_worker`, `answer_worker` | threads for work that would block the event loop |
//! | `outboxes` | encodes and queues outgoing messages |
//! | [`Interceptor`] | an extension point: sees and may change all messages |
//! | [`client_query`] | answers clients' queries about the node itself |
//! | `admin`, `admin_listener` | HTTP interface for operators |
//! | [`status`], `metrics`, `causes` | data for operators |
//! | `monitor` | derives metrics and log lines from the events |
//! | `current_verifier` | verifies messages of the present epoch |
//! | `first_key` | the file of the first voting key |
//! | `clock` | monotonic clock and wall clock |
//!
//! # Threads
//!
//! The event loop and the links to the peers share one thread. So a message passes from a socket to
//! the replica, and its answer back to a socket, without waking another thread. On a busy machine,
//! that would take longer than all other steps. A disk sync blocks this thread; messages that
//! arrive meanwhile share the next step.
//!
//! Other threads check large messages, write checkpoints and answer operators. If the machine has
//! more than two processors, incoming connections run on the caller's runtime
//! ([`ConnectionRuntime`]).
//!
//! A node has no global state, so several nodes can share a process.

#![allow(clippy::disallowed_types, clippy::disallowed_methods, clippy::disallowed_macros)]

mod admin;
mod admin_listener;
mod answer_worker;
mod budget;
mod causes;
mod check_worker;
mod clock;
mod config;
mod connections;
mod current_verifier;
mod event;
mod event_loop;
mod first_key;
mod inbox;
mod interceptor;
mod metrics;
mod monitor;
mod outboxes;
mod report;
mod start;

#[cfg(test)]
mod tests;

pub use config::{Log, LogFormat, ReplicaConfig, StorageSettings};
pub use interceptor::{Interceptor, Unchanged};
pub use quorate_net::status::Status;

use event::Event;
use inbox::Inbox;
use quorate_config::ConfigError;
use quorate_core::crypto::SecretKey;
use quorate_core::types::{Epoch, ReplicaId};
use quorate_kv::KeyValue;
use quorate_message::Reject;
use quorate_message::genesis::PROTOCOL_VERSIONS;
use quorate_net as net;
use quorate_net::status::EvidenceRecord;
use quorate_net::{Directory, Identity};
use quorate_replica::{Settings, StartError};
use quorate_state::RawService;
use quorate_storage as storage;
use quorate_storage::StorageError;
use start::CallerResources;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

/// The configuration of a node, with its keys.
pub struct Setup {
    /// Number of the replica.
    pub id: ReplicaId,
    /// The first voting key, unless an earlier start has moved it into the data directory.
    pub first_key: Option<SecretKey>,
    /// The file of the first voting key, which the first start deletes.
    pub first_key_file: PathBuf,
    /// The permanent key. It announces later voting keys.
    pub permanent_key: SecretKey,
    /// The permanent key for TLS.
    pub identity: Identity,
    /// The replicas and clients of the cluster.
    pub directory: Arc<Directory>,
    /// Limits of connections.
    pub limits: net::Limits,
    /// Listen address for replicas and clients.
    pub listen: SocketAddr,
    /// Listen address for operators.
    pub admin: SocketAddr,
    /// Host names accepted in requests to the admin address, besides IP addresses and `localhost`.
    pub admin_allowed_hosts: Vec<String>,
    /// Data directory.
    pub data: PathBuf,
    /// Options of the storage.
    pub storage: storage::Options,
    /// Settings of the replica.
    pub settings: Settings,
}

impl Setup {
    /// Loads the keys that a configuration names, and resolves the listen address. That may take a
    /// while.
    pub fn load(config: &ReplicaConfig) -> Result<Setup, ConfigError> {
        let keys = config.keys()?;
        let host = config.address.rsplit_once(':').map_or("", |(host, _)| host);
        let configured_hosts = config.admin_allowed_hosts.iter().cloned();
        Ok(Setup {
            id: config.id,
            first_key: keys.first,
            first_key_file: config.key_files.key.clone(),
            permanent_key: keys.permanent,
            identity: keys.identity,
            directory: Arc::clone(&config.directory),
            limits: config.limits,
            listen: config.listen_address()?,
            admin: config.admin,
            admin_allowed_hosts: configured_hosts.chain([host.to_owned()]).collect(),
            data: config.data.clone(),
            storage: storage::Options {
                segment_bytes: config.storage.segment_bytes,
                ..storage::Options::default()
            },
            settings: config.settings,
        })
    }
}

/// The runtime that serves the connections of replicas and clients.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum ConnectionRuntime {
    /// The caller's runtime if the machine has more than two processors, else the node's own
    /// thread.
    #[default]
    Auto,
    /// The runtime on which [`Node::start`] was called.
    Caller,
}

/// Options of a node that are not in its configuration.
pub struct Options {
    /// The replicated service.
    pub service: Arc<dyn RawService>,
    /// Whether to start with an empty data directory and a new voting key, because the disk lost
    /// data.
    pub recover: bool,
    /// Sees all messages of the node, and may change them.
    pub interceptor: Arc<dyn Interceptor>,
    /// The runtime that serves connections.
    pub connection_runtime: ConnectionRuntime,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            service: Arc::new(KeyValue),
            recover: false,
            interceptor: Arc::new(Unchanged),
            connection_runtime: ConnectionRuntime::default(),
        }
    }
}

/// Why a node cannot start or has stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The storage failed, or is damaged.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The disk is full or read-only at the start.
    #[error("{0}, then start the node again")]
    DiskFullAtStart(StorageError),
    /// The disk was full or read-only when the node was told to stop.
    #[error(
        "stopped while the log could not be written; no sent message depends on the lost records: \
         {0}, then start the node again"
    )]
    DiskFullAtStop(StorageError),
    /// A record of the log is invalid.
    #[error(
        "record {index} of the log is invalid ({reject:?}): the disk is damaged, or another \
         version wrote the log; start the node once with 'quorate node --recover'"
    )]
    Record {
        /// Index of the record, from 0.
        index: usize,
        /// Why it is invalid.
        reject: Reject,
    },
    /// The replica cannot start with the data on its disk.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The TLS key is unusable.
    #[error(transparent)]
    Endpoint(#[from] net::endpoint::BadEndpoint),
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
    /// The data directory is empty, and the first voting key was used before.
    #[error(
        "the data directory is empty, but this replica ran before: it lost its data, or `data` in \
         its file is wrong. Correct the path, or start the node once with 'quorate node --recover'"
    )]
    NoVotingKey,
    /// The replica is no member any more, and the others do not need it.
    #[error("this replica was removed, and epoch {0} has begun without it: delete its data")]
    Removed(Epoch),
    /// The epoch needs a newer program.
    #[error(
        "the cluster uses version {0} of the protocol, and this program supports only \
         {PROTOCOL_VERSIONS:?}: install the release that the other replicas run"
    )]
    Version(u16),
    /// The links between epochs on disk are invalid.
    #[error(
        "the links between epochs in the data directory are invalid ({0:?}): the disk is damaged; \
         start the node once with 'quorate node --recover'"
    )]
    Links(Reject),
    /// The log lacks signatures that peers hold (ST-5), or is older than the state (ST-6).
    #[error(
        "this replica's disk lost data or holds an old copy, or two processes run with its keys: \
         its log lacks signatures that peers hold, or is older than its state. It must not vote \
         with this log. Stop any other process with its keys, then start this one once with \
         'quorate node --recover': it votes again in the next epoch"
    )]
    RolledBack,
    /// A bug in the program.
    #[error("internal error: please report it with the log above")]
    Bug,
}

/// A status with the time of its publication.
#[derive(Clone)]
struct StatusSnapshot {
    status: Arc<Status>,
    at: Instant,
}

impl StatusSnapshot {
    fn now(status: Status) -> StatusSnapshot {
        StatusSnapshot { status: Arc::new(status), at: Instant::now() }
    }
}

/// The status and evidence that the event loop publishes for other threads.
pub(crate) struct Published {
    cluster: String,
    status: watch::Sender<StatusSnapshot>,
    evidence: Mutex<Arc<Vec<EvidenceRecord>>>,
}

impl Published {
    fn new(cluster: String, status: Status, evidence: Vec<EvidenceRecord>) -> Published {
        let status = watch::Sender::new(StatusSnapshot::now(status));
        Published { cluster, status, evidence: Mutex::new(Arc::new(evidence)) }
    }

    fn cluster(&self) -> String {
        self.cluster.clone()
    }

    /// The latest status, with its times moved forward to now.
    fn status(&self) -> Arc<Status> {
        let StatusSnapshot { status, at } = self.status.borrow().clone();
        let elapsed = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        Arc::new(status.after(elapsed))
    }

    fn set_status(&self, status: Status) {
        self.status.send_replace(StatusSnapshot::now(status));
    }

    fn evidence(&self) -> Arc<Vec<EvidenceRecord>> {
        Arc::clone(&self.evidence.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn set_evidence(&self, evidence: Vec<EvidenceRecord>) {
        *self.evidence.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(evidence);
    }
}

/// Starts nodes.
pub struct Node;

/// A running node. Dropping it stops the node without waiting for the result; [`Handle::stop`]
/// waits.
pub struct Handle {
    id: ReplicaId,
    address: SocketAddr,
    admin: SocketAddr,
    published: Arc<Published>,
    inbox: Arc<Inbox<Event>>,
    /// Receives the result of the event loop. None after it was received.
    ended: Option<oneshot::Receiver<Result<(), NodeError>>>,
    tasks: JoinSet<()>,
    /// Resolves when the listen address is free.
    closed: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Node {
    /// Starts a node with the data on its disk. When this returns, the node listens on both
    /// addresses. Its status tells when it serves clients.
    ///
    /// The event loop runs on a thread of its own. Work that must not wait for it runs on the
    /// current runtime.
    pub async fn start(setup: Setup, options: Options) -> Result<Handle, NodeError> {
        let address = setup.admin;
        let listener = TcpListener::bind(address).await;
        let admin = listener.map_err(|error| NodeError::Listen { address, error })?;
        let caller = CallerResources { runtime: tokio::runtime::Handle::current(), admin };
        let (started, handle) = oneshot::channel();
        std::thread::Builder::new()
            .name(format!("replica {}", setup.id))
            .spawn(move || start::run(setup, options, caller, started))
            .map_err(start::thread_error)?;
        handle.await.unwrap_or(Err(NodeError::Bug))
    }
}

impl Handle {
    /// Number of the replica.
    pub fn id(&self) -> ReplicaId {
        self.id
    }

    /// Listen address for replicas and clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Listen address for operators.
    pub fn admin_address(&self) -> SocketAddr {
        self.admin
    }

    /// The latest status. While the replica handles messages, it is less than a second old.
    pub fn status(&self) -> Arc<Status> {
        self.published.status()
    }

    /// Waits, without a time limit, until the status meets a condition.
    pub async fn wait_for(&self, mut condition: impl FnMut(&Status) -> bool) -> Arc<Status> {
        let mut statuses = self.published.status.subscribe();
        let found = statuses.wait_for(|snapshot| condition(&snapshot.status)).await;
        Arc::clone(&found.expect("this handle holds the sender").status)
    }

    /// Waits until the node fails, and returns the error. Afterwards, call [`Handle::stop`] to free
    /// its resources.
    pub async fn ended(&mut self) -> NodeError {
        let Some(ended) = &mut self.ended else { return NodeError::Bug };
        let error = tokio::select! {
            ended = &mut *ended => match ended {
                Ok(Err(error)) => error,
                Ok(Ok(())) | Err(_) => NodeError::Bug,
            },
            // The tasks run as long as the node. If one ends, the node is better restarted than run
            // without it.
            Some(_) = self.tasks.join_next() => match ended.try_recv() {
                Ok(Err(error)) => error,
                Ok(Ok(())) | Err(_) => return NodeError::Bug,
            },
        };
        self.ended = None;
        error
    }

    /// Stops the node in order. It handles the messages that have arrived, writes its log and
    /// passes the answers to the connections. Then its addresses are free.
    pub async fn stop(mut self) -> Result<(), NodeError> {
        self.inbox.close();
        let result = match self.ended.take() {
            Some(ended) => ended.await.unwrap_or(Err(NodeError::Bug)),
            None => Ok(()),
        };
        self.tasks.shutdown().await;
        self.closed.as_mut().await;
        result
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.inbox.close();
    }
}
