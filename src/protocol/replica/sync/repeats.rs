//! Sends proposals only to peers that keep up with them (NC-3), and repeats only the messages that
//! a peer has lost (VC-15).
//!
//! A peer's status shows which messages it lacks, and the last marker that it got from us. A marker
//! arrives after everything that was sent before it. So a missing message that we sent before that
//! marker is lost, and not merely delayed.

use super::Synchroniser;
use crate::core::Core;
use crate::deferred::DeferredAnswer;
use crate::watchdog::Watchdog;
use crate::{Effects, To};
use quorate_core::types::{ReplicaId, Seq, Span};
use quorate_core::wire;
use quorate_message::transport::{SMALL_BYTES, transfer_time};
use quorate_message::{Batch, PeerMessage, Signed, SlotStatus, StatusMessage};
use quorate_pbft::Slot;

impl Synchroniser {
    /// The other members, and the learners (replicas that are about to join) that have contacted
    /// us.
    pub(super) fn followers(&self, core: &Core) -> Vec<ReplicaId> {
        let is_learner =
            |peer: &ReplicaId| !core.epoch.committee().has(*peer) && core.may_have_data(*peer);
        core.others().chain(self.deliveries.peers().filter(is_learner)).collect()
    }

    /// Returns the recipients of a new proposal. Peers that are too far behind with the earlier
    /// proposals are skipped, unless the remaining members would not be a quorum (NC-3).
    pub(crate) fn proposal_recipients(&mut self, seq: Seq, bytes: u64, core: &Core) -> Vec<To> {
        let parameters = &core.epoch.parameters;
        let now = core.now;
        let mut peers = self.followers(core);
        let all = peers.len();
        let has_room = |peer: &ReplicaId| self.deliveries.has_room(*peer, parameters);
        if core.others().filter(has_room).count() + 1 >= core.epoch.committee().quorum() {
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

    /// Repeats the messages that a peer's periodic status message shows to be lost, unless our
    /// previous repetition may still be in transit.
    pub(super) fn repeat_lost(
        &mut self,
        to: ReplicaId,
        status: &StatusMessage,
        watchdog: &Watchdog,
        core: &Core,
        out: &mut Effects,
    ) {
        if !self.deliveries.may_repeat(to) {
            return;
        }
        let mut messages = Vec::from_iter(evidence_for(status, watchdog, core));
        let has_entered = (status.view, status.active) >= (core.views().current(), true);
        if !has_entered && self.peers.view_changed() < self.deliveries.taken(to) {
            if core.views().is_active() {
                let wait = || wait_before_forwarding(to, watchdog, core);
                if self.peers.is_new_view_due(to, core.now, wait) {
                    self.answer_with_new_view(to, core, out);
                }
            } else if status.view < core.views().current()
                || !status.view_changes.contains(&core.id)
            {
                // Only the new primary needs our view-change. The other peers get it only if it is
                // small (TR-8).
                let own = core
                    .views()
                    .own_view_change()
                    .filter(|own| to == core.views().primary() || core.is_small(&own.body));
                messages.extend(own.map(|own| PeerMessage::ViewChange(Signed::clone(own))));
            }
        }
        if status.view == core.views().current() && status.active {
            messages.extend(self.votes_to_resend(to, status, core));
        }
        if !messages.is_empty() {
            self.deliveries.note_repeated(to, core.now);
            out.answer(to, messages);
        }
    }

    /// Sends the new-view of the view entered last, unless a copy may be on its way.
    pub(super) fn answer_with_new_view(&mut self, to: ReplicaId, core: &Core, out: &mut Effects) {
        let entered = core.views().entered().filter(|_| self.deliveries.may_repeat(to));
        let Some(entered) = entered.cloned() else { return };
        self.deliveries.note_repeated(to, core.now);
        out.defer_answer(DeferredAnswer::to_replica(to, core.epoch.number(), move || {
            vec![PeerMessage::NewView(Signed::clone(&entered))]
        }));
    }

    /// Returns our proposals and votes that a peer in the same view has lost, for the sequence
    /// numbers that the peer currently accepts.
    fn votes_to_resend(
        &mut self,
        to: ReplicaId,
        status: &StatusMessage,
        core: &Core,
    ) -> Vec<PeerMessage> {
        let parameters = &core.epoch.parameters;
        let taken = self.deliveries.taken(to);
        let window = status.stable.next()..=status.stable.plus(parameters.window);
        let is_settled =
            |(seq, _): &(Seq, &Slot)| window.contains(seq) && core.proposals.voted_at(*seq) < taken;
        let mut messages = Vec::new();
        for (seq, slot) in core.views().slots(status.executed.next()).filter(is_settled) {
            let index = usize::try_from(seq.since(status.executed) - 1).unwrap_or(usize::MAX);
            let has = status.slots.get(index).copied().unwrap_or(SlotStatus::Empty);
            // We do not repeat the proposal for a decided sequence number, because the peer can
            // fetch a decided batch from any replica.
            let lacks_proposal = has == SlotStatus::Empty && !core.certificates().is_decided(seq);
            if lacks_proposal
                && core.views().is_primary()
                && self.deliveries.has_room(to, parameters)
                && let Some(message) = core.batches.proposal_message(slot)
            {
                let batch = slot.digest().and_then(|digest| core.batches.get(digest));
                let proposal = (seq, batch.map_or(0, Batch::size) as u64);
                self.deliveries.note_proposal(to, proposal, parameters, core.now);
                messages.push(message);
            }
            if matches!(has, SlotStatus::Empty | SlotStatus::Proposed)
                && let Some(vote) = slot.prepares().vote_of(core.id)
            {
                messages.push(PeerMessage::Prepare(Signed::clone(vote)));
            }
            if has != SlotStatus::Decided
                && let Some(vote) = slot.commits().vote_of(core.id)
            {
                messages.push(PeerMessage::Commit(Signed::clone(vote)));
            }
        }
        messages
    }
}

/// Returns how long a peer must have lacked the new-view before this replica sends it (TR-7).
///
/// The primary's copy of the new-view is usually still on its way to the peer, and further copies
/// would only slow it down. We cannot check that, because the peer's status only tells us whether
/// our own messages are still in transit.
///
/// But a faulty primary might withhold the new-view, or send it slowly. So we allow the primary the
/// time that it would need on the slowest supported network, and then the backups forward the
/// new-view one after another.
fn wait_before_forwarding(to: ReplicaId, watchdog: &Watchdog, core: &Core) -> Span {
    let bytes = core.views().entered().map_or(0, |entered| wire::size(&entered.body));
    if core.views().is_primary() || bytes <= SMALL_BYTES {
        return Span::ZERO;
    }
    let committee = core.epoch.committee();
    let one_copy = transfer_time(bytes as u64).min(watchdog.timeouts().view_change());
    let all_copies =
        one_copy.times(committee.size() as u64 - 1).min(watchdog.timeouts().deadline());

    // The backups take turns in the cyclic order of their ids, beginning after the recipient's id.
    // So different recipients are served by different backups first.
    let distance = |member: ReplicaId| member.0.wrapping_sub(to.0);
    let is_earlier = |member: &ReplicaId| (1..distance(core.id)).contains(&distance(*member));
    let earlier_turns = committee.replicas().filter(is_earlier).count();
    all_copies.plus(one_copy.times(earlier_turns as u64))
}

/// Returns our proof that the primary of the peer's view is faulty, if we have one and want to
/// leave that view (EV-1). Large evidence is not repeated, because it would hold up that view
/// change (TR-8).
fn evidence_for(status: &StatusMessage, watchdog: &Watchdog, core: &Core) -> Option<PeerMessage> {
    let evidence = watchdog.accusations().against(core.epoch.committee().primary(status.view))?;
    let has_complained = watchdog.wanted_view(core) > core.views().last_entered().max(status.view);
    let is_useful = has_complained && core.is_small(&**evidence);
    is_useful.then(|| PeerMessage::Evidence(evidence.clone().into_inner()))
}
