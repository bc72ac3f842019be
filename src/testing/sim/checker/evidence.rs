//! Checks that evidence proves a fault, and survives restarts.

use super::{Checker, Invariant};
use quorate_core::types::{Digest, Epoch, ReplicaId};
use quorate_core::wire;
use quorate_message::{Evidence, Verified};

impl Checker {
    pub(super) fn check_evidence(&mut self, id: ReplicaId, evidence: &Evidence) {
        let accused = evidence.accused();
        let epoch = self.epoch_of(id);
        if self.roster.is_accountable(accused, epoch) {
            let problem = format!("{id:?} holds evidence against correct replica {accused:?}");
            self.fail(Invariant::FalseAccusation, problem);
        }
        if !self.proves_fault(epoch, evidence) {
            let problem = format!("{id:?} holds invalid evidence: {evidence:?}");
            self.fail(Invariant::FalseAccusation, problem);
        }
    }

    /// Whether evidence proves a fault, by itself and the keys of its epoch alone.
    pub(super) fn proves_fault(&self, epoch: Epoch, evidence: &Evidence) -> bool {
        let Some(id) = self.epochs.known.get(&epoch).map(|facts| facts.id) else { return false };
        let place = |by: ReplicaId, view: u64, seq: u64, digest: Digest| (by, view, seq, digest);
        macro_rules! pair {
            ($first:expr, $second:expr, $body:ident => $place:expr) => {{
                let of = |$body: &_| $place;
                let first = of(&$first.body);
                let second = of(&$second.body);
                let key = self.voting_key(epoch, first.0);
                let is_signed = self.is_signed(key, id, $first) && self.is_signed(key, id, $second);
                let is_one_place = (first.0, first.1, first.2) == (second.0, second.1, second.2);
                is_signed && is_one_place && first.3 != second.3
            }};
        }
        use quorate_message::{Checkpoint, Commit, NewView, PrePrepare, Prepare, ViewChange};
        match evidence {
            Evidence::PrePrepare(first, second) => pair!(first, second, body => {
                let body: &PrePrepare = body;
                place(body.by, body.view.0, body.seq.0, body.digest)
            }),
            Evidence::Prepare(first, second) => pair!(first, second, body => {
                let body: &Prepare = body;
                place(body.by, body.view.0, body.seq.0, body.digest)
            }),
            Evidence::Commit(first, second) => pair!(first, second, body => {
                let body: &Commit = body;
                place(body.by, body.view.0, body.seq.0, body.digest)
            }),
            Evidence::Checkpoint(first, second) => pair!(first, second, body => {
                let body: &Checkpoint = body;
                place(body.by, 0, body.seq.0, body.digest)
            }),
            Evidence::ViewChange(first, second) => pair!(first, second, body => {
                let body: &ViewChange = body;
                place(body.by, body.view.0, 0, Digest::of(&wire::encode(body)))
            }),
            Evidence::NewView(first, second) => pair!(first, second, body => {
                let body: &NewView = body;
                place(body.by, body.view.0, 0, Digest::of(&wire::encode(body)))
            }),
        }
    }

    /// Checks that a start keeps the evidence that the replica sent earlier, unless a compaction
    /// may omit it.
    pub(super) fn check_restored_evidence(&mut self, id: ReplicaId, held: &[Verified<Evidence>]) {
        let shown = self.durability.shown_evidence.get(&id).into_iter().flatten();
        let mut small = shown.filter(|evidence| {
            wire::size(*evidence) <= quorate_replica::MAX_REPEATED_EVIDENCE_BYTES
        });
        let is_held = |shown: &Evidence| held.iter().any(|held| **held == *shown);
        if let Some(lost) = small.find(|evidence| !is_held(evidence)) {
            let problem = format!("{id:?} lost evidence that it had sent: {lost:?}");
            self.fail(Invariant::Durability, problem);
        }
    }
}
