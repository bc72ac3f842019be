//! Fetches missing batches and proposals (NC-11).
//!
//! A batch is fetched by its digest, from the replicas that voted for it and then from all others.
//!
//! A proposal is missing if backups voted on it and this replica never received it: a faulty
//! primary may leave backups out. A signed proposal is equally good from any backup that has it.
//! False votes cause little traffic, because only their voters are asked.
//!
//! Votes overtake proposals (TR-1), so on a slow link the primary's copy is usually on its way.
//! Nothing is fetched while that copy is expected.

use super::sources::{Attempts, Download};
use crate::{Replica, To};
use quorate_core::types::{Digest, Instant, ReplicaId, Seq, Span};
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{Fetch, PeerMessage, PrePrepare, Proposed, Reject, Signed, Verified};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum batches fetched at once, as a multiple of the window.
const MAX_BATCHES_PER_NUMBER: u64 = 2;

/// Maximum fetches of a proposal whose number is decided.
const MAX_FETCHES_ONCE_DECIDED: usize = 3;

/// A proposal may arrive this part of the fetch timeout after the first vote for it.
const GRACE_DIVISOR: u64 = 16;

/// An item that this replica lacks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Missing {
    /// The batch with this digest.
    Batch(Digest),
    /// The proposal for this number in the current view.
    Proposal(Seq),
}

/// Where a missing batch can be found.
#[derive(Clone)]
pub(crate) struct Whereabouts {
    pub(crate) seq: Seq,
    /// The replicas that voted for the batch.
    pub(crate) voters: BTreeSet<ReplicaId>,
    /// The primary whose proposal may still arrive.
    pub(crate) primary: Option<ReplicaId>,
}

impl Whereabouts {
    pub(crate) fn unknown(seq: Seq) -> Whereabouts {
        Whereabouts { seq, voters: BTreeSet::new(), primary: None }
    }
}

struct Search {
    whereabouts: Whereabouts,
    attempts: Attempts,
    since: Instant,
}

/// The items that this replica fetches.
#[derive(Default)]
pub(crate) struct Fetches {
    missing: BTreeMap<Missing, Search>,
    /// When the wait for a primary's copy ends, or another reason to examine the items arises.
    due: Option<Instant>,
    /// The peer whose turn it last was to send commit certificates.
    pub(super) decided_from: Option<ReplicaId>,
}

impl Fetches {
    /// Returns the number of missing items.
    pub(crate) fn len(&self) -> usize {
        self.missing.len()
    }

    /// Returns the number of missing batches.
    pub(super) fn batches(&self) -> u64 {
        self.missing.keys().filter(|item| matches!(item, Missing::Batch(_))).count() as u64
    }

    pub(crate) fn contains(&self, item: Missing) -> bool {
        self.missing.contains_key(&item)
    }

    /// Stops fetching an item.
    pub(crate) fn remove(&mut self, item: Missing) {
        self.missing.remove(&item);
    }

    /// Keeps only the items for which `is_needed` returns true.
    pub(crate) fn retain(&mut self, is_needed: impl Fn(Missing) -> bool) {
        self.missing.retain(|item, _| is_needed(*item));
    }

    /// Stops fetching proposals, because this replica leaves their view.
    pub(crate) fn remove_proposals(&mut self) {
        self.retain(|item| matches!(item, Missing::Batch(_)));
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due.filter(|_| !self.missing.is_empty())
    }

    /// Examines all items at this time, or earlier.
    pub(crate) fn examine_at(&mut self, due: Instant) {
        self.due = Some(self.deadline().map_or(due, |earlier| earlier.min(due)));
    }

    /// Returns the number of fetches of a missing item so far.
    pub(super) fn attempts(&self, item: Missing) -> Option<usize> {
        self.missing.get(&item).map(|search| search.attempts.total())
    }

    fn add(&mut self, item: Missing, whereabouts: Whereabouts, since: Instant) {
        self.due = self.deadline();
        self.missing.insert(item, Search { whereabouts, attempts: Attempts::default(), since });
    }
}

