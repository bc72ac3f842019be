//! `quorate console`: a web page that a client serves, so it trusts no replica.
//!
//! | file | contents |
//! | --- | --- |
//! | `command` | the command line |
//! | `server`, `guard`, `error`, `assets` | HTTP: connections, access checks, errors, the page's files |
//! | `attention` | runs background work only while a page is open |
//! | `monitor`, `cluster`, `wrong_answers` | the health of the cluster, as `status` derives it |
//! | `tracer`, `clock`, `timeline`, `trace` | the replicas' protocol steps, merged into one diagram |
//! | `data`, `history`, `proofs`, `proposals` | the data and governance views |

mod assets;
mod attention;
mod clock;
mod cluster;
mod command;
mod data;
mod error;
mod guard;
mod history;
mod monitor;
mod proofs;
mod proposals;
mod server;
mod timeline;
mod tracer;
mod wrong_answers;

pub use command::Serve;
pub use error::ApiError;

use crate::Failure;
use crate::globals::Globals;
use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{get, post};
use guard::Guard;
use monitor::Monitor;
use quorate_admin::health::Observer;
use quorate_admin::items::Writers;
use quorate_client::{Client, KeyValueClient};
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, ReplicaId};
use quorate_diagram::MarkKind;
use quorate_net::status::MAX_REQUEST_WAIT;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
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

pub struct Options {
    /// Port 0 picks a free port.
    pub listen: SocketAddr,
    /// `None` for a random token.
    pub token: Option<String>,
    /// Whether `listen` may be reachable from other hosts.
    pub allows_remote: bool,
    /// Names in the `Host` header that are accepted besides the local ones.
    pub allowed_hosts: Vec<String>,
    /// Whether the page offers the demo's faults.
    pub is_demo: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            listen: (Ipv4Addr::LOCALHOST, 0).into(),
            token: None,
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
    writers: Mutex<Writers>,
    proposals: proposals::Cache,
}

/// A running console. Dropping it stops it.
pub struct Console {
    url: String,
    context: Arc<Context>,
    _tasks: JoinSet<()>,
}

/// Starts a console with a client's configuration. The `extra` routes pass the same checks as its own.
pub async fn start(config: &Path, options: Options, extra: Router) -> Result<Console, Failure> {
    let listen = options.listen;
    if !listen.ip().is_loopback() && !options.allows_remote {
        return Err(Failure::usage(format!(
            "{listen} is reachable from other hosts, and the console does not encrypt its token or your \
             data: listen on 127.0.0.1 and use an SSH tunnel, or pass --allow-remote"
        )));
    }
    let context = Arc::new(connect(config, options.is_demo).await?);
    let listener = TcpListener::bind(listen).await.map_err(|error| {
        Failure::local(format!(
            "cannot listen at {listen} ({error}): choose another address with --listen"
        ))
    })?;
    let mut address = listener.local_addr().map_err(Failure::local)?;
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let token = options.token.map_or_else(guard::random_token, Ok)?;
    let guard = Guard::new(&token, address.ip(), options.allowed_hosts);
    let api =
        routes(Arc::clone(&context)).merge(extra).layer(DefaultBodyLimit::max(MAX_BODY_BYTES));
    let mut tasks = JoinSet::new();
    tasks.spawn(server::serve(listener, guard.protect(assets::routes(), api)));
    tasks.spawn(monitor::run(Arc::clone(&context)));
    tasks.spawn(tracer::run(Arc::clone(&context)));
    Ok(Console { url: format!("http://{address}/#token={token}"), context, _tasks: tasks })
}

async fn connect(config: &Path, is_demo: bool) -> Result<Context, Failure> {
    let common = Globals::of(config);
    let config = common.config()?;
    let observer = Observer::new(common.client_builder()?, SURVEY_TIMEOUT)?;
    let client = common.client_builder()?.timeout(MAX_REQUEST_WAIT).connect().await?;
    let wrong_answers = WrongAnswerCounts::default();
    wrong_answers.add_client(client.clone());
    Ok(Context {
        store: KeyValueClient::new(client),
        client_id: config.id,
        cluster_name: config.cluster.name,
        is_demo,
        observer,
        monitor: Monitor::default(),
        wrong_answers,
        tracer: Tracer::new(),
        writers: Mutex::default(),
        proposals: proposals::Cache::default(),
    })
}

fn routes(context: Arc<Context>) -> Router {
    let file_limit = DefaultBodyLimit::max(proofs::MAX_FILE_BYTES);
    Router::new()
        .route("/api/cluster", get(monitor::get_cluster))
        .route("/api/trace", get(tracer::get_trace))
        .route("/api/keys", get(data::list_keys))
        .route("/api/key", get(history::get_key))
        .route("/api/watch", get(data::watch_keys))
        .route("/api/proof", get(proofs::get_proof))
        .route("/api/verify", post(proofs::verify_file).layer(file_limit))
        .route("/api/proposals", get(proposals::list_proposals))
        .with_state(context)
}

impl Console {
    /// The address of the page, with the token.
    pub fn url(&self) -> &str {
        &self.url
    }
}

#[allow(dead_code, reason = "only the demo uses these")]
impl Console {
    /// Adds the wrong answers that another client gets to the verdict.
    pub fn report_wrong_answers_of(&self, client: Client) {
        self.context.wrong_answers.add_client(client);
    }

    pub fn marker(&self) -> Marker {
        Marker(Arc::clone(&self.context))
    }
}

/// Tells the console about the faults that the demo injects.
#[derive(Clone)]
pub struct Marker(Arc<Context>);

#[allow(dead_code, reason = "only the demo injects faults")]
impl Marker {
    /// Draws a mark on a replica's lane.
    pub fn mark(&self, kind: MarkKind, replica: u32, text: String) {
        let Ok(replica) = u16::try_from(replica).map(ReplicaId) else { return };
        self.0.tracer.mark(replica, kind, self.0.observer.survey.epoch().number(), text);
    }

    /// Makes a replica's wrong answers so far no longer count.
    pub fn forget_wrong_answers(&self, replica: u16) {
        self.0.wrong_answers.forget(ReplicaId(replica));
    }
}
