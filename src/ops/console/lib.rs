//! The web console behind `quorate console`. It shows a cluster's health, a diagram of its protocol
//! messages, its data, and the proposals of its administrators.
//!
//! The page is served by a client of the cluster rather than by a replica, so the console does not
//! have to trust any single replica.
//!
//! | file | contents |
//! | --- | --- |
//! | `server`, `access_control`, `token`, `error`, `assets` | HTTP: connections, access checks, errors, the page's files |
//! | `attention` | runs background work only while a page is open |
//! | `monitor`, `cluster`, `wrong_answers` | the health of the cluster, as `status` derives it |
//! | `tracer`, `clock`, `timeline` | the replicas' protocol steps, merged into one diagram |
//! | `data`, `history`, `receipts` | the data view |
//! | `proposals`, `requests`, `diffs` | the governance view |

mod access_control;
mod assets;
mod attention;
mod clock;
mod cluster;
mod data;
mod diffs;
mod error;
mod history;
mod monitor;
mod proposals;
mod receipts;
mod requests;
mod server;
mod timeline;
mod token;
mod tracer;
mod wrong_answers;

pub use error::ApiError;
pub use quorate_diagram::MarkKind;
pub use token::{Token, TokenError};

use access_control::AccessControl;
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{get, post};
use monitor::Monitor;
use quorate_admin::evidence::Accused;
use quorate_admin::health::Observer;
use quorate_client::internal::{ClientConfig, follow_epochs};
use quorate_client::{Client, ClientBuilder, ConnectError, KeyValueClient};
use quorate_config::ConfigError;
use quorate_core::types::{ClientId, ReplicaId, Span};
use quorate_net::node_status::MAX_REQUEST_WAIT;
use quorate_session::WrongAnswers;
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tracer::Tracer;
use wrong_answers::WrongAnswerCounts;

/// Timeout for a replica's status. A paused replica delays each refresh of the page by this much.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum bytes of a request's body, except for a file to verify.
const MAX_BODY_BYTES: usize = 4 << 10;

/// Maximum time until a request goes to all replicas, so that the page soon shows a new primary.
const RETRY_INTERVAL: Span = Span::milliseconds(100);

/// Why a console cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    #[error(
        "{0} is reachable from other hosts, and the console does not encrypt its token or your data: \
         listen on 127.0.0.1 and use an SSH tunnel, or pass --allow-remote"
    )]
    Exposed(SocketAddr),
    #[error("cannot listen at {0} ({1}): choose another address with --listen")]
    Listen(SocketAddr, io::Error),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Token(#[from] TokenError),
}

pub struct ConsoleOptions {
    /// Port 0 picks a free port.
    pub listen: SocketAddr,
    /// `None` for a random token.
    pub token: Option<Token>,
    /// Timeout of a request to the cluster; by default, that of a probe.
    pub timeout: Option<Duration>,
    /// Whether `listen` may be reachable from other hosts.
    pub allows_remote: bool,
    /// Names in the `Host` header that are accepted besides the local ones.
    pub allowed_hosts: Vec<String>,
    /// Whether the page offers the demo's faults.
    pub is_demo: bool,
}

impl Default for ConsoleOptions {
    fn default() -> ConsoleOptions {
        ConsoleOptions {
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            token: None,
            timeout: None,
            allows_remote: false,
            allowed_hosts: Vec::new(),
            is_demo: false,
        }
    }
}

/// What the handlers and the background tasks share.
struct Context {
    store: KeyValueClient,
    client_id: ClientId,
    cluster_name: String,
    is_demo: bool,
    observer: Observer,
    monitor: Monitor,
    wrong_answers: WrongAnswerCounts,
    tracer: Tracer,
    proposals: proposals::Cache,
}

/// A running console. Dropping it stops it.
pub struct Console {
    url: String,
    context: Arc<Context>,
    _tasks: JoinSet<()>,
}

