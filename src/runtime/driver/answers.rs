//! The worker for expensive answers, which would block the event loop.
//!
//! Each recipient, a replica or one process of a client, has a bounded queue. Every second answer
//! goes to a replica, so that many clients cannot delay a replica that catches up. Within both
//! groups, recipients take turns. The worker makes one answer at a time and charges its cost to the
//! recipient's budget. The answers of a recipient beyond its budget are made on the spare thread
//! instead (LI-2). A recipient that reads too slowly waits while the others are served.
//!
//! The pages of a process's watches count as another recipient. So its other answers, such as the
//! confirmations without which it accepts no lease renewal, never wait behind them.

use crate::budget::cost_of_message;
use crate::event::principal_of;
use crate::{MessageSource, Server};
use quorate_core::sync::Mutex;
use quorate_core::types::{Instant, Span};
use quorate_replica::{DeferredAnswer, Outgoing, Remote};
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::{Notify, oneshot};

/// Answers that may wait for each process, even if its siblings have used up the limit of their
/// client.
const RESERVED: usize = 4;

/// Age at which a waiting answer is dropped. Each one keeps an old state in memory, so this limits
/// how much old data is kept.
const MAX_AGE: Span = Span::seconds(2);

/// Time between two checks for recipients that have become ready.
const RETRY_INTERVAL: Span = Span::milliseconds(5);

pub(crate) struct Answers {
    queues: Mutex<Queues<DeferredAnswer>>,
    filled: Notify,
}

/// An answer that the spare thread is making. Its recipient gets no other one meanwhile, because a
/// marker must follow all earlier answers (TR-2).
struct SpareAnswer {
    to: Recipient,
    messages: oneshot::Receiver<Vec<Outgoing>>,
}

/// What the worker does next.
enum Job {
    Make(Recipient, DeferredAnswer),
    /// Sends what the spare thread has made.
    Send(Vec<Outgoing>),
}

/// Who has a queue of answers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Recipient {
    remote: Remote,
    is_for_pages: bool,
}

impl Recipient {
    fn is_client(self) -> bool {
        matches!(self.remote, Remote::Client(_))
    }

    fn budget(self) -> MessageSource {
        match self.remote {
            Remote::Replica(replica) => MessageSource::Peer(replica),
            Remote::Client(process) => MessageSource::paying_for(process.client, self.is_for_pages),
        }
    }
}

struct Queues<T> {
    waiting: BTreeMap<Recipient, VecDeque<(Instant, T)>>,
    /// Recipients with waiting answers, in the order of their turns.
    turns: VecDeque<Recipient>,
    /// Whether the last answer went to a client.
    was_client: bool,
    max_waiting: usize,
}

impl Answers {
    pub(crate) fn new(max_waiting: usize) -> Answers {
        Answers { queues: Mutex::new(Queues::new(max_waiting)), filled: Notify::new() }
    }
}

impl Server {
    /// Queues an answer, unless too many wait for the same recipient.
    pub(crate) fn submit_answer(&self, answer: DeferredAnswer) {
        let to = Recipient { remote: answer.to(), is_for_pages: answer.is_page() };
        self.answers.queues.lock().put(to, answer, self.platform.now().instant);
        self.answers.filled.notify_one();
    }

    /// The number of waiting answers for each recipient, and the arrival of the oldest.
    pub fn waiting_answers(&self) -> Vec<(Remote, usize, Instant)> {
        let queues = self.answers.queues.lock();
        queues.waiting.iter().map(|(to, queue)| (to.remote, queue.len(), queue[0].0)).collect()
    }

