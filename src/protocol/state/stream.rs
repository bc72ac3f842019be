//! The changes of a service's keys, as watches receive them (RD-8).

use super::tree::KeyRange;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::wire::{Blob, List};

/// What a watch subscribes to. It determines the events, so they are the same on every replica.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Topic {
    /// The client needs read access to these keys.
    pub keys: KeyRange,
    /// The keys whose events include the previous value.
    pub previous: List<KeyRange>,
    /// Whether replicas report each revision immediately, even if only other keys have changed.
    pub reports_revisions: bool,
}

/// Maximum ranges in [`Topic::previous`].
pub const MAX_PREVIOUS_RANGES: Frozen<usize> = 64;

/// A place in the events of a topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Position {
    /// All events up to this revision are before the position.
    pub through: u64,
    /// This many events of the next revision are before the position, too.
    pub events: u32,
}

impl Position {
    pub fn after(revision: u64) -> Position {
        Position { through: revision, events: 0 }
    }

    /// The position after the next event, if that has this revision. None if the revision is before
    /// the position.
    pub fn after_event(self, revision: u64) -> Option<Position> {
        let before = self.max(Position::after(revision.checked_sub(1)?));
        if before.through >= revision {
            return None;
        }
        Some(Position { events: before.events.checked_add(1)?, ..before })
    }

    /// The position after the next events, which have these revisions and are complete up to
    /// `through`.
    pub fn after_page(self, revisions: impl Iterator<Item = u64>, through: u64) -> Position {
        let last = revisions.fold(self, |at, revision| at.after_event(revision).unwrap_or(at));
        last.max(Position::after(through))
    }
}

/// The events that follow a position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicChanges {
    /// Each event in the service's encoding, with its revision.
    pub events: Vec<(u64, Blob)>,
    /// There are no other events up to this revision. Later ones belong to the next revision, which
    /// has more.
    pub through: u64,
    /// One of these keys is written before there is more to send. None if there is more already.
    pub awaited: Option<Vec<KeyRange>>,
}
