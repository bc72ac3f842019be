//! Locks and elections. Their keys are those of etcd's own client libraries: `NAME/LEASE`.
//!
//! The keys under a name form a queue, and the one that was created first leads. Each of the others
//! waits for a change of the key before it, and then looks again.

mod observer;
mod waiter;

pub(super) use observer::Observer;
pub(super) use waiter::{Queues, Waiter};

use super::context::{Actor, Context, Event};
use super::machine::{Next, Shared};
use super::transitions::Transition;
use super::{Answer, CallId, Question, Reply};
use crate::errors;
use bytes::Bytes;
use quorate_kv::{Action, Block, Compare, KvOperation, KvOutcome, Put, Range, Relation, Target};
use quorate_state::KeyRange;
use tonic::{Code, Status};

/// A call's wait until one of some keys changes after a revision. It may end earlier.
struct Trigger {
    keys: KeyRange,
    after: u64,
}

impl Trigger {
    /// Returns whether the wait is over. If not, the call gets an event after which to poll again.
    fn poll(&self, call: CallId, shared: &mut Shared) -> bool {
        let Shared { feeds, context, .. } = shared;
        let subscriber = (call, 0);
        feeds.unsubscribe(subscriber);
        let Some(feed) = feeds.find_or_start(&self.keys, self.after, Actor::Call(call), context)
        else {
            return false;
        };

        // If the feed lacks these changes, we end the wait, so that the caller reads the keys.
        let found = feeds.get(feed).changes(&self.keys, self.after + 1).ok();
        let Some(unchanged) = found.filter(|found| found.changes.is_empty()) else { return true };
        feeds.subscribe(subscriber, feed, self.keys.clone(), unchanged.through + 1, false);
        false
    }
}

/// The key was created at this revision.
fn was_created(key: &[u8], revision: u64) -> Compare {
    Compare {
        keys: KeyRange::single(key),
        target: Target::Created(revision),
        relation: Relation::Equal,
    }
}

fn only_if(compare: Compare, action: Action) -> Question {
    let block =
        Block { compares: vec![compare].into(), then: vec![action].into(), ..Block::default() };
    Question::Order(KvOperation::Txn(vec![block].into()))
}

fn has_matched(outcome: &KvOutcome) -> bool {
    matches!(outcome, KvOutcome::Txn(blocks) if blocks.iter().any(|block| block.has_matched))
}

/// etcd's lock and election services pass the errors of its store on without their codes.
fn without_code(status: Status) -> Status {
    match status.code() {
        Code::NotFound | Code::InvalidArgument => Status::unknown(status.message()),
        _ => status,
    }
}

/// Deletes a key that leads. It is read first, so that a deletion that is executed late does not match
/// a lock that was taken again.
pub(super) fn release(
    call: CallId,
    key: &Bytes,
    created: Option<u64>,
    event: Event,
    context: &mut Context,
) -> Next {
    let read = || Question::Read(Range::of(KeyRange::single(key)));
    let question = match event {
        Event::Reply(Reply::Page(page)) => {
            let own = page.items.first().filter(|item| {
                created.is_none_or(|created| created == item.create_revision.cast_unsigned())
            });
            let Some(item) = own else { return Next::Answer(Answer::Done(context.answered)) };
            only_if(Compare::modified(key, item.mod_revision.cast_unsigned()), Action::delete(key))
        }
        Event::Reply(Reply::Executed(revision, outcome)) if has_matched(&outcome) => {
            return Next::Answer(Answer::Done(revision));
        }
        Event::Reply(_) => {
            Transition::ReleaseStartsAgain.note();
            read()
        }
        Event::Failed(error) => return Next::refuse(without_code(errors::of(&error))),
        _ => read(),
    };
    context.ask(Actor::Call(call), question);
    Next::Wait
}

/// Changes the value of a key, if it is still the one that was elected.
pub(super) fn proclaim(
    call: CallId,
    key: &Bytes,
    created: u64,
    value: &Bytes,
    event: Event,
    context: &mut Context,
) -> Next {
    match event {
        Event::Reply(Reply::Executed(revision, outcome)) if has_matched(&outcome) => {
            Next::Answer(Answer::Done(revision))
        }
        Event::Reply(_) => {
            Transition::ProclaimerHasNotLed.note();
            Next::refuse(Status::unknown("election: not leader"))
        }
        Event::Failed(error) => Next::fail(&error),
        _ => {
            let put = Put {
                key: key[..].into(),
                value: Some(value[..].into()),
                lease: None,
                returns_previous: false,
            };
            context.ask(Actor::Call(call), only_if(was_created(key, created), Action::Put(put)));
            Next::Wait
        }
    }
}
