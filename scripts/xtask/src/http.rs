//! Requests to servers. Each returns `None` unless the server responds with success.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

pub fn loopback(port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)
}

pub fn get(port: u16, path: &str) -> Option<String> {
    request(loopback(port), "GET", path, "")
}

pub fn post(port: u16, path: &str, body: &str) -> Option<String> {
    request(loopback(port), "POST", path, body)
}

/// With HTTP/1.0, the body is never chunked, and the server closes the connection after it.
pub fn request(server: SocketAddrV4, method: &str, path: &str, body: &str) -> Option<String> {
    let headers = format!("Host: 127.0.0.1\r\nContent-Length: {}", body.len());
    let response =
        exchange(server, &format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}"))?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1)? == "200").then(|| body.to_owned())
}

/// Sends any text, and reads until the server closes the connection.
fn exchange(server: SocketAddrV4, request: &str) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&server.into(), TIMEOUT).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}
