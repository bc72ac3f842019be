//! Picks the view-changes for a new-view, and gets the batches that they carry over, so that the new
//! view makes progress (VC-10).

use crate::Replica;
use crate::observation::observe;
use crate::sync::fetches::Whereabouts;
use quorate_core::types::{Digest, ReplicaId, Seq};
use quorate_core::wire;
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
        let candidates = self.agreement.new_view_candidates();
        let candidates = candidates.map(|signed| (signed.body.by, signed.clone())).collect();
        if let Some(picked) = self.choose_view_changes(candidates) {
            let authors = Vec::from_iter(picked.iter().map(|signed| signed.body.by));
            let has_sent = self.agreement.send_new_view(&authors);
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
        let quorum = self.epoch.committee().quorum();
        while candidates.len() >= quorum {
            let picked = self.pick_small_quorum(&candidates)?;
            let missing = missing_batches(self.epoch.start(), &picked, |seq, digest| {
                seq > self.executed() && !self.batches.has(digest)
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
                .find(|view_change| view_change.by != self.id && names_missing_batch(view_change))?
                .by;
            candidates.remove(&suspect);
        }
        None
    }

    /// Picks a quorum of view-changes that keeps the new-view small. Certificates that only a few
    /// replicas report can make the new-view much larger. If the best quorum so far has that
    /// problem, and there is still time to wait for other view-changes, this returns `None`.
    ///
    /// Correct replicas have certificates for nearly the same proposals, and a new-view is packed
    /// so that the signatures they share are sent only once (TR-6). But a faulty replica can be the
    /// first to send a view-change, and fill it with a whole window of old certificates that nobody
    /// else reports. Including that view-change would make the new-view very slow to send on a slow
    /// link, and every correct primary would be replaced before its new-view arrived.
    fn pick_small_quorum(&self, candidates: &Candidates) -> Option<Vec<Candidate>> {
        let committee = self.epoch.committee();
        let own = candidates.get(&self.id)?;
        let rare = RareProposals::among(candidates, committee.weak_quorum());

        let mut picked =
            Vec::from_iter(candidates.values().filter(|other| other.body.by != self.id));
        picked.sort_by_cached_key(|candidate| rare.bytes_in(&[candidate]));
        picked.truncate(committee.quorum() - 1);

        let is_much_larger = observe!(self).long_broadcast(rare.bytes_in(&picked)).is_some();
        if is_much_larger && self.may_wait_for_view_changes() {
            return None;
        }
        picked.push(own);
        picked.sort_by_key(|candidate| candidate.body.by);
        Some(picked.into_iter().cloned().collect())
    }

    /// Whether a further view-change may come, and this new primary still has time to wait for it.
    fn may_wait_for_view_changes(&self) -> bool {
        let view_changes = self.agreement.views().view_changes();
        let current = view_changes.filter(|signed| signed.body.view >= self.view());
        let authors = BTreeSet::from_iter(current.map(|signed| signed.body.by));
        let may_come = |id| !authors.contains(&id) && !self.sync.peers.is_disconnected(id);

        // We wait in the hope of replacing a large view-change by a smaller one. But the large one
        // may be from a correct replica that lags, and the silent replicas may be faulty. We must
        // then send the large new-view after all. The backups wait four view-change timeouts for a
        // new-view, and sending a large one takes most of that time. So we can afford to wait for
        // only one and a half timeouts.
        let timeout = self.watchdog.timeouts.view_change();
        let waited = self.now.instant.since(self.watchdog.timed_from());
        waited < timeout.plus(timeout.halved()) && self.epoch.committee().replicas().any(may_come)
    }

    /// Whether this new primary still has time to wait for missing batches. The first call in a
    /// view starts that time.
    fn may_wait_for_batches(&mut self) -> bool {
        let now = self.now.instant;
        let patience = self.watchdog.timeouts.view_change().halved();
        let missing_since = *self.proposals.missing_batches_since.get_or_insert(now);
        now.since(missing_since) < patience
    }

    /// Marks the requests of the batches that a new-view carries over as proposed, and fetches the
    /// batches that are missing.
    pub(super) fn fetch_chosen_batches(&mut self, body: &NewView) {
        for PrePrepare { seq, digest, .. } in body.pre_prepares.iter().map(|signed| &signed.body) {
            self.mark_proposed(*seq, *digest);
            if !self.batches.has(*digest) && *seq > self.stable() {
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

/// The proposals for which fewer than `f + 1` of the view-changes have a certificate. It is
/// possible that only faulty replicas have reported them.
struct RareProposals(BTreeSet<PrePrepare>);

impl RareProposals {
    fn among(candidates: &Candidates, weak_quorum: usize) -> RareProposals {
        let mut holders: BTreeMap<PrePrepare, usize> = BTreeMap::new();
        for certificate in candidates.values().flat_map(|candidate| &candidate.body.prepared) {
            *holders.entry(certificate.proposal().body).or_default() += 1;
        }
        holders.retain(|_, count| *count < weak_quorum);
        RareProposals(holders.into_keys().collect())
    }

    /// Returns the total bytes of the certificates for rare proposals in these view-changes.
    fn bytes_in(&self, candidates: &[&Candidate]) -> usize {
        let certificates = candidates.iter().flat_map(|candidate| &candidate.body.prepared);
        let rare = certificates.filter(|certificate| self.0.contains(&certificate.proposal().body));
        rare.map(wire::size).sum()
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
