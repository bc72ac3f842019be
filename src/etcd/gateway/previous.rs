//! The keys for which a feed fetches previous values: those of the watches with `prev_kv`.
//!
//! Each change of the ranges restarts the feed's watch. So they only grow between two cleanups, and a limited
//! number of times.

use quorate_state::KeyRange;
use quorate_state::stream::MAX_PREVIOUS_RANGES;
use std::sync::{Arc, Weak};

/// Maximum bytes of the ranges. Each grant of the feed's watch repeats them.
const MAX_BYTES: usize = 8 << 10;

/// A watch's need for previous values. Dropping it ends the need.
pub(super) struct Interest {
    keys: KeyRange,
    /// The feed's changes have them after this revision.
    pub(super) after: u64,
}

#[derive(Default)]
pub(super) struct PreviousValues {
    /// Each range, and the revision after which the feed has its previous values.
    ranges: Vec<(KeyRange, u64)>,
    interests: Vec<Weak<Interest>>,
    /// Grows with each change of the ranges.
    version: u64,
}

impl PreviousValues {
    pub(super) fn ranges(&self) -> Vec<KeyRange> {
        self.ranges.iter().map(|(keys, _)| keys.clone()).collect()
    }

    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Requests the previous values of these keys, in a feed that has reached a revision.
    pub(super) fn request(&mut self, keys: &KeyRange, through: u64) -> Arc<Interest> {
        if self.interests.len() == self.interests.capacity() {
            self.interests.retain(|interest| interest.strong_count() > 0);
        }
        let interest = Arc::new(Interest { keys: keys.clone(), after: self.cover(keys, through) });
        self.interests.push(Arc::downgrade(&interest));
        interest
    }

    /// Drops the ranges that no watch needs any more.
    pub(super) fn clean_up(&mut self, through: u64) {
        let mut needed = PreviousValues::default();
        for interest in self.interests.iter().filter_map(Weak::upgrade) {
            needed.cover(&interest.keys, through);
        }
        if needed.ranges() != self.ranges() {
            (self.ranges, self.version) = (needed.ranges, self.version + 1);
        }
    }

    /// Adds a range, unless another one covers it. Returns the revision after which it has previous values.
    fn cover(&mut self, keys: &KeyRange, through: u64) -> u64 {
        if let Some((_, after)) = self.ranges.iter().find(|(range, _)| range.covers(keys)) {
            return *after;
        }
        self.ranges.push((keys.clone(), through));
        let bytes =
            |keys: &KeyRange| keys.from.len() + keys.until.as_ref().map_or(0, |it| it.len());
        let bytes: usize = self.ranges.iter().map(|(keys, _)| bytes(keys)).sum();
        if self.ranges.len() > MAX_PREVIOUS_RANGES || bytes > MAX_BYTES {
            self.ranges = vec![(KeyRange::all(), through)];
        }
        self.version += 1;
        through
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_follow_the_watches_that_need_them() {
        let (mut previous, [a, b]) =
            (PreviousValues::default(), [b"a", b"b"].map(|it| KeyRange::prefix(it)));
        let (first, second) = (previous.request(&a, 5), previous.request(&b, 6));
        let version = previous.version();
        let covered = previous.request(&KeyRange::single(b"a1"), 7);
        previous.clean_up(8);
        assert_eq!([first.after, second.after, covered.after], [5, 6, 5]);
        assert_eq!((previous.ranges(), previous.version()), (vec![a, b.clone()], version));
        drop((first, covered));
        previous.clean_up(9);
        assert_eq!((previous.ranges(), previous.version()), (vec![b], version + 1));
    }

    #[test]
    fn many_watches_restart_the_feed_a_limited_number_of_times() {
        let mut previous = PreviousValues::default();
        for key in 0..1_000_u16 {
            previous.request(&KeyRange::single(&key.to_be_bytes()), 1);
        }
        assert_eq!(previous.ranges(), [KeyRange::all()]);
        assert_eq!(previous.version(), MAX_PREVIOUS_RANGES as u64 + 1);
    }
}
