//! The core of a replica: what has been agreed, executed and saved, and whether the replica may
//! vote. **A mistake here can fork the cluster.**
//!
//! Only the code that connects the components changes the [`Core`]. It lends the core to the
//! components as a shared reference, through which nothing can sign, send or write.
//!
//! | file | contents |
//! | --- | --- |
//! | this one | the questions that several components ask |
//! | `batches` | the contents of the batches, which the agreement knows only by their digests |
//! | `participation` | whether this replica may vote, and the start query that decides it (ST-4) |
//! | `proposals` | the proposals that are not accepted yet, and the times of the others |

mod batches;
mod participation;
pub(crate) mod proposals;

pub(crate) use batches::Batches;
pub use participation::Participation;

use crate::ReplicaSettings;
use crate::states::States;
use proposals::Proposals;
use quorate_core::types::{Instant, ReplicaId, Seq, Span, Timestamp, View};
use quorate_core::wire::{self, Wire};
use quorate_execution::{Executor, NextEpoch};
use quorate_message::transport::transfer_time;
use quorate_message::{ActiveEpoch, Batch, BatchItem, CommitCertificate, Verified};
use quorate_pbft::{Agreement, Certificates, Views};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The unexecuted proposals that a backup holds may take as many bytes as this many batches of the
/// maximum size (NC-13). A correct primary has less than that in progress, so it is not hindered.
const MAX_HELD_BATCHES: u64 = 4;

/// A backup votes ahead of its execution only while the unexecuted batches hold at most this many
/// operations in total (NC-13). We chose this value because executing so many plain puts takes
/// about as long as one worst-case batch.
const MAX_OPERATIONS_AHEAD: u64 = 8_192;

/// The parts of a replica that all components may read.
pub(crate) struct Core {
    pub(crate) id: ReplicaId,
    pub(crate) settings: ReplicaSettings,
    pub(crate) epoch: Arc<ActiveEpoch>,
    pub(crate) participation: Participation,
    pub(crate) agreement: Agreement,
    pub(crate) batches: Batches,
    pub(crate) proposals: Proposals,
    pub(crate) executor: Executor,
    pub(crate) states: States,
    /// The time of the current input.
    pub(crate) now: Instant,
    pub(crate) wall_clock: Timestamp,
}

impl Core {
    pub(crate) fn views(&self) -> &Views {
        self.agreement.views()
    }

    pub(crate) fn certificates(&self) -> &Certificates {
        self.agreement.certificates()
    }

    pub(crate) fn window_end(&self) -> Seq {
        self.agreement.window_end()
    }

    pub(crate) fn executed(&self) -> Seq {
        self.executor.executed()
    }

    /// Returns the last sequence number up to which this replica has both executed the batches and
    /// holds their commit certificates, so that it can prove them to others.
    ///
    /// This can be lower than the executed number, because a state transfer brings no commit
    /// certificates. We fetch the missing certificates above the stable checkpoint, because we may
    /// be the only replica from which a lagging peer can get them.
    pub(crate) fn provable_through(&self) -> Seq {
        self.agreement.certificates().decided_through().min(self.executed())
    }

    /// Whether this replica may sign votes.
    pub(crate) fn may_vote(&self) -> bool {
        self.participation == Participation::Voting
    }

    /// Whether this replica lacks the voting key that the epoch lists.
    pub(crate) fn awaits_next_epoch(&self) -> bool {
        self.participation == Participation::AwaitingNextEpoch
    }

    // Members and views.

    /// Whether this replica has entered its view, and is not the primary.
    pub(crate) fn is_active_backup(&self) -> bool {
        self.views().is_active() && !self.views().is_primary()
    }

    /// The view number that this replica reports to clients. It is shifted so that a client can
    /// compute the primary from it without knowing the epoch's first primary.
    pub(crate) fn view_for_clients(&self) -> View {
        self.epoch.committee().view_for_clients(self.views().current())
    }

    /// Returns how long it takes to send this many bytes to all other members over the slowest
    /// supported network. Returns `None` if that is at most a quarter of the configured view-change
    /// timeout, and thus too short to delay a view change (TR-8).
    pub(crate) fn long_broadcast(&self, bytes: usize) -> Option<Span> {
        let time = transfer_time(bytes as u64).times(self.epoch.committee().size() as u64 - 1);
        (time > self.settings.view_change_timeout.halved().halved()).then_some(time)
    }

    /// Whether this message is small enough to be sent to all other members without delaying a view
    /// change.
    pub(crate) fn is_small(&self, message: &impl Wire) -> bool {
        self.long_broadcast(wire::size(message)).is_none()
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let id = self.id;
        self.epoch.committee().replicas().filter(move |replica| *replica != id)
    }

