//! All sessions of one client: which exist, and which are evicted (CL-14, CL-15).
//!
//! A session remembers which operations of a process were executed, so that none is executed twice.
//! When one is evicted, the client's **floor** rises to its `valid_from`, and no session at or
//! below the floor can be created again. So a replayed request finds either its session or the
//! floor.
//!
//! | key | value |
//! | --- | --- |
//! | `01 client(4)` | the [`ClientSessionsRecord`] |
//! | `01 client(4) 00 ...`, `01 client(4) 01 ...` | the sessions and their replies ([`super::session`]) |

use super::limits::RequestLimits;
use super::namespace::{SESSIONS, key_in};
use super::session::{Session, decode};
use super::tree::{KeyRange, Tree};
use bincode::{Decode, Encode};
use quorate_core::types::{ClientId, ProcessId, RequestNumber, Seq, SessionId};
use quorate_core::wire;
use std::collections::{BTreeMap, BTreeSet};

/// The part of the sessions that belongs to the client as a whole, as encoded in the tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
struct ClientSessionsRecord {
    /// The highest `valid_from` of the evicted sessions.
    floor: Seq,
}

/// The sessions of one client.
#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    record: ClientSessionsRecord,
    /// The record in the tree.
    saved: ClientSessionsRecord,
    by_process: BTreeMap<ProcessId, Session>,
    /// The processes by [`Session::last_use`].
    by_use: BTreeMap<u64, ProcessId>,
    /// Sessions that were last used before this have no replies. It only shortens searches.
    first_with_replies: u64,
    /// The bytes of all stored replies.
    kept_bytes: u64,
    /// The sessions that may differ from the tree.
    changed: BTreeSet<ProcessId>,
}

/// Whether a session is expired, given the `valid_from` of its process's current session (CL-14).
pub(super) fn is_expired(session: SessionId, current: Option<Seq>, floor: Seq) -> bool {
    // The floor only forbids creating a session. One that exists may well be below it.
    if current == Some(session.valid_from) {
        return false;
    }
    let was_replaced = current.is_some_and(|current| session.valid_from < current);
    was_replaced || session.valid_from <= floor
}

/// The floor of a client in the tree.
pub(super) fn saved_floor(tree: &Tree, client: ClientId) -> Seq {
    load_record(tree, client).floor
}

impl Sessions {
    pub(super) fn count(&self) -> usize {
        self.by_process.len()
    }

    /// Loads all sessions of a client from the tree, without their replies.
    pub(super) fn load(tree: &Tree, client: ClientId) -> Sessions {
        let record = load_record(tree, client);
        let mut sessions = Sessions { record, saved: record, ..Sessions::default() };
        for session in Session::load_all(tree, client) {
            sessions.kept_bytes += session.kept_bytes();
            sessions.by_use.insert(session.last_use(), session.id().process);
            sessions.by_process.insert(session.id().process, session);
        }
        sessions
    }

    pub(super) fn floor(&self) -> Seq {
        self.record.floor
    }

    /// The current session of a process.
    pub(super) fn get(&self, process: ProcessId) -> Option<&Session> {
        self.by_process.get(&process)
    }

