//! Protects HTTP servers against DNS rebinding.

use http::{HeaderMap, Uri, header};
use std::net::IpAddr;

/// Whether the request's host name is allowed. Browsers always send a host name, so a request
/// without it is harmless.
pub fn is_allowed_host(headers: &HeaderMap, allowed_hosts: &[String]) -> bool {
    let Some(host) = headers.get(header::HOST) else { return true };
    let Ok(host) = Uri::try_from(host.as_bytes()) else { return false };
    let Some(host) = host.host() else { return false };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_host = |name: &str| name.eq_ignore_ascii_case(host);
    host.parse::<IpAddr>().is_ok()
        || is_host("localhost")
        || allowed_hosts.iter().any(|name| is_host(name))
}
