//! Round-robin scheduling at the primary: who competes for turns, and whose turn is next (SC-1).

use super::pool::Requester;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Instant};
use quorate_state::State;
use std::collections::BTreeMap;
use std::ops::Bound;

/// A participant in the top level of the round-robin. Each gets one turn in each round, however
/// many client keys and processes it has.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Contender {
    /// The timer reports of a replica, or its announcements of keys.
    Replica(Requester),
    Party(Name),
    /// A client that belongs to no party (organisation), and so gets turns of its own.
    Client(ClientId),
}

impl Contender {
    pub(super) fn of(requester: Requester, state: &State) -> Contender {
        let Some(client) = requester.client() else { return Contender::Replica(requester) };
        let party = state.client(client).and_then(|record| record.owner.party().cloned());
        party.map_or(Contender::Client(client), Contender::Party)
    }
}

/// A position in a round-robin over sorted keys. Because the position is a key and not an index,
/// nobody is served twice while another one waits, even if keys are added or removed.
pub(super) struct Turn<K>(Bound<K>);

impl<K> Default for Turn<K> {
    fn default() -> Self {
        Turn(Bound::Unbounded)
    }
}

impl<K: Ord + Clone> Turn<K> {
    /// Returns the key in `waiting` whose turn comes next.
    pub(super) fn next<V>(&self, waiting: &BTreeMap<K, V>) -> Option<K> {
        let in_this_round = waiting.range((self.0.as_ref(), Bound::Unbounded));
        in_this_round.chain(waiting).next().map(|(key, _)| key.clone())
    }

    /// The bound from which to search for the key whose turn comes next.
    pub(super) fn place(&self) -> Bound<K> {
        self.0.clone()
    }

    pub(super) fn pass_beyond(&mut self, served: K) {
        self.0 = Bound::Excluded(served);
    }

    pub(super) fn give_to(&mut self, next: K) {
        self.0 = Bound::Included(next);
    }
}

/// Tracks the activity in a group, so that we can tell for any member when some other member was
/// last active (SC-2).
pub(super) struct Activity<K> {
    latest: Option<(K, Instant)>,
    /// When any member other than the one in `latest` was last active.
    before: Option<Instant>,
}

impl<K> Default for Activity<K> {
    fn default() -> Self {
        Activity { latest: None, before: None }
    }
}

impl<K: Eq> Activity<K> {
    pub(super) fn note(&mut self, active: K, now: Instant) {
        self.before = self.of_others(&active);
        self.latest = Some((active, now));
    }

    pub(super) fn of_others(&self, own: &K) -> Option<Instant> {
        match &self.latest {
            Some((latest, at)) if latest != own => Some(*at),
            _ => self.before,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_goes_on_behind_the_last_served_one_even_if_that_has_left() {
        let mut turn = Turn::default();
        let waiting = BTreeMap::from([(1, ()), (3, ()), (5, ())]);
        assert_eq!(turn.next(&waiting), Some(1));
        turn.pass_beyond(2);
        assert_eq!(turn.next(&waiting), Some(3));
        turn.pass_beyond(5);
        assert_eq!(turn.next(&waiting), Some(1));
        turn.give_to(5);
        assert_eq!(turn.next(&waiting), Some(5));
    }

    #[test]
    fn own_activity_neither_counts_nor_hides_that_of_others() {
        let mut activity = Activity::default();
        activity.note('a', Instant(1));
        assert_eq!(activity.of_others(&'a'), None);
        activity.note('b', Instant(2));
        activity.note('b', Instant(3));
        assert_eq!(activity.of_others(&'b'), Some(Instant(1)));
        assert_eq!(activity.of_others(&'a'), Some(Instant(3)));
    }
}
