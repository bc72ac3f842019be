//! Checks whether the operations on a key are linearizable.
//!
//! It uses the algorithm of Wing and Gong, with Lowe's cache of visited states.

use quorate_core::types::Instant;
use quorate_core::wire::Blob;
use std::collections::BTreeSet;

/// An operation on one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Writes this value.
    Put(Blob),
    /// Removes the key.
    Delete,
    /// Reads this result; none if no answer came.
    Get(Option<Option<Blob>>),
    /// Replaces an expected value by another, and tells whether it did; none if no answer came.
    CompareAndSet(Option<Blob>, Blob, Option<bool>),
}

/// An operation as its client saw it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub action: Action,
    /// Time at which it was submitted.
    pub asked: Instant,
    /// Time of the answer. Without one, the operation may be executed at any later time, or never.
    pub answered: Option<Instant>,
}

/// Returns the value after an action, if its result is possible with this value.
fn apply(action: &Action, value: &Option<Blob>) -> Option<Option<Blob>> {
    match action {
        Action::Put(new) => Some(Some(new.clone())),
        Action::Delete => Some(None),
        Action::Get(None) => Some(value.clone()),
        Action::Get(Some(seen)) => (seen == value).then(|| value.clone()),
        Action::CompareAndSet(expected, new, outcome) => {
            let matches = expected == value;
            match outcome {
                Some(done) if *done != matches => None,
                _ if matches => Some(Some(new.clone())),
                _ => Some(value.clone()),
            }
        }
    }
}

/// Result of the check of one key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Judgement {
    /// An order exists that respects time and explains all answers.
    Linearizable,
    /// No such order exists.
    Impossible,
    /// The search was given up after too many states.
    Undecided,
}

/// Maximum states visited for one key.
const MAX_STATES: usize = 50_000;

/// Checks the operations on one key, which has no value at first.
pub fn judge(events: &[Event]) -> Judgement {
    let mut order: Vec<&Event> = events.iter().collect();
    order.sort_by_key(|event| event.asked);
    let mut tried: BTreeSet<(Vec<u64>, Option<Blob>)> = BTreeSet::new();
    // Depth-first search. Each entry holds the operations taken so far and the value after them.
    let mut stack: Vec<(Vec<u64>, Option<Blob>)> = vec![(vec![0; order.len().div_ceil(64)], None)];
    let has = |taken: &[u64], index: usize| taken[index / 64] >> (index % 64) & 1 == 1;
    while let Some((taken, value)) = stack.pop() {
        let open = order.iter().enumerate().filter(|(index, _)| !has(&taken, *index));
        let deadline = open.clone().filter_map(|(_, event)| event.answered).min();
        let Some(deadline) = deadline else { return Judgement::Linearizable };
        if tried.len() > MAX_STATES {
            return Judgement::Undecided;
        }
        for (index, event) in open {
            if event.asked > deadline {
                break;
            }
            if let Some(next) = apply(&event.action, &value) {
                let mut then = taken.clone();
                then[index / 64] |= 1 << (index % 64);
                if tried.insert((then.clone(), next.clone())) {
                    stack.push((then, next));
                }
            }
        }
    }
    Judgement::Impossible
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_linearizable(events: &[Event]) -> bool {
        judge(events) == Judgement::Linearizable
    }

    fn event(action: Action, asked: u64, answered: u64) -> Event {
        Event { action, asked: Instant(asked), answered: Some(Instant(answered)) }
    }

    fn saw(value: Option<&str>) -> Action {
        Action::Get(Some(value.map(Blob::from)))
    }

    fn put(value: &str) -> Action {
        Action::Put(Blob::from(value))
    }

    #[test]
    fn accepts_read_of_latest_write() {
        assert!(is_linearizable(&[event(put("a"), 0, 1), event(saw(Some("a")), 2, 3)]));
    }

    #[test]
    fn rejects_stale_read() {
        let events = [event(put("a"), 0, 1), event(put("b"), 2, 3), event(saw(Some("a")), 4, 5)];
        assert!(!is_linearizable(&events));
    }

    #[test]
    fn rejects_lost_write() {
        assert!(!is_linearizable(&[event(put("a"), 0, 1), event(saw(None), 2, 3)]));
    }

    #[test]
    fn rejects_older_value_in_later_read() {
        let events = [
            event(put("x"), 0, 1),
            event(put("y"), 2, 20),
            event(saw(Some("y")), 3, 4),
            event(saw(Some("x")), 5, 6),
        ];
        assert!(!is_linearizable(&events));
    }

    #[test]
    fn accepts_any_order_of_concurrent_writes() {
        for seen in ["a", "b"] {
            let events =
                [event(put("a"), 0, 10), event(put("b"), 0, 10), event(saw(Some(seen)), 11, 12)];
            assert!(is_linearizable(&events));
        }
    }

    #[test]
    fn accepts_unanswered_write_executed_or_not() {
        let lost = Event { action: put("a"), asked: Instant(0), answered: None };
        assert!(is_linearizable(&[lost.clone(), event(saw(None), 1, 2)]));
        assert!(is_linearizable(&[lost.clone(), event(saw(Some("a")), 1, 2)]));
        let back = [lost, event(saw(Some("a")), 1, 2), event(saw(None), 3, 4)];
        assert!(!is_linearizable(&back));
    }

    #[test]
    fn rejects_two_successful_swaps_of_one_value() {
        let swap = |to: &str, done| {
            Action::CompareAndSet(Some(Blob::from("a")), Blob::from(to), Some(done))
        };
        let both_succeed =
            [event(put("a"), 0, 1), event(swap("b", true), 2, 9), event(swap("c", true), 2, 9)];
        assert!(!is_linearizable(&both_succeed));
        let one_succeeds =
            [event(put("a"), 0, 1), event(swap("b", true), 2, 9), event(swap("c", false), 2, 9)];
        assert!(is_linearizable(&one_succeeds));
    }
}
