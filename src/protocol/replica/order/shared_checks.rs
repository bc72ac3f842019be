//! Shared signature checks: who verifies the clients' signatures in a proposed batch (OP-1, OP-2).
//!
//! The primary has checked each request before it proposes it. For large batches, `f` backups, the
//! *checkers*, verify the signatures too, and this role rotates from batch to batch. With the
//! primary they are `W` replicas, so the other backups accept the batch once all of these have
//! voted for it. A backup that waits too long checks the batch itself, and stops relying on the
//! silent checkers for some time. So progress never depends on the checkers.
//!
//! Safety does not depend on this file: [`quorate_message::verified_batch`] explains why `W` votes
//! suffice, and its types forbid a vote for an unchecked batch.
//!
//! A backup accepts the timestamp of a batch in the same way: either it is close to the backup's
//! own clock, or `W` other replicas have voted for the batch (NC-6).

use crate::Replica;
use crate::core::proposals::{BatchState, PendingProposal};
use quorate_core::types::{
    Committee, Digest, Instant, Latency, ReplicaId, Seq, Span, Timestamp, View,
};
use quorate_message::{BatchVerdict, DropReason, PrePrepare, Signed, UnverifiedBatch, Verified};
use std::collections::BTreeMap;

/// A checker is a backup that verifies the clients' signatures in a batch on behalf of the others.
/// If a checker has been silent or slow, this replica stops relying on it for a while. That period
/// is this factor times the timeout for a checker's vote.
const DISTRUST_FACTOR: u64 = 64;

/// A backup accepts on average one empty batch in this time, unless it knows that empty batches are
/// needed, for example to end the epoch.
const EMPTY_BATCH_INTERVAL: Span = Span::milliseconds(10);

/// Maximum empty batches that a backup accepts at once after a pause.
const MAX_EMPTY_BATCHES_AT_ONCE: u64 = 16;

/// A backup that checks signatures for the others counts as slow if it usually takes this many
/// times as long as the fastest one.
const SLOW_FACTOR: u64 = 4;

/// A checker whose average time is at most this never counts as slow, however fast the others are.
const FAST: Span = Span::milliseconds(10);

/// Tracks the reliability and speed of the checkers: the backups that verify clients' signatures on
/// this replica's behalf.
#[derive(Default)]
pub(crate) struct CheckerTrust {
    /// The checkers that were silent or slow. This replica does not rely on them until the given
    /// time.
    distrusted: BTreeMap<ReplicaId, Instant>,
    /// For each checker, the average time from the arrival of a batch here to the arrival of its
    /// vote. We use the average to detect slow checkers. A timeout alone would miss a faulty
    /// checker that always votes just before the timeout expires.
    usual: BTreeMap<ReplicaId, Latency>,
}

impl CheckerTrust {
    fn is_trusted(&self, checker: ReplicaId, now: Instant) -> bool {
        self.distrusted.get(&checker).is_none_or(|until| *until <= now)
    }

    /// Ignores a silent or slow checker for a multiple of the timeout.
    fn distrust(&mut self, checker: ReplicaId, now: Instant, timeout: Span) {
        self.distrusted.insert(checker, now.plus(timeout.times(DISTRUST_FACTOR)));
        self.usual.remove(&checker);
    }

    /// Records how long a checker took. Returns whether it is slow.
    fn record(&mut self, checker: ReplicaId, taken: Span) -> bool {
        let usual = self.usual.entry(checker).or_insert(Latency::new(taken));
        usual.record(taken);
        let usual = usual.average();
        let others = self.usual.iter().filter(|(other, _)| **other != checker);
        let fastest = others.map(|(_, usual)| usual.average()).min();
        fastest.is_some_and(|fastest| usual > fastest.times(SLOW_FACTOR).max(FAST))
    }
}

/// Returns the `f` backups that check the signatures in the batch for this sequence number
/// immediately, instead of waiting for the votes of others.
fn checkers(committee: Committee, view: View, seq: Seq) -> impl Iterator<Item = ReplicaId> {
    committee.rotated_backups(view, seq.0).take(committee.faults())
}

