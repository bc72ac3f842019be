//! One session: its acknowledged number and its stored replies (CL-1).
//!
//! The tree has one record for each session and one for each stored reply, so a write costs the
//! same for any window. Numbers in keys are big-endian: the replies of a session are adjacent and
//! in order.
//!
//! | key | value |
//! | --- | --- |
//! | `01 client(4) 00 process(16)` | the record of the process's current session |
//! | `01 client(4) 01 process(16) valid_from(8) number(8)` | the [`Kept`] reply |
//!
//! Most replies are acknowledged before the next checkpoint. So new replies stay outside the tree
//! until the state is sealed. They are then written with the number of that checkpoint, which
//! keeps the tree of each earlier checkpoint a valid earlier state for transfers. Acknowledged
//! replies and evicted sessions are removed from the tree immediately.

use super::namespace::{SESSIONS, key_in};
use super::tree::{Entry, KeyRange, Tree};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{ClientId, Digest, ProcessId, RequestNumber, Seq, SessionId, Timestamp};
use quorate_core::wire::{self, Blob, MAX_BYTES, Wire};
use std::collections::BTreeMap;

/// Bytes that each stored reply counts besides its result (CL-8). This limits the number of entries
/// that one client can add to a checkpoint.
pub const REPLY_OVERHEAD: Frozen<u64> = 1 << 10;

/// Maximum request numbers that are removed one by one, without a range query.
const MAX_SINGLE_REMOVALS: Frozen<u64> = 64;

const RECORDS: Frozen<u8> = 0;
const REPLIES: Frozen<u8> = 1;

/// The stored reply of an executed operation, kept until its process acknowledges it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Kept {
    /// The digest of the executed operation (CL-2). If a client signed several operations with this
    /// number, it is the first one ordered (CL-1).
    pub operation: Digest,
    /// The sequence number at which the operation was executed.
    pub seq: Seq,
    /// The agreed time of that batch.
    pub time: Timestamp,
    /// The result, in the service's encoding.
    pub result: Blob,
}

impl Kept {
    pub(super) fn bytes(&self) -> u64 {
        self.result.len() as u64 + REPLY_OVERHEAD
    }
}

/// The record of a session, as encoded in the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct SessionRecord {
    id: SessionId,
    /// No replies at or below this number are stored.
    acknowledged: RequestNumber,
    /// The highest executed number.
    highest: RequestNumber,
    kept_bytes: u64,
    /// Orders the sessions of a client by their last use. 0 until an operation is executed.
    last_use: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Session {
    client: ClientId,
    record: SessionRecord,
    /// The record in the tree, or that of a new session.
    saved: SessionRecord,
    /// The stored replies that are not in the tree yet.
    unsaved: BTreeMap<RequestNumber, Kept>,
}

impl Session {
    pub(super) fn new(client: ClientId, id: SessionId) -> Session {
        let record = SessionRecord {
            id,
            acknowledged: RequestNumber(0),
            highest: RequestNumber(0),
            kept_bytes: 0,
            last_use: 0,
        };
        Session::of(client, record)
    }

    fn of(client: ClientId, record: SessionRecord) -> Session {
        Session { client, record, saved: record, unsaved: BTreeMap::new() }
    }

    /// Loads the session of a process from the tree.
    pub(super) fn load(tree: &Tree, client: ClientId, process: ProcessId) -> Option<Session> {
        let entry = tree.get(&record_key(client, process))?;
        Some(Session::of(client, decode(&entry.value.whole())))
    }

    pub(super) fn load_all(tree: &Tree, client: ClientId) -> Vec<Session> {
        let all = KeyRange::prefix(key_in(SESSIONS, &[&client.0.to_be_bytes(), &[RECORDS]]));
        tree.range(&all)
            .map(|(_, entry)| Session::of(client, decode(&entry.value.whole())))
            .collect()
    }

    pub(super) fn id(&self) -> SessionId {
        self.record.id
    }

    pub(super) fn acknowledged(&self) -> RequestNumber {
        self.record.acknowledged
    }

    pub(super) fn highest(&self) -> RequestNumber {
        self.record.highest
    }

    pub(super) fn kept_bytes(&self) -> u64 {
        self.record.kept_bytes
    }

    pub(super) fn last_use(&self) -> u64 {
        self.record.last_use
    }

    pub(super) fn set_last_use(&mut self, last_use: u64) {
        self.record.last_use = last_use;
    }

    /// Whether no earlier request has created the session.
    pub(super) fn is_new(&self) -> bool {
        self.record.last_use == 0
    }

