//! Serves HTTP connections. The access control trusts a connection once it has carried the token.

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use quorate_net::http_listener::{self, HttpLimits, MAX_HEAD_BYTES};
use quorate_net::strangers::{Stranger, Strangers};
use std::time::Duration;
use tokio::net::TcpListener;

/// Maximum time until the head of the next request is complete.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn serve(listener: TcpListener, router: Router) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(MAX_HEAD_BYTES);
    let serve_connection = |stream, stranger: Stranger| {
        let router = TowerToHyperService::new(router.clone());
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(stranger.clone());
            router.call(request)
        });
        http.serve_connection(TokioIo::new(stream), service)
    };
    http_listener::serve(listener, HttpLimits::DEFAULT, Strangers::default(), serve_connection)
        .await;
}
