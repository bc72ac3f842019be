//! The operations of a ledger as short lines: those of a key's history, after a sequence number.
//!
//! Each changed key has a line. The operation itself has one unless those say what it was.

use crate::store_output::changes::{change_header, change_line, other_line, value_text};
use quorate_core::hex::hex;
use quorate_core::quote;
use quorate_core::types::{ClientId, Digest, Seq};
use quorate_core::wire::Blob;
use quorate_kv::{
    ChangeAuthor, ChangeCause, Event, KvOperation, KvOutcome, KvResult, LeaseId,
    MAX_SHOWN_VALUE_BYTES, RecordedChange, RecordedValue, events_of,
};
use quorate_ledger::ExecutedOperation;
use quorate_message::{Approvers, ChangeRecord};
use quorate_receipt::{Encoding, FieldValue, Fields};
use quorate_state::{KeyRange, RawService, State, StepCause};
use std::collections::BTreeMap;

/// The fields of an operation or a result that its line shows. JSON has all of them.
const SHOWN_FIELDS: &[&str] = &[
    "before_revision",
    "branch",
    "bytes",
    "code",
    "first_key",
    "from",
    "input",
    "key",
    "key_count",
    "lease",
    "message",
    "output",
    "owner_name",
    "prefix",
    "proposal",
    "reason",
    "request",
    "status",
    "timer",
    "until_excluding",
    "value",
];

/// The titles of the columns.
pub fn ledger_header() -> String {
    after_seq("SEQ", &change_header("KEY AND VALUE, OR OPERATION"))
}

fn after_seq(seq: &str, line: &str) -> String {
    format!("{seq:<7}  {line}")
}

/// The names and parties of the ledger's clients, which never change.
#[derive(Default)]
pub(super) struct Authors {
    by_client: BTreeMap<ClientId, ChangeAuthor>,
    last_change: Option<Seq>,
}

impl Authors {
    pub(super) fn learn(&mut self, state: &State) {
        let last_change = Some(state.last_client_change());
        if self.last_change == last_change {
            return;
        }
        self.last_change = last_change;
        self.by_client.extend(state.clients_since(None).filter_map(|(client, record)| {
            let name = str::from_utf8(&record.name).ok()?.parse().ok()?;
            Some((client, ChangeAuthor { client, name, party: record.owner.party().cloned() }))
        }));
    }
}

/// One operation, with what its lines need.
pub(super) struct OperationLines<'a> {
    pub(super) executed: &'a ExecutedOperation,
    pub(super) encoding: Encoding,
    pub(super) service: &'a dyn RawService,
    /// The keys whose changes are shown; none for all.
    pub(super) keys: Option<&'a KeyRange>,
    pub(super) authors: &'a Authors,
    /// The clients that it has revoked with their owner.
    pub(super) revoked: &'a [Blob],
    pub(super) is_confirmed: bool,
}

impl OperationLines<'_> {
    pub(super) fn text(&self) -> String {
        let of_keys = match self.encoding {
            Encoding::Store => self.of_store_keys(),
            Encoding::Bytes => self.of_raw_keys(),
        };
        let needs_own_line = of_keys.is_empty() || self.encoding == Encoding::Bytes;
        let own = match &self.executed.change {
            Some(record) => self.of_governance(record),
            None if needs_own_line => vec![self.of_operation()],
            None => Vec::new(),
        };
        let mark = if self.is_confirmed { "" } else { "*" };
        let seq = format!("{}{mark}", self.executed.seq.0);
        own.iter().chain(&of_keys).map(|line| after_seq(&seq, line)).collect()
    }

    fn is_shown(&self, key: &[u8]) -> bool {
        self.keys.is_none_or(|keys| keys.contains(key))
    }

    fn sender(&self) -> Option<&ChangeAuthor> {
        let StepCause::Request { client, .. } = &self.executed.cause else { return None };
        self.authors.by_client.get(client)
    }

    fn of_store_keys(&self) -> Vec<String> {
        let changes = changes_by(self.executed, self.authors);
        let lines =
            changes.filter(|(event, _)| self.is_shown(&event.key)).map(|(event, change)| {
                let line = change_line(&change, Some(&event.key));
                // We show the lease here, because the line for the key's deletion will not name the
                // client that attached the key.
                match event.item.as_ref().map(|item| item.lease) {
                    None | Some(LeaseId::NONE) => line,
                    Some(lease) => format!("{}  (lease {lease})\n", line.trim_end()),
                }
            });
        lines.collect()
    }

    /// Another service has no revisions and no consent.
    fn of_raw_keys(&self) -> Vec<String> {
        let writes = self.executed.writes.iter().filter(|write| self.is_shown(&write.key));
        let lines = writes.map(|write| {
            let value = write.value.as_ref().map_or("(deleted)".to_owned(), bytes_text);
            let what = format!("{}  {value}", quote::cell(&write.key));
            other_line(self.executed.time, self.sender(), &[], &what)
        });
        lines.collect()
    }

    fn of_governance(&self, record: &ChangeRecord) -> Vec<String> {
        let approvers = match &record.by {
            Approvers::Admins(_, names) => &names[..],
            Approvers::Client(_) => &[],
        };
        let changes = record
            .changes
            .iter()
            .map(|change| format!("governance: {}", quote::cell(change.to_string().as_bytes())));
        let revoked = self.revoked.iter().map(|name| {
            format!("governance: the client {} was revoked in this batch", quote::cell(name))
        });
        let line = |what: String| other_line(self.executed.time, self.sender(), approvers, &what);
        changes.chain(revoked).map(line).collect()
    }

    fn of_operation(&self) -> String {
        let described = self.encoding.describe_operation(self.executed, self.keys, self.service);
        let part = |wanted| described.0.iter().find(|(name, _)| *name == wanted);
        let what = match (part("operation"), part("result")) {
            (Some((_, operation)), Some((_, result))) => {
                format!("{} -> {}", summarize(operation), summarize(result))
            }
            _ => summarize_fields(&described),
        };
        other_line(self.executed.time, self.sender(), &[], &what)
    }
}

