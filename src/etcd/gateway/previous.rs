//! The keys for which a feed fetches previous values: those of the watches with `prev_kv`.
//!
//! The feed follows their needs with a delay, because each change restarts its watch in the
//! cluster. Meanwhile, a watch reads the changes that lack its previous values from the history.

use quorate_state::KeyRange;
use quorate_state::stream::MAX_PREVIOUS_RANGES;
use std::sync::{Arc, Weak};

/// Maximum bytes of the ranges. Each grant of the feed's watch repeats them.
const MAX_BYTES: usize = 8 << 10;

/// A watch's need for the previous values of these keys. Dropping it ends the need.
pub(super) struct Interest(KeyRange);

#[derive(Default)]
pub(super) struct PreviousValues {
    /// Each range, and the revision after which the feed has its previous values.
    ranges: Vec<(KeyRange, u64)>,
    interests: Vec<Weak<Interest>>,
}

impl PreviousValues {
    pub(super) fn ranges(&self) -> Vec<KeyRange> {
        self.ranges.iter().map(|(keys, _)| keys.clone()).collect()
    }

    /// The revision after which the feed has the previous values of these keys.
    pub(super) fn known_after(&self, keys: &KeyRange) -> Option<u64> {
        self.ranges.iter().filter(|(range, _)| range.covers(keys)).map(|(_, after)| *after).min()
    }

    pub(super) fn request(&mut self, keys: &KeyRange) -> Arc<Interest> {
        if self.interests.len() == self.interests.capacity() {
            self.interests.retain(|interest| interest.strong_count() > 0);
        }
        let interest = Arc::new(Interest(keys.clone()));
        self.interests.push(Arc::downgrade(&interest));
        interest
    }

    /// Takes the ranges that the watches need now, in a feed that has reached a revision. Returns
    /// whether they changed.
    pub(super) fn update(&mut self, through: u64) -> bool {
        let mut needed: Vec<KeyRange> = Vec::new();
        for interest in self.interests.iter().filter_map(Weak::upgrade) {
            if !needed.iter().any(|range| range.covers(&interest.0)) {
                needed.push(interest.0.clone());
                let bytes = |keys: &KeyRange| {
                    keys.from.len() + keys.until.as_ref().map_or(0, |until| until.len())
                };
                if needed.len() > MAX_PREVIOUS_RANGES
                    || needed.iter().map(bytes).sum::<usize>() > MAX_BYTES
                {
                    needed = vec![KeyRange::all()];
                }
            }
        }
        let has_changed = needed != self.ranges();
        let with_start = |keys| {
            let after = self.known_after(&keys).unwrap_or(through);
            (keys, after)
        };
        self.ranges = needed.into_iter().map(with_start).collect();
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_follow_the_watches_that_need_them() {
        let mut previous = PreviousValues::default();
        let [a, b, a1] = [&b"a"[..], b"b", b"a1"].map(KeyRange::prefix);
        let first = previous.request(&a);
        assert!(previous.known_after(&a).is_none() && previous.update(5));
        let _others = [previous.request(&b), previous.request(&a1)];
        assert!(previous.update(6) && !previous.update(7));
        drop(first);
        assert!(previous.update(8));
        assert_eq!([a, b, a1].map(|keys| previous.known_after(&keys)), [None, Some(6), Some(5)]);
    }

    #[test]
    fn many_ranges_become_one() {
        let mut previous = PreviousValues::default();
        let request = |key: u16| previous.request(&KeyRange::single(key.to_be_bytes()));
        let _interests: Vec<_> = (0..1_000).map(request).collect();
        assert!(previous.update(1));
        assert_eq!(previous.ranges(), [KeyRange::all()]);
    }
}
