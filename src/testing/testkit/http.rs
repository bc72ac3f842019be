//! A minimal HTTP client for servers on this machine. It sends exactly the given headers, so that
//! tests can forge `Host` and `Origin`. It does not decode chunked responses.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Maximum bytes of a response.
const MAX_BYTES: u64 = 64 << 20;

/// A complete response.
pub struct Response {
    /// The status code.
    pub code: u16,
    /// The status line and the headers.
    pub head: String,
    /// The bytes after the headers.
    pub body: Vec<u8>,
}

/// Sends a request such as `GET /status`. The timeout applies to each step.
pub fn request(
    address: SocketAddr,
    line: &str,
    headers: &str,
    body: &[u8],
    timeout: Duration,
) -> io::Result<Response> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    let framing = format!("Content-Length: {}\r\nConnection: close", body.len());
    let head = format!("{line} HTTP/1.1\r\n{headers}\r\n{framing}\r\n\r\n");
    stream.write_all(&[head.as_bytes(), body].concat())?;
    let mut bytes = Vec::new();
    stream.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Response::parse(bytes)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the response is not HTTP"))
}

impl Response {
    fn parse(mut bytes: Vec<u8>) -> Option<Response> {
        let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
        let head = String::from_utf8_lossy(&bytes[..end]).into_owned();
        let code = head.split(' ').nth(1)?.parse().ok()?;
        Some(Response { code, head, body: bytes.split_off(end + 4) })
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON. Panics if it is something else.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).expect("a JSON body")
    }
}
