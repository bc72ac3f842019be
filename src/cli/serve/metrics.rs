//! Where the services publish their metrics.

use super::listening::resolve;
use clap::Args;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use quorate_core::types::Timestamp;
use quorate_node::internal::{listen_patiently, serve_metrics};
use std::net::{IpAddr, SocketAddr};
use tokio::net::TcpListener;

#[derive(Args)]
pub struct MetricsHost {
    /// Publish the metrics at this IP address instead, with the same port. The systemd units get it
    /// from 'quorate config metrics'
    #[arg(long, value_name = "IP", env = "QUORATE_METRICS_HOST", hide_env_values = true)]
    metrics_host: Option<IpAddr>,
}

impl MetricsHost {
    pub fn apply_to(&self, address: SocketAddr) -> SocketAddr {
        self.metrics_host.map_or(address, |host| SocketAddr::new(host, address.port()))
    }
}

#[derive(Args)]
pub struct MetricsAddress {
    /// Serve Prometheus metrics at this address, without TLS. With HOST:PORT-PORT, take the first
    /// free port of that range
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_range)]
    metrics: Option<(SocketAddr, u16)>,
    #[command(flatten)]
    host: MetricsHost,
}

/// Returns the first address of a range, and its last port.
fn parse_range(text: &str) -> Result<(SocketAddr, u16), String> {
    let range = text.rsplit_once('-').and_then(|(first, last)| Some((first, last.parse().ok()?)));
    let first = resolve(range.map_or(text, |(first, _)| first))?;
    Ok((first, range.map_or(0, |(_, last)| last).max(first.port())))
}

impl MetricsAddress {
    pub fn is_set(&self) -> bool {
        self.metrics.is_some()
    }

    /// Waits until we can listen at the address, which is for ever if there is none.
    pub fn listen(&self) -> impl Future<Output = TcpListener> + use<> {
        let range = self.metrics.map(|(first, last)| (self.host.apply_to(first), last));
        async move {
            let Some((first, last)) = range else { return std::future::pending().await };
            let addresses = (first.port()..=last).map(|port| SocketAddr::new(first.ip(), port));
            listen_patiently(&Vec::from_iter(addresses), warn).await
        }
    }

    /// Serves the metrics in a task of their own, because verification blocks its thread.
    pub fn serve(&self, registry: Registry) {
        let encode = move || {
            let mut text = String::new();
            encode(&mut text, &registry).expect("writing to a string cannot fail");
            text
        };
        let listener = self.listen();
        tokio::spawn(async move { serve_metrics(listener.await, encode).await });
    }
}

/// A time as the value of a gauge.
pub fn seconds(time: Timestamp) -> i64 {
    (time.0 / 1_000_000).cast_signed()
}

/// The commands for backups have no log, and report on standard error.
fn warn(warning: &str) {
    if tracing::dispatcher::has_been_set() {
        tracing::warn!("{warning}");
    } else {
        note!("quorate: warning: {warning}");
    }
}
