//! Serves HTTP connections. Unlike `axum::serve`, it limits their number and their idle time.

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Maximum open connections. Each has one request at a time, and further ones wait.
const MAX_CONNECTIONS: usize = 64;

/// Maximum bytes of a request's head.
const MAX_HEAD_BYTES: usize = 64 << 10;

/// Maximum time until the head of the next request is complete.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after a failed `accept`, whose usual cause is the limit of open files.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

pub(super) async fn serve(listener: TcpListener, router: Router) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(MAX_HEAD_BYTES);
        let service = TowerToHyperService::new(router.clone());
        connections.spawn(http.serve_connection(TokioIo::new(stream), service));
    }
}