    /// Runs the worker until the future is dropped. It needs a thread of its own.
    ///
    /// `on_send` is like [`Host::on_send`](crate::Host::on_send).
    pub async fn run_answers(&self, on_send: impl Fn(Outgoing, &mut dyn FnMut(Outgoing))) {
        let send = |messages: Vec<Outgoing>| {
            let mut bytes = 0;
            for message in messages {
                on_send(message, &mut |message| bytes += self.outboxes.send(message));
            }
            bytes
        };
        let mut spare = None;
        loop {
            match self.next_job(&mut spare).await {
                Job::Make(to, _) if self.has_left(to) => {}
                Job::Make(to, answer) => {
                    let began = self.platform.cpu_time();
                    let (work, messages) = answer.make_counted();
                    let sent = send(messages);
                    let time = self.platform.cpu_time().minus(began);
                    let cost = time.plus(cost_of_message(sent)).max(work.time());
                    self.budgets.charge_budget(to.budget(), cost);
                    self.platform.spend(cost).await;
                }
                Job::Send(messages) => {
                    let sent = send(messages);
                    self.platform.spend(cost_of_message(sent)).await;
                }
            }
        }
    }

    /// Waits for the worker's next job, and keeps the spare thread busy meanwhile.
    async fn next_job(&self, spare: &mut Option<SpareAnswer>) -> Job {
        let Answers { queues, filled } = &self.answers;
        loop {
            let old = queues.lock().take_old(self.platform.now().instant);
            // Old answers are freed without the lock, which the event loop needs.
            drop(old);

            if spare.is_none() {
                *spare = self.start_spare_answer();
            }
            let in_spare_time = spare.as_ref().map(|spare| spare.to);
            let is_ready = |to: Recipient| {
                Some(to) != in_spare_time && self.is_reading(to) && self.is_within_budget(to)
            };
            let is_made = spare.as_ref().is_some_and(|spare| !spare.messages.is_empty());
            if !is_made && let Some((to, answer)) = queues.lock().take(is_ready) {
                return Job::Make(to, answer);
            }

            let made = async {
                let Some(spare) = spare.as_mut() else { return std::future::pending().await };
                (&mut spare.messages).await.expect("making an answer does not panic")
            };
            let has_waiting = !queues.lock().turns.is_empty();
            tokio::select! {
                biased;
                messages = made => {
                    *spare = None;
                    // Other answers may have become too old while we waited for this one.
                    let old = queues.lock().take_old(self.platform.now().instant);
                    drop(old);
                    return Job::Send(messages);
                }
                () = filled.notified() => {}
                () = async { self.platform.sleep(RETRY_INTERVAL).await }, if has_waiting => {}
            }
        }
    }

    /// Gives the spare thread, if it is free, an answer for a recipient beyond its budget.
    fn start_spare_answer(&self) -> Option<SpareAnswer> {
        let permit = self.budgets.try_spare_thread()?;
        let needs_spare_time = |to: Recipient| {
            let is_punished = self.budgets.penalty(to.budget()) > Span::ZERO;
            !self.is_within_budget(to) && !is_punished && self.is_reading(to) && !self.has_left(to)
        };
        let (to, answer) = self.answers.queues.lock().take(needs_spare_time)?;
        let (done, messages) = oneshot::channel();
        self.platform.spawn_spare(Box::new(move || {
            let (_, messages) = answer.make_counted();
            drop(permit);
            drop(done.send(messages));
        }));
        Some(SpareAnswer { to, messages })
    }

    fn has_left(&self, to: Recipient) -> bool {
        matches!(to.remote, Remote::Client(process) if !self.outboxes.is_connected(process))
    }

    /// Whether a recipient reads fast enough.
    fn is_reading(&self, to: Recipient) -> bool {
        !self.outboxes.is_busy(to.remote)
    }

    fn is_within_budget(&self, to: Recipient) -> bool {
        self.budgets.excess(to.budget()).is_zero()
    }
}

impl<T> Queues<T> {
    fn new(max_waiting: usize) -> Queues<T> {
        Queues {
            waiting: Default::default(),
            turns: Default::default(),
            was_client: false,
            max_waiting,
        }
    }

