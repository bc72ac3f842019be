//! View-changes and new-views that differ from valid ones in a single flaw.
//!
//! `faulty.rs` forges the certificates, and the lists of view-changes in a new-view.

use super::adversary::Adversary;
use super::faulty::extend_each;
use super::scope::{A, B};
use crate::tests::{prepared_of, stable_of};
use crate::{Checkpoint, Endorsement, NULL, NewView, PrePrepare, Prepare, PreparedCertificate};
use crate::{Signed, ViewChange};
use quorate_core::types::{Digest, ReplicaId, Seq, View};

impl Adversary {
    /// Variants of a view-change, all with the faulty replica's signature. So if the view-change
    /// is that of a correct replica, even its signature is a forgery.
    pub(super) fn forged_view_changes(&self, genuine: &ViewChange) -> Vec<Signed<ViewChange>> {
        let mut variants = Vec::new();
        let mut vary = |change: &dyn Fn(&mut ViewChange)| {
            let mut body = genuine.clone();
            change(&mut body);
            variants.push(self.sign(body));
        };
        vary(&|body| body.prepared.0.clear());
        vary(&|body| body.prepared.0.reverse());
        vary(&|body| body.prepared.0.extend(genuine.prepared.last().cloned()));
        for seq in self.scope.numbers() {
            vary(&|body| {
                let attest = |by| self.sign(Checkpoint { seq, digest: NULL, by }).signature;
                let signers =
                    (0..3).map(ReplicaId).map(|by| Endorsement { by, signature: attest(by) });
                body.stable = Some(stable_of(seq, NULL, signers.collect()));
                body.prepared.0.retain(|certificate| certificate.seq() > seq);
            });
            vary(&|body| {
                body.prepared.0.retain(|certificate| certificate.seq() < seq);
                body.prepared.0.push(self.counterfeit(View(body.view.0 - 1), seq, B));
            });
        }
        variants
    }

    /// A prepared certificate that is in order, except that the faulty key has made all signatures.
    fn counterfeit(&self, view: View, seq: Seq, digest: Digest) -> PreparedCertificate {
        let primary = self.epoch.committee.primary(view);
        let backups = self.epoch.committee.replicas().filter(|id| *id != primary).take(2);
        let prepare = |by| self.sign(Prepare { view, seq, digest, by }).signature;
        let prepares = backups.map(|by| Endorsement { by, signature: prepare(by) });
        prepared_of(self.sign(PrePrepare { view, seq, digest, by: primary }), prepares.collect())
    }

    pub(super) fn forged_new_views(&self, genuine: &NewView) -> Vec<Signed<NewView>> {
        let NewView { view, by, .. } = *genuine;
        let mut variants = Vec::new();

        // One view-change is altered, and the proposals follow from the altered list. It has either
        // the faulty replica's signature, or the one that its author made for the original.
        for (position, original) in genuine.view_changes.iter().enumerate() {
            for forged in self.forged_view_changes(&original.body) {
                if forged.body == original.body {
                    continue;
                }
                for signature in [forged.signature, original.signature] {
                    let mut view_changes = genuine.view_changes.to_vec();
                    view_changes[position] = Signed { body: forged.body.clone(), signature };
                    variants.push(self.new_view_with(view, view_changes));
                }
            }
        }

        // The view-changes are genuine, and the proposals are not.
        let mut vary = |change: &dyn Fn(&mut Vec<Signed<PrePrepare>>)| {
            let mut body = genuine.clone();
            change(&mut body.pre_prepares.0);
            variants.push(self.sign(body));
        };
        let last = genuine.pre_prepares.last().map_or(self.epoch.start, |signed| signed.body.seq);
        vary(&|proposals| proposals.truncate(proposals.len().saturating_sub(1)));
        vary(&|proposals| {
            proposals.push(self.sign(PrePrepare { view, seq: last.next(), digest: A, by }))
        });
        for (position, chosen) in genuine.pre_prepares.iter().enumerate() {
            for digest in [A, B, NULL].into_iter().filter(|digest| *digest != chosen.body.digest) {
                let other = self.sign(PrePrepare { digest, ..chosen.body });
                vary(&|proposals| proposals[position] = other.clone());
                vary(&|proposals| proposals[position].signature = other.signature);
            }
        }
        variants
    }
}

/// All lists of these values up to a length, in any order and with repetitions.
pub(super) fn all_lists<T: Clone>(values: &[T], max_length: usize) -> Vec<Vec<T>> {
    let mut all = vec![Vec::new()];
    let mut longest = all.clone();
    for _ in 0..max_length {
        longest = extend_each(&longest, values);
        all.extend(longest.clone());
    }
    all
}
