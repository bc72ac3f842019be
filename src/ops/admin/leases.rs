//! Leases and locks of long-running commands, which must outlast an outage of the cluster.

use quorate_client::{Error, KeyValueClient, Lock};
use quorate_core::types::Span;
use quorate_kv::KvRefusal;
use quorate_state::Denial;

/// Whether a renewal failed because of an outage or the client's maximum rate (WK-2).
///
/// A refusal for the rate says how long to wait until any operation is accepted again. The caller
/// should retry sooner: replicas accept renewals with more debt than other operations, and the
/// lease might expire during the full wait.
pub fn should_retry_renewal(error: &Error) -> bool {
    error.is_outage()
        || matches!(error, Error::Refused(KvRefusal::Denied(Denial::RateLimited { .. })))
}

/// Waits until this process has the lock. None if `stop` completes first.
pub async fn wait_for_lock(
    client: &KeyValueClient,
    name: &[u8],
    value: &[u8],
    ttl: Span,
    stop: impl Future<Output = ()>,
) -> Result<Option<Lock>, Error> {
    let mut stop = std::pin::pin!(stop);
    let mut has_waited = false;
    loop {
        let lease = tokio::select! {
            lease = client.grant(ttl.into()) => lease,
            () = &mut stop => return Ok(None),
        };
        let lease = match lease {
            Err(error) if has_waited && error.is_outage() => continue,
            lease => lease?,
        };
        has_waited = true;
        tokio::select! {
            lock = Lock::acquire(lease, name, value) => match lock {
                // The lease expired during an outage.
                Err(Error::Refused(KvRefusal::NoLease { .. })) => {}
                lock => return lock.map(Some),
            },
            // Closing the client revokes the lease, so others need not wait for it to expire.
            () = &mut stop => return Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_retried_after_rate_refusal_but_not_after_other_refusals() {
        let refused = |denial| Error::Refused(KvRefusal::Denied(denial));
        let too_fast = refused(Denial::RateLimited { retry_after: Span::seconds(61) });
        assert!(should_retry_renewal(&too_fast));
        assert!(!should_retry_renewal(&refused(Denial::Unlisted)));
        assert!(!should_retry_renewal(&Error::Refused(KvRefusal::NoLease {
            lease: quorate_kv::LeaseId(7)
        })));
    }
}
