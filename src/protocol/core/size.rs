//! Numbers of bytes as text. Everything that is printed parses to the same value.

use std::fmt;
use std::str::FromStr;

const UNITS: [(u64, &str); 4] =
    [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];

/// A number of bytes: `64MiB` in text, and a plain number in JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, serde::Serialize)]
pub struct Size(pub u64);

/// The text is not a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a size, e.g. 65536, 64MiB or 4GiB")]
pub struct SizeError;

impl Size {
    /// Rounds a measurement down for display, to the largest unit that leaves two digits.
    pub fn rounded(self) -> Size {
        let unit = UNITS.into_iter().find(|(unit, _)| self.0 / unit >= 10);
        unit.map_or(self, |(unit, _)| Size(self.0 - self.0 % unit))
    }
}

/// The exact value, in the largest unit that divides it.
impl fmt::Display for Size {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = UNITS.into_iter().find(|(unit, _)| self.0 > 0 && self.0.is_multiple_of(*unit));
        let (unit, symbol) = unit.unwrap_or((1, "B"));
        out.pad(&format!("{}{symbol}", self.0 / unit))
    }
}

impl FromStr for Size {
    type Err = SizeError;

    fn from_str(text: &str) -> Result<Size, SizeError> {
        // The unit was probably forgotten.
        if text.contains('.') && text.ends_with(|last: char| last.is_ascii_digit()) {
            return Err(SizeError);
        }
        parse_size::parse_size(text).map(Size).map_err(|_| SizeError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn printed_sizes_parse(bits: u64, shift in 0..64) {
            for size in [Size(bits >> shift), Size(bits >> shift).rounded(), Size(u64::MAX)] {
                assert_eq!(size.to_string().parse(), Ok(size));
            }
        }
    }

    #[test]
    fn fraction_needs_a_unit() {
        assert_eq!(["1.5", "1.5KiB"].map(str::parse), [Err(SizeError), Ok(Size(1536))]);
    }

    #[test]
    fn sizes_are_exact_unless_rounded() {
        let sizes = [Size(0), Size(1025), Size(1 << 30), Size(13_000_000).rounded()];
        assert_eq!(sizes.map(|size| size.to_string()), ["0B", "1025B", "1GiB", "12MiB"]);
    }
}
