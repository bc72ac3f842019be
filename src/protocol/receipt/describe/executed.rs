//! Describes the executed operations of a ledger.

use super::commands::{self, describe_change};
use super::operations::{self, undecoded};
use crate::report::{Describe, FieldValue, Fields, fields, or_else};
use quorate_core::wire::Blob;
use quorate_kv::{self as kv, LeaseId};
use quorate_message::ExecutedOperation;
use quorate_state::{KeyRange, KeyWrite, RawService, RawSnapshot, StepCause};

/// How the operations and the data of a service are shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encoding {
    /// As those of the key-value store.
    Store,
    /// As bytes. Another service's bytes may happen to be valid for the store.
    Bytes,
}

impl Encoding {
    /// Whether an operation changed one of these keys.
    pub fn changes(self, operation: &ExecutedOperation, keys: &KeyRange) -> bool {
        operation.writes.iter().any(|write| match self {
            Encoding::Store => kv::key_of(write).is_some_and(|key| keys.contains(key)),
            Encoding::Bytes => keys.contains(&write.key),
        })
    }

    /// Describes an operation, with its changes of these keys, or of all.
    pub fn describe_operation(
        self,
        executed: &ExecutedOperation,
        keys: Option<&KeyRange>,
        service: &dyn RawService,
    ) -> Fields {
        let ExecutedOperation { seq, index, time, cause, writes: _, change } = executed;
        let (kind, cause) = self.describe_cause(cause, service);
        let (changed_keys, other_changed_keys) = self.describe_writes(executed, keys);
        let change = change.as_ref().map(|change| fields! { change: describe_change(change) });
        fields! { kind, sequence_number: seq, index, agreed_time: time }
            .and(cause)
            .and(change.unwrap_or(fields! {}))
            .and(fields! { changed_keys })
            .and_if(other_changed_keys > 0, fields! { other_changed_keys })
    }

    /// Describes one key of a state.
    pub fn describe_key(self, key: &[u8], data: &RawSnapshot<'_>) -> FieldValue {
        let found = match self {
            Encoding::Store => kv::item_of(key, data).map(|item| item.describe()),
            Encoding::Bytes => data.get(key).map(|value| {
                fields! { key: Blob::from(key), value: Blob::from(&*value.read()) }.describe()
            }),
        };
        or_else(&found, "it does not exist")
    }

    fn describe_cause(self, cause: &StepCause, service: &dyn RawService) -> (&'static str, Fields) {
        match cause {
            StepCause::Request { client, name, key, session, number, operation, result } => {
                let (operation, result) =
                    commands::describe(operation, result).unwrap_or_else(|| match self {
                        Encoding::Store => operations::describe(operation, result),
                        Encoding::Bytes => match service.describe(operation, result) {
                            Some((call, outcome)) => (
                                fields! { call: Blob::from(call.as_str()) },
                                fields! { outcome: Blob::from(outcome.as_str()), bytes: result },
                            ),
                            None => (undecoded(operation), undecoded(result)),
                        },
                    });
                let request = fields! {
                    client,
                    client_name: name,
                    signing_key: key,
                    session: Blob::from(session.to_string().as_str()),
                    request_number: number,
                    operation,
                    result,
                };
                ("request", request)
            }
            StepCause::Expiry { timer, owner, owner_name } => {
                let (kind, id) = match self {
                    Encoding::Store => {
                        ("lease expiry", fields! { lease: FieldValue::Lease(LeaseId(*timer)) })
                    }
                    Encoding::Bytes => ("timer expiry", fields! { timer }),
                };
                (kind, id.and(fields! { owner, owner_name }))
            }
        }
    }

    /// The changes of these keys, and the number of all others.
    fn describe_writes(
        self,
        executed: &ExecutedOperation,
        keys: Option<&KeyRange>,
    ) -> (FieldValue, u64) {
        let ExecutedOperation { cause, writes, .. } = executed;
        let is_shown = |key: &[u8]| keys.is_none_or(|keys| keys.contains(key));
        let (shown, all): (Vec<FieldValue>, usize) = match self {
            Encoding::Store => {
                let events = kv::events_of(cause, writes);
                let shown = events.iter().filter(|event| is_shown(&event.key));
                (shown.map(Describe::describe).collect(), events.len())
            }
            Encoding::Bytes => {
                let shown = writes.iter().filter(|write| is_shown(&write.key));
                (shown.map(Describe::describe).collect(), writes.len())
            }
        };
        let others = (all - shown.len()) as u64;
        (FieldValue::List(shown), others)
    }
}

impl Describe for KeyWrite {
    fn describe(&self) -> FieldValue {
        let KeyWrite { key, previous, value, .. } = self;
        FieldValue::Fields(fields! {
            key,
            // In JSON, a value that is not UTF-8 is null, too.
            is_created: previous.is_none() && value.is_some(),
            is_deleted: value.is_none(),
            value: or_else(value, "deleted"),
            previous: or_else(previous, "the key did not exist"),
        })
    }
}
