//! Decides when changed files are read.

use crate::state_machine::transitions::Transition;
use std::time::Duration;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A failed load is repeated after this many polls, and logged again each time. The operator might
/// otherwise believe that a removed user is locked out.
const POLLS_BETWEEN_ATTEMPTS: u32 = 60;

/// Differs after any change of a file, its permissions, or a link that leads to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) inode: u64,
    pub(crate) bytes: u64,
    pub(crate) changed: (i64, i64),
}

pub(crate) struct Changes {
    loaded: Vec<Option<Stamp>>,
    last_seen: Vec<Option<Stamp>>,
    /// Whether the last poll has put a change off.
    has_waited: bool,
    polls_until_retry: Option<u32>,
}

impl Changes {
    pub(crate) fn since(loaded: Vec<Option<Stamp>>) -> Changes {
        Changes { last_seen: loaded.clone(), loaded, has_waited: false, polls_until_retry: None }
    }

    pub(crate) fn on_failed_load(&mut self) {
        self.polls_until_retry = Some(POLLS_BETWEEN_ATTEMPTS);
    }

    /// Takes the stamps of one poll.
    pub(crate) fn is_load_due(&mut self, seen: Vec<Option<Stamp>>) -> bool {
        // `cp` empties a file before it writes it, and loading that state would remove all users.
        // But we wait only once, or a stream of changes would put a removal off for ever.
        let is_changing = seen != self.last_seen;
        self.last_seen.clone_from(&seen);
        self.has_waited = is_changing && !self.has_waited;
        if self.has_waited {
            Transition::ReloadWaitsForAWrite.note();
            return false;
        }
        self.polls_until_retry = self.polls_until_retry.map(|polls| polls - 1);
        if seen == self.loaded && self.polls_until_retry != Some(0) {
            return false;
        }
        self.loaded = seen;
        self.polls_until_retry = None;
        true
    }
}
