use quorate_client::{Error, KeyValueClient, Lease};
use std::time::Duration;

/// Lists an address until the lease is dropped. After `Lease::lost`, announce the address again.
pub async fn announce(
    client: &KeyValueClient,
    address: &str,
    ttl: Duration,
) -> Result<Lease, Error> {
    let lease = client.grant(ttl).await?;
    lease.put(format!("hosts/{address}"), address).await?;
    Ok(lease)
}
