//! Collects the evidence that the replicas hold against faulty ones.
//!
//! A record proves itself: the replica that presents it need not be trusted.

mod record;
#[cfg(test)]
mod tests;

pub use record::{HeldEvidence, RecordError, RecordSummary, accused_label, describe};

use quorate_client::internal::{NoResponse, Responses, Survey, is_refused};
use quorate_core::crypto::Ed25519;
use quorate_core::types::ReplicaId;
use quorate_message::{ActiveEpoch, Verifier};
use quorate_net::node_status::EvidenceRecord;
use record::RecordJson;
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum records of one replica that are verified.
const MAX_RECORDS: usize = 128;

/// The evidence of all replicas.
pub struct Collection {
    /// The verified records, by ID.
    pub records: BTreeMap<String, HeldEvidence>,
    gaps: BTreeMap<ReplicaId, Gap>,
    /// The latest epoch, whose members were queried.
    pub epoch: Arc<ActiveEpoch>,
}

/// Why some or all records of a replica are missing.
enum Gap {
    NoResponse(NoResponse),
    Invalid { first: RecordError, more: usize },
}

/// No replica responded, so nothing is known about evidence.
#[derive(Debug, thiserror::Error)]
#[error("none of the {replicas} replicas answered; the first error: {first}")]
pub struct CollectError {
    replicas: usize,
    first: NoResponse,
    /// Whether the replicas refuse this client.
    pub is_refused: bool,
}

/// Fetches and verifies the evidence of the current members. `verifier` is that of the first epoch.
pub async fn collect(
    survey: &Survey,
    verifier: &Verifier<Ed25519>,
) -> Result<Collection, CollectError> {
    // The statuses lead to the current members.
    survey.statuses().await;
    let answers = survey.evidence().await;
    let epoch = survey.epoch();
    let errors = answers.values().filter_map(|answer| answer.as_ref().err());
    // Report a refusal first: it names the cause best.
    match errors.min_by_key(|error| !error.is_refusal) {
        Some(first) if answers.values().all(Result::is_err) => Err(CollectError {
            replicas: answers.len(),
            first: first.clone(),
            is_refused: is_refused(&answers, epoch.committee()),
        }),
        _ => Ok(Collection::new(answers, verifier, epoch)),
    }
}

impl Collection {
    pub(crate) fn new(
        answers: Responses<Vec<EvidenceRecord>>,
        verifier: &Verifier<Ed25519>,
        epoch: Arc<ActiveEpoch>,
    ) -> Collection {
        let mut collection = Collection { records: BTreeMap::new(), gaps: BTreeMap::new(), epoch };
        for (replica, answer) in answers {
            match answer {
                Ok(presented) => collection.add(replica, &presented, verifier),
                Err(error) => _ = collection.gaps.insert(replica, Gap::NoResponse(error)),
            }
        }
        collection
    }

    fn add(&mut self, from: ReplicaId, presented: &[EvidenceRecord], verifier: &Verifier<Ed25519>) {
        let mut errors = Vec::new();
        for EvidenceRecord { record, .. } in presented.iter().take(MAX_RECORDS) {
            match HeldEvidence::verify(record, verifier) {
                Ok(record) => {
                    self.records.entry(record.id()).or_insert(record).holders.insert(from);
                }
                Err(error) => errors.push(error),
            }
        }
        let mut errors = errors.into_iter();
        if let Some(first) = errors.next() {
            self.gaps.insert(from, Gap::Invalid { first, more: errors.len() });
        }
    }

    /// The record whose ID starts with `prefix`, if there is exactly one.
    pub fn find(&self, prefix: &str) -> Option<&HeldEvidence> {
        let mut matching = self.records.iter().filter(|(id, _)| id.starts_with(prefix));
        let (_, record) = matching.next()?;
        matching.next().is_none().then_some(record)
    }

    /// One line for each replica that did not respond, or sent invalid records.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.gaps.iter().map(|(replica, gap)| {
            let from = self.epoch.label(*replica);
            match gap {
                Gap::NoResponse(error) => format!("no answer from {from}: {error}"),
                Gap::Invalid { first, more: 0 } => format!("{from} sent evidence that this release cannot verify: {first}"),
                Gap::Invalid { first, more } => {
                    format!("{from} sent evidence that this release cannot verify: {first}; likewise {more} more")
                }
            }
        })
    }
}

#[derive(Serialize)]
struct CollectionJson {
    records: Vec<RecordJson>,
    warnings: Vec<String>,
}

impl Serialize for Collection {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let records = self.records.values().map(HeldEvidence::to_json).collect();
        CollectionJson { records, warnings: self.warnings().collect() }.serialize(serializer)
    }
}

/// The replicas against which there is valid evidence.
#[derive(Default)]
pub struct Accused {
    pub proven_faulty: BTreeSet<ReplicaId>,
    /// Replicas that have left or may be repaired, each with the replicas that still keep the
    /// evidence.
    pub past: BTreeMap<ReplicaId, BTreeSet<ReplicaId>>,
}

impl Accused {
    /// Sorts evidence by whether it counts against a current member.
    pub fn new(evidence: &[HeldEvidence], epoch: &ActiveEpoch) -> Accused {
        let mut accused = Accused::default();
        for HeldEvidence { conflict, .. } in evidence {
            let id = conflict.evidence.accused();
            let same =
                || evidence.iter().filter(|held| held.conflict.identity == conflict.identity);
            let holders: BTreeSet<ReplicaId> =
                same().flat_map(|held| &held.holders).copied().collect();
            // A faulty replica may keep evidence that all correct ones have dismissed.
            let is_upheld = holders.len() >= epoch.committee().weak_quorum();
            let member = epoch.member(id).filter(|member| member.identity == conflict.identity);
            if member.is_some_and(|member| {
                is_upheld || same().any(|held| held.conflict.key == member.key)
            }) {
                accused.proven_faulty.insert(id);
            } else {
                accused.past.entry(id).or_default().extend(holders);
            }
        }
        accused
    }
}
