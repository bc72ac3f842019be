//! `quorate snapshot restore`: turns snapshots, disks and ledgers into the base of a new cluster.

mod inputs;

use super::offline::{decode_state, empty_input, load_trusted};
use crate::cluster::init::{CreatedTrial, NewCluster, Trial, describe_trial};
use crate::globals::Globals;
use crate::{Failure, binary_name};
use clap::Args;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate_admin::founding::{Restore, RestoreReport, SetupError, load_party};
use quorate_config::{ClusterFile, InitError, base_file, founding};
use quorate_core::crypto::{ClusterId, Ed25519};
use quorate_core::types::{Seq, Timestamp};
use quorate_ledger::restore::{self, REVISION_MARGIN, RestoreError, RestoreOptions, Until};
use quorate_message::Origin;
use quorate_receipt::Encoding;
use quorate_state::RawService;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Create a new cluster from snapshots and ledgers of an old one
///
/// The new cluster starts with the keys, clients, leases and parameters of the old one. The command
/// verifies all inputs, and writes the restored data to the file base.state. First stop the old
/// cluster and all applications that hold locks, because the new cluster could grant the same locks
/// again: see docs/guides/restore.md.
///
/// If the inputs prove that the old cluster committed more batches of requests than can be restored
/// from them, the command exits with 4. Add more snapshots or ledgers, or accept the loss with
/// --until-seq.
///
/// With --party, the command writes the cluster file for these parties. Whoever runs it could
/// tamper with the result, so each party should run the command itself, with the --dir that it gave
/// to 'quorate party new'. Without --party, the command creates a trial cluster in which one
/// administrator, with the key keys/admin-0.key, stands in for all the old parties.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate snapshot restore monday.snapshot --cluster old/cluster.toml --dir trial
  quorate snapshot restore ledger --until-time 2030-01-31 --cluster old/cluster.toml --dir trial
  quorate snapshot restore *.snapshot --cluster old/cluster.toml --cluster-id $ID \\
      --dir /etc/quorate --name trade --party *.party")]
pub struct Command {
    /// Snapshot files and ledger directories of the old cluster
    #[arg(required = true, value_name = "FILE")]
    inputs: Vec<PathBuf>,
    /// The latest cluster.toml of the old cluster, to verify the inputs
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// The id of the old cluster, from your own old configuration or from the other parties. Without
    /// it, whoever supplies the files could pass off the data of another cluster
    #[arg(long, value_name = "ID")]
    cluster_id: Option<ClusterId>,
    /// Stop after the batch with this sequence number, as 'quorate ledger show' prints it
    #[arg(long, value_name = "N", conflicts_with = "until_time")]
    until_seq: Option<u64>,
    /// Stop after the last batch at or before this time in UTC, e.g. 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME")]
    until_time: Option<Timestamp>,
    /// Start the new cluster's revision this far above the highest one in the inputs, so that
    /// revisions and fencing tokens never repeat. The margin must exceed the number of writes that
    /// the inputs may lack. Raise it if you have restored from the same inputs before
    #[arg(long, value_name = "N", default_value_t = REVISION_MARGIN,
          value_parser = clap::value_parser!(u64).range(1..))]
    revision_margin: u64,
    /// Accept an empty snapshot or ledger, or inputs that are all empty; these prove nothing,
    /// because anyone can create them
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    new: NewCluster,
    /// Name of the new cluster [default for a trial: demo]
    #[arg(long)]
    name: Option<String>,
    /// New party files from 'quorate party new', one for each party
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with = "Trial")]
    #[arg(requires_all = ["name", "cluster_id"])]
    party: Vec<PathBuf>,
    /// Number of parties that must approve a proposal [default: a quorum, e.g. 3 of 4]
    #[arg(long, value_name = "N", requires = "party", conflicts_with = "Trial")]
    approvals: Option<u16>,
    #[command(flatten, next_help_heading = "Trial cluster")]
    trial: Trial,
}

#[derive(Serialize)]
struct RestoredCluster<C> {
    #[serde(flatten)]
    cluster: C,
    #[serde(flatten)]
    report: RestoreReport,
}

impl Command {
    pub fn run(&self, globals: &Globals, service: &Arc<dyn RawService>) -> Result<(), Failure> {
        match &self.name {
            Some(name) if !self.party.is_empty() => self.assemble(globals, service, name),
            name => self.create_trial(globals, service, name.as_deref().unwrap_or("demo")),
        }
    }

