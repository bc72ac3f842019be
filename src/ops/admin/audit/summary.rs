//! What a snapshot or ledger proves as a whole, and what it does not.

use super::{AuditError, Requirements};
use quorate_core::panic_guard::catch_panic;
use quorate_core::types::{Seq, Timestamp};
use quorate_ledger::format::LedgerFileKind;
use quorate_ledger::{BatchStatus, LedgerAudit, ReplayEvent, Stretch};
use quorate_receipt::fields;
use quorate_receipt::{Describe, FieldValue, Fields, Report, or_else};
use quorate_state::{RawService, RawSnapshot};

/// What the records so far contained.
#[derive(Default)]
pub struct Totals {
    operations: u64,
    changes: u64,
    prepared: u64,
    /// The numbers of the batches that were not executed.
    pending: Vec<Seq>,
}

impl Totals {
    pub fn count(&mut self, event: &ReplayEvent) {
        if let ReplayEvent::Batch(batch) = event {
            self.operations += batch.executed.operations.len() as u64;
            self.changes += batch.executed.changes.len() as u64;
        }
        if let ReplayEvent::Pending(batch) = event {
            self.prepared += u64::from(!batch.is_decided);
            self.pending.push(batch.seq);
        }
    }

    /// The first number without a batch, if later batches follow it.
    fn first_missing(&self, executed: Seq) -> Option<Seq> {
        let later = self.pending.iter().filter(|seq| **seq > executed);
        let mut expected = (1..).map(|offset| executed.plus(offset)).zip(later);
        expected.find(|(expected, found)| expected != *found).map(|(expected, _)| expected)
    }

    /// The report on an input that was read to its end. [`signed`] completes it.
    pub fn report(
        &self,
        audit: &LedgerAudit,
        service: &dyn RawService,
        requirements: &Requirements,
    ) -> Result<Report, AuditError> {
        let executor = audit.executor()?;
        let replay = audit.replay();
        let agreed = executor.agreed();
        let coverage = audit.coverage();
        let positive = |seq: Seq| Some(seq).filter(|seq| *seq > Seq::GENESIS);
        let time = Some(agreed.time).filter(|time| time.0 > 0);
        let proven = fields! {
            cluster: replay.verifier().epoch().cluster(),
            reaches_sequence_number: agreed.seq,
            agreed_time: or_else(&time, "none"),
            epoch: replay.verifier().epoch().number(),
            hash_chain: agreed.chain,
            last_certified_checkpoint: or_else(&positive(replay.certified()), "none"),
            batches_certified_by_checkpoints: stretches(audit, BatchStatus::Certified),
            batches_only_committed: stretches(audit, BatchStatus::Decided),
        };
        let has_decided =
            coverage.stretches().iter().any(|stretch| stretch.status == BatchStatus::Decided);
        let results = "This program has computed the latest results, so it must be the\n\
            release that the parties run.";
        let not_proven = fields! {}.and_if(has_decided, fields! { results });
        let computed = fields! {
            executed_operations: self.operations,
            membership_and_client_changes: self.changes,
        };
        let end = "Later batches may exist. A file or directory that was cut off is still\n\
            valid, so check that it reaches as far as you need.";
        let report = match audit.kind() {
            LedgerFileKind::Ledger => {
                let gaps = if audit.doubtful_through() == Seq::GENESIS {
                    "Nothing is known about the operations in the missing batches."
                } else {
                    "Nothing is known about the missing batches, and old keys could have\n\
                    hidden what the next ones did. To rule that out, add --require-from."
                };
                let missing = fields! { missing_batches: stretches(audit, BatchStatus::Missing) };
                // A reader who requires the batches from a number on has accepted the earlier gaps.
                let has_gaps = coverage.gaps().next().is_some() && requirements.from.is_none();
                let gaps = fields! {}.and_if(has_gaps, fields! { gaps });
                let not_proven =
                    gaps.and(not_proven).and_if(requirements.max_age.is_none(), fields! { end });
                Report::new("ledger", proven.and(missing).and(computed), not_proven)
                    .with_verdict(describe_extent(audit, agreed.time))
                    .brief()
            }
            kind @ (LedgerFileKind::Snapshot | LedgerFileKind::Disk) => {
                let state = coverage.gaps().next_back().map(|gap| gap.last);
                let proven = proven.and(
                    fields! { starts_from_checkpoint: or_else(&state, "none, from the genesis") },
                );
                let data = RawSnapshot::new(executor.state().tree());
                let statistics = catch_panic(|| service.statistics(&data))
                    .map_err(AuditError::UnreadableState)?;
                // The genesis does not name the service, and a state does not show that it is
                // another one's.
                let not_proven =
                    fields! { contents_as_this_binary_reads_them: Fields::of(statistics) }
                        .and(not_proven);
                let disk = fields! {
                    prepared_batches: self.prepared,
                    first_missing_batch: or_else(&self.first_missing(agreed.seq), "none"),
                    disk: "The file is the disk of one replica. Its prepared batches may not\n\
                        be decided, and other disks may have later ones.",
                };
                let not_proven =
                    not_proven.and_if(kind == LedgerFileKind::Disk, disk).and(fields! { end });
                Report::new("snapshot", proven, not_proven)
            }
        };
        Ok(report.replaced_by_restore(requirements.kept_by_restore.is_some()))
    }
}

/// Adds what the signatures in an input leave open.
pub fn signed(report: Report, audit: &LedgerAudit, requirements: &Requirements) -> Report {
    let epoch = audit.replay().verifier().epoch();
    // No epoch proof ends the last epoch of a cluster that was restored.
    let epoch_end = epoch.proven_end().or(requirements.kept_by_restore);
    report.signed_by_quorum(epoch_end, epoch.genesis().origin.is_some())
}

/// The keeper of a ledger can leave batches out, so the verdict says which ones are there.
fn describe_extent(audit: &LedgerAudit, time: Timestamp) -> String {
    let last = audit.coverage().reached();
    let time = time.rounded();
    match audit.coverage().gaps().next_back() {
        None if last == Seq::GENESIS => "The ledger is valid, but has no batch.".to_owned(),
        None => format!("The ledger is valid, and has every batch up to number {last} at {time}."),
        Some(gap) => format!(
            "The ledger is valid, and ends with batch {last} at {time}, but LACKS batches up to \
             number {}.",
            gap.last
        ),
    }
}

/// The numbers of the batches with this status.
pub(super) fn stretches(audit: &LedgerAudit, status: BatchStatus) -> FieldValue {
    let stretches = audit.coverage().stretches().iter().filter(|stretch| stretch.status == status);
    stretches.map(|Stretch { first, last, .. }| fields! { first, last }).collect()
}
