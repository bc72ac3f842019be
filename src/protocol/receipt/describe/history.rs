//! Describes a page of a key's history.

use crate::report::{Describe, FieldValue, Fields, fields, or_else};
use quorate_kv::{
    ChangeAuthor, HistoryLine, HistoryPage, HistoryQuery, RecordedChange, RecordedValue,
};

pub(crate) fn describe_page(query: &HistoryQuery, page: &HistoryPage) -> Fields {
    let HistoryPage { present, lines, next, is_cluster_restored } = page;
    fields! {
        type: "history",
        present_revision: or_else(present, "none, the key is absent"),
        is_complete: page.is_complete(query),
        is_cluster_restored,
        lines,
        omitted_through_revision: or_else(next, "none, this is the last page"),
    }
}

impl Describe for HistoryLine {
    fn describe(&self) -> FieldValue {
        FieldValue::Fields(match self {
            HistoryLine::Change(change) => describe_change(change),
            HistoryLine::Gap { first, last } => {
                fields! { type: "gap", first_revision: first, last_revision: last }
            }
        })
    }
}

fn describe_change(change: &RecordedChange) -> Fields {
    let RecordedChange { revision, time, author, cause, value, is_restored } = change;
    let mut described = fields! {
        type: if value.is_some() { "put" } else { "delete" },
        revision,
        agreed_time: or_else(time, "unknown"),
    };
    if let Some(ChangeAuthor { client, name, party }) = author {
        described =
            described.and(fields! { client, client_name: name, party: or_else(party, "none") });
    }
    described = described
        .and(fields! { cause: cause.name() })
        .and_if(!cause.parties().is_empty(), fields! { consent: cause.parties() });
    if let Some(RecordedValue { digest, size, bytes }) = value {
        described =
            described.and(fields! { value: or_else(bytes, "not shown"), sha256: digest, size });
    }
    described.and(fields! { is_restored })
}
