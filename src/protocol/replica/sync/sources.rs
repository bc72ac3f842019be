//! What this replica expects from each peer, and whom it asks next (TR-3, TR-5).
//!
//! A download that has timed out is *late*, and is requested from another peer, too. It still
//! counts against the first peer's limit of open downloads, until the response arrives or a marker
//! (a message that arrives after all earlier responses) shows that it is *lost*. This way, a
//! congested link gets no further requests.
//!
//! Among the peers that could answer, [`TimeShares`] chooses whom to ask. It gives each peer an
//! equal *share* of our waiting time, so that a faulty peer can waste only its own share.

use crate::ReplicaSettings;
use quorate_core::types::{Committee, Digest, Instant, ReplicaId, Seq, Span};
use quorate_message::transport::SMALL_BYTES;
use quorate_message::{ActiveEpoch, Marker, TimeShares};
use quorate_state::tree::Path;
use std::collections::BTreeMap;

/// Maximum outstanding requests for one kind of download from one peer.
pub(super) const MAX_OPEN: usize = 8;

/// Maximum bytes that may be outstanding for one kind of download from one peer, estimated from the
/// size of that peer's recent responses.
const MAX_OPEN_BYTES: usize = 2 << 20;

/// The assumed size of a peer's first response.
const FIRST_BYTES: usize = 512 << 10;

/// One small response lowers the expected size of a peer's responses by at most `1 / DECAY_DIVISOR`
/// of that size.
const DECAY_DIVISOR: usize = 8;

/// A slow response from a peer suggests that our own network link might be slow. The slower it
/// was, the longer we remember it: a response that took 1 s affects our timeouts for the next 10 s.
const MEMORY_FACTOR: u64 = 10;

/// While data keeps arriving, a download's timeout is extended by at most this many times the
/// response time of a correct peer (TR-3).
const SPREAD_FACTOR: u64 = 2;

/// Something that one peer is asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Download {
    Batch(Digest),
    Proposal(Seq),
    /// Commit certificates, at least up to this number.
    Decided(Seq),
    Part(Seq, Path),
}

/// The kind of a download. For each kind, we separately limit the outstanding requests to a peer,
/// and separately track how long we have waited for that peer. With a shared limit, unanswered
/// requests for deleted batches would keep us from asking the same peers for the state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Batch,
    Proposal,
    Decided,
    Part,
}

pub(crate) const KINDS: [Kind; 4] = [Kind::Batch, Kind::Proposal, Kind::Decided, Kind::Part];

impl Download {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Download::Batch(_) => Kind::Batch,
            Download::Proposal(_) => Kind::Proposal,
            Download::Decided(_) => Kind::Decided,
            Download::Part(..) => Kind::Part,
        }
    }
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

/// A download that is neither answered nor lost.
struct Request {
    download: Download,
    asked: Instant,
    /// Whether we wait for this response before we ask another peer. We don't if this peer had
    /// already cost us much more waiting time than the others when we sent the request. The request
    /// then counts as timed out from the start.
    is_awaited: bool,
}

#[derive(Default)]
struct PeerDownloads {
    open: Vec<Request>,
    expected_bytes: Option<usize>,
    /// When a response, a proposal or a piece of a large message last arrived.
    delivered_at: Option<Instant>,
    /// When a large proposal, or a piece of a large message, last arrived.
    piece_at: Option<Instant>,
    /// When the peer's last proposal arrived.
    proposal_at: Option<Instant>,
    /// How long the peer's last response took, but no longer than we ever wait for one. We use this
    /// value until `remembered_until`.
    response_time: Span,
    remembered_until: Instant,
    /// The peer's own proposals up to this sequence number have arrived, or never will.
    proposed: Seq,
}

impl PeerDownloads {
    fn remember(&mut self, response_time: Span, now: Instant) {
        self.response_time = response_time;
        self.remembered_until = now.plus(response_time.times(MEMORY_FACTOR));
    }

    fn open_of(&self, kind: Kind) -> impl Iterator<Item = &Request> {
        self.open.iter().filter(move |request| request.download.kind() == kind)
    }

