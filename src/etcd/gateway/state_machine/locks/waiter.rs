//! A request for a lock, from the creation of its key until its caller knows that it leads. If the
//! caller gives up before that, the key leaves the queue, so that others need not wait for its
//! lease.

use super::{Trigger, was_created, without_code};
use crate::errors;
use crate::state_machine::context::{Actor, Context, Event};
use crate::state_machine::machine::{Next, Shared};
use crate::state_machine::transitions::Transition;
use crate::state_machine::turns::Turns;
use crate::state_machine::{Answer, CallId, PAUSE, Question, Reply};
use bytes::Bytes;
use quorate_client::internal::QueueEntry;
use quorate_kv::{Action, Block, Compare, KvOperation, KvOutcome, LeaseId};
use quorate_session::lease::QueuePosition;
use quorate_state::KeyRange;
use tonic::Status;

/// Maximum attempts to leave a queue. The cluster may refuse some of them because of the client's
/// maximum rate. After the last one, the key ends with its lease.
const MAX_ATTEMPTS: u32 = 100;

/// The requests that take turns to read a queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Readers {
    /// Those that read it for the first time. Each read scans the whole queue, and the replicas
    /// would not keep up with thousands together.
    Arriving,
    /// Those that read it again. One of them may hold the lock now, so it must not wait for all
    /// arrivals.
    Woken,
}

/// The turns within this gateway, by the name of the lock.
#[derive(Default)]
pub(crate) struct Queues {
    /// Requests with the same name and lease share a key, so they run one at a time. An abandoned
    /// request could otherwise delete the key that the next one relies on.
    leases: Turns<(Bytes, LeaseId), CallId>,
    readers: Turns<(Bytes, Readers), CallId>,
}

impl Queues {
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.leases.is_empty() && self.readers.is_empty()
    }

    fn stop_reading(&mut self, call: CallId, context: &mut Context) {
        if let Some(next) = self.readers.leave(call) {
            context.tell(Actor::Call(next), Event::Turn);
        }
    }

    pub(in crate::state_machine) fn leave_all(&mut self, call: CallId, context: &mut Context) {
        self.stop_reading(call, context);
        if let Some(next) = self.leases.leave(call) {
            Transition::WaiterFollowsOneWithItsLease.note();
            context.tell(Actor::Call(next), Event::Turn);
        }
    }
}

enum Stage {
    AwaitingItsLease,
    Entering {
        is_abandoned: bool,
    },
    ReadingItsPlace,
    Behind(Trigger),
    /// Its caller has not taken the answer yet.
    Told,
    Leaving {
        attempts: u32,
    },
}

pub(in crate::state_machine) struct Waiter {
    call: CallId,
    name: Bytes,
    lease: LeaseId,
    value: Bytes,
    /// Its write of the key, once that is done.
    entry: Option<QueueEntry>,
    stage: Stage,
}

impl Waiter {
    pub(crate) fn new(call: CallId, name: Bytes, lease: LeaseId, value: Bytes) -> Waiter {
        Waiter { call, name, lease, value, entry: None, stage: Stage::AwaitingItsLease }
    }

    pub(crate) fn on_event(&mut self, event: Event, shared: &mut Shared) -> Next {
        match self.stage {
            Stage::AwaitingItsLease | Stage::Entering { .. } => self.while_entering(event, shared),
            Stage::Leaving { attempts } => self.while_leaving(attempts, event, &mut shared.context),
            Stage::Told if matches!(event, Event::Taken) => Next::End,
            _ => {
                self.while_queued(event, shared);
                Next::Wait
            }
        }
    }

    fn while_entering(&mut self, event: Event, shared: &mut Shared) -> Next {
        let actor = Actor::Call(self.call);
        let context = &mut shared.context;
        match (&mut self.stage, event) {
            (_, Event::Start) => {
                if shared.queues.leases.join((self.name.clone(), self.lease), self.call) {
                    context.tell(actor, Event::Turn);
                }
            }
            (_, Event::Turn) => {
                self.stage = Stage::Entering { is_abandoned: false };
                context.ask(
                    actor,
                    Question::Enter {
                        name: self.name.clone(),
                        lease: self.lease,
                        value: self.value.clone(),
                    },
                );
            }
            // The write may still create the key, so we wait for it in order to delete the key. The
            // timer keeps abandoned requests from piling up in a long outage.
            (Stage::Entering { is_abandoned }, Event::Abandoned) => {
                *is_abandoned = true;
                context.set_timer(actor, context.limits.timeout);
            }
            (Stage::Entering { is_abandoned: true }, Event::Reply(Reply::Entered(entry))) => {
                Transition::WaiterEntersAfterItsCallerHasGone.note();
                self.entry = Some(entry);
                self.leave(shared);
            }
            (_, Event::Reply(Reply::Entered(entry))) => {
                self.entry = Some(entry);
                context.answer(self.call, Answer::Queued);
                self.read_place(Readers::Arriving, shared);
            }
            (_, Event::Failed(error)) => return Next::refuse(without_code(errors::of(&error))),
            (_, Event::Abandoned | Event::Timer) => return Next::End,
            (_, event) => unreachable!("a waiter without a key gets no {event:?}"),
        }
        Next::Wait
    }

