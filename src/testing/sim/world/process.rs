//! Runs a replica's process: the real event loop, connections and workers, in an order that the
//! seed decides.

use super::arrivals::Arrivals;
use super::disks::{OFTEN, RARELY};
use super::observer::{Observed, Observer};
use super::replicas::DiskStatus;
use super::socket::{Penalties, Socket};
use super::{Host, Task, World};
use crate::executor::{Executor, Request};
use crate::plan::CrashPoint;
use quorate_core::types::{Instant, Principal, ReplicaId, Span};
use quorate_driver::{EventLoop, LoopProgress, Server, Stage, StopError};
use quorate_link::Outbox;
use quorate_message::DropReason;
use quorate_replica::{Effects, Input, Notice, Outgoing, Remote};
use quorate_storage::Worker;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;
use std::sync::Arc;

/// Less work than this is added to the next step, which saves an event.
const MIN_WORK: Span = Span::microseconds(300);

/// Writes of states after which the storage is inspected, per thousand.
const INSPECTED_WRITES: u64 = 250;

/// Each thread of the signature pool is delayed on its own, before and during a job. So the jobs
/// end in any order.
const POOL_THREADS: u8 = 3;

/// A future of a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Thread {
    Connection(Remote),
    /// One thread of the signature pool.
    Checks(u8),
    Answers,
    /// The wait of the idle event loop.
    Inbox,
}

enum Job {
    Run(Box<dyn FnOnce()>),
    Poll(Thread),
    Write(Worker),
}

#[derive(Clone, Copy)]
enum LoopState {
    /// Until this simulated time.
    Busy(Instant),
    /// Until an event, or this time on the host's clock.
    Idle(Instant),
}

pub(super) struct Process {
    pub(super) server: Arc<Server>,
    pub(super) executor: Executor<Thread>,
    event_loop: EventLoop,
    state: LoopState,
    observed: Observed,
    pub(super) sockets: BTreeMap<Remote, Rc<RefCell<Socket>>>,
    pub(super) peers: BTreeMap<ReplicaId, Arc<Outbox>>,
    pub(super) penalties: Rc<Penalties>,
    pub(super) arrivals: Arrivals,
    /// Messages of the answer worker that the checker has not seen.
    answered: Rc<RefCell<Vec<Outgoing>>>,
    jobs: BTreeMap<(Instant, u64), Job>,
    /// The workers of the storage that have a job.
    writing: BTreeSet<Worker>,
}

impl Process {
    pub(super) fn new(
        server: Arc<Server>,
        mut executor: Executor<Thread>,
        first: Effects,
        observed: Observed,
    ) -> Process {
        let answered = Rc::<RefCell<Vec<_>>>::default();
        let responder = server.clone();
        let copies = answered.clone();
        for thread in (0..POOL_THREADS).map(Thread::Checks) {
            let checker = server.clone();
            executor.spawn(thread, async move { checker.run_checks().await });
        }
        executor.spawn(Thread::Answers, async move {
            let on_send = |outgoing: Outgoing, send: &mut dyn FnMut(Outgoing)| {
                copies.borrow_mut().push(outgoing.clone());
                send(outgoing);
            };
            responder.run_answers(on_send).await;
        });
        Process {
            event_loop: EventLoop::new(server.clone(), first),
            penalties: Rc::new(Penalties::new(executor.platform())),
            server,
            executor,
            state: LoopState::Busy(Instant(0)),
            observed,
            sockets: BTreeMap::new(),
            peers: BTreeMap::new(),
            arrivals: Arrivals::default(),
            answered,
            jobs: BTreeMap::new(),
            writing: BTreeSet::new(),
        }
    }
}

impl World {
    /// Runs everything that is due in a process, and schedules its next run.
    pub(super) fn run_process(&mut self, host: Host) {
        let node = &self.nodes[host];
        let Some(process) = &node.running else { return };
        if node.paused_until > self.now {
            return self.wake_at(host, node.paused_until);
        }
        process.executor.set_time(node.clock.read(self.now));
        while self.checker.violation.is_none() && self.run_next(host) {
            if self.nodes[host].disk.has_crashed() {
                self.crash_in_file_operation(host);
            }
        }
        self.resume_senders_to(host);
    }

