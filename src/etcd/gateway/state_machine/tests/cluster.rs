//! The cluster, as the client library shows it: never wrong, but slow, and sometimes without an
//! answer. It remembers its whole past, by which the gateway's answers are judged.

use super::Choices;
use crate::convert::key_value;
use crate::errors;
use crate::state_machine::health::Size;
use crate::state_machine::{Change, Page, Question, Reply, Topic};
use quorate_client::Error;
use quorate_client::internal::QueueEntry;
use quorate_core::random::Random;
use quorate_core::types::{Instant, Span};
use quorate_core::wire::Blob;
use quorate_kv::model::Store;
use quorate_kv::{Action, Event, Item, KvOperation, KvOutcome, KvRefusal, KvResult, Range};
use quorate_session::lease::{QueuePosition, enter_queue, key_in_queue, queue};
use quorate_session::mirror::RevisionCheck;
use quorate_state::{Denial, KeyRange, Right, Rights, Touched};
use std::collections::BTreeSet;

pub(super) const TIMEOUT: Span = Span::seconds(10);
pub(super) const LONG_OUTAGE: Span = Span::seconds(31);

/// Few keys, so that calls meet.
pub(super) const KEYS: [&str; 9] = ["a/1", "a/2", "a/3", "a/4", "a/5", "a/6", "b/1", "b/2", "c"];

pub(super) fn any_keys(random: &mut Random) -> KeyRange {
    match random.below(6) {
        0 => KeyRange { from: b"\0"[..].into(), until: None },
        1 | 2 => KeyRange::prefix(random.one_of(&["a/", "a/", "b/"])),
        3 => KeyRange::between(random.one_of(&KEYS[..4]), random.one_of(&KEYS[4..])),
        _ => KeyRange::single(random.one_of(&KEYS)),
    }
}

/// The cluster between two of its changes.
#[derive(Clone, Default)]
pub(super) struct Moment {
    pub(super) time: Instant,
    pub(super) latest: u64,
    /// The revision of the latest compaction.
    pub(super) first: u64,
    /// What the gateway may read.
    pub(super) rights: Vec<KeyRange>,
    /// How many questions have failed in each way so far.
    pub(super) timeouts: u64,
    pub(super) refusals_of_rate: u64,
}

impl Moment {
    pub(super) fn may_read(&self, keys: &KeyRange) -> bool {
        let right = |keys: &KeyRange| Right { keys: keys.clone(), read: true, write: false };
        let ranges = Vec::from_iter(self.rights.iter().map(right));
        Rights { keys: ranges.into(), ..Rights::default() }.allow(&Touched::read(keys.clone()))
    }
}

/// Names a moment.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark(usize);

pub(super) struct Cluster {
    /// It is never compacted itself.
    store: Store,
    seq: u64,
    past: Vec<Moment>,
    /// The changes, by key and revision, whose previous value the gateway was refused.
    pub(super) refused_previous: BTreeSet<(Blob, u64)>,
    /// Whether a lying replica keeps checks from showing the latest compaction.
    pub(super) hides_compactions: bool,
    /// Whether all changes so far fit into one reply of a watch.
    pub(super) has_small_changes: bool,
}

/// What the models ask.
impl Cluster {
    pub(super) fn now(&self) -> &Moment {
        &self.past[self.mark().0]
    }

    pub(super) fn mark(&self) -> Mark {
        Mark(self.past.len() - 1)
    }

    pub(super) fn mark_before(&self, age: Span) -> Mark {
        let now = self.now().time;
        Mark(self.past.iter().rposition(|moment| now.since(moment.time) >= age).unwrap_or(0))
    }

    pub(super) fn at(&self, mark: Mark) -> &Moment {
        &self.past[mark.0]
    }

    pub(super) fn since(&self, mark: Mark) -> &[Moment] {
        &self.past[mark.0..]
    }

    /// Whether something has happened since a moment that justifies this error of a call.
    pub(super) fn explains(&self, error: &str, keys: Option<&KeyRange>, since: Mark) -> bool {
        let then = self.at(since);
        let now = self.now();
        if error == errors::timeout().message() {
            return now.timeouts > then.timeouts || now.time.since(then.time) >= TIMEOUT;
        }
        if error == errors::too_many_requests().message() {
            return now.refusals_of_rate > then.refusals_of_rate;
        }
        let was_forbidden = |keys| self.since(since).iter().any(|moment| !moment.may_read(keys));
        error == errors::permission_denied().message() && keys.is_some_and(was_forbidden)
    }

    pub(super) fn items(&self, range: Range) -> Vec<Item> {
        self.query(range).items().to_vec()
    }

    /// Revision 0 is the latest one.
    pub(super) fn item(&self, key: &[u8], revision: u64) -> Option<Item> {
        self.items(Range { revision, ..Range::of(KeyRange::single(key)) }).pop()
    }

    pub(super) fn events(&self, keys: &KeyRange, after: u64, through: u64) -> Vec<Event> {
        self.store.events(keys, after, through)
    }

    fn query(&self, range: Range) -> KvResult {
        self.store.query(&KvOperation::Do(Action::Range(range)).to_bytes(), self.seq)
    }
}

/// What the gateway and other clients do.
impl Cluster {
    pub(super) fn new() -> Cluster {
        let start = Moment { latest: 1, rights: vec![KeyRange::all()], ..Moment::default() };
        Cluster {
            store: Store::new(u64::MAX),
            seq: 0,
            past: vec![start],
            refused_previous: BTreeSet::new(),
            hides_compactions: false,
            has_small_changes: false,
        }
    }