    fn while_queued(&mut self, event: Event, shared: &mut Shared) {
        match (&self.stage, event) {
            (Stage::ReadingItsPlace, Event::Turn) => self.ask_for_place(&mut shared.context),
            (Stage::ReadingItsPlace, Event::Reply(Reply::Placed(place))) => {
                self.on_place(place, shared)
            }
            (Stage::Behind(_), Event::FeedFound | Event::Woken(_)) => self.await_change(shared),
            // A waiter outlasts an outage, but its lease may not, so it reads its place again.
            (Stage::Behind(_), Event::Failed(error)) if !errors::is_final(&error) => {
                self.read_place(Readers::Woken, shared)
            }
            (_, Event::Failed(error)) => self.fail(without_code(errors::of(&error)), shared),
            (Stage::Told, Event::Abandoned) => {
                Transition::UntakenLockIsGivenBack.note();
                self.leave(shared);
            }
            (_, Event::Abandoned) => self.leave(shared),
            _ => {}
        }
    }

    fn read_place(&mut self, readers: Readers, shared: &mut Shared) {
        self.stage = Stage::ReadingItsPlace;
        if shared.queues.readers.join((self.name.clone(), readers), self.call) {
            self.ask_for_place(&mut shared.context);
        } else {
            Transition::WaiterAwaitsAnotherReader.note();
        }
    }

    fn ask_for_place(&self, context: &mut Context) {
        let question = Question::Place { name: self.name.clone(), entry: self.entry().clone() };
        context.ask(Actor::Call(self.call), question);
    }

    fn on_place(&mut self, place: QueuePosition, shared: &mut Shared) {
        shared.queues.stop_reading(self.call, &mut shared.context);
        match place {
            QueuePosition::First { created, revision } => {
                self.tell(created, revision, &mut shared.context)
            }
            QueuePosition::Behind { key, revision, .. } => {
                self.stage =
                    Stage::Behind(Trigger { keys: KeyRange::single(key), after: revision });
                self.await_change(shared);
            }
            QueuePosition::Nowhere => {
                Transition::WaiterHasLostItsKey.note();
                self.fail(Status::unknown("mutex: session is expired"), shared);
            }
        }
    }

    fn await_change(&mut self, shared: &mut Shared) {
        if matches!(&self.stage, Stage::Behind(trigger) if trigger.poll(self.call, shared)) {
            Transition::WaiterLooksAgain.note();
            self.read_place(Readers::Woken, shared);
        }
    }

    /// The revision must be the one at which the key was seen to lead. At any later one, its lease
    /// may have ended, and the caller would get a higher fencing token than the next holder.
    fn tell(&mut self, created: u64, revision: u64, context: &mut Context) {
        self.stage = Stage::Told;
        let key = self.entry().key.clone().into();
        context.answer(self.call, Answer::Leads { key, created, revision });
    }

    fn fail(&mut self, status: Status, shared: &mut Shared) {
        shared.context.answer(self.call, Answer::Failed(status));
        self.leave(shared);
    }

    fn leave(&mut self, shared: &mut Shared) {
        shared.queues.stop_reading(self.call, &mut shared.context);
        shared.feeds.forget_call(self.call);
        self.try_to_leave(1, &mut shared.context);
    }

    fn try_to_leave(&mut self, attempts: u32, context: &mut Context) {
        self.stage = Stage::Leaving { attempts };
        if self.entry().is_new {
            self.delete_key(None, context);
        } else {
            // The key existed before this request, so an earlier request with this lease may hold
            // the lock through it. We may delete it only while another key is ahead in the queue.
            self.ask_for_place(context);
        }
    }

    /// Deletes the key, unless it was written after this request's own write. Every request writes
    /// the key, so an unchanged key shows that no later request relies on it.
    fn delete_key(&self, condition: Option<Compare>, context: &mut Context) {
        let QueueEntry { key, revision, .. } = self.entry();
        let block = Block {
            compares: condition.into_iter().chain([Compare::modified(key, *revision)]).collect(),
            then: vec![Action::delete(key)].into(),
            otherwise: vec![Action::get(key)].into(),
        };
        context.ask(Actor::Call(self.call), Question::Order(KvOperation::Txn(vec![block].into())));
    }

    fn while_leaving(&mut self, attempts: u32, event: Event, context: &mut Context) -> Next {
        match event {
            Event::Reply(Reply::Placed(QueuePosition::Behind { key, created, .. })) => {
                self.delete_key(Some(was_created(&key, created)), context)
            }
            Event::Reply(Reply::Placed(QueuePosition::First { .. } | QueuePosition::Nowhere)) => {
                Transition::WaiterLeavesAnEarlierKeyAlone.note();
                return Next::End;
            }
            Event::Reply(Reply::Executed(_, outcome)) if !self.is_still_queued(&outcome) => {
                return Next::End;
            }
            Event::Reply(_) | Event::Failed(_) => context.set_timer(Actor::Call(self.call), PAUSE),
            Event::Timer if attempts == MAX_ATTEMPTS => return Next::End,
            Event::Timer => {
                Transition::WaiterTriesAgainToLeave.note();
                self.try_to_leave(attempts + 1, context);
            }
            _ => {}
        }
        Next::Wait
    }

    /// Whether a deletion has failed although the key is still this request's.
    fn is_still_queued(&self, deletion: &KvOutcome) -> bool {
        let KvOutcome::Txn(blocks) = deletion else { return false };
        blocks.iter().flat_map(|block| block.outcomes.iter()).any(|outcome| match outcome {
            KvOutcome::Range { items, .. } => {
                items.iter().any(|item| item.modified == self.entry().revision)
            }
            _ => false,
        })
    }

    fn entry(&self) -> &QueueEntry {
        self.entry.as_ref().expect("it has entered the queue")
    }
}
