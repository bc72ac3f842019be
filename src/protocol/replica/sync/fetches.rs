//! Fetches missing batches and proposals (NC-11).
//!
//! A batch is fetched by its digest, from the replicas that voted for it and then from all others.
//!
//! A proposal is missing if backups voted on it and this replica never received it: a faulty
//! primary may leave backups out. A proposal is signed, so any backup that has it can supply it.
//! Votes for a proposal that does not exist cause little traffic, because we ask only the replicas
//! that cast them.
//!
//! Votes have priority over proposals on a connection (TR-1). So on a slow link, a proposal that
//! seems to be missing is usually still on its way from the primary. Nothing is fetched while we
//! expect the primary's copy.

use super::Synchroniser;
use super::sources::{Attempts, Download};
use crate::core::Core;
use crate::{Effects, To};
use quorate_core::types::{Digest, Instant, ReplicaId, Seq, Span};
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{Fetch, PeerMessage};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum batches fetched at once, for each sequence number in the window of numbers on which we
/// vote.
const MAX_BATCHES_PER_NUMBER: u64 = 2;

/// How often we try to fetch a missing proposal if a batch is already decided for its sequence
/// number.
const MAX_FETCHES_ONCE_DECIDED: usize = 3;

/// When we see a vote for a proposal that we lack, the proposal might be about to arrive. So we
/// wait briefly before we fetch it: for the fetch timeout divided by this number.
const GRACE_DIVISOR: u64 = 16;

/// An item that this replica lacks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Missing {
    /// The batch with this digest.
    Batch(Digest),
    /// The proposal for this sequence number in the current view.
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
    /// When to check next whether missing items should be fetched, for example because we stop
    /// waiting for the primary's copy then.
    due: Option<Instant>,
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

    /// Makes sure that the missing items are checked again no later than `due`.
    pub(crate) fn examine_at(&mut self, due: Instant) {
        self.due = Some(self.deadline().map_or(due, |earlier| earlier.min(due)));
    }

    /// Returns the number of fetches of a missing item so far.
    pub(super) fn attempts(&self, item: Missing) -> usize {
        self.missing.get(&item).map_or(0, |search| search.attempts.total())
    }

    fn add(&mut self, item: Missing, whereabouts: Whereabouts, since: Instant) {
        self.due = self.deadline();
        self.missing.insert(item, Search { whereabouts, attempts: Attempts::default(), since });
    }
}

impl Synchroniser {
    /// Fetches the missing items that are not on their way, in the order of their sequence numbers.
    pub(crate) fn tick_fetches(&mut self, core: &Core, out: &mut Effects) {
        self.sources.note_examined(core.now);
        self.fetches.due = None;
        let mut items: Vec<_> = self
            .fetches
            .missing
            .iter()
            .map(|(item, search)| (search.whereabouts.seq, *item))
            .collect();
        items.sort_unstable();
        for (_, item) in items {
            self.try_fetch(item, core, out);
        }
    }

    /// Notes a peer's response to a download, which lets us send that peer another request. Returns
    /// whether we were waiting for this response.
    pub(crate) fn on_response(
        &mut self,
        from: ReplicaId,
        download: &Download,
        bytes: usize,
        core: &Core,
    ) -> bool {
        self.fetches.examine_at(core.now);
        self.sources.on_response(from, download, bytes, core.now)
    }

    /// Notes a proposal that came directly from the primary, and not in answer to a fetch.
    pub(crate) fn on_primary_proposal(
        &mut self,
        primary: ReplicaId,
        seq: Seq,
        bytes: usize,
        now: Instant,
    ) {
        self.sources.on_proposal(primary, seq, bytes, now);
        self.fetches.examine_at(now);
    }

