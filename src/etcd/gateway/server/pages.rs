//! The pages for operators, at etcd's paths: health, version and metrics. They need no token.

use super::{WEB_PAGE, json, plain_text};
use crate::state_machine::health::{Condition, stalls};
use crate::{ETCD_VERSION, Gateway};
use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_net::http_listener::{self, HttpLimits, MAX_HEAD_BYTES};
use quorate_net::strangers::Strangers;
use serde::Serialize;
use std::convert::Infallible;
use tokio::net::{TcpListener, TcpStream};
use tonic::body::Body;

/// The only check that depends on the cluster.
const LINEARIZABLE_READ: &str = "linearizable_read";

/// In etcd, the other checks ask about the member's own process, disk and role. A gateway passes
/// them while it runs, and restarting it would not repair the cluster.
const LIVENESS_CHECKS: &[&str] = &["serializable_read"];
const READINESS_CHECKS: &[&str] =
    &["data_corruption", "serializable_read", LINEARIZABLE_READ, "non_learner"];

const NO_SPACE: &str = "ALARM NOSPACE";

#[derive(Serialize)]
struct HealthPage<'a> {
    /// As in etcd, the string `true` or `false`.
    health: String,
    reason: &'a str,
}

#[derive(Serialize)]
struct VersionPage {
    etcdserver: &'static str,
    etcdcluster: &'static str,
    storage: &'static str,
}

/// Whether the query has `NAME=VALUE`, or `NAME` with any value.
fn has_parameter(uri: &Uri, parameter: &str) -> bool {
    let mut given = uri.query().unwrap_or_default().split('&');
    given.any(|given| given == parameter || given.split('=').next() == Some(parameter))
}

fn is_excluded(uri: &Uri, check: &str) -> bool {
    has_parameter(uri, &format!("exclude={check}"))
}

/// Why a gateway in this condition is not ready. A full store is no reason: clients must be able to
/// delete keys.
fn obstacle(condition: Condition) -> Option<&'static str> {
    match condition {
        Condition::Unavailable => Some(
            "the cluster executes no requests of this gateway: its log and 'quorate status' name the cause",
        ),
        Condition::Stalled => Some(stalls::ADVICE),
        Condition::Full | Condition::Healthy => None,
    }
}

fn status_code(is_healthy: bool) -> StatusCode {
    if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

fn not_found() -> Response<Body> {
    let text = "not found: the pages are /health, /livez, /readyz, /metrics and /version; calls \
                need POST, and there are no WebSockets\n";
    plain_text(StatusCode::NOT_FOUND, text.to_owned())
}

impl Gateway {
    /// Serves only the pages, without TLS, until the future is dropped. It is for Prometheus and
    /// probes that have no client certificate.
    pub async fn serve_pages(&self, listener: TcpListener) {
        // On other addresses, the pages are open to the whole network anyway, and Prometheus will
        // use a host name that we cannot know.
        let is_local = listener.local_addr().is_ok_and(|address| address.ip().is_loopback());
        let serve_connection = |stream, _| self.clone().serve_one_page(stream, is_local);
        http_listener::serve(listener, HttpLimits::DEFAULT, Strangers::default(), serve_connection)
            .await;
    }

    async fn serve_one_page(self, stream: TcpStream, is_local: bool) {
        let service = service_fn(|request: Request<Incoming>| {
            let is_refused = is_local && self.may_be_from_web_page("http", &request);
            let page = self.page(request.uri().clone());
            async move {
                let refusal = || plain_text(StatusCode::FORBIDDEN, format!("{WEB_PAGE}\n"));
                Ok::<_, Infallible>(if is_refused { refusal() } else { page.await })
            }
        });
        // We serve one request per connection. The listener closes these connections after a short
        // time, which could otherwise hit a later request.
        let mut http = http1::Builder::new();
        http.keep_alive(false).max_buf_size(MAX_HEAD_BYTES);
        if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, "a connection failed");
        }
    }

    pub(super) async fn page(&self, uri: Uri) -> Response<Body> {
        let segments = Vec::from_iter(uri.path().split('/').skip(1));
        match segments[..] {
            ["health"] => self.health_page(&uri).await,
            ["livez"] => self.checks_page(&uri, LIVENESS_CHECKS).await,
            ["readyz"] => self.checks_page(&uri, READINESS_CHECKS).await,
            ["livez", one] if LIVENESS_CHECKS.contains(&one) => {
                self.checks_page(&uri, &[one]).await
            }
            ["readyz", one] if READINESS_CHECKS.contains(&one) => {
                self.checks_page(&uri, &[one]).await
            }
            ["version"] => {
                let version = VersionPage {
                    etcdserver: ETCD_VERSION,
                    etcdcluster: "3.7.0",
                    storage: "3.7.0",
                };
                json::response(StatusCode::OK, Body::new(json::to_text(&version)))
            }
            ["metrics"] => self.metrics_page().await,
            _ => not_found(),
        }
    }

    /// As in etcd, only this page reports a full store.
    async fn health_page(&self, uri: &Uri) -> Response<Body> {
        let condition = if has_parameter(uri, "serializable=true") {
            // Liveness probes ask this, so it must not need a quorum.
            let is_full = self.recent_size().await.is_some_and(|size| size.is_full());
            if is_full { Condition::Full } else { Condition::Healthy }
        } else {
            self.condition().await
        };
        let has_alarm = condition == Condition::Full && !is_excluded(uri, "NOSPACE");
        let problem = obstacle(condition).or(has_alarm.then_some(NO_SPACE));
        let page = HealthPage {
            health: problem.is_none().to_string(),
            reason: problem.unwrap_or_default(),
        };
        json::response(status_code(problem.is_none()), Body::new(json::to_text(&page)))
    }

    async fn checks_page(&self, uri: &Uri, checks: &[&str]) -> Response<Body> {
        let mut lines = String::new();
        let mut is_healthy = true;
        for check in checks.iter().filter(|check| !is_excluded(uri, check)) {
            let problem =
                if *check == LINEARIZABLE_READ { obstacle(self.condition().await) } else { None };
            is_healthy &= problem.is_none();
            lines += &match problem {
                Some(problem) => format!("[-]{check} failed: {problem}\n"),
                None => format!("[+]{check} ok\n"),
            };
        }
        let text = match (is_healthy, has_parameter(uri, "verbose")) {
            (false, _) => lines,
            (true, true) => lines + "ok\n",
            (true, false) => "ok\n".to_owned(),
        };
        plain_text(status_code(is_healthy), text)
    }

    async fn metrics_page(&self) -> Response<Body> {
        let size = self.recent_size().await;
        let metrics = &self.0.metrics;
        metrics.mirror_bytes.set(self.0.driver.with(|machine| machine.mirror_bytes()) as i64);
        metrics.has_quorum.set(self.0.driver.quorum.is_present().into());
        metrics.watches.set(self.0.driver.with(|machine| machine.count_watches()) as i64);
        metrics.watches_stalled.set(self.is_stalled().into());
        metrics.store.set(size);
        let mut response = Response::new(Body::new(metrics.text()));
        let content = HeaderValue::from_static("text/plain; version=0.0.4");
        response.headers_mut().insert(header::CONTENT_TYPE, content);
        response
    }
}
