//! The clients' sessions: acknowledged numbers and stored replies (CL-1).
//!
//! The tree has one record for each client and one for each stored reply, so a write costs the
//! same for any window. Numbers in keys are big-endian: the replies of a client are adjacent and
//! in order.
//!
//! | key | value |
//! | --- | --- |
//! | `01 client(4)` | acknowledged(8), highest(8), bytes of stored results(8), paid until(8) |
//! | `01 client(4) number(8)` | the [`Kept`] reply |
//!
//! A client without a record has a new session.
//!
//! Most replies are acknowledged before the next checkpoint. So new replies stay outside the tree
//! until the state is sealed. They are then written with the number of that checkpoint, which
//! keeps the tree of each earlier checkpoint a valid earlier state for transfers. Acknowledged
//! replies are removed from the tree at once.

use super::namespace::{SESSIONS, key_in};
use super::tree::{Entry, KeyRange, Tree};
use bincode::{Decode, Encode};
use quorate_core::types::{ClientId, Digest, RequestNumber, Seq, Span, Timestamp};
use quorate_core::wire::{self, Blob, MAX_BYTES};
use std::collections::BTreeMap;

/// Maximum request numbers that are removed one by one, without a range query.
const MAX_SINGLE_REMOVALS: u64 = 64;

/// How far a client may be ahead of its rate.
const MAX_AHEAD: Span = Span::seconds(1);

/// Entries that each operation may read or change without a price.
const FREE_ENTRIES: u64 = 50;

/// The time for which a client pays for each further entry. It is several times what a replica needs, so a
/// client can use only a part of the replicas' time.
const ENTRY_PRICE: Span = Span(5);

/// The stored reply of an executed operation, kept until the client acknowledges it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Kept {
    /// The digest of the executed operation and its session. If a client signed several operations
    /// with this number, it is the first one ordered (CL-6).
    pub operation: Digest,
    /// The sequence number at which the operation was executed.
    pub seq: Seq,
    /// The result, in the service's encoding.
    pub result: Blob,
}

/// The session record of a client, as encoded in the tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct SessionRecord {
    /// The acknowledged number. No replies at or below it are stored.
    pub(super) acknowledged: RequestNumber,
    /// The highest executed number.
    pub(super) highest: RequestNumber,
    /// The bytes of the stored results.
    pub(super) kept_bytes: u64,
    /// Until when the executed operations are enough: those of a client with a maximum rate, and those
    /// that read or changed many entries (CM-9).
    pub(super) paid_until: Timestamp,
}

/// The session of one client.
#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    record: SessionRecord,
    /// The record in the tree.
    saved: SessionRecord,
    /// The stored replies that are not in the tree yet.
    unsaved: BTreeMap<RequestNumber, Kept>,
}

impl Session {
    /// Loads the session of a client from the tree.
    pub(super) fn load(tree: &Tree, client: ClientId) -> Session {
        let Some(entry) = tree.get(&session_key(client)) else {
            return Session::default();
        };
        let record = wire::decode(&entry.value, MAX_BYTES);
        let record = record.expect("only this module writes sessions");
        Session { record, saved: record, unsaved: BTreeMap::new() }
    }

    /// The current record.
    pub(super) fn record(&self) -> SessionRecord {
        self.record
    }

    /// Writes the record and new replies to the tree.
    pub(super) fn seal(&mut self, tree: &mut Tree, client: ClientId, seq: Seq) {
        for (number, kept) in std::mem::take(&mut self.unsaved) {
            tree.put(&kept_key(client, number), wire::encode(&kept).into(), seq);
        }
        if self.record != self.saved {
            tree.put(&session_key(client), wire::encode(&self.record).into(), seq);
            self.saved = self.record;
        }
    }

    /// The last request number of the window.
    pub(super) fn window_end(&self, window: u64) -> RequestNumber {
        RequestNumber(self.record.acknowledged.0.saturating_add(window))
    }

    /// The highest number that the client may acknowledge (CL-4).
    pub(super) fn max_acknowledged(&self, window: u64) -> RequestNumber {
        RequestNumber(self.record.highest.0.saturating_add(window))
    }

    /// Raises the acknowledged number and deletes the replies up to it (CL-5). The cost depends on
    /// the stored replies, not on the numbers.
    pub(super) fn acknowledge(
        &mut self,
        tree: &mut Tree,
        client: ClientId,
        up_to: RequestNumber,
        seq: Seq,
    ) {
        if up_to <= self.record.acknowledged {
            return;
        }
        for key in self.saved_keys_up_to(tree, client, up_to) {
            if let Some(kept) = tree.remove(&key, seq) {
                self.record.kept_bytes -= read_kept(&kept).result.len() as u64;
            }
        }
        while let Some(first) = self.unsaved.first_entry().filter(|first| *first.key() <= up_to) {
            self.record.kept_bytes -= first.remove().result.len() as u64;
        }
        self.record.acknowledged = up_to;
    }

