//! `quorate evidence`: evidence against faulty replicas, from the cluster or from a file.

use super::offline::{OfflineArgs, unverified};
use crate::globals::{Globals, on_runtime};
use crate::output::Output;
use crate::{Exit, Failure, files};
use clap::Subcommand;
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::evidence::{self, CollectError, Collection, accused_label, describe};
use quorate_admin::health::Observer;
use quorate_core::crypto::Ed25519;
use quorate_core::types::ReplicaId;
use quorate_message::Verifier;
use quorate_node::internal::{DismissError, Dismissal, ReplicaConfig};
use quorate_receipt::verify_evidence;
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Default timeout for the response of a replica.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Inspect evidence against faulty replicas
///
/// A replica that signs two conflicting messages is faulty. Anyone can verify this from the two
/// signatures.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate evidence list
  quorate evidence show 5f0c7a12 --save replica-1.evidence")]
pub enum Command {
    /// Verify and list the evidence that the replicas hold
    #[command(after_help = "Examples:
  quorate evidence list

Exits with 4 if there is evidence against a replica.")]
    List,
    /// Show both conflicting messages of a record
    #[command(after_help = "Examples:
  quorate evidence show 5f0c7a12 --save replica-1.evidence

Exits with 1 if there is no such record.")]
    Show {
        /// ID of the record, or a unique prefix of it
        id: String,
        /// Write the record to this new file, so that third parties can verify it
        #[arg(long, value_name = "FILE")]
        save: Option<PathBuf>,
    },
    /// Verify a saved record offline
    #[command(after_help = "Examples:
  quorate evidence verify replica-1.evidence --cluster cluster.toml --cluster-id $ID

Exits with 4 if verification fails.")]
    Verify {
        /// File with the record
        file: PathBuf,
        #[command(flatten)]
        offline: OfflineArgs,
    },
    /// Make your own replica stop reporting evidence, or its past divergence
    ///
    /// Once you have repaired the cause, run this command on the replica's host, with the replica's
    /// configuration. The command only renames the record's file in the data directory, and the
    /// replica can keep running.
    #[command(after_help = "Examples:
  quorate evidence dismiss --against 1 --config /etc/quorate/config/replica.toml
  quorate evidence dismiss --divergence --config /etc/quorate/config/replica.toml

Exits with 1 if there is no such record, or if the evidence is of the current epoch.")]
    Dismiss {
        /// Dismiss the evidence against this replica
        #[arg(long, value_name = "ID", required_unless_present = "divergence")]
        against: Option<u16>,
        /// Dismiss the record that your replica's state once differed from the state that a quorum
        /// signed
        #[arg(long, conflicts_with = "against")]
        divergence: bool,
    },
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::List => list(globals),
            Command::Show { id, save } => show(globals, id, save.as_deref()),
            Command::Verify { file, offline } => verify(globals, file, offline),
            Command::Dismiss { against, .. } => dismiss(globals, against.map(ReplicaId)),
        }
    }
}

fn collect(globals: &Globals) -> Result<Collection, Failure> {
    let timeout = globals.timeout().unwrap_or(DEFAULT_TIMEOUT);
    let observer = Observer::new(globals.client_builder()?, timeout)?;
    on_runtime(async { Ok(evidence::collect(&observer.survey, &observer.verifier).await?) })
}

fn list(globals: &Globals) -> Result<(), Failure> {
    let collection = collect(globals)?;
    let records = &collection.records;
    let text = if records.is_empty() { String::new() } else { format!("{}\n", table(&collection)) };
    globals.output().print(&text, &collection)?;
    if globals.output() == Output::Table {
        for warning in collection.warnings() {
            note!("{warning}");
        }
    }
    if records.is_empty() {
        note!("no evidence: none of the replicas that answered holds a record");
        return Ok(());
    }
    let faulty =
        BTreeSet::from_iter(records.values().map(|record| accused_label(&record.conflict)));
    let message = format!(
        "evidence against {}: it signed conflicting messages, so it is faulty, its key is stolen \
         or it runs twice; run 'quorate evidence show ID' for details",
        Vec::from_iter(faulty).join(", ")
    );
    Err(Failure::not_verified(message).beside_answer())
}

fn table(Collection { records, epoch, .. }: &Collection) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(["ID", "EVIDENCE", "HELD BY"]);
    for (id, record) in records {
        let holders = Vec::from_iter(record.holders.iter().map(|id| epoch.label(*id)));
        table.add_row([id.clone(), describe(&record.conflict), holders.join(", ")]);
    }
    table
}

fn show(globals: &Globals, id: &str, save: Option<&Path>) -> Result<(), Failure> {
    let collection = collect(globals)?;
    let record = collection.find(id).ok_or_else(|| {
        Failure::refused(format!(
            "ID prefix {id:?} matches no record, or more than one: run 'quorate evidence list' to \
             see the IDs"
        ))
    })?;
    let holders = Vec::from_iter(record.holders.iter().copied());
    let names = collection.epoch.names_of(holders.iter().copied());
    let report = record.conflict.report().with_holders(&holders, &names);
    globals.output().show(&report)?;
    let Some(path) = save else { return Ok(()) };
    files::write_new(path, &record.saved.to_bytes()).map_err(Failure::beside_answer)
}

fn verify(globals: &Globals, file: &Path, offline: &OfflineArgs) -> Result<(), Failure> {
    let verifier = Verifier::new(offline.genesis(globals)?, Ed25519);
    let conflict = verify_evidence(&verifier, &files::read(file)?)
        .map_err(|error| unverified(file, &error))?;
    let report = conflict.report();
    globals.output().show(&report)
}

#[derive(Serialize)]
struct Dismissed {
    files: Vec<String>,
}

fn dismiss(globals: &Globals, against: Option<ReplicaId>) -> Result<(), Failure> {
    let data = ReplicaConfig::load(globals.config_path()?)?.data;
    let what = against.map_or(Dismissal::Divergence, Dismissal::Evidence);
    let files = quorate_node::internal::dismiss(&data, what)?;
    let files = Vec::from_iter(files.iter().map(|file| file.display().to_string()));
    let lines = files.iter().map(|file| format!("Dismissed. The record is now {file}.\n"));
    globals.output().print(&String::from_iter(lines), &Dismissed { files })
}

impl From<CollectError> for Failure {
    fn from(error: CollectError) -> Failure {
        Failure::new(if error.is_refused { Exit::NotAuthorised } else { Exit::NoQuorum }, error)
    }
}

impl From<DismissError> for Failure {
    fn from(error: DismissError) -> Failure {
        match error {
            DismissError::NotFound | DismissError::CurrentEpoch => Failure::refused(error),
            DismissError::Io(_) | DismissError::Storage(_) => Failure::local(error),
        }
    }
}
