//! Directed schedules: phases that end at an event, with rules for messages.
//!
//! Random delays rarely hit a short interval. Phases begin and end at events around which protocols
//! break. Rules drop or hold messages by kind, link, view and number.

use super::Fault;
use quorate_core::types::{ReplicaId, Seq, Span, View};
use quorate_message::{ClientMessage, PeerMessage, ToClient};

/// Part of a schedule between two events.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Phase {
    /// Faults at its beginning.
    pub faults: Vec<Fault>,
    /// Rules that begin with the phase.
    pub rules: Vec<Rule>,
    /// Event that ends the phase.
    pub ends: Trigger,
    pub max_duration: Span,
}

impl Phase {
    /// A phase without faults and rules, which no event ends early.
    pub(super) fn timed(max_duration: Span) -> Phase {
        let ends = Trigger { event: Event::Never, by: None };
        Phase { faults: Vec::new(), rules: Vec::new(), ends, max_duration }
    }
}

/// Selects messages that the network drops or holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    pub kinds: MessageKinds,
    pub views: Views,
    /// Sequence numbers of the messages.
    pub numbers: Numbers,
    /// Senders.
    pub from: ReplicaSet,
    /// Recipients.
    pub to: ReplicaSet,
    /// Whether the messages are dropped or held.
    pub fate: Fate,
    /// Number of phases for which the rule applies.
    pub phases: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageKinds {
    /// All messages between replicas.
    All,
    /// Messages that order batches or change views. A replica that misses them can still fetch
    /// states.
    Ordering,
    /// Pre-prepares and batches.
    Proposals,
    Prepares,
    /// Commits and commit certificates.
    Commits,
    ViewChanges,
    NewViews,
    /// Checkpoints and their certificates.
    Checkpoints,
    /// Announcements of voting keys, and reports of timers.
    NextKeys,
    Requests,
    Replies,
}

impl MessageKinds {
    /// Whether this group is a part of [`MessageKinds::Ordering`].
    fn is_ordering(self) -> bool {
        use MessageKinds::{Commits, NewViews, Prepares, Proposals, ViewChanges};
        [Proposals, Prepares, Commits, ViewChanges, NewViews].contains(&self)
    }
}

pub const MESSAGE_KINDS: [MessageKinds; 11] = [
    MessageKinds::All,
    MessageKinds::Ordering,
    MessageKinds::Proposals,
    MessageKinds::Prepares,
    MessageKinds::Commits,
    MessageKinds::ViewChanges,
    MessageKinds::NewViews,
    MessageKinds::Checkpoints,
    MessageKinds::NextKeys,
    MessageKinds::Requests,
    MessageKinds::Replies,
];

/// Views, relative to the highest view entered when the rule began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Views {
    All,
    /// That view and earlier ones.
    Old,
    /// Later views.
    New,
}

/// Sequence numbers, relative to the highest one executed when the rule began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Numbers {
    All,
    /// Numbers that are higher by more than this.
    Above(u64),
    /// Numbers that are higher by at most this, and all lower ones.
    UpTo(u64),
    /// Numbers of checkpoints.
    OfCheckpoints,
}

/// Senders or recipients of a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaSet {
    All,
    Only(ReplicaId),
    AllBut(ReplicaId),
}

impl ReplicaSet {
    pub fn contains(self, id: ReplicaId) -> bool {
        match self {
            ReplicaSet::All => true,
            ReplicaSet::Only(member) => member == id,
            ReplicaSet::AllBut(excluded) => excluded != id,
        }
    }

    /// Returns the replica that the set names.
    pub fn named(self) -> Option<ReplicaId> {
        match self {
            ReplicaSet::All => None,
            ReplicaSet::Only(named) | ReplicaSet::AllBut(named) => Some(named),
        }
    }
}

/// Effect of a rule on a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The message is never delivered.
    Dropped,
    /// The message is delivered when the rule ends.
    Held,
}

/// An event at one replica, or at any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Trigger {
    pub event: Event,
    /// The replica; any if none.
    pub by: Option<ReplicaId>,
}

/// Events around which protocols break.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Event {
    /// No event: the phase lasts for its maximum duration.
    Never,
    /// A replica sends a view-change.
    AsksForView,
    EntersView,
    /// A replica executes the last number before a checkpoint.
    NearsCheckpoint,
    /// A replica executes the number of a checkpoint.
    ExecutesCheckpoint,
    /// A replica executes the last number but one of an epoch.
    NearsEpochEnd,
    /// A replica executes the number before the last window of an epoch. Only runs with a phase
    /// that waits for this event have it.
    EntersLastWindow,
    /// A checkpoint becomes stable at a replica.
    Stable,
    BeginsEpoch,
    /// A replica may vote after a start or in a new epoch.
    MayVote,
    TurnsFaulty,
    /// A replica begins to fetch a state. Only the search for stalls has this event.
    BeginsTransfer,
}

pub const EVENTS: [Event; 10] = [
    Event::Never,
    Event::AsksForView,
    Event::EntersView,
    Event::NearsCheckpoint,
    Event::ExecutesCheckpoint,
    Event::NearsEpochEnd,
    Event::Stable,
    Event::BeginsEpoch,
    Event::MayVote,
    Event::TurnsFaulty,
];

impl Trigger {
    pub fn matches(self, event: Event, by: ReplicaId) -> bool {
        self.event == event && self.by.is_none_or(|replica| replica == by)
    }
}

