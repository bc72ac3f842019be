//! The view state: the current view with its slots, and the view-changes received so far.

use super::slot::{Slot, UnacceptedProposal};
use quorate_core::types::{Committee, Digest, Instant, ReplicaId, Seq, View};
use quorate_message::{Evidence, NewView, PrePrepare, Signed, Status, Verified, ViewChange};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whether this replica is in its view, or still waits for the new-view.
enum ViewStatus {
    /// The replica has entered the view.
    Active(Active),
    /// The replica has sent a view-change for the view.
    Changing(Changing),
}

/// The state of the normal case in the current view.
struct Active {
    slots: BTreeMap<Seq, Slot>,
    /// The slots with a proposal that is not accepted yet; may name some without.
    unaccepted_seqs: BTreeSet<Seq>,
    /// The next number that this replica proposes as primary.
    next_seq: Seq,
    /// The last number that the new-view decided. Up to it, this replica accepts only the chosen
    /// batches (NC-7).
    chosen_up_to: Seq,
}

impl Active {
    fn new(chosen_up_to: Seq, next_seq: Seq) -> Active {
        Active { slots: BTreeMap::new(), unaccepted_seqs: BTreeSet::new(), next_seq, chosen_up_to }
    }
}

/// The state of a view change.
#[derive(Default)]
struct Changing {
    /// When this replica asks for the next view (VC-7). Set once `Q` replicas have asked for this
    /// one.
    new_view_deadline: Option<Instant>,
    /// Since when this replica, as the new primary, has lacked a chosen batch.
    missing_batches_since: Option<Instant>,
}

/// The new-view by which this replica entered its view.
pub(crate) type EnteredView = Verified<Signed<NewView>>;

/// The current view, and the messages about it and later ones.
pub(crate) struct Views {
    id: ReplicaId,
    committee: Committee,
    /// The checkpoint with which the epoch began.
    start: Seq,
    /// The current view, or the one that this replica has asked for.
    current: View,
    status: ViewStatus,
    /// The new-view of the view entered last; none for view 0.
    entered: Option<Arc<EnteredView>>,
    /// The view-change for the highest view of each replica, this one included.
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

    /// Returns the current view, or the one that this replica has asked for.
    pub(crate) fn current(&self) -> View {
        self.current
    }

    pub(crate) fn primary(&self) -> ReplicaId {
        self.committee.primary(self.current)
    }

    /// Whether this replica is the primary of the current view.
    pub(crate) fn is_primary(&self) -> bool {
        self.primary() == self.id
    }

    /// Returns the view that this replica names to clients.
    pub(crate) fn for_clients(&self) -> View {
        self.committee.view_for_clients(self.current)
    }

    /// Whether this replica has entered its view.
    pub(crate) fn is_active(&self) -> bool {
        self.active().is_some()
    }

