//! Model of the key-value store: its whole content at each revision.
//!
//! It shares types with the store, but no rule.

mod amendments;
mod form;
mod key_history;
mod policies;
mod retention;
mod room;

pub use form::refusal_of_version;
pub use room::Room;

use self::policies::Shared;
use self::retention::Retention;
use crate::{
    Action, Block, BlockOutcome, ChangeCause, Compare, Content, Delete, Event, Field, Item,
    KvOperation, KvOutcome, KvRefusal, KvResult, LeaseId, LeaseOperation, ProgramError, Put, Range,
    Relation, Target, WatchQuery,
};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Epoch, ReplicaId, Seq, Span, Timestamp};
use quorate_core::wire::{Blob, List};
use quorate_state::KeyRange;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

type Keys = BTreeMap<Blob, Item>;

/// All revisions of the store.
#[derive(Clone, Debug)]
pub struct Store {
    /// The revisions from 1 on, without those that were skipped by raising the revision.
    revisions: BTreeMap<u64, Revision>,
    retention: Retention,
    /// The lowest revision that can be read and the size of the history, after each sequence
    /// number.
    retained: BTreeMap<u64, (u64, u64)>,
    /// Sequence numbers that added revisions, with the latest one afterwards and the changed keys.
    changes: BTreeMap<u64, (u64, BTreeSet<Blob>)>,
    leases: BTreeMap<LeaseId, Lease>,
    shared: Shared,
    /// The client that has got a key by an amendment, by the key and the revision of its creation.
    reassigned: BTreeMap<(Blob, u64), ClientId>,
    /// The proposer of each request that has left permanent entries, and their bytes.
    permanent: Vec<(Name, u64)>,
    pub protocol_version: u16,
    /// The agreed time of the next expiry or amendment. Each operation sets it.
    pub time: Timestamp,
    /// The client of the next operation.
    pub caller: Caller,
    pub room: Room,
    /// The parties, among which the room for permanent entries is shared.
    pub parties: BTreeSet<String>,
}

/// The content at a revision, and how it came about.
#[derive(Clone, Debug, Default)]
struct Revision {
    keys: Rc<Keys>,
    /// The changed keys, in the order of the changes.
    order: Vec<Blob>,
    /// None for the expiry of a lease.
    writer: Option<ClientId>,
    /// None in protocol version 3.
    circumstances: Option<(Timestamp, ChangeCause)>,
}

/// A client, with the rights that matter for leases and limits.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub id: ClientId,
    /// Whether it may read and write all keys.
    pub has_all_rights: bool,
    /// Whether it may write any key.
    pub may_write: bool,
    /// The maximum bytes of its keys and leases.
    pub quota: Option<u64>,
}

/// A lease with its timer.
#[derive(Clone, Debug)]
struct Lease {
    /// The client that was granted the lease, with its rights at that time.
    owner: Caller,
    /// Microseconds.
    ttl: u64,
    /// The agreed time of the last renewal, and its sequence number.
    renewed: u64,
    started: u64,
    epoch: Epoch,
    reports: BTreeSet<ReplicaId>,
}

/// The content while an operation is executed.
struct Draft {
    keys: Keys,
    /// The changed keys, in order.
    order: Vec<Blob>,
    /// The lowest revision that can be read.
    first: u64,
    /// The latest revision before the operation.
    latest: u64,
    cause: ChangeCause,
}

impl Draft {
    /// Deletes keys. Returns them.
    fn delete(&mut self, is_deleted: impl Fn(&Item) -> bool) -> Vec<Item> {
        let gone: Vec<Item> = self.keys.values().filter(|item| is_deleted(item)).cloned().collect();
        for item in &gone {
            self.keys.remove(&item.key);
            self.order.push(item.key.clone());
        }
        gone
    }
}

