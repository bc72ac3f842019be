//! A few writes per second, and a checker that reads each acknowledged one back.
//!
//! A write is read at its own revision with a linearizable read, so later writes of the same key
//! hide nothing. The latest writes are read again and again: a cluster that falls back to an
//! earlier state loses those first.

use quorate_client::{Error, KeyValueClient};
use quorate_core::sync::Mutex;
use quorate_kv::KvRefusal;
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Time after which the outcome of a write counts as unknown.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Pause between two writes. The diagram shows each batch on its own.
const WRITE_PAUSE: Duration = Duration::from_millis(300);

const CHECK_PAUSE: Duration = Duration::from_millis(150);

const KEYS: u64 = 8;

/// Maximum writes that are remembered. The load waits rather than forget an unchecked one.
const MAX_RECENT: usize = 64;

#[derive(Clone, Copy, Default, Serialize)]
pub struct Counts {
    acknowledged: u64,
    pub(super) checked: u64,
    pub(super) lost: u64,
    unknown: u64,
    is_running: bool,
    /// Whether the latest read had a result. If not, a loss would go unnoticed.
    can_check: bool,
}

/// An acknowledged write. Its number decides its key and its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Write {
    number: u64,
    revision: u64,
}

fn key(number: u64) -> Vec<u8> {
    // The load runs as cora, which writes under its own name.
    format!("cora/load/{}", number % KEYS).into_bytes()
}

fn value(number: u64) -> Vec<u8> {
    format!("write {number}").into_bytes()
}

#[derive(Default)]
struct Checker {
    counts: Counts,
    unchecked: VecDeque<Write>,
    /// The latest writes that were found, the next to read again first.
    found: VecDeque<Write>,
}

impl Checker {
    fn acknowledge(&mut self, write: Write) {
        self.counts.acknowledged += 1;
        self.unchecked.push_back(write);
    }

    fn next(&self) -> Option<Write> {
        self.unchecked.front().or(self.found.front()).copied()
    }

    /// Judges the value that was read for a write that [`Checker::next`] returned.
    fn judge(&mut self, write: Write, read: Result<Option<Vec<u8>>, Error>) {
        self.counts.can_check = matches!(read, Ok(_) | Err(Error::Refused(_)));
        let is_found = match read {
            Ok(read) => Some(read == Some(value(write.number))),
            Err(Error::Refused(KvRefusal::Future)) => Some(false),
            // A user has deleted the history.
            Err(Error::Refused(KvRefusal::Compacted)) => None,
            Err(_) => return,
        };
        self.found.retain(|other| *other != write);
        if self.unchecked.front() == Some(&write) {
            self.unchecked.pop_front();
            self.counts.checked += u64::from(is_found.is_some());
        }
        match is_found {
            Some(true) => self.found.push_back(write),
            Some(false) => self.counts.lost += 1,
            None => {}
        }
        if self.found.len() > MAX_RECENT {
            let oldest = self.found.iter().map(|write| write.number).min();
            self.found.retain(|write| Some(write.number) != oldest);
        }
    }
}

pub(super) struct Load {
    client: KeyValueClient,
    checker: Mutex<Checker>,
}

impl Load {
    /// Does not write yet.
    pub(super) fn start(client: KeyValueClient) -> Arc<Load> {
        let load = Arc::new(Load { client, checker: Mutex::new(Checker::default()) });
        tokio::spawn(Arc::clone(&load).write());
        tokio::spawn(Arc::clone(&load).check());
        load
    }

    pub(super) fn counts(&self) -> Counts {
        self.checker.lock().counts
    }

    /// Starts or stops the writes. The checks go on.
    pub(super) fn set_running(&self, is_running: bool) {
        self.checker.lock().counts.is_running = is_running;
    }

    fn may_write(&self) -> bool {
        let checker = self.checker.lock();
        checker.counts.is_running && checker.unchecked.len() < MAX_RECENT
    }

    async fn write(self: Arc<Self>) {
        let mut number = 0;
        loop {
            if self.may_write() {
                number += 1;
                let written = self.client.put(&key(number), &value(number)).await;
                let mut checker = self.checker.lock();
                match written {
                    Ok(at) => checker.acknowledge(Write { number, revision: at.revision }),
                    Err(Error::NotSent { .. } | Error::Refused(_)) => {}
                    Err(_) => checker.counts.unknown += 1,
                }
            }
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    }

    async fn check(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_PAUSE).await;
            let Some(write) = self.checker.lock().next() else { continue };
            let read = self
                .client
                .get_at(&key(write.number), write.revision)
                .await
                .map(|found| found.map(|item| item.value.to_vec()));
            self.checker.lock().judge(write, read);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Write = Write { number: 9, revision: 20 };

    fn checked_and_lost(reads: Vec<Result<Option<Vec<u8>>, Error>>) -> (u64, u64) {
        let mut checker = Checker::default();
        checker.acknowledge(WRITE);
        for read in reads {
            let Some(write) = checker.next() else { break };
            checker.judge(write, read);
        }
        (checker.counts.checked, checker.counts.lost)
    }

    #[test]
    fn missing_or_different_value_is_one_lost_write() {
        assert_eq!(checked_and_lost(vec![Ok(None), Ok(None)]), (1, 1));
        assert_eq!(checked_and_lost(vec![Ok(Some(value(1)))]), (1, 1));
    }

    #[test]
    fn write_that_disappears_after_its_check_is_lost() {
        let rolled_back = Err(Error::Refused(KvRefusal::Future));
        assert_eq!(checked_and_lost(vec![Ok(Some(value(9))), rolled_back]), (1, 1));
    }

    #[test]
    fn failed_read_decides_nothing_and_is_repeated() {
        let mut checker = Checker::default();
        checker.judge(WRITE, Ok(Some(value(9))));
        assert!(checker.counts.can_check);
        checker.judge(WRITE, Err(Error::Unreadable));
        assert!(!checker.counts.can_check);
        assert_eq!(checked_and_lost(vec![Err(Error::Unreadable)]), (0, 0));
        let found = || Ok(Some(value(9)));
        assert_eq!(checked_and_lost(vec![Err(Error::Unreadable), found(), found()]), (1, 0));
    }
}
