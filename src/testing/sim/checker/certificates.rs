//! Checks that certificates and new-views have enough valid votes.
//!
//! The members of a certificate must be distinct replicas. Each correct one must have signed the
//! vote.

use super::ledger::{self, Claim, VoteKind};
use super::{Checker, Invariant};
use quorate_core::types::{Digest, Epoch, ReplicaId};
use quorate_core::wire;
use quorate_message::batch::NULL;
use quorate_message::{NewView, PreparedCertificate, Signed, ViewChange};
use quorate_replica::Record;
use std::collections::{BTreeMap, BTreeSet};

impl Checker {
    /// Whether a quorum of an epoch may have signed, if all byzantine members did.
    pub(super) fn may_be_quorum(&self, epoch: Epoch, signers: &BTreeSet<ReplicaId>) -> bool {
        let signers = self
            .roster
            .faulty
            .difference(signers)
            .filter(|id| self.roster.may_sign_anything(**id, epoch))
            .chain(signers);
        signers.filter(|id| self.is_member(epoch, **id)).count() >= self.quorum(epoch)
    }

    /// Checks a certificate that a replica uses.
    pub(super) fn check_claim(&mut self, id: ReplicaId, claim: &Claim, needed: usize) {
        let outcome = self.validate_claim(claim, needed).map_err(|why| {
            format!("{id:?} accepted an invalid certificate for {:?}: {why}", claim.content)
        });
        self.require(Invariant::Certificates, outcome);
    }

    pub(super) fn validate_claim(&self, claim: &Claim, needed: usize) -> Result<(), String> {
        let distinct: BTreeSet<ReplicaId> = claim.members.iter().copied().collect();
        if distinct.len() != claim.members.len() || distinct.len() < needed {
            return Err(format!("{} distinct members of {needed}", distinct.len()));
        }
        for by in &claim.members {
            if !self.is_member(claim.content.0, *by) {
                return Err(format!("{by:?} is no member"));
            }
            let may_lie = self.roster.may_sign_anything(*by, claim.content.0);
            if !may_lie && !self.ledger.has_signed(*by, &claim.content) {
                return Err(format!("{by:?} did not sign it"));
            }
        }
        Ok(())
    }

    /// Checks the certificates that a replica writes to its log.
    pub(super) fn check_record(&mut self, id: ReplicaId, record: &Record) {
        self.export_append(id, record);
        let epoch = self.epoch_of(id);
        match record {
            Record::Prepared(certificate, _) => self.check_prepared(id, epoch, certificate),
            Record::Decided(certificate, _) => {
                let claim = ledger::commit_claim(epoch, certificate);
                self.check_claim(id, &claim, self.quorum(epoch));
            }
            Record::Stable(certificate) => {
                let claim = ledger::checkpoint_claim(epoch, certificate);
                self.check_claim(id, &claim, self.quorum(epoch));
            }
            Record::NewView(new_view) => self.check_new_view(id, epoch, &new_view.body),
            Record::PrePrepare(..)
            | Record::Prepare(_)
            | Record::Checkpoint(_)
            | Record::ViewChange(_)
            | Record::Evidence(_)
            | Record::Epoch(..)
            | Record::Reserved(..)
            | Record::Complaint(_) => {}
        }
    }

    fn check_prepared(&mut self, id: ReplicaId, epoch: Epoch, certificate: &PreparedCertificate) {
        let (prepares, proposal) = ledger::prepared_claims(epoch, certificate);
        let primary = self.primary(epoch, certificate.view().0);
        let proposed_by_primary = proposal.members.iter().all(|by| *by == primary);
        let prepared_by_primary = prepares.members.contains(&primary);
        if !proposed_by_primary || prepared_by_primary {
            let problem = format!("{id:?} accepted a prepare of the primary: {certificate:?}");
            self.fail(Invariant::Certificates, problem);
        }
        self.check_claim(id, &proposal, 1);
        self.check_claim(id, &prepares, self.quorum(epoch) - 1);
    }

    /// Checks that a new-view has a quorum of view-changes and proposes the batches that follow
    /// from them.
    pub(super) fn check_new_view(&mut self, id: ReplicaId, epoch: Epoch, new_view: &NewView) {
        let digest = Digest::of(&wire::encode(new_view));
        if !self.contents.checked.insert(digest) {
            return;
        }
        let view_changes: Vec<&ViewChange> =
            new_view.view_changes.iter().map(|signed| &signed.body).collect();
        let distinct: BTreeSet<ReplicaId> =
            view_changes.iter().map(|view_change| view_change.by).collect();
        if distinct.len() < self.quorum(epoch) || distinct.len() != view_changes.len() {
            let problem = format!(
                "{id:?} entered {:?} with view-changes of only {distinct:?}",
                new_view.view
            );
            self.fail(Invariant::Certificates, problem);
        }
        for view_change in &view_changes {
            self.check_view_change(id, epoch, new_view, view_change);
        }
        let expected = self.chosen_batches(epoch, &view_changes);
        let shown: Vec<(u64, Digest)> = new_view
            .pre_prepares
            .iter()
            .map(|signed: &Signed<_>| (signed.body.seq.0, signed.body.digest))
            .collect();
        if shown != expected {
            let problem = format!(
                "{id:?} entered {:?} with batches {shown:?}, expected {expected:?}",
                new_view.view
            );
            self.fail(Invariant::Certificates, problem);
        }
    }

