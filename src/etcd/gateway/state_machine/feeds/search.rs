//! Finds how far a new feed can be widened: to the shortest prefix of the wanted keys that the
//! gateway may read.
//!
//! So there is about one feed for each of its rights. More would be expensive, because each feed
//! receives messages for each revision, and a session has room for only so many watches.
//!
//! Adjacent rights, such as those to the prefixes `app1` and `app2`, also allow ranges that have no
//! readable prefix. We move both ends of such a range outwards as far as we may, or else a caller
//! could start another feed with each slightly longer range.

use crate::errors;
use crate::state_machine::Question;
use crate::state_machine::context::{Actor, Event};
use crate::state_machine::transitions::Transition;
use quorate_client::Error;
use quorate_kv::{Content, MAX_KEY_BYTES, Range};
use quorate_state::KeyRange;

/// Each stage is a binary search for the shortest prefix of a bound with which the range is still
/// readable. Only the first one runs, unless it finds nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Prefix,
    /// Tries only the wanted keys themselves.
    Keys,
    Start,
    End,
}

pub(super) struct Search {
    pub(super) actor: Actor,
    pub(super) keys: KeyRange,
    pub(super) after: u64,
    stage: Stage,
    untried: std::ops::Range<usize>,
    /// The length that is being tried.
    length: usize,
    widest: Option<KeyRange>,
}

impl Search {
    /// It begins with the usual case: all keys.
    pub(super) fn new(actor: Actor, keys: KeyRange, after: u64) -> Search {
        let covers = |length: &usize| KeyRange::prefix(&keys.from[..*length]).covers(&keys);
        let untried = 0..(0..=keys.from.len().min(MAX_KEY_BYTES)).take_while(covers).count();
        Search { actor, keys, after, stage: Stage::Prefix, untried, length: 0, widest: None }
    }

    fn candidate(&self) -> KeyRange {
        let known = self.widest.as_ref().unwrap_or(&self.keys).clone();
        let shortened = |bound: &[u8]| KeyRange::prefix(&bound[..self.length]);
        match self.stage {
            Stage::Prefix => shortened(&self.keys.from),
            Stage::Keys => known,
            Stage::Start => KeyRange { from: shortened(&self.keys.from).from, ..known },
            Stage::End => {
                let until = self.keys.until.as_ref().and_then(|until| shortened(until).until);
                KeyRange { until, ..known }
            }
        }
    }

    pub(super) fn question(&self) -> Question {
        Question::Read(Range { limit: 1, content: Content::Keys, ..Range::of(self.candidate()) })
    }

    /// Returns the result, unless another question must follow.
    pub(super) fn on_event(&mut self, event: Event) -> Option<Result<KeyRange, Error>> {
        match event {
            Event::Failed(error) if errors::is_final(&error) && self.stage != Stage::Keys => {
                self.untried.start = self.length + 1
            }
            Event::Failed(error) => return Some(Err(error)),
            _ => {
                self.untried.end = self.length;
                self.widest = Some(self.candidate());
            }
        }
        while self.untried.is_empty() {
            let (stage, lengths) = match self.stage {
                Stage::Prefix if self.widest.is_none() => (Stage::Keys, 1),
                Stage::Keys => {
                    Transition::FeedHasNoPrefix.note();
                    (Stage::Start, self.keys.from.len())
                }
                Stage::Start => {
                    (Stage::End, self.keys.until.as_ref().map_or(0, |end| end.len() + 1))
                }
                Stage::Prefix | Stage::End => return self.widest.take().map(Ok),
            };
            self.stage = stage;
            self.untried = 0..lengths;
        }
        self.length = self.untried.start.midpoint(self.untried.end);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_kv::KvRefusal;
    use quorate_state::Denial;

    /// What a search finds if the gateway may read exactly one range of keys.
    fn search(keys: KeyRange, readable: &KeyRange) -> Option<KeyRange> {
        let mut search = Search::new(Actor::Mirror, keys, 0);
        loop {
            let keys = search.candidate();
            let event = if readable.covers(&keys) {
                Event::News
            } else {
                let denial = Denial::Forbidden { keys, is_write: false };
                Event::Failed(Error::Refused(KvRefusal::Denied(denial)))
            };
            if let Some(result) = search.on_event(event) {
                return result.ok();
            }
        }
    }

    #[test]
    fn all_ranges_across_two_adjacent_rights_share_one_feed() {
        let both = KeyRange::between("app1", "app3");
        for from in ["app1", "app1\0", "app1/some/key", "app1z"] {
            for until in ["app2\0", "app20001", "app20002", "app2/some/key", "app3"] {
                let found = search(KeyRange::between(from, until), &both);
                assert_eq!(found.as_ref(), Some(&both), "from {from:?} until {until:?}");
            }
        }
        assert_eq!(search(KeyRange::between("app1", "app3\0"), &both), None);
    }
}
