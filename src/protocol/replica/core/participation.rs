//! Whether a replica may vote, and the start query: what it asks its peers first (ST-4, ST-5).
//!
//! A replica sends the query at each start, and at the beginning of each epoch. The answers serve
//! two purposes. They show this replica's own latest signatures, so that it notices if its disk has
//! lost data. They also show the highest batches that may have been decided, so that it answers no
//! read from an older state (RD-4).

use crate::states::States;
use crate::{Effects, Notice, To};
use quorate_core::types::{Instant, Nonce, ReplicaId, Span};
use quorate_message::{DropReason, PeerMessage};
use std::collections::BTreeSet;

/// Whether this replica may vote, and why not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Participation {
    /// The replica has restarted or begun a new epoch. Before it votes, it sends a start query,
    /// which asks its peers for its own latest signatures, to detect lost votes (ST-4).
    Starting {
        /// The nonce of the start query.
        nonce: Nonce,
        /// The replicas that answered, this one included.
        answered: BTreeSet<ReplicaId>,
        /// When the query is repeated.
        retry_at: Instant,
        /// The peers to which we have sent our query a second time, prompted by a query of their
        /// own. They might have dropped our first query because they were still in the previous
        /// epoch.
        asked_again: BTreeSet<ReplicaId>,
    },
    /// The replica lacks the voting key that the epoch lists: it lost its disk, or is about to
    /// join. It waits for the next epoch (EP-5).
    AwaitingNextEpoch,
    /// The replica votes.
    Voting,
    /// The replica's disk has lost signed votes. The replica does nothing more (ST-5).
    Halted,
}

impl Participation {
    /// Returns when the start query is repeated.
    pub(crate) fn query_deadline(&self) -> Option<Instant> {
        let Participation::Starting { retry_at, .. } = *self else { return None };
        Some(retry_at)
    }

    /// Repeats the start query until enough peers have answered.
    pub(crate) fn tick_start(&mut self, now: Instant, interval: Span, out: &mut Effects) {
        if let Participation::Starting { nonce, retry_at, .. } = self
            && *retry_at <= now
        {
            *retry_at = now.plus(interval);
            out.send(To::Everyone, PeerMessage::StartQuery(*nonce));
        }
    }

    /// Handles the query that a peer sends before it begins to vote, by repeating our own query if
    /// that peer has not answered it yet.
    pub(crate) fn on_start_query(&mut self, from: ReplicaId, out: &mut Effects) {
        // At the beginning of an epoch, all replicas ask each other. The peer may have dropped our
        // query because it was still in the previous epoch, so we repeat it now.
        if let Participation::Starting { nonce, answered, asked_again, .. } = self
            && !answered.contains(&from)
            && asked_again.insert(from)
        {
            out.send(To::Peer(from), PeerMessage::StartQuery(*nonce));
        }
    }

    /// Rejects an answer unless it has the nonce of the current start query. An answer to an
    /// earlier query would not show what we have signed since then.
    pub(crate) fn require_open_query(&self, answered: Nonce) -> Result<(), DropReason> {
        match *self {
            Participation::Starting { nonce, .. } if nonce == answered => Ok(()),
            _ => Err(DropReason::WrongNonce),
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
        let Participation::Starting { answered, .. } = self else {
            return false;
        };
        let is_first = answered.insert(from);
        out.notice(Notice::StartAnswers(answered.len(), quorum));
        is_first
    }

    /// Lets this replica vote once two conditions hold: a quorum has answered its query for lost
    /// votes, and the replica can rebuild the state of the stable checkpoint from its own disk.
    /// Returns whether the replica begins to vote now.
    pub(crate) fn try_end_start(
        &mut self,
        quorum: usize,
        states: &States,
        out: &mut Effects,
    ) -> bool {
        let Participation::Starting { answered, .. } = self else { return false };
        if answered.len() < quorum {
            return false;
        }

        // The last sequence number of the epoch is recorded only in the replicated state. If we
        // voted before we have the state of the stable checkpoint, we could vote on sequence
        // numbers that belong to the next epoch (EP-16).
        if !states.is_stable_state_durable() {
            return false;
        }
        *self = Participation::Voting;
        out.notice(Notice::MayVote);
        true
    }

    /// Stops this replica for good, because its log has lost data (ST-5, ST-6).
    pub(crate) fn halt(&mut self, out: &mut Effects) {
        *self = Participation::Halted;
        out.notice(Notice::RolledBack);
    }
}
