//! The HTTP interface for operators. It is read-only and shows no secrets.
//!
//! | path | response |
//! | --- | --- |
//! | `/livez` | 200 while the process runs |
//! | `/readyz` | 200 if the node serves clients, else 503; `?verbose` adds the reasons |
//! | `/metrics` | metrics in the OpenMetrics text format |
//! | `/status` | [`NodeStatus`](super::NodeStatus) as JSON |
//! | `/evidence` | evidence against replicas, as a list of [`EvidenceRecord`] in JSON |
//!
//! Requests with an unknown host name are refused. Otherwise a hostile web page could read the
//! responses through an operator's browser, by pointing its own name to this address (DNS
//! rebinding).
//!
//! [`EvidenceRecord`]: quorate_net::node_status::EvidenceRecord

use super::Published;
use super::admin_listener;
use super::interceptor::Inspector;
use super::metrics::Metrics;
use hyper::header::{self, HeaderValue};
use hyper::{Method, Response, StatusCode, Uri};
use quorate_driver::Server;
use quorate_net::host::is_allowed_host;
use quorate_net::http_listener::HttpLimits;
use quorate_net::{Endpoint, PeerConnections};
use serde::Serialize;
use std::sync::Arc;
use tokio::net::TcpListener;

const INDEX: &str = "\
/livez     200 while the process runs
/readyz    200 while the replica serves clients; ?verbose adds the reasons
/metrics   metrics for Prometheus
/status    the replica's status, as JSON
/evidence  evidence against replicas, as JSON
";

/// The data that the responses are made from.
pub(super) struct AdminContext {
    pub(super) published: Arc<Published>,
    pub(super) metrics: Arc<Metrics>,
    /// The data directory.
    pub(super) data: std::path::PathBuf,
    pub(super) server: Arc<Server>,
    pub(super) peers: Arc<PeerConnections>,
    pub(super) endpoint: Endpoint,
    pub(super) inspector: Option<Arc<dyn Inspector>>,
}

/// Serves requests until the node stops. `allowed_hosts` are accepted as host names, besides IP
/// addresses and `localhost`.
pub(super) async fn serve(
    listener: TcpListener,
    limits: HttpLimits,
    sources: AdminContext,
    allowed_hosts: Vec<String>,
) {
    let respond = move |request: &admin_listener::Request| {
        if !is_allowed_host(request.headers(), &allowed_hosts) {
            let why = "host name not allowed: use an IP address, or add the name to \
                       admin_allowed_hosts in the replica's file\n";
            return text(StatusCode::FORBIDDEN, why);
        }
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return text(StatusCode::METHOD_NOT_ALLOWED, "read-only: use GET\n");
        }
        sources.page(request.uri())
    };
    admin_listener::serve(listener, limits, respond).await;
}

fn response(code: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn text(code: StatusCode, body: impl Into<String>) -> Response<String> {
    response(code, "text/plain; charset=utf-8", body.into())
}

fn json(value: &impl Serialize) -> Response<String> {
    let body = serde_json::to_string(value).expect("our own types can be encoded");
    response(StatusCode::OK, "application/json", body)
}

impl AdminContext {
    fn page(&self, uri: &Uri) -> Response<String> {
        match uri.path() {
            "/" => text(StatusCode::OK, INDEX),
            "/livez" => text(StatusCode::OK, "alive\n"),
            "/readyz" => self.readyz(uri.query().is_some_and(|query| query.starts_with("verbose"))),
            "/metrics" => {
                let status = self.published.status();
                let epoch = Arc::clone(self.server.verifier().epoch());
                self.metrics.measure_host(&self.data);
                let metrics =
                    self.metrics.scrape(&status, &epoch, &self.server, &self.peers, &self.endpoint);
                let format = "application/openmetrics-text; version=1.0.0; charset=utf-8";
                response(StatusCode::OK, format, metrics)
            }
            "/status" => json(&*self.published.status()),
            "/evidence" => json(&*self.published.evidence()),
            path => match self.inspector.as_ref().and_then(|inspector| inspector.page(path)) {
                Some(page) => response(StatusCode::OK, "application/json", page),
                None => text(StatusCode::NOT_FOUND, format!("no such page; there are:\n{INDEX}")),
            },
        }
    }

    fn readyz(&self, is_verbose: bool) -> Response<String> {
        let status = self.published.status();
        let epoch = Arc::clone(self.server.verifier().epoch());
        let reasons = status.not_ready_reasons(epoch.committee().quorum());
        let (code, mut body) = if reasons.is_empty() {
            (StatusCode::OK, "ready\n".to_owned())
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned())
        };
        if is_verbose {
            body.extend(reasons.iter().map(|reason| format!("- {reason}\n")));
            // A load balancer must still let clients read and delete.
            if status.is_data_full(&epoch.parameters) {
                body += "- warning: the store or this party's quota is full, and large writes are refused\n";
            }
        }
        text(code, body)
    }
}
