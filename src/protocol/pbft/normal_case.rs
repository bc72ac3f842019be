//! The normal case: propose, prepare, commit, decide (NC-3, NC-4, NC-7, NC-8).
//!
//! The functions are in the order in which a batch passes them. Messages may arrive in any order,
//! so the handlers only store them in the [`Slot`](crate::Slot) of their number. `advance_slot`
//! then takes each step that has become possible.

use crate::tally::Counted;
use crate::views::EarlyVote;
use crate::{Agreement, Event, Message, Record, ReservableVote};
use crate::{Commit, CommitCertificate, MessageError, PrePrepare, Prepare, Signed, Verified, Vote};
use quorate_core::types::{Digest, Seq};
use std::collections::BTreeSet;

/// Tells the caller whether it must validate the batch of a pre-prepare that was not rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Admission {
    /// No proposal is accepted for this sequence number yet. Check the batch, and if it is valid,
    /// pass the pre-prepare to [`Agreement::accept`].
    NeedsCheck,
    /// The same proposal is accepted already, so its batch needs no check. The caller might not
    /// have received that batch yet, however.
    Accepted,
}

/// # The normal case
impl Agreement {
    /// The next sequence number to propose, if this replica may propose now. `executed` is the last
    /// sequence number that the caller has executed. The result is always above `executed`, which
    /// matters after a state transfer has skipped numbers that we never proposed.
    pub fn next_seq(&self, executed: Seq) -> Option<Seq> {
        if !self.may_vote() || !self.views.is_primary() || self.must_resign(executed) {
            return None;
        }
        self.views.next_seq(executed).filter(|next| *next <= self.window_end())
    }

    /// Whether this primary can propose nothing more in its view (OP-5).
    ///
    /// Proposals can be sent before they are on disk, so after a crash, the log may lack a proposal
    /// that we have sent for the next sequence number. Proposing a second batch for that number
    /// would be an equivocation.
    pub fn must_resign(&self, executed: Seq) -> bool {
        let next = self.views.next_seq(executed).filter(|_| self.views.is_primary());
        next.is_some_and(|next| self.vote_guard.must_abstain(self.view(), next))
    }

    /// Proposes a batch that the caller holds, for the sequence number that [`Agreement::next_seq`]
    /// gave. A higher number would be safe, too, but would leave a gap until the next view.
    ///
    /// # Panics
    /// If this replica may not propose that number now, for example because it is a backup. It may
    /// whenever `next_seq` has just returned the number.
    pub fn propose(&mut self, seq: Seq, digest: Digest) {
        assert_eq!(self.next_seq(seq.previous()), Some(seq), "we may propose this number");
        assert!(seq > self.stable(), "the guard has forgotten the votes up to the checkpoint");
        assert!(self.views.is_free(seq), "a new batch never replaces a chosen one");

        let proposal =
            self.vote_guard.sign(PrePrepare { view: self.view(), seq, digest, by: self.id });
        self.persist(Record::PrePrepare(proposal.clone()));
        self.send_vote(seq, ReservableVote::PrePrepare(proposal.clone()));
        self.views.note_proposed(seq);
        self.batches.insert(digest);
        self.accept_proposal(proposal);
    }

    /// Judges a proposal, which the primary of its view has signed (NC-4).
    ///
    /// Validating a batch takes time, so the caller calls this first, and learns from the result
    /// whether the batch needs to be validated.
    pub fn on_pre_prepare(
        &mut self,
        proposal: &Verified<Signed<PrePrepare>>,
    ) -> Result<Admission, MessageError> {
        let PrePrepare { view, seq, digest, by } = proposal.body;
        self.require_other(by)?;
        self.views.require_active(view)?;
        self.require_window(seq)?;

        // The first accepted proposal stays. If we prepared two for one view and number, two
        // batches could both get a prepared certificate.
        if let Some(accepted) = self.views.slot(seq).and_then(|slot| slot.proposal()) {
            if accepted.body.digest == digest {
                return Ok(Admission::Accepted);
            }
            self.report_evidence(proposal.conflict(accepted));
            return Err(MessageError::Conflict);
        }

        // The sequence numbers that the new-view covers may have been decided in an earlier view,
        // so the primary may not propose anything else for them. We accept the new-view's own
        // proposals in `accept_chosen`, as soon as they are in our window.
        if !self.views.is_free(seq) {
            return Err(MessageError::NotChosen);
        }

        // A backup logs its prepare, but not the proposal. So after a restart the slot is empty,
        // and only the vote guard, which remembers what we have signed, knows which batch we
        // accepted.
        if self.vote_guard.has_prepared_other(&proposal.body) {
            return Err(MessageError::Conflict);
        }
        Ok(Admission::NeedsCheck)
    }

