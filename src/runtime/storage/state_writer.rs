//! Writes states in a background thread, so that the replica never waits for them.
//!
//! In a simulation there is no thread: the simulator decides when some jobs are done.

use super::backlog::Backlog;
use super::error::StorageError;
use super::states::{Job, States};
#[cfg(feature = "testing")]
use quorate_core::audit::{Audit, Audited};
use quorate_core::sync::{Mutex, ignore_poison};
use quorate_core::types::{Digest, Seq};
use std::sync::{Arc, Condvar};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Minimum interval between attempts while the disk is full.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Between two attempts, the thread waits this many times as long as it took to reopen, which reads
/// all states.
const RETRY_FACTOR: u32 = 10;

/// The thread pauses after this much work.
const MIN_WORK: Duration = Duration::from_micros(500);

/// Each pause lasts this many times as long as the work before it.
const PAUSE_FACTOR: u32 = 9;

/// All pauses for one state together take at most this fraction of the time between two states.
/// Peers wait for this replica's vote on the state, and the window must not fill up.
const INTERVAL_DIVISOR: u32 = 4;

/// Maximum duration of all pauses for one state.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Maximum number of jobs in one transaction.
const MAX_JOBS: usize = 64;

/// Reports that a state can be restored from disk, or an error.
pub type OnSaved = Box<dyn Fn(Result<(Seq, Digest), StorageError>) + Send>;

/// Where states are written: [`States`], except in simulations.
pub(super) trait StateStore: Send {
    fn carry_out(&mut self, jobs: &[Job], pause: &mut dyn FnMut()) -> Result<(), StorageError>;
    fn reopen(&mut self) -> Result<(), StorageError>;
    #[cfg(feature = "testing")]
    fn audit(&self, _: &mut Audit) {}
}

impl StateStore for States {
    fn carry_out(&mut self, jobs: &[Job], pause: &mut dyn FnMut()) -> Result<(), StorageError> {
        States::carry_out(self, jobs, pause)
    }

    fn reopen(&mut self) -> Result<(), StorageError> {
        States::reopen(self)
    }

    #[cfg(feature = "testing")]
    fn audit(&self, audit: &mut Audit) {
        Audited::audit(self, audit);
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
#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    backlog: Backlog,
    /// Arrival of the latest state, and the time since the previous one.
    last_state: Option<Instant>,
    interval: Duration,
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
        let mut writer = Writer {
            states,
            on_saved,
            is_full: false,
            has_reported: false,
            reopened_in: Duration::ZERO,
        };
        if !has_thread {
            return StateWriter { queue, worker: Worker::Caller(Box::new(writer)) };
        }
        let shared = Arc::clone(&queue);
        let thread = std::thread::spawn(move || writer.run(&shared));
        StateWriter { queue, worker: Worker::Thread(Some(thread)) }
    }

    /// Does some queued jobs, if no thread does.
    pub(super) fn work(&mut self) {
        if let Worker::Caller(writer) = &mut self.worker {
            writer.work(&self.queue, false);
        }
    }

    pub(super) fn has_work(&self) -> bool {
        !self.queue.state.lock().backlog.is_empty()
    }

    /// Queues a job. After a reported failure, jobs are ignored.
    pub(super) fn push(&self, job: Job) {
        self.queue.push(job);
    }

    /// Number of queued states.
    pub(super) fn waiting(&self) -> usize {
        self.queue.state.lock().backlog.states()
    }
}

impl Drop for StateWriter {
    fn drop(&mut self) {
        self.queue.finish();
        match &mut self.worker {
            // A panic of the thread was already printed.
            Worker::Thread(thread) => drop(thread.take().map(JoinHandle::join)),
            Worker::Caller(writer) => writer.run(&self.queue),
        }
    }
}

impl QueueState {
    /// Whether no state is waiting and the queue is open.
    fn may_pause(&self) -> bool {
        self.backlog.states() == 0 && !self.is_closed
    }
}

