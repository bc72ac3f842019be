//! The first byte of a key in the tree names its owner: the system, the sessions, the service or
//! the debts.

use quorate_core::Frozen;

/// The first byte of system keys.
pub const SYSTEM: Frozen<u8> = 0x00;

/// The first byte of session keys.
pub const SESSIONS: Frozen<u8> = 0x01;

/// The first byte of the service's keys.
pub const DATA: Frozen<u8> = 0x02;

/// The first byte of the clients' debts.
pub const DEBTS: Frozen<u8> = 0x03;

/// A key of the tree: the first byte of its owner, and the concatenated parts.
pub fn key_in(namespace: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + parts.iter().map(|part| part.len()).sum::<usize>());
    key.push(namespace);
    for part in parts {
        key.extend_from_slice(part);
    }
    key
}
