//! What keys and leases count against the store's limits, for tools that check data before they write it.

use super::history::data_bytes;
use super::lease::{self, EMPTY_WEIGHT, MAX_WEIGHT};
pub use super::lease::{MAX_LEASES_EACH, MAX_TTL, MIN_TTL};
pub use super::records::LEASE_BYTES;
use crate::LeaseId;

/// The bytes that a current key counts against `data_bytes` and its writer's quota. A lease has another entry for it.
pub fn stored_bytes(key: &[u8], value_bytes: usize, lease: LeaseId) -> u64 {
    data_bytes(key, value_bytes) + if lease == LeaseId::NONE { 0 } else { data_bytes(key, 0) }
}

/// The weight of the keys of one lease.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseWeight(u64);

impl LeaseWeight {
    /// Adds a key.
    pub fn add(&mut self, key: &[u8], value_bytes: usize) {
        self.0 = self.0.saturating_add(lease::weight_of(key, value_bytes).0);
    }

    /// Whether the store refuses to attach all these keys to one lease.
    pub fn exceeds_limit(self) -> bool {
        self.0 > MAX_WEIGHT.minus(EMPTY_WEIGHT).0
    }
}
