//! Tells the author of a service where two states differ that should be equal.

use crate::namespace::{DATA, DEBTS, SESSIONS, SYSTEM};
use crate::timers::TIMERS;
use crate::{KeyRange, State};
use quorate_core::types::{Digest, Seq};
use quorate_core::wire;
use std::collections::BTreeMap;
use std::fmt;

/// The digest of each entry of a state, by its key in the tree.
pub struct Fingerprint(pub BTreeMap<Vec<u8>, Digest>);

/// A part of a state. Causes come before their effects: a key with another value often leads to
/// another result, too.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StatePart {
    /// A key of the service.
    Key(Vec<u8>),
    Timer,
    Result,
    Work,
    Protocol,
    /// All entries are equal, but the tree remembers where one was removed.
    DeletedKey,
}

impl Fingerprint {
    pub fn of(state: &State) -> Fingerprint {
        let mut state = state.clone();
        let entries = state.seal(Seq(u64::MAX)).range(&KeyRange::all());
        let digests = entries.map(|(key, entry)| {
            let content = wire::encode(&(entry.value.digest(), entry.changed));
            (key.to_vec(), Digest::of(&content))
        });
        Fingerprint(digests.collect())
    }

    /// The most telling difference between two states whose digests differ.
    pub fn difference(&self, other: &Fingerprint) -> StatePart {
        let keys = self.0.keys().chain(other.0.keys());
        let different = keys.filter(|key| self.0.get(*key) != other.0.get(*key));
        different.map(|key| StatePart::at(key)).min().unwrap_or(StatePart::DeletedKey)
    }
}

impl StatePart {
    fn at(key: &[u8]) -> StatePart {
        match key {
            [DATA, key @ ..] => StatePart::Key(key.to_vec()),
            [SYSTEM, name @ ..] if name.starts_with(TIMERS) => StatePart::Timer,
            [SESSIONS, ..] => StatePart::Result,
            [DEBTS, ..] => StatePart::Work,
            _ => StatePart::Protocol,
        }
    }
}

impl fmt::Display for StatePart {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StatePart::Key(key) => write!(out, "the key \"{}\"", key.escape_ascii()),
            StatePart::Timer => out.write_str("a timer"),
            StatePart::Result => out.write_str("the result of an operation"),
            StatePart::Work => out.write_str("how much an operation has read or written"),
            StatePart::Protocol => out.write_str("the protocol's own data"),
            StatePart::DeletedKey => out.write_str("a key that has been deleted since"),
        }
    }
}
