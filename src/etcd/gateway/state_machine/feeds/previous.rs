//! The keys for which a feed fetches previous values: those of the watches with `prev_kv`.
//!
//! The feed follows their needs with a delay, because each change restarts its watch in the
//! cluster. Meanwhile, a watch reads the changes that lack its previous values from the history.

use quorate_state::KeyRange;
use quorate_state::stream::MAX_PREVIOUS_RANGES;

/// Maximum bytes of the ranges. Each grant of the feed's watch repeats them.
const MAX_BYTES: usize = 8 << 10;

#[derive(Default)]
pub(super) struct PreviousValues {
    /// Each range, and the revision after which the feed has its previous values.
    ranges: Vec<(KeyRange, u64)>,
}

impl PreviousValues {
    pub(super) fn ranges(&self) -> Vec<KeyRange> {
        self.ranges.iter().map(|(keys, _)| keys.clone()).collect()
    }

    /// The revision after which the feed has the previous values of these keys.
    pub(super) fn known_after(&self, keys: &KeyRange) -> Option<u64> {
        self.ranges.iter().filter(|(range, _)| range.covers(keys)).map(|(_, after)| *after).min()
    }

    /// Takes the ranges that the watches need now, in a feed that has reached a revision. Returns
    /// whether they changed.
    pub(super) fn update<'a>(
        &mut self,
        wanted: impl Iterator<Item = &'a KeyRange>,
        through: u64,
    ) -> bool {
        let mut needed: Vec<KeyRange> = Vec::new();
        for keys in wanted {
            if !needed.iter().any(|range| range.covers(keys)) {
                needed.push(keys.clone());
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
    fn many_ranges_become_one() {
        let mut previous = PreviousValues::default();
        let wanted = Vec::from_iter((0..1_000_u16).map(|key| KeyRange::single(key.to_be_bytes())));
        assert!(previous.update(wanted.iter(), 1));
        assert_eq!(previous.ranges(), [KeyRange::all()]);
    }
}