impl Replica {
    /// Handles a proposal of the current view for a sequence number without an accepted proposal.
    pub(crate) fn on_unchecked_batch(
        &mut self,
        proposal: Verified<Signed<PrePrepare>>,
        batch: UnverifiedBatch,
    ) -> Result<(), DropReason> {
        let seq = proposal.body.seq;
        let time = batch.time();
        let now = self.core.now;
        self.report_evidence(self.core.proposals.conflict_with_rejected(&proposal));
        let refused = self.core.proposals.rejected.get(&seq);
        if refused.is_some_and(|refused| refused.body.digest == batch.digest()) {
            // This batch already failed verification.
            return Err(DropReason::Duplicate);
        }
        let earlier = self.core.proposals.pending(seq).cloned();
        let is_known =
            earlier.as_ref().is_some_and(|earlier| earlier.body.batch().digest() == batch.digest());
        if !is_known && let Some(earlier) = earlier {
            self.report_evidence(proposal.conflict(&earlier.proposal));

            // We have not voted for the earlier proposal, so the new one may replace it, but not
            // while its check is running. A faulty primary could otherwise keep us checking one
            // batch after another for the same number.
            if matches!(earlier.body, BatchState::Checking(_)) {
                return Err(DropReason::Conflict);
            }
        }
        if !is_known {
            if batch.is_empty() && !self.accepts_empty_batch() {
                return Err(DropReason::EmptyBatchTooSoon);
            }
            let body = BatchState::Unverified(batch);
            self.core.proposals.pending.insert(seq, PendingProposal { proposal, body, since: now });
        }

        self.try_accept(seq);

        // The errors below do not discard the proposal. They only tell the metrics why it has not
        // been accepted yet.
        if self.core.proposals.pending(seq).is_none() {
            return Ok(());
        }
        if !self.is_time_near(time) {
            return Err(DropReason::BadTime);
        }
        if is_known { Err(DropReason::Duplicate) } else { Ok(()) }
    }

    /// Accepts a pending proposal if the signatures and the timestamp of its batch are known to be
    /// good. Otherwise starts the signature check, if it is due.
    pub(crate) fn try_accept(&mut self, seq: Seq) {
        let Some(pending) = self.core.proposals.pending(seq) else { return };
        let slot = self.core.agreement.views().slot(seq);
        let vouched_for = slot.and_then(|slot| {
            pending.checked_by_others(slot, self.core.epoch.committee(), self.core.id)
        });
        let PendingProposal { proposal, body, since } = pending.clone();
        if let Some(genuine) = vouched_for {
            return self.accept_checked(proposal, genuine);
        }

        // The batch's timestamp sets the clock of the replicated state, so a faulty primary must
        // not choose it freely. Our own clock may be the wrong one, though. So we do not refuse the
        // batch, but wait until `f + 1` others have voted for it.
        if !self.is_time_near(body.batch().time()) {
            return;
        }
        match body {
            // We vote only a limited distance ahead of our execution. If we are merely slower than
            // the others, this limit does not hold us up, because the code above accepts a batch
            // that `f + 1` of them have voted for.
            BatchState::Verified(batch)
                if self.core.may_vote_ahead(seq, &batch.clone().into_batch()) =>
            {
                self.accept_checked(proposal, batch)
            }
            BatchState::Unverified(batch) if self.must_check(seq, &batch, since) => {
                self.out.check(batch.clone());
                let body = BatchState::Checking(batch);
                self.core.proposals.pending.insert(seq, PendingProposal { proposal, body, since });
            }
            BatchState::Verified(_) | BatchState::Unverified(_) | BatchState::Checking(_) => {}
        }
    }

    /// Tries again to accept the verified proposals, which may have been too far ahead of this
    /// replica's execution until now (NC-13).
    pub(super) fn try_accept_pending(&mut self) {
        let pending = self.core.proposals.all_pending();
        let verified =
            pending.filter(|(_, pending)| matches!(pending.body, BatchState::Verified(_)));
        for seq in Vec::from_iter(verified.map(|(seq, _)| seq)) {
            self.try_accept(seq);
        }
    }

