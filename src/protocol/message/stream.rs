//! The messages of watches (RD-8, RD-12, RD-13). Each replica sends a watch's events to the client
//! as a **stream** of **pages**. For flow control, the client grants **credit**, which
//! is the number of bytes that the stream may still send.

use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{Digest, Epoch, RequestNumber, Span};
use quorate_core::wire::{Blob, List};
use quorate_state::stream::{Position, Topic};

/// The maximum flow-control credit of a stream of watch events. The credit is the number of bytes
/// that the replica is allowed to send beyond those that the client has already received.
pub const MAX_CREDIT: Frozen<u64> = 1 << 20;

/// A replica forgets a stream of watch events if the client has sent no flow-control message
/// (`WatchCredit`) for it for this long.
pub const STREAM_LIFETIME: Span = Span::seconds(10);

/// Events up to this size are sent in full by every replica. Larger events are sent in full only by
/// `f + 1` replicas that the client chooses (the carriers), while the other replicas send a digest
/// (RD-13).
pub const MAX_INLINE_BYTES: Frozen<usize> = 256;

/// For flow control, each event counts as this many bytes in addition to its own size. This
/// approximates the memory overhead of storing the event in the client.
const EVENT_OVERHEAD: Frozen<u64> = 128;

/// Identifies a stream among those that one replica sends to one client process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct StreamId {
    /// The number of the watch.
    pub watch: RequestNumber,
    /// How often the client has restarted this stream. A stream with a higher count replaces the
    /// watch's previous stream.
    pub restarts: u64,
}

/// A client's message that starts a stream of watch events, or gives the stream credit to send more
/// bytes. Repeating a grant has no further effect.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct WatchCredit {
    pub stream: StreamId,
    pub topic: Topic,
    /// The client needs nothing before this position.
    pub from: Position,
    /// The highest [`Page::spent`] that the client has received.
    pub spent: u64,
    /// The flow-control credit: how many bytes of events the stream may send beyond `spent`.
    pub credit: u64,
    /// Whether this replica is a carrier: one of the `f + 1` replicas that send large events in
    /// full, while the others send only digests (RD-13).
    pub is_carrier: bool,
}

/// One message in the stream of watch events from a replica to a client.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Page {
    pub stream: StreamId,
    /// The replica's epoch. The client counts matching events together only if they come from the
    /// same epoch.
    pub epoch: Epoch,
    /// The total flow-control credit, in bytes, that the stream has used so far, including this
    /// page.
    pub spent: u64,
    /// The position in the stream from which this page continues.
    pub from: Position,
    /// The next events, each with its revision.
    pub events: List<(u64, StreamedEvent)>,
    /// This page and the earlier ones contain all of the watch's events up to this revision.
    pub through: u64,
    /// Whether the replica cannot continue the stream, for example because it no longer has the
    /// history or because the client may not read the keys.
    pub is_refused: bool,
}

impl Page {
    /// How many bytes these events count for in the stream's flow control.
    pub fn cost(&self) -> u64 {
        self.events.iter().map(|(_, event)| event.cost()).sum()
    }
}

/// An event as a page carries it.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum StreamedEvent {
    /// The event in the service's encoding.
    Full(Blob),
    /// The digest and the length of a large event.
    Digest(Digest, u32),
}

impl StreamedEvent {
    /// Returns a small event in full, and a large event as its digest. Replicas send this form
    /// unless they are among the `f + 1` that the client has asked for full events (RD-13).
    pub fn abridged(event: &Blob) -> StreamedEvent {
        if event.len() <= MAX_INLINE_BYTES {
            return StreamedEvent::Full(event.clone());
        }
        StreamedEvent::Digest(Digest::of(event), u32::try_from(event.len()).unwrap_or(u32::MAX))
    }

    /// How many bytes the event counts for in the stream's flow control. A digest counts as much as
    /// the full event, so that streams of digests cannot run far ahead of the streams that carry
    /// the events in full.
    pub fn cost(&self) -> u64 {
        match self {
            StreamedEvent::Full(event) => StreamedEvent::cost_of(event),
            StreamedEvent::Digest(_, bytes) => EVENT_OVERHEAD + u64::from(*bytes),
        }
    }

    pub fn cost_of(event: &[u8]) -> u64 {
        EVENT_OVERHEAD + event.len() as u64
    }
}