impl Replica {
    /// Fetches the missing items that are not on their way, in the order of their numbers.
    pub(crate) fn tick_fetches(&mut self) {
        self.sources.note_examined(self.now.instant);
        self.fetches.due = None;
        let mut items: Vec<_> = self
            .fetches
            .missing
            .iter()
            .map(|(item, search)| (search.whereabouts.seq, *item))
            .collect();
        items.sort_unstable();
        for (_, item) in items {
            self.try_fetch(item);
        }
    }

    /// Frees the place of a download, for the next one.
    pub(crate) fn on_response(&mut self, from: ReplicaId, download: &Download, bytes: usize) {
        self.sources.on_response(from, download, bytes, self.now.instant);
        self.fetches.examine_at(self.now.instant);
    }

    /// Handles a proposal, from its primary or from a voter that was asked for it.
    pub(crate) fn on_proposal_message(
        &mut self,
        from: ReplicaId,
        proposal: Verified<Signed<PrePrepare>>,
        batch: Proposed,
    ) -> Result<(), Reject> {
        let PrePrepare { seq, digest, by, .. } = proposal.body;
        let bytes = batch.size();
        if from == by {
            self.sources.on_proposal(from, seq, bytes, self.now.instant);
            self.fetches.examine_at(self.now.instant);
        }
        // Such a batch has a certificate, so it is useful even if this replica has left the
        // proposal's view.
        let wanted = self.fetches.contains(Missing::Batch(digest)).then(|| batch.clone());
        let mut result = self.on_pre_prepare(proposal, batch);
        if let Some(batch) = wanted.and_then(Proposed::exempt)
            && self.fetches.contains(Missing::Batch(digest))
        {
            result = self.on_batch(batch);
        }
        // A useless response counts as lost. Otherwise it would be fetched again immediately.
        if from != by && self.views.voters_for_missing_proposal(seq).is_empty() {
            self.on_response(from, &Download::Proposal(seq), bytes);
        }
        result
    }

    pub(crate) fn fetch_batch(&mut self, digest: Digest, whereabouts: Whereabouts) {
        let item = Missing::Batch(digest);
        let max = MAX_BATCHES_PER_NUMBER.saturating_mul(self.epoch.parameters.window);
        if self.entries.has_batch(digest)
            || self.fetches.contains(item)
            || self.fetches.batches() >= max
        {
            return;
        }
        self.fetches.add(item, whereabouts, self.now.instant);
        self.peers.hasten_status(self.now.instant, self.settings.status_interval);
        self.try_fetch(item);
    }

    /// Schedules the fetch of a proposal after a vote, if this replica lacks it.
    pub(crate) fn note_missing_proposal(&mut self, seq: Seq) {
        let item = Missing::Proposal(seq);
        if self.views.is_primary() || self.views.voters_for_missing_proposal(seq).is_empty() {
            return;
        }
        if !self.fetches.contains(item) {
            let primary = Some(self.views.primary());
            let whereabouts = Whereabouts { primary, ..Whereabouts::unknown(seq) };
            self.fetches.add(item, whereabouts, self.now.instant);
        }
        self.try_fetch(item);
    }

    fn try_fetch(&mut self, item: Missing) {
        let Some(search) = self.fetches.missing.get(&item) else { return };
        let seq = search.whereabouts.seq;
        let now = self.now.instant;
        if let Some(until) = self.expects_copy_until(item, search).filter(|until| *until > now) {
            return self.fetches.examine_at(until);
        }
        let (download, fetch, candidates) = match item {
            Missing::Batch(digest) => {
                (Download::Batch(digest), Fetch::Batch(digest), self.batch_sources(search))
            }
            Missing::Proposal(_) if !self.needs_proposal(search) => {
                return self.fetches.remove(item);
            }
            Missing::Proposal(_) => {
                let fetch = Fetch::Proposal(self.view(), seq);
                (Download::Proposal(seq), fetch, self.proposal_sources(search))
            }
        };
        let mut timeout = self.settings.fetch_timeout;
        if self.views.is_primary() && !self.is_active() {
            // A new primary must reach a correct voter within half of its timeout (VC-10).
            let voters = self.committee.weak_quorum() as u64;
            timeout = timeout.min(Span(self.view_change_timeout().halved().0 / voters));
            self.fetches.examine_at(now.plus(timeout));
        }
        if let Some(peer) = self.sources.ask_after(timeout, &download, candidates, now) {
            self.fetches.missing.entry(item).and_modify(|search| search.attempts.add(peer));
            self.out.send(To::Peer(peer), PeerMessage::Fetch(fetch));
        }
    }

