//! Fast multiplication of a fixed point by public scalars.
//!
//! The product is a sum of precomputed multiples, one for each signed byte of the scalar. The
//! running time reveals the scalar, so use it only for verification, never for signing. The
//! constant-time tables of [`curve25519_dalek`] take twice as long.

use curve25519_dalek::edwards::EdwardsPoint;
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::Identity;

/// Bytes of a scalar.
const BYTES: usize = 32;

/// Maximum absolute value of a signed byte.
const MAX_DIGIT: usize = 128;

/// The precomputed multiples of one point: 640 KiB.
pub(super) struct PointTable {
    /// Row `i` holds the multiples by `256^i * 1` to `256^i * MAX_DIGIT`.
    rows: Vec<[EdwardsPoint; MAX_DIGIT]>,
}

/// A sum of points.
///
/// It collects all points before adding them: most of a table is not in the processor's cache, and
/// memory serves many loads at once as fast as a single load.
pub(super) struct Sum {
    points: Vec<(bool, EdwardsPoint)>,
}

impl PointTable {
    pub(super) fn of(point: &EdwardsPoint) -> PointTable {
        let mut first = *point;
        let rows = (0..BYTES).map(|_| {
            let mut next = EdwardsPoint::identity();
            let row = [(); MAX_DIGIT].map(|()| {
                next += first;
                next
            });
            first = row[MAX_DIGIT - 1] + row[MAX_DIGIT - 1];
            row
        });
        PointTable { rows: rows.collect() }
    }
}

impl Sum {
    pub(super) fn new() -> Sum {
        Sum { points: Vec::with_capacity(2 * BYTES) }
    }

    pub(super) fn add(self, table: &PointTable, scalar: &Scalar) -> Sum {
        self.with(table, scalar, false)
    }

    pub(super) fn subtract(self, table: &PointTable, scalar: &Scalar) -> Sum {
        self.with(table, scalar, true)
    }

    fn with(mut self, table: &PointTable, scalar: &Scalar, is_subtracted: bool) -> Sum {
        let mut carry = 0;
        for (row, byte) in table.rows.iter().zip(scalar.as_bytes()) {
            let digit = usize::from(*byte) + carry;
            let is_negative = digit > MAX_DIGIT;
            carry = usize::from(is_negative);
            let size = if is_negative { 2 * MAX_DIGIT - digit } else { digit };
            if let Some(column) = size.checked_sub(1) {
                self.points.push((is_negative != is_subtracted, row[column]));
            }
        }
        // A scalar is below 2^253.
        assert_eq!(carry, 0, "the highest byte of a scalar is small");
        self
    }

    pub(super) fn total(&self) -> EdwardsPoint {
        let zero = EdwardsPoint::identity();
        self.points.iter().fold(
            zero,
            |sum, (is_subtracted, point)| {
                if *is_subtracted { sum - point } else { sum + point }
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use curve25519_dalek::constants::ED25519_BASEPOINT_POINT as BASE;
    use proptest::prelude::*;

    #[test]
    fn product_is_correct_for_extreme_scalars() {
        let base = PointTable::of(&BASE);
        let mut all: Vec<Scalar> = (0..600u64).map(Scalar::from).collect();
        all.extend((0..600u64).map(|below| -Scalar::from(below)));
        // Every byte at the boundary between the signs, with carries through all bytes.
        all.extend([0x7f, 0x80, 0x81, 0xff].map(|byte| {
            let mut bytes = [byte; 32];
            bytes[31] = 0x0f;
            Scalar::from_bytes_mod_order(bytes)
        }));
        for scalar in all {
            assert_eq!(Sum::new().add(&base, &scalar).total(), scalar * BASE, "{scalar:?}");
        }
    }

    proptest! {
        #[test]
        fn sum_equals_sum_of_products(added: [u8; 64], subtracted: [u8; 64], key: u64) {
            let scalar = |bytes| Scalar::from_bytes_mod_order_wide(bytes);
            let (added, subtracted) = (scalar(&added), scalar(&subtracted));
            let point = Scalar::from(key) * BASE;
            let sum = Sum::new().add(&PointTable::of(&BASE), &added);
            let sum = sum.subtract(&PointTable::of(&point), &subtracted);
            prop_assert_eq!(sum.total(), added * BASE - subtracted * point);
        }
    }
}