impl Queue {
    fn push(&self, job: Job) {
        let mut state = self.state.lock();
        if state.is_closed {
            return;
        }
        if matches!(job, Job::Save(_)) {
            let now = Instant::now();
            if let Some(before) = state.last_state.replace(now) {
                state.interval = now - before;
            }
        }
        state.backlog.add(job);
        self.changed.notify_one();
    }

    /// Accepts no more jobs. Queued ones are still done.
    fn finish(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    /// Accepts no more jobs, and drops the queued ones.
    fn shut_down(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.backlog.clear();
    }

    /// Waits for jobs. Returns false if the queue is closed and empty.
    fn wait_for_jobs(&self) -> bool {
        let waiting = |state: &mut QueueState| state.backlog.is_empty() && !state.is_closed;
        !ignore_poison(self.changed.wait_while(self.state.lock(), waiting)).backlog.is_empty()
    }

    /// Returns whether the queue is still open.
    fn wait_for_retry(&self, pause: Duration) -> bool {
        let state = self.state.lock();
        let waited = self.changed.wait_timeout_while(state, pause, |state| !state.is_closed);
        !ignore_poison(waited).0.is_closed
    }
}

/// Pauses during the writing of a state.
///
/// All replicas take checkpoints at the same numbers, so at the same time. If they share cores
/// and write without pauses, the next batches wait on all of them. The pauses do not relieve the
/// disk: most data goes there at the commit.
struct Throttle<'a> {
    queue: &'a Queue,
    since: Instant,
    left: Duration,
}

impl<'a> Throttle<'a> {
    /// With several states to write, the thread is late and does not pause.
    fn new(queue: &'a Queue, jobs: &[Job]) -> Throttle<'a> {
        let states = jobs.iter().filter(|job| matches!(job, Job::Save(_))).count();
        let left = if states > 1 {
            Duration::ZERO
        } else {
            MAX_PAUSE.min(queue.state.lock().interval / INTERVAL_DIVISOR)
        };
        Throttle { queue, since: Instant::now(), left }
    }

    /// Pauses if there was enough work since the last pause.
    fn pause_if_due(&mut self) {
        let worked = self.since.elapsed();
        if worked >= MIN_WORK {
            self.pause(worked);
            self.since = Instant::now();
        }
    }

    fn pause(&mut self, worked: Duration) {
        let state = self.queue.state.lock();
        if state.may_pause() {
            let pause = (worked * PAUSE_FACTOR).min(self.left);
            self.left -= pause;
            let waited =
                self.queue.changed.wait_timeout_while(state, pause, |state| state.may_pause());
            drop(ignore_poison(waited));
        }
    }
}

/// Does the jobs, and reports their results.
struct Writer {
    states: Box<dyn StateStore>,
    on_saved: OnSaved,
    /// Whether the disk was full at the last attempt.
    is_full: bool,
    /// Whether a failed write was reported. The next successful write is then reported, too.
    has_reported: bool,
    /// How long the last attempt took to open the database again.
    reopened_in: Duration,
}

impl Writer {
    /// Does jobs until the queue is closed and empty.
    fn run(&mut self, queue: &Queue) {
        while queue.wait_for_jobs() {
            self.work(queue, true);
            let pause = RETRY_INTERVAL.max(self.reopened_in * RETRY_FACTOR);
            // At shutdown, unwritten states may be lost: the replica has not voted for them.
            if self.is_full && !queue.wait_for_retry(pause) {
                return;
            }
        }
    }

