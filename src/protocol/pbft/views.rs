//! The current view with its slots, and the view-changes received so far.
//!
//! A replica is either *active* in its view, or it has asked for the view and waits for the
//! new-view. Slots exist only while it is active. So leaving a view drops all its proposals and
//! votes together, and no vote of one view can be counted in another.

use super::slot::Slot;
use crate::{
    Commit, MessageError, NewView, PrePrepare, Prepare, Signed, Verified, ViewChange, Vote, VoteId,
};
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Whether this replica is in its view, or still waits for the new-view.
#[cfg_attr(test, derive(Clone, Hash))]
enum ViewStatus {
    /// The replica has entered the view.
    Active(Active),
    /// The replica has sent a view-change for the view.
    Changing(Changing),
}

/// The state of the normal case in the current view.
#[cfg_attr(test, derive(Clone, Hash))]
struct Active {
    slots: BTreeMap<Seq, Slot>,
    /// The next sequence number that this replica proposes as primary.
    next_seq: Seq,
    /// The last sequence number that the new-view covers. Up to this number, the replica accepts
    /// only the batches that the new-view lists, because they may have been decided in an earlier
    /// view (NC-7).
    chosen_up_to: Seq,
}

impl Active {
    fn new(chosen_up_to: Seq, next_seq: Seq) -> Active {
        Active { slots: BTreeMap::new(), next_seq, chosen_up_to }
    }
}

/// The state of a view change.
#[derive(Default)]
#[cfg_attr(test, derive(Clone, Hash))]
struct Changing {
    /// Votes for the awaited view that arrived before its new-view. There is at most one prepare
    /// and one commit from each member for each sequence number of the window.
    early_votes: BTreeMap<(VoteId, ReplicaId), EarlyVote>,
}

/// A vote that arrived while this replica was still waiting for the new-view of its view.
#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) enum EarlyVote {
    Prepare(Verified<Signed<Prepare>>),
    Commit(Verified<Signed<Commit>>),
}

/// The new-view by which this replica entered its view.
pub type EnteredView = Verified<Signed<NewView>>;

/// The current view with its proposals and votes, and the view-changes for later views.
#[cfg_attr(test, derive(Clone, Hash))]
pub struct Views {
    id: ReplicaId,
    committee: Committee,
    /// The checkpoint with which the epoch began.
    start: Seq,
    /// The current view. During a view change, this is the view for which this replica has sent its
    /// view-change.
    current: View,
    status: ViewStatus,
    /// The new-view of the view entered last; none for view 0.
    entered: Option<Arc<EnteredView>>,
    /// For each replica, including this one, its view-change for the highest view.
    view_changes: BTreeMap<ReplicaId, Verified<Signed<ViewChange>>>,
}

impl Views {
    /// Starts in view 0 of an epoch that began at `start`.
    pub(crate) fn new(id: ReplicaId, committee: Committee, start: Seq) -> Views {
        Views {
            id,
            committee,
            start,
            current: View::FIRST,
            status: ViewStatus::Active(Active::new(start, start.next())),
            entered: None,
            view_changes: BTreeMap::new(),
        }
    }

    /// Returns the current view. During a view change, this is the view for which this replica has
    /// sent its view-change.
    pub fn current(&self) -> View {
        self.current
    }

    /// Returns the primary of the current view.
    pub fn primary(&self) -> ReplicaId {
        self.committee.primary(self.current)
    }

    /// Whether this replica is the primary of the current view.
    pub fn is_primary(&self) -> bool {
        self.primary() == self.id
    }

    /// Whether this replica has entered its view.
    pub fn is_active(&self) -> bool {
        self.active().is_some()
    }

    /// Whether this replica has entered or passed a view.
    pub(crate) fn has_reached(&self, view: View) -> bool {
        view < self.current || (view == self.current && self.is_active())
    }

    /// Rejects a vote or proposal unless this replica has entered its view.
    pub(crate) fn require_active(&self, view: View) -> Result<(), MessageError> {
        if view < self.current {
            return Err(MessageError::OldView);
        }
        if view > self.current {
            return Err(MessageError::FutureView);
        }
        if !self.is_active() {
            return Err(MessageError::ChangingViews);
        }
        Ok(())
    }

    /// Returns the checkpoint with which the epoch began.
    pub(crate) fn start(&self) -> Seq {
        self.start
    }

    // The normal case.

    /// Returns the state of the normal case, if this replica has entered its view.
    fn active(&self) -> Option<&Active> {
        match &self.status {
            ViewStatus::Active(active) => Some(active),
            ViewStatus::Changing(_) => None,
        }
    }

    fn active_mut(&mut self) -> Option<&mut Active> {
        match &mut self.status {
            ViewStatus::Active(active) => Some(active),
            ViewStatus::Changing(_) => None,
        }
    }

