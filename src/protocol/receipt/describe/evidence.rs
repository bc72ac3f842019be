//! Describes the two messages of an evidence record.

use crate::report::{Describe, FieldValue, Fields, fields, or_else};
use quorate_core::types::Digest;
use quorate_core::wire;
use quorate_message::{
    Body, Checkpoint, CheckpointCertificate, Commit, Evidence, NewView, PrePrepare, Prepare,
    PreparedCertificate, Signed, ViewChange,
};

pub(crate) fn describe(evidence: &Evidence) -> [Fields; 2] {
    match evidence {
        Evidence::PrePrepare(first, second) => both(first, second, pre_prepare),
        Evidence::Prepare(first, second) => {
            both(first, second, |Prepare { view, seq, digest, by }| {
                fields! { type: "prepare", replica: by, view, sequence_number: seq, batch: digest }
            })
        }
        Evidence::Commit(first, second) => {
            both(first, second, |Commit { view, seq, digest, by }| {
                fields! { type: "commit", replica: by, view, sequence_number: seq, batch: digest }
            })
        }
        Evidence::Checkpoint(first, second) => {
            both(first, second, |Checkpoint { seq, digest, by }| {
                fields! { type: "checkpoint", replica: by, sequence_number: seq, state: digest }
            })
        }
        Evidence::ViewChange(first, second) => both(first, second, view_change),
        Evidence::NewView(first, second) => both(first, second, new_view),
    }
}

fn both<T: Body>(first: &Signed<T>, second: &Signed<T>, show: fn(&T) -> Fields) -> [Fields; 2] {
    [first, second].map(|Signed { body, signature }| show(body).and(fields! { signature }))
}

fn pre_prepare(PrePrepare { view, seq, digest, by }: &PrePrepare) -> Fields {
    fields! { type: "pre-prepare", replica: by, view, sequence_number: seq, batch: digest }
}

fn view_change(message: &ViewChange) -> Fields {
    let ViewChange { view, by, stable, prepared } = message;
    fields! {
        type: "view-change",
        replica: by,
        view,
        claimed_checkpoint: or_else(stable, "the start of the epoch"),
        claimed_prepared: prepared,
        message_digest: digest_of(message),
    }
}

fn new_view(message: &NewView) -> Fields {
    let NewView { view, by, view_changes, pre_prepares } = message;
    fields! {
        type: "new-view",
        replica: by,
        view,
        claimed_view_changes: FieldValue::from_iter(view_changes.iter().map(|one| view_change(&one.body))),
        claimed_pre_prepares: FieldValue::from_iter(pre_prepares.iter().map(|one| pre_prepare(&one.body))),
        message_digest: digest_of(message),
    }
}

/// Tells apart messages that differ only in the signatures inside them, which are not shown.
fn digest_of(message: &impl Body) -> Digest {
    Digest::of(&wire::encode(message))
}

impl Describe for CheckpointCertificate {
    fn describe(&self) -> FieldValue {
        FieldValue::Fields(fields! { sequence_number: self.seq(), state: self.digest() })
    }
}

impl Describe for PreparedCertificate {
    fn describe(&self) -> FieldValue {
        FieldValue::Fields(pre_prepare(&self.proposal().body))
    }
}
