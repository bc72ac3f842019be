//! Reads all files in the background, so that damage is found while memory can repair it (ST-13).
//!
//! This file only sets the pace. Each part of the directory knows how to check itself, and its own
//! writer repairs it:
//!
//! | part | checked against | repaired by |
//! | --- | --- | --- |
//! | voting keys, epoch proofs | their content in memory | this thread |
//! | manifest | its checksums | the housekeeper |
//! | segments | the checksums and the chain of their frames | the event loop |
//! | state database | checksums of its blocks, which are kept in memory | the writer of states |
//! | files of values | the checksum of each value | the writer of states |

use crate::StorageOptions;
use crate::chain::Chain;
use crate::error::StorageError;
use crate::health::{FileKind, Health};
use crate::log::LogFiles;
use crate::reading::Pace;
use crate::state_writer::Queue;
use crate::states::{Job, StateFiles};
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

/// A small share of any disk that is fast enough for a log. It checks a gigabyte in a minute.
const BYTES_PER_SECOND: u64 = 16 << 20;

/// An archive of more than 300 GiB is read faster, so that each byte is still checked daily.
const MAX_PASS_SECONDS: u64 = 6 * 60 * 60;

/// The files to check.
#[derive(Clone)]
pub(crate) struct Targets {
    pub(crate) log: LogFiles,
    pub(crate) chain: Arc<Chain>,
    pub(crate) states: Arc<StateFiles>,
    pub(crate) state_jobs: Arc<Queue>,
    pub(crate) health: Health,
}

pub(crate) struct Scrubber {
    targets: Targets,
    /// None if the caller runs each pass by [`Scrubber::work`].
    interval: Option<Duration>,
    /// The thread ends when the sender is dropped.
    thread: Option<(Sender<()>, JoinHandle<()>)>,
    is_due: bool,
}

impl Scrubber {
    pub(crate) fn new(targets: Targets, options: &StorageOptions) -> Scrubber {
        let interval = options.has_threads.then_some(options.scrub_interval);
        Scrubber { targets, interval, thread: None, is_due: false }
    }

    /// Begins the first pass.
    pub(crate) fn start(&mut self) {
        let Some(interval) = self.interval else {
            self.is_due = true;
            return;
        };
        let (stop, stopped) = mpsc::channel();
        let targets = self.targets.clone();
        self.thread = Some((stop, std::thread::spawn(move || targets.run(interval, &stopped))));
    }

    pub(crate) fn has_work(&self) -> bool {
        self.is_due
    }

    /// Does a whole pass without pauses. After an error, it stays due.
    pub(crate) fn work(&mut self) {
        self.is_due = self.targets.check_all(&mut |_| Ok(())).is_err();
    }
}

impl Drop for Scrubber {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            // A panic of the thread was already printed.
            drop(thread.join());
        }
    }
}

impl Targets {
    fn run(&self, interval: Duration, stopped: &Receiver<()>) {
        let is_stopped_within =
            |pause| stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout);
        loop {
            let rate = BYTES_PER_SECOND.max(self.log.bytes() / MAX_PASS_SECONDS);
            let checked = self.check_all(&mut |bytes| {
                self.health.count_scrubbed(bytes);
                let pause = Duration::from_secs_f64(bytes as f64 / rate as f64);
                if is_stopped_within(pause) { Err(ErrorKind::Interrupted.into()) } else { Ok(()) }
            });
            if let Err(error) = checked
                && !is_stopped_within(Duration::ZERO)
            {
                tracing::warn!(%error, "the scrub could not check all files: it tries again later");
            }
            if is_stopped_within(interval) {
                return;
            }
        }
    }

    /// Checks the parts in the order of what their loss would cost. An error in one does not leave
    /// the others unchecked.
    fn check_all(&self, pace: Pace) -> Result<(), StorageError> {
        let log = self.log.check_needed(pace);
        let epoch_proofs = self.chain.check_and_repair(pace, |error| self.log.stop_after(error));
        let states = self.states.check(pace);
        if self.health.is_damaged(FileKind::States) {
            self.state_jobs.push(Job::Repair);
        }
        let archive = self.log.check_archive(pace);
        log.and(epoch_proofs).and(states).and(archive).inspect(|()| self.health.count_scrub())
    }
}
