//! The **term** of a primary: how long it may lead before it is routinely replaced. Each term is a
//! little longer than the recent ones have actually lasted (VC-20).
//!
//! By overloading a correct primary, a hostile client can have it replaced after one deadline (the
//! longest time that a request may wait). If terms had a fixed length, a faulty replica that
//! colludes with that client would then lead for most of the time. Because each term is matched to
//! the previous ones, whoever shortens the terms of others shortens its own: after three terms of 4
//! s, the fourth replica gets 5 s.
//!
//! Backups need not agree on these times. A view lasts at least until one correct backup finds that
//! the term is over, and at most until `f + 1` correct backups do.

use quorate_core::types::{Committee, Span};
use std::collections::VecDeque;

/// A primary's term (how long it may lead) exceeds the mean of the earlier terms by a quarter, so
/// that terms grow back after an attack or an overload.
const GROWTH_DIVISOR: u64 = 4;

pub(super) struct Terms {
    /// The maximum length of a term, from the setting `term`.
    longest: Span,
    /// For each of the last `n - 1` views whose primary was alive, how long the cluster was busy in
    /// that view. The latest view comes first, and `n` is the number of replicas.
    earlier: VecDeque<Span>,
    /// The length of the current term, as computed from the mean of `earlier`.
    matched: Span,
    busy: Span,
    is_primary_alive: bool,
}

impl Terms {
    pub(super) fn new(longest: Span) -> Terms {
        Terms {
            longest,
            earlier: VecDeque::new(),
            matched: longest,
            busy: Span::ZERO,
            is_primary_alive: true,
        }
    }

    /// How long the current primary may lead. This is at least `deadline`, the longest time that a
    /// request may wait, because a shorter term might not suffice for a single batch.
    pub(super) fn length(&self, deadline: Span) -> Span {
        self.matched.max(deadline)
    }

    /// How much of the current primary's term (its allowed time in office) is used, capped at the
    /// term's length. A view can outlast the term if there is no quorum to end it. Later terms are
    /// computed from this value, and the cap keeps such an outage from lengthening them.
    pub(super) fn used(&self, deadline: Span) -> Span {
        self.busy.min(self.length(deadline))
    }

    pub(super) fn add_busy_time(&mut self, time: Span) {
        self.busy = self.busy.plus(time);
    }

    pub(super) fn on_primary_alive(&mut self) {
        self.is_primary_alive = true;
    }

    /// Ends the current term and begins the next one. The new primary counts as dead until
    /// `on_primary_alive` is called.
    pub(super) fn begin_next(&mut self, deadline: Span, committee: Committee) {
        // We ignore the views of a dead primary. If they counted as terms of length zero, all terms
        // would shrink to the minimum.
        if self.is_primary_alive {
            self.earlier.push_front(self.used(deadline));
        }
        self.busy = Span::ZERO;
        self.is_primary_alive = false;

        // If we have seen too few views since this process started, we fill the history with terms
        // of the maximum length.
        let predecessors = (committee.size() - 1).max(1);
        self.earlier.resize(predecessors, self.longest);
        let total = self.earlier.iter().copied().fold(Span::ZERO, Span::plus);
        let mean = Span(total.0 / predecessors as u64);
        self.matched = mean.plus(Span(mean.0 / GROWTH_DIVISOR)).min(self.longest);
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Terms {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Terms {
                counted: earlier;
                fixed: longest, matched, busy, is_primary_alive;
            });
            inspection.one_per_replica("earlier terms", earlier.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Span = Span::seconds(4);

    /// Returns the term that follows views which were busy for these numbers of seconds. `None`
    /// stands for a view with a dead primary.
    fn term_after(views: &[Option<u64>]) -> Span {
        let mut terms = Terms::new(Span::seconds(60));
        for view in views {
            if let Some(seconds) = view {
                terms.on_primary_alive();
                terms.add_busy_time(Span::seconds(*seconds));
            }
            terms.begin_next(DEADLINE, Committee::new(4).expect("a valid size"));
        }
        terms.length(DEADLINE)
    }

    #[test]
    fn term_matches_the_last_three_between_the_deadline_and_the_setting() {
        assert_eq!(term_after(&[60, 4, 4, 4].map(Some)), Span::seconds(5));
        assert_eq!(term_after(&[0, 0, 0].map(Some)), DEADLINE);
        assert_eq!(term_after(&[60, 60, 60].map(Some)), Span::seconds(60));
    }

    #[test]
    fn views_of_a_dead_replica_shorten_no_term() {
        assert_eq!(term_after(&[Some(60), None, Some(60)]), Span::seconds(60));
    }

    #[test]
    fn outage_earns_no_long_term_but_terms_grow_back() {
        let mut views = vec![Some(4), Some(4), Some(4), Some(3_600)];
        assert!(term_after(&views) < Span::seconds(6));
        views.extend([Some(60); 23]);
        assert_eq!(term_after(&views), Span::seconds(60));
    }
}
