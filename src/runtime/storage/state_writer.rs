//! Writes states in a background thread, so that the replica never waits for them.
//!
//! In a simulation there is no thread: the simulator decides when some jobs are done.

use super::error::StorageError;
use super::states::{Job, States};
#[cfg(feature = "testing")]
use quorate_core::invariants::{Inspection, Invariants};
use quorate_core::sync::{Mutex, ignore_poison};
use quorate_core::types::{Digest, Seq};
use std::mem;
use std::sync::{Arc, Condvar};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Minimum interval between attempts while the disk is full.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// An attempt on a full disk reads all states again, which can be slow. So the thread pauses for
/// this many times as long as the last attempt took.
const RETRY_FACTOR: u32 = 4;

/// Reports that a state can be restored from disk, or an error.
pub type OnSaved = Box<dyn Fn(Result<(Seq, Digest), StorageError>) + Send>;

/// Where states are written: [`States`], except in simulations.
pub(super) trait StateStore: Send {
    fn carry_out(&mut self, jobs: &[Job]) -> Result<(), StorageError>;
    fn reopen(&mut self) -> Result<(), StorageError>;
    #[cfg(feature = "testing")]
    fn check_invariants(&self, _: &mut Inspection) {}
}

impl StateStore for States {
    fn carry_out(&mut self, jobs: &[Job]) -> Result<(), StorageError> {
        States::carry_out(self, jobs)
    }

    fn reopen(&mut self) -> Result<(), StorageError> {
        States::reopen(self)
    }

    #[cfg(feature = "testing")]
    fn check_invariants(&self, inspection: &mut Inspection) {
        Invariants::check_invariants(self, inspection);
    }
}

/// The queue of jobs, and the thread that does them.
pub(super) struct StateWriter {
    queue: Arc<Queue>,
    worker: Worker,
}

/// Who does the jobs.
enum Worker {
    /// A background thread, until it is joined.
    Thread(Option<JoinHandle<()>>),
    /// The caller of [`StateWriter::work`].
    Caller(Box<Writer>),
}

/// The queue between the replica and the thread.
///
/// It needs no limit: a replica asks for another state only when the previous one is saved, at the
/// end of an epoch, or after a state transfer.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    jobs: Vec<Job>,
    /// The states that the thread is writing.
    in_progress: usize,
    /// Whether no more jobs are accepted.
    is_closed: bool,
}

impl StateWriter {
    pub(super) fn new(
        states: Box<dyn StateStore>,
        on_saved: OnSaved,
        has_thread: bool,
    ) -> StateWriter {
        let queue = Arc::new(Queue::default());
        let mut writer = Writer { states, on_saved, is_full: false };
        if !has_thread {
            return StateWriter { queue, worker: Worker::Caller(Box::new(writer)) };
        }
        let shared = Arc::clone(&queue);
        let thread = std::thread::spawn(move || writer.run(&shared));
        StateWriter { queue, worker: Worker::Thread(Some(thread)) }
    }

    /// Does the queued jobs, if no thread does.
    pub(super) fn work(&mut self) {
        if let Worker::Caller(writer) = &mut self.worker {
            writer.work(&self.queue);
        }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.queue.state.lock().jobs.is_empty()
    }

    pub(super) fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// Number of states that are not on disk yet.
    pub(super) fn waiting(&self) -> usize {
        let state = self.queue.state.lock();
        state.in_progress + count_states(&state.jobs)
    }
}

impl Drop for StateWriter {
    fn drop(&mut self) {
        // The panic may come from a wrong value in the loaded state. This job checks the values, so
        // that the next start does not load a wrong one again (ST-14).
        if std::thread::panicking() {
            self.queue.push(Job::Repair);
        }

        // Queued jobs are still done.
        self.queue.state.lock().is_closed = true;
        self.queue.changed.notify_one();
        match &mut self.worker {
            // A panic of the thread was already printed.
            Worker::Thread(thread) => drop(thread.take().map(JoinHandle::join)),
            Worker::Caller(writer) => writer.run(&self.queue),
        }
    }
}

fn count_states(jobs: &[Job]) -> usize {
    jobs.iter().filter(|job| job.is_save()).count()
}

