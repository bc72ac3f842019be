//! Complaints, and when they end a view (VC-4, VC-6).
//!
//! A complaint says "I want this view or a later one". A replica joins in once `f + 1` members have
//! complained, and leaves its view once a quorum has. So the faulty replicas cannot end a view by
//! themselves, and no correct replica leaves a view alone.

use crate::ViewChangeReason;
use quorate_core::types::{Committee, ReplicaId, View};
use std::collections::BTreeMap;

/// The highest view that each member has called for in this epoch. Such a call is a complaint:
/// unlike a view-change, it does not stop its sender from voting in the current view.
pub(crate) struct Complaints {
    id: ReplicaId,
    wanted: BTreeMap<ReplicaId, View>,
    /// The reason for this replica's latest complaint.
    reason: ViewChangeReason,
}

impl Complaints {
    pub(super) fn new(id: ReplicaId) -> Complaints {
        Complaints { id, wanted: BTreeMap::new(), reason: ViewChangeReason::Joined }
    }

    /// Drops the complaints of the epoch that ended.
    pub(crate) fn begin_epoch(&mut self) {
        self.wanted.clear();
    }

    pub(crate) fn add(&mut self, by: ReplicaId, view: View) {
        self.wanted.insert(by, view.max(self.wanted_by(by)));
    }

    pub(crate) fn add_own(&mut self, view: View, why: ViewChangeReason) {
        self.add(self.id, view);
        self.reason = why;
    }

    pub(crate) fn own_reason(&self) -> ViewChangeReason {
        self.reason
    }

    pub(crate) fn wanted_by(&self, replica: ReplicaId) -> View {
        self.wanted.get(&replica).copied().unwrap_or(View::FIRST)
    }

    /// Whether a member wants a later view than this one.
    pub(crate) fn has_complained(&self, replica: ReplicaId, about: View) -> bool {
        self.wanted_by(replica) > about
    }

    /// Returns the highest view that `f + 1` members want, if this replica does not want it yet.
    /// One of these members is correct, so this replica should call for that view, too (VC-6).
    pub(crate) fn view_to_join(&self, current: View, committee: Committee) -> Option<View> {
        let own = self.wanted_by(self.id).max(current);
        self.wanted_by_at_least(committee.weak_quorum()).filter(|view| *view > own)
    }

    /// Returns the highest view that a quorum wants, if it is above the current one (VC-4).
    pub(crate) fn view_to_ask_for(&self, current: View, committee: Committee) -> Option<View> {
        self.wanted_by_at_least(committee.quorum()).filter(|view| *view > current)
    }

    fn wanted_by_at_least(&self, members: usize) -> Option<View> {
        let mut views: Vec<View> = self.wanted.values().copied().collect();
        views.sort_unstable();
        views.into_iter().nth_back(members - 1)
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Complaints {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Complaints {
                counted: wanted;
                fixed: id, reason;
            });
            inspection.only_members("complaints", wanted.keys());
        }
    }
}