    /// Whether this replica has entered or passed a view.
    pub(crate) fn has_reached(&self, view: View) -> bool {
        view < self.current || (view == self.current && self.is_active())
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

    /// Returns the slot of a number, if it exists.
    pub(crate) fn slot(&self, seq: Seq) -> Option<&Slot> {
        self.active()?.slots.get(&seq)
    }

    /// Returns the slot of a number within the window, after creating it if it is missing.
    ///
    /// Panics if this replica has not entered its view.
    pub(crate) fn slot_mut(&mut self, seq: Seq, now: Instant) -> &mut Slot {
        let active = self.active_mut().expect("callers require an active view");
        active.slots.entry(seq).or_insert_with(|| Slot::new(now))
    }

    /// Returns the slot of a logged vote of the present view. Restarts the slot's timer.
    pub(crate) fn restored_slot(
        &mut self,
        view: View,
        seq: Seq,
        now: Instant,
    ) -> Option<&mut Slot> {
        if self.current != view || !self.is_active() {
            return None;
        }
        let slot = self.slot_mut(seq, now);
        slot.accepted_at = Some(now);
        Some(slot)
    }

    /// Returns the slots from a number on; none during a view change.
    pub(crate) fn slots(&self, first: Seq) -> impl DoubleEndedIterator<Item = (Seq, &Slot)> {
        let slots = self.active().into_iter().flat_map(move |active| active.slots.range(first..));
        slots.map(|(seq, slot)| (*seq, slot))
    }

    /// Returns the digests of the accepted proposals from a number on.
    pub(crate) fn accepted(&self, first: Seq) -> impl DoubleEndedIterator<Item = (Seq, Digest)> {
        self.slots(first).filter_map(|(seq, slot)| Some((seq, slot.digest()?)))
    }

    /// Returns all proposals that this replica has not accepted yet.
    pub(crate) fn unaccepted(&self) -> impl Iterator<Item = (Seq, &UnacceptedProposal)> {
        self.active().into_iter().flat_map(|active| {
            let unaccepted = |seq: &Seq| Some((*seq, active.slots.get(seq)?.unaccepted.as_ref()?));
            active.unaccepted_seqs.iter().filter_map(unaccepted)
        })
    }

    /// Stores a proposal that is not accepted yet.
    pub(crate) fn add_unaccepted(&mut self, unaccepted: UnacceptedProposal, now: Instant) {
        let seq = unaccepted.proposal.body.seq;
        self.slot_mut(seq, now).unaccepted = Some(unaccepted);
        self.active_mut().expect("the slot exists").unaccepted_seqs.insert(seq);
    }

    /// Accepts a proposal, and returns its slot.
    pub(crate) fn accept(
        &mut self,
        proposal: Verified<Signed<PrePrepare>>,
        now: Instant,
    ) -> &mut Slot {
        let seq = proposal.body.seq;
        self.active_mut().expect("callers require an active view").unaccepted_seqs.remove(&seq);
        let slot = self.slot_mut(seq, now);
        (slot.proposal, slot.unaccepted, slot.accepted_at) = (Some(proposal), None, Some(now));
        slot
    }

    /// Returns evidence if this replica rejected another proposal for the same number.
    pub(crate) fn conflict_with_rejected(
        &self,
        proposal: &Verified<Signed<PrePrepare>>,
    ) -> Option<Verified<Evidence>> {
        proposal.conflict(self.slot(proposal.body.seq)?.rejected.as_ref()?)
    }

    /// Returns the next number that this replica proposes as the primary.
    pub(crate) fn next_seq(&self, executed: Seq) -> Option<Seq> {
        // A state transfer may have skipped numbers that this replica never proposed.
        Some(self.active()?.next_seq.max(executed.next()))
    }

    /// Notes that this primary has proposed a number.
    pub(crate) fn note_proposed(&mut self, seq: Seq) {
        if let Some(active) = self.active_mut() {
            active.next_seq = active.next_seq.max(seq.next());
        }
    }

    /// The size of all batches up to a number that are proposed and not executed.
    ///
    /// The primary limits it. More bytes would only queue up in the network, until agreement takes
    /// so long that backups suspect the primary.
    pub(crate) fn bytes_in_flight(&self, executed: Seq, up_to: Seq) -> u64 {
        let slots = self.slots(executed.next()).take_while(|(seq, _)| *seq <= up_to);
        slots.map(|(_, slot)| slot.bytes as u64).sum()
    }

    /// Returns the other backups that voted for a proposal that this replica lacks.
    pub(crate) fn voters_for_missing_proposal(&self, seq: Seq) -> BTreeSet<ReplicaId> {
        let mut voters = self.slot(seq).map(Slot::voters_for_missing_proposal).unwrap_or_default();
        voters.retain(|voter| *voter != self.id && *voter != self.primary());
        voters
    }

    /// Drops the slots up to a stable checkpoint.
    pub(crate) fn remove_through(&mut self, stable: Seq) {
        let Some(active) = self.active_mut() else { return };
        active.slots.retain(|seq, _| *seq > stable);
        active.unaccepted_seqs.retain(|seq| *seq > stable);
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
        let chosen_up_to = self.chosen_by(&entered);
        let next_seq = chosen_up_to.max(stable).next();
        self.current = view;
        self.status = ViewStatus::Active(Active::new(chosen_up_to, next_seq));
        self.entered = Some(entered);
        self.view_changes.retain(|_, view_change| view_change.body.view > view);
    }

    /// Returns the last number that a new-view decided.
    pub(crate) fn chosen_by(&self, new_view: &EnteredView) -> Seq {
        let stable = || new_view.stable().map_or(self.start, |certificate| certificate.seq());
        new_view.body.pre_prepares.last().map_or_else(stable, |proposal| proposal.body.seq)
    }

    /// Returns the last number that the new-view decided; none during a view change.
    pub(crate) fn chosen_up_to(&self) -> Option<Seq> {
        self.active().map(|active| active.chosen_up_to)
    }

    /// Whether the latest new-view chose a proposal.
    pub(crate) fn is_chosen(&self, proposal: &PrePrepare) -> bool {
        let mut chosen = self.entered.iter().flat_map(|entered| &entered.body.pre_prepares);
        chosen.any(|chosen| chosen.body == *proposal)
    }

    /// Accepts the proposals of the new-view that are in the window (VC-12).
    ///
    /// Returns the digests of the newly accepted ones.
    pub(crate) fn accept_chosen(&mut self, stable: Seq, end: Seq, now: Instant) -> Vec<Digest> {
        let mut accepted = Vec::new();
        if self.active().is_none_or(|active| active.chosen_up_to <= stable) {
            return accepted;
        }
        let Some(entered) = self.entered().cloned() else { return accepted };
        for proposal in entered.proposals() {
            let PrePrepare { seq, digest, .. } = proposal.body;
            let is_accepted = self.slot(seq).is_some_and(|slot| slot.proposal.is_some());
            if seq > stable && seq <= end && !is_accepted {
                let slot = self.slot_mut(seq, now);
                slot.proposal = Some(proposal);
                slot.accepted_at = Some(now);
                accepted.push(digest);
            }
        }
        accepted
    }

    /// Whether the latest new-view proves that a number was not decided in an earlier view.
    ///
    /// The new-view chose every number that was decided before.
    pub(crate) fn is_ruled_out(&self, prepared_in: View, seq: Seq) -> bool {
        self.entered()
            .is_some_and(|entered| prepared_in < entered.body.view && seq > self.chosen_by(entered))
    }

    /// Returns the new-view of the view entered last; none for view 0.
    pub(crate) fn entered(&self) -> Option<&Arc<EnteredView>> {
        self.entered.as_ref()
    }

    /// Returns the view entered last. This replica may have asked for a later one since.
    pub(crate) fn last_entered(&self) -> View {
        self.entered.as_ref().map_or(View::FIRST, |entered| entered.body.view)
    }

    // Changing the view.

    /// Leaves the current view for a later one.
    pub(crate) fn leave_for(&mut self, view: View) {
        assert!(view > self.current, "the view never decreases");
        self.current = view;
        self.status = ViewStatus::Changing(Changing::default());
    }

    /// Stores a view-change in place of the earlier one of the same replica.
    pub(crate) fn add_view_change(&mut self, view_change: Verified<Signed<ViewChange>>) {
        self.view_changes.insert(view_change.body.by, view_change);
    }

    /// Returns the view-change for the highest view of a replica.
    pub(crate) fn view_change_of(
        &self,
        replica: ReplicaId,
    ) -> Option<&Verified<Signed<ViewChange>>> {
        self.view_changes.get(&replica)
    }

    /// Returns the view-change of this replica.
    pub(crate) fn own_view_change(&self) -> Option<&Verified<Signed<ViewChange>>> {
        self.view_change_of(self.id)
    }

    /// Returns the latest view-change of each replica, in the order of replicas.
    pub(crate) fn view_changes(
        &self,
    ) -> impl ExactSizeIterator<Item = &Verified<Signed<ViewChange>>> {
        self.view_changes.values()
    }

    /// Returns the view-changes that a peer needs to follow this replica out of its view.
    pub(crate) fn view_changes_for(&self, status: &Status) -> Vec<Verified<Signed<ViewChange>>> {
        let is_behind = status.view < self.current;
        let own = self.own_view_change();
        let own = own.filter(|_| is_behind || !status.view_changes.contains(&self.id));
        // The peer's primary may have asked to leave its view, and not all received that.
        let primary = self.view_change_of(self.committee.primary(status.view));
        let primary = primary.filter(|message| is_behind && message.body.view > status.view);
        own.into_iter().chain(primary).cloned().collect()
    }

    /// Whether this replica has sent a view-change for the current view.
    pub(crate) fn has_asked(&self) -> bool {
        self.own_view_change().is_some_and(|own| own.body.view == self.current)
    }

    /// Whether this backup is in a view that its primary has asked to leave (OP-5).
    pub(crate) fn has_primary_left(&self) -> bool {
        let view_change = self.view_change_of(self.primary());
        let has_left = view_change.is_some_and(|message| message.body.view > self.current);
        has_left && self.is_active() && !self.is_primary()
    }

    /// Whether another replica has left this view, and does not vote in it any more (VC-16).
    ///
    /// A correct one then asks for the next view, or for one that follows those of faulty primaries.
    pub(crate) fn has_any_left(&self) -> bool {
        let last = View(self.current.0 + self.committee.size() as u64);
        let has_left = |(sender, message): (&ReplicaId, &Verified<Signed<ViewChange>>)| {
            *sender != self.id && message.body.view > self.current && message.body.view <= last
        };
        self.view_changes.iter().any(has_left)
    }

    /// Returns the view that this replica must join (VC-6).
    ///
    /// It is the lowest one above the current view that a peer asks for, if `W` peers ask for such.
    pub(crate) fn view_to_join(&self) -> Option<View> {
        let others = self.view_changes.iter().filter(|(sender, _)| **sender != self.id);
        let views = others.map(|(_, view_change)| view_change.body.view);
        let higher: Vec<View> = views.filter(|view| *view > self.current).collect();
        let is_enough = higher.len() >= self.committee.weak_quorum();
        higher.into_iter().min().filter(|_| is_enough)
    }

    /// Starts the timer for the new-view, unless it runs already (VC-7).
    ///
    /// This needs view-changes of `Q` replicas, this one included, for this view or a higher one.
    pub(crate) fn start_new_view_timer(&mut self, deadline: Instant) {
        let view_changes = self.view_changes.values();
        let count = view_changes.filter(|signed| signed.body.view >= self.current).count();
        if self.has_asked()
            && count >= self.committee.quorum()
            && let ViewStatus::Changing(changing) = &mut self.status
        {
            changing.new_view_deadline.get_or_insert(deadline);
        }
    }

    /// Returns when this replica stops waiting for the new-view.
    pub(crate) fn new_view_deadline(&self) -> Option<Instant> {
        match &self.status {
            ViewStatus::Changing(changing) => changing.new_view_deadline,
            ViewStatus::Active(_) => None,
        }
    }

    /// Notes that this new primary lacks a chosen batch. Returns since when it has lacked any.
    pub(crate) fn note_missing_batches(&mut self, now: Instant) -> Instant {
        match &mut self.status {
            ViewStatus::Changing(changing) => *changing.missing_batches_since.get_or_insert(now),
            ViewStatus::Active(_) => now,
        }
    }
}