    pub(super) fn wake_at(&mut self, host: Host, at: Instant) {
        let wakes = &mut self.nodes[host].wakes;
        if wakes.first().is_none_or(|first| at < *first) {
            wakes.insert(at);
            self.schedule_at(at, Task::Wake { host });
        }
    }

    pub(super) fn wake(&mut self, host: Host) {
        self.nodes[host].wakes.pop_first();
        self.run_process(host);
    }

    /// Returns false if nothing is due.
    fn run_next(&mut self, host: Host) -> bool {
        let node = &mut self.nodes[host];
        let Some(process) = &mut node.running else { return false };
        let loop_due = match process.state {
            LoopState::Busy(until) => until,
            LoopState::Idle(deadline) => node.clock.moment_of(deadline),
        };
        if let Some(thread) = process.executor.next_woken() {
            self.schedule_thread(host, thread);
        } else if let Some(job) = process.jobs.first_entry().filter(|job| job.key().0 <= self.now) {
            match job.remove() {
                Job::Run(work) => work(),
                Job::Poll(thread) => self.poll(host, thread),
                Job::Write(worker) => self.write_in_background(host, worker),
            }
        } else if loop_due <= self.now {
            self.advance(host);
        } else {
            let due = process.jobs.keys().next().map_or(loop_due, |(at, _)| loop_due.min(*at));
            self.wake_at(host, due);
            return false;
        }
        self.serve_requests(host);
        true
    }

    fn add_job(&mut self, host: Host, delay: Span, job: Job) {
        self.order += 1;
        if let Some(process) = &mut self.nodes[host].running {
            process.jobs.insert((self.now.plus(delay), self.order), job);
        }
    }

    /// The time until another thread gets a core: mostly short, and before healing sometimes very
    /// long.
    fn thread_delay(&mut self, host: Host) -> Span {
        let node = &mut self.nodes[host];
        let is_starved = self.plan.starves_threads && self.healed.is_none();
        let max = if is_starved && node.random.in_thousand(20) { 300_000 } else { 200 };
        let delay = Span(node.random.between(1, max));
        node.slow_until = node.slow_until.max(self.now.plus(delay));
        delay
    }

    fn schedule_thread(&mut self, host: Host, thread: Thread) {
        match thread {
            Thread::Connection(_) | Thread::Inbox => self.poll(host, thread),
            Thread::Checks(_) | Thread::Answers => {
                let delay = self.thread_delay(host);
                self.add_job(host, delay, Job::Poll(thread));
            }
        }
    }

    fn serve_requests(&mut self, host: Host) {
        let Some(process) = &self.nodes[host].running else { return };
        for request in process.executor.take_requests() {
            match request {
                Request::Sleep(span, timer) => {
                    let at = self.nodes[host].clock.moment_of(self.now_of(host).instant.plus(span));
                    self.add_job(host, at.since(self.now), Job::Run(Box::new(|| drop(timer))));
                }
                Request::Run(work) => {
                    self.coverage.count("event long work");
                    let delay = self.thread_delay(host);
                    self.add_job(host, delay, Job::Run(work));
                }
                Request::CountRejected(from, reject) => {
                    if reject == DropReason::BadSignature {
                        self.expect_penalty(host, from);
                    }
                    if let Principal::Replica(from) = from {
                        self.checker.check_rejection(self.nodes[host].id, from, reject);
                    }
                    self.record_notice(host, &Notice::Rejected(None, reject));
                }
            }
        }
    }

