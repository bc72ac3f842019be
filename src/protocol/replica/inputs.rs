//! Passes each input to the components that it concerns. Any follow-up steps are left to
//! [`Replica::settle`].

use crate::serve::reads::Query;
use crate::serve::{clients, ledger};
use crate::sync::catch_up::send_stable;
use crate::sync::sources::Download;
use crate::{Input, Notice, Replica, To};
use quorate_core::types::{ClientProcess, Epoch, ReplicaId};
use quorate_message::{
    Batch, Checkpoint, CheckpointCertificate, CommitCertificate, DropReason, Fetch, PeerMessage,
    Signed, SignedVote, StatusMessage, Verified, VerifiedClientMessage, VerifiedPeerMessage, Vote,
};
use quorate_pbft::{Agreement, MessageError};

impl Replica {
    pub(crate) fn on_input(&mut self, input: Input) {
        match input {
            Input::Peer { from, epoch, message } => {
                let outcome = self.on_peer(from, epoch, *message);
                self.report_rejection(Some(from), outcome);
            }
            Input::Client { from, message } => {
                let outcome = self.on_client(from, message);
                self.report_rejection(None, outcome);
            }
            Input::BatchChecked(verdict) => {
                let (proposer, outcome) = self.on_checked(verdict);
                self.report_rejection(proposer, outcome);
            }
            Input::Hashed(seq) => self.core.states.on_hashed(seq),
            Input::Measured(seq, bytes) => {
                self.sync.lent_states().on_state_measured(seq, bytes, &self.core, &mut self.out)
            }
            Input::Speculated(outcome) => {
                self.tentative.on_speculated(*outcome, &self.core, &mut self.out)
            }
            Input::Saved(seq, digest) => {
                self.core.states.on_saved(seq, digest);
                self.due.voting = true;
            }
            Input::NoRoom => self.core.states.on_no_room(),
            Input::LogDamaged(seq) => self.core.states.on_log_damaged(seq),
            Input::WrongValue => self.core.states.on_wrong_value(),
            Input::Reserved(view, up_to) => self.core.agreement.on_reserved(view, up_to),
            Input::Disconnected(peer) => self.sync.on_disconnected(peer),
            Input::Sending(peer) => self.sync.on_sending(peer, self.core.now),
            Input::HandOver => self.watchdog.on_stopping(),
            Input::Shutdown => {
                self.core.agreement.stop();
                // Saving the state now makes the restart fast, because there is little to replay.
                // The restart may also be an upgrade, and the new release should not have to
                // execute old batches exactly as this release did.
                self.save_stable_state(0);
            }
            Input::Tick => self.on_tick(),
        }
    }

    fn report_rejection(&mut self, from: Option<ReplicaId>, outcome: Result<(), DropReason>) {
        if let Err(reject) = outcome {
            self.out.notice(Notice::Rejected(from, reject));
        }
    }