    /// Whether a replica is allowed to receive the cluster's data. Members are, and so are the
    /// replicas that are planned to join in the next epoch (EP-13).
    pub(crate) fn may_have_data(&self, replica: ReplicaId) -> bool {
        let is_joining = |next_epoch: &NextEpoch| next_epoch.key_of(replica).is_some();
        self.epoch.committee().has(replica)
            || self.executor.present_plan(self.epoch.number()).is_some_and(is_joining)
    }

    // Proposals and decisions.

    /// The commit certificate for a sequence number, if this replica also has the batch.
    pub(crate) fn executable(&self, seq: Seq) -> Option<&Verified<CommitCertificate>> {
        self.certificates()
            .decided(seq)
            .filter(|certificate| self.batches.has(certificate.digest()))
    }

    /// The other backups that voted for a proposal that this replica lacks.
    pub(crate) fn voters_for_missing_proposal(&self, seq: Seq) -> BTreeSet<ReplicaId> {
        let Some(slot) = self.views().slot(seq).filter(|slot| slot.proposal().is_none()) else {
            return BTreeSet::new();
        };
        let received = self.proposals.pending(seq).map(|pending| pending.body.batch().digest());
        let voters =
            slot.prepares().voters_except(received).chain(slot.commits().voters_except(received));
        voters.filter(|voter| *voter != self.id && *voter != self.views().primary()).collect()
    }

    /// The total bytes of the batches proposed above this sequence number, whether or not this
    /// replica has accepted them yet.
    pub(crate) fn proposed_bytes_above(&self, seq: Seq) -> u64 {
        let accepted =
            self.views().accepted(seq.next()).filter_map(|(_, digest)| self.batches.get(digest));
        let pending = self.proposals.all_pending().filter(|(number, _)| *number > seq);
        let sizes = accepted
            .map(Batch::size)
            .chain(pending.map(|(_, pending)| pending.body.batch().size()));
        sizes.sum::<usize>() as u64
    }

    /// Whether this backup may hold another proposal (NC-13).
    ///
    /// Without a limit, a faulty primary could get a whole window of large batches prepared, and
    /// resign. Its successor would have to fetch them all, and would run out of time.
    ///
    /// The next sequence number to execute is exempt from the limit. Otherwise later proposals that
    /// arrive first could use up the room, and block execution.
    pub(crate) fn has_room_for_proposal(&self, seq: Seq) -> bool {
        // A replica executes nothing while it fetches a state, but the others might need its votes.
        // If all of its unexecuted batches counted towards the limit, it would soon reach the limit
        // and stop voting. So we count only the batches above the highest certified checkpoint.
        let done = self.executed().max(self.states.highest_certified());
        let limit = self.epoch.parameters.batch_bytes.saturating_mul(MAX_HELD_BATCHES);
        seq <= done.next() || self.proposed_bytes_above(done) < limit
    }

    /// Whether this backup may vote for a batch before it has executed the earlier ones (NC-13).
    ///
    /// Without a limit, a faulty primary could get a whole window of expensive batches decided just
    /// before it is replaced, and all later requests would wait a minute for their execution. The
    /// cost of a batch is only known once it has been executed, so we limit the number of batches
    /// and of their operations instead.
    pub(crate) fn may_vote_ahead(&self, seq: Seq, batch: &Batch) -> bool {
        let next = self.executed().next();
        if seq <= next {
            return true;
        }
        if seq.since(self.executed()) > self.pipeline() {
            return false;
        }
        let accepted =
            self.views().accepted(next).filter_map(|(_, digest)| self.batches.get(digest));
        let items = accepted.chain([batch]).flat_map(Batch::items);
        let operations: u64 = items.map(BatchItem::operations).sum();
        operations <= MAX_OPERATIONS_AHEAD
    }

    /// Maximum batches that a correct primary has in progress.
    ///
    /// The limit is higher at the end of an epoch, when the primary fills the remaining sequence
    /// numbers with mostly empty batches. Batches that are in progress together share the syncs of
    /// the log, so the epoch ends sooner, and clients wait less.
    pub(crate) fn pipeline(&self) -> u64 {
        let factor = if self.epoch_end().is_some() { 8 } else { 1 };
        self.settings.pipeline.saturating_mul(factor)
    }

    /// The highest sequence number with an accepted proposal or a commit certificate.
    ///
    /// Votes do not count here: a faulty replica can vote on any number.
    pub(crate) fn highest_proposed(&self) -> Seq {
        let proposed = self.views().accepted(Seq::GENESIS).next_back().map(|(seq, _)| seq);
        let decided = self.certificates().last_decided();
        proposed.max(decided).unwrap_or_default().max(self.executed())
    }

