//! Evaluates an operation. Nothing is written until all of it has succeeded.

use super::history::Earlier;
use super::limits::{LIMITED_KEY_BYTES, LIMITED_VALUE_BYTES, LimitError, max_value_bytes};
use super::operation::{
    Action, Block, BlockOutcome, Compare, Content, Delete, Field, Filter, Item, KvOutcome,
    KvRefusal, MAX_PAGE_BYTES, Put, Range, Relation, Sort, Target,
};
use super::policy::Authority;
use super::records::{KeyRecord, StoreSummary};
use super::{history, lease, policy, usage};
use crate::{LeaseId, PolicyError, REQUESTS_PREFIX};
use quorate_core::Frozen;
use quorate_core::types::ClientId;
use quorate_core::wire::{Blob, List};
use quorate_state::RawContext;
use quorate_state::data::{RawSnapshot, StoredValue};
use quorate_state::tree::{KeyRange, TreeValue};
use quorate_state::work::{self, ITEM, Work};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Bytes that an operation may return besides one largest value.
const SPARE_RETURNED_BYTES: Frozen<usize> = 48 << 10;

/// Maximum keys that a page filters. The caller continues behind them.
const MAX_SCANNED: Frozen<usize> = 50_000;

/// Bytes of an outcome besides its items.
const OUTCOME_BYTES: Frozen<usize> = 48;

/// Bytes of an item besides its key and value.
const ITEM_BYTES: Frozen<usize> = 52;

/// The price of copying and encoding an item, besides its bytes.
const RETURNED_ITEM: Frozen<Work> = Work(100);

/// What an operation changes. The keys are in the order of the changes.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) records: Vec<(Blob, TreeValue)>,
    /// Bytes that the data of each client gains or loses.
    pub(super) bytes: BTreeMap<ClientId, i64>,
    pub(super) authority: Authority,
}

