//! The JSON of keys and their changes, for all commands and the console.
//!
//! Bytes appear twice: as `NAME`, which is null unless they are UTF-8, and as `NAME_hex`.

use super::Writers;
use quorate_client::internal::{Field, Record};
use quorate_core::hex::hex;
use quorate_core::types::ClientId;
use quorate_kv::{Event, HistoryLine, HistoryPage, HistoryQuery, Item, LeaseId};
use serde::Serialize;

#[derive(Default, Serialize)]
pub struct KeyJson {
    pub key: Option<String>,
    pub key_hex: Option<String>,
}

impl KeyJson {
    pub fn new(key: &[u8]) -> KeyJson {
        KeyJson { key: str::from_utf8(key).ok().map(str::to_owned), key_hex: Some(hex(key)) }
    }
}

#[derive(Default, Serialize)]
pub struct ValueJson {
    value: Option<String>,
    value_hex: Option<String>,
    /// The length of the whole value, even if it is truncated.
    value_bytes: Option<usize>,
}

impl ValueJson {
    pub fn new(value: &[u8]) -> ValueJson {
        ValueJson::truncated(value, usize::MAX)
    }

    /// At most the first `limit` bytes of a value.
    pub fn truncated(value: &[u8], limit: usize) -> ValueJson {
        let shown = value.get(..limit).unwrap_or(value);
        // The cut may split a character.
        let text = shown.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        ValueJson {
            value: str::from_utf8(value).is_ok().then(|| text.to_owned()),
            value_hex: Some(hex(shown)),
            value_bytes: Some(value.len()),
        }
    }
}

/// Looking up a writer's name can take a request, so these fields are present only on demand.
fn with_writer_if(is_wanted: bool, record: Record) -> Record {
    if is_wanted { record } else { record.without(&["writer", "party"]) }
}

/// A key with its value. The fields of the writer are present only if [`Writers`] are given.
#[derive(Serialize)]
pub struct ItemJson {
    #[serde(flatten)]
    item: Record,
    #[serde(flatten)]
    value: ValueJson,
}

impl ItemJson {
    pub fn new(item: &Item, writers: Option<&Writers>) -> ItemJson {
        ItemJson::truncated(item, writers, usize::MAX)
    }

    /// An item with at most the first `limit` bytes of its value.
    pub fn truncated(item: &Item, writers: Option<&Writers>, limit: usize) -> ItemJson {
        let named = quorate_client::Item::new(item.clone(), writers.unwrap_or(&Writers::default()));
        ItemJson {
            item: with_writer_if(writers.is_some(), Record::from(named).without(&["value"])),
            value: ValueJson::truncated(&item.value, limit),
        }
    }

    /// A key that does not exist: all other fields are null.
    pub fn absent(key: &[u8], writers: Option<&Writers>) -> ItemJson {
        let empty = Item {
            key: key.into(),
            value: Default::default(),
            created: 0,
            modified: 0,
            version: 0,
            lease: LeaseId::NONE,
            writer: ClientId::NONE,
        };
        let mut item = ItemJson::new(&empty, writers).item;
        for (_, field) in item.0.iter_mut().filter(|(name, _)| *name != "key") {
            *field = Field::Null;
        }
        ItemJson { item, value: ValueJson::default() }
    }
}

/// A change: its revision, and the key after it. The writer is null if a lease expired.
#[derive(Serialize)]
pub struct EventJson {
    #[serde(flatten)]
    event: Record,
    #[serde(flatten)]
    item: ItemJson,
}

impl EventJson {
    pub fn new(event: &Event, writers: Option<&Writers>) -> EventJson {
        EventJson::truncated(event, writers, usize::MAX)
    }

    /// An event with at most the first `limit` bytes of its value.
    pub fn truncated(event: &Event, writers: Option<&Writers>, limit: usize) -> EventJson {
        let item = match &event.item {
            Some(item) => ItemJson::truncated(item, None, limit),
            None => ItemJson::absent(&event.key, None),
        };
        let named =
            quorate_client::Event::new(event.clone(), writers.unwrap_or(&Writers::default()));
        let event = Record::from(named).without(&["key", "item"]);
        EventJson { event: with_writer_if(writers.is_some(), event), item }
    }
}

/// A change or a gap in the history of a key. Its `type` says which of them it is.
pub fn history_record(line: &HistoryLine) -> Record {
    let kind = match line.change() {
        Some(change) if change.value.is_some() => "put",
        Some(_) => "delete",
        None => "gap",
    };
    Record::from(line).with("type", kind)
}

/// A page of a key's history.
#[derive(Serialize)]
pub struct HistoryJson {
    present_revision: Option<u64>,
    is_complete: bool,
    is_cluster_restored: bool,
    pub lines: Vec<Record>,
    omitted_through_revision: Option<u64>,
}

impl HistoryJson {
    pub fn new(query: &HistoryQuery, page: &HistoryPage) -> HistoryJson {
        HistoryJson {
            present_revision: page.present,
            is_complete: page.is_complete(query),
            is_cluster_restored: page.is_cluster_restored,
            lines: page.lines.iter().map(history_record).collect(),
            omitted_through_revision: page.next,
        }
    }
}
