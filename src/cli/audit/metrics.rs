//! The metrics of the ledger's follower and of scheduled snapshots.

use crate::serve::listening::resolve;
use clap::Args;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use quorate_core::types::Timestamp;
use quorate_node::internal::serve_metrics;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;

const RETRY_PAUSE: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct MetricsAddress {
    /// Serve Prometheus metrics at this address, under /metrics
    #[arg(long, value_name = "HOST:PORT", value_parser = resolve)]
    metrics: Option<SocketAddr>,
}

impl MetricsAddress {
    pub fn is_set(&self) -> bool {
        self.metrics.is_some()
    }

    /// Serves the metrics in a task of their own, because verification blocks its thread.
    pub fn serve(&self, registry: Registry) {
        let Some(address) = self.metrics else { return };
        let encode = move || {
            let mut text = String::new();
            encode(&mut text, &registry).expect("writing to a string cannot fail");
            text
        };
        tokio::spawn(async move { serve_metrics(listen(address).await, encode).await });
    }
}

/// Waits for the address. Whoever has taken it must not stop the backups.
async fn listen(address: SocketAddr) -> TcpListener {
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => note!(
                "quorate: warning: cannot serve metrics at {address} ({error}): free that address, or \
                 choose another one with --metrics; retrying"
            ),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// A time as the value of a gauge.
pub fn seconds(time: Timestamp) -> i64 {
    (time.0 / 1_000_000).cast_signed()
}
