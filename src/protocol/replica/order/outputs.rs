//! Carries out the outputs of the agreement: its records, its messages and its events.
//!
//! The outputs are handled in the order in which the agreement produced them. That matters in three
//! places:
//!
//! - A record precedes the message that relies on it, so it is in the same sync (ST-1).
//! - The read barrier rises before its commit is sent, and a new view adjusts the barrier before
//!   the commits of that view raise it again (RD-3).
//! - The requests of a view that was left return to the pool before the next view marks those that
//!   it has chosen.
//!
//! A handler may call the agreement again, and the outputs of that call go to the end of the queue.
//! So by the time an event is handled, a stable checkpoint may already cover its sequence number.

use crate::core::proposals::Proposals;
use crate::sync::fetches::{Missing, Whereabouts};
use crate::{Notice, Outgoing, Record, Replica, To};
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_core::wire;
use quorate_message::{
    Batch, PeerMessage, PrePrepare, Signed, Verified, ViewChange, VoteId, VoteKind,
};
use quorate_pbft::{self as pbft, EnteredView, Event, Message, Output, ReservableVote};

impl Replica {
    pub(crate) fn on_output(&mut self, output: Output) {
        match output {
            Output::Persist(record) => self.out.record(self.with_batch(record)),
            Output::SendAfterSync(message) => self.send_after_sync(message),
            Output::SendNow(vote) => self.send_now(vote),
            // The agreement has logged a reservation: a record that lets it send its next prepares
            // and pre-prepares without syncing each one. It needs to know when that record is on
            // disk. So we send a message to ourselves, which like any other message is released
            // only after the sync.
            Output::ConfirmAfterSync(view, up_to) => {
                self.out.send_to_self(Outgoing::Reserved(view, up_to))
            }
            Output::Event(event) => self.on_event(event),
        }
    }

    /// Converts a record of the agreement into a record of the log, adding the batch where one is
    /// needed.
    pub(super) fn with_batch(&self, record: pbft::Record) -> Record {
        match record {
            pbft::Record::PrePrepare(proposal) => {
                let batch = self.core.batches.voted_for(proposal.body.digest);
                Record::PrePrepare(proposal.into_inner(), batch)
            }
            pbft::Record::Chosen(proposal) => Record::PrePrepare(proposal.into_inner(), None),
            pbft::Record::Prepare(vote) => Record::Prepare(vote.into_inner()),
            pbft::Record::Prepared(certificate) => {
                let batch = self.core.batches.voted_for(certificate.digest());
                Record::Prepared(certificate.into_inner(), batch)
            }
            pbft::Record::Checkpoint(vote) => Record::Checkpoint(vote.into_inner()),
            pbft::Record::Stable(certificate) => Record::Stable(certificate.into_inner()),
            pbft::Record::ViewChange(signed) => Record::ViewChange(signed.into_inner()),
            pbft::Record::NewView(signed) => Record::NewView(signed.into_inner()),
            pbft::Record::Reserved(view, up_to) => Record::Reserved(view, up_to),
        }
    }

    // Messages.

    fn send_after_sync(&mut self, message: Message) {
        let message = match message {
            Message::PrePrepare(proposal) => {
                let (batch, recipients) = self.prepare_delivery(&proposal.body);
                for to in recipients {
                    self.out
                        .send(to, PeerMessage::Propose(Signed::clone(&proposal), batch.clone()));
                }
                return;
            }
            Message::Prepare(vote) => {
                self.core.proposals.on_voted(vote.body.seq, self.core.now);
                PeerMessage::Prepare(vote.into_inner())
            }
            Message::Commit(vote) => {
                self.core.proposals.on_voted(vote.body.seq, self.core.now);
                PeerMessage::Commit(vote.into_inner())
            }
            Message::Checkpoint(vote) => PeerMessage::Checkpoint(vote.into_inner()),
            Message::ViewChange(signed) => return self.send_view_change(signed.into_inner()),
            Message::NewView(signed) => PeerMessage::NewView(signed.into_inner()),
        };
        self.out.send(To::Everyone, message);
    }

    /// Sends our view-change to everyone if it is small, and otherwise only to the new primary.
    ///
    /// Only the new primary needs the message, because the other replicas learn from separate
    /// messages (complaints) that they should leave the view. Sending it to them is still useful,
    /// since they can show it to us if our disk loses it (ST-5). But broadcasting large
    /// view-changes would saturate all links, even for a view whose primary is dead (TR-8).
    fn send_view_change(&mut self, signed: Signed<ViewChange>) {
        let primary = self.core.epoch.committee().primary(signed.body.view);
        match self.core.long_broadcast(wire::size(&signed.body)) {
            None => self.out.send(To::Everyone, PeerMessage::ViewChange(signed)),
            Some(_) if primary == self.core.id => {}
            Some(time) => {
                self.watchdog.on_large_view_change(time, self.core.now);
                self.out.send(To::Peer(primary), PeerMessage::ViewChange(signed));
            }
        }
    }

    fn send_now(&mut self, vote: ReservableVote) {
        match &vote {
            ReservableVote::PrePrepare(proposal) => {
                let (batch, recipients) = self.prepare_delivery(&proposal.body);
                for to in recipients {
                    self.out.send_reserved(to, vote.clone(), batch.clone());
                }
            }
            ReservableVote::Prepare(prepare) => {
                self.core.proposals.on_voted(prepare.body.seq, self.core.now);
                self.out.send_reserved(To::Everyone, vote, None);
            }
        }
    }