    /// Returns until when this replica waits for the primary's copy of an item.
    fn expects_copy_until(&self, item: Missing, search: &Search) -> Option<Instant> {
        let Whereabouts { seq, primary, .. } = search.whereabouts;
        let limit = search.since.plus(self.settings.max_view_change_timeout);
        let expected = self.sources.expects_proposal_until(primary?, seq).map(|at| at.min(limit));
        let grace = Span(self.settings.fetch_timeout.0 / GRACE_DIVISOR);
        expected.max(matches!(item, Missing::Proposal(_)).then(|| search.since.plus(grace)))
    }

    /// Returns the peers to ask for a batch now, each with its rank.
    fn batch_sources(&self, search: &Search) -> Vec<(ReplicaId, usize)> {
        let Whereabouts { seq, voters, .. } = &search.whereabouts;
        let is_skipped = self.transfer.as_ref().is_some_and(|transfer| transfer.target() >= *seq);
        let is_coming =
            self.sources.awaits(self.now.instant, |download| *download == Download::Proposal(*seq));
        let is_silent =
            |peer| !self.peers.is_heard(peer, self.now.instant, self.settings.fetch_timeout);
        let rank = |peer| {
            4 * search.attempts.of(peer)
                + 2 * usize::from(!voters.contains(&peer))
                + usize::from(is_silent(peer))
        };
        self.others().filter(|_| !is_skipped && !is_coming).map(|peer| (peer, rank(peer))).collect()
    }

    /// Returns the peers to ask for a proposal now, each with its rank.
    fn proposal_sources(&self, search: &Search) -> Vec<(ReplicaId, usize)> {
        let seq = search.whereabouts.seq;
        // A correct primary does not propose so far ahead yet.
        let is_early = seq.since(self.executed()) > self.pipeline().saturating_mul(2);
        let lacks_batch = self.entries.is_decided(seq) && self.entries.executable(seq).is_none();
        let voters = self.views.voters_for_missing_proposal(seq).into_iter();
        let is_useful = !is_early && !lacks_batch && self.has_room_for_proposal(seq);
        let voters = voters.filter(|_| is_useful);
        voters.map(|voter| (voter, search.attempts.of(voter))).collect()
    }

    /// Whether to go on fetching a proposal.
    ///
    /// For a decided number, the proposal only lets this replica vote. That is worth a few fetches
    /// of a small batch, and only while peers may still be deciding that number.
    fn needs_proposal(&self, search: &Search) -> bool {
        let seq = search.whereabouts.seq;
        let is_worth_a_vote = |digest| {
            self.may_vote()
                && seq.plus(self.pipeline()) > self.executed()
                && search.attempts.total() < MAX_FETCHES_ONCE_DECIDED
                && self.entries.batch(digest).is_none_or(|batch| batch.size() <= SMALL_BYTES)
        };
        !self.views.voters_for_missing_proposal(seq).is_empty()
            && self.entries.decided(seq).is_none_or(|decision| is_worth_a_vote(decision.digest()))
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Fetches {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Fetches {
                counted: missing;
                fixed: due, decided_from;
            });
            audit.at_most("missing batches and proposals", missing.len(), 3 * audit.scale.window);
            missing.audit(audit);
        }
    }

    impl Audited for Search {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Search {
                audited: whereabouts, attempts;
                fixed: since;
            });
        }
    }

    impl Audited for Whereabouts {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Whereabouts {
                counted: voters;
                fixed: seq, primary;
            });
            audit.one_per_replica("possible sources", voters.len());
        }
    }
}