    /// Does some jobs in one transaction. On a full disk, they stay in the queue.
    fn work(&mut self, queue: &Queue, may_pause: bool) {
        let jobs = queue.state.lock().backlog.take(MAX_JOBS);
        let mut throttle = (may_pause && !self.is_full).then(|| Throttle::new(queue, &jobs));
        let mut pause = || throttle.iter_mut().for_each(Throttle::pause_if_due);
        let began = Instant::now();
        let opened = if self.is_full { self.states.reopen() } else { Ok(()) };
        self.reopened_in = began.elapsed();
        let mut saved = jobs.iter().filter_map(|job| match job {
            Job::Save(save) => Some((save.seq, save.digest)),
            Job::Forget(_) => None,
        });
        match opened.and_then(|()| self.states.carry_out(&jobs, &mut pause)) {
            Ok(()) => {
                self.is_full = false;
                self.has_reported = false;
                for saved in saved {
                    (self.on_saved)(Ok(saved));
                }
            }
            Err(error) if error.is_full() => {
                self.is_full = true;
                if saved.next().is_some() && !std::mem::replace(&mut self.has_reported, true) {
                    (self.on_saved)(Err(error));
                }
                queue.state.lock().backlog.put_back(jobs);
            }
            Err(error) => {
                (self.on_saved)(Err(error));
                queue.shut_down();
            }
        }
    }
}

#[cfg(feature = "testing")]
impl Audited for StateWriter {
    fn audit(&self, audit: &mut Audit) {
        let state = self.queue.state.lock();
        state.backlog.audit(audit);
        if let Worker::Caller(writer) = &self.worker
            && !writer.is_full
            && !state.is_closed
        {
            writer.states.audit(audit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::Save;
    use quorate_state::Tree;

    const LONG: Duration = Duration::from_secs(3_600);

    fn save_job(seq: u64) -> Job {
        let tree = Tree::new();
        Job::Save(Save { seq: Seq(seq), digest: tree.digest(), tree, is_fetched: false })
    }

    fn throttle(queue: &Queue, left: Duration) -> Throttle<'_> {
        Throttle { queue, since: Instant::now(), left }
    }

    #[test]
    fn pauses_end_at_their_limit() {
        let queue = Queue::default();
        let began = Instant::now();
        let left = Duration::from_millis(20);
        let mut throttle = throttle(&queue, left);
        throttle.pause(LONG);
        assert!(began.elapsed() >= left);
        assert_eq!(throttle.left, Duration::ZERO);
        throttle.left = left;
        throttle.since = Instant::now() + LONG;
        throttle.pause_if_due();
        assert_eq!(throttle.left, left, "no work was done yet");
    }

    #[test]
    fn pause_limit_follows_the_time_between_two_states() {
        let queue = Queue::default();
        let left = |jobs: &[Job]| Throttle::new(&queue, jobs).left;
        queue.push(save_job(1));
        assert_eq!(left(&[save_job(1)]), Duration::ZERO, "the interval is unknown yet");
        std::thread::sleep(Duration::from_millis(8));
        queue.push(save_job(2));
        let interval = queue.state.lock().interval;
        assert!(interval >= Duration::from_millis(8));
        let jobs = [Job::Forget(Seq(1)), save_job(2)];
        assert_eq!(left(&jobs), (interval / INTERVAL_DIVISOR).min(MAX_PAUSE));
        assert_eq!(left(&[save_job(1), save_job(2)]), Duration::ZERO, "the thread is late");
        queue.state.lock().interval = LONG;
        assert_eq!(left(&jobs), MAX_PAUSE);
    }

    #[test]
    fn does_not_pause_while_a_state_waits_or_at_shutdown() {
        let waiting = Queue::default();
        let ending = Queue::default();
        waiting.push(save_job(1));
        ending.finish();
        for queue in [&waiting, &ending] {
            let mut throttle = throttle(queue, LONG);
            throttle.pause(LONG);
            assert_eq!(throttle.left, LONG);
        }
    }

    /// Without the end of the pause, the test would last an hour.
    #[test]
    fn pause_ends_with_a_new_state_or_at_shutdown() {
        for interrupt in [|queue: &Queue| queue.push(save_job(1)), Queue::finish] {
            let queue = Queue::default();
            std::thread::scope(|scope| {
                let pausing = scope.spawn(|| throttle(&queue, LONG).pause(LONG));
                while !pausing.is_finished() && queue.state.lock().may_pause() {
                    std::thread::sleep(Duration::from_millis(5));
                    interrupt(&queue);
                }
            });
        }
    }
}
