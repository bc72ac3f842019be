//! A cluster in this process. Its nodes use real files, sockets and threads, in a temporary
//! directory and on local ports.

use super::byzantine::ByzantineInterceptor;
use super::temporary::temporary_directory;
use quorate_byzantine::{
    ActsAs, Behaviour, BehaviourKind, Collusion, UnknownBehaviour, find_behaviour,
};
use quorate_client::{Client, ClientBuilder, ConnectError, KeyValueClient};
use quorate_config as config;
use quorate_config::ports;
use quorate_config::{ConfigError, InitError, InitOptions, Layout, Ports};
use quorate_core::random::Random;
use quorate_core::sync::Mutex;
use quorate_core::types::Committee;
use quorate_kv::KeyValue;
use quorate_message::Parameters;
use quorate_net::status::NodeStatus;
use quorate_node::internal::ReplicaConfig;
use quorate_node::{Node, NodeBuilder, NodeError};
use quorate_service::Service;
use quorate_state::RawService;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// Maximum attempts to start the cluster. Another process may take a port first.
const MAX_ATTEMPTS: usize = 8;

/// Time limit for a replica to become ready, and for an operation. Test machines may be busy.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Why a cluster does not start, or a command to it fails.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// There is no byzantine behaviour of this name.
    #[error(transparent)]
    Behaviour(#[from] UnknownBehaviour),
    /// There is no replica or client of this number.
    #[error("{kind} {id} does not exist: the cluster has {count}, numbered from 0")]
    Unknown {
        /// `replica` or `client`.
        kind: &'static str,
        /// Requested number.
        id: usize,
        /// Number of replicas or clients in the cluster.
        count: usize,
    },
    /// The files cannot be written.
    #[error(transparent)]
    Init(#[from] InitError),
    /// A file is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A node does not start, or failed.
    #[error("replica {id}: {error}")]
    Node {
        /// Number of the replica.
        id: u16,
        /// Its error.
        error: NodeError,
    },
    /// A client cannot connect.
    #[error(transparent)]
    Client(#[from] ConnectError),
    /// The temporary directory cannot be created.
    #[error("cannot create a temporary directory ({0}): free disk space, or set TMPDIR")]
    Directory(#[from] io::Error),
    /// A replica does not become ready.
    #[error("replica {id} was not ready within {TIMEOUT:?}: {}", why.join("; "))]
    NotReady {
        /// Number of the replica.
        id: u16,
        /// The reasons that it reports.
        why: Vec<String>,
    },
}

/// Options of a [`Cluster`].
#[must_use]
pub struct ClusterBuilder {
    replicas: u16,
    clients: u32,
    byzantine: BTreeMap<u16, Result<BehaviourKind, UnknownBehaviour>>,
    parameters: Parameters,
    service: Arc<dyn RawService>,
}

impl ClusterBuilder {
    /// Sets the number of replicas. Default: 4.
    pub fn replicas(mut self, replicas: u16) -> ClusterBuilder {
        self.replicas = replicas;
        self
    }

    /// Sets the number of clients. Default: 4.
    pub fn clients(mut self, clients: u32) -> ClusterBuilder {
        self.clients = clients;
        self
    }

    /// Makes a replica byzantine, each time it starts. `quorate byzantine-node --list` lists the
    /// behaviours. All byzantine replicas of the cluster cooperate.
    pub fn byzantine(mut self, id: u16, behaviour: &str) -> ClusterBuilder {
        self.byzantine.insert(id, find_behaviour(behaviour));
        self
    }

    /// Makes a replica byzantine with a behaviour of your own.
    pub fn behaviour(mut self, id: u16, create: fn() -> Box<dyn Behaviour>) -> ClusterBuilder {
        let about = "a user-defined behaviour";
        let acts_as = ActsAs::AnyReplica;
        let kind = BehaviourKind { name: "custom", about, acts_as, create };
        self.byzantine.insert(id, Ok(kind));
        self
    }

    /// Sets the parameters of the cluster.
    pub fn parameters(mut self, parameters: Parameters) -> ClusterBuilder {
        self.parameters = parameters;
        self
    }

    /// Sets the replicated service. Default: the key-value service.
    pub fn service(mut self, service: impl Service) -> ClusterBuilder {
        self.service = quorate_service::internal::into_raw(service);
        self
    }

    /// Starts all replicas on the current runtime, and waits until the honest ones are ready.
    pub async fn start(self) -> Result<Cluster, ClusterError> {
        let byzantine: BTreeMap<_, _> = self
            .byzantine
            .iter()
            .map(|(id, kind)| Ok((*id, kind.clone()?)))
            .collect::<Result<_, UnknownBehaviour>>()?;
        let mut attempts = 1;
        loop {
            let mut cluster = self.write_files(&byzantine)?;
            match cluster.start_all().await {
                Ok(()) => return Ok(cluster),
                Err(ClusterError::Node { error: NodeError::Listen { .. }, .. })
                    if attempts < MAX_ATTEMPTS =>
                {
                    attempts += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn write_files(
        &self,
        byzantine: &BTreeMap<u16, BehaviourKind>,
    ) -> Result<Cluster, ClusterError> {
        let directory = temporary_directory()?;
        let options = InitOptions {
            directory: directory.path().to_path_buf(),
            replicas: self.replicas,
            clients: self.clients,
            ports: Ports::Given(ports::free(usize::from(self.replicas))),
            parameters: self.parameters,
            ..InitOptions::default()
        };
        let layout = config::init(&options)?;
        if let Some(id) = byzantine.keys().find(|id| **id >= self.replicas) {
            let id = usize::from(*id);
            let count = layout.replicas.len();
            return Err(ClusterError::Unknown { kind: "replica", id, count });
        }
        let seed = getrandom::u64().map_err(io::Error::other)?;
        Ok(Cluster {
            layout,
            byzantine: byzantine.clone(),
            service: Arc::clone(&self.service),
            collusion: Arc::new(Mutex::new(Collusion::new(&mut Random::new(seed)))),
            nodes: BTreeMap::new(),
            next_client: AtomicUsize::new(0),
            _directory: directory,
        })
    }
}

/// A cluster in this process. Dropping it stops the nodes without waiting; [`Cluster::shutdown`]
/// waits.
pub struct Cluster {
    nodes: BTreeMap<u16, Node>,
    layout: Layout,
    byzantine: BTreeMap<u16, BehaviourKind>,
    service: Arc<dyn RawService>,
    collusion: Arc<Mutex<Collusion>>,
    next_client: AtomicUsize,
    _directory: TempDir,
}

impl Cluster {
    /// Options for a cluster of four honest replicas.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder {
            replicas: quorate_core::types::MIN_REPLICAS,
            clients: 4,
            byzantine: BTreeMap::new(),
            parameters: Parameters::default(),
            service: Arc::new(KeyValue),
        }
    }

    /// The directory of the cluster's files, as `quorate init` would write them.
    pub fn directory(&self) -> &Path {
        &self.layout.directory
    }

    /// Paths of the cluster's files.
    #[doc(hidden)]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Connects a client of the key-value service. Each call uses the next client of the cluster,
    /// and starts again after the last one.
    pub async fn key_value(&self) -> Result<KeyValueClient, ClusterError> {
        Ok(KeyValueClient::new(self.client().await?))
    }

    /// Connects a client of any service, like [`Cluster::key_value`]. The first call uses client 0.
    pub async fn client(&self) -> Result<Client, ClusterError> {
        let number = self.next_client.fetch_add(1, Ordering::Relaxed);
        let builder = self.client_builder(number % self.layout.clients.len().max(1))?;
        Ok(builder.connect().await?)
    }

    /// Options for connecting a client. Tests may change them first.
    pub fn client_builder(&self, client: usize) -> Result<ClientBuilder, ClusterError> {
        let count = self.layout.clients.len();
        let unknown = ClusterError::Unknown { kind: "client", id: client, count };
        let path = self.layout.clients.get(client).ok_or(unknown)?;
        Ok(ClientBuilder::from_file(path)?.raw_service(Arc::clone(&self.service)).timeout(TIMEOUT))
    }

    /// Starts a replica, unless it runs already.
    pub async fn start(&mut self, id: u16) -> Result<(), ClusterError> {
        if self.nodes.contains_key(&id) {
            return Ok(());
        }
        let count = self.layout.replicas.len();
        let unknown = ClusterError::Unknown { kind: "replica", id: usize::from(id), count };
        let path = self.layout.replicas.get(usize::from(id)).ok_or(unknown)?;
        let config = ReplicaConfig::load(path)?;
        let mut node =
            NodeBuilder::from_config(config.clone())?.raw_service(Arc::clone(&self.service));
        if let Some(behaviour) = self.byzantine.get(&id) {
            node = node.interceptor(self.interceptor(behaviour, &config)?);
        }
        let node = node.start().await.map_err(|error| ClusterError::Node { id, error })?;
        self.nodes.insert(id, node);
        Ok(())
    }

    /// Stops a replica in order, if it runs.
    pub async fn stop(&mut self, id: u16) -> Result<(), ClusterError> {
        match self.nodes.remove(&id) {
            None => Ok(()),
            Some(node) => node.stop().await.map_err(|error| ClusterError::Node { id, error }),
        }
    }

    /// The latest status of a replica, if it runs.
    pub fn status(&self, id: u16) -> Option<Arc<NodeStatus>> {
        self.nodes.get(&id).map(Node::status)
    }

    /// Stops all replicas in order, and deletes the files.
    pub async fn shutdown(mut self) -> Result<(), ClusterError> {
        let running: Vec<u16> = self.nodes.keys().copied().collect();
        for id in running {
            self.stop(id).await?;
        }
        Ok(())
    }

    async fn start_all(&mut self) -> Result<(), ClusterError> {
        let ids = 0..u16::try_from(self.layout.replicas.len()).unwrap_or(u16::MAX);
        for id in ids.clone() {
            self.start(id).await?;
        }
        for id in ids.filter(|id| !self.byzantine.contains_key(id)) {
            self.wait_ready(id).await?;
        }
        Ok(())
    }

    /// Waits until a replica serves clients.
    pub async fn wait_ready(&self, id: u16) -> Result<(), ClusterError> {
        let Some(node) = self.nodes.get(&id) else {
            return Err(ClusterError::NotReady { id, why: vec!["it is stopped".to_owned()] });
        };
        let size = u16::try_from(self.layout.replicas.len()).unwrap_or(u16::MAX);
        let quorum = Committee::new(size).map_or(usize::from(size), |committee| committee.quorum());
        let is_ready = |status: &NodeStatus| status.not_ready_reasons(quorum).is_empty();
        if tokio::time::timeout(TIMEOUT, node.wait_for(is_ready)).await.is_err() {
            let reasons = node.status().not_ready_reasons(quorum);
            let why = reasons.iter().map(ToString::to_string).collect();
            return Err(ClusterError::NotReady { id, why });
        }
        Ok(())
    }

    fn interceptor(
        &self,
        behaviour: &BehaviourKind,
        config: &ReplicaConfig,
    ) -> Result<ByzantineInterceptor, ClusterError> {
        let collusion = Arc::clone(&self.collusion);
        let identity = Arc::new(config.keys().map_err(ConfigError::from)?.permanent);
        Ok(ByzantineInterceptor::new(behaviour, config.id, &config.directory, identity, collusion))
    }
}
