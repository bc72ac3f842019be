//! The view-change timeout (VC-8), and the agreement time that other timers scale with.
//!
//! The timeout must grow until a correct primary can work on this network. But the delay that a
//! faulty primary can cause is a multiple of the timeout, so faulty replicas should find it hard to
//! make it grow. They can during an outage, which is why the worst case assumes the ceiling.
//!
//! Each value of the timeout therefore gets a **trial** period of `n` deadlines, where `n` is the
//! number of replicas, and a deadline is four timeouts. The timeout doubles once `f + 1` different
//! primaries have **stalled** (fallen silent, or made no progress), because one of them is correct.
//! If the trial ends before that happens, the timeout halves.

use crate::ReplicaSettings;
use crate::settings::DEADLINE_TIMEOUTS;
use quorate_core::types::{Committee, ReplicaId, Span};
use quorate_message::ActiveEpoch;
use std::collections::{BTreeSet, VecDeque};

/// Maximum samples kept of the agreement time, which runs from accepting a proposal to executing
/// it.
const MAX_SAMPLES: usize = 32;

/// The latest samples of a latency.
#[derive(Default)]
struct Samples(VecDeque<Span>);

impl Samples {
    fn add(&mut self, sample: Span) {
        if self.0.len() == MAX_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// The median, or 0 without samples.
    fn median(&self) -> Span {
        let mut sorted: Vec<Span> = self.0.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }
}

/// The timeouts that adapt to the network.
pub(crate) struct Timeouts {
    settings: ReplicaSettings,
    view_change: Span,
    /// The highest value of `view_change` in this epoch.
    ceiling: Span,
    /// Whether the last trial would have raised `view_change`, had it not been at its ceiling.
    is_capped: bool,
    /// The primaries that have fallen silent or made no progress in the current trial, the period
    /// over which we judge whether the timeout should change.
    stalled: BTreeSet<ReplicaId>,
    /// How long the current trial of the timeout has lasted, not counting stalls.
    calm: Span,
    /// Samples of the time from the acceptance of a proposal to its execution.
    agreement: Samples,
    /// Their median, which the primary needs after each input.
    agreement_time: Span,
}

impl Timeouts {
    pub(super) fn new(settings: &ReplicaSettings, ceiling: Span) -> Timeouts {
        Timeouts {
            settings: *settings,
            view_change: settings.view_change_timeout,
            ceiling,
            is_capped: false,
            stalled: BTreeSet::new(),
            calm: Span::ZERO,
            agreement: Samples::default(),
            agreement_time: Span::ZERO,
        }
    }

    /// Adopts the ceiling of a new epoch, which may have fewer members.
    pub(super) fn begin_epoch(&mut self, epoch: &ActiveEpoch) {
        self.ceiling = self.settings.max_timeout(epoch);
        self.view_change = self.view_change.min(self.ceiling);
    }

    /// Continues as if the timeout had grown to this value, or to its ceiling.
    #[cfg(feature = "testing")]
    pub(crate) fn assume_grown(&mut self, timeout: Span) {
        self.begin_trial(timeout.clamp(self.settings.view_change_timeout, self.ceiling));
    }

    /// The view-change timeout `T`.
    pub(crate) fn view_change(&self) -> Span {
        self.view_change
    }

    /// How long a request or proposal may wait for the primary before this replica calls for a view
    /// change (VC-2).
    pub(crate) fn deadline(&self) -> Span {
        self.view_change.times(DEADLINE_TIMEOUTS)
    }

    /// The deadline when the timeout is at its ceiling.
    pub(super) fn longest_deadline(&self) -> Span {
        self.ceiling.times(DEADLINE_TIMEOUTS)
    }

    /// Whether correct primaries have lately stalled although the timeout was at its ceiling.
    pub(crate) fn is_capped(&self) -> bool {
        self.is_capped
    }

    pub(super) fn on_stall(&mut self, primary: ReplicaId) {
        self.stalled.insert(primary);
    }

