//! The state of one replica in one epoch. The algorithm is in the files beside this one.

use crate::NULL;
use crate::certificates::Certificates;
use crate::checkpoints::Checkpoints;
use crate::views::Views;
use crate::vote_guard::VoteGuard;
use crate::vote_reservation::VoteReservation;
use crate::{EpochContext, Evidence, MessageError, Verified};
use crate::{Event, Message, Output, Record};
use quorate_core::crypto::Signer;
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// What is particular to one replica in an epoch. What all members share is in the
/// [`EpochContext`].
#[derive(Clone)]
pub struct AgreementOptions {
    /// This replica.
    pub id: ReplicaId,
    /// This replica's voting key. Without a key, the replica does not vote, and only learns what
    /// the others decide.
    pub signer: Option<Arc<dyn Signer>>,
    /// How many sequence numbers the replica reserves in its log in advance. Pre-prepares and
    /// prepares for reserved numbers are sent before they are synced, and in return the replica
    /// abstains from those numbers after a crash (OP-3). With 0, each vote waits for its sync.
    pub reservation: u64,
}

/// One replica's part in the agreement of one epoch. [The first page](crate) explains it.
#[cfg_attr(test, derive(Clone, Hash))]
pub struct Agreement {
    pub(crate) id: ReplicaId,
    pub(crate) committee: Committee,
    pub(crate) mode: Mode,
    pub(crate) views: Views,
    pub(crate) certificates: Certificates,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) vote_guard: VoteGuard,
    pub(crate) vote_reservation: VoteReservation,
    /// The batches that the caller holds.
    pub(crate) batches: BTreeSet<Digest>,
    /// We have decided all batches up to this sequence number, and know of no peer that still needs
    /// our votes on them. So we don't vote on them again in a new view (VC-12).
    pub(crate) settled: Seq,
    pub(crate) outputs: VecDeque<Output>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Mode {
    /// The replica follows the others, and signs nothing yet.
    Listening,
    Voting,
    /// The log has lost a vote, so the replica could contradict itself. It never signs again.
    Halted,
    /// The process is about to end.
    Stopped,
}

impl Agreement {
    /// Begins an epoch in view 0. Verify all messages for this agreement with the same `epoch`.
    /// Nothing is signed before [`Agreement::begin_voting`].
    pub fn new(epoch: &EpochContext, options: AgreementOptions) -> Agreement {
        let EpochContext { committee, domain, start, window, .. } = *epoch;
        let AgreementOptions { id, signer, reservation } = options;
        Agreement {
            id,
            committee,
            mode: Mode::Listening,
            views: Views::new(id, committee, start),
            certificates: Certificates::new(start),
            checkpoints: Checkpoints::new(start, window),
            vote_guard: VoteGuard::new(domain, signer),
            vote_reservation: VoteReservation::new(reservation),
            batches: BTreeSet::new(),
            settled: start,
            outputs: VecDeque::new(),
        }
    }

    /// Lets this replica sign, and casts the votes that it has held back. `end` is the last
    /// sequence number of the epoch, as for [`Agreement::make_stable`], and `None`
    /// while no end is decided.
    ///
    /// # Panics
    /// If this replica has no key, has begun to vote already, has stopped, or
    /// [is halted](Agreement::is_halted).
    pub fn begin_voting(&mut self, end: Option<Seq>) {
        assert_eq!(self.mode, Mode::Listening, "voting begins once, and only with a sound log");
        assert!(self.vote_guard.has_key(), "only a replica with a listed key votes");
        self.mode = Mode::Voting;
        self.vote_guard.forget_left_views();

        // Until now, we did not know where the epoch ends, so we may have accepted proposals beyond
        // the end. We drop them, because those numbers belong to the next epoch.
        self.checkpoints.set_end(end);
        self.views.remove_above(self.window_end());
        self.advance_all_slots();
    }

    /// Takes the next output. After each call that changes the agreement, take all of them, even
    /// if that call has returned an error.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Whether all outputs were taken.
    pub fn is_drained(&self) -> bool {
        self.outputs.is_empty()
    }

    /// The current view with its proposals and votes, and the view-changes so far.
    pub fn views(&self) -> &Views {
        &self.views
    }

    /// The prepared and commit certificates above the stable checkpoint.
    pub fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// The number of own votes that are remembered, for metrics.
    pub fn count_signed_votes(&self) -> usize {
        self.vote_guard.held()
    }

    pub(crate) fn view(&self) -> View {
        self.views.current()
    }

    pub(crate) fn may_vote(&self) -> bool {
        self.mode == Mode::Voting
    }

    pub(crate) fn has_batch(&self, digest: Digest) -> bool {
        digest == NULL || self.batches.contains(&digest)
    }

    /// Rejects a message that this replica has signed itself, which a peer may have sent back. We
    /// count our own votes only when we sign them, because that is when they are logged.
    pub(crate) fn require_other(&self, author: ReplicaId) -> Result<(), MessageError> {
        if author == self.id { Err(MessageError::FromSelf) } else { Ok(()) }
    }

    pub(crate) fn persist(&mut self, record: Record) {
        self.outputs.push_back(Output::Persist(record));
    }

    pub(crate) fn send_after_sync(&mut self, message: Message) {
        self.outputs.push_back(Output::SendAfterSync(message));
    }

    pub(crate) fn report(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    pub(crate) fn report_evidence(&mut self, evidence: Option<Verified<Evidence>>) {
        if let Some(evidence) = evidence {
            self.report(Event::Equivocation(Box::new(evidence)));
        }
    }
}
