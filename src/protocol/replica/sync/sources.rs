//! What this replica expects from each peer, and whom it asks next (TR-3, SY-1).
//!
//! A download that is *late* is requested from another peer, too. It still occupies its first
//! source until the response arrives or a marker shows that it is *lost*. So a full link gets no
//! further requests.

use crate::ReplicaSettings;
use quorate_core::types::{Digest, Instant, ReplicaId, Seq, Span};
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{ActiveEpoch, Marker};
use quorate_state::tree::Path;
use std::collections::BTreeMap;
use std::mem::discriminant;

/// Maximum open downloads of one kind from one peer.
pub(super) const MAX_OPEN: usize = 8;

/// Maximum bytes of these downloads, if each is as large as the peer's last response.
const MAX_OPEN_BYTES: usize = 2 << 20;

/// The assumed size of a peer's first response.
const FIRST_BYTES: usize = 512 << 10;

/// A source that took too long is avoided for this many times as long.
const AVOIDANCE_FACTOR: u64 = 10;

/// On a slow link, all sources take too long. They are used together if they differ by less than
/// this factor.
const TOLERANCE_FACTOR: u64 = 4;

/// Something that one peer is asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Download {
    Batch(Digest),
    Proposal(Seq),
    /// Commit certificates, at least up to this number.
    Decided(Seq),
    Part(Seq, Path),
}

/// How often each peer was asked for one download.
#[derive(Default)]
pub(crate) struct Attempts(BTreeMap<ReplicaId, usize>);

impl Attempts {
    pub(super) fn add(&mut self, peer: ReplicaId) {
        *self.0.entry(peer).or_default() += 1;
    }

    pub(super) fn of(&self, peer: ReplicaId) -> usize {
        self.0.get(&peer).copied().unwrap_or(0)
    }

    pub(super) fn total(&self) -> usize {
        self.0.values().sum()
    }
}

#[derive(Default)]
struct Source {
    /// The downloads that are neither answered nor lost, each with the time of its request. The
    /// oldest is first.
    open: Vec<(Download, Instant)>,
    last_bytes: Option<usize>,
    /// When a response, a proposal or a piece of a large message last arrived.
    delivered_at: Option<Instant>,
    /// When a large proposal, or a piece of a large message, last arrived.
    piece_at: Option<Instant>,
    /// When its last proposal arrived.
    proposal_at: Option<Instant>,
    avoided_until: Instant,
    /// Until when it counts as busy, because its last response was slow.
    slow_until: Instant,
    /// The peer's own proposals up to this number have arrived, or never will.
    proposed: Seq,
}

impl Source {
    /// For how long this source is avoided, if its oldest download ended now.
    fn avoidance(&self, patience: Patience, now: Instant) -> Span {
        let waited = self.open.first().map_or(Span::ZERO, |(_, asked)| now.since(*asked));
        self.avoided_until.since(now).max(patience.avoidance(waited))
    }

    fn is_busy(&self, now: Instant) -> bool {
        !self.open.is_empty() || self.slow_until > now
    }

    /// Each kind has its own room. Otherwise, batches that no peer has any more could keep out the
    /// state that replaces them.
    fn has_room(&self, download: &Download) -> bool {
        let is_alike = |open: &Download| discriminant(open) == discriminant(download);
        let open = self.open.iter().filter(|(open, _)| is_alike(open)).count();
        let bytes = open * self.last_bytes.unwrap_or(FIRST_BYTES);
        open < MAX_OPEN && bytes < MAX_OPEN_BYTES
    }
}

/// How long a download may take.
#[derive(Clone, Copy)]
struct Patience {
    /// After the request, or after data of its source has last arrived.
    timeout: Span,
    /// After the request, however much data arrives.
    limit: Span,
}

impl Patience {
    fn late_at(self, source: &Source, asked: Instant) -> Instant {
        let latest = source.delivered_at.map_or(asked, |delivered| delivered.max(asked));
        latest.plus(self.timeout).min(asked.plus(self.limit))
    }

