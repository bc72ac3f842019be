//! Which keys a client may read and write (CM-4), and how often (WK-2).

use super::tree::KeyRange;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::wire::List;

/// Maximum ranges in the rights of a client.
pub const MAX_RANGES: Frozen<usize> = 64;

/// Maximum bytes of all bounds in the rights of a client.
pub const MAX_BYTES: Frozen<usize> = 16 << 10;

/// Keys that a client may read or write.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Right {
    /// The keys.
    pub keys: KeyRange,
    /// Whether the client may read them.
    pub read: bool,
    /// Whether the client may write them.
    pub write: bool,
}

/// The rights of a client. By default, it may read and write everything.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Rights {
    /// The keys that it may read or write. Others are forbidden.
    pub keys: List<Right>,
    /// How many operations are executed for it in a second, on average; none if there is no limit.
    pub max_rate: Option<u32>,
    /// Maximum bytes of the data that it wrote; none if there is no limit.
    pub max_bytes: Option<u64>,
}

impl Default for Rights {
    fn default() -> Rights {
        let everything = Right { keys: KeyRange::all(), read: true, write: true };
        Rights { keys: vec![everything].into(), max_rate: None, max_bytes: None }
    }
}

/// Keys that an operation reads or writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Touched {
    /// The keys.
    pub keys: KeyRange,
    /// Whether the operation writes them. Else it reads them.
    pub is_written: bool,
}

impl Touched {
    /// Reads all keys of a range.
    pub fn read(keys: KeyRange) -> Touched {
        Touched { keys, is_written: false }
    }

    /// Writes keys of a range.
    pub fn written(keys: KeyRange) -> Touched {
        Touched { keys, is_written: true }
    }
}

impl Rights {
    /// Whether a client may read and write everything.
    pub fn are_unlimited(&self) -> bool {
        let all = |right: &Right| right.read && right.write && right.keys == KeyRange::all();
        self.keys.iter().any(all)
    }

    /// Whether a client's data counts against the quota of its party (CM-12). A quota of its own
    /// does not exempt it: a party could otherwise ask for a large one, and fill the store.
    pub fn use_party_quota(&self) -> bool {
        self.max_bytes.is_some() || !self.are_unlimited()
    }

    /// Whether a client may write at least one key.
    pub fn allow_some_write(&self) -> bool {
        self.keys.iter().any(|right| right.write && !right.keys.is_empty())
    }

    /// Whether a client may do this. Several ranges may cover the keys together.
    pub fn allow(&self, touched: &Touched) -> bool {
        let KeyRange { from, until } = &touched.keys;
        let is_right = |right: &&Right| if touched.is_written { right.write } else { right.read };
        let mut covered = from.clone();
        loop {
            if until.as_ref().is_some_and(|until| covered >= *until) {
                return true;
            }
            let next =
                self.keys.iter().filter(is_right).find(|right| right.keys.contains(&covered));
            match next.map(|right| &right.keys.until) {
                None => return false,
                Some(None) => return true,
                Some(Some(end)) => covered = end.clone(),
            }
        }
    }

    /// Whether the ranges and the rate are within their limits.
    pub fn are_valid(&self) -> bool {
        let bytes =
            |keys: &KeyRange| keys.from.len() + keys.until.as_ref().map_or(0, |end| end.len());
        let bytes: usize = self.keys.iter().map(|right| bytes(&right.keys)).sum();
        self.keys.len() <= MAX_RANGES && bytes <= MAX_BYTES && self.max_rate != Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn rights_have_at_most_64_ranges() {
        let right = Right { keys: KeyRange::prefix(b"a"), read: true, write: false };
        let rights =
            |count| Rights { keys: vec![right.clone(); count].into(), ..Rights::default() };
        assert!(rights(64).are_valid());
        assert!(!rights(65).are_valid());
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        (0..8u8, prop::option::of(0..8u8)).prop_map(|(from, until)| KeyRange {
            from: vec![from].into(),
            until: until.map(|until| vec![until].into()),
        })
    }

    proptest! {
        #[test]
        fn range_is_allowed_if_each_key_is(
            rights in prop::collection::vec((range(), any::<bool>(), any::<bool>()), 0..6),
            touched in range(),
            is_written: bool,
        ) {
            let rights = rights.into_iter().map(|(keys, read, write)| Right { keys, read, write });
            let rights = Rights { keys: rights.collect(), ..Rights::default() };
            let is_allowed = |key: u8| rights.keys.iter().any(|right| {
                right.keys.contains(&[key]) && if is_written { right.write } else { right.read }
            });
            // All bounds are below 8, so 8 stands for all later keys.
            let expected = (0..=8).filter(|key| touched.contains(&[*key])).all(is_allowed);
            prop_assert_eq!(rights.allow(&Touched { keys: touched, is_written }), expected);
        }
    }
}
