//! The start query: what a replica asks its peers before it votes (ST-4, ST-5).
//!
//! A replica sends the query at each start, and at the beginning of each epoch. The answers serve
//! two purposes. They show this replica's own latest signatures, so that it notices if its disk has
//! lost data. They also show the highest batches that may have been decided, so that it answers no
//! read from an older state (RD-4).

use super::Epochs;
use crate::observation::Observation;
use crate::serve::deferred::DeferredAnswer;
use crate::sync::peers::Peers;
use crate::{Effects, Notice, Participation, To};
use quorate_core::types::{Instant, Nonce, ReplicaId};
use quorate_message::{PeerMessage, Reject, StartAnswer, Verified};
use std::collections::BTreeSet;

impl Epochs {
    /// Begins to ask the peers for this replica's latest signatures (the start query), which it
    /// must do before it votes. A replica that lacks its voting key waits for the next epoch
    /// instead.
    pub(super) fn begin_start_query(&mut self, now: Instant, out: &mut Effects) {
        if !self.voting_keys.has_current() {
            out.notice(Notice::AwaitsNextEpoch);
            self.participation = Participation::AwaitingNextEpoch;
            return;
        }
        self.participation = Participation::Starting {
            nonce: self.start_nonce,
            answered: BTreeSet::from([self.id]),
            retry_at: now,
            asked_again: BTreeSet::new(),
        };
    }

    /// Returns when the start query is repeated.
    pub(crate) fn query_deadline(&self) -> Option<Instant> {
        let Participation::Starting { retry_at, .. } = self.participation else { return None };
        Some(retry_at)
    }

    /// Repeats the start query until enough peers have answered.
    pub(crate) fn tick_start(&mut self, replica: &Observation<'_>, out: &mut Effects) {
        if let Participation::Starting { nonce, retry_at, .. } = &mut self.participation
            && *retry_at <= replica.now
        {
            *retry_at = replica.now.plus(replica.settings.status_interval);
            out.send(To::Everyone, PeerMessage::StartQuery(*nonce));
        }
    }

    /// Handles the query that a peer sends before it begins to vote, by repeating our own query if
    /// that peer has not answered it yet.
    pub(crate) fn on_start_query(&mut self, from: ReplicaId, out: &mut Effects) {
        // At the beginning of an epoch, all replicas ask each other. The peer may have dropped our
        // query because it was still in the previous epoch, so we repeat it now.
        if let Participation::Starting { nonce, answered, asked_again, .. } =
            &mut self.participation
            && !answered.contains(&from)
            && asked_again.insert(from)
        {
            out.send(To::Peer(from), PeerMessage::StartQuery(*nonce));
        }
    }

    /// Rejects an answer unless it has the nonce of the current start query. An answer to an
    /// earlier query would not show what we have signed since then.
    pub(crate) fn require_open_query(&self, answered: Nonce) -> Result<(), Reject> {
        match self.participation {
            Participation::Starting { nonce, .. } if nonce == answered => Ok(()),
            _ => Err(Reject::WrongNonce),
        }
    }

    /// Counts a peer's answer to the query that this replica sends before it votes. The caller has
    /// checked that the answer shows no vote that our log has lost. Returns whether it is the first
    /// answer from that peer.
    pub(crate) fn count_start_answer(
        &mut self,
        from: ReplicaId,
        quorum: usize,
        out: &mut Effects,
    ) -> bool {
        let Participation::Starting { answered, .. } = &mut self.participation else {
            return false;
        };
        let is_first = answered.insert(from);
        out.notice(Notice::StartAnswers(answered.len(), quorum));
        is_first
    }

    /// Lets this replica vote once two conditions hold: a quorum has answered its query for lost
    /// votes, and the replica can rebuild the state of the stable checkpoint from its own disk.
    /// Returns whether the replica begins to vote now.
    pub(crate) fn try_end_start(&mut self, replica: &Observation<'_>, out: &mut Effects) -> bool {
        let Participation::Starting { answered, .. } = &self.participation else { return false };
        if answered.len() < replica.epoch.committee().quorum() {
            return false;
        }

        // The last sequence number of the epoch is recorded only in the replicated state. If we
        // voted before we have the state of the stable checkpoint, we could vote on sequence
        // numbers that belong to the next epoch (EP-16).
        if !replica.states.is_stable_state_durable() {
            return false;
        }
        self.participation = Participation::Voting;
        out.notice(Notice::MayVote);
        true
    }

    /// Stops this replica for good, because its log has lost data (ST-5, ST-6).
    pub(crate) fn halt(&mut self, out: &mut Effects) {
        self.participation = Participation::Halted;
        out.notice(Notice::RolledBack);
    }
}

/// Answers the query that a peer sends before it begins to vote, with that peer's latest signatures
/// and our highest certificates. Even replicas that may not vote answer it.
pub(crate) fn answer(
    from: ReplicaId,
    nonce: Nonce,
    peers: &Peers,
    replica: &Observation<'_>,
    out: &mut Effects,
) {
    let latest = peers.latest_of(from);
    let highest = replica.agreement.highest_open_prepared().cloned();
    let stable = replica.agreement.stable_certificate().cloned();
    let view = replica.views.last_entered();
    out.defer_answer(DeferredAnswer::to_replica(from, replica.epoch.number(), move || {
        vec![PeerMessage::StartAnswer(Box::new(StartAnswer {
            nonce,
            view,
            highest: highest.map(Verified::into_inner),
            stable: stable.map(Verified::into_inner),
            held: latest.worth_showing(view).into(),
        }))]
    }));
}