    /// Whether the timestamp of a proposed batch is close to this replica's clock (NC-6).
    ///
    /// A timestamp in the past gets extra tolerance, because the proposal has spent time in
    /// transit. The extra tolerance equals the time that we let a request wait before we complain
    /// about the primary. We use that time because it grows automatically on a slow network.
    fn is_time_near(&self, time: Timestamp) -> bool {
        let age = self.watchdog.timeouts().deadline();
        let delay = if time < self.core.wall_clock { age } else { Span::ZERO };
        time.distance(self.core.wall_clock) <= self.core.epoch.parameters.time_tolerance.plus(delay)
    }

    /// Whether to accept an empty batch now.
    ///
    /// Each batch costs a sync at every replica, so a faulty primary must not keep an idle cluster
    /// busy. An epoch that ends needs empty batches to reach its last sequence number, and then
    /// they are not limited (CP-4).
    fn accepts_empty_batch(&mut self) -> bool {
        if self.core.needs_empty_batches() {
            return true;
        }
        let burst = EMPTY_BATCH_INTERVAL.times(MAX_EMPTY_BATCHES_AT_ONCE);
        self.empty_batch_limit.try_charge(self.core.now, EMPTY_BATCH_INTERVAL, burst)
    }

    /// Whether this replica must check the clients' signatures in a batch itself now, instead of
    /// relying on the votes of the backups whose turn it is to check them (OP-2).
    fn must_check(&self, seq: Seq, batch: &UnverifiedBatch, since: Instant) -> bool {
        let now = self.core.now;
        let must_replace = |checker: &ReplicaId| {
            *checker == self.core.id || !self.checkers.is_trusted(*checker, now)
        };
        batch.signatures() < self.core.settings.shared_checks_min_requests
            || now.since(since) >= self.watchdog.timeouts().check_timeout()
            || checkers(self.core.epoch.committee(), self.view(), seq)
                .any(|checker| must_replace(&checker))
    }

    /// The digests of the batches whose signature checks this replica still waits for.
    pub fn awaited_checks(&self) -> impl Iterator<Item = Digest> {
        self.core.proposals.all_pending().filter_map(|(_, pending)| match &pending.body {
            BatchState::Checking(batch) => Some(batch.digest()),
            BatchState::Unverified(_) | BatchState::Verified(_) => None,
        })
    }

    /// Handles the result of a signature check. Returns who proposed the batch, and why it is
    /// invalid.
    ///
    /// The result depends only on the bytes of the batch. So it applies to each pending proposal of
    /// that batch, whichever proposal started the check.
    pub(crate) fn on_checked(
        &mut self,
        checked: BatchVerdict,
    ) -> (Option<ReplicaId>, Result<(), DropReason>) {
        let BatchVerdict { epoch, digest, verdict } = checked;

        // A batch may contain key announcements and timer reports, whose signatures are valid in
        // only one epoch. So the result of a check in another epoch says nothing about this one.
        if epoch != self.core.epoch.number() {
            return (None, Err(DropReason::OtherEpoch));
        }
        let is_checking = |body: &BatchState| match body {
            BatchState::Checking(batch) => batch.digest() == digest,
            BatchState::Unverified(_) | BatchState::Verified(_) => false,
        };
        let waiting: Vec<Seq> = self
            .core
            .proposals
            .all_pending()
            .filter(|(_, pending)| is_checking(&pending.body))
            .map(|(seq, _)| seq)
            .collect();
        if waiting.is_empty() {
            return (None, Ok(()));
        }
        let proposer = self.core.agreement.views().primary();
        for seq in waiting {
            let pending = self.core.proposals.pending.remove(&seq).expect("it was found above");
            match &verdict {
                Ok(batch) => {
                    let body = BatchState::Verified(batch.clone());
                    self.core.proposals.pending.insert(seq, PendingProposal { body, ..pending });
                    self.try_accept(seq);
                }
                Err(_) => self.reject_proposal(pending.proposal),
            }
        }
        (Some(proposer), verdict.map(drop))
    }

    /// Returns when this replica stops waiting for others to check a batch.
    pub(crate) fn shared_check_deadline(&self) -> Option<Instant> {
        let since = self.awaiting_others().map(|(_, pending)| pending.since).min();
        since.map(|since| since.plus(self.watchdog.timeouts().check_timeout()))
    }