    /// The highest sequence number with a proposal or a vote.
    pub(crate) fn highest_seen(&self) -> Seq {
        let slots = self.views().slots(Seq::GENESIS).next_back().map(|(seq, _)| seq);
        let decided = self.certificates().last_decided();
        slots
            .max(self.proposals.last_unaccepted())
            .max(decided)
            .unwrap_or_default()
            .max(self.executed())
    }

    // The end of the epoch.

    /// The last sequence number of this epoch, once an executed batch has determined it (EP-16). No
    /// replica votes beyond that number.
    pub(crate) fn epoch_end(&self) -> Option<Seq> {
        let configuration = self.executor.configuration();

        // We have executed the epoch's last batch, so the state describes the next epoch already.
        if configuration.epoch > self.epoch.number() {
            return Some(configuration.start);
        }
        self.executor.plan_of(self.epoch.number())?.end()
    }

    /// Whether this replica may have executed the last batch of the epoch. If so, it must no longer
    /// answer clients in the name of this epoch, because the next one may have begun.
    ///
    /// After disk damage, a replica can restart with a state below a checkpoint that it has signed.
    /// It cannot tell whether that checkpoint was the epoch's last, so it assumes so (ST-12).
    pub(crate) fn may_have_ended_epoch(&self) -> bool {
        self.executor.configuration().epoch > self.epoch.number()
            || self.agreement.own_checkpoint_votes().any(|vote| vote.body.seq > self.executed())
    }

    /// Whether the epoch needs further batches, even empty ones, to reach its last sequence number
    /// (CP-4).
    ///
    /// Once its last checkpoint has a certificate, further batches would not help.
    pub(crate) fn needs_empty_batches(&self) -> bool {
        match self.epoch_end() {
            Some(end) => end > self.states.highest_certified(),
            None if self.lacks_first_checkpoint(self.executed()) => true,
            // The epoch's end is not fixed until the members have announced new keys, or a timeout
            // has passed. That timeout is measured by the timestamps of executed batches, so
            // without further batches it would never expire.
            None => self.executor.plan_of(self.epoch.number()).is_some_and(NextEpoch::is_ending),
        }
    }

    /// Whether this cluster was restored from a snapshot, and needs more batches after `seq` to
    /// reach its first checkpoint. The cluster should get there soon, because until then no quorum
    /// has certified the restored state (RS-6).
    pub(crate) fn lacks_first_checkpoint(&self, seq: Seq) -> bool {
        self.epoch.genesis().origin.is_some()
            && self.states.highest_certified() == Seq::GENESIS
            && seq.0 < self.epoch.parameters.checkpoint_interval
    }

    // Clients.

    /// Whether this replica answers reads at all (RD-5).
    pub(crate) fn may_answer_reads(&self, is_in_transfer: bool) -> bool {
        // A read must wait for every batch for which this replica may have sent a commit. A
        // restarted replica finds out which batches those are from its log, and by querying its
        // peers. It is allowed to vote only once enough peers have answered, so `may_vote` tells us
        // that this step is complete.
        let knows_barrier = self.may_vote();
        let trusts_state = !is_in_transfer && !self.states.is_diverged();

        // The next epoch may have begun and accepted writes that we will never hear of.
        let is_current = !self.may_have_ended_epoch();
        knows_barrier && trusts_state && is_current
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Core {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Core {
                counted: participation;
                nested: agreement, batches, proposals, states;
                single: epoch, executor;
                fixed: id, settings, now, wall_clock;
            });
            if let Participation::Starting { answered, asked_again, .. } = participation {
                inspection.one_per_replica("start answers", answered.len().max(asked_again.len()));
            }
            inspection.is_current("the committee of the epoch", self.epoch.committee());
            proposals.check_view(self.views().current(), agreement.stable(), inspection);

            let mut prepared = agreement.certificates().all_prepared();
            let has_all = prepared.all(|certificate| batches.has(certificate.digest()));
            inspection.holds("the replica has the batches that the agreement relies on", has_all);

            let is_stuck = states.is_stuck() && *participation != Participation::Halted;
            inspection.holds("a state that checkpoints wait for is being saved", !is_stuck);

            // We never execute beyond the window of sequence numbers on which we may vote, so a
            // state above that window must come from a state transfer. We keep only one unsaved
            // state of that kind (SY-4).
            let above_window = states.undurable().filter(|seq| *seq > agreement.window_end());
            inspection.at_most("unsaved states above the window", above_window.count(), 1);
        }
    }
}