    fn on_peer(
        &mut self,
        from: ReplicaId,
        epoch: Epoch,
        message: VerifiedPeerMessage,
    ) -> Result<(), DropReason> {
        if from == self.core.id {
            return Err(DropReason::FromSelf);
        }
        if epoch != self.core.epoch.number() {
            // The epoch may have ended while the message was verified.
            return match message {
                VerifiedPeerMessage::EpochProofs(proofs) => self.on_epoch_proofs(proofs),
                _ => self.on_other_epoch(from, epoch),
            };
        }

        // Former and future members also connect to us. They may send what they need to catch up,
        // but only current members take part in agreement.
        let is_allowed = match message {
            // We accept these from anybody, because the sender or this replica may be in an earlier
            // epoch with other members. Epoch proofs are signed by a quorum, so their sender does
            // not matter.
            VerifiedPeerMessage::Status(_) | VerifiedPeerMessage::EpochProofs(_) => true,
            // A former member is allowed to fetch the certificate of our stable checkpoint. That
            // certificate shows that the new members have the state, so the former member can shut
            // down.
            VerifiedPeerMessage::Fetch(Fetch::Stable(_)) => true,
            VerifiedPeerMessage::Fetch(_)
            | VerifiedPeerMessage::NextKey(_)
            | VerifiedPeerMessage::Marker(_) => self.core.may_have_data(from),
            _ => self.core.epoch.committee().has(from),
        };
        if !is_allowed {
            return Err(DropReason::NotAMember);
        }

        self.sync.on_heard(from, self.core.now);
        match message {
            VerifiedPeerMessage::Relay(request) => self.on_relay(from, request),
            VerifiedPeerMessage::TimerReport(report) => self.on_timer_report(from, report),
            VerifiedPeerMessage::NextKey(next) => self.on_next_key(from, next),
            VerifiedPeerMessage::Propose(proposal, batch) => {
                self.on_proposal_message(from, proposal, batch)
            }
            VerifiedPeerMessage::Prepare(vote) => self.pass_vote(vote, Agreement::on_prepare),
            VerifiedPeerMessage::Commit(vote) => self.pass_vote(vote, Agreement::on_commit),
            VerifiedPeerMessage::Checkpoint(vote) => self.on_checkpoint(from, vote),
            VerifiedPeerMessage::ViewChange(view_change) => {
                self.pass_vote(view_change, Agreement::on_view_change)
            }
            VerifiedPeerMessage::Complaint(wanted) => {
                self.on_complaint(from, wanted);
                Ok(())
            }
            VerifiedPeerMessage::NewView(new_view) => {
                self.pass_vote(new_view, Agreement::on_new_view)
            }
            VerifiedPeerMessage::Stable(certificate) => self.on_stable(from, certificate),
            VerifiedPeerMessage::Status(status) => {
                self.on_status(from, status);
                Ok(())
            }
            VerifiedPeerMessage::Marker(marker) => {
                self.sync.on_marker(from, marker, &self.watchdog, &self.core, &mut self.out);
                Ok(())
            }
            VerifiedPeerMessage::Offer(offer) => self.on_offer(from, &offer),
            VerifiedPeerMessage::Fetch(Fetch::Offered(sent, items)) => {
                self.send_offered(from, sent, &items)
            }
            VerifiedPeerMessage::Fetch(fetch) => {
                self.sync.on_fetch(from, fetch, &self.core, &mut self.out)
            }
            VerifiedPeerMessage::Batch(batch) => {
                let download = Download::Batch(batch.digest());
                self.sync.on_response(from, &download, batch.size(), &self.core);
                self.on_batch(batch)
            }
            VerifiedPeerMessage::Decided(certificate, batch) => {
                self.on_commit_certificate(from, certificate, batch)
            }
            VerifiedPeerMessage::Part(seq, path, part) => {
                self.sync.on_part(from, seq, path, part, &self.core, &mut self.out)
            }
            VerifiedPeerMessage::NoState(seq) => {
                self.sync.on_no_state(from, seq, &self.core, &mut self.out)
            }
            VerifiedPeerMessage::StartQuery(nonce) => self.on_start_query(from, nonce),
            VerifiedPeerMessage::StartAnswer(answer) => self.on_start_answer(from, *answer),
            VerifiedPeerMessage::Evidence(evidence) => self.on_evidence(&evidence),
            VerifiedPeerMessage::EpochProofs(epoch_proofs) => self.on_epoch_proofs(epoch_proofs),
            // The message was checked while we were still in an earlier epoch, so its content could
            // not be verified. The sender will repeat it.
            VerifiedPeerMessage::OtherEpoch => Err(DropReason::OtherEpoch),
        }
    }

    /// Passes a signed message to its handler in the agreement.
    pub(crate) fn pass_vote<V: Vote, T>(
        &mut self,
        vote: Verified<Signed<V>>,
        handler: impl FnOnce(&mut Agreement, Verified<Signed<V>>) -> Result<T, MessageError>,
    ) -> Result<T, DropReason>
    where
        Signed<V>: Into<SignedVote>,
    {
        let by = vote.body.by();
        let view = vote.body.id().view;

        // We remember each peer's latest votes, even those that we reject. When the peer restarts,
        // we show them to it, so that it can notice if its disk has lost them (ST-5).
        if by != self.core.id {
            self.epochs.keep_peer_vote(&vote);
        }
        let result = handler(&mut self.core.agreement, vote).map_err(DropReason::from);

        // A single vote for a higher view does not prove that the view has begun. The proof is the
        // new-view message, which the voter should have, so we ask the voter for it (VC-13).
        if matches!(result, Err(DropReason::FutureView)) && self.sync.try_fetch_view(&self.core) {
            self.out.send(To::Peer(by), PeerMessage::Fetch(Fetch::NewView(view)));
        }
        result
    }

    fn on_checkpoint(
        &mut self,
        from: ReplicaId,
        vote: Verified<Signed<Checkpoint>>,
    ) -> Result<(), DropReason> {
        let Checkpoint { seq, by, .. } = vote.body;
        let result = self.pass_vote(vote, Agreement::on_checkpoint);
        self.due.checkpoint_votes |= result.is_ok();

        // A peer that keeps repeating its vote for the checkpoint at which the epoch began must
        // lack that checkpoint's certificate, so we send it. We could not tell this from the peer's
        // periodic status message, because an epoch's first checkpoint is reported as stable even
        // before it has a certificate.
        let is_for_start = seq == self.core.epoch.start() && seq == self.stable();
        if result == Err(DropReason::BelowWindow) && from == by && is_for_start {
            send_stable(by, &self.core, &mut self.out);
        }
        result
    }