    /// The keys of the replies in the tree up to `last`. For a small range, some may not exist.
    fn saved_keys_up_to(&self, tree: &Tree, client: ClientId, last: RequestNumber) -> Vec<Vec<u8>> {
        let (acknowledged, last) = (self.record.acknowledged, last.min(self.saved.highest));
        if last.0.saturating_sub(acknowledged.0) <= MAX_SINGLE_REMOVALS {
            let numbers = (acknowledged.0 + 1..=last.0).map(RequestNumber);
            return numbers.map(|number| kept_key(client, number)).collect();
        }
        let from = kept_key(client, acknowledged).into();
        let until = KeyRange::single(&kept_key(client, last)).until;
        tree.range(&KeyRange { from, until }).map(|(key, _)| key.to_vec()).collect()
    }

    /// Whether a reply is stored for this number.
    pub(super) fn has_kept(&self, tree: &Tree, client: ClientId, number: RequestNumber) -> bool {
        self.unsaved.contains_key(&number) || self.saved_entry(tree, client, number).is_some()
    }

    /// The reply for this number in the tree.
    fn saved_entry<'a>(
        &self,
        tree: &'a Tree,
        client: ClientId,
        number: RequestNumber,
    ) -> Option<&'a Entry> {
        let may_exist = self.record.acknowledged < number && number <= self.saved.highest;
        may_exist.then(|| tree.get(&kept_key(client, number))).flatten()
    }

    /// The stored reply for this number.
    pub(super) fn kept(
        &self,
        tree: &Tree,
        client: ClientId,
        number: RequestNumber,
    ) -> Option<Kept> {
        if let Some(kept) = self.unsaved.get(&number) {
            return Some(kept.clone());
        }
        self.saved_entry(tree, client, number).map(|entry| read_kept(&entry.value))
    }

    /// Whether every lower number was executed or acknowledged.
    pub(super) fn is_lowest_open(
        &self,
        tree: &Tree,
        client: ClientId,
        number: RequestNumber,
    ) -> bool {
        let lowest = RequestNumber(self.record.acknowledged.0.saturating_add(1));
        let from = kept_key(client, lowest).into();
        let written = tree.range(&KeyRange { from, until: Some(kept_key(client, number).into()) });
        let unsaved = self.unsaved.range(..number);
        (written.count() + unsaved.count()) as u64 == number.0.saturating_sub(lowest.0)
    }

    /// Requires that the client is not more than a second ahead of its rate. Else returns how long it must
    /// wait.
    pub(super) fn require_paid(&self, now: Timestamp) -> Result<(), Span> {
        let ahead = self.record.paid_until.0.saturating_sub(now.0);
        match ahead.saturating_sub(MAX_AHEAD.0) {
            0 => Ok(()),
            wait => Err(Span(wait)),
        }
    }

    /// Counts an operation that has read or changed this number of entries.
    pub(super) fn pay(&mut self, max_rate: Option<u32>, entries: u64, now: Timestamp) {
        let of_rate = max_rate.map_or(0, |rate| Span::seconds(1).0 / u64::from(rate));
        let of_work = entries.saturating_sub(FREE_ENTRIES).saturating_mul(ENTRY_PRICE.0);
        if of_rate.max(of_work) > 0 {
            let paid_until = self.record.paid_until.0.max(now.0);
            self.record.paid_until = Timestamp(paid_until.saturating_add(of_rate.max(of_work)));
        }
    }

    /// Stores the reply of an operation that was just executed.
    pub(super) fn keep(&mut self, number: RequestNumber, kept: Kept) {
        self.record.kept_bytes += kept.result.len() as u64;
        self.record.highest = self.record.highest.max(number);
        self.unsaved.insert(number, kept);
    }
}

fn read_kept(value: &[u8]) -> Kept {
    wire::decode(value, MAX_BYTES).expect("only this module writes replies")
}

/// Deletes the session of a client.
pub(super) fn remove(tree: &mut Tree, client: ClientId, seq: Seq) {
    let all = KeyRange::prefix(&session_key(client));
    let keys: Vec<Vec<u8>> = tree.range(&all).map(|(key, _)| key.to_vec()).collect();
    keys.iter().for_each(|key| drop(tree.remove(key, seq)));
}

fn session_key(client: ClientId) -> Vec<u8> {
    key_in(SESSIONS, &[&client.0.to_be_bytes()])
}

fn kept_key(client: ClientId, number: RequestNumber) -> Vec<u8> {
    key_in(SESSIONS, &[&client.0.to_be_bytes(), &number.0.to_be_bytes()])
}