impl Store {
    /// Starts an empty store whose history has this maximum size.
    pub fn new(history_bytes: u64) -> Store {
        Store {
            revisions: BTreeMap::from([(1, Revision::default())]),
            retention: Retention::new(history_bytes),
            retained: BTreeMap::new(),
            changes: BTreeMap::new(),
            leases: BTreeMap::new(),
            shared: Shared::default(),
            reassigned: BTreeMap::new(),
            permanent: Vec::new(),
            protocol_version: 4,
            time: Timestamp(0),
            caller: Caller { id: ClientId(0), has_all_rights: true, may_write: true, quota: None },
            room: Room::UNLIMITED,
            parties: BTreeSet::new(),
        }
    }

    fn latest(&self) -> u64 {
        self.revisions.last_key_value().map_or(1, |(revision, _)| *revision)
    }

    fn keys_at(&self, revision: u64) -> &Rc<Keys> {
        let (_, found) = self.revisions.range(..=revision).next_back().expect("revision 1 exists");
        &found.keys
    }

    fn draft(&self, keys: &Keys, seq: u64) -> Draft {
        let first = self.retained_at(seq).0;
        let latest = self.revision_at(seq);
        Draft { keys: keys.clone(), order: Vec::new(), first, latest, cause: ChangeCause::Alone }
    }

    /// The lowest revision that could be read after a sequence number, and the size of the history.
    pub fn retained_at(&self, seq: u64) -> (u64, u64) {
        self.retained.range(..=seq).next_back().map_or((0, 0), |(_, retained)| *retained)
    }

    /// Executes an ordered operation.
    pub fn execute(&mut self, operation: &[u8], time: u64, seq: u64) -> KvResult {
        self.time = Timestamp(time);
        let before = Rc::clone(self.keys_at(self.latest()));
        let mut after = self.draft(&before, seq);
        let outcome = match form::checked(operation, self.protocol_version) {
            Err(refusal) => return KvResult::Refused(refusal),
            Ok(KvOperation::Revision) => Ok(KvOutcome::Revision),
            Ok(KvOperation::Size | KvOperation::CheckRead(_)) => Ok(KvOutcome::Size {
                first: after.first,
                data_bytes: self.data_bytes(&before),
                history_bytes: self.retention.bytes(),
                leases: self.leases.len() as u64,
            }),
            Ok(KvOperation::Lease(operation)) => {
                self.execute_lease(operation, &before, &mut after, time, seq)
            }
            Ok(KvOperation::Compact(to)) if to <= after.first => Err(KvRefusal::Compacted),
            Ok(KvOperation::Compact(to)) if to > self.latest() => Err(KvRefusal::Future),
            Ok(KvOperation::Compact(to)) => {
                self.retention.first = to;
                Ok(KvOutcome::Revision)
            }
            Ok(KvOperation::RaiseRevision(to)) => {
                if to > self.latest() {
                    let keys = Rc::clone(&before);
                    self.revisions.insert(to, Revision { keys, ..Revision::default() });
                    self.changes.entry(seq).or_default().0 = to;
                    self.retention.first = to;
                }
                Ok(KvOutcome::Revision)
            }
            Ok(KvOperation::Consent(operation)) => {
                self.execute_consent(&operation, &mut after, (time, seq))
            }
            Ok(KvOperation::History(query)) => self.history(&query),
            Ok(KvOperation::Upload(_)) => Err(KvRefusal::Program(ProgramError::MayNotUpload)),
            Ok(KvOperation::Call { prefix, .. }) => {
                Err(KvRefusal::Program(ProgramError::NoProgram { prefix }))
            }
            Ok(operation) => self.run(&operation, &before, &mut after).and_then(|outcome| {
                self.require_allowed(&after)?;
                self.require_room(&before, &after.keys)?;
                Ok(outcome)
            }),
        };
        if outcome.is_err() {
            after.order.clear();
        }
        self.commit(after, Some(self.caller.id), seq);
        let done = |outcome| KvResult::Done { revision: self.latest(), outcome };
        outcome.map_or_else(KvResult::Refused, done)
    }