    /// Begins a new moment.
    pub(super) fn change(&mut self) -> &mut Moment {
        self.past.push(self.now().clone());
        self.past.last_mut().expect("it was just added")
    }

    pub(super) fn execute(&mut self, operation: &KvOperation) -> Result<KvOutcome, Error> {
        self.seq += 1;
        let mut outcome = outcome_of(self.store.execute(&operation.to_bytes(), 0, self.seq))?;
        if let KvOutcome::Size { first, .. } = &mut outcome {
            *first = self.now().first;
        }
        self.change().latest = self.store.revision_at(self.seq);
        Ok(outcome)
    }

    pub(super) fn answer(
        &mut self,
        question: &mut Question,
        random: &mut Random,
    ) -> Result<Reply, Error> {
        let Moment { latest, first, .. } = *self.now();
        Ok(match question {
            Question::Check(Some(keys)) if !self.now().may_read(keys) => {
                return Err(Error::Unreadable);
            }
            Question::Check(keys) => {
                let first = (!self.hides_compactions).then_some(first);
                Reply::Checked(RevisionCheck { latest, first, readable: keys.clone() })
            }
            Question::Order(operation) => {
                if let KvOperation::CheckRead(keys) = operation {
                    self.require_right(keys)?;
                }
                let outcome = self.execute(operation)?;
                Reply::Executed(self.now().latest, outcome)
            }
            Question::Read(range) | Question::List(range) => Reply::Page(self.page(range, random)?),
            Question::Watch(topic) => self.next_changes(topic, random)?,
            Question::Previous { key, revision } => {
                let range = Range { revision: *revision, ..Range::of(KeyRange::single(&key)) };
                let page = self.page(&range, random);
                if page.is_err() {
                    self.refused_previous.insert((key.clone(), *revision + 1));
                }
                Reply::Previous(page?.items.pop())
            }
            Question::Enter { name, lease, value } => {
                let key = key_in_queue(name, *lease);
                let is_new = self.item(&key, 0).is_none();
                self.execute(&enter_queue(name, *lease, value))?;
                Reply::Entered(QueueEntry { key, revision: self.now().latest, is_new })
            }
            Question::Place { name, entry } => {
                Reply::Placed(QueuePosition::of(&entry.key, &self.items(queue(name)), latest))
            }
            Question::Reached => Reply::Reached(latest),
            Question::Probe => Reply::Probed {
                is_executed: !random.one_in(4),
                size: (!random.one_in(4)).then(|| self.any_size(random)),
            },
            Question::Size => Reply::Size(self.any_size(random)),
            Question::Inquire => Reply::Inquired,
        })
    }

    fn any_size(&self, random: &mut Random) -> Size {
        let data_bytes = random.one_of(&[0, 500, 1_000]);
        let is_party_full = random.one_of(&[None, Some(false), Some(true)]);
        Size { revision: self.now().latest, data_bytes, quota_bytes: 1_000, is_party_full }
    }

    fn require_right(&self, keys: &KeyRange) -> Result<(), Error> {
        if self.now().may_read(keys) {
            return Ok(());
        }
        let denial = Denial::Forbidden { keys: keys.clone(), is_write: false };
        Err(Error::Refused(KvRefusal::Denied(denial)))
    }

    /// A page may end before any key, whether that exists or not.
    fn page(&self, range: &Range, random: &mut Random) -> Result<Page, Error> {
        self.require_right(&range.keys)?;
        if (1..self.now().first).contains(&range.revision) {
            return Err(Error::Refused(KvRefusal::Compacted));
        }
        let end = random.one_of(&KEYS).as_bytes();
        let end = (range.keys.contains(end) && *range.keys.from != *end).then(|| end.into());
        let until = end.clone().or(range.keys.until.clone());
        let part = Range { keys: KeyRange { until, ..range.keys.clone() }, ..range.clone() };
        let KvOutcome::Range { items, count, next } = outcome_of(self.query(part))? else {
            unreachable!("a range returns items")
        };
        Ok(Page { items: items.0.into_iter().map(key_value).collect(), count, next: next.or(end) })
    }

    pub(super) fn has_news_for(&self, topic: &Topic) -> bool {
        topic.after < self.now().latest || !self.now().may_read(&topic.keys)
    }

    fn next_changes(&self, topic: &mut Topic, random: &mut Random) -> Result<Reply, Error> {
        self.require_right(&topic.keys)?;
        if topic.after + 1 < self.now().first {
            return Err(Error::Refused(KvRefusal::Compacted));
        }
        let latest = self.now().latest;
        let through =
            if self.has_small_changes { latest } else { random.between(topic.after + 1, latest) };
        let mut events = self.events(&topic.keys, topic.after, through);
        for Event { key, previous, .. } in &mut events {
            previous.take_if(|_| !topic.previous.iter().any(|keys| keys.contains(key)));
            // The store leaves a value out like this if the event would be too large.
            if let Some(large) = previous.as_mut().filter(|_| random.one_in(4)) {
                large.value = Blob::default();
                large.version = 0;
            }
        }
        topic.after = through;
        Ok(Reply::Changes(events.into_iter().map(Change::from).collect(), through))
    }
}

fn outcome_of(result: KvResult) -> Result<KvOutcome, Error> {
    match result {
        KvResult::Done { outcome, .. } => Ok(outcome),
        KvResult::Refused(refusal) => Err(Error::Refused(refusal)),
    }
}