    fn poll(&mut self, host: Host, thread: Thread) {
        let node = &mut self.nodes[host];
        let Some(process) = &mut node.running else { return };
        match (thread, process.executor.poll(thread), process.state) {
            (Thread::Connection(from), true, _) => {
                process.sockets.remove(&from);
                self.coverage.count("event connection closed");
                self.reset_connection((from, self.nodes[host].id));
            }
            (Thread::Inbox, true, LoopState::Idle(_)) => process.state = LoopState::Busy(self.now),
            (Thread::Answers, ..) if !node.disk.has_crashed() => {
                node.disk.check_unserved();
                let answered = process.answered.take();
                if !answered.is_empty() {
                    let waiting = process.server.waiting_answers();
                    let now = node.clock.read(self.now);
                    self.checker.check_age_of_answers(node.id, &waiting, now.instant);
                }
                for outgoing in answered {
                    self.checker.check_output(node.id, &outgoing, || node.disk.durable_data());
                }
                self.flush_outboxes(host, usize::MAX);
                self.schedule_writes(host);
            }
            _ => {}
        }
    }

    /// Advances the event loop by one stage. Returns whether it could.
    fn advance(&mut self, host: Host) -> bool {
        let node = &mut self.nodes[host];
        let (Some(process), Some(replica)) = (&mut node.running, &mut node.replica) else {
            return false;
        };
        let mut observer = Observer {
            id: node.id,
            checker: &mut self.checker,
            disk: &mut node.disk,
            byzantine: node.byzantine.as_mut(),
            limits: &self.plan.limits,
            observed: &mut process.observed,
            arrivals: &mut process.arrivals,
        };
        let progress = process.event_loop.advance(replica, &mut observer);
        process.state = LoopState::Busy(self.now);
        match progress {
            _ if node.disk.has_crashed() => self.crash_in_file_operation(host),
            Ok(LoopProgress::Reached(stage)) => {
                for notice in take(&mut process.observed.notices) {
                    self.record_notice(host, &notice);
                }
                self.reach(host, stage);
                return true;
            }
            Ok(LoopProgress::Idle(deadline)) => {
                process.state = LoopState::Idle(deadline);
                if !process.executor.has(Thread::Inbox) {
                    let server = Arc::clone(&process.server);
                    process
                        .executor
                        .spawn(Thread::Inbox, async move { server.wait_for_events().await });
                }
            }
            Ok(LoopProgress::DiskFull(_, pause)) => {
                self.coverage.count("fault no room on disk");
                self.block_loop(host, pause);
            }
            Ok(LoopProgress::Stopped) => node.disk.close(),
            Err(StopError::Storage(error)) => self.handle_disk_failure(host, &error),
            Err(StopError::RolledBack) => self.schedule_start_without_data(host),
            Err(StopError::Removed(_)) => self.stop_if_removed(host),
            Err(error @ StopError::Version(_)) => {
                unreachable!("plans use only supported versions: {error}")
            }
        }
        false
    }

    fn reach(&mut self, host: Host, stage: Stage) {
        match stage {
            Stage::Handled => self.after_inputs(host),
            Stage::Appended { has_sent, will_sync } => self.after_append(host, has_sent, will_sync),
            Stage::Synced => {
                if self.nodes[host]
                    .running
                    .as_ref()
                    .is_some_and(|process| process.observed.has_synced)
                {
                    self.check_synced_log(host);
                    self.crash_if_armed(host, CrashPoint::Synced);
                }
            }
            Stage::Released => self.after_release(host),
        }
    }

    fn block_loop(&mut self, host: Host, span: Span) {
        let node = &mut self.nodes[host];
        if let Some(process) = &mut node.running {
            process.state = LoopState::Busy(self.now.plus(span));
            if span > Span::milliseconds(5) {
                node.slow_until = node.slow_until.max(self.now.plus(span));
            }
        }
    }

    fn after_inputs(&mut self, host: Host) {
        self.crash_if_armed(host, CrashPoint::BeforeAppend);
        self.follow_epoch(host);
        let node = &mut self.nodes[host];
        let max_delay = self.plan.max_step_delay.0;
        let Some(Process { observed, .. }) = &mut node.running else { return };
        if observed.inputs > 1 {
            self.coverage.count_once("run inputs that share a step");
        }
        if max_delay > 0 && self.healed.is_none() && node.random.in_thousand(500) {
            observed.work.0 += node.random.between(1, max_delay);
        }
        if observed.work >= MIN_WORK {
            let work = take(&mut observed.work);
            self.block_loop(host, work);
        }
    }

