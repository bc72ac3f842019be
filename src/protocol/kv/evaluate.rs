//! Evaluates an operation. Nothing is written until all of it has succeeded.

use super::operation::{
    Action, Block, BlockOutcome, Compare, Content, Delete, Field, Filter, Item, KvOutcome,
    KvRefusal, MAX_PAGE_BYTES, MAX_VALUE_BYTES, Put, Range, Relation, Sort, Target,
};
use super::records::{self, Record, Summary};
use super::{history, lease};
use crate::LeaseId;
use quorate_core::types::ClientId;
use quorate_core::wire::{Blob, List};
use quorate_state::data::{Snapshot, Value};
use quorate_state::tree::KeyRange;
use quorate_state::work::{self, ITEM, Work};
use quorate_state::{Context, Space};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Maximum bytes of all items that an operation returns.
const MAX_RETURNED_BYTES: usize = MAX_VALUE_BYTES + (48 << 10);

/// Maximum keys that a page counts or filters. The caller continues behind them.
const MAX_SCANNED: usize = 50_000;

/// Bytes of an outcome besides its items.
const OUTCOME_BYTES: usize = 48;

/// Bytes of an item besides its key and value.
const ITEM_BYTES: usize = 52;

/// The price of copying and encoding an item, besides its bytes.
const RETURNED_ITEM: Work = Work(100);

/// What an operation changes. The keys are in the order of the changes.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) records: Vec<(Blob, Blob)>,
    /// Bytes that the data of each client gains or loses.
    pub(super) bytes: BTreeMap<ClientId, i64>,
}

/// The evaluation of one operation.
pub(super) struct Evaluation<'a> {
    snapshot: &'a Snapshot<'a>,
    /// None for queries, which change nothing.
    context: Option<&'a Context>,
    /// The revision that the changes get.
    next: u64,
    changes: Changes,
    /// The index in `changes` of each changed key.
    changed: BTreeMap<Blob, usize>,
    /// The weight that each lease gains or loses.
    weights: BTreeMap<LeaseId, i64>,
    returned_bytes: usize,
}