    /// Doubles the timeout if `f + 1` primaries have stalled (fallen silent or made no progress).
    /// One of them is correct, so the timeout is probably too short for this network. Doubling
    /// happens only between views, so that no primary can extend its own deadline by stalling.
    pub(super) fn on_next_view(&mut self, committee: Committee) {
        if self.stalled.len() >= committee.weak_quorum() {
            self.is_capped = self.view_change == self.ceiling;
            self.begin_trial(self.view_change.times(2).min(self.ceiling));
        }
    }

    /// Counts time in which the primary did not stall. We halve the timeout once that time adds up
    /// to `deadline()` times the number of replicas.
    ///
    /// That is long enough to show that the timeout is not too short. If the timeout were too
    /// short, requests would get stuck, and each view would end within one `deadline()`. Every
    /// replica would then have been the primary, and enough of them would have stalled to double
    /// the timeout.
    pub(super) fn on_calm(&mut self, time: Span, committee: Committee) {
        self.calm = self.calm.plus(time);
        if self.calm >= self.deadline().times(committee.size() as u64) {
            self.is_capped = false;
            self.begin_trial(self.view_change.halved().max(self.settings.view_change_timeout));
        }
    }

    fn begin_trial(&mut self, timeout: Span) {
        self.view_change = timeout;
        self.stalled.clear();
        self.calm = Span::ZERO;
    }

    pub(crate) fn measure_agreement(&mut self, time: Span) {
        self.agreement.add(time);
        self.agreement_time = self.agreement.median();
    }

    /// The median time from accepting a proposal to executing it, or 0 without samples.
    pub(crate) fn agreement_time(&self) -> Span {
        self.agreement_time
    }

    /// The shortest of those times, or 0 without samples.
    pub(crate) fn least_agreement_time(&self) -> Span {
        self.agreement.0.iter().copied().min().unwrap_or_default()
    }

    /// How long this replica waits for other backups to check the client signatures in a batch,
    /// before it checks them itself (OP-2).
    ///
    /// We wait for the median time that agreement on a batch takes, because that includes the other
    /// backups' disk syncs and message delays. The wait has a configured minimum, and a maximum of
    /// a quarter of the view-change timeout.
    pub(crate) fn check_timeout(&self) -> Span {
        let max = self.settings.view_change_timeout.halved().halved();
        self.settings.shared_checks_timeout.max(self.agreement_time().min(max))
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Timeouts {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Timeouts {
                counted: agreement, stalled;
                fixed: settings, view_change, ceiling, is_capped, calm, agreement_time;
            });
            inspection.one_per_replica("stalled primaries", stalled.len());
            inspection.at_most("samples of the latency", agreement.0.len(), MAX_SAMPLES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seven() -> Committee {
        Committee::new(7).expect("a valid size")
    }

    /// Covers N1.
    #[test]
    fn timeout_doubles_for_each_weak_quorum_of_stalled_primaries_up_to_its_maximum() {
        let mut timeouts = Timeouts::new(&ReplicaSettings::default(), Span::seconds(6));
        for (expected, is_capped) in [(2, false), (4, false), (6, false), (6, true)] {
            for primary in 0..3 {
                timeouts.on_stall(ReplicaId(primary));
                timeouts.on_next_view(seven());
            }
            assert_eq!(timeouts.view_change(), Span::seconds(expected));
            assert_eq!(timeouts.is_capped(), is_capped);
        }
        timeouts.on_calm(timeouts.deadline().times(7), seven());
        assert!(!timeouts.is_capped());
    }

    #[test]
    fn faulty_primaries_neither_raise_the_timeout_nor_keep_it_high() {
        let mut timeouts = Timeouts::new(&ReplicaSettings::default(), Span::seconds(6));
        timeouts.begin_trial(Span::seconds(4));
        for expected in [2, 1, 1] {
            for _ in 0..7 {
                timeouts.on_stall(ReplicaId(0));
                timeouts.on_stall(ReplicaId(1));
                timeouts.on_next_view(seven());
                timeouts.on_calm(timeouts.deadline(), seven());
            }
            assert_eq!(timeouts.view_change(), Span::seconds(expected));
        }
    }
}