    fn after_append(&mut self, host: Host, has_sent: bool, will_sync: bool) {
        let Some(process) = &self.nodes[host].running else { return };
        let Observed { has_records, compacts, .. } = process.observed;
        if (compacts && self.crash_if_armed(host, CrashPoint::Compacted))
            || (has_records && self.crash_if_armed(host, CrashPoint::Appended))
        {
            return;
        }
        if has_sent {
            self.flush_outboxes(host, usize::MAX);
            if has_records && self.crash_if_armed(host, CrashPoint::FreeSent) {
                return;
            }
        }
        let node = &mut self.nodes[host];
        if will_sync && node.disk.has_unsynced() {
            let (min, max) = match self.plan.slowest_sync {
                _ if node.disk.slow && node.random.in_thousand(10) => (500_000, 3_000_000),
                Some(slowest) => {
                    self.coverage.count_once("run slow disks at all replicas");
                    (slowest.0 * 9 / 10, slowest.0)
                }
                None if node.disk.slow => (5_000, 40_000),
                None => (50, 2_000),
            };
            let delay = Span(node.random.between(min, max));
            self.block_loop(host, delay);
        }
    }

    fn after_release(&mut self, host: Host) {
        let node = &mut self.nodes[host];
        let Some(process) = &mut node.running else { return };
        // A real node also erases its first secret after its first step.
        node.first_secret = None;
        let step = take(&mut process.observed);
        process.observed.work = step.work;
        if step.withheld != 0 {
            self.checker
                .fail_progress(format!("a step of {:?} lost {} outputs", node.id, step.withheld));
        }
        if step.is_state_delayed {
            self.coverage.count("fault no room for states");
        }
        if step.has_synced {
            self.check_queues(host);
        }
        if step.sent > 1 && matches!(self.nodes[host].armed, Some((CrashPoint::HalfSent, _))) {
            self.flush_outboxes(host, step.sent);
            self.crash_if_armed(host, CrashPoint::HalfSent);
        } else if step.sent > 0 {
            self.flush_outboxes(host, usize::MAX);
        }
        if step.has_synced || step.has_writes {
            self.check_disk(host, if step.compacts { OFTEN } else { RARELY });
        }
        self.schedule_writes(host);
    }

    /// Gives a job to each worker of the storage whose thread would be awake.
    pub(super) fn schedule_writes(&mut self, host: Host) {
        for worker in Worker::ALL {
            let node = &mut self.nodes[host];
            let Some(process) = &mut node.running else { return };
            if node.disk.has_work(worker) && process.writing.insert(worker) {
                let is_slow = node.disk.slow || worker == Worker::Housekeeping;
                let delay = node.random.between(100, if is_slow { 200_000 } else { 20_000 });
                self.add_job(host, Span(delay), Job::Write(worker));
            }
        }
    }

    fn write_in_background(&mut self, host: Host, worker: Worker) {
        if worker == Worker::States {
            self.crash_if_armed(host, CrashPoint::WritingState);
        }
        let node = &mut self.nodes[host];
        let Some(process) = &mut node.running else { return };
        process.writing.remove(&worker);
        node.disk.work(worker);
        if worker == Worker::States
            && node.disk_status == DiskStatus::Intact
            && node.random.in_thousand(INSPECTED_WRITES)
            && let Some(storage) = node.disk.readable_storage()
        {
            self.checker.inspect_component(node.id, storage);
        }
        self.check_disk(host, RARELY);
        if worker == Worker::States {
            self.crash_if_armed(host, CrashPoint::StateWritten);
        }
        self.schedule_writes(host);
    }

    /// Shuts a replica down in no time: its data is synced first, if the disk works.
    pub(super) fn shut_down(&mut self, host: Host) {
        let Some(process) = &self.nodes[host].running else { return };
        process.executor.set_time(self.now_of(host));
        process.server.put_input(Input::HandOver);
        process.server.close();
        while self.advance(host) {}
        self.kill(host, "shutdown");
    }
}
