//! Evaluates an operation. Nothing is written until all of it has succeeded.

use super::history::{self, Stop};
use super::lease;
use super::operation::{
    Action, Block, BlockOutcome, Compare, Content, Delete, Field, Filter, Item, KvOutcome,
    KvRefusal, MAX_PAGE_BYTES, MAX_VALUE_BYTES, Put, Range, Relation, Sort, Target,
};
use super::records::{self, Record, Summary};
use quorate_core::types::ClientId;
use quorate_core::wire::{Blob, List};
use quorate_state::data::Snapshot;
use quorate_state::tree::KeyRange;
use quorate_state::{Context, Space};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Maximum keys that an operation reads.
const MAX_READ: usize = 100_000;

/// Maximum keys that an operation changes.
const MAX_CHANGED: usize = 10_000;

/// Maximum bytes of the records that an operation replaces.
const MAX_REPLACED_BYTES: u64 = 64 << 20;

/// Maximum bytes of the records that an operation writes. An action may keep a large value.
const MAX_WRITTEN_BYTES: u64 = 4 << 20;

/// Maximum bytes of all items that an operation returns.
const MAX_RETURNED_BYTES: usize = MAX_VALUE_BYTES + (48 << 10);

/// Maximum keys that an action counts. The caller goes on behind them.
const MAX_COUNTED: u64 = 50_000;

/// Bytes of an outcome besides its items.
const OUTCOME_BYTES: usize = 48;

/// Bytes of an item besides its key and value.
const ITEM_BYTES: usize = 48;

/// What an operation changes. The keys are in the order of the changes.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) records: Vec<(Blob, Blob)>,
    /// Bytes that the data of each client gains or loses.
    pub(super) bytes: BTreeMap<ClientId, i64>,
}

/// The evaluation of one operation.
pub(super) struct Evaluation<'a> {
    view: &'a Snapshot<'a>,
    /// None for queries, which change nothing.
    context: Option<&'a Context>,
    /// The revision that the changes get.
    next: u64,
    changes: Changes,
    /// The index in `changes` of each changed key.
    changed: BTreeMap<Blob, usize>,
    replaced_bytes: u64,
    written_bytes: u64,
    read: usize,
    returned_bytes: usize,
}

impl<'a> Evaluation<'a> {
    /// Begins an operation. Changes get the revision `next`.
    pub(super) fn new(
        view: &'a Snapshot<'a>,
        context: Option<&'a Context>,
        next: u64,
    ) -> Evaluation<'a> {
        let (changes, changed) = Default::default();
        let (replaced_bytes, written_bytes, read, returned_bytes) = (0, 0, 0, 0);
        Evaluation {
            view,
            context,
            next,
            changes,
            changed,
            replaced_bytes,
            written_bytes,
            read,
            returned_bytes,
        }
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
            has_matched = has_matched && self.compare(compare)?;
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
    fn compare(&mut self, compare: &Compare) -> Result<bool, KvRefusal> {
        let mut is_empty = true;
        let view = self.view;
        for (_, record) in history::latest_in(view, &compare.keys) {
            is_empty = false;
            let bytes = match &compare.target {
                Target::Value(value) => value.len().min(record.value.len()),
                _ => 0,
            };
            let entries = usize::try_from(view.count_bytes(bytes)).unwrap_or(usize::MAX);
            self.count_read(entries.saturating_add(1))?;
            if !holds(compare, &record) {
                return Ok(false);
            }
        }
        let is_value = matches!(compare.target, Target::Value(_));
        Ok(!is_empty || !is_value && holds(compare, &NOTHING))
    }

    fn count_read(&mut self, keys: usize) -> Result<(), KvRefusal> {
        self.read += keys;
        if self.read <= MAX_READ { Ok(()) } else { Err(KvRefusal::TooMuch) }
    }

    // Reading.

    fn range(&mut self, range: &Range) -> Result<KvOutcome, KvRefusal> {
        let view = self.view;
        if range.revision > 0 {
            Summary::of(view).require(range.revision)?;
            return self.select(range, history::earlier_in(view, &range.keys, range.revision));
        }
        if self.changed.is_empty() {
            return self.select(range, history::latest_in(view, &range.keys).map(Ok));
        }
        // The changes of this operation are visible.
        let places = self.changed.iter().filter(|(key, _)| range.keys.contains(key));
        let changed =
            places.map(|(key, place)| (key.clone(), self.changes.records[*place].1.clone()));
        let changed: BTreeMap<Blob, Blob> = changed.collect();
        self.count_read(self.changed.len())?;
        let mut own =
            changed.iter().map(|(key, record)| (&key[..], Record::from_bytes(record))).peekable();
        let mut others = history::latest_in(view, &range.keys)
            .filter(|(key, _)| !changed.contains_key(*key))
            .peekable();
        let next = || match (own.peek(), others.peek()) {
            (Some((one, _)), Some((other, _))) if one < other => own.next(),
            (Some(_), None) => own.next(),
            _ => others.next(),
        };
        let records = std::iter::from_fn(next).filter(|(_, record)| record.version > 0);
        self.select(range, records.map(Ok))
    }

