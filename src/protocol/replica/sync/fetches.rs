//! Fetches missing batches and proposals from one peer after another (NC-11).
//!
//! A batch is fetched by its digest, from the replicas that voted for it and then from all others.
//!
//! A proposal is missing if backups voted on it and this replica never received it: a faulty
//! primary may leave backups out. A signed proposal is equally good from any backup that has it.
//! This replica never asks the primary, which has sent its proposals already. The proposal is probably on
//! its way, so the first fetch waits as long as proposals usually take after the first vote. It does not wait
//! for the usual agreement time: a faulty primary could increase both in turn.
//!
//! That wait would slow down each batch if the primary always left this replica out. So once a
//! backup delivered a proposal first, the next ones are fetched at once (*eager fetching*). Large
//! batches do not trigger eager fetching: they are slow from any peer.
//!
//! A decided number still needs its proposal for a while: a peer may lack this replica's vote.
//! False votes cause little traffic: only their voters are asked, and the pauses between fetches
//! double.

use crate::{Replica, To};
use quorate_core::types::{Digest, Instant, ReplicaId, Seq, Span};
use quorate_message::{Batch, Fetch, PeerMessage};
use std::collections::BTreeMap;

/// Maximum batches fetched at once, as a multiple of the window.
const MAX_BATCHES_PER_NUMBER: u64 = 2;

/// Maximum times that the pause between two fetches of a proposal doubles.
const MAX_DOUBLINGS: usize = 16;

/// Maximum fetches of a proposal whose number is decided.
const MAX_FETCHES_ONCE_DECIDED: usize = 3;

/// Maximum bytes of a batch that triggers eager fetching, or whose proposal is fetched after its
/// decision.
const MAX_SMALL_BYTES: usize = 64 << 10;

/// Proposals that are fetched eagerly after a backup delivered one first.
const EAGER_FETCHES: u32 = 16;

/// An item that this replica lacks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Missing {
    /// The batch with this digest.
    Batch(Digest),
    /// The proposal for this number in the current view.
    Proposal(Seq),
}

/// The peers that are asked for one item.
struct Sources {
    /// The peers that should have the item, in the order in which they are asked.
    peers: Vec<ReplicaId>,
    /// The number of fetches from each peer.
    asked: BTreeMap<ReplicaId, usize>,
    /// When the item was first missed.
    since: Instant,
    /// When the next peer is asked.
    due: Instant,
}

/// The items that this replica fetches.
#[derive(Default)]
pub(crate) struct Fetches {
    missing: BTreeMap<Missing, Sources>,
    /// Further proposals that are fetched without a grace period.
    eager_fetches: u32,
}

impl Fetches {
    /// Returns the number of missing items.
    pub(crate) fn len(&self) -> usize {
        self.missing.len()
    }

    /// Returns the number of missing batches.
    fn batches(&self) -> u64 {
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
        self.eager_fetches = 0;
    }

    /// Starts or continues eager fetching, depending on who delivered a proposal first.
    pub(crate) fn on_proposal_received(&mut self, is_from_primary: bool, bytes: usize) {
        if is_from_primary {
            self.eager_fetches = self.eager_fetches.saturating_sub(1);
        } else if bytes <= MAX_SMALL_BYTES {
            self.eager_fetches = EAGER_FETCHES;
        }
    }

    /// Returns how long an item has been missing; zero if it has not.
    pub(crate) fn missing_for(&self, item: Missing, now: Instant) -> Span {
        self.missing.get(&item).map_or(Span::ZERO, |sources| now.since(sources.since))
    }

