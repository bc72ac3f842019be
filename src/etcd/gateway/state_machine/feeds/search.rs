//! Finds how far a new feed can be widened: to the shortest prefix of the wanted keys that the
//! gateway may read.
//!
//! So there is about one feed for each of its rights. More would be expensive, because each feed
//! receives messages for each revision.

use crate::errors;
use crate::state_machine::Question;
use crate::state_machine::context::{Actor, Event};
use crate::state_machine::transitions::Transition;
use quorate_client::Error;
use quorate_kv::{Content, MAX_KEY_BYTES, Range};
use quorate_state::KeyRange;

/// A binary search for the length of that prefix. It begins with the usual case: all keys.
pub(super) struct Search {
    pub(super) actor: Actor,
    pub(super) keys: KeyRange,
    pub(super) after: u64,
    untried: std::ops::Range<usize>,
    /// None if no prefix is left, and the keys themselves are tried.
    length: Option<usize>,
    widest: Option<KeyRange>,
}

impl Search {
    pub(super) fn new(actor: Actor, keys: KeyRange, after: u64) -> Search {
        let covers = |length: &usize| KeyRange::prefix(&keys.from[..*length]).covers(&keys);
        let untried = 0..(0..=keys.from.len().min(MAX_KEY_BYTES)).take_while(covers).count();
        Search { actor, keys, after, untried, length: Some(0), widest: None }
    }

    fn candidate(&self) -> KeyRange {
        self.length.map_or(self.keys.clone(), |length| KeyRange::prefix(&self.keys.from[..length]))
    }

    pub(super) fn question(&self) -> Question {
        Question::Read(Range { limit: 1, content: Content::Keys, ..Range::of(self.candidate()) })
    }

    /// Returns the result, unless another question must follow.
    pub(super) fn on_event(&mut self, event: Event) -> Option<Result<KeyRange, Error>> {
        match (event, self.length) {
            (Event::Failed(error), Some(length)) if errors::is_final(&error) => {
                self.untried.start = length + 1
            }
            (Event::Failed(error), _) => return Some(Err(error)),
            (_, Some(length)) => {
                self.untried.end = length;
                self.widest = Some(self.candidate());
            }
            (_, None) => {
                Transition::FeedHasNoPrefix.note();
                return Some(Ok(self.candidate()));
            }
        }
        if self.untried.is_empty() {
            self.length = None;
            return self.widest.take().map(Ok);
        }
        self.length = Some(self.untried.start.midpoint(self.untried.end));
        None
    }
}
