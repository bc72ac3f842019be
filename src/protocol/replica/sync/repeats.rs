//! Sends each peer only what it can take (NC-3), and repeats only what it has lost (VC-15).
//!
//! A status shows what its sender lacks, and which marker it has got. What was sent before that
//! marker is lost.

use crate::agreement::slot::Slot;
use crate::serve::deferred::DeferredAnswer;
use crate::{Replica, To};
use quorate_core::types::{ReplicaId, Seq};
use quorate_message::{Batch, PeerMessage, Signed, SlotStatus, StatusMessage};

impl Replica {
    /// The other members, and the learners that are in contact.
    pub(super) fn followers(&self) -> Vec<ReplicaId> {
        let is_learner = |peer: &ReplicaId| !self.committee.has(*peer) && self.may_have_data(*peer);
        self.others().chain(self.deliveries.peers().filter(is_learner)).collect()
    }

    /// Returns who gets a new proposal: all but those that have not taken the previous ones, if a
    /// quorum remains (NC-3).
    pub(crate) fn proposal_recipients(&mut self, seq: Seq, bytes: u64) -> Vec<To> {
        let parameters = &self.epoch.parameters;
        let now = self.now.instant;
        let mut peers = self.followers();
        let all = peers.len();
        let has_room = |peer: &ReplicaId| self.deliveries.has_room(*peer, parameters);
        if self.others().filter(has_room).count() + 1 >= self.committee.quorum() {
            peers.retain(has_room);
        }
        for to in &peers {
            self.deliveries.note_proposal(*to, (seq, bytes), parameters, now);
        }
        if peers.len() == all {
            vec![To::Everyone]
        } else {
            peers.into_iter().map(To::Peer).collect()
        }
    }

    /// Sends a peer what it has lost, once it has taken the previous repetition.
    pub(super) fn repeat_lost(&mut self, to: ReplicaId, status: &StatusMessage) {
        if !self.deliveries.may_repeat(to) {
            return;
        }
        let mut messages = Vec::from_iter(self.evidence_for(status));
        let has_entered = (status.view, status.active) >= (self.view(), true);
        if !has_entered && self.peers.view_changed() < self.deliveries.taken(to) {
            if self.is_active() {
                self.answer_with_new_view(to);
            } else if status.view < self.view() || !status.view_changes.contains(&self.id) {
                let own = self.views.own_view_change();
                messages.extend(own.map(|own| PeerMessage::ViewChange(Signed::clone(own))));
            }
        }
        if status.view == self.view() && status.active {
            messages.extend(self.votes_to_resend(to, status));
        }
        if !messages.is_empty() {
            self.deliveries.note_repeated(to, self.now.instant);
            self.answer(to, messages);
        }
    }

    /// Returns the evidence against the primary of a view that this replica wants to leave (EV-1).
    fn evidence_for(&self, status: &StatusMessage) -> Option<PeerMessage> {
        let evidence = self.watchdog.accusations.against(self.committee.primary(status.view))?;
        let has_complained = self.wanted_view() > self.views.last_entered().max(status.view);
        has_complained.then(|| PeerMessage::Evidence(evidence.clone().into_inner()))
    }

    /// Sends the new-view of the view entered last, unless a copy may be on its way.
    pub(super) fn answer_with_new_view(&mut self, to: ReplicaId) {
        let entered = self.views.entered().filter(|_| self.deliveries.may_repeat(to));
        let Some(entered) = entered.cloned() else { return };
        self.deliveries.note_repeated(to, self.now.instant);
        self.out.defer_answer(DeferredAnswer::to_replica(to, self.epoch.number(), move || {
            vec![PeerMessage::NewView(Signed::clone(&entered))]
        }));
    }

    /// Returns the votes within its window that a peer in the same view has lost.
    fn votes_to_resend(&mut self, to: ReplicaId, status: &StatusMessage) -> Vec<PeerMessage> {
        let parameters = &self.epoch.parameters;
        let taken = self.deliveries.taken(to);
        let window = status.stable.next()..=status.stable.plus(parameters.window);
        let is_settled = |(seq, slot): &(Seq, &Slot)| window.contains(seq) && slot.voted_at < taken;
        let mut messages = Vec::new();
        for (seq, slot) in self.views.slots(status.executed.next()).filter(is_settled) {
            let index = usize::try_from(seq.since(status.executed) - 1).unwrap_or(usize::MAX);
            let has = status.slots.get(index).copied().unwrap_or(SlotStatus::Empty);
            // The peer fetches decided batches, from any replica.
            let lacks_proposal = has == SlotStatus::Empty && !self.entries.is_decided(seq);
            if lacks_proposal
                && self.views.is_primary()
                && self.deliveries.has_room(to, parameters)
                && let Some(message) = self.entries.proposal_message(slot)
            {
                let batch = slot.digest().and_then(|digest| self.entries.batch(digest));
                let proposal = (seq, batch.map_or(0, Batch::size) as u64);
                self.deliveries.note_proposal(to, proposal, parameters, self.now.instant);
                messages.push(message);
            }
            if matches!(has, SlotStatus::Empty | SlotStatus::Proposed)
                && let Some(vote) = slot.prepares.vote_of(self.id)
            {
                messages.push(PeerMessage::Prepare(Signed::clone(vote)));
            }
            if has != SlotStatus::Decided
                && let Some(vote) = slot.commits.vote_of(self.id)
            {
                messages.push(PeerMessage::Commit(Signed::clone(vote)));
            }
        }
        messages
    }
}