    pub(crate) fn fetch_batch(
        &mut self,
        digest: Digest,
        whereabouts: Whereabouts,
        core: &Core,
        out: &mut Effects,
    ) {
        let item = Missing::Batch(digest);

        // A faulty primary can propose the same batch for two sequence numbers. We record the
        // higher one, because we need the batch until we have got past both.
        if let Some(search) = self.fetches.missing.get_mut(&item) {
            search.whereabouts.seq = search.whereabouts.seq.max(whereabouts.seq);
            return;
        }
        let max = MAX_BATCHES_PER_NUMBER.saturating_mul(core.epoch.parameters.window);
        if core.batches.has(digest) || self.fetches.batches() >= max {
            return;
        }
        self.fetches.add(item, whereabouts, core.now);
        self.peers.hasten_status(core.now, core.settings.status_interval);
        self.try_fetch(item, core, out);
    }

    /// Cancels the fetches for sequence numbers that a newly installed state already covers.
    ///
    /// The peers have deleted those batches, and will never answer. The unanswered fetches would
    /// use up our limit on concurrent fetches, and could keep us, as a new primary, from fetching
    /// the batches for our new-view (VC-10).
    pub(crate) fn on_state_installed(&mut self, core: &Core) {
        self.fetches.missing.retain(|_, search| search.whereabouts.seq > core.executed());
        let is_passed = |download: &Download| match download {
            Download::Batch(digest) => !self.fetches.contains(Missing::Batch(*digest)),
            Download::Proposal(seq) => *seq <= core.executed(),
            Download::Decided(_) | Download::Part(..) => false,
        };
        for peer in core.others() {
            self.sources.on_declined(peer, is_passed, core.now);
        }
        self.fetches.examine_at(core.now);
    }

    /// Schedules the fetch of a proposal after a vote, if this replica lacks it.
    pub(crate) fn note_missing_proposal(&mut self, seq: Seq, core: &Core, out: &mut Effects) {
        let item = Missing::Proposal(seq);
        if core.views().is_primary() || core.voters_for_missing_proposal(seq).is_empty() {
            return;
        }
        if !self.fetches.contains(item) {
            let primary = Some(core.views().primary());
            let whereabouts = Whereabouts { primary, ..Whereabouts::unknown(seq) };
            self.fetches.add(item, whereabouts, core.now);
        }
        self.try_fetch(item, core, out);
    }

    fn try_fetch(&mut self, item: Missing, core: &Core, out: &mut Effects) {
        let Some(search) = self.fetches.missing.get(&item) else { return };
        let seq = search.whereabouts.seq;
        let now = core.now;
        if let Some(until) =
            self.expects_copy_until(item, search, core).filter(|until| *until > now)
        {
            return self.fetches.examine_at(until);
        }
        let (download, fetch, candidates) = match item {
            Missing::Batch(digest) => {
                (Download::Batch(digest), Fetch::Batch(digest), self.batch_sources(search, core))
            }
            Missing::Proposal(_) if !self.needs_proposal(search, core) => {
                return self.fetches.remove(item);
            }
            Missing::Proposal(_) => {
                let fetch = Fetch::Proposal(core.views().current(), seq);
                (Download::Proposal(seq), fetch, self.proposal_sources(search, core))
            }
        };
        let mut timeout = core.settings.fetch_timeout;
        if core.views().is_primary() && !core.views().is_active() {
            // A new primary has half of the configured timeout to fetch a batch (VC-10). We
            // shorten the fetch timeout so that it can try `f + 1` voters in that time, one of
            // which is correct.
            let voters = core.epoch.committee().weak_quorum() as u64;
            timeout = timeout.min(Span(core.settings.view_change_timeout.halved().0 / voters));
            self.fetches.examine_at(now.plus(timeout));
        }
        if let Some(peer) = self.sources.ask_after(timeout, &download, candidates, now) {
            self.fetches.missing.entry(item).and_modify(|search| search.attempts.add(peer));
            out.send(To::Peer(peer), PeerMessage::Fetch(fetch));
        }
    }

