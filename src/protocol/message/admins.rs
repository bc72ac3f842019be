//! The administrators of a cluster.

use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::wire::List;
use quorate_state::Owner;
use std::collections::BTreeSet;

/// Maximum administrators of a cluster.
pub const MAX_ADMINS: Frozen<usize> = quorate_state::policy::MAX_PARTIES;

/// The administrators, who approve changes (GV-1).
#[derive(Clone, PartialEq, Eq, Debug, Default, Encode, Decode)]
pub struct Admins {
    /// The administrators' public keys.
    pub keys: List<PublicKey>,
    /// The administrators' names, in the same order as `keys`.
    pub names: List<Name>,
    /// How many administrators must approve a change.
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

    /// The position of the administrator with this name.
    pub fn position(&self, name: &Name) -> Option<usize> {
        self.names.iter().position(|listed| listed == name)
    }

    /// Returns the owner of the replica or client that has this name in the genesis (CM-6). A sole
    /// administrator owns everything. If there are several, the owner is the administrator with the
    /// same name, or nobody if there is no such administrator.
    pub fn owner_of(&self, name: &Name) -> Owner {
        match &self.names[..] {
            [only] => Owner::Party(only.clone()),
            all if all.contains(name) => Owner::Party(name.clone()),
            _ => Owner::Nobody,
        }
    }

    /// Whether the names and keys are valid and distinct, and there are enough administrators to
    /// give the `needed` approvals. An empty list that needs no approvals is valid, too.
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