    /// Returns the batch of a proposal by this replica, and the peers to send it to. A peer that
    /// has not received the earlier proposals yet may be left out (NC-3).
    fn prepare_delivery(&mut self, proposal: &PrePrepare) -> (Option<Batch>, Vec<To>) {
        let batch = self.core.batches.voted_for(proposal.digest);
        let bytes = batch.as_ref().map_or(0, Batch::size) as u64;
        (batch, self.sync.proposal_recipients(proposal.seq, bytes, &self.core))
    }

    // Events.

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Accepted(proposal) => self.on_accepted(&proposal),
            Event::Counted(by, vote, digest) => self.on_counted(by, vote, digest),
            // Our commit may complete a quorum elsewhere, and a client may then see the write. So
            // we answer no read until we have executed it (RD-3).
            Event::CommitSigned(view, seq) => self.reads.raise_barrier(view, seq),
            Event::Decided(seq, digest) => self.on_decided(seq, digest),
            Event::AskedForView(by, view) => {
                // A replica that has sent a view-change wants that view, so we also count the
                // message as its complaint (VC-6).
                self.on_complaint(by, view);
                self.due.new_view = true;
            }
            Event::LeftView(undecided) => self.on_left_view(&undecided),
            Event::Entered(new_view) => self.on_entered(&new_view),
            Event::Certified(certificate) => _ = self.learn_certificate(certificate),
            Event::Equivocation(evidence) => self.report_evidence(Some(*evidence)),
        }
    }

    fn on_accepted(&mut self, proposal: &Verified<Signed<PrePrepare>>) {
        let PrePrepare { seq, digest, .. } = proposal.body;
        if seq <= self.stable() {
            return;
        }
        self.report_evidence(self.core.proposals.conflict_with_rejected(proposal));
        self.core.proposals.on_accepted(seq, self.core.now);
        self.sync.on_found(Missing::Proposal(seq));
        self.mark_proposed(seq, digest);
        self.fetch_batch(digest, Whereabouts::unknown(seq));
    }

    fn on_counted(&mut self, by: ReplicaId, VoteId { kind, seq, .. }: VoteId, digest: Digest) {
        if kind == VoteKind::Prepare {
            self.send_conflicting_proposal(seq, digest, by);
            self.sync.on_prepare(by, seq);

            // A prepare also says that its author has checked the clients' signatures in the batch,
            // which may save us that work (OP-1).
            self.measure_checker(by, seq);
            self.try_accept(seq);
        }
        self.sync.note_missing_proposal(seq, &self.core, &mut self.out);
    }

    /// Obtains the batch that was decided for a sequence number, if it is missing, so that it can
    /// be executed.
    fn on_decided(&mut self, seq: Seq, digest: Digest) {
        let Some(certificate) = self.core.agreement.certificates().decided(seq) else { return };
        self.out.notice(Notice::Decided(seq, digest, certificate.view()));
        if self.core.batches.has(digest) {
            return;
        }
        match self
            .core
            .proposals
            .pending(seq)
            .filter(|pending| pending.body.batch().digest() == digest)
        {
            // Correct replicas have voted for this batch, so we need not check its signatures.
            Some(pending) => self.store_batch(pending.body.batch().clone().without_check()),
            None => {
                let voters = certificate.voters().collect();
                let primary = Some(self.core.epoch.committee().primary(certificate.view()));
                self.fetch_batch(digest, Whereabouts { seq, voters, primary });
            }
        }
    }

    fn on_left_view(&mut self, undecided: &[(Seq, Digest)]) {
        self.requeue_requests(undecided);
        self.core.proposals = Proposals::default();
        self.sync.on_left_view(self.core.now);
    }

    fn on_entered(&mut self, entered: &EnteredView) {
        let view = entered.body.view;
        self.out.notice(Notice::Entered(view));

        // Reads wait until we have executed every batch for which we sent a commit. The new view
        // may have dropped some of those batches, and an idle cluster would never execute their
        // sequence numbers. So we release the reads that wait for them.
        let views = self.core.agreement.views();
        assert_eq!(views.last_entered(), view, "no handler of an event enters a view");
        let is_ruled_out = |prepared_in, seq| views.is_ruled_out(prepared_in, seq);
        let last_chosen = views.chosen_by(entered);
        self.reads.rebase_barrier(view, last_chosen, self.executed(), is_ruled_out);

        self.watchdog.on_enter_view(view, self.core.epoch.committee(), self.core.now);
        self.update_empty_batch_timer();

        // The order of these calls matters. The first marks all waiting requests as unproposed. The
        // second marks requests as proposed again if the new-view carries their batch over. The
        // third then tells the new primary about only the remaining requests.
        self.mempool.on_enter_view(self.core.now);
        self.fetch_chosen_batches(&entered.body);
        self.tick_offers();
        self.proposer.on_enter_view();
        self.due.deletion = true;
        self.due.proposal = true;

        // In a new view, peers skip their votes on batches that they have already decided, until a
        // periodic status message shows that somebody needs them. If we need those votes, we send
        // our status message now (VC-12).
        if self.core.provable_through() < last_chosen {
            self.sync.send_status_now(self.core.now);
        }
    }
}
