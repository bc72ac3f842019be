//! A tree of named values, and its two renderings.
//!
//! Words come only from `&'static str`, and a verdict may add validated names. Bytes from a file
//! can only be a [`FieldValue::Bytes`], which is always quoted and escaped. So a key, a value or a
//! name cannot pose as output.

use quorate_core::crypto::{ClusterId, PublicKey, Signature, SigningDomain};
use quorate_core::hex::hex;
use quorate_core::name::Name;
use quorate_core::types::{
    ClientId, Digest, Epoch, ReplicaId, RequestNumber, Seq, Span, Timestamp, View,
};
use quorate_core::wire::{Blob, List};
use quorate_kv::LeaseId;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use std::fmt;

/// Maximum characters between the quotes on one line. A line that the terminal wraps could begin
/// with text of the attacker's choice.
const QUOTED_WIDTH: usize = 48;

/// A statement as it is shown: the proven facts, and what a reader must not conclude from them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The kind of file.
    kind: &'static str,
    /// What the file shows, as the start of the verdict.
    finding: String,
    /// Whether the finding is one that a reader must not overlook.
    is_warning: bool,
    /// Whether the file was signed in an epoch that has ended.
    has_epoch_ended: bool,
    proven: Fields,
    not_proven: Fields,
}

/// Named values, in the order in which they are shown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fields(pub Vec<(&'static str, FieldValue)>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FieldValue {
    /// Null in JSON. The text says what that means.
    Null(&'static str),
    Words(&'static str),
    Flag(bool),
    Number(u64),
    /// A lease ID, which all commands show in hexadecimal; 0 is no lease.
    Lease(LeaseId),
    Span(Span),
    Time(Timestamp),
    Hex(Vec<u8>),
    Bytes(Blob),
    List(Vec<FieldValue>),
    Fields(Fields),
}

/// Builds [`Fields`] with the syntax of a struct literal.
#[macro_export]
macro_rules! fields {
    ($($name:ident $(: $value:expr)?),* $(,)?) => {
        Fields(vec![$((stringify!($name), $crate::fields!(@value $name $($value)?).describe())),*])
    };
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
}
pub(crate) use crate::fields;

/// A part of a statement.
pub trait Describe {
    fn describe(&self) -> FieldValue;
}

macro_rules! describe {
    ($($($type:ty),+ => |$this:ident| $value:expr;)*) => {$($(
        impl Describe for $type {
            fn describe(&self) -> FieldValue {
                let $this = self;
                $value
            }
        }
    )+)*};
}

describe! {
    FieldValue => |value| value.clone();
    Fields => |fields| FieldValue::Fields(fields.clone());
    &'static str => |words| FieldValue::Words(words);
    bool => |flag| FieldValue::Flag(*flag);
    u64 => |number| FieldValue::Number(*number);
    u16, u32 => |number| FieldValue::Number(u64::from(*number));
    ClientId, Epoch, ReplicaId, RequestNumber, Seq, View => |number| number.0.describe();
    Span => |span| FieldValue::Span(*span);
    Timestamp => |time| FieldValue::Time(*time);
    Digest, PublicKey, Signature => |bytes| FieldValue::Hex(bytes.0.to_vec());
    ClusterId => |id| id.0.describe();
    SigningDomain => |domain| domain.0.describe();
    Name => |name| FieldValue::Bytes(name.as_str().into());
    Blob => |bytes| FieldValue::Bytes(bytes.clone());
}

impl<T: Describe> Describe for [T] {
    fn describe(&self) -> FieldValue {
        FieldValue::List(self.iter().map(T::describe).collect())
    }
}

impl<T: Describe> Describe for List<T> {
    fn describe(&self) -> FieldValue {
        self.0[..].describe()
    }
}

impl<T: Describe> FromIterator<T> for FieldValue {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> FieldValue {
        FieldValue::List(values.into_iter().map(|value| value.describe()).collect())
    }
}

/// An optional value, with the meaning of its absence.
pub fn or_else<T: Describe>(value: &Option<T>, meaning: &'static str) -> FieldValue {
    value.as_ref().map_or(FieldValue::Null(meaning), T::describe)
}

impl Fields {
    pub fn of<T: Describe>(values: impl IntoIterator<Item = (&'static str, T)>) -> Fields {
        Fields(values.into_iter().map(|(name, value)| (name, value.describe())).collect())
    }

    pub fn and(mut self, more: Fields) -> Fields {
        self.0.extend(more.0);
        self
    }

    /// Appends fields that have a meaning only under a condition.
    pub fn and_if(self, condition: bool, more: Fields) -> Fields {
        if condition { self.and(more) } else { self }
    }
}

impl Report {
    pub fn new(kind: &'static str, proven: Fields, not_proven: Fields) -> Report {
        let finding = format!("The {kind} is valid.");
        Report { kind, finding, is_warning: false, has_epoch_ended: false, proven, not_proven }
    }

    /// Says more than that the file is valid.
    pub fn with_verdict(self, finding: impl Into<String>) -> Report {
        Report { finding: finding.into(), is_warning: false, ..self }
    }

    /// Says that a valid file does not show what a reader would assume.
    pub(crate) fn with_warning(self, finding: impl Into<String>) -> Report {
        Report { finding: finding.into(), is_warning: true, ..self }
    }

    pub(crate) fn in_ended_epoch(self) -> Report {
        Report { has_epoch_ended: true, ..self }
    }

    /// The first line of the text, and `verdict` in JSON.
    pub fn verdict(&self) -> String {
        if !self.has_epoch_ended {
            return self.finding.clone();
        }
        format!(
            "{} Its epoch has ENDED, so replicas that kept their keys could have forged it.",
            self.finding
        )
    }

    /// Whether the verdict must not be shown as plain success.
    pub fn has_warning(&self) -> bool {
        self.is_warning || self.has_epoch_ended
    }

    /// Adds, as not proven, the replicas that presented an evidence record.
    pub fn with_holders(mut self, holders: &[ReplicaId], names: &[Name]) -> Report {
        self.not_proven =
            self.not_proven.and(fields! { held_by_replicas: holders, held_by: names });
        self
    }

    /// The report for a table: each name with the text of its value, which may have several lines.
    pub fn to_rows(&self) -> Vec<(String, String)> {
        let mut rows = Vec::new();
        for (prefix, fields) in [("", &self.proven), ("NOT proven: ", &self.not_proven)] {
            rows.extend(fields.0.iter().map(|(name, value)| {
                let text = match value.text() {
                    Text::Inline(text) => text,
                    Text::Block(lines) => lines.join("\n"),
                };
                (format!("{prefix}{}", name.replace('_', " ")), text)
            }));
        }
        rows
    }
}

/// The report for people. It consists of printable ASCII and newlines, and truncates nothing.
impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = vec![self.verdict()];
        for (title, fields) in [("Proven:", &self.proven), ("NOT proven:", &self.not_proven)] {
            lines.extend([String::new(), title.to_owned()]);
            lines.extend(indented(fields.lines()));
        }
        writeln!(out, "{}", lines.join("\n"))
    }
}

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        object.serialize_entry("kind", self.kind)?;
        object.serialize_entry("verdict", &self.verdict())?;
        object.serialize_entry("proven", &self.proven)?;
        object.serialize_entry("not_proven", &self.not_proven)?;
        object.end()
    }
}

