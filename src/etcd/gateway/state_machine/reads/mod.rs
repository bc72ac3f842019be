//! Answers a read: it waits for a [revision check](super::checks), and then takes its keys from the
//! [mirror](super::mirror), or else from the cluster.

mod scan;
mod select;

pub(crate) use select::select;

use super::checks::Check;
use super::context::{Actor, Event};
use super::machine::{Next, Shared};
use super::mirror::{Excerpt, Lookup};
use super::transitions::Transition;
use super::{Answer, CallId, Question, Reply};
use crate::api::etcdserverpb::RangeResponse;
use crate::api::mvccpb::KeyValue;
use crate::convert::signed;
use crate::errors;
use quorate_client::Error;
use quorate_kv::{Content, KvRefusal, Range};
use quorate_state::KeyRange;
use scan::Scan;
use std::mem::replace;

/// How often a read of the latest revision starts again because that revision was compacted.
const MAX_RESTARTS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadKind {
    Linearizable,
    /// May be stale, if the operator allows that.
    Serializable,
    /// Linearizable, and answered in parts, unless it only counts, or has an order or a filter.
    Streamed,
    /// A read within an executed transaction. It treats this revision as the latest, and so needs
    /// no revision check.
    AsOf(u64),
}

/// The result of a read. Copying and sorting its items may take long, so that is left to the caller.
#[derive(Debug)]
pub(crate) struct RangeAnswer {
    /// The revision for the response's header.
    pub(crate) revision: u64,
    pub(crate) is_from_mirror: bool,
    range: Range,
    items: Items,
}

#[derive(Debug)]
enum Items {
    Mirrored(Excerpt),
    Scanned { items: Vec<KeyValue>, count: u64, has_more: bool },
}

impl RangeAnswer {
    /// The response, without its header.
    pub(crate) fn into_response(self) -> RangeResponse {
        match self.items {
            Items::Mirrored(excerpt) => {
                let (kvs, more) = select(excerpt.items(), &self.range, KeyValue::clone);
                RangeResponse { header: None, kvs, more, count: signed(excerpt.count()) }
            }
            Items::Scanned { items, count, has_more } => {
                let (kvs, is_cut) = select(items.into_iter(), &self.range, |item| item);
                RangeResponse { header: None, kvs, more: is_cut || has_more, count: signed(count) }
            }
        }
    }
}

/// The ways in which a read tries to use the mirror. After a miss, it may try the next one.
enum Attempt {
    WithRecentCheck,
    Whole,
    /// Looks up only the beginning of the range, which may be enough for a list with a limit.
    FirstKeys(KeyRange),
}

enum Stage {
    Checking,
    AwaitingChanges(Attempt, Check),
    Scanning(Box<Scan>),
    /// After a compaction, the read loads this range into the mirror and then starts again.
    Filling(Box<Range>),
}

pub(super) struct Read {
    call: CallId,
    range: Range,
    kind: ReadKind,
    stage: Stage,
    restarts: usize,
}

impl Read {
    pub(super) fn new(call: CallId, range: Range, kind: ReadKind) -> Read {
        // Some reads cannot be streamed. A count has no items, sorting needs all items first, and
        // with a filter, the scan fetches one item beyond the limit, which must not be sent.
        let has_one_part =
            range.content == Content::Count || range.sort.is_some() || range.filter.is_some();
        let kind = match kind {
            ReadKind::Streamed if has_one_part => ReadKind::Linearizable,
            kind => kind,
        };
        Read { call, range, kind, stage: Stage::Checking, restarts: 0 }
    }

