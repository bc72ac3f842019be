//! The messages of watches (RD-8, RD-12, RD-13).

use bincode::{Decode, Encode};
use quorate_core::types::{Digest, Epoch, RequestNumber, Span};
use quorate_core::wire::{Blob, List};
use quorate_state::stream::{Position, Topic};

/// Maximum credit of a stream, in bytes.
pub const MAX_CREDIT: u64 = 1 << 20;

/// Time without a grant after which a replica forgets a stream.
pub const STREAM_LIFETIME: Span = Span::seconds(10);

/// Maximum bytes of an event that all streams carry in full.
pub const MAX_INLINE_BYTES: usize = 256;

/// The credit that an event uses besides its bytes: about its memory in the client.
const EVENT_OVERHEAD: u64 = 128;

/// Identifies a stream among those of one process at one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct StreamId {
    /// The number of the watch.
    pub watch: RequestNumber,
    /// A stream with more restarts replaces the previous one.
    pub restarts: u64,
}

/// Starts a stream, or gives it credit. A repeated grant has no further effect.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Grant {
    pub stream: StreamId,
    pub topic: Topic,
    /// The client needs nothing before this position.
    pub from: Position,
    /// The highest [`Page::spent`] that the client has received.
    pub spent: u64,
    /// How much more the stream may spend.
    pub credit: u64,
    /// Whether the stream carries large events in full (RD-13).
    pub is_carrier: bool,
}

/// A message of a stream.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Page {
    pub stream: StreamId,
    /// Streams of different epochs do not count together.
    pub epoch: Epoch,
    /// The credit that the stream has used, with this page.
    pub spent: u64,
    /// The position that this page continues.
    pub from: Position,
    /// The next events, each with its revision.
    pub events: List<(u64, StreamedEvent)>,
    /// There are no other events up to this revision.
    pub through: u64,
    /// Whether the replica cannot continue, for example without the history or the client's right.
    pub is_refused: bool,
}

impl Page {
    /// The credit that the events use.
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
    /// An event as replicas other than the carriers send it.
    pub fn abridged(event: &Blob) -> StreamedEvent {
        if event.len() <= MAX_INLINE_BYTES {
            return StreamedEvent::Full(event.clone());
        }
        StreamedEvent::Digest(Digest::of(event), u32::try_from(event.len()).unwrap_or(u32::MAX))
    }

    /// The credit that the event uses. It is the same in both forms, so that no stream runs far
    /// ahead of the carriers.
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