    /// Returns when the next peer is asked.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.missing.values().map(|sources| sources.due).min()
    }

    /// Returns the items whose next fetch is due.
    fn due(&self, now: Instant) -> Vec<Missing> {
        self.missing
            .iter()
            .filter(|(_, sources)| sources.due <= now)
            .map(|(item, _)| *item)
            .collect()
    }

    /// Adds peers that should have an item. If any is new, a peer is asked after `pause` at the latest.
    fn add(
        &mut self,
        item: Missing,
        peers: impl IntoIterator<Item = ReplicaId>,
        now: Instant,
        pause: Span,
    ) {
        let due = now.plus(pause);
        for peer in peers {
            let new = || Sources { peers: Vec::new(), asked: BTreeMap::new(), since: now, due };
            let sources = self.missing.entry(item).or_insert_with(new);
            if !sources.peers.contains(&peer) {
                sources.peers.push(peer);
                sources.due = sources.due.min(due);
            }
        }
    }

    /// Returns the number of fetches of an item so far.
    fn attempts(&self, item: Missing) -> usize {
        self.missing.get(&item).map_or(0, |sources| sources.asked.values().sum())
    }

    /// Asks no peer before `due`.
    fn postpone(&mut self, item: Missing, due: Instant) {
        if let Some(sources) = self.missing.get_mut(&item) {
            sources.due = due;
        }
    }

    /// Chooses the peer that was asked least. The next one follows at `due`.
    fn next_peer(&mut self, item: Missing, due: Instant) -> Option<ReplicaId> {
        let sources = self.missing.get_mut(&item)?;
        sources.due = due;
        let count = |peer: &ReplicaId| sources.asked.get(peer).copied().unwrap_or(0);
        let peer = sources.peers.iter().copied().min_by_key(count)?;
        *sources.asked.entry(peer).or_default() += 1;
        Some(peer)
    }
}

impl Replica {
    /// Asks the next peer for each missing item whose fetch is due.
    pub(crate) fn tick_fetches(&mut self) {
        for item in self.fetches.due(self.now.instant) {
            match item {
                Missing::Batch(digest) => self.ask_for_batch(digest),
                Missing::Proposal(seq) => self.fetch_proposal(seq),
            }
        }
    }

    fn ask_next(&mut self, item: Missing, pause: Span, fetch: Fetch) {
        let due = self.now.instant.plus(pause);
        if let Some(peer) = self.fetches.next_peer(item, due) {
            self.out.send(To::Peer(peer), PeerMessage::Fetch(fetch));
        }
    }

    // Batches.

    /// Fetches a batch by its digest. Asks `peers` first, because they should have it.
    pub(crate) fn fetch_batch(&mut self, digest: Digest, mut peers: Vec<ReplicaId>) {
        let item = Missing::Batch(digest);
        let max = MAX_BATCHES_PER_NUMBER.saturating_mul(self.epoch.parameters.window);
        if self.entries.has_batch(digest)
            || self.fetches.contains(item)
            || self.fetches.batches() >= max
        {
            return;
        }
        peers.retain(|peer| *peer != self.id);
        peers.extend(self.others());
        self.fetches.add(item, peers, self.now.instant, Span::ZERO);
        self.ask_for_batch(digest);
    }

    /// Asks the next peer for a batch.
    ///
    /// The first `f` peers may be faulty. A new primary must get past them early (VC-10).
    fn ask_for_batch(&mut self, digest: Digest) {
        let (faults, mut pause) = (self.committee.faults(), self.settings.fetch_timeout);
        if !self.is_active() && self.fetches.attempts(Missing::Batch(digest)) < faults {
            let quarter = self.watchdog.timeouts.view_change().halved().halved();
            pause = pause.min(Span(quarter.0 / faults as u64));
        }
        self.ask_next(Missing::Batch(digest), pause, Fetch::Batch(digest));
    }

    // Proposals.

    /// Schedules the fetch of a proposal after a vote, if this replica lacks it.
    ///
    /// A new voter is asked within one grace period, and before the voters that were asked already.
    /// So a faulty replica that votes first delays the proposal by one grace period at most.
    pub(crate) fn note_missing_proposal(&mut self, seq: Seq) {
        if self.views.is_primary() {
            return;
        }
        let item = Missing::Proposal(seq);
        let voters = self.views.voters_for_missing_proposal(seq);
        let is_eager = self.fetches.eager_fetches > 0 && !self.fetches.contains(item);
        let grace = if is_eager { Span(0) } else { self.watchdog.timeouts.grace_period() };
        self.fetches.add(item, voters, self.now.instant, grace);
        if is_eager {
            self.fetch_proposal(seq);
        }
    }

