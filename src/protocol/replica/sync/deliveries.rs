//! What each peer has taken of this replica's messages, and so what may be sent to it (TR-2, NC-3).

use quorate_core::types::{Instant, Nonce, ReplicaId, Seq};
use quorate_core::wire::List;
use quorate_message::{Marker, Parameters, StatusMessage};
use std::collections::{BTreeMap, VecDeque};

/// A backup gets no proposal while this many times `batch_bytes` are on their way to it. That is
/// more than the primary has in progress, so only a backup that the others have left behind is
/// skipped.
const MAX_UNTAKEN_BATCHES: u64 = 3;

/// A proposal that its recipient may not have yet.
struct Untaken {
    sent: Instant,
    seq: Seq,
    bytes: u64,
}

#[derive(Default)]
struct Recipient {
    /// The time in its last status, by its clock.
    status: Instant,
    /// The time in its last marker, by its clock.
    marker: Option<Instant>,
    /// When the last marker was sent to it.
    marked: Instant,
    /// Everything that was sent to it before this time has arrived, or is lost.
    taken: Instant,
    /// When messages were last repeated to it.
    repeated: Option<Instant>,
    /// Its last start query, and when that was answered.
    start_query: Option<(Nonce, Instant)>,
    untaken: VecDeque<Untaken>,
    untaken_bytes: u64,
    /// Whether its last status showed that it would discard further proposals.
    is_beyond_window: bool,
}

impl Recipient {
    fn take_proposals(&mut self, is_taken: impl Fn(&Untaken) -> bool) {
        while let Some(first) = self.untaken.front().filter(|first| is_taken(first)) {
            self.untaken_bytes -= first.bytes;
            self.untaken.pop_front();
        }
    }
}

pub(crate) struct Deliveries {
    id: ReplicaId,
    recipients: BTreeMap<ReplicaId, Recipient>,
}

impl Deliveries {
    pub(crate) fn new(id: ReplicaId) -> Deliveries {
        Deliveries { id, recipients: BTreeMap::new() }
    }

    // Markers.

    pub(super) fn on_status(
        &mut self,
        from: ReplicaId,
        status: &StatusMessage,
        is_beyond_window: bool,
    ) {
        let recipient = self.recipients.entry(from).or_default();
        recipient.status = status.sent;
        recipient.is_beyond_window = is_beyond_window;
        // A later time is a lie, or from the clock of an earlier process.
        let own =
            status.markers.iter().find(|(of, sent)| *of == self.id && *sent <= recipient.marked);
        if let Some((_, taken)) = own {
            recipient.taken = *taken;
            recipient.take_proposals(|proposal| proposal.sent < *taken);
        }
    }

    pub(super) fn on_marker(&mut self, from: ReplicaId, marker: Marker) {
        self.recipients.entry(from).or_default().marker = Some(marker.sent);
    }

    /// The times in the peers' last markers, for this replica's status.
    pub(super) fn received_markers(&self) -> List<(ReplicaId, Instant)> {
        self.recipients
            .iter()
            .filter_map(|(peer, recipient)| Some((*peer, recipient.marker?)))
            .collect()
    }

    pub(super) fn next_marker(&mut self, to: ReplicaId, now: Instant) -> Marker {
        let recipient = self.recipients.entry(to).or_default();
        recipient.marked = now;
        Marker { sent: now, status: recipient.status, ..Marker::default() }
    }

    // Repeating.

    /// Whether a peer has taken everything that was repeated to it.
    pub(super) fn may_repeat(&self, to: ReplicaId) -> bool {
        self.recipients
            .get(&to)
            .is_none_or(|recipient| recipient.repeated.is_none_or(|at| at < recipient.taken))
    }

    /// A message that was sent before this time is lost, if the peer's last status lacks it.
    pub(crate) fn taken(&self, by: ReplicaId) -> Instant {
        self.recipients.get(&by).map(|recipient| recipient.taken).unwrap_or_default()
    }

    pub(super) fn note_repeated(&mut self, to: ReplicaId, now: Instant) {
        self.recipients.entry(to).or_default().repeated = Some(now);
    }

    /// Whether to answer a start query: it is new, or the answer is lost.
    pub(crate) fn try_answer_start(&mut self, to: ReplicaId, nonce: Nonce, now: Instant) -> bool {
        let recipient = self.recipients.entry(to).or_default();
        let is_due =
            recipient.start_query.is_none_or(|(last, at)| last != nonce || at < recipient.taken);
        if is_due {
            recipient.start_query = Some((nonce, now));
        }
        is_due
    }

    // Proposals.

    /// The peers that this replica has had contact with.
    pub(crate) fn peers(&self) -> impl Iterator<Item = ReplicaId> {
        self.recipients.keys().copied()
    }

    /// Whether a peer would take a further proposal soon.
    pub(super) fn has_room(&self, peer: ReplicaId, parameters: &Parameters) -> bool {
        let limit = parameters.batch_bytes.saturating_mul(MAX_UNTAKEN_BATCHES);
        self.recipients
            .get(&peer)
            .is_none_or(|recipient| !recipient.is_beyond_window && recipient.untaken_bytes < limit)
    }

    /// Counts a proposal as on its way.
    pub(super) fn note_proposal(
        &mut self,
        to: ReplicaId,
        (seq, bytes): (Seq, u64),
        parameters: &Parameters,
        now: Instant,
    ) {
        let recipient = self.recipients.entry(to).or_default();
        // A replica that does not vote confirms proposals only with its statuses. Their list must
        // stay short.
        let is_full = recipient.untaken.len() as u64 >= parameters.window;
        let merged =
            is_full.then(|| recipient.untaken.pop_back()).flatten().map_or(0, |last| last.bytes);
        recipient.untaken.push_back(Untaken { sent: now, seq, bytes: bytes + merged });
        recipient.untaken_bytes += bytes;
    }

    /// A prepare shows sooner than a status that the proposals up to its number have arrived.
    pub(crate) fn on_prepare(&mut self, by: ReplicaId, seq: Seq) {
        if let Some(recipient) = self.recipients.get_mut(&by) {
            recipient.take_proposals(|proposal| proposal.seq <= seq);
        }
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Deliveries {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Deliveries {
                counted: recipients;
                fixed: id;
            });
            // Learners get proposals too, and are no members.
            inspection.one_per_replica("recipients", recipients.len());
            recipients.check_invariants(inspection);
        }
    }

    impl Invariants for Recipient {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Recipient {
                counted: untaken;
                fixed: status, marker, marked, taken, repeated, start_query, untaken_bytes,
                    is_beyond_window;
            });
            inspection.at_most("untaken batches", untaken.len(), 2 * inspection.scale.window);
            inspection.recounted(
                "the untaken bytes",
                *untaken_bytes,
                untaken.iter().map(|batch| batch.bytes).sum(),
            );
        }
    }
}