    /// Accepts a proposal whose batch the caller holds and has found valid. This repeats the checks
    /// of [`Agreement::on_pre_prepare`], so the caller need not have called that first.
    pub fn accept(&mut self, proposal: Verified<Signed<PrePrepare>>) -> Result<(), MessageError> {
        // While the caller was checking the batch, we may have accepted another proposal or left
        // the view.
        if self.on_pre_prepare(&proposal)? == Admission::Accepted {
            return Err(MessageError::Duplicate);
        }
        self.batches.insert(proposal.body.digest);
        self.accept_proposal(proposal);
        Ok(())
    }

    /// Accepts a proposal without checking it. The caller must make sure that the proposal is this
    /// replica's own, is part of the new-view, or has a batch that was validated.
    pub(crate) fn accept_proposal(&mut self, proposal: Verified<Signed<PrePrepare>>) {
        let seq = proposal.body.seq;
        self.views.accept(proposal.clone());
        self.report(Event::Accepted(proposal));
        self.advance_slot(seq);
    }

    /// Counts the prepare of another backup.
    pub fn on_prepare(&mut self, vote: Verified<Signed<Prepare>>) -> Result<(), MessageError> {
        let Prepare { view, seq, digest, by } = vote.body;
        self.require_other(by)?;
        if self.views.awaits(view) {
            self.require_window(seq)?;
            self.views.keep_early_vote(EarlyVote::Prepare(vote));
            return Ok(());
        }
        self.views.require_active(view)?;
        self.require_window(seq)?;

        if let Counted::Conflicting(earlier) =
            self.views.slot_mut(seq).prepares.count(vote.clone())?
        {
            self.report_evidence(vote.conflict(&earlier));
        }
        self.report(Event::Counted(by, vote.body.id(), digest));
        self.advance_slot(seq);
        Ok(())
    }

    /// Counts the commit of another replica.
    pub fn on_commit(&mut self, vote: Verified<Signed<Commit>>) -> Result<(), MessageError> {
        let Commit { view, seq, digest, by } = vote.body;
        self.require_other(by)?;
        if self.views.awaits(view) {
            self.require_window(seq)?;
            self.views.keep_early_vote(EarlyVote::Commit(vote));
            return Ok(());
        }
        self.views.require_active(view)?;
        self.require_window(seq)?;

        if let Counted::Conflicting(earlier) =
            self.views.slot_mut(seq).commits.count(vote.clone())?
        {
            self.report_evidence(vote.conflict(&earlier));
        }
        self.report(Event::Counted(by, vote.body.id(), digest));
        self.advance_slot(seq);
        Ok(())
    }

    /// Takes each step that is now possible for a sequence number: prepare, commit and decide.
    fn advance_slot(&mut self, seq: Seq) {
        if seq <= self.settled {
            return;
        }
        self.try_prepare(seq);
        self.try_commit(seq);
        self.try_decide(seq);
    }

    pub(crate) fn advance_all_slots(&mut self) {
        let numbers: Vec<Seq> = self.views.slots(Seq::GENESIS).map(|(seq, _)| seq).collect();
        for seq in numbers {
            self.advance_slot(seq);
        }
    }

    /// Tells all replicas which proposal this backup has accepted (NC-8).
    fn try_prepare(&mut self, seq: Seq) {
        // The primary sends no prepare, because its pre-prepare is its vote, and it must not count
        // twice.
        if !self.may_vote() || self.views.is_primary() {
            return;
        }
        let Some(slot) = self.views.slot(seq) else { return };
        let Some(digest) = slot.digest() else { return };
        if slot.prepares.vote_of(self.id).is_some() {
            return;
        }

        // A certificate names only the digest. Whoever must execute or propose the batch later
        // fetches it from the voters, so we vote only for a batch that we have.
        if !self.has_batch(digest) {
            return;
        }

        // Before a crash, we may have sent a prepare for this sequence number that never reached
        // the log. A new prepare could contradict it, so the guard refuses numbers where that is
        // possible (OP-4).
        let body = Prepare { view: self.view(), seq, digest, by: self.id };
        if !self.vote_guard.allows(&body) {
            return;
        }
        let vote = self.vote_guard.sign(body);
        self.persist(Record::Prepare(vote.clone()));
        self.send_vote(seq, ReservableVote::Prepare(vote.clone()));
        self.views.slot_mut(seq).prepares.count_own(vote);
    }

