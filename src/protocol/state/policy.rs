//! Policies on prefixes of the service's keys (PO-1). Proposals set them, and the service enforces
//! them.
//!
//! Policies do not overlap, and each is stored under the end of its range. So the first entry after
//! a key is the only policy that can cover it.

use super::clients::Owner;
use super::namespace::{SYSTEM, key_in};
use super::tree::{KeyRange, Tree};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::name::Name;
use quorate_core::types::Digest;
use quorate_core::wire::{self, Blob, List, MAX_BYTES};

/// Maximum policies of a cluster.
pub const MAX_POLICIES: Frozen<usize> = 256;

/// Maximum bytes of a policy's prefix.
pub const MAX_PREFIX_BYTES: Frozen<usize> = 256;

/// Maximum parties that a policy names. A cluster has no more.
pub const MAX_PARTIES: Frozen<usize> = 16;

/// Maximum keys that one proposal deletes or reassigns.
pub const MAX_AMENDMENTS: Frozen<usize> = 32;

const POLICIES: Frozen<&[u8]> = b"service/policy/";

/// Who may change the keys with a prefix, besides having the right to write them.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[non_exhaustive]
pub enum Policy {
    /// A key can be created, but never changed or deleted.
    WriteOnce,
    /// Only the party that created a key can change or delete it.
    Owned,
    /// Each change needs the consent of `needed` of the parties.
    Consent {
        needed: u16,
        /// In ascending order.
        parties: List<Name>,
    },
    /// A WebAssembly program, which only release 0.7 supports. No proposal can set this policy any
    /// more, but one that tries to can still be open.
    Program { code: Option<Digest> },
}

impl Policy {
    /// The parties that it names.
    pub fn parties(&self) -> &[Name] {
        match self {
            Policy::WriteOnce | Policy::Owned | Policy::Program { .. } => &[],
            Policy::Consent { parties, .. } => parties,
        }
    }

    /// Whether it is a program of release 0.7.
    #[doc(hidden)]
    pub fn is_program(&self) -> bool {
        matches!(self, Policy::Program { .. })
    }

    /// Whether these parties include enough of the named ones. True for a policy that names none.
    #[doc(hidden)]
    pub fn is_met_by(&self, approvers: &[Name]) -> bool {
        let Policy::Consent { needed, parties } = self else { return true };
        parties.iter().filter(|party| approvers.contains(party)).count() >= usize::from(*needed)
    }

    /// Whether this policy may replace another on a prefix that has keys. Readers rely on each key
    /// having been written under its kind of policy.
    #[doc(hidden)]
    pub fn may_take_over_from(&self, old: &Policy) -> bool {
        matches!((self, old), (Policy::Consent { .. }, Policy::Consent { .. }))
    }

    /// Whether administrators may delete or reassign its keys (PO-6). They cannot override a
    /// consent policy.
    #[doc(hidden)]
    pub fn allows_amendments(&self) -> bool {
        matches!(self, Policy::Owned | Policy::WriteOnce)
    }

    fn is_valid(&self) -> bool {
        let Policy::Consent { needed, parties } = self else { return true };
        (1..=parties.len()).contains(&usize::from(*needed))
            && parties.len() <= MAX_PARTIES
            && parties.is_sorted_by(|one, next| one < next)
    }
}

/// A prefix with its policy.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Protection {
    pub prefix: Blob,
    pub policy: Policy,
    /// The number of the change that set the policy (GV-7); 0 if it was restored.
    pub since: u64,
}

impl Protection {
    /// The protected keys.
    pub fn keys(&self) -> KeyRange {
        KeyRange::prefix(&self.prefix)
    }
}

/// The deletion or reassignment of a key that is owned or write-once (PO-6).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Amendment {
    pub key: Blob,
    /// The party from which the key is taken.
    pub holder: Owner,
    /// None to delete the key.
    pub reassignment: Option<Reassignment>,
}

/// The new holder of a key.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Reassignment {
    pub party: Name,
    /// The value that the key gets. If it kept its value, the old holder could change that at the
    /// last moment, and the new one would appear to have written it.
    pub value: Blob,
}