    fn has_room(&self, kind: Kind) -> bool {
        let open = self.open_of(kind).count();
        let bytes = open * self.expected_bytes.unwrap_or(FIRST_BYTES);
        open < MAX_OPEN && bytes < MAX_OPEN_BYTES
    }

    /// Returns by how much we should extend the timeouts of downloads, assuming that this peer's
    /// response times are caused by our own network link being slow.
    ///
    /// An unanswered request counts as a response time equal to its age so far. We do not assume
    /// the worst for such a request, because a faulty primary could exploit that to extend our
    /// timeouts. It would only have to make us ask correct peers, again and again, for a proposal
    /// that they have deleted.
    fn suggested_extension(&self, now: Instant) -> Span {
        let waits = self.open.iter().map(|request| now.since(request.asked));
        let remembered = (self.remembered_until > now).then_some(self.response_time);
        waits.chain(remembered).max().unwrap_or_default().times(SPREAD_FACTOR)
    }
}

/// The timeouts for a download.
#[derive(Clone, Copy)]
struct Patience {
    /// A download times out ("becomes late") this long after the request, or after the last data
    /// from the peer if that is later.
    timeout: Span,
    /// The time after the request at which a download becomes late even if data keeps arriving.
    limit: Span,
}

impl Patience {
    fn late_at(self, source: &PeerDownloads, request: &Request) -> Instant {
        let asked = request.asked;
        if !request.is_awaited {
            return asked;
        }
        let latest = source.delivered_at.map_or(asked, |delivered| delivered.max(asked));
        latest.plus(self.timeout).min(asked.plus(self.limit))
    }
}

pub(crate) struct Sources {
    patience: Patience,
    members: Committee,
    sources: BTreeMap<ReplicaId, PeerDownloads>,
    shares: [TimeShares; KINDS.len()],
    /// The moment up to which `shares`, the account of how long we have waited for each peer, has
    /// been updated.
    charged: Instant,
    /// When the downloads were last examined.
    examined: Instant,
}

impl Sources {
    pub(crate) fn new(settings: &ReplicaSettings, epoch: &ActiveEpoch) -> Sources {
        let timeout = settings.fetch_timeout;
        let limit = timeout.plus(settings.max_extension(epoch));
        Sources::with(Patience { timeout, limit }, epoch.committee())
    }

    fn with(patience: Patience, members: Committee) -> Sources {
        Sources {
            patience,
            members,
            sources: BTreeMap::new(),
            shares: KINDS.map(|_| TimeShares::new(patience.timeout)),
            charged: Instant(0),
            examined: Instant(0),
        }
    }

    // Accounting for the time that we spend waiting for each peer.

    /// Charges the time since the last call to the peers whose responses we were waiting for, so
    /// that slow peers are asked less often. Call this before each change to the outstanding
    /// requests.
    fn charge_waits(&mut self, now: Instant) {
        let since = std::mem::replace(&mut self.charged, now);
        if since == now || self.sources.values().all(|source| source.open.is_empty()) {
            return;
        }
        let patience = self.patience_at(since, self.patience.timeout);
        for kind in KINDS {
            let mut awaited = Vec::new();
            for (peer, source) in &self.sources {
                if source.open_of(kind).any(|request| patience.late_at(source, request) > since) {
                    awaited.push(*peer);
                }
            }
            self.shares[kind as usize].charge(&awaited, now.since(since), self.members);
        }
    }

    /// Charges a whole timeout of waiting to a peer that we have asked in vain, so that it is asked
    /// less often. Charging only the duration of the request would understate our loss, because
    /// after a failure we might not retry until we send our next periodic status message.
    pub(super) fn charge_failure(&mut self, peer: ReplicaId, kind: Kind) {
        self.shares[kind as usize].charge(&[peer], self.patience.timeout, self.members);
    }

    /// Continues as if each peer's last response had taken this long.
    #[cfg(feature = "testing")]
    pub(crate) fn assume_slow(&mut self, own: ReplicaId, response_time: Span, now: Instant) {
        for peer in self.members.replicas().filter(|peer| *peer != own) {
            let source = self.sources.entry(peer).or_default();
            source.remember(response_time.min(self.patience.limit), now);
        }
    }

    // Events.

