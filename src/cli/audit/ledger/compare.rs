//! `quorate ledger compare`: finds a fork, and the replicas that signed both sides.

use super::offline::{OfflineArgs, progress_bar};
use super::summary::stretches;
use crate::{Failure, files};
use clap::Args;
use quorate_admin::evidence;
use quorate_core::crypto::Ed25519;
use quorate_core::types::{Digest, Seq};
use quorate_ledger::{Audit, Comparison, Fork, Status, compare};
use quorate_message::Verifier;
use quorate_session::fields;
use quorate_session::statement::{
    Describe, Fields, ProvedConflict, Report, Value, verify_evidence_record,
};
use quorate_state::RawService;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Check that two ledgers have the same history
///
/// Ledgers of one cluster can differ only if more than f replicas are faulty. Then this command reports the
/// first differing batch, and names the replicas that signed both histories. It names nobody without
/// evidence that 'quorate evidence verify' accepts.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate ledger compare ours theirs --cluster demo/config/cluster.toml
  quorate ledger compare ours theirs --cluster demo/config/cluster.toml --save fork

Exits with 4 if there is a fork or a ledger is invalid, and with 1 if some batches cannot be compared.")]
pub struct Compare {
    /// The directory of the first ledger
    first: PathBuf,
    /// The directory of the second ledger
    second: PathBuf,
    /// Write the evidence into this directory, one new file for each replica
    #[arg(long, value_name = "DIR")]
    save: Option<PathBuf>,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Compare {
    pub fn run(&self, service: Arc<dyn RawService>) -> Result<(), Failure> {
        let genesis = self.offline.genesis()?;
        let open = |path| Audit::ledger(path, Arc::clone(&genesis), Arc::clone(&service));
        let (mut first, mut second) = (open(&self.first)?, open(&self.second)?);
        let bar = progress_bar(first.total_bytes().saturating_add(second.total_bytes()));
        let mut comparison = compare([&mut first, &mut second], |bytes| bar.set_position(bytes));
        drop(bar);
        let side = |audit: &Audit, not_compared: &[RangeInclusive<Seq>]| {
            let stretch = |it: &RangeInclusive<Seq>| fields! { first: it.start(), last: it.end() };
            let batches_not_compared = Value::from_iter(not_compared.iter().map(stretch));
            let missing_batches = stretches(audit, Status::Missing);
            fields! { reaches_sequence_number: audit.coverage().reached(), missing_batches, batches_not_compared }
        };
        let proven = fields! {
            cluster: genesis.cluster(),
            first_ledger: side(&first, &comparison.not_compared[0]),
            second_ledger: side(&second, &comparison.not_compared[1]),
            fork_found: comparison.fork.is_some(),
            same_batches_through: comparison.same_through(),
            last_matching_hash_chain: comparison.last_match,
        };
        if let Some(fork) = comparison.fork {
            return self.report_fork(fork, proven, &comparison, &Verifier::new(genesis, Ed25519));
        }
        if !comparison.errors.is_empty() {
            return Err(comparison.errors.remove(0).into());
        }
        if comparison.last_match == Seq::GENESIS {
            return Err(Failure::refused(
                "the ledgers have no batch or checkpoint in common, so they cannot be compared: run \
                 'quorate ledger follow' on the shorter one",
            ));
        }
        let not_proven = fields! { later_batches: "The histories may differ after that number." };
        let report = Report::new("comparison", proven, not_proven);
        if comparison.not_compared.iter().all(Vec::is_empty) {
            return self
                .offline
                .print(&report.with_verdict("The ledgers agree where they overlap."));
        }
        self.offline.print(&report.with_verdict("The ledgers can be compared only IN PART."))?;
        Err(Failure::refused(
            "some batches before a gap may be of another history, because the other ledger lacks \
             them: compare with a ledger that has them",
        )
        .beside_answer())
    }

    fn report_fork(
        &self,
        fork: Fork,
        proven: Fields,
        comparison: &Comparison,
        verifier: &Verifier<Ed25519>,
    ) -> Result<(), Failure> {
        let conflicts = comparison.evidence.values().map(|it| verify_evidence_record(verifier, it));
        let conflicts = conflicts.collect::<Result<Vec<_>, _>>().map_err(Failure::not_verified)?;
        let faulty = conflicts.iter().map(|conflict| {
            fields! {
                replica: conflict.evidence.accused(),
                replica_name: conflict.name,
                epoch: conflict.epoch,
                voting_key: conflict.key,
            }
        });
        let faulty = fields! { signed_both_histories: Value::from_iter(faulty) };
        let not_proven = fields! {
            true_history: "Quorums signed both. Neither is more valid than the other.",
            other_replicas: "Replicas that are not named may be faulty, too.",
        };
        let report = Report::new("comparison", proven.and(describe(fork)).and(faulty), not_proven);
        self.offline.print(&report.with_verdict("The ledgers have FORKED."))?;
        for error in &comparison.errors {
            note!("quorate: warning: a ledger is invalid: {error}");
        }
        if let Some(directory) = &self.save {
            save(directory, comparison).map_err(Failure::beside_answer)?;
        }
        Err(Failure::not_verified(self.verdict(&conflicts)).beside_answer())
    }

    fn verdict(&self, conflicts: &[ProvedConflict]) -> String {
        let conflicts: Vec<String> = conflicts.iter().map(evidence::describe).collect();
        let evidence = match (&self.save, conflicts.join("; ")) {
            (_, none) if none.is_empty() => "the ledgers have no conflicting signatures".to_owned(),
            (Some(directory), all) => format!("{all}; the evidence is in {}", directory.display()),
            (None, all) => format!("{all}; save the evidence with --save DIR"),
        };
        format!("the history has a fork, so more than f replicas are faulty: {evidence}")
    }
}

fn describe(fork: Fork) -> Fields {
    let both = |[first_ledger, second_ledger]: [Digest; 2]| fields! { first_ledger, second_ledger };
    match fork {
        Fork::Batch(seq, digests) => fields! { first_differing_batch: seq, digests: both(digests) },
        Fork::History(seq) => fields! { batches_differ_at_or_before: seq },
        Fork::State(seq, digests) => fields! { differing_checkpoint: seq, digests: both(digests) },
    }
}

fn save(directory: &Path, comparison: &Comparison) -> Result<(), Failure> {
    quorate_durable::create_dir_all(directory, quorate_durable::Access::Public).map_err(
        |error| {
            let directory = directory.display();
            Failure::local(format!("cannot create {directory} ({error}): check the permissions"))
        },
    )?;
    comparison.evidence.iter().try_for_each(|(replica, record)| {
        files::write_new(&directory.join(format!("replica-{replica}.evidence")), &record.to_bytes())
    })
}
