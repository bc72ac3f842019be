//! What becomes of calls while the cluster has no [quorum](super::quorum).
//!
//! | call | with etcd's metadata `hasleader` | without it |
//! | --- | --- | --- |
//! | a new one | "no leader" | starts as usual |
//! | a read in progress | "no leader" | "request timed out" at the gateway's timeout |
//! | a write in progress | "request timed out": it may still be executed | the same, at the gateway's timeout |
//! | an open stream, or a waiter for a lock | "no leader" | continues after the outage |

use super::quorum::Quorum;
use super::{Gateway, errors};
use futures_util::stream;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use quorate_client::internal::request_timeout;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::Status;
use tonic::body::Body;

/// The metadata with which a client requires a leader. Its value is `true`.
pub(super) const REQUIRE_LEADER: &str = "hasleader";

/// How a method is affected by an outage.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    /// Writes a key, and then waits for its turn, however long that takes.
    Queue,
    Stream,
}

impl Kind {
    fn of(path: &str) -> Kind {
        match path.rsplit('/').next().unwrap_or_default() {
            "Range" | "LeaseTimeToLive" | "LeaseLeases" | "Leader" | "Status" | "Alarm"
            | "Check" => Kind::Read,
            "Lock" | "Campaign" => Kind::Queue,
            // A renewal may be executed after its stream has ended, as in etcd. That only prolongs
            // the lease.
            "Watch" | "LeaseKeepAlive" | "Observe" | "RangeStream" => Kind::Stream,
            // "Request timed out" promises nothing, so it is right for any method.
            _ => Kind::Write,
        }
    }
}

/// Whether a call may leave a change behind if it is ended now. Clients repeat a call after "no
/// leader", so only a call without an effect may get that error.
#[derive(Clone, Default)]
pub(super) struct Effect(Arc<AtomicBool>);

impl Effect {
    /// The effect of the call with this request.
    pub(super) fn of<T>(request: &tonic::Request<T>) -> Effect {
        request.extensions().get().cloned().unwrap_or_default()
    }

    pub(super) fn set_possible(&self, is_possible: bool) {
        self.0.store(is_possible, Ordering::SeqCst);
    }

    fn error(&self) -> Status {
        if self.0.load(Ordering::SeqCst) { errors::timeout() } else { errors::no_leader() }
    }
}

impl Gateway {
    /// Calls a method of gRPC, and ends the call if an outage requires that.
    pub(super) async fn call_until_outage(&self, request: Request<Body>) -> Response<Body> {
        let kind = Kind::of(request.uri().path());
        let metadata = request.headers().get(REQUIRE_LEADER);
        let response = if metadata.is_some_and(|value| value == "true") {
            self.call_with_leader(kind, request).await
        } else if kind == Kind::Queue {
            Ok(self.call_method(request).await)
        } else {
            self.unless_overdue(self.call_method(request)).await
        };
        response.unwrap_or_else(Status::into_http)
    }

    /// Gives up work that has taken longer than the gateway's timeout, if there is no quorum. Each
    /// request to the cluster has that timeout, but a call may wait for those of others first. With
    /// a quorum, a call that needs many requests may take longer, such as a long list on a slow
    /// link.
    pub(super) async fn unless_overdue<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let overdue = async {
            tokio::time::sleep(request_timeout(self.0.client.client())).await;
            self.0.quorum.outage().await;
        };
        tokio::select! {
            biased;
            result = work => Ok(result),
            () = overdue => Err(errors::timeout()),
        }
    }

    async fn call_with_leader(
        &self,
        kind: Kind,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let quorum = &self.0.quorum;
        if !quorum.is_present() {
            return Err(errors::no_leader());
        }
        let effect = Effect::default();
        effect.set_possible(matches!(kind, Kind::Write | Kind::Queue));
        request.extensions_mut().insert(effect.clone());
        let response = tokio::select! {
            biased;
            response = self.call_method(request) => Some(response),
            () = quorum.outage() => None,
        };
        // The call is dropped before its effect is read. So a waiter that gets its lock after that
        // gives it back.
        let response = response.ok_or_else(|| effect.error())?;
        let has_ended = response.headers().contains_key(Status::GRPC_STATUS);
        if kind == Kind::Stream && !has_ended {
            return Ok(response.map(|messages| until_outage(messages, quorum.clone())));
        }
        Ok(response)
    }
}

/// Passes the messages of a stream on, and ends it with "no leader" in an outage. Each frame has
/// whole messages.
fn until_outage(messages: Body, quorum: Quorum) -> Body {
    let frames = stream::unfold(Some((messages, quorum)), |open| async move {
        let (mut messages, quorum) = open?;
        let frame = tokio::select! {
            biased;
            frame = messages.frame() => frame?,
            () = quorum.outage() => trailers_of(&errors::no_leader()).map(Frame::trailers),
        };
        let continues = frame.as_ref().is_ok_and(Frame::is_data);
        Some((frame, continues.then_some((messages, quorum))))
    });
    Body::new(StreamBody::new(frames))
}

fn trailers_of(status: &Status) -> Result<HeaderMap, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers)?;
    Ok(trailers)
}
