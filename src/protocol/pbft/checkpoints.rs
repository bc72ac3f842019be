//! The votes on checkpoints, the window, and garbage collection (CP-1, CP-2).

use crate::tally::{Counted, Tally};
use crate::{Agreement, Event, Message, Record};
use crate::{Checkpoint, CheckpointCertificate, MessageError, Signed, Verified};
use quorate_core::types::{Digest, Seq};
use std::collections::BTreeMap;

#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) struct Checkpoints {
    /// The sequence number of the stable checkpoint.
    stable: Seq,
    /// The certificate of the stable checkpoint.
    ///
    /// The checkpoint at which an epoch begins is stable by definition. It has no certificate at
    /// first, because signatures of the previous epoch do not count. The new members sign it again,
    /// so that they can prove the state to others (EP-7).
    certificate: Option<Verified<CheckpointCertificate>>,
    /// Our vote for the checkpoint at which the epoch began, until that checkpoint has a
    /// certificate.
    vote_for_start: Option<Verified<Signed<Checkpoint>>>,
    /// The votes on checkpoints within the window.
    votes: BTreeMap<Seq, Tally<Checkpoint>>,
    window: u64,
    /// The last sequence number of the epoch, once that is known.
    end: Option<Seq>,
}

impl Checkpoints {
    pub(crate) fn new(start: Seq, window: u64) -> Checkpoints {
        Checkpoints {
            stable: start,
            certificate: None,
            vote_for_start: None,
            votes: BTreeMap::new(),
            window,
            end: None,
        }
    }

    pub(crate) fn set_end(&mut self, end: Option<Seq>) {
        self.end = end;
    }

    /// Whether this replica still needs a checkpoint certificate for this sequence number. It needs
    /// certificates for all checkpoints above the stable one. It also needs one for the epoch's
    /// first checkpoint, which is stable before it has a certificate.
    pub(crate) fn is_open(&self, seq: Seq) -> bool {
        seq > self.stable || (seq == self.stable && self.certificate.is_none())
    }

    pub(crate) fn add_own_vote(&mut self, vote: Verified<Signed<Checkpoint>>) {
        let seq = vote.body.seq;
        if !self.is_open(seq) {
            return;
        }
        if seq == self.stable {
            self.vote_for_start = Some(vote.clone());
        }
        // A compacted log may repeat the vote.
        let _ = self.votes.entry(seq).or_default().count(vote);
    }

    pub(crate) fn vote_for_start(&self) -> Option<&Verified<Signed<Checkpoint>>> {
        self.vote_for_start.as_ref()
    }

    pub(crate) fn advance(&mut self, certificate: Verified<CheckpointCertificate>) {
        let seq = certificate.seq();
        assert!(seq >= self.stable, "the stable checkpoint never decreases");
        self.stable = seq;
        self.certificate = Some(certificate);
        self.vote_for_start = None;
        self.votes.retain(|number, _| *number > seq);
    }
}

/// # Checkpoints
impl Agreement {
    /// Signs the digest of this replica's state, unless it has done so or may not vote (CP-1).
    ///
    /// The caller must be able to reproduce the state from its disk. This vote helps to make the
    /// checkpoint stable, and replicas then delete the certificates that led to the state. If the
    /// state existed only in memory, a power failure of all replicas could then lose it for good.
    pub fn vote_for_checkpoint(&mut self, seq: Seq, digest: Digest) {
        let tally = self.checkpoints.votes.get(&seq);
        let has_voted = tally.is_some_and(|tally| tally.vote_of(self.id).is_some());
        let is_owed = !has_voted && seq != Seq::GENESIS && self.checkpoints.is_open(seq);
        let body = Checkpoint { seq, digest, by: self.id };
        if !is_owed || !self.may_vote() || !self.vote_guard.allows(&body) {
            return;
        }
        let vote = self.vote_guard.sign(body);
        self.persist(Record::Checkpoint(vote.clone()));
        self.send_after_sync(Message::Checkpoint(vote.clone()));
        self.checkpoints.add_own_vote(vote);
        self.try_certify(seq);
    }

    /// Counts the checkpoint vote of a peer.
    pub fn on_checkpoint(
        &mut self,
        vote: Verified<Signed<Checkpoint>>,
    ) -> Result<(), MessageError> {
        let Checkpoint { seq, by, .. } = vote.body;
        self.require_other(by)?;
        if !self.checkpoints.is_open(seq) {
            return Err(MessageError::BelowWindow);
        }
        if seq > self.window_end() {
            return Err(MessageError::AboveWindow);
        }
        let tally = self.checkpoints.votes.entry(seq).or_default();
        if let Counted::Conflicting(earlier) = tally.count(vote.clone())? {
            self.report_evidence(vote.conflict(&earlier));
        }
        self.try_certify(seq);
        Ok(())
    }