/// The evaluation of one operation.
pub(super) struct Evaluation<'a> {
    snapshot: &'a RawSnapshot<'a>,
    /// None for queries, which change nothing.
    context: Option<&'a RawContext>,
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
        snapshot: &'a RawSnapshot<'a>,
        context: Option<&'a RawContext>,
        next: u64,
    ) -> Evaluation<'a> {
        Evaluation {
            snapshot,
            context,
            next,
            changes: Default::default(),
            changed: Default::default(),
            weights: Default::default(),
            returned_bytes: 0,
        }
    }

    /// Lets the operation change keys that its client alone may not change.
    pub(super) fn with_authority(mut self, authority: Authority) -> Evaluation<'a> {
        self.changes.authority = authority;
        self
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
        !is_empty || (!is_value && holds(compare, &KeyRecord::NOTHING))
    }

    // Reading.

    fn range(&mut self, range: &Range) -> Result<KvOutcome, KvRefusal> {
        if range.revision > 0 {
            StoreSummary::of(self.snapshot).require(range.revision)?;
        }
        if range.content == Content::Count && (range.counts_all || range.filter.is_none()) {
            let (count, next) = self.count(range);
            self.add_returned(next.as_ref().map_or(0, |next| next.len()))?;
            return Ok(KvOutcome::Range { items: List::default(), count, next });
        }
        let (page, matching) = self.read_page(range)?;
        self.snapshot.count(RETURNED_ITEM.times(page.items.len() as u64));
        self.add_returned(page.bytes + page.next.as_ref().map_or(0, |next| next.len()))?;
        let is_complete = page.next.is_none() && range.filter.is_none();
        let count = if range.counts_all && !is_complete { self.count(range).0 } else { matching };
        Ok(KvOutcome::Range { items: page.items.into(), count, next: page.next })
    }

    /// Counts the keys of a range, and visits only those that have changed since its revision. If
    /// these are very many, it may end earlier, and return the key at which the rest begins.
    fn count(&self, range: &Range) -> (u64, Option<Blob>) {
        let mut removed_since = 0;
        let mut next = None;
        if range.revision > 0 {
            for changed in history::changed_in(self.snapshot, &range.keys, range.revision) {
                if self.must_pause_at(&changed.key, range) {
                    next = Some(Blob::from(&*changed.key));
                    break;
                }
                removed_since +=
                    i64::from(changed.record.is_some()) - i64::from(changed.exists_now);
            }
        }
        let until = next.clone().or_else(|| range.keys.until.clone());
        let keys = KeyRange { from: range.keys.from.clone(), until };
        let stored = self.snapshot.count_keys(&history::present_range(&keys));
        let own = self.own_changes(range).map(|(_, record)| {
            match KeyRecord::from_value(record).version {
                0 => -1,
                1 => 1,
                _ => 0,
            }
        });
        (stored.saturating_add_signed(removed_since + own.sum::<i64>()), next)
    }

    /// Whether a read at an earlier revision should end its page before this key, so that it stays
    /// below the cap on work. It never ends at the first key, or the client would make no progress.
    fn must_pause_at(&self, key: &[u8], range: &Range) -> bool {
        self.snapshot.is_half_spent() && !range.is_whole() && *key != *range.keys.from
    }

    /// The changes of this operation that a range sees.
    fn own_changes(&self, range: &Range) -> impl Iterator<Item = &(Blob, TreeValue)> {
        let KeyRange { from, until } = &range.keys;
        let until =
            until.as_ref().map_or(Bound::Unbounded, |until| Bound::Excluded(until.max(from)));
        let changed = (range.revision == 0)
            .then(|| self.changed.range::<Blob, _>((Bound::Included(from), until)));
        changed.into_iter().flatten().map(|(key, place)| {
            self.snapshot.count(work::step(key).times(2));
            &self.changes.records[*place]
        })
    }

    /// Returns the first page of a range, and the number of keys that have matched so far.
    fn read_page(&self, range: &Range) -> Result<(Page, u64), KvRefusal> {
        let snapshot = self.snapshot;
        if range.revision > 0 {
            let keys = history::earlier_in(snapshot, &range.keys, range.revision);
            return self.select(range, keys.map(|Earlier { key, record, .. }| (key, record)));
        }
        let counted = |record| KeyRecord::of(snapshot.stored(record));
        let mut own =
            self.own_changes(range).map(|(key, record)| (&key[..], counted(record))).peekable();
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
        self.select(range, records.map(|(key, record)| (key.into(), Some(record))))
    }

    /// Filters and sorts keys, and fills a page. Keys without a record did not exist at the range's
    /// revision.
    fn select<'r>(
        &self,
        range: &Range,
        records: impl Iterator<Item = (Cow<'r, [u8]>, Option<KeyRecord<'r>>)>,
    ) -> Result<(Page, u64), KvRefusal> {
        let max_bytes = if range.is_whole() { self.max_returned_bytes() } else { MAX_PAGE_BYTES };
        let mut page = Page::new(range, max_bytes);
        let mut count = 0;
        let mut scanned = 0;
        let mut sorted = Vec::new();
        for (key, record) in records {
            // A filter may skip any number of keys, so the page can end before it is full.
            let has_scanned_enough =
                record.is_some() && scanned >= MAX_SCANNED && !range.is_whole();
            if has_scanned_enough || (range.revision > 0 && self.must_pause_at(&key, range)) {
                page.next = Some(key[..].into());
                break;
            }
            scanned += usize::from(record.is_some());
            let is_wanted =
                |record: &KeyRecord<'_>| range.filter.is_none_or(|filter| filter.accepts(record));
            let Some(record) = record.filter(is_wanted) else { continue };
            match &range.sort {
                _ if range.content == Content::Count => {}
                Some(sort) => {
                    // Counting each comparison would make the work depend on the sorting algorithm.
                    self.snapshot.count(ITEM);
                    let value =
                        if sort.by == Field::Value { record.value.read() } else { Cow::default() };
                    sorted.push((key, value, record));
                }
                None if page.add(&key, &record) => {}
                None => break,
            }
            count += 1;
        }
        if let Some(sort) = &range.sort {
            sorted.sort_by(|one, other| sort.order(one, other));
            sorted.iter().all(|(key, _, record)| page.add(key, record));
        }
        if range.is_whole() && page.next.is_some() && page.items.len() < page.limit {
            return Err(LimitError::Result { max: max_bytes as u64 }.into());
        }
        Ok((page, count))
    }

    /// Returns a previous item, if the action asks for it.
    fn previous(&mut self, key: &[u8], record: &KeyRecord<'_>) -> Result<Item, KvRefusal> {
        self.add_returned(ITEM_BYTES + key.len() + record.value.len())?;
        Ok(record.item(key, true))
    }

    fn max_returned_bytes(&self) -> usize {
        max_value_bytes(self.snapshot.max_result_bytes()).saturating_add(SPARE_RETURNED_BYTES)
    }

    fn add_returned(&mut self, bytes: usize) -> Result<(), LimitError> {
        self.returned_bytes += bytes;
        let max = self.max_returned_bytes();
        if self.returned_bytes <= max {
            Ok(())
        } else {
            Err(LimitError::Result { max: max as u64 })
        }
    }

    // Changes.

    fn put(&mut self, put: &Put) -> Result<KvOutcome, KvRefusal> {
        let Put { key, value, lease, returns_previous } = put;
        self.require_sizes(put)?;
        let before = history::latest(self.snapshot, key);
        if let Some(lease) = lease.filter(|lease| *lease > LeaseId::NONE) {
            let context = self.context.ok_or(KvRefusal::WriteAsQuery)?;
            lease::require(self.snapshot, lease, context)?;
        }
        let missing = || KvRefusal::Missing { key: key.clone() };
        let kept = before.as_ref().ok_or_else(missing);
        let value = match value {
            Some(value) => StoredValue::uncounted(value),
            None => kept.clone()?.value,
        };
        let lease = match lease {
            Some(lease) => *lease,
            None => kept?.lease,
        };
        let record = KeyRecord { lease, value, ..self.successor_of(before.as_ref()) };
        self.change(key, before.as_ref(), &record);
        let previous = before
            .filter(|_| *returns_previous)
            .map(|before| self.previous(key, &before))
            .transpose()?;
        Ok(KvOutcome::Put { previous })
    }

    /// Writes a key in the name of another client.
    pub(super) fn put_as(&mut self, owner: ClientId, key: &Blob, value: &[u8]) {
        let before = history::latest(self.snapshot, key);
        let value = StoredValue::uncounted(value);
        let record = KeyRecord { owner, value, ..self.successor_of(before.as_ref()) };
        self.change(key, before.as_ref(), &record);
    }

    /// The record of a key that this operation writes, still without a value and a lease.
    fn successor_of(&self, before: Option<&KeyRecord<'_>>) -> KeyRecord<'static> {
        KeyRecord {
            created: before.map_or(self.next, |before| before.created),
            version: before.map_or(1, |before| before.version + 1),
            ..self.stamp()
        }
    }

    fn require_sizes(&self, put: &Put) -> Result<(), LimitError> {
        let value = put.value.as_deref().unwrap_or_default();
        if self.context.is_some_and(|context| context.may_do_everything) {
            return LimitError::require_value(
                value,
                max_value_bytes(self.snapshot.max_result_bytes()),
            );
        }
        LimitError::require_key(&put.key, LIMITED_KEY_BYTES)?;
        LimitError::require_value(value, LIMITED_VALUE_BYTES)
    }

    fn delete(&mut self, delete: &Delete) -> Result<KvOutcome, KvRefusal> {
        let snapshot = self.snapshot;
        let mut count = 0;
        let mut previous = Vec::new();
        for (key, before) in history::latest_in(snapshot, &delete.keys) {
            snapshot.count(ITEM.plus(work::step(key)));
            // An earlier action of the same transaction may have deleted this key.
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

    /// The record of a key that this operation deletes.
    fn stamp(&self) -> KeyRecord<'static> {
        KeyRecord {
            modified: self.next,
            owner: self.context.map_or(ClientId::NONE, |context| context.client),
            ..KeyRecord::NOTHING
        }
    }

    fn change(&mut self, key: &Blob, before: Option<&KeyRecord<'_>>, record: &KeyRecord<'_>) {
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
        records.push((key.clone(), record.to_value()));
    }

    /// The changes, whatever the policies and the quotas say.
    pub(super) fn into_unchecked_changes(self) -> Changes {
        self.changes
    }

    /// Returns the changes, if the policies allow them and the store and the quotas have room for
    /// them. An operation that only deletes needs no room.
    pub(super) fn finish(
        self,
        summary: &StoreSummary,
        context: &RawContext,
    ) -> Result<Changes, KvRefusal> {
        let Changes { records, bytes, authority } = &self.changes;
        if self.changed.keys().any(|key| key.starts_with(REQUESTS_PREFIX.as_bytes())) {
            return Err(PolicyError::Reserved.into());
        }
        let changed = self
            .changed
            .iter()
            .map(|(key, place)| (key, KeyRecord::from_value(&records[*place].1)));
        policy::require_allowed(self.snapshot, context, changed, *authority)?;
        summary.require_room(bytes.values().sum(), context.space.data)?;
        usage::require_room(self.snapshot, context, bytes)?;
        for (lease, added) in self.weights.into_iter().filter(|(_, added)| *added > 0) {
            lease::require_room(self.snapshot, lease, added, context)?;
        }
        Ok(self.changes)
    }
}

fn holds(compare: &Compare, record: &KeyRecord<'_>) -> bool {
    let order = match &compare.target {
        Target::Value(value) => record.value.read_beginning(value.len() + 1)[..].cmp(value),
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
    has_values: bool,
    limit: usize,
    max_bytes: usize,
}

impl Page {
    fn new(range: &Range, max_bytes: usize) -> Page {
        let limit = if range.limit == 0 { usize::MAX } else { range.limit as usize };
        let has_values = range.content == Content::Items;
        Page { items: Vec::new(), bytes: 0, next: None, has_values, limit, max_bytes }
    }

    /// Adds an item. If there is no room for it, the next page begins there.
    fn add(&mut self, key: &[u8], record: &KeyRecord<'_>) -> bool {
        let value_bytes = if self.has_values { record.value.len() } else { 0 };
        let bytes = self.bytes + ITEM_BYTES + key.len() + value_bytes;
        if self.items.len() >= self.limit || (bytes > self.max_bytes && !self.items.is_empty()) {
            self.next = Some(key.into());
            return false;
        }
        self.bytes = bytes;
        self.items.push(record.item(key, self.has_values));
        true
    }
}

impl Filter {
    fn accepts(&self, record: &KeyRecord<'_>) -> bool {
        let Filter { modified, created } = self;
        (modified.0..=modified.1).contains(&record.modified)
            && (created.0..=created.1).contains(&record.created)
    }
}

/// A key, its value if the order depends on that, and its record.
type Sorted<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>, KeyRecord<'a>);

impl Sort {
    fn order(&self, one: &Sorted<'_>, other: &Sorted<'_>) -> Ordering {
        let order = match self.by {
            Field::Key => one.0.cmp(&other.0),
            Field::Value => one.1.cmp(&other.1),
            Field::Version => one.2.version.cmp(&other.2.version),
            Field::Created => one.2.created.cmp(&other.2.created),
            Field::Modified => one.2.modified.cmp(&other.2.modified),
        };
        if self.is_descending { order.reverse() } else { order }
    }
}