/// Properties of a message that rules select by.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageInfo {
    kinds: MessageKinds,
    view: Option<View>,
    seq: Option<Seq>,
}

impl MessageInfo {
    /// Describes a message between replicas.
    pub fn from_peer(message: &PeerMessage) -> MessageInfo {
        let of = |kinds, view, seq| MessageInfo { kinds, view, seq };
        match message {
            PeerMessage::Propose(signed, _) => {
                of(MessageKinds::Proposals, Some(signed.body.view), Some(signed.body.seq))
            }
            PeerMessage::Batch(_) => of(MessageKinds::Proposals, None, None),
            PeerMessage::Prepare(signed) => {
                of(MessageKinds::Prepares, Some(signed.body.view), Some(signed.body.seq))
            }
            PeerMessage::Commit(signed) => {
                of(MessageKinds::Commits, Some(signed.body.view), Some(signed.body.seq))
            }
            PeerMessage::Decided(certificate, _) => {
                of(MessageKinds::Commits, Some(certificate.view()), Some(certificate.seq()))
            }
            PeerMessage::ViewChange(signed) => {
                of(MessageKinds::ViewChanges, Some(signed.body.view), None)
            }
            PeerMessage::NewView(signed) => {
                of(MessageKinds::NewViews, Some(signed.body.view), None)
            }
            PeerMessage::Checkpoint(signed) => {
                of(MessageKinds::Checkpoints, None, Some(signed.body.seq))
            }
            PeerMessage::Stable(certificate) => {
                of(MessageKinds::Checkpoints, None, Some(certificate.seq()))
            }
            PeerMessage::NextKey(_) | PeerMessage::TimerReport(_) => {
                of(MessageKinds::NextKeys, None, None)
            }
            PeerMessage::Relay(_) => of(MessageKinds::Requests, None, None),
            PeerMessage::Status(_)
            | PeerMessage::Fetch(_)
            | PeerMessage::Part(..)
            | PeerMessage::NoState(_)
            | PeerMessage::Complaint(_)
            | PeerMessage::Marker(_)
            | PeerMessage::Offer(_)
            | PeerMessage::StartQuery(_)
            | PeerMessage::StartAnswer(_)
            | PeerMessage::Evidence(_)
            | PeerMessage::EpochProofs(_) => of(MessageKinds::All, None, None),
        }
    }

    /// Whether the message can still convince a replica if it is sent again later.
    pub fn is_signed(self) -> bool {
        !matches!(
            self.kinds,
            MessageKinds::All | MessageKinds::Checkpoints | MessageKinds::Requests
        )
    }

    /// Whether the message orders a batch or changes a view.
    pub fn is_ordering(self) -> bool {
        self.kinds.is_ordering()
    }

    /// Describes a client's request; rules apply to no other client message.
    pub fn from_client(message: &ClientMessage) -> Option<MessageInfo> {
        let is_request = matches!(message, ClientMessage::Request(_));
        is_request.then_some(MessageInfo { kinds: MessageKinds::Requests, view: None, seq: None })
    }

    /// Describes a reply; rules apply to no other message to a client.
    pub fn to_client(message: &ToClient) -> Option<MessageInfo> {
        let is_reply = matches!(message, ToClient::Reply(_) | ToClient::Tentative(..));
        is_reply.then_some(MessageInfo { kinds: MessageKinds::Replies, view: None, seq: None })
    }
}

/// A rule that applies now, with the cluster's progress when it began.
#[derive(Clone, Debug)]
pub struct ActiveRule {
    pub rule: Rule,
    /// The phase with which the rule ends.
    pub last_phase: usize,
    /// Highest view entered when the rule began.
    pub view: View,
    /// Highest number executed when the rule began.
    pub executed: Seq,
    /// Checkpoint interval `K`.
    pub interval: u64,
}

impl ActiveRule {
    /// Whether the rule applies to a message. Sender or recipient is none for a client.
    pub fn covers(
        &self,
        info: MessageInfo,
        from: Option<ReplicaId>,
        to: Option<ReplicaId>,
    ) -> bool {
        let rule = &self.rule;
        from.is_none_or(|from| rule.from.contains(from))
            && to.is_none_or(|to| rule.to.contains(to))
            && self.has_kind(info.kinds, from.is_some() && to.is_some())
            && self.has_view(info.view)
            && self.has_number(info.seq)
    }

    fn has_kind(&self, kind: MessageKinds, is_between_replicas: bool) -> bool {
        match self.rule.kinds {
            MessageKinds::All => is_between_replicas,
            MessageKinds::Ordering => kind.is_ordering(),
            group => group == kind,
        }
    }

    fn has_view(&self, view: Option<View>) -> bool {
        match self.rule.views {
            Views::All => true,
            Views::Old => view.is_some_and(|view| view <= self.view),
            Views::New => view.is_some_and(|view| view > self.view),
        }
    }

    fn has_number(&self, seq: Option<Seq>) -> bool {
        match self.rule.numbers {
            Numbers::All => true,
            Numbers::Above(distance) => seq.is_some_and(|seq| seq > self.executed.plus(distance)),
            Numbers::UpTo(distance) => seq.is_some_and(|seq| seq <= self.executed.plus(distance)),
            Numbers::OfCheckpoints => seq.is_some_and(|seq| seq.0.is_multiple_of(self.interval)),
        }
    }
}
