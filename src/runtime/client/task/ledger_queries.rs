//! Sends ledger queries, and matches the responses with them.

use quorate_core::types::{Nonce, ReplicaId};
use quorate_core::wire::{self, Priority};
use quorate_message::{ClientMessage, LedgerQuery, LedgerResponse};
use quorate_net::PeerConnections;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The ledger queries that await a response. This type needs no limit or timer, because the callers
/// bound the number of queries, and give up after a timeout.
#[derive(Default)]
pub(super) struct LedgerQueries {
    open: BTreeMap<(ReplicaId, Nonce), oneshot::Sender<LedgerResponse>>,
    sent: u64,
}

impl LedgerQueries {
    /// Sends a query. Drops `reply` if the replica is down.
    pub(super) fn send(
        &mut self,
        peers: &PeerConnections,
        to: ReplicaId,
        query: LedgerQuery,
        reply: oneshot::Sender<LedgerResponse>,
    ) {
        self.open.retain(|_, reply| !reply.is_closed());
        let Some(peer) = peers.to(to).filter(|peer| !peer.is_down()) else { return };
        self.sent += 1;
        let nonce = Nonce(self.sent);
        self.open.insert((to, nonce), reply);
        let frame = wire::encode(&ClientMessage::Ledger(nonce, query));
        peer.outbox().push(frame.into(), Priority::Urgent);
    }

    /// Whether somebody waits for this response.
    pub(super) fn expects(&self, from: ReplicaId, nonce: Nonce) -> bool {
        self.open.get(&(from, nonce)).is_some_and(|reply| !reply.is_closed())
    }

    pub(super) fn on_response(&mut self, from: ReplicaId, nonce: Nonce, response: LedgerResponse) {
        if let Some(reply) = self.open.remove(&(from, nonce)) {
            // An error means that the caller no longer waits.
            let _ = reply.send(response);
        }
    }
}