    /// All sessions, the least recently used first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Session> {
        self.by_use.values().map(|process| &self.by_process[process])
    }

    /// Writes the changes to the tree.
    pub(super) fn seal(&mut self, tree: &mut Tree, client: ClientId, seq: Seq) {
        for process in std::mem::take(&mut self.changed) {
            self.by_process.get_mut(&process).expect("removal clears the mark").seal(tree, seq);
        }
        if self.record != self.saved {
            tree.put(&client_key(client), wire::encode(&self.record).into(), seq);
            self.saved = self.record;
        }
    }

    /// Takes out a session for a request in the batch `seq`, or returns a new one. None if the
    /// request must have no effect (CL-14). [`Sessions::put_back`] must follow.
    pub(super) fn take(&mut self, client: ClientId, id: SessionId, seq: Seq) -> Option<Session> {
        let current = self.get(id.process).map(|session| session.id().valid_from);

        // The eviction of a session from the future would raise the floor above all honest new
        // ones.
        if id.valid_from > seq || is_expired(id, current, self.record.floor) {
            return None;
        }
        if current != Some(id.valid_from) {
            return Some(Session::new(client, id));
        }
        let session = self.by_process.remove(&id.process)?;
        self.kept_bytes -= session.kept_bytes();
        Some(session)
    }

    /// Returns a session after a request. `is_used` tells whether the request executed an
    /// operation.
    ///
    /// Returns whether numbers of other sessions have expired (CL-15).
    pub(super) fn put_back(
        &mut self,
        tree: &mut Tree,
        mut session: Session,
        is_used: bool,
        limits: &RequestLimits,
        seq: Seq,
    ) -> bool {
        // Anybody can replay a request. That must neither create a session nor keep one alive, or
        // it could push out the sessions that are in use.
        if !is_used {
            if !session.is_new() {
                self.insert(session);
            }
            return false;
        }
        let process = session.id().process;
        let next_use = self.by_use.last_key_value().map_or(1, |(last, _)| last + 1);
        let is_replaced = self.remove(tree, process, seq).is_some();
        self.by_use.remove(&session.last_use());
        self.by_use.insert(next_use, process);
        session.set_last_use(next_use);
        self.insert(session);
        let has_evicted = self.evict(tree, limits.sessions, seq);
        let has_dropped = self.drop_replies(tree, limits.kept_bytes.saturating_mul(2), seq);
        is_replaced || has_evicted || has_dropped
    }

    fn insert(&mut self, session: Session) {
        self.kept_bytes += session.kept_bytes();
        self.changed.insert(session.id().process);
        self.by_process.insert(session.id().process, session);
    }

    /// Deletes the session of a process with its replies, and returns its `valid_from`.
    fn remove(&mut self, tree: &mut Tree, process: ProcessId, seq: Seq) -> Option<Seq> {
        let session = self.by_process.remove(&process)?;
        self.by_use.remove(&session.last_use());
        self.changed.remove(&process);
        self.kept_bytes -= session.kept_bytes();
        let valid_from = session.id().valid_from;
        session.delete(tree, seq);
        Some(valid_from)
    }

    /// Evicts the least recently used session if there are too many. Returns whether it did.
    fn evict(&mut self, tree: &mut Tree, max_sessions: u64, seq: Seq) -> bool {
        if self.by_use.len() as u64 <= max_sessions {
            return false;
        }
        let oldest = self.by_use.values().next().copied();
        let Some(valid_from) = oldest.and_then(|process| self.remove(tree, process, seq)) else {
            return false;
        };
        self.record.floor = self.record.floor.max(valid_from);
        true
    }

    /// Deletes the replies of the least recently used sessions until the rest fits. Returns whether
    /// it deleted any.
    fn drop_replies(&mut self, tree: &mut Tree, max_bytes: u64, seq: Seq) -> bool {
        let is_full = self.kept_bytes > max_bytes;
        while self.kept_bytes > max_bytes
            && let Some((last_use, process)) = self.by_use.range(self.first_with_replies..).next()
        {
            self.first_with_replies = last_use + 1;
            let session = self.by_process.get_mut(process).expect("both maps have all sessions");
            self.kept_bytes -= session.kept_bytes();
            session.acknowledge(tree, session.highest(), seq);
            self.changed.insert(*process);
        }
        is_full
    }
}

/// A session as the simulator and tests see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionSummary {
    pub id: SessionId,
    pub acknowledged: RequestNumber,
    /// The bytes of its stored replies (CL-8).
    pub kept_bytes: u64,
}

/// Deletes all sessions of a client.
pub(super) fn remove_all(tree: &mut Tree, client: ClientId, seq: Seq) {
    let all = KeyRange::prefix(client_key(client));
    let keys: Vec<Vec<u8>> = tree.range(&all).map(|(key, _)| key.to_vec()).collect();
    for key in &keys {
        tree.remove(key, seq);
    }
}

fn load_record(tree: &Tree, client: ClientId) -> ClientSessionsRecord {
    tree.get(&client_key(client)).map(|entry| decode(&entry.value.whole())).unwrap_or_default()
}

fn client_key(client: ClientId) -> Vec<u8> {
    key_in(SESSIONS, &[&client.0.to_be_bytes()])
}