    /// Adds a revision, if any key has changed. Then removes old changes.
    fn commit(&mut self, after: Draft, writer: Option<ClientId>, seq: u64) {
        let before = Rc::clone(self.keys_at(self.latest()));
        let next = self.latest() + 1;
        let add = |key| self.retention.add(next, key, before.get(key));
        let added: u64 = after.order.iter().map(add).sum();
        let changed: BTreeSet<Blob> = after.order.iter().cloned().collect();
        if !changed.is_empty() {
            let keys = Rc::new(after.keys);
            let order = after.order;
            let circumstances = (self.protocol_version >= 4).then_some((self.time, after.cause));
            self.revisions.insert(next, Revision { keys, order, writer, circumstances });
            let (latest, all) = self.changes.entry(seq).or_default();
            *latest = next;
            all.extend(changed);
        }
        self.retention.remove_old(self.latest(), added);
        self.retained.insert(seq, (self.retention.first, self.retention.bytes()));
    }

    /// Requires a lease of the caller. A caller with all rights may also see and revoke all others,
    /// but renew and use only those that it shares with clients like itself.
    fn require_lease(&self, lease: LeaseId, is_used: bool) -> Result<&Lease, KvRefusal> {
        let found = self.leases.get(&lease).ok_or(KvRefusal::NoLease { lease })?;
        let caller = self.caller;
        let owner = found.owner;
        let is_allowed =
            caller.id == owner.id || (caller.has_all_rights && (owner.has_all_rights || !is_used));
        if is_allowed { Ok(found) } else { Err(KvRefusal::OtherLease { lease }) }
    }

    /// Executes an operation on leases.
    fn execute_lease(
        &mut self,
        operation: LeaseOperation,
        before: &Keys,
        after: &mut Draft,
        time: u64,
        seq: u64,
    ) -> Result<KvOutcome, KvRefusal> {
        let missing = |lease| KvRefusal::NoLease { lease };
        let outcome = |ttl, remaining, keys: List<Blob>| KvOutcome::Lease {
            ttl: Span(ttl),
            remaining: Span(remaining),
            keys,
        };
        let keys_of = |lease: LeaseId| -> List<Blob> {
            before
                .values()
                .filter(|item| item.lease == lease)
                .map(|item| item.key.clone())
                .collect()
        };
        match operation {
            LeaseOperation::Grant(..) if !self.caller.may_write => Err(KvRefusal::ReadOnly),
            LeaseOperation::Grant(lease, ttl) => {
                if lease == LeaseId::NONE || self.leases.contains_key(&lease) {
                    return Err(KvRefusal::LeaseExists { lease });
                }
                self.require_room_for_lease(before, ttl)?;
                let ttl = ttl.0.max(2_000_000);
                let epoch = Epoch::FIRST;
                let reports = BTreeSet::new();
                let new =
                    Lease { owner: self.caller, ttl, renewed: time, started: seq, epoch, reports };
                self.leases.insert(lease, new);
                Ok(outcome(ttl, ttl, List::default()))
            }
            LeaseOperation::KeepAlive(lease) => {
                self.require_lease(lease, true)?;
                let found = self.leases.get_mut(&lease).ok_or(missing(lease))?;
                found.renewed = time;
                found.started = seq;
                found.reports.clear();
                Ok(outcome(found.ttl, found.ttl, List::default()))
            }
            LeaseOperation::Info(lease) | LeaseOperation::Revoke(lease) => {
                let Lease { ttl, renewed, .. } = *self.require_lease(lease, false)?;
                if let LeaseOperation::Revoke(_) = operation {
                    self.leases.remove(&lease);
                    after.delete(|item| item.lease == lease);
                    after.cause = ChangeCause::Revocation;
                }
                Ok(outcome(ttl, ttl.saturating_sub(time.saturating_sub(renewed)), keys_of(lease)))
            }
            LeaseOperation::List => {
                let is_visible = |lease: &LeaseId| self.require_lease(*lease, false).is_ok();
                Ok(KvOutcome::Leases(self.leases.keys().copied().filter(is_visible).collect()))
            }
        }
    }

