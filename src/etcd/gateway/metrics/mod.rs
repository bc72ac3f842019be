//! The metrics of a gateway.
//!
//! Where one of etcd's metrics has a true equivalent here, it has etcd's name, so that existing
//! alerts keep working. The others begin with `quorate_gateway`.

mod calls;
mod process;

use super::convert::signed;
use super::errors::LIMIT_HEADER;
use super::state_machine::health::Size;
use super::tasks::Quorum;
use calls::Calls;
use http::HeaderMap;
use process::Process;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Metric, Registry};
use quorate_client::Client;
use quorate_client::internal::ReplicaMetrics;
use quorate_core::sync::Mutex;
use std::fmt;
use std::sync::Arc;

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct Limit {
    limit: String,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct Cause {
    cause: &'static str,
}

/// The metrics of a gateway.
pub(super) struct Metrics {
    registry: Registry,
    pub(super) calls: Arc<Calls>,
    pub(super) store: Store,
    refusals: Family<Limit, Counter>,
    denials: Family<Cause, Counter>,
    /// The number of open connections.
    pub(super) connections: Gauge,
    pub(super) mirror_hits: Counter,
    pub(super) mirror_misses: Counter,
    pub(super) mirror_bytes: Gauge,
    pub(super) has_quorum: Gauge,
    pub(super) watches: Gauge,
    pub(super) watches_stalled: Gauge,
}

fn register<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

fn encode(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    metric: &impl EncodeMetric,
) -> fmt::Result {
    metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
}

impl Metrics {
    pub(super) fn new(client: &Client, quorum: Quorum) -> Metrics {
        let mut registry = Registry::default();
        let store = Store::default();
        registry.register_collector(Box::new(store.clone()));
        registry.register_collector(Box::new(Process::new()));
        let calls = Arc::new(Calls::new(&mut registry, quorum));
        let help = "1 if the gateway reaches a quorum of replicas that can serve";
        let has_quorum: Gauge = register(&mut registry, "etcd_server_has_leader", help);
        let watches = register(&mut registry, "etcd_debugging_mvcc_watcher_total", "Open watches");

        let own = registry.sub_registry_with_prefix("quorate_gateway");
        own.register("has_quorum", help, has_quorum.clone());
        own.register_collector(ReplicaMetrics::of(client));
        Metrics {
            calls,
            store,
            has_quorum,
            watches,
            refusals: register(own, "refusals", "Requests that exceeded a limit, by its name"),
            denials: register(own, "denials", "Connections and requests that were turned away"),
            connections: register(own, "connections", "Open connections"),
            mirror_hits: register(own, "mirror_hits", "Reads answered from memory"),
            mirror_misses: register(own, "mirror_misses", "Reads answered by the cluster"),
            mirror_bytes: register(own, "mirror_bytes", "Memory of the mirror"),
            watches_stalled: register(
                own,
                "watches_stalled",
                "1 if the gateway's watches are behind the cluster, and make no progress",
            ),
            registry,
        }
    }

    /// Counts an answer that names a limit which its request has exceeded.
    pub(super) fn count_refusal(&self, answer: &HeaderMap) {
        if let Some(limit) = answer.get(LIMIT_HEADER).and_then(|limit| limit.to_str().ok()) {
            self.refusals.get_or_create(&Limit { limit: limit.to_owned() }).inc();
        }
    }

    pub(super) fn count_denial(&self, cause: &'static str) {
        self.denials.get_or_create(&Cause { cause }).inc();
    }

    /// All metrics in the text format of Prometheus.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &self.registry);
        text
    }
}

/// The size of the store. Until it is known, these metrics are absent: a zero would look like data
/// that was lost.
#[derive(Clone, Default)]
pub(super) struct Store(Arc<Mutex<Option<Size>>>);

impl fmt::Debug for Store {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Store")
    }
}

impl Store {
    pub(super) fn set(&self, size: Option<Size>) {
        *self.0.lock() = size;
    }
}

impl Collector for Store {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let Some(size) = *self.0.lock() else { return Ok(()) };
        let data = "Bytes that count against the quota.";
        for (name, help, value) in [
            ("etcd_mvcc_db_total_size_in_bytes", data, size.data_bytes),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", data, size.data_bytes),
            ("etcd_server_quota_backend_bytes", "The parameter data_bytes.", size.quota_bytes),
            ("etcd_debugging_mvcc_current_revision", "The store's revision.", size.revision),
        ] {
            encode(&mut encoder, name, help, &ConstGauge::new(signed(value)))?;
        }
        Ok(())
    }
}
