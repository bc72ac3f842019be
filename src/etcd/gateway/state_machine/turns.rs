//! A first-come, first-served queue for each key that somebody waits for.

use std::collections::BTreeMap;

/// Each member is in at most one of the queues. The first one in a queue has its turn.
pub(super) struct Turns<Key, Member> {
    queues: BTreeMap<(Key, u64), Member>,
    places: BTreeMap<Member, (Key, u64)>,
    arrivals: u64,
}

impl<Key, Member> Default for Turns<Key, Member> {
    fn default() -> Self {
        Turns { queues: BTreeMap::new(), places: BTreeMap::new(), arrivals: 0 }
    }
}

impl<Key: Ord + Clone, Member: Ord + Copy> Turns<Key, Member> {
    /// Returns whether it is the member's turn.
    pub(super) fn join(&mut self, key: Key, member: Member) -> bool {
        let is_first = self.first(&key).is_none();
        self.arrivals += 1;
        self.queues.insert((key.clone(), self.arrivals), member);
        let earlier = self.places.insert(member, (key, self.arrivals));
        assert!(earlier.is_none(), "a member leaves one queue before it joins another");
        is_first
    }

    /// Takes a member out of its queue, if it is in one. Returns the member whose turn begins.
    pub(super) fn leave(&mut self, member: Member) -> Option<Member> {
        let place = self.places.remove(&member)?;
        let had_turn = self.first(&place.0) == Some(member);
        self.queues.remove(&place);
        self.first(&place.0).filter(|_| had_turn)
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.places.is_empty()
    }

    pub(super) fn first(&self, key: &Key) -> Option<Member> {
        let ((found, _), member) = self.queues.range((key.clone(), 0)..).next()?;
        (found == key).then_some(*member)
    }
}