    fn check_view_change(
        &mut self,
        id: ReplicaId,
        epoch: Epoch,
        new_view: &NewView,
        view_change: &ViewChange,
    ) {
        let view = view_change.view.0;
        let digest = ledger::digest_of(view_change);
        let content = (epoch, VoteKind::ViewChange, view, 0, digest);
        self.check_claim(id, &Claim { content, members: vec![view_change.by] }, 1);
        if view_change.view != new_view.view {
            let problem = format!(
                "{id:?} entered {:?} with a view-change for {:?}",
                new_view.view, view_change.view
            );
            self.fail(Invariant::Certificates, problem);
        }
        if let Some(certificate) = &view_change.stable {
            let claim = ledger::checkpoint_claim(epoch, certificate);
            self.check_claim(id, &claim, self.quorum(epoch));
        }
        if let Some(late) =
            view_change.prepared.iter().find(|certificate| certificate.view() >= view_change.view)
        {
            let problem = format!(
                "{id:?} entered {:?} with a view-change that holds a certificate of {:?}",
                new_view.view,
                late.view()
            );
            self.fail(Invariant::Certificates, problem);
        }
        for certificate in &view_change.prepared {
            self.check_prepared(id, epoch, certificate);
        }
    }

    /// Computes the batches that a new-view must propose (VC-9).
    fn chosen_batches(&self, epoch: Epoch, view_changes: &[&ViewChange]) -> Vec<(u64, Digest)> {
        let stable = view_changes
            .iter()
            .filter_map(|view_change| view_change.stable.as_ref())
            .map(|certificate| certificate.seq().0)
            .max()
            .unwrap_or_else(|| self.start_of(epoch));
        let mut best: BTreeMap<u64, (u64, Digest)> = BTreeMap::new();
        for certificate in view_changes.iter().flat_map(|view_change| view_change.prepared.iter()) {
            let is_better =
                best.get(&certificate.seq().0).is_none_or(|(view, _)| certificate.view().0 > *view);
            if certificate.seq().0 > stable && is_better {
                best.insert(certificate.seq().0, (certificate.view().0, certificate.digest()));
            }
        }
        let last = best.keys().next_back().copied().unwrap_or(stable);
        (stable + 1..=last)
            .map(|seq| (seq, best.get(&seq).map_or(NULL, |(_, digest)| *digest)))
            .collect()
    }

    /// Checks that a quorum may have committed to a decided batch.
    pub(super) fn check_commit_quorum(
        &mut self,
        id: ReplicaId,
        view: u64,
        seq: u64,
        digest: Digest,
    ) {
        let epoch = self.epoch_of(id);
        let signers = self.ledger.signers(&(epoch, VoteKind::Commit, view, seq, digest));
        if !self.may_be_quorum(epoch, &signers) {
            let problem =
                format!("{id:?} decided s{seq} in v{view} with commits of only {signers:?}");
            self.fail(Invariant::Certificates, problem);
        }
    }

    /// Checks that a quorum may have signed a stable checkpoint.
    pub(super) fn check_checkpoint_quorum(&mut self, id: ReplicaId, seq: u64, digest: Digest) {
        let epoch = self.epoch_of(id);
        let signers = self.ledger.signers(&(epoch, VoteKind::Checkpoint, 0, seq, digest));
        if !self.may_be_quorum(epoch, &signers) {
            let problem =
                format!("{id:?} made checkpoint s{seq} stable with votes of only {signers:?}");
            self.fail(Invariant::Certificates, problem);
        }
    }

    /// Checks that a quorum may have asked for a view that a replica enters.
    pub(super) fn check_view_change_quorum(&mut self, id: ReplicaId, view: u64) {
        let epoch = self.epoch_of(id);
        let authors = self.ledger.view_change_authors(epoch, view);
        if view > 0 && !self.may_be_quorum(epoch, &authors) {
            let problem = format!("{id:?} entered v{view} with view-changes of only {authors:?}");
            self.fail(Invariant::Certificates, problem);
        }
    }
}