    pub(crate) fn on_sending(&mut self, from: ReplicaId, now: Instant) {
        let source = self.sources.entry(from).or_default();
        source.delivered_at = Some(now);
        source.piece_at = Some(now);
    }

    /// Notes a proposal that came directly from the primary, and not in answer to a fetch.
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

    /// Removes the request that a peer has answered, and notes the duration and size of the
    /// response. Returns whether that request was outstanding.
    pub(super) fn on_response(
        &mut self,
        from: ReplicaId,
        download: &Download,
        bytes: usize,
        now: Instant,
    ) -> bool {
        self.charge_waits(now);
        let source = self.sources.entry(from).or_default();
        let Some(place) = source.open.iter().position(|open| open.download == *download) else {
            return false;
        };
        let took = now.since(source.open.remove(place).asked);
        source.remember(took.min(self.patience.limit), now);

        // The expected size rises at once, but falls only slowly. Otherwise a few small responses
        // among large ones would let us request `MAX_OPEN` large ones at once, and congest a slow
        // link.
        let expected = source.expected_bytes.unwrap_or(FIRST_BYTES);
        source.expected_bytes = Some(bytes.max(expected - expected / DECAY_DIVISOR));
        source.delivered_at = Some(now);
        true
    }

    /// Assumes that a peer's responses will be large, which limits it to two outstanding requests
    /// of each kind until its responses turn out to be small.
    pub(super) fn expect_large_responses(&mut self, from: ReplicaId) {
        self.sources.entry(from).or_default().expected_bytes = Some(MAX_OPEN_BYTES / 2);
    }

    /// Forgets the downloads that a peer has declined. Returns whether there was one.
    pub(super) fn on_declined(
        &mut self,
        by: ReplicaId,
        is_declined: impl Fn(&Download) -> bool,
        now: Instant,
    ) -> bool {
        self.charge_waits(now);
        let open = &mut self.sources.entry(by).or_default().open;
        open.extract_if(.., |request| is_declined(&request.download)).count() > 0
    }

    /// Handles a peer's marker, a message that arrives after its responses to all our earlier
    /// requests. Those requests that are still unanswered must be lost, so we forget them (TR-2).
    pub(super) fn on_marker(&mut self, from: ReplicaId, marker: Marker, now: Instant) {
        self.charge_waits(now);
        let source = self.sources.entry(from).or_default();
        source.proposed = source.proposed.max(marker.proposed);

        // `marker.status` echoes the timestamp of our last status message that the peer had
        // received. A timestamp in the future must be from before our restart, so such a marker
        // says nothing about the requests that are outstanding now.
        if marker.status > now {
            return;
        }

        // A marker waits behind all data on the link. So a fresh one shows that the link is fast,
        // and that a slow response had another cause, such as a pause of the peer.
        source.response_time = source.response_time.min(now.since(marker.status));
        let lost = Vec::from_iter(source.open.extract_if(.., |open| open.asked < marker.status));
        for kind in KINDS {
            if lost.iter().any(|request| request.is_awaited && request.download.kind() == kind) {
                self.charge_failure(from, kind);
            }
        }
    }

    // Deadlines.

    /// Returns how long downloads may take now.
    ///
    /// While a peer keeps sending data, we extend its timeout, because our own network link might
    /// be congested. Each peer's response time suggests an extension, and we take the `f + 1`-th
    /// largest, so that at least one correct peer has been that slow. Without this limit, a faulty
    /// peer could send a batch that the next view needs very slowly, and so stall a correct
    /// primary.
    fn patience_at(&self, now: Instant, timeout: Span) -> Patience {
        let suggested = self.sources.values().map(|source| source.suggested_extension(now));
        let mut suggested = Vec::from_iter(suggested.filter(|extension| *extension > Span::ZERO));
        suggested.sort_unstable();
        let extension = suggested.into_iter().nth_back(self.members.faults()).unwrap_or_default();
        Patience { timeout, limit: timeout.plus(extension).min(self.patience.limit) }
    }

