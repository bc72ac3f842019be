//! Picks the view-changes for a new-view, and gets the batches that they carry over, so that the new
//! view makes progress (VC-10).

use crate::Replica;
use crate::sync::fetches::Whereabouts;
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_message::{NewView, PrePrepare, Signed, Verified, ViewChange, new_view};
use std::collections::{BTreeMap, BTreeSet};

/// A view-change that the new-view may include.
type Candidate = Verified<Signed<ViewChange>>;
type Candidates = BTreeMap<ReplicaId, Candidate>;

impl Replica {
    /// Sends the new-view if this replica is the new primary and can build it (VC-9, VC-10).
    ///
    /// The new primary needs a quorum of view-changes, and every unexecuted batch that they carry
    /// over into the new view.
    pub(crate) fn try_send_new_view(&mut self) {
        let candidates = self.core.agreement.new_view_candidates();
        let candidates = candidates.map(|signed| (signed.body.by, signed.clone())).collect();
        if let Some(picked) = self.choose_view_changes(candidates) {
            let authors = Vec::from_iter(picked.iter().map(|signed| signed.body.by));
            let has_sent = self.core.agreement.send_new_view(&authors);
            assert!(has_sent, "we have just picked a quorum of its candidates");
        }
    }

    /// Picks the quorum of view-changes for the new-view, or none if this replica must wait.
    ///
    /// Any quorum is safe, but not every quorum lets the view make progress: a faulty replica may
    /// show a certificate and withhold its batch, and then no backup could vote for that batch. So
    /// we first fetch the batches that the new-view would carry over. If that takes too long, we
    /// leave out a view-change that names a missing batch, and choose again.
    fn choose_view_changes(&mut self, mut candidates: Candidates) -> Option<Vec<Candidate>> {
        let quorum = self.core.epoch.committee().quorum();
        while candidates.len() >= quorum {
            let picked = self.pick_quorum(&candidates)?;
            let missing = missing_batches(self.core.epoch.start(), &picked, |seq, digest| {
                seq > self.executed() && !self.core.batches.has(digest)
            });
            if missing.is_empty() {
                return Some(picked);
            }
            for (digest, whereabouts) in &missing {
                self.fetch_batch(*digest, whereabouts.clone());
            }
            if self.may_wait_for_batches() {
                return None;
            }

            // We cannot tell who withholds the batch, so we may leave out the view-change of a
            // correct replica. That is safe, because any quorum of view-changes includes every
            // decided batch. If only our own view-change names the batch, or too few are left, we
            // keep waiting.
            let names_missing_batch = |view_change: &ViewChange| {
                let prepared = &view_change.prepared;
                prepared.iter().any(|certificate| missing.contains_key(&certificate.digest()))
            };
            let suspect = candidates
                .values()
                .map(|signed| &signed.body)
                .find(|view_change| {
                    view_change.by != self.core.id && names_missing_batch(view_change)
                })?
                .by;
            candidates.remove(&suspect);
        }
        None
    }

    /// Our own view-change, and those of the lowest ids that complete a quorum.
    fn pick_quorum(&self, candidates: &Candidates) -> Option<Vec<Candidate>> {
        let own = candidates.get(&self.core.id)?;
        let others = candidates.values().filter(|other| other.body.by != self.core.id);
        let mut picked =
            Vec::from_iter(others.take(self.core.epoch.committee().quorum() - 1).cloned());
        picked.push(own.clone());
        picked.sort_by_key(|candidate| candidate.body.by);
        Some(picked)
    }

    /// Whether this new primary still has time to wait for missing batches. The first call in a
    /// view starts that time.
    fn may_wait_for_batches(&mut self) -> bool {
        let now = self.core.now;

        // Our own timeout may have grown while that of a backup has not. If we waited by ours, that
        // backup would complain before we had begun, and a faulty one could then end our view.
        let patience = self.core.settings.view_change_timeout.halved();
        let missing_since = *self.core.proposals.missing_batches_since.get_or_insert(now);
        now.since(missing_since) < patience
    }

    /// Marks the requests of the batches that a new-view carries over as proposed, and fetches the
    /// batches that are missing.
    pub(super) fn fetch_chosen_batches(&mut self, body: &NewView) {
        for PrePrepare { seq, digest, .. } in body.pre_prepares.iter().map(|signed| &signed.body) {
            self.mark_proposed(*seq, *digest);
            if !self.core.batches.has(*digest) && *seq > self.stable() {
                let holders = body
                    .view_changes
                    .iter()
                    .flat_map(|signed| &signed.body.prepared)
                    .filter(|certificate| certificate.digest() == *digest)
                    .flat_map(|certificate| certificate.voters());
                let whereabouts =
                    Whereabouts { voters: holders.collect(), ..Whereabouts::unknown(*seq) };
                self.fetch_batch(*digest, whereabouts);
            }
        }
    }
}

/// Returns the missing batches that these view-changes would carry over into the new view, each
/// with the replicas that prepared it.
fn missing_batches(
    start: Seq,
    view_changes: &[Candidate],
    is_missing: impl Fn(Seq, Digest) -> bool,
) -> BTreeMap<Digest, Whereabouts> {
    let plan = new_view::choose(start, view_changes.iter().map(|signed| &signed.body));
    let chosen: BTreeSet<Digest> = plan
        .chosen
        .into_iter()
        .filter(|(seq, digest)| is_missing(*seq, *digest))
        .map(|(_, digest)| digest)
        .collect();
    let mut missing: BTreeMap<Digest, Whereabouts> = BTreeMap::new();
    for certificate in view_changes.iter().flat_map(|signed| &signed.body.prepared) {
        if chosen.contains(&certificate.digest()) {
            let unknown = || Whereabouts::unknown(certificate.seq());
            let whereabouts = missing.entry(certificate.digest()).or_insert_with(unknown);
            whereabouts.voters.extend(certificate.voters());
        }
    }
    missing
}
