//! What goes into the [`Machine`](super::Machine), and what comes out.

use super::context::Actor;
use super::health::{Condition, Size};
use super::{Change, RangeAnswer, ReadKind};
use crate::api::etcdserverpb::WatchResponse;
use crate::api::mvccpb::KeyValue;
use bytes::Bytes;
use quorate_client::internal::QueueEntry;
use quorate_core::types::Span;
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, KvOutcome, LeaseId, MAX_PAGE_BYTES, Range};
use quorate_session::lease::QueuePosition;
use quorate_session::mirror::RevisionCheck;
use quorate_state::KeyRange;
use tonic::Status;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct CallId(pub(super) u64);

/// What an application wants.
#[derive(Clone, Debug)]
pub(crate) enum Call {
    Read(Range, ReadKind),
    /// Opens a stream of watches.
    Watch,
    /// Waits for a lock, or campaigns in an election.
    Lead {
        name: Bytes,
        lease: LeaseId,
        value: Bytes,
    },
    /// Deletes the key of a leader, unless it was created at another revision.
    Release {
        key: Bytes,
        created: Option<u64>,
    },
    Proclaim {
        key: Bytes,
        created: u64,
        value: Bytes,
    },
    Leader {
        name: Bytes,
    },
    Observe {
        name: Bytes,
    },
    Health,
    /// The size of the store, if that is known soon enough.
    RecentSize,
}

/// What a call is told. A call with several answers pauses until its caller has taken them, so a
/// caller that reads nothing holds little memory.
#[derive(Debug)]
pub(crate) enum Answer {
    /// Items of a streamed read. More follow.
    Items(Vec<KeyValue>),
    Range(RangeAnswer),
    /// A response without its header, and the revision for that.
    Watch(u64, WatchResponse),
    /// The stream has handled its requests, and takes the next ones.
    WantsRequests,
    /// The stream has more to do, but lets other calls use the machine first.
    Yields,
    /// The key is in the queue. It leaves again unless its caller takes [`Answer::Leads`].
    Queued,
    /// A read at `revision` shows what the previous leader has written.
    Leads {
        key: Bytes,
        created: u64,
        revision: u64,
    },
    Leader(u64, KeyValue),
    /// The call has succeeded at this revision.
    Done(u64),
    Condition(Condition),
    Size(Option<Size>),
    Failed(Status),
}

/// Names a question.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Ticket {
    pub(super) actor: Actor,
    pub(super) number: u64,
}

/// What the gateway asks the cluster. Its client library counts the replicas' responses.
#[derive(Clone, Debug)]
pub(crate) enum Question {
    /// The latest revision, and whether these keys may be read. It fails if it must be ordered.
    Check(Option<KeyRange>),
    Order(KvOperation),
    /// A page that the gateway needs for itself.
    Read(Range),
    /// A page for an application. It may wait for those of others.
    List(Range),
    /// Has one reply, and another after each [`Output::Continue`].
    Watch(Topic),
    /// A key as it was at this revision, for an event that has left it out.
    Previous {
        key: Blob,
        revision: u64,
    },
    Enter {
        name: Bytes,
        lease: LeaseId,
        value: Bytes,
    },
    Place {
        name: Bytes,
        entry: QueueEntry,
    },
    /// A revision that a correct replica has reached. This is never ordered.
    Reached,
    /// Whether the cluster executes a request, and has room.
    Probe,
    Size,
    /// Sends a read, from which we learn of a new epoch, and an ordered request, from which the
    /// replicas learn that the cluster works.
    Inquire,
}

#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) keys: KeyRange,
    pub(crate) after: u64,
    /// The keys whose changes come with their previous values.
    pub(crate) previous: Vec<KeyRange>,
    /// Whether a revision that changes only other keys gets a reply, too.
    pub(crate) follows_revisions: bool,
}

#[derive(Debug)]
pub(crate) enum Reply {
    Checked(RevisionCheck),
    /// The revision after an ordered operation, and its outcome.
    Executed(u64, KvOutcome),
    Page(Page),
    /// All further changes up to a revision.
    Changes(Vec<Change>, u64),
    Previous(Option<KeyValue>),
    Entered(QueueEntry),
    Placed(QueuePosition),
    Reached(u64),
    Probed {
        is_executed: bool,
        size: Option<Size>,
    },
    Size(Size),
    Inquired,
}

/// The beginning of a range.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) items: Vec<KeyValue>,
    pub(crate) count: u64,
    /// Where the next page begins.
    pub(crate) next: Option<Blob>,
}

pub(crate) enum Output {
    Ask(Ticket, Question),
    /// Asks for the next changes of a watch.
    Continue(Ticket),
    /// No further reply is needed. Each question ends with this.
    Forget(Ticket),
    /// This call has an answer.
    Wake(CallId),
    /// Memory that takes long to free.
    Free(Box<dyn Send>),
}

/// A gateway sets only the first three. The tests also shrink the others, to reach them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The timeout of a request to the cluster.
    pub(crate) timeout: Span,
    pub(crate) mirror_bytes: usize,
    pub(crate) serializable_age: Option<Span>,
    /// The mirror stops if the changes since the last read exceed its size by this much: loading it
    /// again is cheaper than following more writes.
    pub(crate) unread_bytes: usize,
    /// Memory of the changes in a feed, besides its oldest revision.
    pub(crate) feed_bytes: usize,
    /// Extra memory for that oldest revision. If a large deletion did not fit into the feed, each
    /// watch would read it from the history, and the replicas would scan it once for each.
    pub(crate) revision_bytes: usize,
    /// Bytes of one answer in a stream. The changes of one revision may exceed it.
    pub(crate) answer_bytes: usize,
    /// Revision checks in flight.
    pub(crate) checks: usize,
    /// Pages that applications read from the cluster at the same time.
    pub(crate) lists: usize,
    /// Watches that read the history at the same time. The client library allows some hundred.
    pub(crate) history_readers: usize,
    /// The same for one stream. Each holds its changes until the stream has sent them.
    pub(crate) history_readers_of_stream: usize,
    /// Watches that a stream serves in a row without an answer. Each may scan a whole feed.
    pub(crate) silent_watches: usize,
    /// Time after a change of a feed's keys before it drops those that are no longer used. Each
    /// change delays its events by a round trip, so keys that are used now and then should stay.
    pub(crate) narrowing_delay: Span,
    /// Time without a read after which the mirror stops.
    pub(crate) mirror_idle: Span,
    /// Time without a read after which a segment of a full mirror makes room for others.
    pub(crate) segment_idle: Span,
}

impl Limits {
    pub(crate) const DEFAULT: Limits = Limits {
        timeout: Span::seconds(30),
        mirror_bytes: 256 << 20,
        serializable_age: None,
        unread_bytes: 1 << 20,
        feed_bytes: 32 << 20,
        revision_bytes: 256 << 20,
        answer_bytes: MAX_PAGE_BYTES,
        checks: 32,
        lists: 256,
        history_readers: 64,
        history_readers_of_stream: 8,
        silent_watches: 16,
        narrowing_delay: Span::seconds(60),
        mirror_idle: Span::seconds(60),
        segment_idle: Span::seconds(600),
    };
}