    /// Returns when the next download times out.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let patience = self.patience_at(self.examined, self.patience.timeout);
        self.late_times(patience, |_| true).filter(|late_at| *late_at > self.examined).min()
    }

    pub(super) fn note_examined(&mut self, now: Instant) {
        self.charge_waits(now);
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
        open.filter(move |(_, request)| is_meant(&request.download))
            .map(move |(source, request)| patience.late_at(source, request))
    }

    /// Whether a download that matches `is_meant` is outstanding, and has not timed out yet.
    pub(super) fn awaits(&self, now: Instant, is_meant: impl Fn(&Download) -> bool) -> bool {
        let patience = self.patience_at(now, self.patience.timeout);
        self.late_times(patience, is_meant).any(|late_at| late_at > now)
    }

    /// Whether a peer has left a request unanswered, and sent no data, for longer than even the
    /// slowest link could explain.
    pub(super) fn is_unresponsive(&self, peer: ReplicaId, now: Instant) -> bool {
        let Some(source) = self.sources.get(&peer) else { return false };
        let is_long_ago = |time: Instant| now.since(time) > self.patience.limit;
        source.open.iter().any(|request| is_long_ago(request.asked))
            && source.delivered_at.is_none_or(is_long_ago)
    }

    /// Returns until when we expect the proposal for `seq` to arrive from the primary without a
    /// fetch. While earlier data from the primary keeps arriving, the proposal may be queued behind
    /// that data.
    pub(super) fn expects_proposal_until(&self, primary: ReplicaId, seq: Seq) -> Option<Instant> {
        let source = self.sources.get(&primary).filter(|source| source.proposed < seq)?;
        let timeout = self.patience.timeout;
        // After a small proposal, we wait for only a quarter of the timeout, because small
        // proposals that have queued up arrive in quick succession.
        let after_small = source.proposal_at.map(|at| at.plus(timeout.halved().halved()));
        source.piece_at.map(|at| at.plus(timeout)).max(after_small)
    }

    // Choosing.

    pub(super) fn has_open(&self, peer: ReplicaId, is_meant: impl Fn(&Download) -> bool) -> bool {
        let mut open = self.sources.get(&peer).into_iter().flat_map(|source| &source.open);
        open.any(|request| is_meant(&request.download))
    }

    /// Returns the peer to ask for a download now, if any, and notes the request.
    ///
    /// Each candidate comes with a rank, and only candidates of the lowest rank are asked. So a
    /// caller that raises a peer's rank with each attempt will eventually try all peers.
    pub(super) fn ask(
        &mut self,
        download: &Download,
        candidates: impl IntoIterator<Item = (ReplicaId, usize)>,
        now: Instant,
    ) -> Option<ReplicaId> {
        self.ask_after(self.patience.timeout, download, candidates, now)
    }

    /// Like [`Sources::ask`], but uses `timeout` to decide whether earlier requests for this
    /// download have timed out.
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
        let mut candidates = Vec::from_iter(candidates);
        candidates.retain(|(peer, _)| !self.has_open(*peer, |open| open == download));
        let peer = self.choose(download.kind(), candidates, now)?;
        self.note_request(peer, download.clone(), now);
        Some(peer)
    }

    /// Returns the peer to ask next. We consider only the candidates of the lowest rank, and among
    /// them prefer the peers that have cost us the least waiting time so far. Returns `None` if all
    /// the preferred peers already have too many outstanding requests.
    pub(super) fn choose(
        &mut self,
        kind: Kind,
        candidates: impl IntoIterator<Item = (ReplicaId, usize)>,
        now: Instant,
    ) -> Option<ReplicaId> {
        self.charge_waits(now);
        let patience = self.patience_at(now, self.patience.timeout);

        // Within a rank, peers with a timed-out request come last. A dead peer then delays us by
        // only one timeout. Otherwise we would keep asking it for as long as we had spent less time
        // waiting for it than for the others.
        let mut by_priority: BTreeMap<_, Vec<ReplicaId>> = BTreeMap::new();
        for (peer, rank) in candidates {
            let source = self.sources.entry(peer).or_default();
            let is_late = source.open_of(kind).any(|open| patience.late_at(source, open) <= now);
            if !is_late || source.has_room(kind) {
                by_priority.entry((rank, is_late)).or_default().push(peer);
            }
        }
        let (_, best) = by_priority.pop_first()?;
        let in_turn = self.shares[kind as usize].in_turn(best).into_iter();
        in_turn
            .filter(|peer| self.sources[peer].has_room(kind))
            .min_by_key(|peer| self.sources[peer].open.len())
    }

    /// Notes a request to the peer that was just chosen.
    pub(super) fn note_request(&mut self, peer: ReplicaId, download: Download, now: Instant) {
        let is_awaited = !self.shares[download.kind() as usize].is_used_up(peer);
        let request = Request { download, asked: now, is_awaited };
        self.sources.entry(peer).or_default().open.push(request);
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Sources {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Sources {
                counted: sources;
                single: shares;
                fixed: patience, members, charged, examined;
            });
            inspection.one_per_replica("sources", sources.len());
            sources.check_invariants(inspection);
        }
    }

    impl Invariants for PeerDownloads {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => PeerDownloads {
                counted: open;
                fixed: expected_bytes, delivered_at, piece_at, proposal_at, response_time, remembered_until, proposed;
            });
            for kind in KINDS {
                let alike = open.iter().filter(|request| request.download.kind() == kind);
                inspection.at_most(
                    "open downloads of a kind from a source",
                    alike.count(),
                    MAX_OPEN,
                );
            }
        }
    }

    impl Invariants for Attempts {
        fn check_invariants(&self, inspection: &mut Inspection) {
            let Attempts(by_source) = self;
            inspection.one_per_replica("sources that were tried", by_source.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Patience = Patience { timeout: Span(100), limit: Span(1_000) };

    fn sources() -> Sources {
        Sources::with(PATIENCE, Committee::new(4).expect("a valid size"))
    }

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
        let mut sources = sources();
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
        let mut sources = sources();
        let asked = (0..2_000).filter(|now| {
            sources.on_sending(ReplicaId(1), Instant(*now));
            ask(&mut sources, 1, &[1, 2, 3], *now).is_some()
        });
        assert_eq!(Vec::from_iter(asked), [0, PATIENCE.timeout.0, PATIENCE.limit.0]);
    }

    /// TR-3: a peer that sends slowly gets extra time only if other peers are slow, too. When no
    /// other download is in progress, that is judged by the duration of an earlier response.
    #[test]
    fn trickling_source_gets_twice_as_long_as_a_correct_one_took() {
        let mut sources = sources();
        ask(&mut sources, 1, &[2], 0);
        sources.on_response(ReplicaId(2), &item(1), 0, Instant(150));
        ask(&mut sources, 2, &[1], 150);
        let asked_again = (150..2_000).find(|now| {
            sources.on_sending(ReplicaId(1), Instant(*now));
            ask(&mut sources, 2, &[1, 2], *now).is_some()
        });
        assert_eq!(asked_again, Some(150 + PATIENCE.timeout.0 + 2 * 150));
    }

    /// TR-5: a faulty peer votes early for each sequence number, so that it is the only one that we
    /// can ask for the proposal, and then answers just before the timeout.
    #[test]
    fn only_candidate_is_not_awaited_beyond_its_share() {
        let mut sources = sources();
        let second_sources = [0, 90, 180, 270].map(|now| {
            assert_eq!(ask(&mut sources, now, &[1], now), Some(1));
            let second = ask(&mut sources, now, &[1, 2], now);
            sources.on_response(ReplicaId(2), &item(now), 0, Instant(now));
            sources.on_response(ReplicaId(1), &item(now), 0, Instant(now + 90));
            second
        });
        assert_eq!(second_sources, [None, None, Some(2), Some(2)]);
    }

    #[test]
    fn large_responses_leave_room_for_fewer_downloads() {
        let mut sources = sources();
        for (responses, bytes, expected) in [(1, 1 << 20, 2), (2, 1, 3), (10, 1, MAX_OPEN)] {
            sources.on_declined(ReplicaId(1), |_| true, Instant(0));
            for _ in 0..responses {
                ask(&mut sources, 0, &[1], 0);
                sources.on_response(ReplicaId(1), &item(0), bytes, Instant(0));
            }
            let asked = (1..50).filter_map(|number| ask(&mut sources, number, &[1], 0));
            assert_eq!(asked.count(), expected);
        }
    }
}
