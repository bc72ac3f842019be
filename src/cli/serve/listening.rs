//! Where the servers listen.

use std::net::{SocketAddr, ToSocketAddrs};

/// The servers of this process that accept connections.
#[cfg(any(feature = "console", feature = "gateway"))]
#[derive(Default, serde::Serialize)]
pub struct Listening<'a> {
    /// The URL, with the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub console: Option<&'a str>,
    /// `HOST:PORT`, or the URL of a Unix socket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
}

/// Resolves `host:port`. Prefers IPv4, which is what clients of `localhost` usually try.
pub fn resolve(text: &str) -> Result<SocketAddr, String> {
    let found = text.to_socket_addrs().map_err(|error| format!("{error}: write HOST:PORT"))?;
    found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| "the host has no IP address".to_owned())
}
