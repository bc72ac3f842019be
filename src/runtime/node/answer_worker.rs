//! The worker thread for expensive answers, which would block the event loop.
//!
//! Each recipient, a replica or one process of a client, has a bounded queue. Every second answer goes to a replica, so that many clients
//! cannot delay a replica that catches up. Within both groups, recipients take turns. The thread
//! makes one answer at a time and charges its cost to the recipient's budget. A recipient that is
//! over its budget, or reads too slowly, waits while the others are served.

use super::budget::{Budgets, cost_of_message, measure};
use super::event::principal_of;
use super::interceptor::Interceptor;
use super::outboxes::Outboxes;
use quorate_core::sync::{Mutex, ignore_poison};
use quorate_replica::{DeferredAnswer, Remote};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Condvar};
use std::time::{Duration, Instant};

/// Maximum waiting answers for one replica, or for all processes of one client. Further ones are dropped; the recipient asks again,
/// or asks another replica.
const MAX_WAITING: usize = 1_024;

/// Answers that may wait for each process, even if its siblings have used up [`MAX_WAITING`].
const RESERVED: usize = 4;

/// Age at which a waiting answer is dropped. Each one keeps an old state in memory, so this limits
/// how much old data is kept.
const MAX_AGE: Duration = Duration::from_secs(2);

/// Time between two checks for recipients that have become ready.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The event loop's handle. Dropping it stops the thread.
pub(super) struct AnswerWorker(Arc<Worker>);

struct Worker {
    queues: Mutex<Queues<DeferredAnswer>>,
    changed: Condvar,
    interceptor: Arc<dyn Interceptor>,
    outboxes: Arc<Outboxes>,
    budgets: Arc<Budgets>,
}

struct Queues<T> {
    waiting: BTreeMap<Remote, VecDeque<(Instant, T)>>,
    /// Recipients with waiting answers, in the order of their turns.
    turns: VecDeque<Remote>,
    /// Whether the last answer went to a client.
    was_client: bool,
    is_closed: bool,
}

impl AnswerWorker {
    pub(super) fn start(
        name: String,
        interceptor: Arc<dyn Interceptor>,
        outboxes: Arc<Outboxes>,
        budgets: Arc<Budgets>,
    ) -> io::Result<AnswerWorker> {
        let (queues, changed) = (Mutex::new(Queues::new()), Condvar::new());
        let worker = Arc::new(Worker { queues, changed, interceptor, outboxes, budgets });
        let handle = Arc::clone(&worker);
        std::thread::Builder::new().name(name).spawn(move || worker.run())?;
        Ok(AnswerWorker(handle))
    }

    /// Queues an answer, unless too many wait for the same recipient.
    pub(super) fn submit(&self, answer: DeferredAnswer) {
        self.0.queues.lock().put(answer.to(), answer, Instant::now());
        self.0.changed.notify_one();
    }
}

impl Drop for AnswerWorker {
    fn drop(&mut self) {
        self.0.queues.lock().is_closed = true;
        self.0.changed.notify_one();
    }
}

impl Worker {
    fn run(&self) {
        while let Some((to, answer)) = self.next() {
            if matches!(to, Remote::Client(id) if !self.outboxes.is_connected(id)) {
                continue;
            }
            let mut sent = 0;
            let mut send = |message| sent += self.outboxes.send(message);
            let (work, time) = measure(|| {
                let (work, messages) = answer.make_counted();
                for message in messages {
                    self.interceptor.on_send(message, &mut send);
                }
                work
            });
            self.budgets
                .charge(principal_of(to).into(), time.plus(cost_of_message(sent)).max(work.time()));
        }
    }

    /// Waits for an answer whose recipient is ready. None when the node stops.
    fn next(&self) -> Option<(Remote, DeferredAnswer)> {
        let mut queues = self.queues.lock();
        while !queues.is_closed {
            let old = queues.take_old(Instant::now());
            let next = queues.take(|to| self.is_ready(to));
            if next.is_some() || !old.is_empty() {
                // Old answers are freed without the lock, which the event loop needs.
                drop(queues);
                drop(old);
                if next.is_some() {
                    return next;
                }
                queues = self.queues.lock();
                continue;
            }
            queues = if queues.turns.is_empty() {
                ignore_poison(self.changed.wait(queues))
            } else {
                let waited = self.changed.wait_timeout(queues, RETRY_INTERVAL);
                ignore_poison(waited).0
            };
        }
        None
    }

