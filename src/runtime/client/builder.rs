//! Configures and starts a client.

use super::client::Client;
use super::config::ClientConfig;
use super::error::ConnectError;
use super::own_id;
use super::task::{Channels, ClientTask, Connections};
use quorate_config::keys::Keys;
use quorate_config::{ConfigError, FileFollower};
use quorate_core::crypto::{Ed25519, SecretKey};
use quorate_core::types::{ClientId, Principal, ReplicaId, Span};
use quorate_message::ToClient;
use quorate_net::{ConnectionLimits, Directory, Endpoint, FrameSink};
use quorate_session::{ClientSettings, Session, Setup};
use quorate_state::RawService;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum requests that are queued for the client's background task.
const MAX_COMMANDS: usize = 1_024;

/// Maximum frames from replicas that are queued for the client's background task.
const MAX_FRAMES: usize = 1_024;

pub(super) type MessageObserver = Arc<dyn Fn(ReplicaId, &ToClient) + Send + Sync>;

/// Configures a [`Client`] before it connects.
///
/// ```no_run
/// use quorate_client::{ClientBuilder, KeyValueClient};
/// use std::time::Duration;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let builder = ClientBuilder::from_file("client-0.toml")?.timeout(Duration::from_secs(5));
/// let client = KeyValueClient::new(builder.connect().await?);
/// # Ok(()) }
/// ```
#[must_use = "a builder does nothing before it connects"]
pub struct ClientBuilder {
    client: ClientId,
    pub(super) keys: Keys,
    pub(super) directory: Arc<Directory>,
    settings: ClientSettings,
    cluster_path: Option<Arc<Path>>,
    pub(super) service: Option<Arc<dyn RawService>>,
    observer: Option<MessageObserver>,
    cluster_file: Option<FileFollower>,
}

quorate_core::debug_as_name!(ClientBuilder);

impl ClientBuilder {
    /// Loads a `client-N.toml`, and the cluster file and the private keys that it names.
    pub fn from_file(path: impl AsRef<Path>) -> Result<ClientBuilder, ConfigError> {
        ClientBuilder::from_config(&ClientConfig::load(path.as_ref())?)
    }

    /// Loads the private keys of a configuration.
    #[doc(hidden)]
    pub fn from_config(config: &ClientConfig) -> Result<ClientBuilder, ConfigError> {
        Ok(ClientBuilder {
            cluster_path: Some(config.cluster_path.as_path().into()),
            settings: config.settings,
            cluster_file: Some(FileFollower::new(
                &config.followed_path,
                config.directory.genesis().latest_epoch(),
            )),
            ..ClientBuilder::from_keys(config.id, config.keys()?, Arc::clone(&config.directory))
        })
    }

    /// A client with default settings.
    #[doc(hidden)]
    pub fn from_keys(client: ClientId, keys: Keys, directory: Arc<Directory>) -> ClientBuilder {
        ClientBuilder {
            client,
            keys,
            directory,
            settings: ClientSettings::default(),
            cluster_path: None,
            service: None,
            observer: None,
            cluster_file: None,
        }
    }

    /// Sets how long each request waits for its outcome. The default is `settings.timeout` in the
    /// client's configuration file.
    pub fn timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.settings.timeout = Span::from(timeout).max(Span(1));
        self
    }

    /// Sets a callback that sees each expected message from a replica, for example to show which
    /// replica is faulty. The callback runs before the client checks the message, so do not rely on
    /// the content: the sender might be lying.
    #[doc(hidden)]
    pub fn observer(
        self,
        observer: impl Fn(ReplicaId, &ToClient) + Send + Sync + 'static,
    ) -> ClientBuilder {
        ClientBuilder { observer: Some(Arc::new(observer)), ..self }
    }

    /// The cluster's genesis (its founding configuration) and the addresses of the replicas.
    #[doc(hidden)]
    pub fn directory(&self) -> &Arc<Directory> {
        &self.directory
    }

    /// Starts a client on the current Tokio runtime, and connects it to all replicas.
    ///
    /// This method returns without waiting for the connections to open. Instead, each request waits
    /// for the connections until its timeout. The method fails if the TLS key is invalid.
    ///
    /// The exception is a client whose configuration has no `id`. It first asks the replicas for
    /// its ID, and fails unless enough of them have answered within its timeout.
    ///
    /// Any number of clients can use the same keys, each with its own session.
    pub async fn connect(self) -> Result<Client, ConnectError> {
        let limits = ConnectionLimits::default;
        let endpoint = Endpoint::new(Arc::clone(&self.directory), &self.keys.identity, limits())?;
        if self.client != ClientId::NONE {
            return Ok(self.start(self.client, endpoint));
        }

        // The clients must not share their list of members. A faulty replica could otherwise lead
        // the one with its false ID into an old epoch, and thereby disconnect the true one.
        let start = |id| {
            let identity = self.keys.identity.with_principal(Principal::Client(id));
            Ok(self
                .start(id, Endpoint::new(self.directory.independent_copy(), identity, limits())?))
        };
        own_id::connect(&endpoint, self.settings.timeout.into(), start).await
    }

    fn start(&self, id: ClientId, endpoint: Endpoint) -> Client {
        let genesis = Arc::clone(self.directory.genesis());
        let setup = Setup {
            client: id,
            signer: Box::new(SecretKey::from_seed(self.keys.signer.seed())),
            genesis,
            scheme: Ed25519,
        };
        let mut session = Session::new(setup, self.settings, endpoint.process());
        session.stay_ready();

        let (sender, frames) = mpsc::channel(MAX_FRAMES);
        let recipient = FrameSink::new(sender, session.max_response_bytes());
        let connections =
            Connections { peers: Arc::default(), endpoint: endpoint.clone(), recipient };
        connections
            .peers
            .update_from_directory(&connections.endpoint, Some(&connections.recipient));
        let (commands, receiver) = mpsc::channel(MAX_COMMANDS);
        let (data, data_receiver) = mpsc::channel(MAX_COMMANDS);
        let began = tokio::time::Instant::now();
        let timeout = Duration::from(self.settings.timeout);
        let peers = Arc::downgrade(&connections.peers);
        let mut task = ClientTask::new(session, connections, began, self.observer.clone());
        task.members.cluster_file = self.cluster_file.clone();
        let wrong_answers = Arc::clone(&task.conduct.wrong_answers);
        let offences = task.conduct.offences.subscribe();
        let epoch = Arc::clone(&task.members.epoch);
        task.spawn(Channels { commands: receiver, data: data_receiver, frames });
        Client {
            id,
            commands,
            data,
            began,
            uptime: crate::lease::uptime,
            timeout,
            service: self.service.clone(),
            epoch,
            wrong_answers,
            writers: Arc::default(),
            leases: Arc::default(),
            offences,
            peers,
            endpoint: Some(endpoint),
            cluster_path: self.cluster_path.clone(),
        }
    }
}