    /// Returns the time until which we hold off fetching an item, because the primary's own message
    /// with it may still be on its way.
    fn expects_copy_until(&self, item: Missing, search: &Search, core: &Core) -> Option<Instant> {
        let Whereabouts { seq, primary, .. } = search.whereabouts;

        // We limit this wait, because a faulty primary could send its data very slowly to make us
        // lag. So we stop waiting when the primary's view ends, or after the configured view-change
        // timeout. We don't go by the current timeout, because a hostile party can make that grow.
        let primary = primary.filter(|primary| *primary == core.views().primary());
        let limit = search.since.plus(core.settings.view_change_timeout);
        let expected = self.sources.expects_proposal_until(primary?, seq).map(|at| at.min(limit));
        let grace = Span(core.settings.fetch_timeout.0 / GRACE_DIVISOR);
        expected.max(matches!(item, Missing::Proposal(_)).then(|| search.since.plus(grace)))
    }

    /// Returns the peers that may be asked for a batch now, each with a rank; the lowest rank is
    /// asked first. We prefer peers that we have asked less often, then voters, and then peers that
    /// we have heard from recently.
    fn batch_sources(&self, search: &Search, core: &Core) -> Vec<(ReplicaId, usize)> {
        let Whereabouts { seq, voters, .. } = &search.whereabouts;
        let is_coming =
            self.sources.awaits(core.now, |download| *download == Download::Proposal(*seq));
        let is_silent = |peer| !self.peers.is_heard(peer, core.now, core.settings.fetch_timeout);
        let rank = |peer| {
            4 * search.attempts.of(peer)
                + 2 * usize::from(!voters.contains(&peer))
                + usize::from(is_silent(peer))
        };
        core.others()
            .filter(|peer| !is_coming && self.is_worth_asking(*peer, *seq))
            .map(|peer| (peer, rank(peer)))
            .collect()
    }

    /// Returns the peers that may be asked for a proposal now, each with a rank: the number of
    /// times that we have asked it already. The lowest rank is asked first.
    fn proposal_sources(&self, search: &Search, core: &Core) -> Vec<(ReplicaId, usize)> {
        let seq = search.whereabouts.seq;
        // We do not fetch a proposal that is far ahead of our execution, because a correct primary
        // would not have sent it yet.
        let is_early = seq.since(core.executed()) > core.pipeline().saturating_mul(2);
        let lacks_batch = core.certificates().is_decided(seq) && core.executable(seq).is_none();
        let voters = core.voters_for_missing_proposal(seq).into_iter();
        let is_useful = !is_early && !lacks_batch && core.has_room_for_proposal(seq);
        let voters = voters.filter(|_| is_useful);
        voters.map(|voter| (voter, search.attempts.of(voter))).collect()
    }

    /// Whether to go on fetching a proposal.
    ///
    /// Once a batch is decided, we can execute it without its proposal, which we then need only in
    /// order to vote. Our vote may still help peers that have not decided yet. So we make a few
    /// attempts, but only if the batch is small and recent.
    fn needs_proposal(&self, search: &Search, core: &Core) -> bool {
        let seq = search.whereabouts.seq;
        let is_worth_a_vote = |digest| {
            core.may_vote()
                && seq.plus(core.pipeline()) > core.executed()
                && search.attempts.total() < MAX_FETCHES_ONCE_DECIDED
                && core.batches.get(digest).is_none_or(|batch| batch.size() <= SMALL_BYTES)
        };
        !core.voters_for_missing_proposal(seq).is_empty()
            && core
                .certificates()
                .decided(seq)
                .is_none_or(|decision| is_worth_a_vote(decision.digest()))
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Fetches {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Fetches {
                counted: missing;
                fixed: due;
            });
            inspection.at_most(
                "missing batches and proposals",
                missing.len(),
                3 * inspection.scale.window,
            );
            missing.check_invariants(inspection);
        }
    }

    impl Invariants for Search {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Search {
                nested: whereabouts, attempts;
                fixed: since;
            });
        }
    }

    impl Invariants for Whereabouts {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Whereabouts {
                counted: voters;
                fixed: seq, primary;
            });
            inspection.only_members("possible sources", voters);
        }
    }
}