impl<'a> Evaluation<'a> {
    /// Begins an operation. Changes get the revision `next`.
    pub(super) fn new(
        snapshot: &'a Snapshot<'a>,
        context: Option<&'a Context>,
        next: u64,
    ) -> Evaluation<'a> {
        let (changes, changed, weights) = Default::default();
        Evaluation { snapshot, context, next, changes, changed, weights, returned_bytes: 0 }
    }

    /// Executes an action that is not a nested transaction.
    pub(super) fn act(&mut self, action: &Action) -> Result<KvOutcome, KvRefusal> {
        self.returned_bytes += OUTCOME_BYTES;
        match action {
            Action::Range(range) => self.range(range),
            Action::Put(put) => self.put(put),
            Action::Delete(delete) => self.delete(delete),
            Action::Nested(_) => Err(KvRefusal::Nesting),
        }
    }

    /// Executes a transaction.
    pub(super) fn transaction(&mut self, blocks: &[Block]) -> Result<KvOutcome, KvRefusal> {
        let mut outcomes = Vec::new();
        self.block(blocks, 0, &mut outcomes)?;
        Ok(KvOutcome::Txn(outcomes.into()))
    }

    /// Executes a block and those nested in it. Returns the index of its outcome.
    fn block(
        &mut self,
        blocks: &[Block],
        index: usize,
        all: &mut Vec<BlockOutcome>,
    ) -> Result<u32, KvRefusal> {
        let block = blocks.get(index).ok_or(KvRefusal::Nesting)?;
        let mut has_matched = true;
        for compare in &block.compares {
            has_matched = has_matched && self.compare(compare);
        }
        let place = all.len();
        all.push(BlockOutcome { has_matched, outcomes: List::default() });
        let mut outcomes = Vec::new();
        for action in if has_matched { &block.then } else { &block.otherwise } {
            outcomes.push(match action {
                Action::Nested(nested) => {
                    let nested = usize::try_from(*nested).unwrap_or(usize::MAX);
                    KvOutcome::Nested(self.block(blocks, nested, all)?)
                }
                action => self.act(action)?,
            });
        }
        all[place].outcomes = outcomes.into();
        Ok(u32::try_from(place).expect("few blocks"))
    }

    /// Whether a comparison holds for all its keys, in the state before the operation.
    fn compare(&self, compare: &Compare) -> bool {
        let mut is_empty = true;
        for (_, record) in history::latest_in(self.snapshot, &compare.keys) {
            is_empty = false;
            if !holds(compare, &record) {
                return false;
            }
        }
        let is_value = matches!(compare.target, Target::Value(_));
        !is_empty || !is_value && holds(compare, &Record::NOTHING)
    }

    // Reading.

    fn range(&mut self, range: &Range) -> Result<KvOutcome, KvRefusal> {
        let snapshot = self.snapshot;
        if range.revision > 0 {
            Summary::of(snapshot).require(range.revision)?;
            return self.select(range, history::earlier_in(snapshot, &range.keys, range.revision));
        }
        if self.changed.is_empty() {
            return self.select(range, history::latest_in(snapshot, &range.keys).map(Ok));
        }
        // The changes of this operation are visible.
        let until = range.keys.until.as_ref().map(|until| until.max(&range.keys.from));
        let bounds =
            (Bound::Included(&range.keys.from), until.map_or(Bound::Unbounded, Bound::Excluded));
        let changed = self
            .changed
            .range::<Blob, _>(bounds)
            .inspect(|(key, _)| snapshot.count(work::step(key).times(2)));
        let changed: Vec<(Blob, Blob)> =
            changed.map(|(_, place)| self.changes.records[*place].clone()).collect();
        let mut own = changed
            .iter()
            .map(|(key, record)| (&key[..], Record::of(snapshot.counted(record))))
            .peekable();
        let mut others = history::latest_in(snapshot, &range.keys).peekable();
        let next = || match (own.peek(), others.peek()) {
            (Some((one, _)), Some((other, _))) if one > other => others.next(),
            (Some((one, _)), _) => {
                others.next_if(|(other, _)| other == one);
                own.next()
            }
            (None, _) => others.next(),
        };
        let records = std::iter::from_fn(next).filter(|(_, record)| record.version > 0);
        self.select(range, records.map(Ok))
    }

    /// Returns the wanted items, at most a page of them.
    fn select<'r>(
        &mut self,
        range: &Range,
        records: impl Iterator<Item = Result<(&'r [u8], Record<'r>), &'r [u8]>>,
    ) -> Result<KvOutcome, KvRefusal> {
        let limit = if range.limit == 0 { usize::MAX } else { range.limit as usize };
        let mut page = Page { items: Vec::new(), bytes: 0, next: None };
        let (mut count, mut sorted) = (0, Vec::new());
        // Only the caller's limit may cut a range that is sorted or counted as a whole.
        let is_whole = range.sort.is_some() || range.counts_all;
        for (index, found) in records.enumerate() {
            let (key, record) = match found {
                Ok(found) => found,
                Err(key) if is_whole || *key == *range.keys.from => return Err(KvRefusal::TooMuch),
                Err(key) => {
                    page.next.get_or_insert(key.into());
                    break;
                }
            };
            // A filter may skip any number of keys, so the page can end before it is full.
            if index >= MAX_SCANNED && (!is_whole || range.content == Content::Count) {
                page.next = Some(key.into());
                break;
            }
            if !range.filter.is_none_or(|filter| filter.accepts(&record)) {
                count += u64::from(range.counts_all);
                continue;
            }
            if let Some(sort) = &range.sort {
                // Counting each comparison would make the work depend on the sorting algorithm.
                self.snapshot.count(ITEM);
                let value = if sort.by == Field::Value { record.value.read() } else { &[] };
                sorted.push((key, value, record));
            } else if range.content != Content::Count
                && page.next.is_none()
                && !page.add(key, &record, range, limit)
                && !range.counts_all
            {
                break;
            }
            count += 1;
        }
        if let Some(sort) = &range.sort {
            sorted.sort_by(|one, other| sort.order(one, other));
            for (key, _, record) in sorted {
                if range.content == Content::Count || !page.add(key, &record, range, limit) {
                    break;
                }
            }
        }
        if is_whole && page.next.is_some() && page.items.len() < limit {
            return Err(KvRefusal::TooMuch);
        }
        self.snapshot.count(RETURNED_ITEM.times(page.items.len() as u64));
        self.returned_bytes += page.bytes + page.next.as_ref().map_or(0, |next| next.len());
        if self.returned_bytes > MAX_RETURNED_BYTES {
            return Err(KvRefusal::TooMuch);
        }
        Ok(KvOutcome::Range { items: page.items.into(), count, next: page.next })
    }

    /// Returns a previous item, if the action asks for it.
    fn previous(&mut self, key: &[u8], record: &Record<'_>) -> Result<Item, KvRefusal> {
        self.returned_bytes += ITEM_BYTES + key.len() + record.value.len();
        if self.returned_bytes > MAX_RETURNED_BYTES {
            return Err(KvRefusal::TooMuch);
        }
        Ok(record.item(key, true))
    }

    // Changes.

    fn put(&mut self, put: &Put) -> Result<KvOutcome, KvRefusal> {
        let Put { key, value, lease, returns_previous } = put;
        let before = history::latest(self.snapshot, key);
        if let Some(lease) = lease.filter(|lease| *lease > LeaseId::NONE) {
            let context = self.context.ok_or(KvRefusal::WriteAsQuery)?;
            lease::require(self.snapshot, lease, context)?;
        }
        let missing = || KvRefusal::Missing { key: key.clone() };
        let kept = before.as_ref().ok_or_else(missing);
        let value = match value {
            Some(value) => Value::uncounted(value),
            None => kept.clone()?.value,
        };
        let lease = match lease {
            Some(lease) => *lease,
            None => kept?.lease,
        };
        let record = Record {
            created: before.map_or(self.next, |before| before.created),
            version: before.map_or(1, |before| before.version + 1),
            lease,
            value,
            ..self.stamp()
        };
        self.change(key, before.as_ref(), &record);
        let previous = before.filter(|_| *returns_previous);
        let previous = previous.map(|before| self.previous(key, &before)).transpose()?;
        Ok(KvOutcome::Put { previous })
    }

    fn delete(&mut self, delete: &Delete) -> Result<KvOutcome, KvRefusal> {
        let (snapshot, mut count, mut previous) = (self.snapshot, 0, Vec::new());
        for (key, before) in history::latest_in(snapshot, &delete.keys) {
            snapshot.count(ITEM.plus(work::step(key)));
            // An earlier action of the same transaction may have deleted it.
            if self.changed.contains_key(key) {
                continue;
            }
            count += 1;
            self.change(&key.into(), Some(&before), &self.stamp());
            if delete.returns_previous {
                previous.push(self.previous(key, &before)?);
            }
        }
        Ok(KvOutcome::Deleted { count, previous: previous.into() })
    }

    /// The record of a deleted key, with the place of the next change.
    fn stamp(&self) -> Record<'static> {
        let index = u32::try_from(self.changes.records.len()).expect("few changes");
        Record {
            modified: self.next,
            index,
            owner: self.context.map_or(ClientId::NONE, |context| context.client),
            ..Record::NOTHING
        }
    }

    fn change(&mut self, key: &Blob, before: Option<&Record<'_>>, record: &Record<'_>) {
        let written = Some(record).filter(|record| record.version > 0);
        for (record, sign) in [(before, -1), (written, 1)] {
            let Some(record) = record else { continue };
            *self.changes.bytes.entry(record.owner).or_default() +=
                sign * history::present_bytes(key, record);
            if record.lease > LeaseId::NONE {
                *self.weights.entry(record.lease).or_default() += sign * lease::weight(key, record);
            }
        }
        let records = &mut self.changes.records;
        self.changed.insert(key.clone(), records.len());
        records.push((key.clone(), record.to_bytes()));
    }

    /// The changes, if there is room for them. A client that only deletes needs none.
    pub(super) fn finish(self, summary: &Summary, context: &Context) -> Result<Changes, KvRefusal> {
        let Space { data, client, .. } = context.space;
        let bytes = &self.changes.bytes;
        let added: i64 = bytes.values().sum();
        if added > 0 && summary.data_bytes.saturating_add_signed(added) > data {
            return Err(KvRefusal::Full { limit: data });
        }
        let own = bytes.get(&context.client).copied().unwrap_or(0);
        if let Some(limit) = client.filter(|_| own > 0) {
            records::usage(self.snapshot, context.client)
                .require_room(own.unsigned_abs(), limit)?;
        }
        for (lease, added) in self.weights.into_iter().filter(|(_, added)| *added > 0) {
            lease::require_room(self.snapshot, lease, added)?;
        }
        Ok(self.changes)
    }
}