    /// Tells all replicas that this one holds a prepared certificate (NC-8).
    ///
    /// A commit is a promise to show that certificate in every later view change, until a
    /// certificate of a higher view or a stable checkpoint replaces it.
    fn try_commit(&mut self, seq: Seq) {
        if !self.may_vote() {
            return;
        }
        let Some(slot) = self.views.slot(seq) else { return };
        let Some(digest) = slot.digest() else { return };
        let has_voted = slot.commits.vote_of(self.id).is_some();
        if has_voted || !slot.is_prepared(self.committee) {
            return;
        }

        // We commit only if we hold the batch, because it is logged with the certificate. Our log
        // might hold the only copy of a decided batch that survives a power failure.
        if !self.has_batch(digest) {
            return;
        }
        let body = Commit { view: self.view(), seq, digest, by: self.id };
        if !self.vote_guard.allows(&body) {
            return;
        }
        let certificate = slot.prepared(self.committee).expect("the slot is prepared");
        assert_eq!(certificate.view(), body.view, "a commit rests on prepares of its own view");
        assert_eq!(certificate.seq(), body.seq, "a commit rests on prepares of its own number");

        // A commit promises that we will show this certificate in later view changes. That promise
        // must survive a crash, so the commit leaves only when this record is on disk (ST-1). The
        // commit needs no record of its own, because it follows from the certificate. After a
        // restart, we send the commits for our logged certificates again.
        let logged = self.certificates.prepared(seq);
        if logged.is_none_or(|logged| logged.view() != body.view) {
            self.persist(Record::Prepared(certificate.clone()));
        }
        self.certificates.add_prepared(certificate);

        let vote = self.vote_guard.sign(body);
        self.report(Event::CommitSigned(body.view, seq));
        self.send_after_sync(Message::Commit(vote.clone()));
        self.views.slot_mut(seq).commits.count_own(vote);
    }

    /// Decides a sequence number once a quorum of commits match.
    ///
    /// This replica need not have committed, or even have seen the proposal, because a quorum of
    /// signed commits proves the decision to anybody.
    fn try_decide(&mut self, seq: Seq) {
        if self.certificates.is_decided(seq) {
            return;
        }
        let Some(slot) = self.views.slot(seq) else { return };
        if let Some(certificate) = slot.committed(self.committee, self.view(), seq) {
            self.decide(certificate);
        }
    }

    /// Learns a decision from a peer. A commit certificate is valid in every view.
    pub fn on_commit_certificate(
        &mut self,
        certificate: Verified<CommitCertificate>,
    ) -> Result<(), MessageError> {
        self.require_window(certificate.seq())?;
        if !self.certificates.is_decided(certificate.seq()) {
            self.decide(certificate);
        }
        Ok(())
    }

    fn decide(&mut self, certificate: Verified<CommitCertificate>) {
        self.report(Event::Decided(certificate.seq(), certificate.digest()));
        self.certificates.add_decided(certificate);
    }
}

/// # Batches
impl Agreement {
    /// Notes that the caller holds a batch now, and casts the votes that have waited for it.
    pub fn on_batch(&mut self, digest: Digest) {
        self.batches.insert(digest);
        let accepted = self.views.accepted(Seq::GENESIS);
        for (seq, _) in Vec::from_iter(accepted.filter(|(_, other)| *other == digest)) {
            self.advance_slot(seq);
        }
    }

    /// Returns the batches that a certificate or an accepted proposal names, even missing ones. The
    /// caller may delete all others.
    ///
    /// # Panics
    /// If an output has not been taken with [`Agreement::poll`] yet.
    pub fn retain_needed_batches(&mut self) -> BTreeSet<Digest> {
        assert!(self.is_drained(), "a record that was not taken yet may need another batch");
        let accepted = self.views.accepted(Seq::GENESIS).map(|(_, digest)| digest);
        let needed = BTreeSet::from_iter(self.certificates.digests().chain(accepted));
        self.batches.retain(|digest| needed.contains(digest));
        needed
    }
}