/// Why a policy cannot be set, or keys cannot be amended, whoever asks.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
pub enum PolicyRefusal {
    #[error("this cluster's service has no policies; only the key-value store does")]
    Unsupported,
    #[error("a prefix has 1 to {MAX_PREFIX_BYTES} bytes, and not only \\xff: choose another one")]
    Prefix,
    #[error(
        "a consent policy names 1 to {MAX_PARTIES} distinct current parties, and needs 1 to that many of \
         them: see 'quorate party list'"
    )]
    Parties,
    #[error(
        "policies cannot overlap, and \"{}\" has one: choose another prefix", .0.escape_ascii()
    )]
    Overlap(Blob),
    #[error(
        "the prefix has keys that were not written under this policy: choose an empty prefix, or delete them"
    )]
    NotEmpty,
    #[error("the cluster has {MAX_POLICIES} policies, which is the maximum: lift one first")]
    Full,
    #[error(
        "only release 0.7 can make a WebAssembly program the policy of a prefix: withdraw the \
         proposal"
    )]
    NoModule,
    /// Only release 0.7 gives this refusal.
    #[error("the module is no valid program")]
    InvalidModule,
    #[error("a proposal deletes or reassigns 1 to {MAX_AMENDMENTS} distinct keys: split it")]
    Amendments,
    #[error(
        "the key \"{}\" is neither owned nor write-once: see 'quorate policy list'", .0.escape_ascii()
    )]
    NotAmendable(Blob),
    #[error(
        "the key \"{}\" is now held by {holder}: propose the change again", key.escape_ascii()
    )]
    OtherHolder { key: Blob, holder: Owner },
    #[error("{0} has no client that could hold a key: see 'quorate client list'")]
    NoClient(Name),
    /// Only release 0.7 gives this refusal.
    #[error("the program has keys, and without its policy every caller could write them")]
    ProgramHasKeys,
}

/// Requires a well-formed policy that fits beside the current ones. It may replace that of the same
/// prefix.
pub fn require_settable(
    prefix: &[u8],
    policy: &Policy,
    current: impl Iterator<Item = Protection>,
) -> Result<(), PolicyRefusal> {
    entry_key(prefix)?;
    if !policy.is_valid() {
        return Err(PolicyRefusal::Parties);
    }
    for (index, other) in current.filter(|other| *other.prefix != *prefix).enumerate() {
        if prefix.starts_with(&other.prefix) || other.prefix.starts_with(prefix) {
            return Err(PolicyRefusal::Overlap(other.prefix));
        }
        if index + 1 >= MAX_POLICIES {
            return Err(PolicyRefusal::Full);
        }
    }
    Ok(())
}

pub(super) fn entry_key(prefix: &[u8]) -> Result<Vec<u8>, PolicyRefusal> {
    let end = KeyRange::prefix(prefix).until.filter(|_| prefix.len() <= MAX_PREFIX_BYTES);
    Ok(key_in(SYSTEM, &[POLICIES, &end.ok_or(PolicyRefusal::Prefix)?]))
}

/// The entries of the policies that end after a key of the service.
pub(super) fn entries_after(key: &[u8]) -> KeyRange {
    // No end is longer, so the rest of the key cannot affect the order.
    let head = key.get(..MAX_PREFIX_BYTES).unwrap_or(key);
    KeyRange::between(key_in(SYSTEM, &[POLICIES, head, &[0]]), b"\0service/policy0")
}

/// The policies that end after a key, in order.
pub(super) fn ending_after(tree: &Tree, key: &[u8]) -> impl Iterator<Item = Protection> {
    tree.range(&entries_after(key)).map(|(_, entry)| decode(&entry.value.whole()))
}

/// All policies, in the order of their prefixes.
pub(super) fn all(tree: &Tree) -> impl Iterator<Item = Protection> {
    ending_after(tree, &[])
}

pub(super) fn decode(value: &[u8]) -> Protection {
    wire::decode(value, MAX_BYTES).expect("only the registry and a checked base write policies")
}