    /// Adds an answer, unless too many wait for the same recipient.
    fn put(&mut self, to: Recipient, answer: T, now: Instant) {
        let of_principal = self
            .waiting
            .iter()
            .filter(|(other, _)| principal_of(other.remote) == principal_of(to.remote));
        let own = self.waiting.get(&to).map_or(0, VecDeque::len);
        if own >= RESERVED
            && of_principal.map(|(_, queue)| queue.len()).sum::<usize>() >= self.max_waiting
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
    fn take(&mut self, is_ready: impl Fn(Recipient) -> bool) -> Option<(Recipient, T)> {
        let ready = self.turns.iter().enumerate().filter(|(_, to)| is_ready(**to));
        let (place, _) = ready.min_by_key(|(_, to)| to.is_client() == self.was_client)?;
        let to = self.turns.remove(place)?;
        self.was_client = to.is_client();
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
            while queue.front().is_some_and(|(since, _)| now.since(*since) >= MAX_AGE) {
                old.extend(queue.pop_front().map(|(_, answer)| answer));
            }
            !queue.is_empty()
        });
        self.turns.retain(|to| self.waiting.contains_key(to));
        old
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Answers {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Answers {
                counted: queues;
                single: filled;
            });
            queues.lock().check_invariants(inspection);
        }
    }

    impl<T> Invariants for Queues<T> {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Queues {
                counted: waiting, turns;
                fixed: was_client, max_waiting;
            });
            let mut in_turn: Vec<_> = turns.iter().collect();
            in_turn.sort();
            inspection.recounted("the turns of waiting answers", in_turn, waiting.keys().collect());
            inspection.holds(
                "each queue of answers has one",
                waiting.values().all(|queue| !queue.is_empty()),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{ClientId, ClientProcess, ProcessId, ReplicaId};

    const MAX_WAITING: usize = 64;
    const PEER: Recipient =
        Recipient { remote: Remote::Replica(ReplicaId(1)), is_for_pages: false };

    fn process_of(client: u32, process: u128) -> Recipient {
        let process = ClientProcess { client: ClientId(client), process: ProcessId(process) };
        Recipient { remote: Remote::Client(process), is_for_pages: false }
    }

    fn client(id: u32) -> Recipient {
        process_of(id, 0)
    }

    /// LI-2
    #[test]
    fn answer_neither_waits_behind_pages_nor_for_their_budget() {
        let mut queues = Queues::new(MAX_WAITING);
        let pages = Recipient { is_for_pages: true, ..client(0) };
        for _ in 0..2 * MAX_WAITING {
            queues.put(pages, "page", Instant(0));
        }
        queues.put(client(0), "confirmation", Instant(0));
        let taken = queues.take(|to| to.budget() != pages.budget());
        assert_eq!(taken, Some((client(0), "confirmation")));
    }

    /// X6
    #[test]
    fn replicas_get_every_second_answer_among_many_clients() {
        let mut queues = Queues::new(MAX_WAITING);
        let now = Instant(0);
        for to in (0..3).flat_map(|id| [client(id); 2]) {
            queues.put(to, (), now);
        }
        for _ in 0..3 {
            queues.put(PEER, (), now);
        }
        let mut next = || queues.take(|to| to != client(1)).map(|(to, ())| to);
        let taken: Vec<Recipient> = std::iter::from_fn(&mut next).collect();
        let [first, last] = [client(0), client(2)];
        assert_eq!(taken, [first, PEER, last, PEER, first, PEER, last]);
    }

    /// K6
    #[test]
    fn processes_of_a_client_share_one_limit() {
        let mut queues = Queues::new(MAX_WAITING);
        let now = Instant(0);
        for number in 0..2 * MAX_WAITING as u128 {
            queues.put(process_of(0, number % 8), (), now);
        }
        let sibling = process_of(0, 8);
        for _ in 0..9 {
            queues.put(sibling, (), now);
        }
        queues.put(client(1), (), now);
        assert_eq!(queues.take_old(now.plus(MAX_AGE)).len(), MAX_WAITING + RESERVED + 1);
    }

    /// K6: a client that reads nothing cannot keep old states in memory.
    #[test]
    fn drops_answers_that_have_waited_too_long() {
        let mut queues = Queues::new(MAX_WAITING);
        let began = Instant(0);
        queues.put(PEER, 1, began);
        queues.put(client(1), 2, began);
        queues.put(client(1), 3, began.plus(MAX_AGE));
        assert_eq!(queues.take_old(began.plus(MAX_AGE)), [1, 2]);
        assert_eq!(queues.take(|_| true), Some((client(1), 3)));
        assert_eq!(queues.take(|_| true), None);
    }
}