    pub(super) fn on_event(&mut self, event: Event, shared: &mut Shared) -> Next {
        match (replace(&mut self.stage, Stage::Checking), event) {
            (_, Event::Start) => self.start(shared),
            (_, Event::Checked(check)) if self.range.revision > check.confirmed.latest => {
                Transition::ReadIsOfAFutureRevision.note();
                Next::refuse(errors::future_revision())
            }
            (_, Event::Checked(check)) => self.begin_attempt(Attempt::Whole, check, shared),
            (Stage::AwaitingChanges(attempt, check), Event::News) => {
                let lookup = self.look_up(&attempt, &check, shared);
                self.on_lookup(lookup, attempt, check, shared)
            }
            (Stage::AwaitingChanges(attempt, check), Event::Timer) => {
                Transition::ReadGivesUpOnTheMirror.note();
                self.on_miss(attempt, check, shared)
            }
            (Stage::Scanning(mut scan), Event::Reply(Reply::Page(page))) => {
                scan.on_page(page, shared);
                if self.kind == ReadKind::Streamed
                    && let Some(items) = scan.take_items_unless_last()
                {
                    Transition::ReadIsSentInParts.note();
                    shared.context.answer(self.call, Answer::Items(items));
                    return self.wait(Stage::Scanning(scan));
                }
                self.scan(scan, shared)
            }
            (Stage::Scanning(scan), Event::Taken) => self.scan(scan, shared),
            (
                Stage::Scanning(_),
                Event::Failed(Error::Refused(KvRefusal::Compacted | KvRefusal::Future)),
            ) if self.may_restart() => self.restart(shared),
            (Stage::Filling(asked), Event::Reply(Reply::Page(page))) => {
                shared.mirror.offer(&asked, &page, &shared.feeds, &shared.context);
                let keys = &self.range.keys;
                match page.next.or(asked.keys.until).filter(|next| keys.is_before_end(next)) {
                    Some(from) => self.fill(KeyRange { from, ..keys.clone() }, shared),
                    None => self.check(shared),
                }
            }
            (Stage::Filling(_), Event::Failed(_)) => self.check(shared),
            (_, Event::Failed(error)) => Next::fail(&error),
            (stage, _) => self.wait(stage),
        }
    }

    fn wait(&mut self, stage: Stage) -> Next {
        self.stage = stage;
        Next::Wait
    }

    fn start(&mut self, shared: &mut Shared) -> Next {
        if let ReadKind::AsOf(latest) = self.kind {
            return self.scan(Box::new(Scan::new(&self.range, latest)), shared);
        }
        if self.kind == ReadKind::Serializable
            && self.range.revision == 0
            && let Some(check) = shared.checks.recent(&mut shared.context)
        {
            Transition::ReadUsesARecentCheck.note();
            return self.begin_attempt(Attempt::WithRecentCheck, check, shared);
        }
        self.check(shared)
    }

    fn check(&mut self, shared: &mut Shared) -> Next {
        shared.checks.request(Actor::Call(self.call), &mut shared.context);
        self.wait(Stage::Checking)
    }

    fn begin_attempt(&mut self, attempt: Attempt, check: Check, shared: &mut Shared) -> Next {
        let lookup = self.look_up(&attempt, &check, shared);
        if let Lookup::Behind(patience) = lookup {
            Transition::ReadAwaitsChanges.note();
            shared.context.set_timer(Actor::Call(self.call), patience);
        }
        self.on_lookup(lookup, attempt, check, shared)
    }

    fn look_up(&self, attempt: &Attempt, check: &Check, shared: &mut Shared) -> Lookup {
        let range = match attempt {
            Attempt::FirstKeys(keys) => &Range { keys: keys.clone(), ..self.range.clone() },
            Attempt::WithRecentCheck | Attempt::Whole => &self.range,
        };
        shared.mirror.look_up(range, check, &mut shared.feeds, &mut shared.context)
    }