    /// Returns for how long a source is avoided after a download has taken this long.
    fn avoidance(self, taken: Span) -> Span {
        if taken < self.timeout {
            Span::ZERO
        } else {
            taken.min(self.limit).times(AVOIDANCE_FACTOR)
        }
    }
}

pub(crate) struct Sources {
    patience: Patience,
    /// `f`
    faults: usize,
    sources: BTreeMap<ReplicaId, Source>,
    /// When the downloads were last examined.
    examined: Instant,
}

impl Sources {
    pub(crate) fn new(settings: &ReplicaSettings, epoch: &ActiveEpoch) -> Sources {
        let timeout = settings.fetch_timeout;
        let limit = timeout.plus(settings.max_extension(epoch));
        Sources::with(Patience { timeout, limit }, epoch.committee().faults())
    }

    fn with(patience: Patience, faults: usize) -> Sources {
        Sources { patience, faults, sources: BTreeMap::new(), examined: Instant(0) }
    }

    // Events.

    pub(crate) fn on_sending(&mut self, from: ReplicaId, now: Instant) {
        let source = self.sources.entry(from).or_default();
        source.delivered_at = Some(now);
        source.piece_at = Some(now);
    }

    /// Notes a proposal that its primary has sent itself.
    pub(crate) fn on_proposal(&mut self, from: ReplicaId, seq: Seq, bytes: usize, now: Instant) {
        let source = self.sources.entry(from).or_default();
        source.proposed = source.proposed.max(seq);
        source.proposal_at = Some(now);
        source.delivered_at = Some(now);
        source.piece_at = source.piece_at.max((bytes > SMALL_BYTES).then_some(now));
    }

    /// Notes a message that is only a part of a response.
    pub(super) fn note_delivery(&mut self, from: ReplicaId, now: Instant) {
        self.sources.entry(from).or_default().delivered_at = Some(now);
    }

    /// Returns whether the download was open.
    pub(super) fn on_response(
        &mut self,
        from: ReplicaId,
        download: &Download,
        bytes: usize,
        now: Instant,
    ) -> bool {
        let source = self.sources.entry(from).or_default();
        let Some(place) = source.open.iter().position(|(open, _)| open == download) else {
            return false;
        };
        let (_, asked) = source.open.remove(place);
        let avoided_until = now.plus(self.patience.avoidance(now.since(asked)));
        source.avoided_until = source.avoided_until.max(avoided_until);
        source.slow_until = avoided_until;
        source.last_bytes = Some(bytes);
        source.delivered_at = Some(now);
        true
    }

    /// Forgets the downloads that a peer has declined. Returns whether there was one.
    pub(super) fn on_declined(
        &mut self,
        by: ReplicaId,
        is_declined: impl Fn(&Download) -> bool,
    ) -> bool {
        let open = &mut self.sources.entry(by).or_default().open;
        open.extract_if(.., |(download, _)| is_declined(download)).count() > 0
    }

    /// Forgets the downloads that a marker shows to be lost (TR-2).
    pub(super) fn on_marker(&mut self, from: ReplicaId, marker: Marker, now: Instant) {
        let source = self.sources.entry(from).or_default();
        let patience = self.patience;
        source.proposed = source.proposed.max(marker.proposed);

        // Such a marker answers a status from before our restart, so it says nothing about these.
        if marker.status > now {
            return;
        }
        for (_, asked) in source.open.extract_if(.., |(_, asked)| *asked < marker.status) {
            let avoidance = patience.avoidance(now.since(asked).max(patience.timeout));
            source.avoided_until = source.avoided_until.max(now.plus(avoidance));
        }
    }

    // Deadlines.

    /// Returns how long downloads may take now.
    ///
    /// Arriving data extends a timeout only while more than `f` sources are busy. One of them is
    /// correct then, so our link may be full. Otherwise a faulty source could trickle a batch
    /// that the next view needs, and so stall a correct primary.
    fn patience_at(&self, now: Instant, timeout: Span) -> Patience {
        let busy_sources = self.sources.values().filter(|source| source.is_busy(now)).count();
        let limit = if busy_sources > self.faults { self.patience.limit } else { timeout };
        Patience { timeout, limit }
    }