    /// Whether a recipient is within its budget and reads fast enough.
    fn is_ready(&self, to: Remote) -> bool {
        !self.outboxes.is_busy(to) && self.budgets.excess(principal_of(to).into()).is_zero()
    }
}

impl<T> Queues<T> {
    fn new() -> Queues<T> {
        let (waiting, turns) = Default::default();
        Queues { waiting, turns, was_client: false, is_closed: false }
    }

    /// Adds an answer, unless too many wait for the same recipient.
    fn put(&mut self, to: Remote, answer: T, now: Instant) {
        let of_principal =
            self.waiting.iter().filter(|(other, _)| principal_of(**other) == principal_of(to));
        let own = self.waiting.get(&to).map_or(0, VecDeque::len);
        if own >= RESERVED
            && of_principal.map(|(_, queue)| queue.len()).sum::<usize>() >= MAX_WAITING
        {
            return;
        }
        let queue = self.waiting.entry(to).or_default();
        queue.push_back((now, answer));
        if queue.len() == 1 {
            self.turns.push_back(to);
        }
    }

    /// Takes the next answer for a recipient that is ready. Prefers replicas after a client's
    /// answer, and clients after a replica's.
    fn take(&mut self, is_ready: impl Fn(Remote) -> bool) -> Option<(Remote, T)> {
        let ready = self.turns.iter().enumerate().filter(|(_, to)| is_ready(**to));
        let (place, _) = ready.min_by_key(|(_, to)| is_client(**to) == self.was_client)?;
        let to = self.turns.remove(place)?;
        self.was_client = is_client(to);
        let queue = self.waiting.get_mut(&to).expect("a recipient with a turn has a queue");
        let (_, answer) = queue.pop_front().expect("no queue is empty");
        if queue.is_empty() {
            self.waiting.remove(&to);
        } else {
            self.turns.push_back(to);
        }
        Some((to, answer))
    }

    /// Takes the answers that have waited too long.
    fn take_old(&mut self, now: Instant) -> Vec<T> {
        let mut old = Vec::new();
        self.waiting.retain(|_, queue| {
            while queue.front().is_some_and(|(since, _)| now.duration_since(*since) >= MAX_AGE) {
                old.extend(queue.pop_front().map(|(_, answer)| answer));
            }
            !queue.is_empty()
        });
        self.turns.retain(|to| self.waiting.contains_key(to));
        old
    }
}

fn is_client(to: Remote) -> bool {
    matches!(to, Remote::Client(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{ClientId, ClientProcess, ProcessId, ReplicaId};

    const PEER: Remote = Remote::Replica(ReplicaId(1));

    fn client(id: u32) -> Remote {
        Remote::Client(ClientProcess { client: ClientId(id), process: ProcessId(0) })
    }

    /// X6
    #[test]
    fn replicas_get_every_second_answer_among_many_clients() {
        let (mut queues, now) = (Queues::new(), Instant::now());
        (0..3).flat_map(|id| [client(id); 2]).for_each(|to| queues.put(to, (), now));
        (0..3).for_each(|_| queues.put(PEER, (), now));
        let mut next = || queues.take(|to| to != client(1)).map(|(to, ())| to);
        let taken: Vec<Remote> = std::iter::from_fn(&mut next).collect();
        let [first, last] = [client(0), client(2)];
        assert_eq!(taken, [first, PEER, last, PEER, first, PEER, last]);
    }

    /// K6
    #[test]
    fn processes_of_a_client_share_one_limit() {
        let (mut queues, now) = (Queues::new(), Instant::now());
        for process in (0..2 * MAX_WAITING as u128).map(|number| ProcessId(number % 8)) {
            queues.put(Remote::Client(ClientProcess { client: ClientId(0), process }), (), now);
        }
        let sibling = Remote::Client(ClientProcess { client: ClientId(0), process: ProcessId(8) });
        (0..9).for_each(|_| queues.put(sibling, (), now));
        queues.put(client(1), (), now);
        assert_eq!(queues.take_old(now + MAX_AGE).len(), MAX_WAITING + RESERVED + 1);
    }

    /// K6: a client that reads nothing cannot keep old states in memory.
    #[test]
    fn drops_answers_that_have_waited_too_long() {
        let (mut queues, began) = (Queues::new(), Instant::now());
        queues.put(PEER, 1, began);
        queues.put(client(1), 2, began);
        queues.put(client(1), 3, began + MAX_AGE);
        assert_eq!(queues.take_old(began + MAX_AGE), [1, 2]);
        assert_eq!(queues.take(|_| true), Some((client(1), 3)));
        assert_eq!(queues.take(|_| true), None);
    }
}
