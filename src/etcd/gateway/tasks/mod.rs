//! Runs the [`Machine`] on tokio: carries its questions to the cluster, and tells it the time. Nothing
//! is decided here.

mod cluster;
mod heartbeats;

pub(crate) use cluster::size;
pub(crate) use heartbeats::{Quorum, follow as follow_heartbeats};

use crate::api::etcdserverpb::WatchRequest;
use crate::state_machine::{Answer, Answered, Call, CallId, Limits, Machine, Output, Ticket};
use quorate_client::{Client, KeyValueClient};
use quorate_core::sync::Mutex;
use quorate_core::types::{Instant, Span};
use quorate_net::Alarm;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tonic::Status;

/// Its tasks end when it is dropped.
pub(crate) struct Driver {
    state: Mutex<State>,
    client: KeyValueClient,
    runtime: Handle,
    began: tokio::time::Instant,
    pub(crate) answered: Answered,
    pub(crate) quorum: Quorum,
    earlier_deadline: Arc<Notify>,
    _tasks: [Task; 2],
}

struct State {
    machine: Machine,
    /// The task of each open question, and what lets it continue.
    questions: BTreeMap<Ticket, (Task, Arc<Notify>)>,
    callers: BTreeMap<CallId, Waker>,
    /// When the timer's task wakes up by itself.
    alarm: Option<Instant>,
}

/// Ends the process if the machine panics. All calls share its state, so the gateway would otherwise go
/// on with hanging reads or wrong answers, and nobody would restart it.
struct Fuse {
    /// Whether the thread was already unwinding. A method that panics abandons its call on the way
    /// out, which leaves the machine intact and must not end the process.
    was_panicking: bool,
}

impl Fuse {
    fn new() -> Fuse {
        Fuse { was_panicking: std::thread::panicking() }
    }
}

impl Drop for Fuse {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.was_panicking {
            std::process::abort();
        }
    }
}

struct Task(AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Driver {
    /// `follow` is the task that reports whether the cluster has a quorum.
    pub(crate) fn start<Following: Future<Output = ()> + Send + 'static>(
        client: KeyValueClient,
        limits: Limits,
        follow: impl FnOnce(Weak<Driver>, Client, watch::Sender<bool>) -> Following,
    ) -> Arc<Driver> {
        let (quorum, has_quorum) = Quorum::new();
        let earlier_deadline = Arc::new(Notify::new());
        let answered = Answered::default();
        let state = State {
            machine: Machine::new(limits, answered.clone()),
            questions: BTreeMap::new(),
            callers: BTreeMap::new(),
            alarm: None,
        };
        Arc::new_cyclic(|driver| {
            let timers = tokio::spawn(run_timers(driver.clone(), Arc::clone(&earlier_deadline)));
            let heartbeats =
                tokio::spawn(follow(driver.clone(), client.client().clone(), has_quorum));
            Driver {
                state: Mutex::new(state),
                client,
                runtime: Handle::current(),
                began: tokio::time::Instant::now(),
                answered,
                quorum,
                earlier_deadline,
                _tasks: [timers, heartbeats].map(|task| Task(task.abort_handle())),
            }
        })
    }

    pub(crate) fn begin(self: &Arc<Driver>, call: Call) -> OpenCall {
        OpenCall { id: self.with(|machine| machine.begin(call)), driver: Arc::clone(self) }
    }

    /// Passes an input to the machine, and carries out what follows from it.
    pub(crate) fn with<T>(self: &Arc<Driver>, input: impl FnOnce(&mut Machine) -> T) -> T {
        self.with_state(|state| input(&mut state.machine))
    }

    fn with_state<T>(self: &Arc<Driver>, input: impl FnOnce(&mut State) -> T) -> T {
        let _fuse = Fuse::new();
        let mut state = self.state.lock();
        let now = Instant(Span::from(self.began.elapsed()).0);
        state.machine.advance(now);
        let result = input(&mut state);

        let mut callers = Vec::new();
        while let Some(output) = state.machine.poll() {
            match output {
                Output::Ask(ticket, question) => {
                    let continued = Arc::new(Notify::new());
                    let asker = cluster::Asker {
                        driver: Arc::downgrade(self),
                        ticket,
                        continued: Arc::clone(&continued),
                    };
                    let task =
                        self.runtime.spawn(cluster::ask(self.client.clone(), question, asker));
                    state.questions.insert(ticket, (Task(task.abort_handle()), continued));
                }
                Output::Continue(ticket) => state.questions[&ticket].1.notify_one(),
                Output::Forget(ticket) => drop(state.questions.remove(&ticket)),
                Output::Wake(call) => callers.extend(state.callers.remove(&call)),
                Output::Free(memory) => drop(self.runtime.spawn_blocking(|| drop(memory))),
            }
        }
        let deadline = state.machine.next_deadline();
        if deadline.is_some_and(|due| state.alarm.is_none_or(|alarm| due < alarm)) {
            state.alarm = deadline;
            self.earlier_deadline.notify_one();
        }

        // We unlock before waking the callers, because each of them takes the lock at once.
        drop(state);
        callers.into_iter().for_each(Waker::wake);
        result
    }
}

async fn run_timers(driver: Weak<Driver>, earlier_deadline: Arc<Notify>) {
    let mut alarm = Alarm::default();
    let mut due = None;
    loop {
        tokio::select! {
            biased;
            () = earlier_deadline.notified() => {}
            () = alarm.until(due) => {}
        }
        let Some(driver) = driver.upgrade() else { return };
        let deadline = driver.with_state(|state| {
            state.machine.on_deadline();
            state.alarm = state.machine.next_deadline();
            state.alarm
        });
        due = deadline.and_then(|due| driver.began.checked_add(Duration::from_micros(due.0)));
    }
}

/// A call in the machine. Dropping this abandons it.
pub(crate) struct OpenCall {
    driver: Arc<Driver>,
    id: CallId,
}

impl OpenCall {
    /// Takes the next answer. Cancel-safe.
    pub(crate) async fn next(&self) -> Result<Answer, Status> {
        let poll = |state: &mut State, waker: &Waker| match state.machine.take_answer(self.id) {
            Some(Answer::Failed(status)) => Poll::Ready(Err(status)),
            Some(answer) => Poll::Ready(Ok(answer)),
            None => {
                state.callers.insert(self.id, waker.clone());
                Poll::Pending
            }
        };
        poll_fn(|context| self.driver.with_state(|state| poll(state, context.waker()))).await
    }

    pub(crate) fn pass(&self, requests: Vec<WatchRequest>) {
        self.driver.with(|machine| machine.on_requests(self.id, requests));
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.driver.with_state(|state| {
            state.callers.remove(&self.id);
            state.machine.abandon(self.id);
        });
    }
}