    /// Returns the slot (the proposal and votes) of a sequence number, if it exists.
    pub fn slot(&self, seq: Seq) -> Option<&Slot> {
        self.active()?.slots.get(&seq)
    }

    /// Returns the slot of a sequence number within the window, after creating it if it is missing.
    ///
    /// Panics if this replica has not entered its view.
    pub(crate) fn slot_mut(&mut self, seq: Seq) -> &mut Slot {
        let active = self.active_mut().expect("callers require an active view");
        active.slots.entry(seq).or_default()
    }

    /// Returns the slot for a vote from the log, or none if that vote is of another view than the
    /// current one.
    pub(crate) fn restored_slot(&mut self, view: View, seq: Seq) -> Option<&mut Slot> {
        self.require_active(view).ok()?;
        Some(self.slot_mut(seq))
    }

    /// Returns the slots from the sequence number `first` on; none during a view change.
    pub fn slots(&self, first: Seq) -> impl DoubleEndedIterator<Item = (Seq, &Slot)> {
        let slots = self.active().into_iter().flat_map(move |active| active.slots.range(first..));
        slots.map(|(seq, slot)| (*seq, slot))
    }

    /// Returns the digests of the accepted proposals from the sequence number `first` on.
    pub fn accepted(&self, first: Seq) -> impl DoubleEndedIterator<Item = (Seq, Digest)> {
        self.slots(first).filter_map(|(seq, slot)| Some((seq, slot.digest()?)))
    }

    /// Accepts a proposal.
    pub(crate) fn accept(&mut self, proposal: Verified<Signed<PrePrepare>>) {
        assert_eq!(proposal.body.view, self.current, "slots belong to the current view");
        let earlier = self.slot_mut(proposal.body.seq).proposal.replace(proposal);
        assert!(earlier.is_none(), "a replica accepts one proposal for each view and number");
    }

    /// Returns the next sequence number that this replica proposes as the primary.
    pub(crate) fn next_seq(&self, executed: Seq) -> Option<Seq> {
        // A state transfer may have skipped sequence numbers that this replica never proposed.
        Some(self.active()?.next_seq.max(executed.next()))
    }

    /// Notes that this primary has proposed a batch for `seq`.
    pub(crate) fn note_proposed(&mut self, seq: Seq) {
        if let Some(active) = self.active_mut() {
            active.next_seq = active.next_seq.max(seq.next());
        }
    }

    /// Drops the slots up to a stable checkpoint.
    pub(crate) fn remove_through(&mut self, stable: Seq) {
        let active = match &mut self.status {
            ViewStatus::Active(active) => active,
            ViewStatus::Changing(changing) => {
                return changing.early_votes.retain(|(vote, _), _| vote.seq > stable);
            }
        };
        active.slots.retain(|seq, _| *seq > stable);
        active.next_seq = active.next_seq.max(stable.next());
    }

    /// Drops the slots above the window.
    pub(crate) fn remove_above(&mut self, end: Seq) {
        if let Some(active) = self.active_mut() {
            active.slots.retain(|seq, _| *seq <= end);
        }
    }

    // Entering a view.

    /// Enters the view of a new-view. Its proposals are not accepted yet.
    pub(crate) fn enter(&mut self, entered: Arc<EnteredView>, stable: Seq) {
        let view = entered.body.view;
        // A faulty primary can sign two different new-views for one view. We must follow only one
        // of them, or we could vote for two batches at the same number.
        assert!(!self.has_reached(view), "each view is entered once, and in order");
        let chosen_up_to = self.chosen_by(&entered);
        let next_seq = chosen_up_to.max(stable).next();
        self.current = view;
        self.status = ViewStatus::Active(Active::new(chosen_up_to, next_seq));
        self.entered = Some(entered);
        self.view_changes.retain(|_, view_change| view_change.body.view > view);
    }

    /// Returns the last sequence number that a new-view covers: that of the last batch which it
    /// carries over from earlier views, or that of its checkpoint if it carries over none.
    pub fn chosen_by(&self, new_view: &EnteredView) -> Seq {
        if let Some(last) = new_view.body.pre_prepares.last() {
            return last.body.seq;
        }
        new_view.stable().map_or(self.start, |certificate| certificate.seq())
    }

    /// Whether the primary is free to propose a batch of its own choice for a sequence number. That
    /// is so only above the numbers that its new-view covers, and never during a view change.
    pub fn is_free(&self, seq: Seq) -> bool {
        self.chosen_up_to().is_some_and(|last| seq > last)
    }

    /// Returns the last sequence number that the current new-view covers; none during a view
    /// change.
    pub(crate) fn chosen_up_to(&self) -> Option<Seq> {
        self.active().map(|active| active.chosen_up_to)
    }

