//! Fetches pages from the admin HTTP endpoint of a node on this machine.

use crate::http;
use quorate_net::node_status::{EvidenceRecord, NodeStatus};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Time limit for connecting, writing and reading.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Requests a page. Returns the status code and the body.
pub fn get(address: SocketAddr, path: &str) -> io::Result<(u16, String)> {
    get_within(address, path, TIMEOUT)
}

pub(crate) fn get_within(
    address: SocketAddr,
    path: &str,
    timeout: Duration,
) -> io::Result<(u16, String)> {
    let line = format!("GET {path}");
    let host = format!("Host: {address}");
    http::request(address, &line, &host, b"", timeout).map(|page| (page.code, page.text()))
}

/// Requests the status of a node.
pub fn status(address: SocketAddr) -> io::Result<NodeStatus> {
    parse(&get(address, "/status")?.1)
}

/// Requests the evidence that a node has collected of other replicas' misbehaviour.
pub fn evidence(address: SocketAddr) -> io::Result<Vec<EvidenceRecord>> {
    parse(&get(address, "/evidence")?.1)
}

fn parse<T: serde::de::DeserializeOwned>(text: &str) -> io::Result<T> {
    serde_json::from_str(text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
