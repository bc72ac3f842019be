//! The administrators of a cluster, and the limits of their signatures.

use bincode::{Decode, Encode};
use quorate_core::crypto::PublicKey;
use quorate_core::wire::List;
use std::collections::BTreeSet;

/// Maximum administrators of a cluster.
pub const MAX_ADMINS: usize = 16;

/// Maximum signatures of administrators in a request: of all present and of all new ones.
pub(super) const MAX_COMMAND_SIGNATURES: usize = 2 * MAX_ADMINS;

/// The administrators, who sign commands (EP-18).
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct Admins {
    /// Their keys.
    pub keys: List<PublicKey>,
    /// How many of them must sign a command.
    pub needed: u16,
}

impl Admins {
    /// Whether the keys are valid and distinct, and enough to sign a command.
    pub fn are_valid(&self) -> bool {
        let distinct: BTreeSet<&PublicKey> = self.keys.iter().collect();
        let are_listed = self.keys.iter().all(|key| key.listed().is_ok());
        let is_enough = (1..=self.keys.len()).contains(&usize::from(self.needed));
        let is_empty = self.keys.is_empty() && self.needed == 0;
        are_listed
            && distinct.len() == self.keys.len()
            && self.keys.len() <= MAX_ADMINS
            && (is_enough || is_empty)
    }
}
