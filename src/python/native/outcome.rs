//! Results as dictionaries, with the fields of the classes in `_results.py`.

use pyo3::prelude::*;
use quorate_client::{ChangeRequest, Edit, Event, Item, KvOutcome, LeaseId, RequestStatus};

#[derive(Clone, IntoPyObject)]
pub(crate) struct PlainItem {
    key: Vec<u8>,
    value: Vec<u8>,
    created: u64,
    modified: u64,
    version: u64,
    lease: Option<u64>,
}

impl From<Item> for PlainItem {
    fn from(Item { key, value, created, modified, version, lease, .. }: Item) -> PlainItem {
        let lease = (lease != LeaseId::NONE).then_some(lease.0);
        PlainItem { key: key.to_vec(), value: value.to_vec(), created, modified, version, lease }
    }
}

#[derive(Clone, IntoPyObject)]
pub(crate) struct PlainEdit {
    key: Vec<u8>,
    value: Option<Vec<u8>>,
    replaces: Option<u64>,
}

#[derive(Clone, IntoPyObject)]
pub(crate) enum Outcome {
    /// Also for a put, which finds nothing.
    Item(Option<PlainItem>),
    Count(u64),
    Txn {
        succeeded: bool,
        results: Vec<Outcome>,
    },
    Called {
        output: Vec<u8>,
        code: String,
        time: u64,
    },
    Event {
        key: Vec<u8>,
        item: Option<PlainItem>,
        revision: u64,
    },
    Request {
        number: u64,
        status: &'static str,
        proposer: String,
        consents: Vec<String>,
        withdrawn: Vec<String>,
        executed_at: Option<u64>,
        edits: Vec<PlainEdit>,
    },
}

impl Outcome {
    pub(crate) fn of_request(request: ChangeRequest, edits: Vec<Edit>) -> Outcome {
        let convert = |Edit { key, value, replaces }| PlainEdit {
            key: key.to_vec(),
            value: value.map(|value| value.to_vec()),
            replaces,
        };
        Outcome::Request {
            number: request.number,
            status: request.status.name(),
            proposer: request.proposer.to_string(),
            consents: request.consents.iter().map(|consent| consent.party.to_string()).collect(),
            withdrawn: request.withdrawn.iter().map(ToString::to_string).collect(),
            executed_at: match request.status {
                RequestStatus::Executed(revision) => Some(revision),
                _ => None,
            },
            edits: edits.into_iter().map(convert).collect(),
        }
    }
}

impl From<Option<Item>> for Outcome {
    fn from(item: Option<Item>) -> Outcome {
        Outcome::Item(item.map(Into::into))
    }
}

impl From<Event> for Outcome {
    fn from(Event { key, item, revision, .. }: Event) -> Outcome {
        Outcome::Event { key: key.to_vec(), item: item.map(Into::into), revision }
    }
}

impl From<KvOutcome> for Outcome {
    fn from(outcome: KvOutcome) -> Outcome {
        match outcome {
            KvOutcome::Range { items, .. } => items.into_iter().next().into(),
            KvOutcome::Deleted { count, .. } => Outcome::Count(count),
            // Our transactions have one block.
            KvOutcome::Txn(blocks) => Outcome::Txn {
                succeeded: blocks.iter().all(|block| block.has_matched),
                results: blocks
                    .into_iter()
                    .flat_map(|block| block.outcomes)
                    .map(Into::into)
                    .collect(),
            },
            KvOutcome::Called { code, output, time } => {
                Outcome::Called { output: output.to_vec(), code: code.to_string(), time: time.0 }
            }
            KvOutcome::Request(request, edits) => Outcome::of_request(*request, edits.0),
            _ => Outcome::Item(None),
        }
    }
}
