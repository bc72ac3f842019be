//! What the comparison of two ledgers proves.

use super::AuditError;
use super::summary::stretches;
use quorate_core::crypto::Ed25519;
use quorate_core::types::{Digest, Seq};
use quorate_ledger::{BatchStatus, Fork, LedgerAudit, LedgerComparison};
use quorate_message::{VerifiedGenesis, Verifier};
use quorate_receipt::fields;
use quorate_receipt::{
    Describe, FieldValue, Fields, ProvedConflict, Report, verify_evidence_record,
};
use std::ops::RangeInclusive;
use std::sync::Arc;

pub enum ComparisonVerdict {
    /// The ledgers agree where they overlap.
    Same,
    /// Some batches before a gap may be of another history.
    Partial,
    /// The histories differ. These replicas provably signed both.
    Forked(Vec<ProvedConflict>),
}

/// Judges the comparison of two ledgers. A fork counts even if a ledger is invalid; the errors then
/// stay in `comparison`.
pub fn judge(
    comparison: &mut LedgerComparison,
    [first, second]: [&LedgerAudit; 2],
    genesis: Arc<VerifiedGenesis>,
) -> Result<(ComparisonVerdict, Report), AuditError> {
    let proven = fields! {
        cluster: genesis.cluster(),
        first_ledger: describe_ledger(first, &comparison.not_compared[0]),
        second_ledger: describe_ledger(second, &comparison.not_compared[1]),
        fork_found: comparison.fork.is_some(),
        same_batches_through: comparison.same_through(),
        last_matching_hash_chain: comparison.last_match,
    };
    if let Some(fork) = comparison.fork {
        let verifier = Verifier::new(genesis, Ed25519);
        let conflicts = comparison
            .evidence
            .values()
            .map(|record| verify_evidence_record(&verifier, record))
            .collect::<Result<Vec<_>, _>>()?;
        let report = report_fork(proven.and(describe_fork(fork)), &conflicts);
        return Ok((ComparisonVerdict::Forked(conflicts), report));
    }
    if !comparison.errors.is_empty() {
        return Err(comparison.errors.remove(0).into());
    }
    if comparison.last_match == Seq::GENESIS {
        return Err(AuditError::NoOverlap);
    }
    let not_proven = fields! { later_batches: "The histories may differ after that number." };
    let report = Report::new("comparison", proven, not_proven);
    Ok(if comparison.not_compared.iter().all(Vec::is_empty) {
        (ComparisonVerdict::Same, report.with_verdict("The ledgers agree where they overlap."))
    } else {
        (
            ComparisonVerdict::Partial,
            report.with_verdict("The ledgers can be compared only IN PART."),
        )
    })
}

fn report_fork(proven: Fields, conflicts: &[ProvedConflict]) -> Report {
    let faulty = conflicts.iter().map(|conflict| {
        fields! {
            replica: conflict.evidence.accused(),
            replica_name: conflict.name,
            epoch: conflict.epoch,
            voting_key: conflict.key,
        }
    });
    let faulty = fields! { signed_both_histories: FieldValue::from_iter(faulty) };
    let not_proven = fields! {
        true_history: "Quorums signed both. Neither is more valid than the other.",
        other_replicas: "Replicas that are not named may be faulty, too.",
    };
    Report::new("comparison", proven.and(faulty), not_proven)
        .with_verdict("The ledgers have FORKED.")
}

fn describe_ledger(audit: &LedgerAudit, not_compared: &[RangeInclusive<Seq>]) -> Fields {
    let stretch =
        |numbers: &RangeInclusive<Seq>| fields! { first: numbers.start(), last: numbers.end() };
    fields! {
        reaches_sequence_number: audit.coverage().reached(),
        missing_batches: stretches(audit, BatchStatus::Missing),
        batches_not_compared: FieldValue::from_iter(not_compared.iter().map(stretch)),
    }
}

fn describe_fork(fork: Fork) -> Fields {
    let both = |[first_ledger, second_ledger]: [Digest; 2]| fields! { first_ledger, second_ledger };
    match fork {
        Fork::Batch(seq, digests) => fields! { first_differing_batch: seq, digests: both(digests) },
        Fork::Chain(seq) => fields! { batches_differ_at_or_before: seq },
        Fork::State(seq, digests) => fields! { differing_checkpoint: seq, digests: both(digests) },
    }
}