fn holds(compare: &Compare, record: &Record<'_>) -> bool {
    let order = match &compare.target {
        Target::Value(value) => record.value.read_head(value.len() + 1).0.cmp(value),
        Target::Version(version) => record.version.cmp(version),
        Target::Created(created) => record.created.cmp(created),
        Target::Modified(modified) => record.modified.cmp(modified),
        Target::Lease(lease) => record.lease.cmp(lease),
    };
    match compare.relation {
        Relation::Equal => order.is_eq(),
        Relation::NotEqual => order.is_ne(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
    }
}

/// A part of a range.
struct Page {
    items: Vec<Item>,
    bytes: usize,
    next: Option<Blob>,
}

impl Page {
    /// Adds an item. If there is no room for it, the next page begins there.
    fn add(&mut self, key: &[u8], record: &Record<'_>, range: &Range, limit: usize) -> bool {
        let has_value = range.content == Content::Items;
        let value_bytes = if has_value { record.value.len() } else { 0 };
        let bytes = self.bytes + ITEM_BYTES + key.len() + value_bytes;
        if self.items.len() >= limit || bytes > MAX_PAGE_BYTES && !self.items.is_empty() {
            self.next = Some(key.into());
            return false;
        }
        self.bytes = bytes;
        self.items.push(record.item(key, has_value));
        true
    }
}

impl Filter {
    fn accepts(&self, record: &Record<'_>) -> bool {
        let Filter { modified, created } = self;
        (modified.0..=modified.1).contains(&record.modified)
            && (created.0..=created.1).contains(&record.created)
    }
}

/// A key, its value if the order depends on that, and its record.
type Sorted<'a> = (&'a [u8], &'a [u8], Record<'a>);

impl Sort {
    fn order(&self, one: &Sorted<'_>, other: &Sorted<'_>) -> Ordering {
        let order = match self.by {
            Field::Key => one.0.cmp(other.0),
            Field::Value => one.1.cmp(other.1),
            Field::Version => one.2.version.cmp(&other.2.version),
            Field::Created => one.2.created.cmp(&other.2.created),
            Field::Modified => one.2.modified.cmp(&other.2.modified),
        };
        if self.is_descending { order.reverse() } else { order }
    }
}

/// The range that proves the answer to a query, if it is cut at a limit: up to the next key.
pub(super) fn proved_keys(range: &Range, outcome: KvOutcome) -> KeyRange {
    let KvOutcome::Range { next: Some(next), .. } = outcome else { return range.keys.clone() };
    KeyRange { from: range.keys.from.clone(), until: KeyRange::single(&next).until }
}
