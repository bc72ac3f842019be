//! Tracks which of this replica's messages have reached each peer, to decide what may be sent or
//! repeated to it (TR-2, NC-3).
//!
//! A **marker** is a small, timestamped message that arrives after everything that was sent before
//! it. Once a peer's status echoes a marker, all earlier messages count as **taken**: each has
//! either arrived or is lost, and none is still in transit.

use quorate_core::types::{Instant, Nonce, ReplicaId, Seq};
use quorate_core::wire::List;
use quorate_message::{Marker, Parameters, StatusMessage};
use std::collections::{BTreeMap, VecDeque};

/// A backup gets no further proposal while this many times `batch_bytes` are still on their way to
/// it. The primary never has that many bytes of unexecuted batches, so this limit only affects a
/// backup that has fallen behind the others.
const MAX_UNTAKEN_BATCHES: u64 = 3;

/// A proposal that its recipient may not have yet.
struct Untaken {
    sent: Instant,
    seq: Seq,
    bytes: u64,
}

#[derive(Default)]
struct Recipient {
    /// The timestamp of the peer's last status message, by the peer's clock.
    status: Instant,
    /// The timestamp of the peer's last marker, by the peer's clock. A marker is a small message
    /// that arrives after everything sent before it, and so reveals lost messages.
    marker: Option<Instant>,
    /// When we sent our last marker to the peer.
    marked: Instant,
    /// Everything that we sent to the peer before this time has arrived, or is lost.
    taken: Instant,
    /// When we last sent lost messages to the peer again.
    repeated: Option<Instant>,
    /// The nonce of the peer's last start query (which it sends before it begins to vote, after a
    /// restart or in a new epoch), and when we answered that query.
    start_query: Option<(Nonce, Instant)>,
    untaken: VecDeque<Untaken>,
    untaken_bytes: u64,
    /// Whether the peer is so far behind that it would discard our proposals. A peer accepts
    /// proposals only within its window of sequence numbers, and this flag is set if its last
    /// status showed that its window ends below our stable checkpoint.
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
        // We periodically send each peer a marker, a probe that is queued behind all our other
        // messages. The peer's status echoes the timestamp of the last marker that it got, so
        // nothing that we sent before that marker is still in transit. We ignore an echo that is
        // later than any marker we have sent, because it is either a lie or from before our
        // restart.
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

    /// The timestamp of the last marker (a probe for lost messages) from each peer. Our status
    /// echoes these, so that each peer learns which of its messages are no longer in transit.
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

    /// Whether we may repeat lost messages to a peer, which requires that our previous repetition
    /// is no longer in transit.
    pub(super) fn may_repeat(&self, to: ReplicaId) -> bool {
        self.recipients
            .get(&to)
            .is_none_or(|recipient| recipient.repeated.is_none_or(|at| at < recipient.taken))
    }

    /// Returns the time before which all our messages to the peer have either arrived or been lost.
    /// If the peer's last status lacks a message that we sent before this time, that message is
    /// lost, and not merely delayed.
    pub(crate) fn taken(&self, by: ReplicaId) -> Instant {
        self.recipients.get(&by).map(|recipient| recipient.taken).unwrap_or_default()
    }

    pub(super) fn note_repeated(&mut self, to: ReplicaId, now: Instant) {
        self.recipients.entry(to).or_default().repeated = Some(now);
    }

    /// Whether to answer a start query, with which a peer asks for its own latest votes before it
    /// begins to vote. We answer if the query is new, or if our earlier answer to it was lost.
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

    /// Whether a peer can use another proposal: its stable checkpoint is not too far behind ours,
    /// and not too many bytes of earlier proposals are still on their way to it.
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
        // An entry leaves `untaken` when the peer confirms the proposal by a prepare or a status
        // message. A replica that does not vote sends no prepares, so its list could grow long. To
        // bound the list, we merge each new proposal into the last entry once the list is full.
        let is_full = recipient.untaken.len() as u64 >= parameters.window;
        let merged =
            is_full.then(|| recipient.untaken.pop_back()).flatten().map_or(0, |last| last.bytes);
        recipient.untaken.push_back(Untaken { sent: now, seq, bytes: bytes + merged });
        recipient.untaken_bytes += bytes;
    }

    /// Notes a peer's prepare, which shows that our proposals up to its sequence number have
    /// arrived. The peer's next status would show that, too, but later.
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
            // The recipients are not limited to members, because replicas that are about to join
            // get proposals, too.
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
