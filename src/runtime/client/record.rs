//! The public results as lists of named fields, for the commands, the gateway and Python.
//!
//! The names are those of the Rust fields, so each fact has the same name everywhere. A front end
//! decides only how it writes bytes, times and lease IDs.

use crate::{Change, ChangeRequest, Edit, Event, Item};
use bytes::Bytes;
use quorate_core::hex::hex;
use quorate_core::types::{Span, Timestamp};
use quorate_kv::{HistoryLine, LeaseId};
use serde::ser::{Serialize, SerializeMap, Serializer};
use std::time::SystemTime;

/// The fields of a result, in the order of their declaration.
#[derive(Clone, Default, Debug)]
pub struct Record(pub Vec<(&'static str, Field)>);

/// The value of a field.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the variants are named after their types")]
pub enum Field {
    Null,
    Flag(bool),
    Number(u64),
    Lease(LeaseId),
    Time(Timestamp),
    Text(String),
    /// Absent bytes are not [`Field::Null`], because the commands write two fields for them.
    Bytes(Option<Bytes>),
    List(Vec<Field>),
    Record(Record),
}

macro_rules! fields_from {
    ($($type:ty => $convert:expr;)*) => {$(
        impl From<$type> for Field {
            fn from(value: $type) -> Field {
                ($convert)(value)
            }
        }
    )*};
}

fields_from! {
    bool => Field::Flag;
    u64 => Field::Number;
    String => Field::Text;
    &str => |text: &str| Field::Text(text.into());
    Bytes => |bytes| Field::Bytes(Some(bytes));
    Edit => |edit| Field::Record(Record::from(edit));
    Item => |item| Field::Record(Record::from(item));
    SystemTime => |time: SystemTime| {
        let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Field::Time(Timestamp(Span::from(since).0))
    };
}

impl<T: Into<Field>> From<Option<T>> for Field {
    fn from(value: Option<T>) -> Field {
        value.map_or(Field::Null, Into::into)
    }
}

impl<T: Into<Field>> From<Vec<T>> for Field {
    fn from(values: Vec<T>) -> Field {
        Field::List(values.into_iter().map(Into::into).collect())
    }
}

/// Destructures each type completely, so that a new field cannot be forgotten. An expression after a
/// name replaces the usual conversion of that field.
macro_rules! records_from {
    ($($type:ident { $($name:ident $(: $value:expr)?),* })*) => {$(
        impl From<$type> for Record {
            fn from($type { $($name),* }: $type) -> Record {
                Record(vec![$((stringify!($name), {
                    $(let $name = $value;)?
                    $name.into()
                })),*])
            }
        }
    )*};
}

records_from! {
    Item {
        key, value, created, modified, version,
        lease: lease.map(|id| Field::Lease(LeaseId(id))),
        writer, party
    }
    Event { key, item, revision, writer, party }
    Change {
        revision, time, writer, party,
        cause: cause.name(),
        consent, is_deleted,
        value: Field::Bytes(value),
        sha256: sha256.map(|digest| hex(&digest)),
        size, is_restored
    }
    ChangeRequest {
        number,
        status: status.name(),
        proposer, time, consents, withdrawn, awaited, executed_at, edits
    }
    Edit { key, value: Field::Bytes(value), replaces }
}

impl From<&HistoryLine> for Record {
    fn from(line: &HistoryLine) -> Record {
        match line {
            HistoryLine::Change(change) => Change::new(change).into(),
            HistoryLine::Gap { first, last } => {
                Record::default().with("first_revision", *first).with("last_revision", *last)
            }
        }
    }
}

impl Record {
    /// Adds a field that only one front end has.
    pub fn with(mut self, name: &'static str, value: impl Into<Field>) -> Record {
        self.0.push((name, value.into()));
        self
    }

    /// Leaves out the fields that a front end doesn't know, or writes in another way.
    pub fn without(mut self, names: &[&str]) -> Record {
        self.0.retain(|(name, _)| !names.contains(name));
        self
    }
}

/// The JSON of the commands. Bytes appear twice: as `NAME`, which is null unless they are UTF-8, and
/// as `NAME_hex`.
impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        for (name, value) in &self.0 {
            object.serialize_entry(name, value)?;
            if let Field::Bytes(bytes) = value {
                object.serialize_entry(&format!("{name}_hex"), &bytes.as_deref().map(hex))?;
            }
        }
        object.end()
    }
}

impl Serialize for Field {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Field::Null | Field::Bytes(None) => serializer.serialize_none(),
            Field::Flag(flag) => flag.serialize(serializer),
            Field::Number(number) => number.serialize(serializer),
            Field::Lease(lease) => lease.serialize(serializer),
            Field::Time(time) => time.serialize(serializer),
            Field::Text(text) => text.serialize(serializer),
            Field::Bytes(Some(bytes)) => str::from_utf8(bytes).ok().serialize(serializer),
            Field::List(values) => values.serialize(serializer),
            Field::Record(record) => record.serialize(serializer),
        }
    }
}
