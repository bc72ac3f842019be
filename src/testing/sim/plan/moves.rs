//! The primitive moves of a hostile party, from which the search for stalls composes its attacks.
//!
//! The party's replica runs the correct code. A move changes what that replica sends or hears, or
//! lets the party's client write. No move needs a false signature, and none leaves evidence.

use super::ReplicaSet;
use quorate_core::types::Span;
use quorate_message::PeerMessage;
use std::collections::BTreeSet;
use std::ops::Range;

/// What a hostile party does during some phases of a schedule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    pub action: Action,
    /// The correct replicas against which the move is played.
    pub peers: ReplicaSet,
    pub phases: Range<usize>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// The replica does not send these messages.
    Drop(BTreeSet<Kind>),
    /// The replica discards these messages when it receives them.
    Ignore(BTreeSet<Kind>),
    /// The replica sends these messages this much later.
    Hold(BTreeSet<Kind>, Span),
    /// The replica keeps sending one old message of each of these kinds.
    Repeat(BTreeSet<Kind>, Age),
    /// The replica's statuses are wrong by so many sequence numbers.
    Misreport { executed: i64, stable: i64 },
    /// The replica answers a fetch with one level of the tree, or with decisions but no batches.
    AnswerMinimally,
    /// The client orders batches as quickly as it can, each with one value of this size.
    FillWindow { value_bytes: usize },
}

impl Action {
    /// The kinds of messages to which the action applies, if it has a choice.
    pub fn kinds_mut(&mut self) -> Option<&mut BTreeSet<Kind>> {
        match self {
            Action::Drop(kinds)
            | Action::Ignore(kinds)
            | Action::Hold(kinds, _)
            | Action::Repeat(kinds, _) => Some(kinds),
            Action::Misreport { .. } | Action::AnswerMinimally | Action::FillWindow { .. } => None,
        }
    }
}

/// Which of the earlier messages of a kind is repeated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Age {
    First,
    Latest,
}

/// The kinds of messages that moves tell apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    /// The requests of correct clients, also if a backup offers or forwards them.
    Request,
    Proposal,
    Prepare,
    Commit,
    /// Votes on checkpoints, and their certificates.
    Checkpoint,
    Complaint,
    ViewChange,
    NewView,
    Status,
    Marker,
    Fetch,
    Batch,
    Decided,
    /// A part of a state, or the answer that the sender lacks that state.
    State,
    Other,
}

impl Kind {
    pub const ALL: [Kind; 15] = [
        Kind::Request,
        Kind::Proposal,
        Kind::Prepare,
        Kind::Commit,
        Kind::Checkpoint,
        Kind::Complaint,
        Kind::ViewChange,
        Kind::NewView,
        Kind::Status,
        Kind::Marker,
        Kind::Fetch,
        Kind::Batch,
        Kind::Decided,
        Kind::State,
        Kind::Other,
    ];

    pub fn of(message: &PeerMessage) -> Kind {
        match message {
            PeerMessage::Relay(_) | PeerMessage::Offer(_) => Kind::Request,
            PeerMessage::Propose(..) => Kind::Proposal,
            PeerMessage::Prepare(_) => Kind::Prepare,
            PeerMessage::Commit(_) => Kind::Commit,
            PeerMessage::Checkpoint(_) | PeerMessage::Stable(_) => Kind::Checkpoint,
            PeerMessage::Complaint(_) => Kind::Complaint,
            PeerMessage::ViewChange(_) => Kind::ViewChange,
            PeerMessage::NewView(_) => Kind::NewView,
            PeerMessage::Status(_) => Kind::Status,
            PeerMessage::Marker(_) => Kind::Marker,
            PeerMessage::Fetch(_) => Kind::Fetch,
            PeerMessage::Batch(_) => Kind::Batch,
            PeerMessage::Decided(..) => Kind::Decided,
            PeerMessage::Part(..) | PeerMessage::NoState(_) => Kind::State,
            PeerMessage::NextKey(_)
            | PeerMessage::TimerReport(_)
            | PeerMessage::StartQuery(_)
            | PeerMessage::StartAnswer(_)
            | PeerMessage::Evidence(_)
            | PeerMessage::EpochProofs(_) => Kind::Other,
        }
    }
}