    /// Returns the wanted items, at most a page of them.
    fn select<'r>(
        &mut self,
        range: &Range,
        records: impl Iterator<Item = Result<(&'r [u8], Record<'r>), Stop<'r>>>,
    ) -> Result<KvOutcome, KvRefusal> {
        let limit = if range.limit == 0 { usize::MAX } else { range.limit as usize };
        let mut page = Page { items: Vec::new(), bytes: 0, next: None };
        let (mut count, mut sorted, mut sorted_bytes) = (0, Vec::new(), 0);
        // Only the caller's limit may cut a range that is sorted or counted as a whole.
        let is_whole = range.sort.is_some() || range.counts_all;
        for (index, found) in records.enumerate() {
            // A filter may skip any number of keys, so the page can end before it is full.
            if !is_whole
                && index > 0
                && self.read >= MAX_READ
                && let Ok((key, _)) = found
            {
                page.next = Some(key.into());
                break;
            }
            self.count_read(1)?;
            let (key, record) = match found {
                Ok(found) => found,
                Err(Stop::At(key)) => {
                    if is_whole || *key == *range.keys.from {
                        return Err(KvRefusal::TooMuch);
                    }
                    page.next.get_or_insert(key.into());
                    break;
                }
                Err(Stop::Refused(refusal)) => return Err(refusal),
            };
            if range.content == Content::Count && count >= MAX_COUNTED {
                page.next = Some(key.into());
                break;
            }
            if !range.filter.is_none_or(|filter| filter.accepts(&record)) {
                count += u64::from(range.counts_all);
                continue;
            }
            if let Some(sort) = &range.sort {
                // Equal beginnings of long values would take long to compare.
                sorted_bytes += if sort.by == Field::Value { record.value.len() } else { 0 };
                if sorted_bytes > MAX_PAGE_BYTES {
                    return Err(KvRefusal::TooMuch);
                }
                sorted.push((key, record));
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
            for (key, record) in sorted {
                if range.content == Content::Count || !page.add(key, &record, range, limit) {
                    break;
                }
            }
        }
        if is_whole && page.next.is_some() && page.items.len() < limit {
            return Err(KvRefusal::TooMuch);
        }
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
        let before = history::latest(self.view, key);
        if let Some(lease) = lease.filter(|lease| *lease > 0) {
            let context = self.context.ok_or(KvRefusal::WriteAsQuery)?;
            lease::require(self.view, lease, context)?;
        }
        let missing = || KvRefusal::Missing { key: key.clone() };
        let kept = before.as_ref().ok_or_else(missing);
        let value = match value {
            Some(value) => &value[..],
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
        if lease > 0 {
            lease::require_room(self.view, before.as_ref(), &record)?;
        }
        self.change(key, before.as_ref(), &record)?;
        let previous = before.filter(|_| *returns_previous);
        let previous = previous.map(|before| self.previous(key, &before)).transpose()?;
        Ok(KvOutcome::Put { previous })
    }

    fn delete(&mut self, delete: &Delete) -> Result<KvOutcome, KvRefusal> {
        let (view, mut count, mut previous) = (self.view, 0, Vec::new());
        for (key, before) in history::latest_in(view, &delete.keys) {
            // An earlier action of the same transaction may have deleted it.
            if self.changed.contains_key(key) {
                self.count_read(1)?;
                continue;
            }
            count += 1;
            self.change(&key.into(), Some(&before), &self.stamp())?;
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
            ..NOTHING
        }
    }

    fn change(
        &mut self,
        key: &Blob,
        before: Option<&Record<'_>>,
        record: &Record<'_>,
    ) -> Result<(), KvRefusal> {
        let signed = |bytes: u64| i64::try_from(bytes).expect("a record is small");
        if let Some(before) = before {
            let bytes = history::present_bytes(key, before);
            self.replaced_bytes += bytes;
            *self.changes.bytes.entry(before.owner).or_default() -= signed(bytes);
        }
        if record.version > 0 {
            let bytes = signed(history::present_bytes(key, record));
            *self.changes.bytes.entry(record.owner).or_default() += bytes;
        }
        let records = &mut self.changes.records;
        self.changed.insert(key.clone(), records.len());
        records.push((key.clone(), record.to_bytes()));
        self.written_bytes += record.value.len() as u64;
        if records.len() > MAX_CHANGED
            || self.replaced_bytes > MAX_REPLACED_BYTES
            || self.written_bytes > MAX_WRITTEN_BYTES
        {
            return Err(KvRefusal::TooMuch);
        }
        Ok(())
    }

    /// The changes, whatever room they need.
    pub(super) fn into_changes(self) -> Changes {
        self.changes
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
            records::usage(self.view, context.client).require_room(own.unsigned_abs(), limit)?;
        }
        Ok(self.changes)
    }
}

/// The record of a key that does not exist.
const NOTHING: Record<'static> = Record {
    created: 0,
    modified: 0,
    index: 0,
    version: 0,
    lease: 0,
    owner: ClientId(0),
    value: &[],
};

fn holds(compare: &Compare, record: &Record<'_>) -> bool {
    let order = match &compare.target {
        Target::Value(value) => record.value.cmp(value),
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

impl Sort {
    fn order(&self, one: &(&[u8], Record<'_>), other: &(&[u8], Record<'_>)) -> Ordering {
        let order = match self.by {
            Field::Key => one.0.cmp(other.0),
            Field::Value => one.1.value.cmp(other.1.value),
            Field::Version => one.1.version.cmp(&other.1.version),
            Field::Created => one.1.created.cmp(&other.1.created),
            Field::Modified => one.1.modified.cmp(&other.1.modified),
        };
        if self.is_descending { order.reverse() } else { order }
    }
}

/// The range that proves the answer to a query, if it is cut at a limit: up to the next key.
pub(super) fn proved_keys(range: &Range, outcome: KvOutcome) -> KeyRange {
    let KvOutcome::Range { next: Some(next), .. } = outcome else { return range.keys.clone() };
    KeyRange { from: range.keys.from.clone(), until: KeyRange::single(&next).until }
}
