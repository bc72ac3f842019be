//! `quorate init --restore`: turns snapshots, disks and ledgers into the base of a new cluster.

mod inputs;
mod report;

pub use report::{Report, describe_base};

use super::ledger::offline::{decode_state, empty_input};
use crate::Failure;
use clap::Args;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate_config::{ClusterFile, base_file};
use quorate_core::crypto::{ClusterId, Ed25519};
use quorate_core::name::Name;
use quorate_core::types::{Seq, Timestamp};
use quorate_ledger::restore::{self, Options, REVISION_MARGIN, RestoreError, Restored, Until};
use quorate_message::{Origin, origin};
use quorate_state::{Base, ClientRecord, RawService};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

#[derive(Args)]
#[command(next_help_heading = "Restore")]
pub struct RestoreArgs {
    /// Start with the keys, clients and leases of an old cluster: its snapshot files and ledger directories
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "cluster")]
    restore: Vec<PathBuf>,
    /// The latest cluster.toml of the old cluster, to verify the inputs
    #[arg(long, value_name = "FILE", requires = "restore")]
    cluster: Option<PathBuf>,
    /// Stop after the batch with this sequence number, as 'quorate ledger show' prints it
    #[arg(long, value_name = "N", requires = "restore", conflicts_with = "until_time")]
    until_seq: Option<u64>,
    /// Stop after the last batch at or before this time in UTC, e.g. 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", requires = "restore", value_parser = parse_time)]
    until_time: Option<Timestamp>,
    /// How far the revision rises above the highest one in the inputs; it must exceed the number of
    /// writes that they may lack. Raise it if they were restored before
    #[arg(long, value_name = "N", requires = "restore", default_value_t = REVISION_MARGIN,
          value_parser = clap::value_parser!(u64).range(1..))]
    revision_margin: u64,
    /// Accept an empty snapshot or ledger, or inputs that are all empty, although anyone can write them
    #[arg(long, requires = "restore")]
    allow_empty: bool,
}

fn parse_time(text: &str) -> Result<Timestamp, String> {
    let time = humantime::parse_rfc3339_weak(text).ok();
    let since = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let micros = since.and_then(|since| u64::try_from(since.as_micros()).ok());
    micros
        .map(Timestamp)
        .ok_or_else(|| "expected a time in UTC, such as 2030-01-31T12:00:00Z".into())
}

/// A verified restore that is not written yet.
pub struct Restore {
    pub restored: Restored,
    /// The id of the old cluster.
    old: ClusterId,
    disks: Vec<inputs::Disk>,
    until: Until,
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
            E::NoBase => Failure::local(error),
            E::Invalid { .. }
            | E::Conflict { .. }
            | E::NoEpochState(_)
            | E::Replaced { .. }
            | E::Base(_)
            | E::ViewChange { .. } => Failure::not_verified(error),
        }
    }
}

impl RestoreArgs {
    /// Verifies and combines the inputs. None without `--restore`.
    pub fn run(&self, service: &Arc<dyn RawService>) -> Result<Option<Restore>, Failure> {
        let Some(path) = &self.cluster else { return Ok(None) };
        let genesis = Arc::clone(ClusterFile::load(path)?.directory_of(path)?.genesis());
        let old = genesis.cluster();
        let until = self.until_seq.map(Seq).map(Until::Seq).or(self.until_time.map(Until::Time));
        let options =
            Options { until: until.unwrap_or(Until::End), revision_margin: self.revision_margin };
        let (inputs, disks) = inputs::open(&self.restore, old, self.allow_empty)?;
        let load_base = |origin: &Origin| {
            base_file::load(path, origin, show_progress("loading"))
                .map_err(crate::cluster::party::unusable)
        };
        let restored = decode_state(|| {
            restore::restore(genesis, service, Ed25519, inputs, options, load_base)
        })?;
        if restored.end == Seq::GENESIS && restored.left_out.is_none() && !self.allow_empty {
            return Err(empty_input("all inputs are"));
        }
        Ok(Some(Restore { restored, old, disks, until: options.until }))
    }
}

impl Restore {
    /// The origin of a new cluster whose first clients have these names.
    pub fn origin<'a>(&self, clients: impl IntoIterator<Item = &'a Name>) -> Origin {
        let Restored { base, seq, .. } = &self.restored;
        let client_ids = origin::number_clients(clients, base.clients());
        Origin { cluster: self.old, seq: *seq, base: base.digest(), client_ids }
    }

    /// Refuses party files of the old cluster. Their voting keys are gone, and their client keys may have been
    /// replaced since (RS-5).
    pub fn require_new_parties(&self, file: &ClusterFile) -> Result<(), Failure> {
        let old = &self.restored.old_replicas;
        match file.replicas.iter().find(|replica| old.contains(&replica.tls_key)) {
            None => Ok(()),
            Some(replica) => Err(Failure::usage(format!(
                "the party file of {0} has the keys of a replica of the old cluster: {0} must run \
                 'quorate party new' with a new --dir, and send the new file",
                replica.name
            ))),
        }
    }
}

/// The clients with which a restored cluster starts.
pub fn clients_at_start(file: &ClusterFile, base: &Base) -> Result<Vec<ClientRecord>, Failure> {
    file.genesis().clients_at_start(base.clients()).map_err(Failure::not_verified)
}

/// A progress bar for the file of a base, if standard error is a terminal. It disappears when it is dropped.
pub fn show_progress(verb: &'static str) -> impl FnMut(u64, u64) {
    let template = "{msg} base.state {wide_bar} {bytes}/{total_bytes}, {eta} left";
    let style = ProgressStyle::with_template(template).expect("a valid template");
    let bar = ProgressBar::new(0).with_finish(ProgressFinish::AndClear);
    let bar = bar.with_style(style).with_message(verb);
    move |bytes, total| {
        bar.set_length(total);
        bar.set_position(bytes);
    }
}
