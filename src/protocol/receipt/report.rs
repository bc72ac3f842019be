//! A tree of named values, and its two renderings.
//!
//! Words come only from `&'static str`. Bytes from a file can only be a [`FieldValue::Bytes`], which
//! is always quoted and escaped, so a key, a value or a name cannot pose as output.

use quorate_core::crypto::{ClusterId, PublicKey, Signature, SigningDomain};
use quorate_core::hex::hex;
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_core::types::{
    ClientId, Digest, Epoch, ReplicaId, RequestNumber, Seq, Span, Timestamp, View,
};
use quorate_core::wire::{Blob, List};
use quorate_kv::LeaseId;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use std::fmt;

/// What a file proves, and what a reader must not conclude from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Report {
    /// The kind of file.
    kind: &'static str,
    /// One sentence.
    verdict: String,
    proven: Fields,
    not_proven: Fields,
    /// Whether the text has `proven` only on request.
    #[serde(skip)]
    is_brief: bool,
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

/// A part of a report.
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

const RESTORED_CLUSTER: &str = "According to a restored cluster, whose first state only its \
    founders vouch for,";

const RESTORE: &str = "Any value, consent or client may come from the restored state, even if\n\
    nothing marks it, and the old cluster's last changes may be lost. Ask\n\
    the parties whether each has rebuilt that state itself, or check the\n\
    old cluster's ledger.";

const ENDED_EPOCH: &str = "The replicas have since replaced the keys that signed this, which is\n\
    normal. But somebody who has collected enough old keys could have\n\
    forged it. To rule that out, ask for a new file.";

const REPLACED: &str = "A restored cluster has replaced this one, and has kept each operation\n\
    that you were shown. For anything later, ask the restored cluster.";

const LATER_EPOCHS: &str = "An outdated cluster file would accept a forgery with old keys.";

impl Report {
    pub fn new(kind: &'static str, proven: Fields, not_proven: Fields) -> Report {
        Report {
            kind,
            verdict: format!("The {kind} is valid."),
            proven,
            not_proven,
            is_brief: false,
        }
    }

    /// Says more than that the file is valid.
    pub fn with_verdict(self, verdict: impl Into<String>) -> Report {
        Report { verdict: verdict.into(), ..self }
    }

    /// Makes the report the answer to a question, with further facts and caveats.
    pub fn answering(self, verdict: String, proven: Fields, not_proven: Fields) -> Report {
        Report {
            verdict,
            proven: proven.and(self.proven),
            not_proven: not_proven.and(self.not_proven),
            ..self
        }
    }

    /// Leaves the details out of the text, unless that is formatted with `{:#}`.
    pub fn brief(self) -> Report {
        Report { is_brief: true, ..self }
    }

    /// Adds a caveat if a restored cluster has replaced the one that signed.
    pub fn replaced_by_restore(self, is_replaced: bool) -> Report {
        Report {
            not_proven: self.not_proven.and_if(is_replaced, fields! { successor: REPLACED }),
            ..self
        }
    }

    /// Adds what the signatures of a quorum leave open: that its epoch may have ended (EP-9), and
    /// that a restored cluster only repeats what its founders have put into it (HI-5).
    pub fn signed_by_quorum(self, epoch_end: Option<Seq>, is_cluster_restored: bool) -> Report {
        let Report { kind, mut verdict, mut proven, mut not_proven, is_brief } = self;
        if is_cluster_restored {
            verdict[..1].make_ascii_lowercase();
            verdict = format!("{RESTORED_CLUSTER} {verdict}");
            not_proven = fields! { restore: RESTORE }.and(not_proven);
        }
        proven = proven.and(fields! { is_cluster_restored });
        if let Some(end) = epoch_end {
            proven = proven.and(fields! { epoch_ended_at_sequence_number: end });
            not_proven = not_proven.and(fields! { time_of_signing: ENDED_EPOCH });
        } else {
            // The cluster id does not cover the epoch proofs, so anyone can remove them from a
            // cluster file.
            not_proven = not_proven.and(fields! { later_epochs: LATER_EPOCHS });
        }
        Report { kind, verdict, proven, not_proven, is_brief }
    }

    /// The first line of the text, and `verdict` in JSON.
    pub fn verdict(&self) -> &str {
        &self.verdict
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
        for (prefix, fields) in [("unproven: ", &self.not_proven), ("", &self.proven)] {
            rows.extend(fields.0.iter().map(|(name, value)| {
                let separator = if matches!(value, FieldValue::Words(_)) { " " } else { "\n" };
                let text = match value.text() {
                    Text::Inline(text) => text,
                    Text::Block(lines) => lines.join(separator),
                };
                (format!("{prefix}{}", name.replace('_', " ")), text)
            }));
        }
        rows
    }
}

/// The report for people. It consists of printable ASCII and newlines, and its details truncate nothing.
impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = vec![self.verdict.clone()];
        let details = (out.alternate() || !self.is_brief).then_some(("Proven:", &self.proven));
        for (title, fields) in [("Still unproven:", &self.not_proven)].into_iter().chain(details) {
            lines.extend([String::new(), title.to_owned()]);
            lines.extend(indented(fields.lines()));
        }
        writeln!(out, "{}", lines.join("\n"))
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
        "attested_by_the_replicas" => "signed_by",
        "changed_by_client" | "written_by_client" => "writer_id",
        "create_revision" => "created",
        "executed_as_client" => "client",
        "mod_revision" => "modified",
        "ids_of_these_replicas" => "signed_by_replicas",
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
            FieldValue::Bytes(bytes) => match <[String; 1]>::try_from(quote::lines(bytes)) {
                Ok([only]) => Text::Inline(only),
                Err(lines) => Text::Block(lines),
            },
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