    fn create_trial(
        &self,
        globals: &Globals,
        service: &Arc<dyn RawService>,
        name: &str,
    ) -> Result<(), Failure> {
        // A restore may take long, so this is checked first.
        if let Some(existing) = self.new.existing_trial() {
            return Err(Failure::local(InitError::Exists(existing)));
        }
        let restore = self.verify(service)?;
        let options = self.trial.options(&self.new, name);
        let (layout, report) = restore.create_trial(&options, &self.new.set)?;
        let stored = store_base(&layout.cluster, &restore)?;
        // A restore works on any service, so it suggests no command of the store.
        let created = describe_trial(&options, &layout, Encoding::Bytes);
        let text = format!("{}\n{stored}\n\n{created}", report.text);
        let cluster = CreatedTrial { cluster: layout.id.0 };
        globals.output().print(&text, &RestoredCluster { cluster, report })
    }

    fn assemble(
        &self,
        globals: &Globals,
        service: &Arc<dyn RawService>,
        name: &str,
    ) -> Result<(), Failure> {
        let parties = self.party.iter().map(load_party).collect::<Result<Vec<_>, _>>()?;
        let restore = self.verify(service)?;
        let (terms, report) = restore.assemble(name, &parties, self.approvals, &self.new.set)?;
        let path = founding::publish(&self.new.dir, &terms.file)?;
        let rebuilt = founding::save_rebuilt(&self.new.dir, &terms.file)?;
        let stored = store_base(rebuilt.as_ref().unwrap_or(&path), &restore)?;
        let next_step = describe_next_step(&path, rebuilt.map(|_| &*self.new.dir));
        let text = format!("{terms}\n{stored}\n{next_step}");
        globals.output().print(&text, &RestoredCluster { cluster: terms, report })
    }

    fn verify(&self, service: &Arc<dyn RawService>) -> Result<Restore, Failure> {
        let path = &self.cluster;
        let file = match self.cluster_id {
            Some(id) => load_trusted(path, id)?,
            None => ClusterFile::load(path)?,
        };
        let genesis = Arc::clone(file.directory_of(path)?.genesis());
        let old = genesis.cluster();
        let until = self.until_seq.map(Seq).map(Until::Seq).or(self.until_time.map(Until::Time));
        let options = RestoreOptions {
            until: until.unwrap_or(Until::End),
            revision_margin: self.revision_margin,
        };
        let (inputs, disks) = inputs::open(&self.inputs, old, self.allow_empty)?;
        let load_base = |origin: &Origin| {
            Ok(base_file::load(path, origin, show_progress("loading"))
                .map_err(SetupError::Received)?)
        };
        let restored = decode_state(|| {
            restore::restore(genesis, service, Ed25519, inputs, options, load_base)
        })?;
        let restore = Restore { restored, old, disks, until: options.until };
        if restore.is_unexpectedly_empty() && !self.allow_empty {
            return Err(empty_input("no input has a state or batch 1, so the history is"));
        }
        Ok(restore)
    }
}

fn describe_next_step(cluster: &Path, own_directory: Option<&Path>) -> String {
    let cluster = cluster.display();
    let step = match own_directory.map(Path::display) {
        Some(directory) => format!("  {} party join {cluster} --dir {directory}", binary_name()),
        None => "  Each party runs this command itself, with the --dir of its 'party new'.".into(),
    };
    format!("Wrote {cluster}. It contains no secrets.\n\nNext step:\n{step}\n")
}

/// Writes the base, and returns a line about it.
fn store_base(cluster: &Path, restore: &Restore) -> Result<String, Failure> {
    let path = base_file::store(cluster, &restore.restored.base, show_progress("writing"))
        .map_err(Failure::local)?;
    Ok(format!(
        "Wrote {}. It has all data, and each replica needs it until the first checkpoint.",
        path.display()
    ))
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Failure {
        use RestoreError as E;
        match error {
            E::Gap(_)
            | E::BeyondEnd(_)
            | E::BeforeStart
            | E::AmbiguousTime { .. }
            | E::Revision => Failure::usage(error),
            E::NoBase | E::Version(_) => Failure::local(error),
            E::Invalid { error: ref cause, .. } if cause.needs_other_release() => {
                Failure::local(error)
            }
            E::Invalid { .. }
            | E::Conflict { .. }
            | E::NoEpochState(_)
            | E::Incomplete { .. }
            | E::Replaced { .. }
            | E::Base(_)
            | E::ViewChange { .. } => Failure::not_verified(error),
        }
    }
}

/// A progress bar for the file of a base, if standard error is a terminal. It disappears when it is
/// dropped.
pub fn show_progress(verb: &'static str) -> impl FnMut(u64, u64) {
    let template = "{msg} base.state {wide_bar} {bytes}/{total_bytes}, {eta} left";
    let style = ProgressStyle::with_template(template).expect("a valid template");
    let bar = ProgressBar::new(0)
        .with_finish(ProgressFinish::AndClear)
        .with_style(style)
        .with_message(verb);
    move |bytes, total| {
        bar.set_length(total);
        bar.set_position(bytes);
    }
}
