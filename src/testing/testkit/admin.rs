//! An HTTP client for the admin address of a node on this machine.

use quorate_net::status::EvidenceRecord;
use quorate_net::status::Status;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Time limit for connecting, writing and reading.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum bytes of a response.
const MAX_BYTES: u64 = 64 << 20;

/// Requests a page. Returns the status code and the body.
pub fn get(address: SocketAddr, path: &str) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut bytes = Vec::new();
    stream.take(MAX_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the response is not HTTP");
    let (head, body) = text.split_once("\r\n\r\n").ok_or_else(invalid)?;
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or_else(invalid)?;
    Ok((code, body.to_owned()))
}

/// Requests the status of a node.
pub fn status(address: SocketAddr) -> io::Result<Status> {
    parse(&get(address, "/status")?.1)
}

/// Requests the evidence that a node holds.
pub fn evidence(address: SocketAddr) -> io::Result<Vec<EvidenceRecord>> {
    parse(&get(address, "/evidence")?.1)
}

fn parse<T: serde::de::DeserializeOwned>(text: &str) -> io::Result<T> {
    serde_json::from_str(text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
