//! Where the console and the gateway listen.

use crate::output::{Output, json_in_ascii};
use serde::Serialize;
use std::net::{SocketAddr, ToSocketAddrs};

/// The servers of this process that accept connections.
#[derive(Default, Serialize)]
pub struct Listening<'a> {
    /// The URL, with the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub console: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gateway: Option<SocketAddr>,
}

impl Listening<'_> {
    /// Prints one line. A server keeps running even if that fails.
    pub fn announce(&self, output: Output, text: &str) {
        match output {
            Output::Table => say!("{text}"),
            Output::Json => say!("{}", json_in_ascii(self)),
        }
    }
}

/// Resolves `host:port`. Prefers IPv4, which is what clients of `localhost` usually try.
pub fn resolve(text: &str) -> Result<SocketAddr, String> {
    let found = text.to_socket_addrs().map_err(|error| format!("{error}: write HOST:PORT"))?;
    found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| "the host has no IP address".to_owned())
}
