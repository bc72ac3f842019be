//! The three further clients that a party gets besides its first one (ID-7).
//!
//! Their names and rights follow from the party's name. So a party file lists only their keys, and
//! there is nothing in these entries that a founder could choose to its own advantage.

use super::cluster::ClientEntry;
use super::{AccessGrant, FoundingError};
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;

/// What a further client is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The ledger follower and the snapshots read all keys.
    Backup,
    /// The health check needs no key at all.
    Monitor,
    /// The first application reads and writes under the party's name.
    App,
}

impl Role {
    pub const ALL: [Role; 3] = [Role::Backup, Role::Monitor, Role::App];

    pub(super) fn suffix(self) -> &'static str {
        match self {
            Role::Backup => "backup",
            Role::Monitor => "monitor",
            Role::App => "app",
        }
    }

    /// The name of this client of a party, such as `acme-backup`.
    pub fn name(self, party: &Name) -> Result<Name, FoundingError> {
        let name = format!("{party}-{}", self.suffix());
        name.parse().map_err(|_| FoundingError::LongName(party.clone()))
    }

    pub fn grants(self, party: &Name) -> Vec<AccessGrant> {
        let grant = match self {
            Role::Backup => "r:".to_owned(),
            Role::Monitor => return Vec::new(),
            Role::App => format!("rw:{party}/"),
        };
        vec![grant.parse().expect("a name is a valid prefix")]
    }

    /// The entry of this client in a cluster file. It has the same limits as the party's first
    /// client.
    pub(super) fn entry(
        self,
        first: &ClientEntry,
        [key, tls_key]: [PublicKey; 2],
    ) -> Result<ClientEntry, FoundingError> {
        Ok(ClientEntry {
            name: self.name(&first.name)?,
            owner: Some(first.name.clone()),
            allow: self.grants(&first.name),
            max_rate: first.max_rate,
            max_bytes: first.max_bytes,
            key,
            tls_key,
        })
    }
}

/// The stems of the files that have a fixed meaning in a party's directory.
pub(super) const RESERVED_STEMS: [&str; 7] =
    ["admin", "backup", "client", "cluster", "monitor", "rebuilt", "replica"];

/// What the files of a client are named after. The systemd units rely on these names, so they don't
/// depend on the party's name, except for those of applications.
pub(super) fn stem<'a>(client: &'a Name, party: &Name) -> &'a str {
    let has_role = |role: &Role| role.name(party).is_ok_and(|name| name == *client);
    match [Role::Backup, Role::Monitor].into_iter().find(has_role) {
        Some(role) => role.suffix(),
        None if client == party => "client",
        None => client.as_str(),
    }
}
