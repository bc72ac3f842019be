//! The signature pool: threads that check clients' signatures, in requests and in proposed batches.
//!
//! These checks are the largest part of the work for a small request, and they need no state. So
//! they run beside the event loop, which is the one thread that more cores cannot help.
//!
//! ```text
//! requests ─▶ a line for each source ─┐           ┌─ thread ─┐
//!                                     ├─▶ jobs ─▶ ├─ thread ─┼─▶ inbox
//! batches ──▶ parts ──────────────────┘           └─ thread ─┘
//! ```
//!
//! A **job** is about 2 ms of work: a part of one batch, or messages that are taken from the
//! sources in turn. Its signatures are verified together, which halves their cost. Jobs end in any
//! order.
//!
//! - **Each connection keeps its order (TR-2).** A source is in at most one job at a time. While it
//!   has a message here, its later ones line up behind that, even if they have no signature. Only the
//!   requests that a peer relays are a source apart from its votes, which must not wait for them.
//! - **Each sender pays (LI-2).** A message is charged and gets its place in the inbox before it
//!   comes here. A source occupies at most one thread.
//! - **A bad signature spoils only its job (LI-4).** Each sender in that job is checked once more,
//!   alone. Then the forger's other messages are dropped unchecked.
//!
//! If very little waits, the event loop runs the job itself. So a lone request waits for no other
//! thread to wake up.

mod queue;

use crate::budget::cost_of_signatures;
use crate::event::{Event, input_of, principal_of};
use crate::inbox::InboxSlot;
use crate::{MessageSource, Server};
use queue::{Job, Queue};
use quorate_core::sync::Mutex;
use quorate_core::types::{Principal, Span};
use quorate_message::{BatchVerdict, UnverifiedBatch};
use quorate_replica::{Input, Replica};
use std::collections::BTreeSet;
use std::sync::MutexGuard;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct SignaturePool {
    /// Whoever holds this lock may also lock the inbox, but not the other way round.
    queue: Mutex<Queue>,
    filled: Notify,
}

impl SignaturePool {
    pub(crate) fn has_backlog(&self) -> bool {
        self.queue.lock().backlog() > Span::ZERO
    }

    pub(crate) fn sizes(&self, source: MessageSource) -> Vec<usize> {
        self.queue.lock().sizes(source)
    }
}

/// Who should take the next job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Taker {
    EventLoop,
    Thread,
}

impl Server {
    /// Passes a received message to the inbox, through the pool if it has a client's signature.
    pub(crate) fn submit_message(&self, place: InboxSlot, event: Event) {
        if let MessageSource::Peer(_) = place.source {
            let event = match self.limits.connections_check_votes {
                true => self.verify(vec![event]).remove(0),
                false => Some(event),
            };
            return self.inbox.fill([(place, event)]);
        }
        let is_signed = matches!(&event, Event::Unverified(_, message) if message.signatures() > 0);
        let mut queue = self.pool.queue.lock();
        if !is_signed && !queue.has(place.source) {
            drop(queue);
            return self.inbox.fill([(place, Some(event))]);
        }
        let awake = self.taker(&queue);
        queue.push_message(place, event);
        if self.taker(&queue) != awake {
            self.wake_taker(queue);
        }
    }

    /// Returns the verdicts on small batches at once. The verdicts on larger batches come through
    /// the inbox.
    pub(crate) fn submit_batches(&self, batches: Vec<UnverifiedBatch>) -> Vec<BatchVerdict> {
        let verifier = self.verifier();
        let signatures = batches.iter().map(UnverifiedBatch::signatures).sum();
        let parts = batches
            .into_iter()
            .flat_map(|batch| verifier.divide(batch, self.limits.job_signatures));
        if cost_of_signatures(signatures) <= self.limits.inline_checks {
            return parts.filter_map(|part| part.check(verifier.scheme())).collect();
        }
        let mut queue = self.pool.queue.lock();
        for part in parts {
            queue.push_part(part);
        }
        self.wake_taker(queue);
        Vec::new()
    }

    /// Drops the batches whose verdicts the replica no longer needs. Otherwise those of a deposed
    /// primary could hold up the ones of its successor, until that is deposed, too.
    pub(crate) fn drop_outdated_batches(&self, replica: &Replica) {
        let mut queue = self.pool.queue.lock();
        if queue.has_parts() {
            let awaited = BTreeSet::from_iter(replica.awaited_checks());
            queue.retain_batches(|digest| awaited.contains(digest));
            self.wake_taker(queue);
        }
    }

