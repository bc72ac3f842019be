//! A primary that lets its own party go first.
//!
//! PBFT guarantees that all replicas agree on one order, but the primary chooses that order. So this
//! attack breaks no rule and leaves no evidence, and yet it can change an application's result.

use crate::{Behaviour, ByzantineReplica, ClientRequest};
use quorate_core::types::{ClientId, Instant, RequestNumber, SessionId, Span};
use std::collections::BTreeMap;

/// How long the other parties' requests wait. With the default timeouts, the backups would replace
/// the primary after half as long again.
const HOLD: Span = Span::seconds(1);

#[derive(Default)]
pub(super) struct FrontRunner {
    /// When each request of another party is due. A request arrives several times, because its
    /// client repeats it and the backups forward it.
    due: BTreeMap<(ClientId, SessionId, RequestNumber), Instant>,
    overtakings: u64,
}

impl Behaviour for FrontRunner {
    fn on_request(
        &mut self,
        replica: &mut ByzantineReplica,
        request: ClientRequest,
    ) -> Vec<ClientRequest> {
        let now = replica.now;
        if !request.is_for_primary {
            return vec![request];
        }
        if request.is_from_own_party {
            self.overtakings += u64::from(self.due.values().any(|due| *due > now));
            return vec![request];
        }
        let body = request.body();
        let due = self.due.entry((body.client, body.session, body.first)).or_insert(now.plus(HOLD));
        replica.handle_later(due.since(now), request);
        vec![]
    }

    fn successes(&self) -> Option<u64> {
        Some(self.overtakings)
    }
}
