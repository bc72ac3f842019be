//! What the commands share that check snapshots and ledgers offline.

use crate::output::{Output, Reader, json_in_ascii, print_to_reader};
use crate::{Exit, Failure};
use clap::Args;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate_client::internal::ClientConfig;
use quorate_config::ClusterFile;
use quorate_core::panic_guard::catch_panic;
use quorate_ledger::FileError;
use quorate_message::VerifiedGenesis;
use quorate_session::statement::Report;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

// The genesis never comes from the files that are checked: their author could have made it up.
#[derive(Args)]
pub struct OfflineArgs {
    /// The cluster file, cluster.toml
    #[arg(long, value_name = "FILE", required_unless_present = "config")]
    cluster: Option<PathBuf>,
    /// Client configuration whose cluster file is used without --cluster
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}

impl OfflineArgs {
    pub fn genesis(&self) -> Result<Arc<VerifiedGenesis>, Failure> {
        let cluster = match (&self.cluster, &self.config) {
            (Some(cluster), _) => ClusterFile::load(cluster)?,
            (None, Some(config)) => ClientConfig::load(config)?.cluster,
            (None, None) => unreachable!("clap requires one of the two"),
        };
        cluster.verified().map_err(Failure::local)
    }

    pub fn print(&self, report: &Report) -> Result<(), Failure> {
        let text = match self.output {
            Output::Table => report.to_text(),
            Output::Json => json_in_ascii(&report.to_json()) + "\n",
        };
        print_to_reader(text.as_bytes()).map(|_: Reader| ())
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Failure {
        Failure::new(if error.is_invalid() { Exit::NotVerified } else { Exit::Local }, error)
    }
}

/// The failure for files without a state or batch. The subject includes its verb.
pub fn empty_input(subject: impl Display) -> Failure {
    Failure::not_verified(format!(
        "{subject} empty, and anyone can write an empty file: use another copy, or pass \
         --allow-empty if the cluster had executed nothing"
    ))
}

/// Runs code that decodes a state from a file. A faulty quorum can sign a state over which it panics.
pub fn decode_state<T>(decode: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    catch_panic(decode).unwrap_or_else(|panicked| {
        Err(Failure::not_verified(format!(
            "the state cannot be read ({panicked}): this binary has another service or version \
             than the cluster, or more than f replicas signed a false state"
        )))
    })
}

/// A progress bar on standard error, if that is a terminal. It disappears when it is dropped.
pub fn progress_bar(total_bytes: u64) -> ProgressBar {
    let style =
        ProgressStyle::with_template("verifying {wide_bar} {bytes}/{total_bytes}, {eta} left");
    let bar = ProgressBar::new(total_bytes).with_finish(ProgressFinish::AndClear);
    bar.with_style(style.expect("a valid template"))
}