    fn on_lookup(
        &mut self,
        lookup: Lookup,
        attempt: Attempt,
        check: Check,
        shared: &mut Shared,
    ) -> Next {
        let latest = check.confirmed.latest;
        match (lookup, attempt) {
            (Lookup::Behind(_), attempt) => {
                shared.feeds.await_news(self.call);
                self.wait(Stage::AwaitingChanges(attempt, check))
            }
            // The first keys are enough only if they exceed the limit. We check that again, because
            // some may have been deleted while we waited for the feed.
            (Lookup::Hit(excerpt), Attempt::FirstKeys(_))
                if excerpt.count() > u64::from(self.range.limit) =>
            {
                Transition::ReadHitsItsFirstKeys.note();
                self.scan(Box::new(Scan::only_counting(&self.range, &excerpt, latest)), shared)
            }
            (Lookup::Hit(excerpt), Attempt::WithRecentCheck | Attempt::Whole)
                if self.may_hold(&excerpt, shared) =>
            {
                Transition::ReadHits.note();
                // The mirror may be ahead of the check. The header then names the mirror's
                // revision, because it must not be lower than the mod revision of any item.
                let revision = excerpt.through.max(latest);
                let range = self.range.clone();
                let items = Items::Mirrored(excerpt);
                Next::Answer(Answer::Range(RangeAnswer {
                    revision,
                    is_from_mirror: true,
                    range,
                    items,
                }))
            }
            (_, attempt) => self.on_miss(attempt, check, shared),
        }
    }

    /// Whether the read may take this excerpt as its whole answer. A streamed read may only if the
    /// excerpt fits into one part, because a caller that stops receiving would hold on to it.
    fn may_hold(&self, excerpt: &Excerpt, shared: &Shared) -> bool {
        let mut sizes = excerpt.sizes(&self.range).map(|bytes| size_of::<KeyValue>() + bytes);
        self.kind != ReadKind::Streamed
            || sizes.try_fold(shared.context.limits.answer_bytes, usize::checked_sub).is_some()
    }

    fn on_miss(&mut self, attempt: Attempt, check: Check, shared: &mut Shared) -> Next {
        if matches!(attempt, Attempt::WithRecentCheck) {
            return self.check(shared);
        }
        if matches!(attempt, Attempt::Whole)
            && self.kind != ReadKind::Streamed
            && let Some(keys) = shared.mirror.first_keys(&self.range)
        {
            return self.begin_attempt(Attempt::FirstKeys(keys), check, shared);
        }
        self.scan(Box::new(Scan::new(&self.range, check.confirmed.latest)), shared)
    }

    fn scan(&mut self, scan: Box<Scan>, shared: &mut Shared) -> Next {
        let Some(range) = scan.next_range() else {
            return Next::Answer(Answer::Range(scan.into_answer(self.range.clone())));
        };
        shared.context.ask(Actor::Call(self.call), Question::List(range));
        self.wait(Stage::Scanning(scan))
    }

    /// Whether the read may start again at a newer revision. It may not if its caller chose the
    /// revision, or if it is streamed and so may have sent items of the old revision already.
    fn may_restart(&self) -> bool {
        self.range.revision == 0
            && matches!(self.kind, ReadKind::Linearizable | ReadKind::Serializable)
    }

    /// Starts again after the revision of a long list was compacted between two pages. That could
    /// happen to every attempt, so we first load the keys into the mirror, which needs no history.
    fn restart(&mut self, shared: &mut Shared) -> Next {
        if self.restarts == MAX_RESTARTS {
            Transition::ReadIsOvertakenTooOften.note();
            tracing::warn!(
                "compactions keep overtaking a list that is not in the mirror: raise --mirror, or \
                 compact to an older revision"
            );
            return Next::refuse(errors::compacted());
        }
        self.restarts += 1;
        self.fill(self.range.keys.clone(), shared)
    }

    fn fill(&mut self, keys: KeyRange, shared: &mut Shared) -> Next {
        let Some(gap) = shared.mirror.first_gap(&keys, &shared.feeds) else {
            return self.check(shared);
        };
        Transition::OvertakenReadFillsTheMirror.note();
        shared.context.ask(Actor::Call(self.call), Question::Read(gap.clone()));
        self.wait(Stage::Filling(Box::new(gap)))
    }
}