    /// Counts a replica's reports of ended timers. The leases with enough of them end.
    pub fn report_timers(
        &mut self,
        replica: ReplicaId,
        ended: &[(u64, Seq)],
        epoch: Epoch,
        needed: usize,
        seq: u64,
    ) {
        for (id, started) in ended {
            let lease =
                self.leases.get_mut(&LeaseId(*id)).filter(|lease| lease.started == started.0);
            let Some(lease) = lease else { continue };
            if lease.epoch != epoch {
                lease.epoch = epoch;
                lease.reports.clear();
            }
            lease.reports.insert(replica);
            if lease.reports.len() >= needed {
                self.leases.remove(&LeaseId(*id));
                let before = Rc::clone(self.keys_at(self.latest()));
                let mut after = self.draft(&before, seq);
                after.delete(|item| item.lease == LeaseId(*id));
                after.cause = ChangeCause::Expiry;
                self.commit(after, None, seq);
            }
        }
    }

    /// Returns how long a timer runs that still has this start.
    pub fn timer_span(&self, timer: u64, started: u64) -> Option<u64> {
        let lease = self.leases.get(&LeaseId(timer))?;
        (lease.started == started).then_some(lease.ttl)
    }

    /// Whether any lease exists.
    pub fn has_leases(&self) -> bool {
        !self.leases.is_empty()
    }

    /// Whether this lease exists.
    pub fn has_lease(&self, lease: LeaseId) -> bool {
        self.leases.contains_key(&lease)
    }

    /// The latest revision after a sequence number.
    pub fn revision_at(&self, seq: u64) -> u64 {
        let last = self.changes.range(..=seq).next_back();
        last.map_or(1, |(_, (revision, _))| *revision)
    }

    /// The content after a sequence number.
    pub fn at(&self, seq: u64) -> &Keys {
        self.keys_at(self.revision_at(seq))
    }

    /// Answers a query on the content after a sequence number.
    pub fn query(&self, operation: &[u8], seq: u64) -> KvResult {
        let operation = match form::checked(operation, self.protocol_version) {
            Err(refusal) => return KvResult::Refused(refusal),
            Ok(KvOperation::Revision) => {
                let revision = self.revision_at(seq);
                return KvResult::Done { revision, outcome: KvOutcome::Revision };
            }
            Ok(operation) if operation.is_read() => operation,
            Ok(_) => return KvResult::Refused(KvRefusal::WriteAsQuery),
        };
        let outcome = {
            let mut now = self.draft(self.at(seq), seq);
            self.run(&operation, self.at(seq), &mut now)
        };
        let done = |outcome| KvResult::Done { revision: 0, outcome };
        outcome.map_or_else(KvResult::Refused, done)
    }

    /// The last sequence number up to `at` that changed any of these keys.
    pub fn last_change(&self, keys: &KeyRange, at: u64) -> u64 {
        let is_changed = |changed: &BTreeSet<Blob>| changed.iter().any(|key| is_within(keys, key));
        let mut earlier = self.changes.range(..=at).rev();
        earlier.find(|(_, (_, changed))| is_changed(changed)).map_or(0, |(seq, _)| *seq)
    }

