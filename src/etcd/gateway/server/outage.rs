//! Ends calls in an outage, as [`Exposure`] says.

use crate::state_machine::health::outage::{self, Exposure, Patience};
use crate::tasks::Quorum;
use crate::{Gateway, errors};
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
pub(crate) const REQUIRE_LEADER: &str = "hasleader";

/// Whether a call may leave a change behind if it is ended now.
#[derive(Clone, Default)]
pub(crate) struct Effect(Arc<AtomicBool>);

impl Effect {
    /// The effect of the call with this request.
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Effect {
        request.extensions().get().cloned().unwrap_or_default()
    }

    pub(crate) fn set_possible(&self, is_possible: bool) {
        self.0.store(is_possible, Ordering::SeqCst);
    }

    fn error(&self) -> Status {
        outage::error(self.0.load(Ordering::SeqCst))
    }
}

impl Gateway {
    /// Calls a method of gRPC, and ends the call if an outage requires that.
    pub(crate) async fn call_until_outage(&self, request: Request<Body>) -> Response<Body> {
        let requires_leader =
            request.headers().get(REQUIRE_LEADER).is_some_and(|value| value == "true");
        let exposure = Exposure::of(request.uri().path(), requires_leader);
        let response = match exposure.patience {
            Patience::None => self.call_with_leader(exposure, request).await,
            Patience::Timeout => self.unless_overdue(self.call_method(request)).await,
            Patience::Unlimited => Ok(self.call_method(request).await),
        };
        response.unwrap_or_else(Status::into_http)
    }

    /// Gives up work that has taken longer than the gateway's timeout, if there is no quorum.
    pub(crate) async fn unless_overdue<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let overdue = async {
            tokio::time::sleep(request_timeout(self.0.client.client())).await;
            self.0.driver.quorum.outage().await;
        };
        tokio::select! {
            biased;
            result = work => Ok(result),
            () = overdue => Err(errors::timeout()),
        }
    }

    async fn call_with_leader(
        &self,
        exposure: Exposure,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let quorum = &self.0.driver.quorum;
        if !quorum.is_present() {
            return Err(errors::no_leader());
        }
        let effect = Effect::default();
        effect.set_possible(exposure.may_have_effect);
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
        if exposure.ends_stream && !has_ended {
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
