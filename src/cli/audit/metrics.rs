//! The metrics of the ledger's follower and of scheduled snapshots.

use crate::serve::listening::resolve;
use crate::{Exit, Failure};
use clap::Args;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use quorate_core::types::Timestamp;
use quorate_node::internal::serve_metrics;
use std::net::SocketAddr;
use tokio::net::TcpListener;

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
    pub async fn serve(&self, registry: Registry) -> Result<(), Failure> {
        let Some(address) = self.metrics else { return Ok(()) };
        let listener = TcpListener::bind(address).await.map_err(|error| {
            let fix = "choose another address with --metrics";
            Failure::new(Exit::Temporary, format!("cannot listen at {address} ({error}): {fix}"))
        })?;
        tokio::spawn(serve_metrics(listener, move || {
            let mut text = String::new();
            encode(&mut text, &registry).expect("writing to a string cannot fail");
            text
        }));
        Ok(())
    }
}

/// A time as the value of a gauge.
pub fn seconds(time: Timestamp) -> i64 {
    (time.0 / 1_000_000).cast_signed()
}
