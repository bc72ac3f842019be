//! The JSON of keys and their changes, for all commands and the console.
//!
//! Bytes appear twice: as `NAME`, which is null unless they are UTF-8, and as `NAME_hex`.

use super::Writers;
use quorate_core::hex::hex;
use quorate_core::types::ClientId;
use quorate_kv::{Event, HistoryPage, HistoryQuery, Item, LeaseId};
use quorate_receipt::{Describe, FieldValue};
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

#[derive(Serialize)]
struct WriterJson {
    writer: Option<String>,
    writer_id: Option<ClientId>,
}

impl WriterJson {
    fn new(writer_id: Option<ClientId>, writers: &Writers) -> WriterJson {
        WriterJson { writer: writer_id.map(|id| writers.name(Some(id))), writer_id }
    }
}

/// A key with its value. The fields of the writer are present only if [`Writers`] are given.
#[derive(Default, Serialize)]
pub struct ItemJson {
    #[serde(flatten)]
    key: KeyJson,
    #[serde(flatten)]
    value: ValueJson,
    created: Option<u64>,
    modified: Option<u64>,
    version: Option<u64>,
    lease: Option<LeaseId>,
    #[serde(flatten)]
    writer: Option<WriterJson>,
}

impl ItemJson {
    pub fn new(item: &Item, writers: Option<&Writers>) -> ItemJson {
        ItemJson::truncated(item, writers, usize::MAX)
    }

    /// An item with at most the first `limit` bytes of its value.
    pub fn truncated(item: &Item, writers: Option<&Writers>, limit: usize) -> ItemJson {
        ItemJson {
            key: KeyJson::new(&item.key),
            value: ValueJson::truncated(&item.value, limit),
            created: Some(item.created),
            modified: Some(item.modified),
            version: Some(item.version),
            lease: (item.lease != LeaseId::NONE).then_some(item.lease),
            writer: writers.map(|writers| WriterJson::new(Some(item.writer), writers)),
        }
    }

    /// A key that does not exist: all other fields are null.
    pub fn absent(key: &[u8], writers: Option<&Writers>) -> ItemJson {
        let writer = writers.map(|writers| WriterJson::new(None, writers));
        ItemJson { key: KeyJson::new(key), writer, ..ItemJson::default() }
    }
}

/// A change: its revision, and the key after it. The writer is null if a lease expired.
#[derive(Serialize)]
pub struct EventJson {
    revision: u64,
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
        let writer = writers.map(|writers| WriterJson::new(event.writer, writers));
        EventJson { revision: event.revision, item: ItemJson { writer, ..item } }
    }
}

/// A page of a key's history, as the report on its receipt shows it.
#[derive(Serialize)]
pub struct HistoryJson {
    present_revision: Option<u64>,
    is_complete: bool,
    is_cluster_restored: bool,
    lines: FieldValue,
    omitted_through_revision: Option<u64>,
}

impl HistoryJson {
    pub fn new(query: &HistoryQuery, page: &HistoryPage) -> HistoryJson {
        HistoryJson {
            present_revision: page.present,
            is_complete: page.is_complete(query),
            is_cluster_restored: page.is_cluster_restored,
            lines: page.lines.describe(),
            omitted_through_revision: page.next,
        }
    }
}