    /// Returns the proposals that wait for others to check their signatures.
    fn awaiting_others(&self) -> impl Iterator<Item = (Seq, &PendingProposal)> {
        self.core.proposals.all_pending().filter(|(_, pending)| {
            matches!(pending.body, BatchState::Unverified(_))
                && self.is_time_near(pending.body.batch().time())
        })
    }

    /// Checks the batches that others did not check in time.
    pub(crate) fn tick_shared_checks(&mut self) {
        if self.shared_check_deadline().is_none_or(|due| due > self.core.now) {
            return;
        }
        let now = self.core.now;
        let timeout = self.watchdog.timeouts().check_timeout();
        let overdue: Vec<(Seq, Digest)> = self
            .awaiting_others()
            .filter(|(_, pending)| now.since(pending.since) >= timeout)
            .map(|(seq, pending)| (seq, pending.body.batch().digest()))
            .collect();
        for (seq, digest) in overdue {
            let slot = self.core.agreement.views().slot(seq);
            let votes = || slot.into_iter().flat_map(|slot| slot.prepares().matching(digest));
            let is_silent =
                |id: &ReplicaId| *id != self.core.id && !votes().any(|vote| vote.body.by == *id);
            for checker in checkers(self.core.epoch.committee(), self.view(), seq).filter(is_silent)
            {
                self.checkers.distrust(checker, now, self.watchdog.timeouts().check_timeout());
            }
            self.try_accept(seq);
        }
    }

    /// If it was the turn of `by` to check the signatures in this batch for us, records how long
    /// its vote took, and stops relying on that backup if it is slow.
    pub(crate) fn measure_checker(&mut self, by: ReplicaId, seq: Seq) {
        let awaited = self
            .core
            .proposals
            .pending(seq)
            .filter(|batch| matches!(batch.body, BatchState::Unverified(_)));
        let Some(since) = awaited.map(|batch| batch.since) else { return };
        let is_checker =
            checkers(self.core.epoch.committee(), self.view(), seq).any(|checker| checker == by);
        if is_checker && self.checkers.record(by, self.core.now.since(since)) {
            self.checkers.distrust(by, self.core.now, self.watchdog.timeouts().check_timeout());
        }
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for CheckerTrust {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => CheckerTrust {
                counted: distrusted, usual;
            });
            inspection.only_members("distrusted checkers", distrusted.keys());
            inspection.only_members("latencies of checkers", usual.keys());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checker_that_always_takes_much_longer_is_slow() {
        let mut checkers = CheckerTrust::default();
        let [fast, slow] = [1, 2].map(ReplicaId);
        assert!(!checkers.record(slow, Span::milliseconds(45)), "there is nothing to compare with");
        assert!((0..9).all(|_| !checkers.record(fast, Span::milliseconds(3))));
        assert!(!checkers.record(fast, Span::milliseconds(30)), "only once");
        assert!(checkers.record(slow, Span::milliseconds(45)));
        checkers.distrust(slow, Instant(0), Span(1));
        let before = Instant(DISTRUST_FACTOR - 1);
        let end = Instant(DISTRUST_FACTOR);
        assert!(!checkers.is_trusted(slow, before) && checkers.is_trusted(slow, end));
        assert!(checkers.is_trusted(fast, Instant(0)));
    }

    #[test]
    fn primary_and_checkers_are_a_weak_quorum_and_backups_check_in_turn() {
        for replicas in 4..=13 {
            let committee = Committee::new(replicas).expect("enough");
            let view = View(u64::from(replicas) + 2);
            let mut checks: BTreeMap<ReplicaId, usize> = BTreeMap::new();
            for seq in (1..=4 * (u64::from(replicas) - 1)).map(Seq) {
                let mut chosen: Vec<ReplicaId> = checkers(committee, view, seq).collect();
                for checker in &chosen {
                    *checks.entry(*checker).or_default() += 1;
                }
                assert!(!chosen.contains(&committee.primary(view)));
                chosen.push(committee.primary(view));
                chosen.sort_unstable();
                chosen.dedup();
                assert_eq!(chosen.len(), committee.weak_quorum());
            }
            assert_eq!(checks.len(), committee.size() - 1);
            assert!(checks.values().all(|count| *count == 4 * committee.faults()));
        }
    }
}
