//! `quorate evidence`: evidence against faulty replicas, from the cluster or from a file.
//!
//! A record proves itself: the replica that presents it need not be trusted.

use crate::globals::{Globals, on_runtime};
use crate::output::{Output, print, print_json};
use crate::{Exit, Failure};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets::NOTHING};
use quorate_client::internal::{NoResponse, Responses, Survey, is_refused};
use quorate_config::ClusterFile;
use quorate_core::crypto::Ed25519;
use quorate_core::hex::{hex, unhex};
use quorate_core::types::{Committee, Digest, ReplicaId};
use quorate_core::wire;
use quorate_message::{ActiveEpoch, Evidence, SavedEvidence, Verifier};
use quorate_net::status::EvidenceRecord;
use quorate_node::internal::{DismissError, Dismissal, ReplicaConfig, dismiss};
use quorate_session::statement::{self, ProvedConflict, VerifyError};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Default timeout for the answer of a replica.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum records of one replica that are verified.
const MAX_RECORDS: usize = 128;

/// Inspect evidence against faulty replicas
///
/// A replica that signs two conflicting messages is faulty. Anyone can verify this from the two
/// signatures.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate evidence list --config demo/config/client-0.toml
  quorate evidence show 5f0c7a12 --save replica-1.evidence --config demo/config/client-0.toml
  quorate evidence verify replica-1.evidence --cluster demo/config/cluster.toml")]
pub enum Command {
    /// List the evidence that the replicas hold
    List(List),
    /// Show one record in full, and optionally save it to a file
    Show(Show),
    /// Verify a saved record offline
    Verify(Verify),
    /// Make your own replica stop reporting evidence, or its past divergence
    Dismiss(Dismiss),
}

impl Command {
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Command::List(command) => command.run(),
            Command::Show(command) => command.run(),
            Command::Verify(command) => command.run(),
            Command::Dismiss(command) => command.run(),
        }
    }
}

/// Lists the evidence that the replicas hold, after verifying each record.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate evidence list --config demo/config/client-0.toml
  quorate evidence list --config demo/config/client-0.toml -o json

Exits with 4 if there is evidence against a replica.")]
pub struct List {
    #[command(flatten)]
    common: Globals,
}

/// Shows both conflicting messages of a record.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate evidence show 5f0c7a12 --config demo/config/client-0.toml
  quorate evidence show 5f0c7a12 --save replica-1.evidence --config demo/config/client-0.toml

Exits with 1 if there is no such record.")]
pub struct Show {
    /// ID of the record, or a unique prefix of it
    id: String,
    /// Write the record to this new file, so that third parties can verify it
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    #[command(flatten)]
    common: Globals,
}

/// Verifies a record with only the cluster file; contacts no replica.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate evidence verify replica-1.evidence --cluster demo/config/cluster.toml

Exits with 4 if verification fails.")]
pub struct Verify {
    /// File with the record
    file: PathBuf,
    /// The cluster file, cluster.toml
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Renames the record's file in the data directory.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate evidence dismiss --against 1 --config demo/config/replica-0.toml
  quorate evidence dismiss --divergence --config demo/config/replica-0.toml

Run it on the replica's host, after the cause is repaired. The replica may be running.
Exits with 1 if there is no such record, or if the evidence is of the current epoch.")]
pub struct Dismiss {
    /// Dismiss the evidence against the replica with this ID
    #[arg(long, value_name = "N", required_unless_present = "divergence")]
    against: Option<u16>,
    /// Dismiss that the state of your replica has differed from the certified one
    #[arg(long, conflicts_with = "against")]
    divergence: bool,
    /// Configuration file of your replica
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: PathBuf,
}

impl Dismiss {
    fn run(&self) -> Result<(), Failure> {
        let what = self.against.map(ReplicaId).map_or(Dismissal::Divergence, Dismissal::Evidence);
        let data = ReplicaConfig::load(&self.config)?.data;
        let files = dismiss(&data, what).map_err(|error| match error {
            DismissError::NotFound | DismissError::CurrentEpoch => Failure::refused(error),
            DismissError::Io(_) => Failure::local(error),
        })?;
        files.iter().for_each(|file| say!("Dismissed. The record is now {}.", file.display()));
        Ok(())
    }
}

/// A verified record and the replicas that hold it.
pub struct Found {
    record: SavedEvidence,
    pub conflict: ProvedConflict,
    pub holders: BTreeSet<ReplicaId>,
}

/// All verified records, by ID.
pub struct Collection {
    pub found: BTreeMap<String, Found>,
    /// Replicas that did not answer or sent invalid records.
    warnings: Vec<String>,
    /// The latest epoch, which has the names of the replicas that were asked.
    epoch: Arc<ActiveEpoch>,
}

impl Collection {
    pub fn new(
        answers: Responses<Vec<EvidenceRecord>>,
        verifier: &Verifier<Ed25519>,
        epoch: Arc<ActiveEpoch>,
    ) -> Collection {
        let mut collection = Collection { found: BTreeMap::new(), warnings: Vec::new(), epoch };
        for (replica, answer) in answers {
            match answer {
                Err(error) => {
                    let replica = collection.epoch.label(replica);
                    collection.warnings.push(format!("no answer from {replica}: {error}"))
                }
                Ok(exhibits) => collection.add(replica, &exhibits, verifier),
            }
        }
        collection
    }