    /// Writes the record and new replies to the tree.
    pub(super) fn seal(&mut self, tree: &mut Tree, seq: Seq) {
        for (number, kept) in std::mem::take(&mut self.unsaved) {
            tree.put(&self.kept_key(number), wire::encode(&kept).into(), seq);
        }
        if self.record != self.saved {
            let key = record_key(self.client, self.id().process);
            tree.put(&key, wire::encode(&self.record).into(), seq);
            self.saved = self.record;
        }
    }

    /// Removes the record and the replies from the tree.
    pub(super) fn delete(mut self, tree: &mut Tree, seq: Seq) {
        self.acknowledge(tree, self.highest(), seq);
        tree.remove(&record_key(self.client, self.id().process), seq);
    }

    /// Raises the acknowledged number and deletes the replies up to it (CL-5). The cost depends on
    /// the stored replies, not on the numbers.
    pub(super) fn acknowledge(&mut self, tree: &mut Tree, up_to: RequestNumber, seq: Seq) {
        if up_to <= self.record.acknowledged {
            return;
        }
        for key in self.saved_keys_up_to(tree, up_to) {
            if let Some(kept) = tree.remove(&key, seq) {
                self.record.kept_bytes -= decode::<Kept>(&kept).bytes();
            }
        }
        while let Some(first) = self.unsaved.first_entry().filter(|first| *first.key() <= up_to) {
            self.record.kept_bytes -= first.remove().bytes();
        }
        self.record.acknowledged = up_to;
    }

    /// The keys of the replies in the tree up to `last`. For a small range, some may not exist.
    fn saved_keys_up_to(&self, tree: &Tree, last: RequestNumber) -> Vec<Vec<u8>> {
        let acknowledged = self.record.acknowledged;
        let last = last.min(self.saved.highest);
        if last.0.saturating_sub(acknowledged.0) <= MAX_SINGLE_REMOVALS {
            return (acknowledged.0 + 1..=last.0)
                .map(RequestNumber)
                .map(|number| self.kept_key(number))
                .collect();
        }
        let from = self.kept_key(acknowledged).into();
        let until = KeyRange::single(self.kept_key(last)).until;
        tree.range(&KeyRange { from, until }).map(|(key, _)| key.to_vec()).collect()
    }

    /// Whether a reply is stored for this number.
    pub(super) fn has_kept(&self, tree: &Tree, number: RequestNumber) -> bool {
        self.unsaved.contains_key(&number) || self.saved_entry(tree, number).is_some()
    }

    /// The reply for this number in the tree.
    fn saved_entry<'a>(&self, tree: &'a Tree, number: RequestNumber) -> Option<&'a Entry> {
        let may_exist = self.record.acknowledged < number && number <= self.saved.highest;
        may_exist.then(|| tree.get(&self.kept_key(number))).flatten()
    }

    /// The stored reply for this number.
    pub(super) fn kept(&self, tree: &Tree, number: RequestNumber) -> Option<Kept> {
        if let Some(kept) = self.unsaved.get(&number) {
            return Some(kept.clone());
        }
        self.saved_entry(tree, number).map(|entry| decode(&entry.value.whole()))
    }

    /// Whether every lower number was executed or acknowledged.
    pub(super) fn is_lowest_open(&self, tree: &Tree, number: RequestNumber) -> bool {
        let lowest = RequestNumber(self.record.acknowledged.0.saturating_add(1));
        let from = self.kept_key(lowest).into();
        let written = tree.range(&KeyRange { from, until: Some(self.kept_key(number).into()) });
        let unsaved = self.unsaved.range(..number);
        (written.count() + unsaved.count()) as u64 == number.0.saturating_sub(lowest.0)
    }

    /// Stores the reply of an operation that was just executed.
    pub(super) fn keep(&mut self, number: RequestNumber, kept: Kept) {
        self.record.kept_bytes += kept.bytes();
        self.record.highest = self.record.highest.max(number);
        self.unsaved.insert(number, kept);
    }

    fn kept_key(&self, number: RequestNumber) -> Vec<u8> {
        let client = self.client.0.to_be_bytes();
        let process = self.id().process.0.to_be_bytes();
        let valid_from = self.id().valid_from.0.to_be_bytes();
        let number = number.0.to_be_bytes();
        key_in(SESSIONS, &[&client, &[REPLIES], &process, &valid_from, &number])
    }
}

pub(super) fn decode<T: Wire>(value: &[u8]) -> T {
    wire::decode(value, MAX_BYTES).expect("only the sessions write these entries")
}

fn record_key(client: ClientId, process: ProcessId) -> Vec<u8> {
    key_in(SESSIONS, &[&client.0.to_be_bytes(), &[RECORDS], &process.0.to_be_bytes()])
}