impl QueueState {
    fn add(&mut self, job: Job) {
        match &job {
            // A fetched state supersedes the queued ones, on which no vote relies (SY-4). Writing
            // those first would need room for all, which a nearly full disk may never have.
            Job::Save(save) if save.is_fetched => self.jobs.retain(|job| !job.is_save()),
            Job::Save(_) => {}
            Job::Forget(_) => self.jobs.retain(|job| !matches!(job, Job::Forget(_))),
            Job::Repair => self.jobs.retain(|job| !matches!(job, Job::Repair)),
        }
        self.jobs.push(job);
    }
}

impl Queue {
    /// Queues a job. After a reported failure, jobs are ignored.
    pub(super) fn push(&self, job: Job) {
        let mut state = self.state.lock();
        if !state.is_closed {
            state.add(job);
            self.changed.notify_one();
        }
    }

    /// Waits for jobs. Returns false if the queue is closed and empty.
    fn wait_for_jobs(&self) -> bool {
        let waiting = |state: &mut QueueState| state.jobs.is_empty() && !state.is_closed;
        !ignore_poison(self.changed.wait_while(self.state.lock(), waiting)).jobs.is_empty()
    }

    /// Returns whether the queue is still open.
    fn wait_for_retry(&self, pause: Duration) -> bool {
        let state = self.state.lock();
        let waited = self.changed.wait_timeout_while(state, pause, |state| !state.is_closed);
        !ignore_poison(waited).0.is_closed
    }

    fn take(&self) -> Vec<Job> {
        let mut state = self.state.lock();
        state.in_progress = count_states(&state.jobs);
        mem::take(&mut state.jobs)
    }

    /// Returns jobs that could not be done to the front of the queue.
    fn put_back(&self, taken: Vec<Job>) {
        let mut state = self.state.lock();
        let later = mem::take(&mut state.jobs);
        for mut job in taken.into_iter().chain(later) {
            // Saving a stable state also deletes the earlier ones, and even deleting takes room.
            // The log frees room only after this save, so the retry leaves the earlier states.
            if let Job::Save(save) = &mut job {
                save.is_stable = false;
            }
            state.add(job);
        }
    }

    /// Accepts no more jobs, and drops the queued ones.
    fn shut_down(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.jobs.clear();
    }
}

/// Does the jobs, and reports their results.
struct Writer {
    states: Box<dyn StateStore>,
    on_saved: OnSaved,
    /// Whether the disk was full at the last attempt.
    is_full: bool,
}

impl Writer {
    /// Does jobs until the queue is closed and empty.
    fn run(&mut self, queue: &Queue) {
        while queue.wait_for_jobs() {
            let began = Instant::now();
            self.work(queue);
            let pause = RETRY_INTERVAL.max(began.elapsed() * RETRY_FACTOR);
            // At shutdown, unwritten states may be lost: no vote relies on them yet.
            if self.is_full && !queue.wait_for_retry(pause) {
                return;
            }
        }
    }

    /// Does the queued jobs in one transaction. On a full disk, they stay in the queue.
    fn work(&mut self, queue: &Queue) {
        let jobs = queue.take();
        let opened = if self.is_full { self.states.reopen() } else { Ok(()) };
        let result = opened.and_then(|()| self.states.carry_out(&jobs));
        queue.state.lock().in_progress = 0;
        match result {
            Ok(()) => {
                self.is_full = false;
                for job in jobs {
                    if let Job::Save(save) = job {
                        (self.on_saved)(Ok((save.seq, save.digest)));
                    }
                }
            }
            Err(error) if error.is_full() => {
                self.is_full = true;
                if count_states(&jobs) > 0 {
                    (self.on_saved)(Err(error));
                }
                queue.put_back(jobs);
            }
            Err(error @ StorageError::WrongValue) => (self.on_saved)(Err(error)),
            Err(error) => {
                (self.on_saved)(Err(error));
                queue.shut_down();
            }
        }
    }
}

#[cfg(feature = "testing")]
impl Invariants for StateWriter {
    fn check_invariants(&self, inspection: &mut Inspection) {
        let state = self.queue.state.lock();
        inspection.at_most("queued jobs for states", state.jobs.len(), 5);
        if let Worker::Caller(writer) = &self.worker
            && !writer.is_full
            && !state.is_closed
        {
            writer.states.check_invariants(inspection);
        }
    }
}
