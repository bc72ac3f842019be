//! One verified record: its ID, its description and its JSON form.

use quorate_core::crypto::Ed25519;
use quorate_core::hex::{hex, unhex};
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire;
use quorate_message::{Evidence, SavedEvidence, Verifier};
use quorate_receipt::{ProvedConflict, VerifyError, verify_evidence_record};
use serde::Serialize;
use std::collections::BTreeSet;

/// A verified record and the replicas that hold it.
pub struct HeldEvidence {
    /// What a third party needs to verify the conflict.
    pub saved: SavedEvidence,
    pub conflict: ProvedConflict,
    pub holders: BTreeSet<ReplicaId>,
}

/// Why a record that a replica presents proves nothing.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error("the record is not hexadecimal")]
    NotHex,
    #[error(transparent)]
    Invalid(#[from] VerifyError),
}

/// A record without its signed messages, which can be large.
#[derive(Serialize)]
pub struct RecordSummary {
    id: String,
    replica: ReplicaId,
    name: String,
    epoch: u64,
    description: String,
    held_by_replicas: BTreeSet<ReplicaId>,
}

#[derive(Serialize)]
pub(super) struct RecordJson {
    #[serde(flatten)]
    summary: RecordSummary,
    record: String,
}

impl HeldEvidence {
    /// Decodes and verifies a record in hexadecimal. It has no holders yet.
    pub(super) fn verify(
        hex: &str,
        verifier: &Verifier<Ed25519>,
    ) -> Result<HeldEvidence, RecordError> {
        let bytes = unhex(hex).ok_or(RecordError::NotHex)?;
        let saved = wire::decode(&bytes, wire::MAX_BYTES).map_err(VerifyError::from)?;
        let conflict = verify_evidence_record(verifier, &saved)?;
        Ok(HeldEvidence { saved, conflict, holders: BTreeSet::new() })
    }

    /// The ID does not depend on the order of the two messages.
    pub fn id(&self) -> String {
        let (first, second) = match &*self.conflict.evidence {
            Evidence::PrePrepare(first, second) => (first.signature.0, second.signature.0),
            Evidence::Prepare(first, second) => (first.signature.0, second.signature.0),
            Evidence::Commit(first, second) => (first.signature.0, second.signature.0),
            Evidence::Checkpoint(first, second) => (first.signature.0, second.signature.0),
            Evidence::ViewChange(first, second) => (first.signature.0, second.signature.0),
            Evidence::NewView(first, second) => (first.signature.0, second.signature.0),
        };
        Digest::of_parts(&[&first.min(second), &first.max(second)]).short()
    }

    pub fn summary(&self) -> RecordSummary {
        RecordSummary {
            id: self.id(),
            replica: self.conflict.evidence.accused(),
            name: self.conflict.name.to_string(),
            epoch: self.conflict.epoch.0,
            description: describe(&self.conflict),
            held_by_replicas: self.holders.clone(),
        }
    }

    pub(super) fn to_json(&self) -> RecordJson {
        RecordJson { summary: self.summary(), record: hex(&wire::encode(&self.saved)) }
    }
}

/// Describes the conflicting messages in one line.
pub fn describe(conflict: &ProvedConflict) -> String {
    let replica = accused_label(conflict);
    let epoch = conflict.epoch.0;
    let what = match &*conflict.evidence {
        Evidence::PrePrepare(first, second) => {
            let seq = first.body.seq;
            let view = first.body.view;
            let digests = both(first.body.digest, second.body.digest);
            format!("pre-prepares for sequence number {seq} in view {view}: {digests}")
        }
        Evidence::Prepare(first, second) => {
            let seq = first.body.seq;
            let view = first.body.view;
            let digests = both(first.body.digest, second.body.digest);
            format!("prepares for sequence number {seq} in view {view}: {digests}")
        }
        Evidence::Commit(first, second) => {
            let seq = first.body.seq;
            let view = first.body.view;
            let digests = both(first.body.digest, second.body.digest);
            format!("commits for sequence number {seq} in view {view}: {digests}")
        }
        Evidence::Checkpoint(first, second) => {
            let digests = both(first.body.digest, second.body.digest);
            format!("digests of checkpoint {}: {digests}", first.body.seq)
        }
        Evidence::ViewChange(first, _) => format!("view-changes to view {}", first.body.view),
        Evidence::NewView(first, _) => format!("new-views for view {}", first.body.view),
    };
    // Views and numbers of votes belong to an epoch. Most clusters are in the first one.
    let epoch = if epoch == 0 { String::new() } else { format!(" in epoch {epoch}") };
    format!("{replica} signed conflicting {what}{epoch}")
}

/// The accused replica, with its name.
pub fn accused_label(conflict: &ProvedConflict) -> String {
    conflict.name.label(conflict.evidence.accused())
}

/// Two digests in sorted order, so that equal records have equal descriptions.
fn both(first: Digest, second: Digest) -> String {
    format!("{} and {}", first.min(second).short(), first.max(second).short())
}