    /// Adds the valid records of one replica, and one warning for all of its invalid ones.
    fn add(&mut self, from: ReplicaId, exhibits: &[EvidenceRecord], verifier: &Verifier<Ed25519>) {
        let mut errors = Vec::new();
        for exhibit in exhibits.iter().take(MAX_RECORDS) {
            match parse_record(&exhibit.record, verifier) {
                Err(error) => errors.push(error),
                Ok((record, conflict)) => {
                    let found = self.found.entry(id(&conflict.evidence));
                    let found =
                        found.or_insert(Found { record, conflict, holders: BTreeSet::new() });
                    found.holders.insert(from);
                }
            }
        }
        let Some(first) = errors.first() else { return };
        let others = match errors.len() - 1 {
            0 => String::new(),
            count => format!("; {count} more are invalid"),
        };
        let from = self.epoch.label(from);
        self.warnings.push(format!("{from} sent invalid evidence: {first}{others}"));
    }
}

fn collect(common: &Globals) -> Result<Collection, Failure> {
    let builder = common.client_builder()?;
    let genesis = Arc::clone(builder.directory().genesis());
    let verifier = Verifier::new(genesis, Ed25519);
    let survey = Survey::new(builder, common.timeout().unwrap_or(DEFAULT_TIMEOUT));
    let survey = survey.map_err(Failure::local)?;
    let answers = on_runtime(async {
        // The statuses lead to the current members.
        survey.statuses().await;
        Ok(survey.evidence().await)
    })?;
    let epoch = survey.epoch();
    let errors = answers.values().filter_map(|answer| answer.as_ref().err());
    // Report a refusal first: it names the cause best.
    match errors.min_by_key(|error| !error.is_refusal) {
        Some(first) if answers.values().all(Result::is_err) => {
            Err(no_answer(&answers, first, epoch.committee()))
        }
        _ => Ok(Collection::new(answers, &verifier, epoch)),
    }
}

fn no_answer<T>(answers: &Responses<T>, first: &NoResponse, committee: Committee) -> Failure {
    let is_refused = is_refused(answers, committee);
    let exit = if is_refused { Exit::NotAuthorised } else { Exit::NoQuorum };
    let message =
        format!("none of the {} replicas answered; the first error: {first}", answers.len());
    Failure::new(exit, message)
}

impl List {
    pub fn run(&self) -> Result<(), Failure> {
        let Collection { found, warnings, epoch } = collect(&self.common)?;
        match self.common.output() {
            Output::Json => {
                let records: Vec<Value> = found.values().map(record_json).collect();
                print_json(&json!({ "records": records, "warnings": warnings }))?;
            }
            Output::Table => {
                if !found.is_empty() {
                    print(format!("{}\n", table(&found, &epoch)).as_bytes())?;
                }
                warnings.iter().for_each(|warning| note!("{warning}"));
            }
        }
        if found.is_empty() {
            note!("no evidence: none of the replicas that answered holds a record");
            return Ok(());
        }
        let faulty: BTreeSet<String> = found.values().map(|found| label(&found.conflict)).collect();
        let faulty: Vec<String> = faulty.into_iter().collect();
        let message = format!(
            "evidence against {}: it signed conflicting messages, so it is faulty, its key \
             is stolen or it runs twice; run 'quorate evidence show ID' for details",
            faulty.join(", ")
        );
        Err(Failure::not_verified(message).beside_answer())
    }
}

impl Show {
    pub fn run(&self) -> Result<(), Failure> {
        let Collection { found, epoch, .. } = collect(&self.common)?;
        let mut matching = found.iter().filter(|(id, _)| id.starts_with(&self.id));
        let (Some((_, found)), None) = (matching.next(), matching.next()) else {
            let message = format!(
                "ID prefix {:?} matches no record, or more than one: run 'quorate evidence list' to \
                 see the IDs",
                self.id
            );
            return Err(Failure::refused(message));
        };
        let holders: Vec<ReplicaId> = found.holders.iter().copied().collect();
        let names = epoch.names_of(holders.iter().copied());
        let report = found.conflict.report().with_holders(&holders, &names);
        self.common.output().print(&report.to_text(), &report.to_json())?;
        match &self.save {
            None => Ok(()),
            Some(path) => crate::files::write_new(path, &found.record.to_bytes())
                .map_err(Failure::beside_answer),
        }
    }
}

impl Verify {
    pub fn run(&self) -> Result<(), Failure> {
        let verifier = verifier(&self.cluster)?;
        let bytes = crate::files::read(&self.file)?;
        let conflict = statement::verify_evidence(&verifier, &bytes)
            .map_err(|error| Failure::not_verified(format!("{}: {error}", self.file.display())))?;
        let report = conflict.report();
        self.output.print(&report.to_text(), &report.to_json())
    }
}

/// A signature verifier for the members listed in a cluster file.
pub fn verifier(cluster: &Path) -> Result<Verifier<Ed25519>, Failure> {
    let file = ClusterFile::load(cluster)?;
    let genesis = file.verified().map_err(Failure::local)?;
    Ok(Verifier::new(genesis, Ed25519))
}

/// ID of a record. It does not depend on the order of the two messages.
pub fn id(record: &Evidence) -> String {
    let (first, second) = match record {
        Evidence::PrePrepare(first, second) => (first.signature.0, second.signature.0),
        Evidence::Prepare(first, second) => (first.signature.0, second.signature.0),
        Evidence::Commit(first, second) => (first.signature.0, second.signature.0),
        Evidence::Checkpoint(first, second) => (first.signature.0, second.signature.0),
        Evidence::ViewChange(first, second) => (first.signature.0, second.signature.0),
        Evidence::NewView(first, second) => (first.signature.0, second.signature.0),
    };
    Digest::of_parts(&[&first.min(second), &first.max(second)]).short()
}

fn table(found: &BTreeMap<String, Found>, epoch: &ActiveEpoch) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(["ID", "EVIDENCE", "HELD BY"]);
    for (id, found) in found {
        table.add_row([id.clone(), describe(&found.conflict), holders(found, epoch)]);
    }
    table
}

