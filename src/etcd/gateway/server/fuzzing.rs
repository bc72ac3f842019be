//! Lets the fuzzers in `tests/search/fuzz` reach the parsers without a socket or a cluster.

use super::access::ReadLimit;
use super::http2::Inspected;
use super::json;
use bytes::Bytes;
use quorate_net::strangers::Strangers;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// Wraps a caller's connection as the gateway does before it serves HTTP.
pub fn inspected(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    is_trusted: bool,
    on_reset: impl FnMut(u32) + Unpin,
) -> impl AsyncRead + AsyncWrite + Unpin {
    let stranger = Strangers::default().arrive(Ipv4Addr::LOCALHOST.into());
    if is_trusted {
        stranger.trust();
    }
    Inspected::new(stream, Arc::new(ReadLimit::new(stranger)), on_reset)
}

/// Translates a request of the JSON API into a body of gRPC, unless the gateway refuses it.
pub fn request_from_json(path: &str, body: &[u8]) -> Option<Bytes> {
    json::frames_of(&json::method(path)?, body).ok()
}

/// Translates one message of such a body back into JSON.
pub fn request_to_json(path: &str, message: Bytes) -> Option<Value> {
    json::to_json(&json::method(path)?.input(), message).ok()
}
