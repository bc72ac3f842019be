//! The administrators of a cluster, and the limits of their signatures.

use bincode::{Decode, Encode};
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::wire::List;
use std::collections::BTreeSet;

/// Maximum administrators of a cluster.
pub const MAX_ADMINS: usize = 16;

/// Maximum signatures of administrators in a request: of all current and of all new ones.
pub(super) const MAX_COMMAND_SIGNATURES: usize = 2 * MAX_ADMINS;

/// The administrators, who sign commands (EP-18).
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct Admins {
    /// Their keys.
    pub keys: List<PublicKey>,
    /// Their names, in the same order.
    pub names: List<Name>,
    /// How many of them must sign a command.
    pub needed: u16,
}

impl Admins {
    /// Administrators with the names `admin-0`, `admin-1` and so on.
    pub fn numbered(keys: List<PublicKey>, needed: u16) -> Admins {
        Admins { names: Name::sequence("admin", keys.len()), keys, needed }
    }

    /// The name and key of each administrator.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, &PublicKey)> {
        self.names.iter().zip(&self.keys)
    }

    /// Whether the names and keys are valid and distinct, and enough to sign a command.
    pub fn are_valid(&self) -> bool {
        let distinct: BTreeSet<&PublicKey> = self.keys.iter().collect();
        let are_listed = self.keys.iter().all(|key| key.listed().is_ok());
        let is_enough = (1..=self.keys.len()).contains(&usize::from(self.needed));
        let is_empty = self.keys.is_empty() && self.needed == 0;
        are_listed
            && self.names.len() == self.keys.len()
            && self.names.iter().collect::<BTreeSet<_>>().len() == self.names.len()
            && distinct.len() == self.keys.len()
            && self.keys.len() <= MAX_ADMINS
            && (is_enough || is_empty)
    }
}
