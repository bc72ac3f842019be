//! What keys and leases count against the store's limits, for tools that check data before they
//! write it.

use super::history::data_bytes;
use super::lease::{self, EMPTY_WEIGHT};
pub use super::usage::LEASE_BYTES;
use crate::LeaseId;
use quorate_state::Work;

/// The bytes that a current key counts against `data_bytes` and its writer's quota. A key with a
/// lease counts more, because the lease lists the key in a second entry.
pub fn stored_bytes(key: &[u8], value_bytes: usize, lease: LeaseId) -> u64 {
    data_bytes(key, value_bytes) + if lease == LeaseId::NONE { 0 } else { data_bytes(key, 0) }
}

/// An upper bound on the work of deleting the keys of one lease when the lease expires.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseWeight(u64);

impl LeaseWeight {
    /// Adds a key.
    pub fn add(&mut self, key: &[u8], value_bytes: usize) {
        self.0 = self.0.saturating_add(lease::weight_of(key, value_bytes).0);
    }

    /// Whether the store refuses to attach all these keys to one lease, for a client with this cap
    /// of work.
    pub fn exceeds_limit(self, cap: Work) -> bool {
        self.0 > lease::max_weight(cap).minus(EMPTY_WEIGHT).0
    }
}
