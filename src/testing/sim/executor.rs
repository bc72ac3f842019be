//! Runs the futures of one simulated process: its connections and workers.
//!
//! Nothing happens by itself. The world takes the woken tasks and the requested jobs, and decides
//! when each runs.

use quorate_core::sync::Mutex;
use quorate_core::types::{Principal, Span};
use quorate_driver::{Platform, Sleep};
use quorate_message::DropReason;
use quorate_replica::Now;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use tokio::sync::oneshot;

/// What the server has asked of its platform.
pub enum Request {
    Sleep(Span, oneshot::Sender<()>),
    Run(Box<dyn FnOnce() + Send>),
    CountRejected(Principal, DropReason),
}

struct Shared<K> {
    now: Now,
    requests: Vec<Request>,
    /// A set, because tokio's primitives may wake tasks in any order.
    woken: BTreeSet<K>,
}

struct SimulatedPlatform<K>(Mutex<Shared<K>>);

impl<K: Send> Platform for SimulatedPlatform<K> {
    fn now(&self) -> Now {
        self.0.lock().now
    }

    /// Budgets then count only estimated costs.
    fn cpu_time(&self) -> Span {
        Span::ZERO
    }

    fn sleep(&self, span: Span) -> Sleep {
        let (timer, expired) = oneshot::channel();
        self.0.lock().requests.push(Request::Sleep(span, timer));
        Box::pin(async { _ = expired.await })
    }

    fn spend(&self, work: Span) -> Sleep {
        self.sleep(work)
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.0.lock().requests.push(Request::Run(work));
    }

    fn count_rejected(&self, from: Principal, reject: DropReason) {
        self.0.lock().requests.push(Request::CountRejected(from, reject));
    }
}

struct TaskWaker<K>(K, Arc<SimulatedPlatform<K>>);

impl<K: Ord + Copy> Wake for TaskWaker<K> {
    fn wake(self: Arc<Self>) {
        self.1.0.lock().woken.insert(self.0);
    }
}

type Task = (Pin<Box<dyn Future<Output = ()>>>, Waker);

/// `K` names the tasks.
pub struct Executor<K> {
    platform: Arc<SimulatedPlatform<K>>,
    tasks: BTreeMap<K, Task>,
}

impl<K: Ord + Copy + Send + Sync + 'static> Executor<K> {
    pub fn new(now: Now) -> Executor<K> {
        let shared = Shared { now, requests: Vec::new(), woken: BTreeSet::new() };
        Executor {
            platform: Arc::new(SimulatedPlatform(Mutex::new(shared))),
            tasks: BTreeMap::new(),
        }
    }

    pub fn platform(&self) -> Arc<dyn Platform> {
        self.platform.clone()
    }

    pub fn set_time(&self, now: Now) {
        self.platform.0.lock().now = now;
    }

    /// Adds a task, or replaces the one with this name.
    pub fn spawn(&mut self, name: K, task: impl Future<Output = ()> + 'static) {
        let waker = Arc::new(TaskWaker(name, Arc::clone(&self.platform)));
        self.tasks.insert(name, (Box::pin(task), waker.into()));
        self.wake(name);
    }

    pub fn has(&self, name: K) -> bool {
        self.tasks.contains_key(&name)
    }

    pub fn wake(&self, name: K) {
        self.platform.0.lock().woken.insert(name);
    }

    pub fn next_woken(&self) -> Option<K> {
        self.platform.0.lock().woken.pop_first()
    }

    /// Returns whether the task has just ended.
    pub fn poll(&mut self, name: K) -> bool {
        let Some((task, waker)) = self.tasks.get_mut(&name) else { return false };
        task.as_mut().poll(&mut Context::from_waker(waker)).is_ready()
            && self.tasks.remove(&name).is_some()
    }

    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.platform.0.lock().requests)
    }
}
