//! Counts calls under the names and labels that etcd has from `go-grpc-prometheus`.

use super::register;
use crate::server::json;
use crate::tasks::Quorum;
use futures_util::stream;
use http::{HeaderMap, Response};
use http_body_util::{BodyExt, StreamBody};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use prost_reflect::MethodDescriptor;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};

const UNARY: &str = "unary";

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct Method {
    grpc_method: &'static str,
    grpc_service: &'static str,
    grpc_type: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct Outcome {
    grpc_code: &'static str,
    #[prometheus(flatten)]
    method: Method,
}

/// Clients choose the path, so unknown ones share one label.
const UNKNOWN: Method =
    Method { grpc_method: "unknown", grpc_service: "unknown", grpc_type: UNARY };

/// The codes that etcd's alert `etcdHighNumberOfFailedGRPCRequests` counts as failures, and that a
/// gateway returns.
const FAILURES: [Code; 6] = [
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::ResourceExhausted,
    Code::FailedPrecondition,
    Code::Internal,
    Code::Unavailable,
];

/// The kind of each method, by its path.
static KINDS: LazyLock<HashMap<String, &'static str>> = LazyLock::new(|| {
    json::all_methods().map(|method| (json::path_of(&method), kind_of(&method))).collect()
});

fn kind_of(method: &MethodDescriptor) -> &'static str {
    match (method.is_client_streaming(), method.is_server_streaming()) {
        (false, false) => UNARY,
        (true, false) => "client_stream",
        (false, true) => "server_stream",
        (true, true) => "bidi_stream",
    }
}

impl Method {
    fn at(path: &str) -> Option<Method> {
        let (path, grpc_type) = KINDS.get_key_value(path)?;
        let (grpc_service, grpc_method) = path.strip_prefix('/')?.split_once('/')?;
        Some(Method { grpc_method, grpc_service, grpc_type })
    }
}

pub(crate) struct Calls {
    started: Family<Method, Counter>,
    handled: Family<Outcome, Counter>,
    durations: Family<Method, Histogram>,
    quorum: Quorum,
}

fn histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.000_25, 2.0, 16))
}

impl Calls {
    pub(super) fn new(registry: &mut Registry, quorum: Quorum) -> Calls {
        let durations = Family::new_with_constructor(histogram as fn() -> Histogram);
        let help = "Time until a call has ended";
        registry.register_with_unit("grpc_server_handling", help, Unit::Seconds, durations.clone());
        let calls = Calls {
            started: register(registry, "grpc_server_started", "Calls that have begun"),
            handled: register(registry, "grpc_server_handled", "Calls that have ended"),
            durations,
            quorum,
        };
        calls.start_at_zero();
        calls
    }

    /// Prometheus sees no increase in a series that has just appeared. So without these, an alert
    /// would miss the first failures of each kind. Like etcd, we leave out locks and elections.
    fn start_at_zero(&self) {
        let methods = KINDS.keys().filter_map(|path| Method::at(path));
        for method in methods.filter(|method| method.grpc_service.starts_with("etcdserverpb.")) {
            drop(self.started.get_or_create(&method));
            for code in FAILURES.into_iter().chain([Code::Ok]) {
                drop(self.handled.get_or_create(&Outcome { grpc_code: name_of(code), method }));
            }
        }
    }

    pub(crate) fn begin(self: &Arc<Calls>, path: &str, request: &HeaderMap) -> Call {
        let method = Method::at(path).unwrap_or(UNKNOWN);
        self.started.get_or_create(&method).inc();
        let timeout = timeout_of(request);
        Call { calls: Arc::clone(self), method, began: Instant::now(), timeout, code: None }
    }
}

/// A call in progress. It is counted when it is dropped, because in an outage most clients give up
/// before the gateway answers.
pub(crate) struct Call {
    calls: Arc<Calls>,
    method: Method,
    began: Instant,
    timeout: Option<Duration>,
    code: Option<Code>,
}

impl Call {
    pub(crate) fn end(mut self, code: Code) {
        self.code = Some(code);
    }

    /// Ends the call now, or with its stream.
    pub(crate) fn end_with(self, answer: Response<Body>) -> Response<Body> {
        match code_in(answer.headers()) {
            Some(code) => self.end(code),
            None if self.method.grpc_type == UNARY => self.end(Code::Ok),
            None => return answer.map(|messages| self.end_after(messages)),
        }
        answer
    }

    /// The code for a call that its client has abandoned. Alerts treat `Canceled` as harmless, so
    /// we use another code if the client's deadline has passed or the cluster has no quorum.
    fn code_if_abandoned(&self, elapsed: Duration) -> Code {
        // The client's clock has started a little before ours.
        if self.timeout.is_some_and(|timeout| elapsed >= timeout - timeout / 10) {
            Code::DeadlineExceeded
        } else if self.calls.quorum.is_present() {
            Code::Cancelled
        } else {
            Code::Unavailable
        }
    }

    fn end_after(self, messages: Body) -> Body {
        let frames = stream::unfold((self, messages), |(mut call, mut messages)| async move {
            let frame = messages.frame().await?;
            call.code = match &frame {
                Ok(frame) => frame.trailers_ref().and_then(code_in),
                Err(status) => Some(status.code()),
            };
            Some((frame, (call, messages)))
        });
        Body::new(StreamBody::new(frames))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let elapsed = self.began.elapsed();
        let grpc_code = name_of(self.code.unwrap_or_else(|| self.code_if_abandoned(elapsed)));
        self.calls.handled.get_or_create(&Outcome { grpc_code, method: self.method }).inc();
        // The wait for another client's lock would set off the alert for slow calls.
        if !matches!(self.method.grpc_method, "Lock" | "Campaign") {
            self.calls.durations.get_or_create(&self.method).observe(elapsed.as_secs_f64());
        }
    }
}

fn code_in(headers: &HeaderMap) -> Option<Code> {
    headers.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()))
}

/// How long the client waits. gRPC sends a number and a unit.
fn timeout_of(request: &HeaderMap) -> Option<Duration> {
    let (unit, number) = request.get("grpc-timeout")?.as_bytes().split_last()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3_600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(str::from_utf8(number).ok()?.parse().ok()?)
}

/// The name of a code in Go, which alerts match.
fn name_of(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}