impl fmt::Display for Fields {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{}", self.lines().join("\n"))
    }
}

/// The text spells some names out, for third parties. JSON has the names that all commands use.
fn json_name(name: &str) -> &str {
    match name {
        "agreed_time" => "time",
        "changed_by_client" | "written_by_client" => "writer_id",
        "create_revision" => "created",
        "executed_as_client" => "client",
        "mod_revision" => "modified",
        "reaches_sequence_number" | "sequence_number" => "seq",
        _ => name,
    }
}

/// Bytes appear as `NAME`, which is null unless they are UTF-8, and as `NAME_hex`. Durations appear
/// as `NAME_ms`.
impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        for (name, value) in &self.0 {
            let name = json_name(name);
            let unit = if matches!(value, FieldValue::Span(_)) { "_ms" } else { "" };
            object.serialize_entry(&format!("{name}{unit}"), value)?;
            if let FieldValue::Bytes(bytes) = value {
                object.serialize_entry(&format!("{name}_hex"), &hex(bytes))?;
            }
        }
        object.end()
    }
}

impl Serialize for FieldValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            FieldValue::Null(_) | FieldValue::Lease(LeaseId::NONE) => serializer.serialize_none(),
            FieldValue::Words(words) => words.replace('\n', " ").serialize(serializer),
            FieldValue::Flag(flag) => flag.serialize(serializer),
            FieldValue::Number(number) => number.serialize(serializer),
            FieldValue::Lease(lease) => lease.serialize(serializer),
            FieldValue::Span(span) if span.0.is_multiple_of(1_000) => {
                span.as_millis().serialize(serializer)
            }
            FieldValue::Span(span) => (span.0 as f64 / 1e3).serialize(serializer),
            FieldValue::Time(time) => time.serialize(serializer),
            FieldValue::Hex(bytes) => hex(bytes).serialize(serializer),
            FieldValue::Bytes(bytes) => str::from_utf8(bytes).ok().serialize(serializer),
            FieldValue::List(values) => values.serialize(serializer),
            FieldValue::Fields(fields) => fields.serialize(serializer),
        }
    }
}

