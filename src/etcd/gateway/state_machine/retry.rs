//! When to repeat a request that the cluster has refused because of the client's rate.
//!
//! etcd slows clients down, and refuses nothing. So the gateway waits, but not for ever. Plain
//! writes need this, too, so it is no part of the machine.

use crate::errors::pause_of;
use quorate_client::Error;
use std::time::Duration;

/// Maximum time of all pauses of one request.
const MAX_WAIT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Retry {
    waited: Duration,
}

impl Retry {
    /// The pause before the next attempt. None if the request ends with this error.
    pub(crate) fn pause_after(&mut self, error: &Error) -> Option<Duration> {
        let Error::Refused(refusal) = error else { return None };
        let left = MAX_WAIT - self.waited;

        // Each attempt costs the cluster an ordered request, and many requests may be waiting. So
        // we pause at least as long as we have waited so far, which doubles the pauses.
        let pause = pause_of(refusal)?.max(self.waited.min(left));
        if pause > left {
            return None;
        }
        self.waited += pause;
        Some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Span;
    use quorate_kv::KvRefusal;
    use quorate_state::Denial;

    fn pauses_after(error: Error) -> Vec<u128> {
        let mut retry = Retry::default();
        std::iter::from_fn(|| Some(retry.pause_after(&error)?.as_millis())).take(10).collect()
    }

    #[test]
    fn only_a_rate_limit_is_waited_out_and_for_five_seconds() {
        let limited =
            |retry_after| Error::Refused(KvRefusal::Denied(Denial::RateLimited { retry_after }));
        assert_eq!(pauses_after(limited(Span::milliseconds(500))), [500, 500, 1_000, 2_000, 1_000]);
        assert!(pauses_after(limited(Span::seconds(6))).is_empty());
        assert!(pauses_after(Error::Refused(KvRefusal::Compacted)).is_empty());
        assert!(pauses_after(Error::Unreadable).is_empty(), "a write may have been executed");
    }
}