    /// Runs one thread of the pool until the future is dropped. A server needs at least one.
    pub async fn run_checks(&self) {
        loop {
            let Some((job, work)) = self.take_job(Taker::Thread) else {
                self.pool.filled.notified().await;
                continue;
            };
            self.platform.spend(work).await;
            self.run_job(job);
        }
    }

    pub(crate) fn has_small_job(&self) -> bool {
        self.taker(&self.pool.queue.lock()) == Some(Taker::EventLoop)
    }

    /// Runs a job on the caller's thread, if it is not worth waking another.
    pub(crate) fn run_small_job(&self) {
        if let Some((job, _)) = self.take_job(Taker::EventLoop) {
            self.run_job(job);
        }
    }

    fn taker(&self, queue: &Queue) -> Option<Taker> {
        let is_small = queue.backlog() <= self.limits.inline_checks;
        queue.has_job().then_some(if is_small { Taker::EventLoop } else { Taker::Thread })
    }

    /// Ends a change of the queue. Whoever takes a job wakes the taker of the next one.
    fn wake_taker(&self, queue: MutexGuard<'_, Queue>) {
        let taker = self.taker(&queue);
        drop(queue);
        match taker {
            Some(Taker::EventLoop) => self.inbox.wake(),
            // The thread that has worked last has the warmest cache.
            Some(Taker::Thread) => self.pool.filled.notify_last(),
            None => {}
        }
    }

    /// A thread that is awake takes even a small job.
    fn take_job(&self, by: Taker) -> Option<(Job, Span)> {
        let mut queue = self.pool.queue.lock();
        if by == Taker::EventLoop && self.taker(&queue) != Some(by) {
            return None;
        }
        let job = queue.take(cost_of_signatures(self.limits.job_signatures));
        self.wake_taker(queue);
        job
    }

    fn run_job(&self, job: Job) {
        match job {
            Job::Part(part) => match part.check(self.verifier().scheme()) {
                Some(verdict) => self.put_input(Input::BatchChecked(verdict)),
                None => self.grant_time_if_idle(),
            },
            Job::Messages(messages) => {
                let (sources, events): (Vec<MessageSource>, Vec<Event>) =
                    messages.into_iter().unzip();
                let verified = self.verify(events);

                // We keep the lock until the messages are in the inbox. Otherwise a later message
                // could find no line here, and overtake them.
                let mut queue = self.pool.queue.lock();
                self.inbox
                    .fill(sources.into_iter().map(|source| queue.finish(source)).zip(verified));
                self.wake_taker(queue);
            }
        }
    }

    /// Checks the signatures of all messages together. Returns the events in the same order, with
    /// none in place of the unverified messages of a forger.
    pub(crate) fn verify(&self, events: Vec<Event>) -> Vec<Option<Event>> {
        let mut verified = Vec::with_capacity(events.len());
        let mut gaps = Vec::new();
        let mut messages = Vec::new();
        for event in events {
            if let Event::Unverified(from, message) = event {
                gaps.push((verified.len(), from));
                messages.push((principal_of(from), message));
                verified.push(None);
            } else {
                verified.push(Some(event));
            }
        }

        let mut forgers = BTreeSet::new();
        let verdicts = self.verifier().verify_messages(messages);
        for ((index, from), (sender, verdict)) in gaps.into_iter().zip(verdicts) {
            match verdict {
                Ok(message) => verified[index] = Some(Event::Input(input_of(from, message))),
                Err(reject) => {
                    self.platform.count_rejected(sender, reject);
                    forgers.insert(sender);
                }
            }
        }
        for forger in forgers {
            self.budgets.punish_bad_signature(forger);
            self.discard(forger.into());
            if let Principal::Replica(id) = forger {
                self.discard(MessageSource::Relayed(id));
            }
        }
        verified
    }

    fn discard(&self, source: MessageSource) {
        self.inbox.discard(source);
        let mut queue = self.pool.queue.lock();
        self.inbox.fill(queue.discard(source).into_iter().map(|place| (place, None)));
        self.wake_taker(queue);

        // The event loop grants idle time after a step, but dropped messages cause no step. So we
        // grant it here.
        self.grant_time_if_idle();
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for SignaturePool {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => SignaturePool {
                counted: queue;
                single: filled;
            });
            queue.lock().check_invariants(inspection);
        }
    }
}