    /// Returns the proposals of the new-view that are in the window, and not accepted yet.
    pub(crate) fn unaccepted_chosen(
        &self,
        stable: Seq,
        end: Seq,
    ) -> Vec<Verified<Signed<PrePrepare>>> {
        if self.chosen_up_to().is_none_or(|last| last <= stable) {
            return Vec::new();
        }
        let is_open =
            |seq| stable < seq && seq <= end && self.slot(seq).and_then(Slot::digest).is_none();
        let chosen = self.entered.iter().flat_map(|entered| entered.proposals());
        chosen.filter(|proposal| is_open(proposal.body.seq)).collect()
    }

    /// Whether a batch that was prepared in some view is now known not to have been decided there.
    ///
    /// A new-view covers every sequence number that was decided in an earlier view. So if the
    /// latest new-view ends below this number, no earlier view has decided a batch for it.
    pub fn is_ruled_out(&self, prepared_in: View, seq: Seq) -> bool {
        self.entered()
            .is_some_and(|entered| prepared_in < entered.body.view && seq > self.chosen_by(entered))
    }

    /// Returns the new-view of the view entered last; none for view 0.
    pub fn entered(&self) -> Option<&Arc<EnteredView>> {
        self.entered.as_ref()
    }

    /// Returns the view entered last. This replica may have sent a view-change for a later one
    /// since.
    pub fn last_entered(&self) -> View {
        self.entered.as_ref().map_or(View::FIRST, |entered| entered.body.view)
    }

    // Changing the view.

    /// Leaves the current view for a later one.
    pub(crate) fn leave_for(&mut self, view: View) {
        assert!(view > self.current, "the view never decreases");
        self.current = view;
        self.status = ViewStatus::Changing(Changing::default());
    }

    /// Stores a view-change in place of the earlier one of the same replica. So a faulty replica
    /// cannot fill our memory by asking for one view after another.
    pub(crate) fn add_view_change(&mut self, view_change: Verified<Signed<ViewChange>>) {
        self.view_changes.insert(view_change.body.by, view_change);
    }

    /// Returns the view-change for the highest view that a replica has asked for.
    pub(crate) fn view_change_of(
        &self,
        replica: ReplicaId,
    ) -> Option<&Verified<Signed<ViewChange>>> {
        self.view_changes.get(&replica)
    }

    /// Returns the view-change of this replica.
    pub fn own_view_change(&self) -> Option<&Verified<Signed<ViewChange>>> {
        self.view_change_of(self.id)
    }

    /// Returns the latest view-change of each replica, in the order of replicas.
    pub fn view_changes(&self) -> impl ExactSizeIterator<Item = &Verified<Signed<ViewChange>>> {
        self.view_changes.values()
    }

    /// Whether this replica has sent a view-change for the current view.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn has_asked(&self) -> bool {
        self.own_view_change().is_some_and(|own| own.body.view == self.current)
    }

    /// Whether this replica has asked for this view, and not entered it yet.
    pub(crate) fn awaits(&self, view: View) -> bool {
        view == self.current && !self.is_active()
    }

    /// Keeps a vote until the new-view arrives. If we dropped the vote, we would have to wait until
    /// its author sends it again, and writes would pause for that long.
    pub(crate) fn keep_early_vote(&mut self, vote: EarlyVote) {
        let key = match &vote {
            EarlyVote::Prepare(vote) => (vote.body.id(), vote.body.by),
            EarlyVote::Commit(vote) => (vote.body.id(), vote.body.by),
        };
        if let ViewStatus::Changing(changing) = &mut self.status {
            changing.early_votes.entry(key).or_insert(vote);
        }
    }

    pub(crate) fn take_early_votes(&mut self) -> Vec<EarlyVote> {
        let ViewStatus::Changing(changing) = &mut self.status else { return Vec::new() };
        std::mem::take(&mut changing.early_votes).into_values().collect()
    }
}

#[cfg(any(test, feature = "testing"))]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Views {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Views {
                counted: view_changes, status;
                single: entered;
                fixed: id, committee, start, current;
            });
            inspection.only_members("view-changes", view_changes.keys());
            match status {
                ViewStatus::Active(active) => active.check_invariants(inspection),
                ViewStatus::Changing(changing) => {
                    changing.check_invariants(inspection);
                    let are_awaited =
                        changing.early_votes.keys().all(|(vote, _)| vote.view == *current);
                    inspection.holds("early votes are of the awaited view", are_awaited);
                }
            }
        }
    }

    impl Invariants for Active {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Active {
                counted: slots;
                fixed: next_seq, chosen_up_to;
            });
            inspection.at_most("slots", slots.len(), inspection.scale.window);
            slots.check_invariants(inspection);
        }
    }

    impl Invariants for Changing {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Changing {
                counted: early_votes;
            });
            let voters = early_votes.keys().map(|(_, voter)| voter);
            inspection.only_members("early votes", voters.clone());
            inspection.each_sender(
                "early votes of one replica",
                voters,
                2 * inspection.scale.window,
            );
        }
    }
}
