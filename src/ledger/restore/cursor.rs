//! One input of a merge. It verifies the records that another input has supplied already (RS-2).

use super::{Input, RestoreError};
use crate::{LedgerRecord, Replay, ReplayError};
use quorate_core::crypto::Scheme;
use quorate_core::types::{Digest, Seq};
use quorate_message::{CheckpointCertificate, EpochProof, Verifier};
use quorate_state::tree::PartCheck;
use std::sync::Arc;

/// An input with its next record.
pub(super) struct Cursor<'a, E, S> {
    input: Input<'a, E>,
    next: Option<LedgerRecord>,
    /// For the epoch of its records.
    verifier: Verifier<S>,
    /// The digest of the state with which that epoch began.
    first_state: Option<Digest>,
    /// The rest of a state that is known already.
    known_state: Option<(Seq, PartCheck)>,
}

impl<'a, E: From<RestoreError>, S: Scheme + Clone> Cursor<'a, E, S> {
    /// The replay has not begun yet.
    pub(super) fn new(mut input: Input<'a, E>, replay: &Replay<S>) -> Result<Self, E> {
        let (next, first) = (input.records.next().transpose()?, replay.verifier());
        let verifier = Verifier::for_epoch(Arc::clone(first.epoch()), first.scheme().clone());
        Ok(Cursor { input, next, verifier, first_state: None, known_state: None })
    }

    pub(super) fn name(&self) -> &str {
        &self.input.name
    }

    /// The place of the next record among those of all inputs. The end of an epoch is signed in two epochs.
    pub(super) fn position(&self) -> Option<(Seq, Seq, u8)> {
        let epoch_start = self.verifier.epoch().start();
        let (seq, rank) = match self.next.as_ref()? {
            // These belong to the state before them.
            LedgerRecord::Part(..) | LedgerRecord::Prepared(..) => return Some(Default::default()),
            LedgerRecord::Decided(certificate, _) => (certificate.seq(), 1),
            LedgerRecord::State(Some(certificate)) => (certificate.seq(), 2),
            LedgerRecord::State(None) => (epoch_start, 2),
            LedgerRecord::Checkpoint(certificate) => (certificate.seq(), 3),
            LedgerRecord::Epoch(proof) => (proof.certificate.seq(), 4),
        };
        Some((seq, epoch_start, rank))
    }

    /// Takes the next record, and returns what is left to apply. `executed` is the replay's last batch.
    pub(super) fn advance(
        &mut self,
        replay: &Replay<S>,
        executed: Option<(Seq, Digest)>,
    ) -> Result<Option<LedgerRecord>, E> {
        let next = self.input.records.next().transpose()?;
        let Some(record) = std::mem::replace(&mut self.next, next) else { return Ok(None) };
        let record = self.unless_known(record, replay, executed)?;
        if !matches!(self.next, Some(LedgerRecord::Part(..)))
            && self.known_state.take().is_some_and(|(_, parts)| !parts.is_complete())
        {
            return Err(self.invalid(ReplayError::NoState).into());
        }
        Ok(record)
    }

    fn unless_known(
        &mut self,
        record: LedgerRecord,
        replay: &Replay<S>,
        executed: Option<(Seq, Digest)>,
    ) -> Result<Option<LedgerRecord>, RestoreError> {
        match (record, &mut self.known_state, executed) {
            (LedgerRecord::Part(path, part), Some((seq, parts)), _) => {
                let checked =
                    parts.accept(&path, &part).map_err(|why| ReplayError::Part(*seq, why));
                checked.map(|()| None).map_err(|error| self.invalid(error))
            }
            (LedgerRecord::State(certificate), ..) => Ok(self.begin_state(certificate, replay)),
            (LedgerRecord::Decided(certificate, batch), _, Some((seq, known)))
                if seq == certificate.seq() =>
            {
                let digest = certificate.digest();
                let verified = self.verifier.certificate(certificate);
                verified.map_err(|why| self.invalid(ReplayError::Certificate(seq, why)))?;
                replay.verify_batch(seq, digest, batch.as_ref()).map_err(|it| self.invalid(it))?;
                self.require_same(seq, known, digest).map(|()| None)
            }
            (LedgerRecord::Epoch(proof), ..) => self.begin_epoch(proof, replay),
            // A ledger may have a certificate after later batches.
            (LedgerRecord::Checkpoint(it), ..) if it.seq() < replay.certified() => {
                let (seq, verified) = (it.seq(), self.verifier.certificate(it));
                verified
                    .map(|_| None)
                    .map_err(|why| self.invalid(ReplayError::Certificate(seq, why)))
            }
            (record, ..) => Ok(Some(record)),
        }
    }

    fn begin_state(
        &mut self,
        certificate: Option<CheckpointCertificate>,
        replay: &Replay<S>,
    ) -> Option<LedgerRecord> {
        let first = self.first_state.map(|digest| (self.verifier.epoch().start(), digest));
        match certificate.as_ref().map(|it| (it.seq(), it.digest())).or(first) {
            Some((seq, digest)) if seq == replay.reached() && replay.executor().is_ok() => {
                self.known_state = Some((seq, PartCheck::new(digest)));
                certificate.map(LedgerRecord::Checkpoint)
            }
            _ => Some(LedgerRecord::State(certificate)),
        }
    }

    fn begin_epoch(
        &mut self,
        proof: EpochProof,
        replay: &Replay<S>,
    ) -> Result<Option<LedgerRecord>, RestoreError> {
        let (seq, digest) = (proof.certificate.seq(), proof.certificate.digest());
        let next = self.verifier.epoch().number().next();
        let chain = self.verifier.chain(vec![proof.clone()]);
        let epoch =
            chain.map_err(|why| self.invalid(ReplayError::EpochProof(next, why)))?.remove(0);
        self.verifier = Verifier::for_epoch(epoch.epoch, self.verifier.scheme().clone());
        self.first_state = Some(digest);
        let mut known = replay.epoch_proofs().iter().map(|known| &known.certificate);
        match known.rfind(|known| known.seq() == seq) {
            Some(known) => self.require_same(seq, known.digest(), digest).map(|()| None),
            None => Ok(Some(LedgerRecord::Epoch(proof))),
        }
    }

    fn require_same(&self, seq: Seq, known: Digest, found: Digest) -> Result<(), RestoreError> {
        let conflict = || RestoreError::Conflict { input: self.name().into(), seq };
        (known == found).then_some(()).ok_or_else(conflict)
    }

    fn invalid(&self, error: ReplayError) -> RestoreError {
        RestoreError::Invalid { input: self.name().into(), error }
    }
}
