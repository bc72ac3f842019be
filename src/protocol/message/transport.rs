//! Message priorities, detection of lost messages, and the minimum speed of connections (TR).

use crate::batch::ItemKey;
use crate::{ActiveEpoch, ClientMessage, Parameters, PeerMessage, ToClient, version};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{Committee, Instant, Seq, Span};
use quorate_core::wire::{List, Priority};

/// Payloads up to this size count as small: sending one that the recipient may already have costs
/// less than the round trip of asking first.
pub const SMALL_BYTES: usize = 4 << 10;

/// The throughput that remains for payloads on the slowest supported link, which has 5 Mbit/s.
const MIN_BYTES_PER_SECOND: u64 = 512 << 10;

/// The most by which a timeout is extended for a transfer in progress, however large the cluster
/// is. The cap limits the delay that a faulty peer can cause by trickling data.
const MAX_EXTENSION: Span = Span::seconds(20);

/// Maximum items in an `Offer`, the message in which a backup tells the primary which unproposed
/// requests it holds.
pub const MAX_OFFERED: Frozen<usize> = 256;

/// Returns how long the slowest supported link needs for this many bytes.
pub fn transfer_time(bytes: u64) -> Span {
    Span(Span::seconds(bytes).0 / MIN_BYTES_PER_SECOND)
}

impl Parameters {
    /// The most by which a timeout is extended for a transfer in progress (`E` in TR-3). This is
    /// the time that the slowest supported link needs to carry the largest request to all backups.
    pub fn max_extension(&self, members: Committee) -> Span {
        transfer_time(self.bundle_bytes).times(members.size() as u64 - 1).min(MAX_EXTENSION)
    }
}

impl ActiveEpoch {
    /// See [`Parameters::max_extension`].
    pub fn max_extension(&self) -> Span {
        self.parameters.max_extension(self.committee())
    }

    /// Whether this epoch's protocol version lets new-view messages be sent in compressed form
    /// (TR-6).
    pub(crate) fn packs_new_views(&self) -> bool {
        self.parameters.protocol_version >= version::PACKED_NEW_VIEWS
    }
}

/// A small message that is queued behind everything that its sender has sent so far. If a marker
/// arrives and an earlier message has not, that message is lost and not merely late (TR-2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct Marker {
    /// When the marker was sent, by the sender's monotonic clock.
    pub sent: Instant,
    /// The `sent` timestamp of the recipient's status message that this marker answers. Any fetch
    /// that the recipient sent before that status has been answered by now, or is lost.
    pub status: Instant,
    /// The sender has finished sending its proposals up to this sequence number. If the recipient
    /// still lacks one of them, that proposal was lost or never sent.
    pub proposed: Seq,
    /// Whether the sender has sent the primary an `Offer`, a list of requests that still need to be
    /// proposed. If so, the primary replies with its status at once, so that the sender soon learns
    /// whether that list was lost (NC-2).
    pub has_offered: bool,
}

/// A backup's list of the requests and other items that it holds and that have not been proposed.
/// The primary fetches those that it lacks (NC-2).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Offer {
    /// When the offer was sent, by the backup's monotonic clock.
    pub sent: Instant,
    /// The key of each item, with a flag that says whether its first operation can still be
    /// executed according to the backup's state. If the primary's state says that it cannot, the
    /// backup is merely behind, and the primary does not fetch the item.
    pub items: List<(ItemKey, bool)>,
}

impl PeerMessage {
    /// The priority of this message on a connection. Small messages such as votes overtake bulk
    /// data, so that they never wait behind a large batch (TR-1).
    pub fn priority(&self) -> Priority {
        match self {
            PeerMessage::Relay(_)
            | PeerMessage::Propose(..)
            | PeerMessage::Batch(_)
            | PeerMessage::Decided(..)
            | PeerMessage::Part(..)
            | PeerMessage::Evidence(_)
            // When a `Marker` arrives, its recipient concludes that any earlier message that is
            // still missing was lost (TR-2). So a marker must not overtake anything. Neither may an
            // `Offer`, in which a backup lists its unproposed requests.
            | PeerMessage::Marker(_)
            | PeerMessage::Offer(_) => Priority::Bulk,
            PeerMessage::ViewChange(signed) => Priority::ForView(signed.body.view),
            PeerMessage::NewView(signed) => Priority::ForView(signed.body.view),
            PeerMessage::NextKey(_)
            | PeerMessage::Prepare(_)
            | PeerMessage::Commit(_)
            | PeerMessage::Checkpoint(_)
            | PeerMessage::Stable(_)
            | PeerMessage::Status(_)
            | PeerMessage::Fetch(_)
            | PeerMessage::NoState(_)
            | PeerMessage::StartQuery(_)
            | PeerMessage::StartAnswer(_)
            | PeerMessage::TimerReport(_)
            | PeerMessage::EpochProofs(_)
            | PeerMessage::Complaint(_) => Priority::Urgent,
        }
    }
}

impl ClientMessage {
    /// The priority of this message, whose encoding has this many bytes (TR-1).
    pub fn priority(&self, bytes: usize) -> Priority {
        let is_bulk = bytes > SMALL_BYTES || matches!(self, ClientMessage::Marker(..));
        if is_bulk { Priority::Bulk } else { Priority::Urgent }
    }
}

impl ToClient {
    /// The priority of this message, whose encoding has this many bytes (TR-1). Pages of watch
    /// events are always bulk, so that a small page cannot overtake an earlier large one.
    pub fn priority(&self, bytes: usize) -> Priority {
        let is_bulk =
            bytes > SMALL_BYTES || matches!(self, ToClient::Marker(..) | ToClient::Page(_));
        if is_bulk { Priority::Bulk } else { Priority::Urgent }
    }
}