    /// Makes a checkpoint certificate once a quorum of votes match.
    fn try_certify(&mut self, seq: Seq) {
        let Some(tally) = self.checkpoints.votes.get(&seq) else { return };
        let certificate = tally.digests().find_map(|digest| {
            CheckpointCertificate::new(self.committee, seq, digest, tally.matching(digest))
        });
        if let Some(certificate) = certificate {
            self.report(Event::Certified(certificate));
        }
    }

    /// Stores the certificate for the checkpoint at which the epoch began, which is stable even
    /// before it is certified (EP-7). Returns false, and does nothing, if the certificate is for
    /// another checkpoint or we already have one.
    pub fn certify_start(&mut self, certificate: &Verified<CheckpointCertificate>) -> bool {
        let is_first = certificate.seq() == self.stable() && self.stable_certificate().is_none();
        if is_first {
            self.persist(Record::Stable(certificate.clone()));
            self.checkpoints.advance(certificate.clone());
        }
        is_first
    }

    /// Moves the window to a later checkpoint, and forgets everything up to it (CP-2).
    ///
    /// The caller must be able to reproduce the certified state from its disk, because we delete
    /// the certificates that led to it. `end` is the last sequence number of the epoch, if the
    /// caller already knows it from that state or a later one. We vote on no number beyond `end`.
    ///
    /// The call ignores a checkpoint that is not above the stable one. It also ignores the epoch's
    /// last checkpoint, at which the caller begins a new agreement instead.
    pub fn make_stable(&mut self, certificate: Verified<CheckpointCertificate>, end: Option<Seq>) {
        if certificate.seq() <= self.stable() || Some(certificate.seq()) == end {
            return;
        }
        self.persist(Record::Stable(certificate.clone()));
        self.checkpoints.advance(certificate);
        self.checkpoints.set_end(end);
        self.forget_stable_numbers();

        // The new-view might carry over batches whose sequence numbers were above our old window.
        // Now that the window has moved, we can accept them.
        self.accept_chosen();
    }

    pub(crate) fn forget_stable_numbers(&mut self) {
        let stable = self.stable();
        self.certificates.remove_through(stable);
        self.views.remove_through(stable);

        // The slots up to the stable checkpoint are gone, so we can never vote on those numbers
        // again, and the guard may forget our votes on them.
        self.vote_guard.forget_settled(stable, self.view());
    }

    /// The sequence number of the stable checkpoint.
    pub fn stable(&self) -> Seq {
        self.checkpoints.stable
    }

    /// The certificate of the stable checkpoint. The start of an epoch has none at first.
    pub fn stable_certificate(&self) -> Option<&Verified<CheckpointCertificate>> {
        self.checkpoints.certificate.as_ref()
    }

    /// The last sequence number on which this replica votes: `window` numbers above its stable
    /// checkpoint, but not beyond the end of the epoch.
    pub fn window_end(&self) -> Seq {
        let Checkpoints { stable, window, end, .. } = self.checkpoints;
        stable.plus(window).min(end.unwrap_or(Seq(u64::MAX)))
    }

    /// Rejects a sequence number that is outside the window.
    pub fn require_window(&self, seq: Seq) -> Result<(), MessageError> {
        if seq <= self.stable() {
            return Err(MessageError::BelowWindow);
        }
        if seq > self.window_end() {
            return Err(MessageError::AboveWindow);
        }
        Ok(())
    }

    /// This replica's votes for checkpoints that are not yet stable and certified, so that the
    /// caller can send them again.
    pub fn own_checkpoint_votes(&self) -> impl Iterator<Item = &Signed<Checkpoint>> {
        let tallies = self.checkpoints.votes.values();
        tallies.filter_map(|tally| tally.vote_of(self.id)).map(|vote| &**vote)
    }

    /// All counted votes on checkpoints, in ascending order of their sequence numbers.
    pub fn checkpoint_votes(&self) -> impl Iterator<Item = &Checkpoint> {
        self.checkpoints.votes.values().flat_map(Tally::bodies)
    }

    /// The number of all votes on checkpoints, for metrics.
    pub fn count_checkpoint_votes(&self) -> usize {
        self.checkpoints.votes.values().map(Tally::held).sum()
    }
}

#[cfg(any(test, feature = "testing"))]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Checkpoints {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Checkpoints {
                counted: votes;
                single: certificate, vote_for_start;
                fixed: stable, window, end;
            });
            for (seq, tally) in votes {
                // The start of an epoch is stable before its new members have signed it (EP-7).
                let is_open = seq > stable || (seq == stable && self.certificate.is_none());
                inspection
                    .holds("only checkpoints without a stable certificate have votes", is_open);
                let are_in_place = tally.ids().all(|vote| vote.seq == *seq);
                inspection.holds("each checkpoint vote is kept at its number", are_in_place);
            }
            inspection.at_most("checkpoints with votes", votes.len(), inspection.scale.checkpoints);
            votes.check_invariants(inspection);
        }
    }
}
