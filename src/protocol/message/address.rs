//! Validates the addresses of replicas. The replicated state and `cluster.toml` both use these
//! checks, so they accept the same addresses.

use quorate_core::Frozen;
use std::net::Ipv6Addr;

/// Maximum bytes of a replica's address.
const MAX_ADDRESS_BYTES: Frozen<usize> = 255;

/// Whether a text has the form `host:port`. Does not resolve the host.
pub fn is_address(address: &str) -> bool {
    address.len() <= MAX_ADDRESS_BYTES
        && address.rsplit_once(':').is_some_and(|(host, port)| {
            is_host(host) && port.parse::<u16>().is_ok_and(|port| port != 0)
        })
}

/// Whether a text can be a host name or an IP address. Only IPv6 addresses contain colons.
pub fn is_host(host: &str) -> bool {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let bare = in_brackets.unwrap_or(host);
    let (address, zone) = bare.split_once('%').unwrap_or((bare, ""));
    (address.parse::<Ipv6Addr>().is_ok() && zone.chars().all(is_in_name))
        || (!host.is_empty() && host.chars().all(is_in_name))
}