    /// Asks the next voter for a proposal, unless it is no longer needed.
    fn fetch_proposal(&mut self, seq: Seq) {
        let item = Missing::Proposal(seq);
        let attempts = self.fetches.attempts(item);
        if self.views.voters_for_missing_proposal(seq).is_empty()
            || !self.needs_proposal(seq, attempts)
        {
            self.fetches.remove(item);
            return;
        }
        let max_pause = self.watchdog.timeouts.view_change();
        if seq.since(self.executed()) > self.pipeline().saturating_mul(2) {
            // A correct primary does not propose so far ahead yet.
            self.fetches.postpone(item, self.now.instant.plus(max_pause));
            return;
        }
        let doublings = (attempts + 1).min(MAX_DOUBLINGS);
        let pause = self.watchdog.timeouts.grace_period().times(1 << doublings).min(max_pause);
        self.ask_next(item, pause, Fetch::Proposal(self.view(), seq));
    }

    /// Whether to fetch a proposal once more.
    ///
    /// For a decided number, the proposal only lets this replica vote. That is worth a few fetches
    /// of a small batch, and only while peers may still be deciding that number.
    fn needs_proposal(&self, seq: Seq, fetches: usize) -> bool {
        let Some(certificate) = self.entries.decided(seq) else { return true };
        let bytes = self.entries.batch(certificate.digest()).map_or(0, Batch::size);
        let is_recent = seq.plus(self.pipeline()) > self.executed();
        self.may_vote()
            && is_recent
            && fetches < MAX_FETCHES_ONCE_DECIDED
            && bytes <= MAX_SMALL_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ITEM: Missing = Missing::Proposal(Seq(8));

    #[test]
    fn new_source_is_asked_before_earlier_ones_again() {
        let mut fetches = Fetches::default();
        let mut asked = Vec::new();
        for peers in [&[3][..], &[1, 3], &[1, 2, 3], &[1, 2, 3]] {
            fetches.add(ITEM, peers.iter().copied().map(ReplicaId), Instant(0), Span(1));
            asked.push(fetches.next_peer(ITEM, Instant(2)).expect("there is a source").0);
        }
        assert_eq!(asked, [3, 1, 2, 3]);
        assert_eq!(fetches.attempts(ITEM), 4);
    }

    #[test]
    fn large_batch_does_not_trigger_eager_fetching() {
        let mut fetches = Fetches::default();
        fetches.on_proposal_received(false, MAX_SMALL_BYTES + 1);
        assert_eq!(fetches.eager_fetches, 0);
        fetches.on_proposal_received(false, MAX_SMALL_BYTES);
        assert_eq!(fetches.eager_fetches, EAGER_FETCHES);
        fetches.on_proposal_received(true, 1);
        assert_eq!(fetches.eager_fetches, EAGER_FETCHES - 1);
    }

    #[test]
    fn only_new_source_brings_fetch_forward() {
        let mut fetches = Fetches::default();
        fetches.add(ITEM, [], Instant(0), Span(1));
        assert_eq!(fetches.deadline(), None, "there is no source");
        fetches.add(ITEM, [ReplicaId(1)], Instant(0), Span(1));
        assert_eq!(fetches.due(Instant(1)), [ITEM]);
        fetches.next_peer(ITEM, Instant(9));
        fetches.add(ITEM, [ReplicaId(1)], Instant(1), Span(1));
        assert_eq!(fetches.deadline(), Some(Instant(9)));
        fetches.add(ITEM, [ReplicaId(2)], Instant(1), Span(1));
        assert_eq!(fetches.deadline(), Some(Instant(2)));
    }
}
