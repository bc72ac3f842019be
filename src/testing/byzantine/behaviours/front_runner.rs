//! A primary that lets its own party go first.
//!
//! PBFT guarantees that all replicas agree on one order, but the primary chooses that order. So
//! this attack breaks no rule and leaves no evidence, and yet it can change an application's
//! result.

use crate::{Behaviour, ByzantineReplica, ClientRequest};
use quorate_core::types::{ClientId, Instant, RequestNumber, SessionId, Span};
use std::collections::BTreeMap;

/// How long the other parties' requests wait. With the default timeouts, the backups would replace
/// the primary after half as long again.
const HOLD: Span = Span::seconds(1);

/// How long we recognise a request that has been released.
const MEMORY: Span = Span::seconds(30);

#[derive(Default)]
pub(super) struct FrontRunner {
    /// When each request is due. A request arrives several times, because its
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
        if !request.is_for_primary || !request.is_of_application {
            return vec![request];
        }
        self.due.retain(|_, due| now.since(*due) < MEMORY);
        let body = request.body();
        let id = (body.client, body.session, body.first);
        if request.is_from_own_party {
            let is_new = self.due.insert(id, now).is_none();
            self.overtakings += u64::from(is_new && self.due.values().any(|due| *due > now));
            return vec![request];
        }
        let due = self.due.entry(id).or_insert(now.plus(HOLD));
        replica.handle_later(due.since(now), request);
        vec![]
    }

    fn successes(&self) -> Option<u64> {
        Some(self.overtakings)
    }
}
