//! The ID of a lease.

use bincode::{Decode, Encode};
use std::fmt;
use std::str::FromStr;

/// The ID of a lease. It is hexadecimal in text and JSON, as in etcdctl, and a `u64` on the wire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Encode, Decode)]
pub struct LeaseId(pub u64);

impl LeaseId {
    /// The lease of a key that has none, as in etcd. It cannot be granted.
    pub const NONE: LeaseId = LeaseId(0);
}

/// The text is not a lease ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a hexadecimal lease ID, e.g. 5f0c22a1")]
pub struct LeaseIdError;

impl fmt::Display for LeaseId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, out)
    }
}

impl FromStr for LeaseId {
    type Err = LeaseIdError;

    fn from_str(text: &str) -> Result<LeaseId, LeaseIdError> {
        u64::from_str_radix(text, 16).map(LeaseId).map_err(|_| LeaseIdError)
    }
}

quorate_core::serialize_as_text!(LeaseId);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_ids_parse() {
        for (id, text) in [(16, "10"), (0x5f0c_22a1, "5f0c22a1"), (u64::MAX, "ffffffffffffffff")] {
            assert_eq!(LeaseId(id).to_string(), text);
            assert_eq!(text.parse(), Ok(LeaseId(id)));
        }
    }
}
