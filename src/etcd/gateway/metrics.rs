//! The metrics of a gateway.

use super::errors::LIMIT_HEADER;
use super::json::is_method;
use http::HeaderMap;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use quorate_client::Client;
use quorate_client::internal::ReplicaMetrics;
use std::time::Duration;
use tonic::{Code, Status};

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct Request {
    method: String,
    code: String,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct Method {
    method: String,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct Limit {
    limit: String,
}

/// The metrics of a gateway.
pub(super) struct Metrics {
    registry: Registry,
    requests: Family<Request, Counter>,
    durations: Family<Method, Histogram>,
    refusals: Family<Limit, Counter>,
    /// The number of open connections.
    pub(super) connections: Gauge,
    pub(super) mirror_hits: Counter,
    pub(super) mirror_misses: Counter,
    pub(super) mirror_bytes: Gauge,
    pub(super) has_quorum: Gauge,
    pub(super) watches_stalled: Gauge,
}

fn histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.000_25, 2.0, 16))
}

impl Metrics {
    pub(super) fn new(client: &Client) -> Metrics {
        let mut registry = Registry::with_prefix("quorate_gateway");
        let requests = Family::default();
        let connections = Gauge::default();
        let durations = Family::new_with_constructor(histogram as fn() -> Histogram);
        registry.register("requests", "Requests by method and gRPC code", requests.clone());
        let help = "Time until a request was answered, or until its stream was opened";
        registry.register_with_unit("duration", help, Unit::Seconds, durations.clone());
        registry.register("connections", "Open connections", connections.clone());
        let refusals = Family::default();
        registry.register(
            "refusals",
            "Requests that exceeded a limit, by its name",
            refusals.clone(),
        );
        registry.register_collector(ReplicaMetrics::of(client));
        let mirror_hits = Counter::default();
        let mirror_misses = Counter::default();
        registry.register("mirror_hits", "Reads answered from memory", mirror_hits.clone());
        registry.register("mirror_misses", "Reads answered by the cluster", mirror_misses.clone());
        let mirror_bytes = Gauge::default();
        registry.register("mirror_bytes", "Memory of the mirror", mirror_bytes.clone());
        let has_quorum = Gauge::default();
        let help = "1 if the gateway reaches a quorum of replicas that can serve";
        registry.register("has_quorum", help, has_quorum.clone());
        let watches_stalled = Gauge::default();
        let help = "1 if the gateway's watches are behind the cluster, and make no progress";
        registry.register("watches_stalled", help, watches_stalled.clone());
        Metrics {
            registry,
            requests,
            durations,
            refusals,
            connections,
            mirror_hits,
            mirror_misses,
            mirror_bytes,
            has_quorum,
            watches_stalled,
        }
    }

    /// Counts a request. `path` is that of its method.
    pub(super) fn count(&self, path: &str, answer: &HeaderMap, duration: Duration) {
        let code = Status::from_header_map(answer).map_or(Code::Ok, |status| status.code());
        // Clients choose the path, so unknown ones get no metric of their own. An outage refuses
        // those, too.
        let is_known =
            code != Code::Unimplemented && (code != Code::Unavailable || is_method(path));
        let method = if is_known { path.trim_matches('/') } else { "unknown" };
        let method = method.to_owned();
        let code = format!("{code:?}");
        self.durations
            .get_or_create(&Method { method: method.clone() })
            .observe(duration.as_secs_f64());
        self.requests.get_or_create(&Request { method, code }).inc();
        if let Some(limit) = answer.get(LIMIT_HEADER).and_then(|limit| limit.to_str().ok()) {
            self.refusals.get_or_create(&Limit { limit: limit.to_owned() }).inc();
        }
    }

    /// All metrics in the text format of Prometheus.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = prometheus_client::encoding::text::encode(&mut text, &self.registry);
        text
    }
}
