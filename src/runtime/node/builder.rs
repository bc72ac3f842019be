//! Loads what a node needs, and starts it.

use crate::config::ReplicaConfig;
use crate::interceptor::{Inspector, Interceptor, Unchanged};
use crate::start::{self, CallerResources};
use crate::{Node, NodeError};
use quorate_config::ConfigError;
use quorate_config::keys::ReplicaKeys;
use quorate_kv::KeyValue;
use quorate_service::Service;
use quorate_state::RawService;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

/// A replica's configuration and keys, and the options for starting its [`Node`].
#[must_use]
pub struct NodeBuilder {
    pub(crate) config: ReplicaConfig,
    pub(crate) keys: ReplicaKeys,
    pub(crate) listen: SocketAddr,
    pub(crate) service: Arc<dyn RawService>,
    pub(crate) recover: bool,
    /// Whether the node also starts if it cannot listen at its admin address yet.
    waits_for_admin: bool,
    pub(crate) interceptor: Arc<dyn Interceptor>,
    pub(crate) inspector: Option<Arc<dyn Inspector>>,
    pub(crate) clock_ahead: Duration,
}

quorate_core::debug_as_name!(NodeBuilder);

impl NodeBuilder {
    /// Loads a replica's configuration file and its keys. Blocks while it resolves the listen
    /// address.
    pub fn load(path: impl AsRef<Path>) -> Result<NodeBuilder, ConfigError> {
        NodeBuilder::from_config(ReplicaConfig::load(path.as_ref())?)
    }

    /// Sets the replicated service. Default: the key-value store.
    pub fn service(self, service: impl Service) -> NodeBuilder {
        self.raw_service(quorate_service::internal::into_raw(service))
    }

    /// Sets whether a replica that ran before may start with an empty data directory. It then
    /// fetches the state, and gets a new voting key. Existing data is never discarded, so this may
    /// always be set.
    pub fn recover(self, recover: bool) -> NodeBuilder {
        NodeBuilder { recover, ..self }
    }

    /// Starts the node with the data on its disk. When this returns, the node listens on both
    /// addresses. Its status tells when it serves clients.
    ///
    /// The event loop runs on a thread of its own. Work that must not wait for it runs on the
    /// current runtime. The node takes the number of that runtime's workers for the number of its
    /// cores, and sizes the threads that check signatures by it.
    pub async fn start(self) -> Result<Node, NodeError> {
        let address = self.config.admin;
        let admin = match TcpListener::bind(address).await {
            Err(error) if !self.waits_for_admin => {
                return Err(NodeError::Listen { address, error });
            }
            bound => bound.ok(),
        };
        let caller = CallerResources { runtime: tokio::runtime::Handle::current(), admin };
        let service = Arc::clone(&self.service);
        let (started, node) = oneshot::channel();
        std::thread::Builder::new()
            .name(format!("replica {}", self.config.id))
            .spawn(move || start::run(self, caller, started))
            .map_err(start::thread_error)?;
        node.await.unwrap_or_else(|_| Err(NodeError::of_panic(&*service)))
    }
}

/// For Quorate's own binary and tests.
#[doc(hidden)]
impl NodeBuilder {
    pub fn from_config(config: ReplicaConfig) -> Result<NodeBuilder, ConfigError> {
        Ok(NodeBuilder {
            keys: config.keys()?,
            listen: config.listen_address()?,
            config,
            service: Arc::new(KeyValue),
            recover: false,
            waits_for_admin: false,
            interceptor: Arc::new(Unchanged),
            inspector: None,
            clock_ahead: Duration::ZERO,
        })
    }

    pub fn wait_for_admin_address(self) -> NodeBuilder {
        NodeBuilder { waits_for_admin: true, ..self }
    }

    pub fn raw_service(self, service: Arc<dyn RawService>) -> NodeBuilder {
        NodeBuilder { service, ..self }
    }

    pub fn interceptor(self, interceptor: impl Interceptor + 'static) -> NodeBuilder {
        NodeBuilder { interceptor: Arc::new(interceptor), ..self }
    }

    pub fn inspector(self, inspector: Arc<dyn Inspector>) -> NodeBuilder {
        NodeBuilder { inspector: Some(inspector), ..self }
    }

    pub fn clock_ahead(self, clock_ahead: Duration) -> NodeBuilder {
        NodeBuilder { clock_ahead, ..self }
    }
}
