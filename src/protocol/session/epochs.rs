//! The epochs that a session knows (EP-9).
//!
//! Replicas sign receipts and checkpoints with the keys of their epoch. A session starts with the
//! epochs that its cluster file proves. If a message names an unknown epoch, the session asks the
//! sender for the epoch proofs to it.

use super::outcome::Recipient;
use super::output::Output;
use quorate_core::crypto::Scheme;
use quorate_core::types::{Epoch, Instant, ReplicaId, Span};
use quorate_core::wire::List;
use quorate_message::verify::MAX_EPOCH_PROOFS;
use quorate_message::{
    ActiveEpoch, ClientMessage, DropReason, EpochProof, VerifiedEpochProof, Verifier,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The last query to a replica for epoch proofs.
struct Query {
    sent: Instant,
    after: Epoch,
    is_open: bool,
}

/// All epochs that a session knows.
pub(super) struct Epochs<S> {
    scheme: S,
    first: Arc<ActiveEpoch>,
    /// The later epochs, and their proofs.
    later: Vec<VerifiedEpochProof>,
    asked: BTreeMap<ReplicaId, Query>,
    /// Minimum time between two queries to one replica.
    retry_interval: Span,
}

impl<S: Scheme> Epochs<S> {
    pub(super) fn new(first: Arc<ActiveEpoch>, scheme: S, retry_interval: Span) -> Epochs<S> {
        let later = first.genesis().proven_epochs();
        Epochs { scheme, first, later, asked: BTreeMap::new(), retry_interval }
    }

    /// The latest epoch that the session knows.
    pub(super) fn latest(&self) -> &Arc<ActiveEpoch> {
        self.later.last().map_or(&self.first, |last| &last.epoch)
    }

    /// All known epochs, from the first one.
    pub(super) fn all(&self) -> impl Iterator<Item = &ActiveEpoch> {
        std::iter::once(&*self.first).chain(self.later.iter().map(|later| &*later.epoch))
    }

    /// Whether this replica was asked for epoch proofs, and has not answered.
    pub(super) fn expects_proofs(&self, from: ReplicaId) -> bool {
        self.asked.get(&from).is_some_and(|query| query.is_open)
    }

    /// The epoch proofs from epoch 0 to a known epoch.
    pub(super) fn epoch_proofs_to(&self, epoch: Epoch) -> List<EpochProof> {
        let count = usize::try_from(epoch.0).unwrap_or(usize::MAX);
        self.later.iter().take(count).map(|later| EpochProof::clone(&later.epoch_proof)).collect()
    }

    /// The verifier of an epoch that a replica named. If the epoch is unknown, asks that replica
    /// for epoch proofs.
    pub(super) fn verifier(
        &mut self,
        now: Instant,
        from: ReplicaId,
        epoch: Epoch,
        out: &mut Output,
    ) -> Result<Verifier<&S>, DropReason> {
        if epoch > self.latest().number() {
            self.ask(now, from, out);
            return Err(DropReason::OtherEpoch);
        }
        let known = match epoch.0.checked_sub(1) {
            None => &self.first,
            Some(index) => &self.later[index as usize].epoch,
        };
        Ok(Verifier::for_epoch(Arc::clone(known), &self.scheme))
    }

    fn ask(&mut self, now: Instant, from: ReplicaId, out: &mut Output) {
        let asked = self.asked.get(&from);
        if asked.is_none_or(|query| query.sent.plus(self.retry_interval) <= now) {
            let after = self.latest().number();
            self.asked.insert(from, Query { sent: now, after, is_open: true });
            out.send(Recipient::One(from), ClientMessage::EpochProofs(after));
        }
    }

    /// Adds the epoch proofs that a replica sent. Asks for more if the message was full.
    pub(super) fn on_epoch_proofs(
        &mut self,
        now: Instant,
        from: ReplicaId,
        epoch_proofs: Vec<EpochProof>,
        out: &mut Output,
    ) -> Result<(), DropReason> {
        // One answer to each query: bad epoch proofs cost many signature checks.
        let query = self.asked.get_mut(&from).filter(|query| query.is_open);
        let query = query.ok_or(DropReason::Unrequested)?;
        query.is_open = false;
        let asked_after = query.after;
        if epoch_proofs.len() > MAX_EPOCH_PROOFS {
            return Err(DropReason::TooLarge);
        }
        let is_full = epoch_proofs.len() == MAX_EPOCH_PROOFS;
        let latest = Arc::clone(self.latest());
        // Another replica may have sent the first of these proofs already.
        let is_known = |epoch_proof: &EpochProof| epoch_proof.certificate.seq() <= latest.start();
        let new: Vec<EpochProof> = epoch_proofs.into_iter().skip_while(is_known).collect();
        let is_new = !new.is_empty();
        self.later.extend(Verifier::for_epoch(latest, &self.scheme).chain(new)?);

        // We go on with this replica even if another one was quicker, which may now fall silent.
        if self.latest().number() > asked_after {
            self.asked.remove(&from);
            if is_full {
                self.ask(now, from, out);
            }
        }
        if is_new { Ok(()) } else { Err(DropReason::OldCertificate) }
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl<S> Invariants for Epochs<S> {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Epochs {
                counted: later, asked;
                single: scheme, first;
                fixed: retry_interval;
            });
            inspection.at_most("epoch proofs", later.len(), inspection.scale.epochs);
            inspection.one_per_replica("queries for epoch proofs", asked.len());
        }
    }
}
