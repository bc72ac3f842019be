//! Finds the watches that a change matches, without visiting the others.

use crate::state_machine::CallId;
use quorate_core::wire::Blob;
use quorate_state::KeyRange;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Stands for the whole key among the lengths of prefixes.
const WHOLE_KEY: usize = usize::MAX;

/// A call, and its own number for the subscription.
pub(crate) type SubscriberId = (CallId, i64);

/// The place of a change: its revision, and its index among the changes of that revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) revision: u64,
    pub(super) index: usize,
}

impl Position {
    pub(super) fn start_of(revision: u64) -> Position {
        Position { revision, index: 0 }
    }

    pub(super) fn end_of(revision: u64) -> Position {
        Position { revision, index: usize::MAX }
    }
}

pub(super) struct Subscriber {
    pub(super) keys: KeyRange,
    pub(super) wants_previous: bool,
    /// It has seen all changes before this revision.
    pub(super) next: u64,
    /// The first and the last change in the feed that this watch may match and has not seen.
    pub(super) unseen: Option<(Position, Position)>,
}

impl Subscriber {
    pub(super) fn add_unseen(&mut self, first: Position, last: Position) {
        self.unseen = Some(
            self.unseen
                .map_or((first, last), |(old_first, old_last)| (old_first, old_last.max(last))),
        );
    }
}

#[derive(Default)]
pub(super) struct Subscribers {
    all: BTreeMap<SubscriberId, Subscriber>,
    /// Each subscriber under the longest prefix of all its keys, grouped by the lengths of these
    /// prefixes.
    by_prefix: BTreeMap<usize, HashMap<Blob, BTreeSet<SubscriberId>>>,
    /// The subscribers that a change has matched, until the feed takes them.
    pub(super) woken: BTreeSet<SubscriberId>,
}

/// The length of the longest prefix that all keys of a range share.
pub(super) fn prefix_length(keys: &KeyRange) -> usize {
    if keys.is_single() {
        return WHOLE_KEY;
    }
    let until = keys.until.as_deref().unwrap_or_default();
    let common = keys.from.iter().zip(until).take_while(|(one, other)| one == other).count();
    let covers = |length: &usize| KeyRange::prefix(&keys.from[..*length]).covers(keys);
    common + Vec::from_iter(common + 1..=keys.from.len()).partition_point(covers)
}

fn prefix(key: &[u8], length: usize) -> &[u8] {
    key.get(..length).unwrap_or(key)
}

impl Subscribers {
    pub(super) fn add(&mut self, id: SubscriberId, subscriber: Subscriber) {
        let length = prefix_length(&subscriber.keys);
        let prefix = prefix(&subscriber.keys.from, length).into();
        self.by_prefix.entry(length).or_default().entry(prefix).or_default().insert(id);
        self.all.insert(id, subscriber);
    }

    pub(super) fn remove(&mut self, id: SubscriberId) {
        let Subscriber { keys, .. } = self.all.remove(&id).expect("a subscription ends once");
        let length = prefix_length(&keys);
        let group = self.by_prefix.entry(length).or_default();
        let prefix = prefix(&keys.from, length);
        if group.get_mut(prefix).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            group.remove(prefix);
        }
        if group.is_empty() {
            self.by_prefix.remove(&length);
        }
    }

    pub(super) fn get(&mut self, id: SubscriberId) -> &mut Subscriber {
        self.all.get_mut(&id).expect("the subscription has not ended")
    }

    pub(super) fn all(&mut self) -> impl Iterator<Item = &mut Subscriber> {
        self.all.values_mut()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = SubscriberId> {
        self.all.keys().copied()
    }

    /// Wakes the subscribers of a changed key. Returns how many it has examined.
    pub(super) fn on_change(&mut self, key: &[u8], position: Position) -> usize {
        let groups =
            self.by_prefix.iter().filter_map(|(length, group)| group.get(prefix(key, *length)));
        let examined = groups.flatten().inspect(|id| {
            if let Some(subscriber) =
                self.all.get_mut(id).filter(|subscriber| subscriber.keys.contains(key))
            {
                subscriber.add_unseen(position, position);
                self.woken.insert(**id);
            }
        });
        examined.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscribe(subscribers: &mut Subscribers, keys: KeyRange) -> SubscriberId {
        let id = (CallId(0), subscribers.all.len() as i64);
        subscribers.add(id, Subscriber { keys, wants_previous: false, next: 1, unseen: None });
        id
    }

    #[test]
    fn change_wakes_exactly_the_ranges_that_contain_its_key() {
        let bytes = [&[][..], &[0], &[1], &[2], &[0xff]];
        let keys: Vec<Vec<u8>> =
            bytes.iter().flat_map(|first| bytes.map(|last| [first, last].concat())).collect();
        let ends = || keys.iter().map(|key| Some(key[..].into())).chain([None]);
        let ranges = keys
            .iter()
            .flat_map(|from| ends().map(|until| KeyRange { from: from[..].into(), until }));
        let mut subscribers = Subscribers::default();
        let ids: Vec<_> = ranges.map(|keys| subscribe(&mut subscribers, keys)).collect();
        for key in &keys {
            subscribers.on_change(key, Position::start_of(1));
            for Subscriber { keys, unseen, .. } in subscribers.all() {
                assert_eq!(unseen.take().is_some(), keys.contains(key), "{keys:?} {key:?}");
            }
        }
        for id in ids {
            subscribers.remove(id);
        }
        assert!(subscribers.by_prefix.is_empty());
    }

    /// Trying each length would take hours.
    #[test]
    fn prefix_of_the_longest_bound_is_found() {
        let keys = KeyRange { from: vec![0xff; 1 << 20].into(), until: None };
        assert_eq!(prefix_length(&keys), 1 << 20);
    }

    #[test]
    fn change_examines_no_watches_of_other_keys_and_prefixes() {
        let mut subscribers = Subscribers::default();
        for number in 0..1_000 {
            subscribe(&mut subscribers, KeyRange::single(format!("pods/{number}").as_bytes()));
            subscribe(&mut subscribers, KeyRange::prefix(format!("pods/{number}/").as_bytes()));
        }
        let examined = ["pods/12", "pods/12/a", "pods/12a"]
            .map(|key| subscribers.on_change(key.as_bytes(), Position::start_of(1)));
        assert_eq!(examined, [1, 1, 0]);
    }
}