/// Starts a console with a client's configuration. The `extra` routes pass the same checks as its
/// own.
pub async fn start(
    config: ClientConfig,
    options: ConsoleOptions,
    extra: Router,
) -> Result<Console, ConsoleError> {
    let listen = options.listen;
    if !listen.ip().is_loopback() && !options.allows_remote {
        return Err(ConsoleError::Exposed(listen));
    }
    let context = Arc::new(connect(config, &options).await?);
    let cannot_listen = |error| ConsoleError::Listen(listen, error);
    let listener = TcpListener::bind(listen).await.map_err(cannot_listen)?;
    let mut address = listener.local_addr().map_err(cannot_listen)?;
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let Token(token) = options.token.map_or_else(Token::random, Ok)?;
    let access = AccessControl::new(&token, address.ip(), options.allowed_hosts);
    let api =
        routes(Arc::clone(&context)).merge(extra).layer(DefaultBodyLimit::max(MAX_BODY_BYTES));
    let mut tasks = JoinSet::new();
    tasks.spawn(server::serve(listener, access.protect(assets::routes(), api)));
    tasks.spawn(monitor::run(Arc::clone(&context)));
    tasks.spawn(tracer::run(Arc::clone(&context)));
    tasks.spawn(follow_epochs(context.store.client().clone()));
    Ok(Console { url: format!("http://{address}/#token={token}"), context, _tasks: tasks })
}

async fn connect(
    mut config: ClientConfig,
    options: &ConsoleOptions,
) -> Result<Context, ConsoleError> {
    config.settings.retry_interval = config.settings.retry_interval.min(RETRY_INTERVAL);
    let timeout = options.timeout.unwrap_or(MAX_REQUEST_WAIT);
    let observer = Observer::new(ClientBuilder::from_config(&config)?, SURVEY_TIMEOUT)?;
    let client = ClientBuilder::from_config(&config)?.timeout(timeout).connect().await?;
    let wrong_answers = WrongAnswerCounts::default();
    wrong_answers.add_client(client.clone());
    Ok(Context {
        client_id: client.id(),
        store: KeyValueClient::new(client),
        cluster_name: config.cluster.name,
        is_demo: options.is_demo,
        observer,
        monitor: Monitor::default(),
        wrong_answers,
        tracer: Tracer::new(),
        proposals: proposals::Cache::default(),
    })
}

fn routes(context: Arc<Context>) -> Router {
    let file_limit = DefaultBodyLimit::max(receipts::MAX_FILE_BYTES);
    Router::new()
        .route("/api/cluster", get(monitor::get_cluster))
        .route("/api/trace", get(tracer::get_trace))
        .route("/api/keys", get(data::list_keys))
        .route("/api/key", get(history::get_key))
        .route("/api/history", get(history::get_history))
        .route("/api/watch", get(data::watch_keys))
        .route("/api/receipt", get(receipts::get_receipt))
        .route("/api/verify", post(receipts::verify_file).layer(file_limit))
        .route("/api/proposals", get(proposals::list_proposals))
        .route("/api/proposal", get(proposals::get_proposal))
        .route("/api/requests", get(requests::list_requests))
        .route("/api/request", get(requests::get_request))
        .with_state(context)
}

impl Console {
    /// The address of the page, with the token.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Adds the wrong answers that another client gets to the verdict.
    pub fn report_wrong_answers_of(&self, client: Client) {
        self.context.wrong_answers.add_client(client);
    }

    pub fn marker(&self) -> FaultReporter {
        FaultReporter(Arc::clone(&self.context))
    }
}

/// Tells the console about the faults that the demo injects, and asks what it has noticed.
#[derive(Clone)]
pub struct FaultReporter(Arc<Context>);

impl FaultReporter {
    /// Draws a mark on a replica's lane.
    pub fn mark(&self, kind: MarkKind, replica: ReplicaId, text: String) {
        self.0.tracer.mark(replica, kind, self.0.observer.survey.epoch().number(), text);
    }

    /// The wrong answers of each member, and the members against which the replicas hold valid
    /// evidence.
    pub async fn find_liars(&self) -> (WrongAnswers, BTreeSet<ReplicaId>) {
        let Context { observer, wrong_answers, .. } = &*self.0;
        let evidence = observer.fetch_evidence().await;
        let epoch = observer.survey.epoch();
        (wrong_answers.of_members(&epoch), Accused::new(&evidence, &epoch).proven_faulty)
    }

    /// Makes a replica's wrong answers so far no longer count.
    pub fn forget_wrong_answers(&self, replica: ReplicaId) {
        self.0.wrong_answers.forget(replica);
    }
}
