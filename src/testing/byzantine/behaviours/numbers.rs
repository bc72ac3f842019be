//! False numbers, for any field.
//!
//! A liar that only exaggerates cannot reveal a check that is wrong in the other direction. So all
//! liars take their numbers from here.

use quorate_core::random::Random;

/// Both neighbours of a number, which find off-by-one errors, and both extremes, which find
/// overflows and missing bounds. None of them is the truth.
pub(super) fn false_numbers(truth: u64) -> Vec<u64> {
    let mut lies = vec![0, truth.saturating_sub(1), truth.saturating_add(1), u64::MAX];
    lies.dedup();
    lies.retain(|lie| *lie != truth);
    lies
}

/// Draws one of the [`false_numbers`], or one that is far off in either direction. Unlike the
/// extremes, that is still plausible, and so gets past the verifier.
pub(super) fn false_number(random: &mut Random, truth: u64) -> u64 {
    let mut lies = false_numbers(truth);
    lies.extend(truth.checked_add(random.between(2, 1_000)));
    lies.extend((truth > 0).then(|| random.below(truth)));
    *random.pick(&lies).expect("zero and the maximum are not both true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lies_go_in_both_directions_and_are_never_true() {
        assert_eq!(false_numbers(7), [0, 6, 8, u64::MAX]);
        assert_eq!(false_numbers(0), [1, u64::MAX]);
        assert_eq!(false_numbers(u64::MAX), [0, u64::MAX - 1]);
    }
}
