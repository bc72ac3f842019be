//! A node's recent protocol steps, which the console draws.
//!
//! A report has no keys, values or client identities. It is the claim of one node, and nothing in
//! it is signed.

use crate::client_query::{BadResponse, PREFIX};
use crate::hello;
use bincode::{Decode, Encode};
use bytes::Bytes;
use quorate_core::types::{Epoch, Instant, ReplicaId, Seq, View};
use quorate_core::wire::{self, Blob, List};

/// Maximum events in a report.
pub const MAX_EVENTS: usize = 4_096;

/// Maximum bytes of a report.
pub(crate) const MAX_REPORT_BYTES: usize = 128 * MAX_EVENTS;

/// Maximum bytes of the reason for a complaint that are shown.
const MAX_REASON_BYTES: usize = 100;

/// The first bytes of a digest or a signature.
pub type Tag = [u8; 4];

/// The events since the previous report on the same connection.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct TraceReport {
    /// The node's monotonic clock, which starts again with the process.
    pub now: Instant,
    pub events: List<TraceEvent>,
    /// Whether the node has dropped events that the connection had not fetched.
    pub is_cut: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct TraceEvent {
    pub at: Instant,
    pub epoch: Epoch,
    pub step: TraceStep,
}

/// What a node did.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum TraceStep {
    Sent(Counterpart, MessageSummary),
    /// Sent to all other members.
    Broadcast(MessageSummary),
    Received(Counterpart, MessageSummary),
    /// The node proposed the request with this tag for this sequence number.
    Batched(Tag, Seq),
    Prepared(View, Seq),
    Decided(View, Seq),
    Executed(Seq),
    Stable(Seq),
    /// The node wants this view.
    Complains(View, Reason),
    EnteredView(View),
    BeganEpoch(Seq),
    Evidence(ReplicaId),
    TransferBegan(Seq),
    TransferDone(Seq),
}

/// The other end of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum Counterpart {
    /// Any client.
    Clients,
    Replica(ReplicaId),
}

/// A message without its content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct MessageSummary {
    pub kind: MessageKind,
    pub view: Option<View>,
    pub seq: Option<Seq>,
    /// The tag of the digest that the message names, or for a request, the tag of its signature.
    pub tag: Option<Tag>,
    /// The requests in the batch of a pre-prepare. Only the sender reports them.
    pub requests: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum MessageKind {
    Request,
    PrePrepare,
    Prepare,
    Commit,
    Reply,
    Checkpoint,
    Complaint,
    ViewChange,
    NewView,
    Fetch,
    /// The responses to a fetch.
    Batch,
    DecidedBatch,
    StatePart,
}

/// Why a node complains, in its own words.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Reason(Blob);

impl Reason {
    pub fn new(words: &str) -> Reason {
        Reason(words.into())
    }

    /// The words, shortened and without control characters.
    pub fn to_text(&self) -> String {
        hello::sanitize(self.0.get(..MAX_REASON_BYTES).unwrap_or(&self.0))
    }
}

impl TraceReport {
    /// Encodes the response to a query.
    pub fn frame(&self) -> Bytes {
        let mut frame = PREFIX.to_vec();
        wire::encode_into(self, &mut frame);
        frame.into()
    }

    /// Decodes a response, and checks its size.
    pub fn from_frame(frame: &[u8]) -> Result<TraceReport, BadResponse> {
        let bytes = frame.strip_prefix(PREFIX).ok_or(BadResponse::NotAResponse)?;
        let report: TraceReport = wire::decode(bytes, MAX_REPORT_BYTES)
            .map_err(|error| BadResponse::Invalid(error.to_string()))?;
        if report.events.len() > MAX_EVENTS {
            return Err(BadResponse::Invalid("too many events".to_owned()));
        }
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(step: TraceStep, count: usize) -> Result<TraceReport, BadResponse> {
        let event = TraceEvent { at: Instant(1), epoch: Epoch::FIRST, step };
        let report =
            TraceReport { now: Instant(2), events: vec![event; count].into(), is_cut: false };
        TraceReport::from_frame(&report.frame())
    }

    #[test]
    fn report_is_bounded_in_events_and_bytes() {
        let complaint = |bytes| TraceStep::Complains(View(1), Reason::new(&"x".repeat(bytes)));
        assert!(received(complaint(80), MAX_EVENTS).is_ok());
        assert!(received(TraceStep::Executed(Seq(1)), MAX_EVENTS + 1).is_err());
        assert!(received(complaint(MAX_REPORT_BYTES), 1).is_err());
    }

    #[test]
    fn reason_is_shortened_and_has_no_control_characters() {
        let text = Reason::new(&"\u{202e}a\n".repeat(1_000)).to_text();
        assert!(text.starts_with(" a ") && text.len() <= MAX_REASON_BYTES, "{text}");
    }
}