    fn run(
        &self,
        operation: &KvOperation,
        before: &Keys,
        now: &mut Draft,
    ) -> Result<KvOutcome, KvRefusal> {
        match operation {
            KvOperation::Do(action) => self.act(action, now),
            KvOperation::Txn(blocks) => {
                let mut outcomes = Vec::new();
                self.block(blocks, 0, before, now, &mut outcomes)?;
                Ok(KvOutcome::Txn(outcomes.into()))
            }
            KvOperation::Watch(watch) => self.watch(watch, now),
            KvOperation::Consent(_) | KvOperation::Usage => {
                unreachable!("the model answers no query for requests or usage")
            }
            KvOperation::Compact(_)
            | KvOperation::RaiseRevision(_)
            | KvOperation::Revision
            | KvOperation::Size
            | KvOperation::CheckRead(_)
            | KvOperation::Call { .. }
            | KvOperation::Upload(_)
            | KvOperation::History(_)
            | KvOperation::Lease(_) => Ok(KvOutcome::Revision),
        }
    }

    /// Finds the changes after a revision.
    fn watch(&self, watch: &WatchQuery, now: &Draft) -> Result<KvOutcome, KvRefusal> {
        let WatchQuery { keys, after, until, skip } = watch;
        let Draft { first, latest, .. } = *now;
        if after + 1 < first {
            return Err(KvRefusal::Compacted);
        }
        if *until > latest {
            return Err(KvRefusal::Future);
        }
        let end = if *until == 0 { latest.max(*after) } else { *until };
        let mut events = self.events(keys, *after, end);
        let known =
            events.iter().take(*skip as usize).filter(|event| event.revision == after + 1).count();
        Ok(KvOutcome::Events { events: events.split_off(known).into(), through: end })
    }

    /// All changes of these keys after a revision and up to another one, even if they were
    /// compacted.
    pub fn events(&self, keys: &KeyRange, after: u64, end: u64) -> Vec<Event> {
        let mut events = Vec::new();
        let later = self.revisions.range(after.saturating_add(1).max(2)..);
        for (&revision, made) in later.take_while(|(revision, _)| **revision <= end) {
            let before = self.keys_at(revision - 1);
            let now = &made.keys;
            let changed = made.order.iter().filter(|key| is_within(keys, key));
            events.extend(changed.map(|key| Event {
                revision,
                key: key.clone(),
                item: now.get(key).cloned(),
                previous: before.get(key).cloned(),
                writer: now.get(key).map(|item| item.writer).or(made.writer),
            }));
        }
        events
    }

    fn block(
        &self,
        blocks: &[Block],
        index: usize,
        before: &Keys,
        now: &mut Draft,
        all: &mut Vec<BlockOutcome>,
    ) -> Result<usize, KvRefusal> {
        let Block { compares, then, otherwise } = &blocks[index];
        let has_matched = compares.iter().all(|compare| is_true(compare, before));
        let place = all.len();
        let outcomes = List::default();
        all.push(BlockOutcome { has_matched, outcomes });
        for action in if has_matched { then } else { otherwise } {
            let outcome = match action {
                Action::Nested(nested) => {
                    let nested = self.block(blocks, *nested as usize, before, now, all)?;
                    KvOutcome::Nested(u32::try_from(nested).unwrap_or(0))
                }
                action => self.act(action, now)?,
            };
            all[place].outcomes.0.push(outcome);
        }
        Ok(place)
    }