/// A value as text: on the line of its name, or on lines of its own.
enum Text {
    Inline(String),
    Block(Vec<String>),
}

impl Fields {
    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, value) in &self.0 {
            let name = name.replace('_', " ");
            match value.text() {
                Text::Inline(text) => lines.push(format!("{name}: {text}")),
                Text::Block(block) => {
                    lines.push(format!("{name}:"));
                    lines.extend(indented(block));
                }
            }
        }
        lines
    }
}

impl FieldValue {
    fn text(&self) -> Text {
        match self {
            FieldValue::Null(words) | FieldValue::Words(words) if words.contains('\n') => {
                Text::Block(words.lines().map(str::to_owned).collect())
            }
            FieldValue::Null(words) | FieldValue::Words(words) => Text::Inline((*words).to_owned()),
            FieldValue::Flag(flag) => Text::Inline(if *flag { "yes" } else { "no" }.to_owned()),
            FieldValue::Number(number) => Text::Inline(number.to_string()),
            FieldValue::Lease(LeaseId::NONE) => Text::Inline("none".to_owned()),
            FieldValue::Lease(lease) => Text::Inline(lease.to_string()),
            FieldValue::Span(span) => Text::Inline(span.to_string()),
            FieldValue::Time(time) => Text::Inline(time.to_string()),
            FieldValue::Hex(bytes) => Text::Inline(hex(bytes)),
            FieldValue::Bytes(bytes) => quote(bytes),
            FieldValue::List(values) => list_text(values),
            FieldValue::Fields(fields) if fields.0.is_empty() => Text::Inline("none".to_owned()),
            FieldValue::Fields(fields) => Text::Block(fields.lines()),
        }
    }
}

fn list_text(values: &[FieldValue]) -> Text {
    let mut inline = Vec::new();
    let mut lines = Vec::new();
    for value in values {
        match value.text() {
            Text::Inline(text) => {
                lines.push(format!("- {text}"));
                inline.extend(matches!(value, FieldValue::Number(_)).then_some(text));
            }
            Text::Block(block) => {
                let marks = std::iter::once("- ").chain(std::iter::repeat("  "));
                lines.extend(marks.zip(block).map(|(mark, line)| format!("{mark}{line}")));
            }
        }
    }
    match values.len() {
        0 => Text::Inline("none".to_owned()),
        count if count == inline.len() => Text::Inline(inline.join(", ")),
        _ => Text::Block(lines),
    }
}

fn indented(lines: Vec<String>) -> impl Iterator<Item = String> {
    lines.into_iter().map(|line| format!("  {line}"))
}

/// Quotes bytes in ASCII, so that different bytes never look the same. Long ones continue on more
/// lines.
fn quote(bytes: &[u8]) -> Text {
    let mut lines = Vec::new();
    let mut line = String::new();
    for byte in bytes {
        let escaped = byte.escape_ascii();
        if line.len() + escaped.len() > QUOTED_WIDTH {
            lines.push(format!("\"{}\"", std::mem::take(&mut line)));
        }
        line.extend(escaped.map(char::from));
    }
    let last = format!("\"{line}\"");
    if lines.is_empty() {
        return Text::Inline(last);
    }
    lines.push(last);
    Text::Block(lines)
}