    fn on_status(&mut self, from: ReplicaId, status: StatusMessage) {
        // A new view repeats the agreement on the batches that it carries over. To save work, we
        // withhold our votes on batches that we had already decided. We cast those votes only if a
        // member's status message shows that it has not executed the batches. A status from another
        // view might be outdated and cause needless votes, so we ignore it here.
        if status.view == self.view() && self.core.epoch.committee().has(from) {
            self.core.agreement.on_peer_progress(status.executed);
        }
        self.sync.on_status(from, status, &self.watchdog, &self.core, &mut self.out);
        if from == self.core.agreement.views().primary() {
            // A backup sends the primary the IDs of its waiting requests (an offer), and repeats an
            // offer only if it seems to have been lost. We assume so only if the offer is older
            // than both of the times below. An offer sent after `taken` might still be in transit.
            // An offer sent after `caught_up_at` might have led to a batch that the others have
            // executed and we have not.
            let taken = self.sync.deliveries().taken(from);
            let caught_up_at = self.watchdog.caught_up_at(&self.surroundings(), &self.core);
            self.mempool.repeat_offers(taken.min(caught_up_at), &self.core);
        }
    }

    /// Handles a commit certificate that this replica has fetched, and its batch if that came
    /// along.
    fn on_commit_certificate(
        &mut self,
        from: ReplicaId,
        certificate: Verified<CommitCertificate>,
        batch: Option<Batch>,
    ) -> Result<(), DropReason> {
        let seq = certificate.seq();
        let in_window = self.core.agreement.require_window(seq);
        let is_new = seq > self.executed() && self.core.executable(seq).is_none();
        if is_new
            && self.core.agreement.on_commit_certificate(certificate).is_ok()
            && let Some(batch) = batch
        {
            self.store_batch(batch);
        }
        self.due.fetch_after = Some((from, seq));
        in_window?;
        if is_new { Ok(()) } else { Err(DropReason::Duplicate) }
    }

    /// Handles a checkpoint certificate from a peer.
    ///
    /// If the peer sent it in response to our fetch of decided batches, the peer has deleted those
    /// batches. This replica then begins a state transfer (SY-1), unless it can execute the next
    /// batch anyway.
    fn on_stable(
        &mut self,
        from: ReplicaId,
        certificate: Verified<CheckpointCertificate>,
    ) -> Result<(), DropReason> {
        let is_answer = self.sync.on_stable(from, certificate.seq(), &self.core);
        let is_new = self.learn_certificate(certificate);
        let has_begun = is_answer && self.sync.skip_to_best_checkpoint(&self.core, &mut self.out);
        if is_new || has_begun { Ok(()) } else { Err(DropReason::OldCertificate) }
    }

    fn on_client(
        &mut self,
        from: ClientProcess,
        message: VerifiedClientMessage,
    ) -> Result<(), DropReason> {
        let core = &self.core;
        let out = &mut self.out;
        match message {
            VerifiedClientMessage::Request(request) => self.on_request(from, request)?,
            VerifiedClientMessage::Read(number, operation) => {
                self.on_query(from, Query::Read(number, operation))?
            }
            VerifiedClientMessage::Credit(grant) => self.reads.on_credit(from, grant, core, out)?,
            VerifiedClientMessage::CancelWatch(watch) => self.reads.on_cancel_watch(from, watch),
            VerifiedClientMessage::Session(nonce) => {
                clients::on_session_query(from, nonce, core, out)
            }
            VerifiedClientMessage::Receipt(session, number) => {
                clients::on_receipt(from, session, number, self.epochs.keys(), core, out)?
            }
            VerifiedClientMessage::EpochProofs(epoch) => {
                clients::on_client_epoch_proofs(from, epoch, self.epochs.proofs(), out)?
            }
            VerifiedClientMessage::Confirm(nonce) => {
                clients::on_confirm(from, nonce, self.epochs.keys(), core, out)?
            }
            VerifiedClientMessage::Marker(sent, session) => {
                clients::on_client_marker(from, sent, session, self.mempool.pool(), out)
            }
            VerifiedClientMessage::Ledger(nonce, query) => {
                let proofs = self.epochs.proofs();
                let lent_states = self.sync.lent_states();
                ledger::on_ledger_query(from, nonce, query, proofs, lent_states, core, out);
            }
        }
        Ok(())
    }

    pub(crate) fn on_query(&mut self, from: ClientProcess, query: Query) -> Result<(), DropReason> {
        // The query has to wait until we have executed every batch whose writes a client may
        // already have seen (the read barrier). If lost messages hold that up, an early status
        // message makes the peers retransmit them.
        if self.read_barrier() > Some(self.executed()) {
            self.hasten_status();
        }
        self.reads.on_query(from, query, self.may_answer_reads(), &self.core, &mut self.out)
    }
}