/// The changes of the store's keys by an operation, each also as a line of its key's history.
pub(super) fn changes_by(
    executed: &ExecutedOperation,
    authors: &Authors,
) -> impl Iterator<Item = (Event, RecordedChange)> {
    let cause = cause_of(executed);
    events_of(&executed.cause, &executed.writes).into_iter().map(move |event| {
        let change = RecordedChange {
            revision: event.revision,
            time: Some(executed.time),
            author: event.writer.and_then(|id| authors.by_client.get(&id).cloned()),
            cause: cause.clone(),
            value: event.item.as_ref().map(|item| recorded(&item.value)),
            is_restored: false,
        };
        (event, change)
    })
}

/// How the store's keys came to change. Unlike the store, a ledger knows that in every version.
fn cause_of(executed: &ExecutedOperation) -> ChangeCause {
    let StepCause::Request { operation, result, .. } = &executed.cause else {
        return ChangeCause::Expiry;
    };
    if executed.change.is_some() {
        return ChangeCause::Amendment;
    }
    match KvOperation::from_bytes(operation) {
        Ok(KvOperation::Lease(_)) => ChangeCause::Revocation,
        Ok(KvOperation::Consent(_)) => match KvResult::from_bytes(result) {
            Ok(KvResult::Done { outcome: KvOutcome::Request(request, _), .. }) => {
                ChangeCause::Consent(request.approvers().into())
            }
            // The replicas drop a result that exceeds `result_bytes`.
            _ => ChangeCause::Unknown,
        },
        _ => ChangeCause::Alone,
    }
}

pub(super) fn recorded(value: &Blob) -> RecordedValue {
    RecordedValue {
        digest: Digest::of(value),
        size: value.len() as u64,
        bytes: (value.len() <= MAX_SHOWN_VALUE_BYTES).then(|| value.clone()),
    }
}

fn bytes_text(bytes: &Blob) -> String {
    value_text(&recorded(bytes))
}

/// A part of a description on one line, as in `refused, reason: key is write-once, key: "a"`.
pub(super) fn summarize(value: &FieldValue) -> String {
    match value {
        FieldValue::Null(words) | FieldValue::Words(words) => words.replace('\n', " "),
        FieldValue::Flag(flag) => flag.to_string(),
        FieldValue::Number(number) => number.to_string(),
        FieldValue::Lease(lease) => lease.to_string(),
        FieldValue::Span(span) => span.to_string(),
        FieldValue::Time(time) => time.to_string(),
        FieldValue::Hex(bytes) => hex(bytes),
        FieldValue::Bytes(bytes) => bytes_text(bytes),
        FieldValue::List(values) => format!("{} entries", values.len()),
        FieldValue::Fields(fields) => summarize_fields(fields),
    }
}

fn summarize_fields(fields: &Fields) -> String {
    let parts = fields.0.iter().filter_map(|(name, value)| match *name {
        "kind" | "type" | "range" => Some(summarize(value)),
        "executed_blocks" => {
            let FieldValue::List(blocks) = value else { return None };
            blocks.first().map(summarize)
        }
        _ if !SHOWN_FIELDS.contains(name) || *value == FieldValue::Lease(LeaseId::NONE) => None,
        _ => Some(format!("{}: {}", name.replace('_', " "), summarize(value))),
    });
    Vec::from_iter(parts).join(", ")
}