    /// Returns when the next download becomes late.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let patience = self.patience_at(self.examined, self.patience.timeout);
        self.late_times(patience, |_| true).filter(|late_at| *late_at > self.examined).min()
    }

    pub(super) fn note_examined(&mut self, now: Instant) {
        self.examined = now;
    }

    fn late_times(
        &self,
        patience: Patience,
        is_meant: impl Fn(&Download) -> bool,
    ) -> impl Iterator<Item = Instant> {
        let open = self
            .sources
            .values()
            .flat_map(|source| source.open.iter().map(move |open| (source, open)));
        open.filter(move |(_, (download, _))| is_meant(download))
            .map(move |(source, (_, asked))| patience.late_at(source, *asked))
    }

    /// Whether such a download is open and not late.
    pub(super) fn awaits(&self, now: Instant, is_meant: impl Fn(&Download) -> bool) -> bool {
        let patience = self.patience_at(now, self.patience.timeout);
        self.late_times(patience, is_meant).any(|late_at| late_at > now)
    }

    /// Returns until when a primary's own copy of a proposal is expected, because earlier data
    /// still arrives.
    pub(super) fn expects_proposal_until(&self, primary: ReplicaId, seq: Seq) -> Option<Instant> {
        let source = self.sources.get(&primary).filter(|source| source.proposed < seq)?;
        let timeout = self.patience.timeout;
        // Small proposals that have queued up follow each other closely.
        let after_small = source.proposal_at.map(|at| at.plus(timeout.halved().halved()));
        source.piece_at.map(|at| at.plus(timeout)).max(after_small)
    }

    // Choosing.

    pub(super) fn has_open(&self, peer: ReplicaId, is_meant: impl Fn(&Download) -> bool) -> bool {
        self.sources
            .get(&peer)
            .is_some_and(|source| source.open.iter().any(|(open, _)| is_meant(open)))
    }

    pub(super) fn is_avoided(&self, peer: ReplicaId, now: Instant) -> bool {
        self.sources
            .get(&peer)
            .is_some_and(|source| source.avoidance(self.patience, now) > Span::ZERO)
    }

    /// Returns the peer to ask for a download now, if any, and notes the request.
    ///
    /// Each candidate comes with a rank. Only the lowest rank is asked, so a caller that counts its
    /// attempts there reaches all peers in the end.
    pub(super) fn ask(
        &mut self,
        download: &Download,
        candidates: impl IntoIterator<Item = (ReplicaId, usize)>,
        now: Instant,
    ) -> Option<ReplicaId> {
        self.ask_after(self.patience.timeout, download, candidates, now)
    }

    /// Like [`Sources::ask`], with another timeout for the peers that were asked before.
    pub(super) fn ask_after(
        &mut self,
        timeout: Span,
        download: &Download,
        candidates: impl IntoIterator<Item = (ReplicaId, usize)>,
        now: Instant,
    ) -> Option<ReplicaId> {
        if self
            .late_times(self.patience_at(now, timeout), |open| open == download)
            .any(|at| at > now)
        {
            return None;
        }
        let patience = self.patience;
        let unknown = Source::default();
        let mut usable = Vec::new();
        for (peer, rank) in candidates {
            let source = self.sources.get(&peer).unwrap_or(&unknown);
            let oldest = source.open.first().map_or(now, |(_, asked)| *asked);
            let is_late = self.patience_at(now, patience.timeout).late_at(source, oldest) <= now;
            let is_stuck = is_late && !source.has_room(download);
            if !is_stuck && source.open.iter().all(|(open, _)| open != download) {
                usable.push((rank, source.avoidance(patience, now), peer, source));
            }
        }
        let (lowest, least) = usable.iter().map(|(rank, avoided, ..)| (*rank, *avoided)).min()?;
        usable.retain(|(rank, avoided, _, source)| {
            *rank == lowest
                && *avoided <= least.times(TOLERANCE_FACTOR)
                && source.has_room(download)
        });
        let (.., peer, _) = usable.into_iter().min_by_key(|(.., source)| source.open.len())?;
        self.sources.entry(peer).or_default().open.push((download.clone(), now));
        Some(peer)
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Sources {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Sources {
                counted: sources;
                fixed: patience, faults, examined;
            });
            audit.one_per_replica("sources", sources.len());
            sources.audit(audit);
        }
    }

    impl Audited for Source {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Source {
                counted: open;
                fixed: last_bytes, delivered_at, piece_at, proposal_at, avoided_until, slow_until, proposed;
            });
            for (download, _) in open {
                let alike =
                    open.iter().filter(|(other, _)| discriminant(other) == discriminant(download));
                audit.at_most("open downloads of a kind from a source", alike.count(), MAX_OPEN);
            }
        }
    }

    impl Audited for Attempts {
        fn audit(&self, audit: &mut Audit) {
            let Attempts(by_source) = self;
            audit.one_per_replica("sources that were tried", by_source.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Patience = Patience { timeout: Span(100), limit: Span(1_000) };

    fn item(number: u64) -> Download {
        Download::Proposal(Seq(number))
    }

    fn ask(sources: &mut Sources, number: u64, peers: &[u16], now: u64) -> Option<u16> {
        let candidates = peers.iter().map(|peer| (ReplicaId(*peer), 0));
        sources.ask(&item(number), candidates, Instant(now)).map(|peer| peer.0)
    }

    /// TR-2
    #[test]
    fn same_peer_is_asked_again_only_after_a_later_marker() {
        let mut sources = Sources::with(PATIENCE, 1);
        let marker = |status| Marker { status: Instant(status), ..Marker::default() };
        assert_eq!(ask(&mut sources, 1, &[1], 10), Some(1));
        sources.on_marker(ReplicaId(1), marker(10), Instant(5_000));
        sources.on_marker(ReplicaId(1), marker(9_000), Instant(5_000));
        assert_eq!(ask(&mut sources, 1, &[1], 5_000), None);
        sources.on_marker(ReplicaId(1), marker(11), Instant(5_000));
        assert_eq!(ask(&mut sources, 1, &[1], 5_000), Some(1));
    }

    /// TR-3
    #[test]
    fn arriving_data_extends_the_timeout_only_while_a_correct_source_is_slow() {
        let mut sources = Sources::with(PATIENCE, 1);
        let asked = (0..2_000).filter(|now| {
            sources.on_sending(ReplicaId(1), Instant(*now));
            ask(&mut sources, 1, &[1, 2, 3], *now).is_some()
        });
        assert_eq!(Vec::from_iter(asked), [0, PATIENCE.timeout.0, PATIENCE.limit.0]);
    }

    #[test]
    fn source_that_answers_just_in_time_is_avoided_unless_all_are_slow() {
        let mut sources = Sources::with(PATIENCE, 1);
        ask(&mut sources, 1, &[1], 0);
        sources.on_response(ReplicaId(1), &item(1), 0, Instant(900));
        let asked = [2, 3].map(|number| ask(&mut sources, number, &[1, 2], 900));
        assert_eq!(asked, [Some(2); 2]);
        sources.on_response(ReplicaId(2), &item(2), 0, Instant(1_400));
        assert_eq!(ask(&mut sources, 4, &[1, 2], 1_400), Some(1));
    }

    #[test]
    fn large_responses_leave_room_for_fewer_downloads() {
        let mut sources = Sources::with(PATIENCE, 1);
        for (first, bytes, expected) in [(0, 1 << 20, 2), (100, 1, MAX_OPEN)] {
            sources.on_declined(ReplicaId(1), |_| true);
            ask(&mut sources, first, &[1], 0);
            sources.on_response(ReplicaId(1), &item(first), bytes, Instant(0));
            let asked = (1..50).filter_map(|number| ask(&mut sources, number, &[1], 0));
            assert_eq!(asked.count(), expected);
        }
    }
}
