//! Timeouts of a client.

use crate::Query;
use quorate_core::types::Span;

/// Timeouts of a client. They affect speed, not safety.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientSettings {
    /// How long the primary alone has to answer, before all replicas are asked. Doubles with each
    /// retry.
    pub retry_interval: Span,
    /// Maximum time between two retries.
    pub max_retry_interval: Span,
    /// How long the caller waits for an outcome.
    pub timeout: Span,
    /// How long a quorum read waits after the answers of `f + 1` replicas, before it is ordered
    /// (RD-2).
    pub read_timeout: Span,
}

impl ClientSettings {
    /// How long a quorum read waits for the first `f + 1` answers, before it is ordered. Longer
    /// than for further answers, because connections may still be opening.
    pub(super) fn first_answer_timeout(&self, query: Query) -> Span {
        // A faulty primary can block a read of the latest data for this long (RD-3), and then delay
        // the ordered read for a whole deadline.
        let factor = if matches!(query, Query::Latest | Query::Revision) { 4 } else { 10 };
        self.read_timeout.times(factor).min(Span(self.timeout.0 / 2))
    }
}

impl Default for ClientSettings {
    fn default() -> ClientSettings {
        ClientSettings {
            retry_interval: Span::milliseconds(500),
            max_retry_interval: Span::seconds(5),
            timeout: Span::seconds(30),
            read_timeout: Span::milliseconds(300),
        }
    }
}
