//! Voting keys, their secrets, and the rules for their announcement.

use std::fmt;

/// A voting key of one replica. The replica numbers its keys in the order in which it draws them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Key(pub u8);

impl fmt::Display for Key {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "key {}", self.0)
    }
}

/// EP-2: the secrets on a replica's disk. Each one is random.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Secrets {
    /// The key that the replica's epoch lists. `None` after a lost disk.
    pub current: Option<Key>,
    /// The key that the replica announces for the next epoch.
    pub next: Key,
}

impl Secrets {
    pub const FIRST: Secrets = Secrets { current: Some(Key(0)), next: Key(1) };

    pub fn has(self, key: Key) -> bool {
        self.current == Some(key) || self.next == key
    }

    /// EP-2: begins an epoch that lists `key`. Erases the earlier keys.
    pub fn begin_epoch(&mut self, key: Key) {
        debug_assert!(self.has(key));
        if key == self.next {
            *self = Secrets { current: Some(key), next: Key(key.0 + 1) };
        }
    }

    /// EP-5: draws a new key on an empty disk.
    pub fn lose_disk(&mut self) {
        *self = Secrets { current: None, next: Key(self.next.0 + 1) };
    }
}

/// Announces a replica's key for the next epoch. Its identity key signs the announcement.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct NextKey {
    /// The epoch for which the announcement is signed.
    pub epoch: u8,
    pub replaces: Key,
    pub key: Key,
    pub disk_was_lost: bool,
}

/// The conditions for the execution of `NextKey`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Conditions {
    /// EP-3 and EP-6.
    All,
    /// Only one condition of EP-3: `replaces` is the key that the next epoch would list.
    OnlyReplaces,
    /// All others.
    WithoutReplaces,
}
