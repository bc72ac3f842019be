//! Results as dictionaries, with the fields of the classes in `_results.py`.

use pyo3::prelude::*;
use quorate_client::internal::{Requested, Writers};
use quorate_client::{ChangeRequest, Edit, Event, Item};
use quorate_core::types::ClientId;
use quorate_kv::{HistoryLine, KvOutcome};

#[derive(Clone, IntoPyObject)]
pub(crate) struct PlainItem {
    key: Vec<u8>,
    value: Vec<u8>,
    created: u64,
    modified: u64,
    version: u64,
    lease: Option<u64>,
    writer: String,
    party: Option<String>,
}

impl From<Item> for PlainItem {
    fn from(item: Item) -> PlainItem {
        let Item { key, value, created, modified, version, lease, writer, party, .. } = item;
        let key = key.to_vec();
        let value = value.to_vec();
        PlainItem { key, value, created, modified, version, lease, writer, party }
    }
}

#[derive(Clone, IntoPyObject)]
pub(crate) enum PlainLine {
    Change {
        revision: u64,
        time: Option<u64>,
        writer: Option<String>,
        party: Option<String>,
        cause: &'static str,
        consent: Vec<String>,
        is_deleted: bool,
        value: Option<Vec<u8>>,
        sha256: Option<String>,
        size: Option<u64>,
        is_restored: bool,
    },
    Gap {
        first_revision: u64,
        last_revision: u64,
    },
}

impl From<&HistoryLine> for PlainLine {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn from(line: &HistoryLine) -> PlainLine {
        let change = match line {
            HistoryLine::Change(change) => change,
            HistoryLine::Gap { first, last } => {
                return PlainLine::Gap { first_revision: *first, last_revision: *last };
            }
            _ => quorate_core::unknown_variant(),
        };
        let author = change.author.as_ref();
        let value = change.value.as_ref();
        PlainLine::Change {
            revision: change.revision,
            time: change.time.map(|time| time.0),
            writer: author.map(|author| author.name.to_string()),
            party: author.and_then(|author| author.party.as_ref()).map(ToString::to_string),
            cause: change.cause.name(),
            consent: change.cause.parties().iter().map(ToString::to_string).collect(),
            is_deleted: value.is_none(),
            value: value.and_then(|value| value.bytes.as_ref()).map(|bytes| bytes.to_vec()),
            sha256: value.map(|value| value.digest.to_string()),
            size: value.map(|value| value.size),
            is_restored: change.is_restored,
        }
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
    Event {
        key: Vec<u8>,
        item: Option<PlainItem>,
        revision: u64,
        writer: Option<String>,
        party: Option<String>,
    },
    History {
        present: Option<u64>,
        lines: Vec<PlainLine>,
        next: Option<u64>,
        is_cluster_restored: bool,
    },
    Request {
        number: u64,
        status: String,
        proposer: String,
        consents: Vec<String>,
        withdrawn: Vec<String>,
        executed_at: Option<u64>,
        edits: Vec<PlainEdit>,
    },
}

impl Outcome {
    pub(crate) fn of_request(request: ChangeRequest) -> Outcome {
        let convert = |Edit { key, value, replaces, .. }| PlainEdit {
            key: key.to_vec(),
            value: value.map(|value| value.to_vec()),
            replaces,
        };
        Outcome::Request {
            number: request.number,
            status: format!("{:?}", request.status).to_lowercase(),
            proposer: request.proposer,
            consents: request.consents,
            withdrawn: request.withdrawn,
            executed_at: request.executed_at,
            edits: request.edits.into_iter().map(convert).collect(),
        }
    }

    pub(crate) fn of_item(item: Option<Item>) -> Outcome {
        Outcome::Item(item.map(PlainItem::from))
    }

    pub(crate) fn of_event(event: Event) -> Outcome {
        let Event { key, item, revision, writer, party, .. } = event;
        Outcome::Event {
            key: key.to_vec(),
            item: item.map(PlainItem::from),
            revision,
            writer,
            party,
        }
    }

    /// `writers` must know the clients that [`writers_in`] finds.
    pub(crate) fn new(outcome: KvOutcome, writers: &Writers) -> Outcome {
        match outcome {
            KvOutcome::Range { items, .. } => {
                Outcome::of_item(items.into_iter().next().map(|item| Item::new(item, writers)))
            }
            KvOutcome::Deleted { count, .. } => Outcome::Count(count),
            // Our transactions have one block.
            KvOutcome::Txn(blocks) => Outcome::Txn {
                succeeded: blocks.iter().all(|block| block.has_matched),
                results: blocks
                    .into_iter()
                    .flat_map(|block| block.outcomes)
                    .map(|outcome| Outcome::new(outcome, writers))
                    .collect(),
            },
            KvOutcome::Request(request, edits) => {
                Outcome::of_request(ChangeRequest::new(Requested {
                    request: *request,
                    edits: edits.0,
                }))
            }
            KvOutcome::History(page) => Outcome::History {
                present: page.present,
                lines: page.lines.iter().map(PlainLine::from).collect(),
                next: page.next,
                is_cluster_restored: page.is_cluster_restored,
            },
            _ => Outcome::Item(None),
        }
    }
}

/// The clients that wrote the items of an outcome.
pub(crate) fn writers_in(outcome: &KvOutcome) -> Vec<ClientId> {
    match outcome {
        KvOutcome::Range { items, .. } => items.iter().map(|item| item.writer).collect(),
        KvOutcome::Txn(blocks) => {
            blocks.iter().flat_map(|block| &block.outcomes).flat_map(writers_in).collect()
        }
        _ => Vec::new(),
    }
}
