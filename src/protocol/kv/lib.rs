//! The key-value store, which is the service that a Quorate cluster replicates by default. It
//! offers transactions over several keys, their history, leases, and policies that protect a
//! prefix. This crate defines the store's operations and executes them on the replicated state.
//!
//! Each operation that changes keys raises the **revision** of the store by one. A client can read
//! the keys as they were at an earlier revision, until the history before it is deleted.
//!
//! # Rules
//!
//! - A transaction takes effect as a whole, or has no effect. Its comparisons see the state before
//!   it, and decide which actions are executed. Later actions see the changes of earlier ones.
//! - A transaction changes a key at most once. Deletions may overlap: the second one finds nothing.
//! - A range returns as many items as fit into 1 MiB, and then names the key at which the next one
//!   begins.
//! - A policy on a prefix binds every client, whatever its rights.
//! - Refused operations have no effect.
//!
//! # Encoding
//!
//! Operations and results are the types of this module, in the encoding of [`quorate_core::wire`].
//! Integers are little-endian. A [`Blob`](quorate_core::wire::Blob) or list is its length in 8
//! bytes, followed by its bytes or elements. An optional field is the byte 0, or the byte 1
//! followed by the field. An enum is the number of its variant in 4 bytes, from 0, followed by the
//! fields. A `bool` is one byte. Trailing bytes are an error.
//!
//! If the value of a put has at least 1 KiB, its length is [marked](quorate_core::marked): `qval`,
//! and then the length in 4 bytes. An operation that a version after 3 has added begins with
//! [the mark of that version](quorate_state::versions).

mod amendments;
pub mod capacity;
mod consent;
mod evaluate;
mod events;
mod history;
#[cfg(feature = "testing")]
pub mod invariants;
mod key_history;
mod lease;
mod lease_id;
mod limits;
#[cfg(feature = "testing")]
pub mod model;
mod operation;
mod policy;
mod programs;
#[cfg(feature = "testing")]
pub mod random_operations;
mod records;
mod store;
mod usage;
mod versions;

pub use consent::{
    ChangeRequest, Consent, ConsentOperation, Edit, MAX_EDITS, MAX_KEPT_REQUESTS,
    MAX_LISTED_REQUESTS, MAX_REQUEST_BYTES, MAX_REQUESTS, REQUESTS_PREFIX, RequestStatus,
};
pub use history::{entry_key, events_of, key_of};
pub use key_history::{
    ChangeAuthor, ChangeCause, HistoryLine, HistoryPage, HistoryQuery, MAX_HISTORY_CHANGES,
    MAX_SHOWN_VALUE_BYTES, RecordedChange, RecordedValue,
};
pub use lease::MIN_TTL;
pub use lease_id::{LeaseId, LeaseIdError};
pub use limits::{
    LIMITED_KEY_BYTES, LIMITED_VALUE_BYTES, LimitError, MAX_KEY_BYTES, MAX_TTL,
    RESULT_OVERHEAD_BYTES, max_value_bytes,
};
pub use operation::{
    Action, Block, BlockOutcome, Compare, Content, Delete, Event, Field, Filter, Item, KvOperation,
    KvOutcome, KvRefusal, KvResult, LeaseOperation, MAX_ACTIONS, MAX_BLOCKS, MAX_LIST,
    MAX_PAGE_BYTES, MAX_RAISED_REVISION, Put, Range, Relation, Sort, Target, WatchQuery,
};
pub use policy::PolicyError;
pub use programs::ProgramError;
pub use records::StoreSummary;
pub use store::{KeyValue, raise_revision};

use quorate_state::{KeyRange, RawSnapshot};

/// The latest item of a key, if it exists.
pub fn item_of(key: &[u8], data: &RawSnapshot<'_>) -> Option<Item> {
    history::latest(data, key).map(|record| record.item(key, true))
}

#[cfg(test)]
mod tests;

/// The current items in a range of keys, in order.
pub fn items_in(keys: &KeyRange, data: &RawSnapshot<'_>) -> Vec<Item> {
    history::latest_in(data, keys).map(|(key, record)| record.item(key, true)).collect()
}

/// The change that gave a key its current value, as the key's history shows it.
pub fn last_change_of(key: &[u8], data: &RawSnapshot<'_>) -> Option<RecordedChange> {
    let query = HistoryQuery { limit: 1, ..HistoryQuery::of(key) };
    let page = key_history::read_page(data, &StoreSummary::of(data), &query).ok()?;
    page.changes().find(|change| Some(change.revision) == page.present).cloned()
}
