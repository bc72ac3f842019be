//! Notices that two processes use one replica's TLS key, e.g. because it was stolen.
//!
//! A new connection of a replica replaces its earlier one, so two such processes keep displacing
//! each other. Each has a random id in its hello. A restart changes the id, too, but the old one
//! then stays away.

use quorate_core::crypto::PublicKey;
use quorate_core::types::ProcessId;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// How many changes of the process are remembered for each key.
const MAX_TURNS: usize = 16;

/// How often a process must come back. Once is too little: the last hello of a process that has
/// crashed may arrive after the first one of its successor.
const SUSPICIOUS_RETURNS: usize = 2;

/// For how long after the last such return a key counts as shared.
const REPORTED_FOR: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct SharedKeys(BTreeMap<PublicKey, KeyUse>);

#[derive(Default)]
struct KeyUse {
    /// The processes that have held the connection, the latest first.
    turns: VecDeque<ProcessId>,
    shared_at: Option<Instant>,
}

impl SharedKeys {
    /// Notes a replica's connection. Returns whether it shows that the key is shared.
    pub(super) fn on_connection(
        &mut self,
        key: PublicKey,
        process: ProcessId,
        now: Instant,
    ) -> bool {
        let KeyUse { turns, shared_at } = self.0.entry(key).or_default();
        if turns.front() == Some(&process) {
            return false;
        }
        let returns = turns.iter().filter(|earlier| **earlier == process).count();
        turns.push_front(process);
        turns.truncate(MAX_TURNS);
        if returns < SUSPICIOUS_RETURNS {
            return false;
        }
        *shared_at = Some(now);
        true
    }

    pub(super) fn is_shared(&self, key: PublicKey, now: Instant) -> bool {
        let shared_at = self.0.get(&key).and_then(|key_use| key_use.shared_at);
        shared_at.is_some_and(|at| now.duration_since(at) < REPORTED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_shared(processes: &[u128], later: Duration) -> bool {
        let key = PublicKey([1; 32]);
        let now = Instant::now();
        let mut keys = SharedKeys::default();
        for process in processes {
            keys.on_connection(key, ProcessId(*process), now);
        }
        keys.is_shared(key, now + later)
    }

    #[test]
    fn key_is_shared_only_while_processes_displace_each_other() {
        assert!(is_shared(&[1, 2, 1, 2, 1], Duration::ZERO));
        assert!(is_shared(&[1, 2, 1, 3, 1], Duration::ZERO), "the thief changes its id");
        assert!(!is_shared(&[1, 2, 1, 2, 1], REPORTED_FOR), "the thief has stopped");
        assert!(!is_shared(&[1, 1, 1, 1, 1], Duration::ZERO), "a bad link");
        assert!(!is_shared(&[1, 2, 3, 4, 5], Duration::ZERO), "restarts");
        assert!(!is_shared(&[1, 2, 1, 2, 2], Duration::ZERO), "a late hello after a crash");
    }
}