    fn act(&self, action: &Action, now: &mut Draft) -> Result<KvOutcome, KvRefusal> {
        let modified = self.latest() + 1;
        match action {
            Action::Range(range) if range.revision == 0 => Ok(read(range, &now.keys)),
            Action::Range(Range { revision, .. }) if *revision < now.first => {
                Err(KvRefusal::Compacted)
            }
            Action::Range(range) if range.revision > now.latest => Err(KvRefusal::Future),
            Action::Range(range) => Ok(read(range, self.keys_at(range.revision))),
            Action::Put(Put { key, value, lease, returns_previous }) => {
                if !self.caller.has_all_rights {
                    form::require_length(key, 1_000)?;
                }
                if let Some(lease) = lease.filter(|lease| *lease > LeaseId::NONE) {
                    self.require_lease(lease, true)?;
                }
                let previous = now.keys.get(key).cloned();
                let missing = KvRefusal::Missing { key: key.clone() };
                let value = value
                    .clone()
                    .or_else(|| previous.as_ref().map(|old| old.value.clone()))
                    .ok_or_else(|| missing.clone())?;
                let lease =
                    lease.or_else(|| previous.as_ref().map(|old| old.lease)).ok_or(missing)?;
                let (created, version) =
                    previous.as_ref().map_or((modified, 1), |old| (old.created, old.version + 1));
                let writer = self.caller.id;
                let item =
                    Item { key: key.clone(), value, created, modified, version, lease, writer };
                now.keys.insert(key.clone(), item);
                now.order.push(key.clone());
                Ok(KvOutcome::Put { previous: previous.filter(|_| *returns_previous) })
            }
            Action::Delete(Delete { keys, returns_previous }) => {
                let gone = now.delete(|item| is_within(keys, &item.key));
                let count = gone.len() as u64;
                let previous = if *returns_previous { gone } else { Vec::new() };
                Ok(KvOutcome::Deleted { count, previous: previous.into() })
            }
            Action::Nested(_) => Err(KvRefusal::Nesting),
        }
    }
}

pub fn is_within(keys: &KeyRange, key: &Blob) -> bool {
    *key >= keys.from && keys.until.as_ref().is_none_or(|until| key < until)
}

fn is_true(compare: &Compare, keys: &Keys) -> bool {
    let found: Vec<&Item> =
        keys.values().filter(|item| is_within(&compare.keys, &item.key)).collect();
    let relate = |order: std::cmp::Ordering| match compare.relation {
        Relation::Equal => order.is_eq(),
        Relation::NotEqual => order.is_ne(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
    };
    let (number, of): (u64, fn(&Item) -> u64) = match &compare.target {
        Target::Value(value) => {
            return !found.is_empty() && found.iter().all(|item| relate(item.value.cmp(value)));
        }
        Target::Version(number) => (*number, |item| item.version),
        Target::Created(number) => (*number, |item| item.created),
        Target::Modified(number) => (*number, |item| item.modified),
        Target::Lease(lease) => (lease.0, |item| item.lease.0),
    };
    if found.is_empty() {
        return relate(0.cmp(&number));
    }
    found.iter().all(|item| relate(of(item).cmp(&number)))
}

fn read(range: &Range, keys: &Keys) -> KvOutcome {
    let is_wanted = |item: &&Item| {
        is_within(&range.keys, &item.key)
            && range.filter.is_none_or(|filter| {
                (filter.modified.0..=filter.modified.1).contains(&item.modified)
                    && (filter.created.0..=filter.created.1).contains(&item.created)
            })
    };
    let in_range = keys.values().filter(|item| is_within(&range.keys, &item.key)).count() as u64;
    let mut found: Vec<Item> = keys.values().filter(is_wanted).cloned().collect();
    if let Some(sort) = range.sort {
        let rank = |item: &Item| match sort.by {
            Field::Key => (item.key.clone(), 0),
            Field::Value => (item.value.clone(), 0),
            Field::Version => (Blob::default(), item.version),
            Field::Created => (Blob::default(), item.created),
            Field::Modified => (Blob::default(), item.modified),
        };
        found.sort_by(|one, other| {
            let order = rank(one).cmp(&rank(other));
            if sort.is_descending { order.reverse() } else { order }
        });
    }
    let total = if range.counts_all { in_range } else { found.len() as u64 };
    if range.content == Content::Count {
        return KvOutcome::Range { items: List::default(), count: total, next: None };
    }
    let limit = if range.limit == 0 { found.len() } else { found.len().min(range.limit as usize) };
    let next = found.get(limit).map(|item| item.key.clone());
    found.truncate(limit);
    if range.content == Content::Keys {
        for item in &mut found {
            item.value = Blob::default();
        }
    }
    let counts_all = range.counts_all || range.sort.is_some();
    let count = if counts_all { total } else { limit as u64 };
    KvOutcome::Range { items: found.into(), count, next }
}