fn holders(found: &Found, epoch: &ActiveEpoch) -> String {
    let holders: Vec<String> = found.holders.iter().map(|id| epoch.label(*id)).collect();
    holders.join(", ")
}

fn record_json(found: &Found) -> Value {
    let evidence = &found.conflict.evidence;
    json!({
        "id": id(evidence),
        "replica": evidence.accused().0,
        "name": found.conflict.name.as_str(),
        "epoch": found.conflict.epoch.0,
        "description": describe(&found.conflict),
        "held_by": found.holders.iter().map(|replica| replica.0).collect::<Vec<_>>(),
        "record": hex(&wire::encode(&found.record)),
    })
}

/// Decodes and verifies a record in hexadecimal.
fn parse_record(
    hex: &str,
    verifier: &Verifier<Ed25519>,
) -> Result<(SavedEvidence, ProvedConflict), String> {
    let bytes = unhex(hex).ok_or("the record is not hexadecimal")?;
    let verify = || -> Result<_, VerifyError> {
        let record = wire::decode(&bytes, wire::MAX_BYTES)?;
        statement::verify_evidence_record(verifier, &record).map(|conflict| (record, conflict))
    };
    verify().map_err(|error| error.to_string())
}

/// Describes the conflicting messages in one line.
pub fn describe(conflict: &ProvedConflict) -> String {
    let (replica, epoch) = (label(conflict), conflict.epoch.0);
    let what = match &*conflict.evidence {
        Evidence::PrePrepare(first, second) => {
            let (seq, view) = (first.body.seq, first.body.view);
            let digests = both(first.body.digest, second.body.digest);
            format!("pre-prepares for sequence number {seq} in view {view}: {digests}")
        }
        Evidence::Prepare(first, second) => {
            let (seq, view) = (first.body.seq, first.body.view);
            let digests = both(first.body.digest, second.body.digest);
            format!("prepares for sequence number {seq} in view {view}: {digests}")
        }
        Evidence::Commit(first, second) => {
            let (seq, view) = (first.body.seq, first.body.view);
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
fn label(conflict: &ProvedConflict) -> String {
    conflict.name.label(conflict.evidence.accused())
}

/// Two digests in sorted order, so that equal records have equal descriptions.
fn both(first: Digest, second: Digest) -> String {
    format!("{} and {}", first.min(second).short(), first.max(second).short())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::crypto::SecretKey;
    use quorate_core::types::{Seq, View};
    use quorate_message::epoch::CONFIGURATION;
    use quorate_message::{
        Checkpoint, CheckpointCertificate, Configuration, EpochProof, Genesis, Parameters, Prepare,
        Signed, Verified,
    };
    use quorate_state::state::system_key;
    use quorate_state::{KeyRange, Tree};

    /// EP-9: the verifier knows only the genesis.
    #[test]
    fn record_of_later_epoch_is_valid_only_with_its_epoch_proofs() {
        let verifier = first_verifier();
        let (first, by) = (verifier.epoch(), ReplicaId(1));
        let mut next = Configuration::clone(first);
        next.epoch = first.number().next();
        next.previous = first.id();
        next.start = Seq(first.parameters.checkpoint_interval);
        next.members.0[1].key = key(9).public();
        let vote = |content: &[u8]| {
            let (seq, digest) = (next.start.plus(1), Digest::of(content));
            Signed::sign(Prepare { view: View(0), seq, digest, by }, next.id(), &key(9))
        };
        let evidence = Evidence::Prepare(vote(b"a"), vote(b"b"));
        let verify = |epoch_proofs: Vec<EpochProof>| {
            let record =
                SavedEvidence { epoch_proofs: epoch_proofs.into(), evidence: evidence.clone() };
            parse_record(&hex(&wire::encode(&record)), &verifier)
        };
        let (_, conflict) = verify(vec![epoch_proof(first, &next)]).expect("a valid record");
        assert!(describe(&conflict).ends_with(" in epoch 1"));
        assert!(verify(Vec::new()).is_err_and(|error| error.contains("BadSignature")));
    }

    fn key(seed: u8) -> SecretKey {
        SecretKey::from_seed(&[seed; 32])
    }

    fn first_verifier() -> Verifier<Ed25519> {
        let replicas: Vec<_> = (0..4).map(|seed| key(seed).public()).collect();
        let genesis = Genesis {
            name: b"test".to_vec().into(),
            replica_names: quorate_core::name::Name::sequence("replica", 4),
            client_profiles: quorate_message::ClientProfile::sequence(1),
            replicas: replicas.clone().into(),
            identities: replicas.into(),
            clients: vec![key(200).public()].into(),
            client_identities: vec![key(200).public()].into(),
            admins: Default::default(),
            parameters: Parameters::default(),
            origin: None,
        };
        Verifier::new(genesis.checked().expect("a valid genesis"), Ed25519)
    }

    /// The epoch proof from epoch 0 to the next one, signed by three replicas.
    fn epoch_proof(first: &ActiveEpoch, next: &Configuration) -> EpochProof {
        let (mut state, entry) = (Tree::new(), system_key(CONFIGURATION));
        state.put(&entry, wire::encode(next).into(), next.start);
        let (seq, digest) = (next.start, state.digest());
        let sign = |id: u8| {
            let by = ReplicaId(u16::from(id));
            Verified::sign(Checkpoint { seq, digest, by }, first.id(), &key(id))
        };
        let votes = [0, 1, 2].map(sign);
        let certificate = CheckpointCertificate::new(first.committee(), seq, digest, &votes);
        let certificate = certificate.expect("a quorum").into_inner();
        EpochProof { certificate, configuration: state.prove(&KeyRange::single(&entry)) }
    }
}
