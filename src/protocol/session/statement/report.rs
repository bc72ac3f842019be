//! A tree of named values, and its two renderings.
//!
//! Words come only from `&'static str`. Bytes from a file can only be a [`Value::Bytes`], which is
//! always quoted and escaped. So a key, a value or a name cannot pose as output.

use quorate_core::crypto::{ClusterId, PublicKey, Signature, SigningDomain};
use quorate_core::hex::hex;
use quorate_core::name::Name;
use quorate_core::types::{
    ClientId, Digest, Epoch, ReplicaId, RequestNumber, Seq, Span, Timestamp, View,
};
use quorate_core::wire::{Blob, List};
use serde_json::{Map, Value as Json, json};

/// Maximum characters between the quotes on one line. A line that the terminal wraps could begin with
/// text of the attacker's choice.
const QUOTED_WIDTH: usize = 48;

/// A statement as it is shown: the proven facts, and what a reader must not conclude from them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The kind of file.
    kind: &'static str,
    /// The first line of the text, unless it only says that the file is valid.
    verdict: Option<&'static str>,
    proven: Fields,
    not_proven: Fields,
}

/// Named values, in the order in which they are shown. The names are those of the JSON output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fields(pub Vec<(&'static str, Value)>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// Null in JSON. The text says what that means.
    Null(&'static str),
    Words(&'static str),
    Flag(bool),
    Number(u64),
    /// A lease ID, which all commands show in hexadecimal; 0 is no lease.
    Lease(u64),
    Span(Span),
    Time(Timestamp),
    Hex(Vec<u8>),
    Bytes(Blob),
    List(Vec<Value>),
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
pub(super) use crate::fields;

/// A part of a statement.
pub trait Describe {
    fn describe(&self) -> Value;
}

macro_rules! describe {
    ($($($type:ty),+ => |$this:ident| $value:expr;)*) => {$($(
        impl Describe for $type {
            fn describe(&self) -> Value {
                let $this = self;
                $value
            }
        }
    )+)*};
}

describe! {
    Value => |value| value.clone();
    Fields => |fields| Value::Fields(fields.clone());
    &'static str => |words| Value::Words(words);
    bool => |flag| Value::Flag(*flag);
    u64 => |number| Value::Number(*number);
    u16, u32 => |number| Value::Number(u64::from(*number));
    ClientId, Epoch, ReplicaId, RequestNumber, Seq, View => |number| number.0.describe();
    Span => |span| Value::Span(*span);
    Timestamp => |time| Value::Time(*time);
    Digest, PublicKey, Signature => |bytes| Value::Hex(bytes.0.to_vec());
    ClusterId => |id| id.0.describe();
    SigningDomain => |domain| domain.0.describe();
    Name => |name| Value::Bytes(name.as_str().into());
    Blob => |bytes| Value::Bytes(bytes.clone());
}

impl<T: Describe> Describe for [T] {
    fn describe(&self) -> Value {
        Value::List(self.iter().map(T::describe).collect())
    }
}

impl<T: Describe> Describe for List<T> {
    fn describe(&self) -> Value {
        self.0[..].describe()
    }
}

impl<T: Describe> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Value {
        Value::List(values.into_iter().map(|value| value.describe()).collect())
    }
}

/// An optional value, with the meaning of its absence.
pub fn or_else<T: Describe>(value: &Option<T>, meaning: &'static str) -> Value {
    value.as_ref().map_or(Value::Null(meaning), T::describe)
}

impl Fields {
    pub fn of<T: Describe>(values: impl IntoIterator<Item = (&'static str, T)>) -> Fields {
        Fields(values.into_iter().map(|(name, value)| (name, value.describe())).collect())
    }

    /// The fields for people, as in [`Report::to_text`].
    pub fn to_text(&self) -> String {
        self.lines().join("\n") + "\n"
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
        Report { kind, verdict: None, proven, not_proven }
    }

    /// Replaces the first line of the text.
    pub fn with_verdict(self, verdict: &'static str) -> Report {
        Report { verdict: Some(verdict), ..self }
    }

    /// Adds, as not proven, the name that a running cluster reports for the client of a receipt.
    pub fn with_reported_name(mut self, name: &Blob) -> Report {
        self.not_proven = self.not_proven.and(fields! { name_reported_by_cluster: name });
        self
    }

    /// Adds, as not proven, the replicas that presented an evidence record.
    pub fn with_holders(mut self, holders: &[ReplicaId], names: &[Name]) -> Report {
        self.not_proven =
            self.not_proven.and(fields! { held_by_replicas: holders, held_by: names });
        self
    }

    /// The report for people. It consists of printable ASCII and newlines, and truncates nothing.
    pub fn to_text(&self) -> String {
        let Report { kind, proven, not_proven, verdict } = self;
        let mut lines = vec![verdict.map_or_else(|| format!("The {kind} is valid."), Into::into)];
        for (title, fields) in [("Proven:", proven), ("NOT proven:", not_proven)] {
            lines.extend([String::new(), title.to_owned()]);
            lines.extend(indented(fields.lines()));
        }
        lines.join("\n") + "\n"
    }

    /// The report for a table: each name with the text of its value, which may have several lines.
    pub fn to_rows(&self) -> Vec<(String, String)> {
        let Report { kind: _, proven, not_proven, verdict: _ } = self;
        let mut rows = Vec::new();
        for (prefix, fields) in [("", proven), ("NOT proven: ", not_proven)] {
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

    /// The report for programs. Bytes appear as `NAME`, which is null unless they are UTF-8, and as
    /// `NAME_hex`. Times and durations appear as `NAME_us`, in microseconds.
    pub fn to_json(&self) -> Json {
        let Report { kind, proven, not_proven, verdict: _ } = self;
        json!({ "kind": kind, "proven": proven.to_json(), "not_proven": not_proven.to_json() })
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

    /// The fields for programs, as in [`Report::to_json`].
    pub fn to_json(&self) -> Json {
        let mut object = Map::new();
        for (name, value) in &self.0 {
            if let Value::Bytes(bytes) = value {
                object.insert(format!("{name}_hex"), hex(bytes).into());
            }
            let unit = if matches!(value, Value::Span(_) | Value::Time(_)) { "_us" } else { "" };
            object.insert(format!("{name}{unit}"), value.json());
        }
        Json::Object(object)
    }
}

impl Value {
    fn text(&self) -> Text {
        match self {
            Value::Null(words) | Value::Words(words) if words.contains('\n') => {
                Text::Block(words.lines().map(str::to_owned).collect())
            }
            Value::Null(words) | Value::Words(words) => Text::Inline((*words).to_owned()),
            Value::Flag(flag) => Text::Inline(if *flag { "yes" } else { "no" }.to_owned()),
            Value::Number(number) => Text::Inline(number.to_string()),
            Value::Lease(0) => Text::Inline("none".to_owned()),
            Value::Lease(lease) => Text::Inline(format!("{lease:x}")),
            Value::Span(span) => Text::Inline(format_seconds(*span)),
            Value::Time(time) => Text::Inline(format_utc(*time)),
            Value::Hex(bytes) => Text::Inline(hex(bytes)),
            Value::Bytes(bytes) => quote(bytes),
            Value::List(values) => list_text(values),
            Value::Fields(fields) if fields.0.is_empty() => Text::Inline("none".to_owned()),
            Value::Fields(fields) => Text::Block(fields.lines()),
        }
    }

    fn json(&self) -> Json {
        match self {
            Value::Null(_) => Json::Null,
            Value::Words(words) => words.replace('\n', " ").into(),
            Value::Flag(flag) => (*flag).into(),
            Value::Number(number)
            | Value::Lease(number)
            | Value::Span(Span(number))
            | Value::Time(Timestamp(number)) => (*number).into(),
            Value::Hex(bytes) => hex(bytes).into(),
            Value::Bytes(bytes) => std::str::from_utf8(bytes).ok().into(),
            Value::List(values) => values.iter().map(Value::json).collect(),
            Value::Fields(fields) => fields.to_json(),
        }
    }
}

fn list_text(values: &[Value]) -> Text {
    let (mut inline, mut lines) = (Vec::new(), Vec::new());
    for value in values {
        match value.text() {
            Text::Inline(text) => {
                lines.push(format!("- {text}"));
                inline.extend(matches!(value, Value::Number(_)).then_some(text));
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

/// Quotes bytes in ASCII, so that different bytes never look the same. Long ones continue on more lines.
fn quote(bytes: &[u8]) -> Text {
    let (mut lines, mut line) = (Vec::new(), String::new());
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

fn format_seconds(span: Span) -> String {
    let exact = format!("{}.{:06}", span.0 / 1_000_000, span.0 % 1_000_000);
    format!("{}s", exact.trim_end_matches('0').trim_end_matches('.'))
}

/// Formats a time as in RFC 3339. Unlike the system's time types, it accepts every timestamp.
fn format_utc(time: Timestamp) -> String {
    let (seconds, micros) = (time.0 / 1_000_000, time.0 % 1_000_000);
    let is_leap = |year: u64| year.is_multiple_of(if year.is_multiple_of(100) { 400 } else { 4 });
    let (mut year, mut month, mut day) = (1970, 1, seconds / 86_400);
    loop {
        let days = match month {
            2 => 28 + u64::from(is_leap(year)),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if day < days {
            break;
        }
        (year, month, day) = (year + month / 12, month % 12 + 1, day - days);
    }
    let (day, hour, minute, second) =
        (day + 1, seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60);
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{micros:06}Z")
}
