//! `quorate config show` and `quorate config set`: the parameters of a running cluster.

use super::proposing::{Proposing, query_overview};
use crate::globals::Globals;
use crate::{Failure, files};
use clap::Subcommand;
use quorate_client::internal::{KnownEpochs, learn_current_epoch};
use quorate_config::ClusterFile;
use quorate_core::types::Epoch;
use quorate_message::Parameters;
use quorate_message::parameters::Assignment;
use serde::Serialize;
use std::path::{Path, PathBuf};

#[derive(Subcommand)]
pub enum Command {
    /// Print the parameters of the running cluster, in the form that 'config set' accepts
    #[command(after_help = "Examples:
  quorate config show
  quorate config show --save-cluster-file for-auditor.toml")]
    Show {
        /// Instead, write a copy of the cluster file that has every epoch up to the present, for
        /// somebody who checks receipts or ledgers
        #[arg(long, value_name = "FILE")]
        save_cluster_file: Option<PathBuf>,
    },
    /// Propose to change parameters of the running cluster
    ///
    /// Parameters are the settings that all replicas must agree on, and 'quorate config show' lists
    /// their names and current values. Once the proposal is executed, the replicas switch to the
    /// new values together by starting a new epoch, which usually takes seconds.
    #[command(after_help = "Examples:
  quorate config set data_bytes=8GiB time_tolerance=20s --admin-key keys/admin.key")]
    Set {
        /// New values
        #[arg(required = true, value_name = "NAME=VALUE")]
        assignments: Vec<Assignment>,
        #[command(flatten)]
        proposing: Proposing,
    },
}

#[derive(Serialize)]
struct ShownParameters {
    epoch: Epoch,
    parameters: Parameters,
    next_parameters: Parameters,
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::Show { save_cluster_file: Some(path) } => save_cluster_file(globals, &path),
            Command::Show { save_cluster_file: None } => show(globals),
            Command::Set { assignments, proposing } => {
                proposing.run(globals, |planner| planner.set_parameters(&assignments))
            }
        }
    }
}

/// A client's own file is not enough, because it silently stays behind if it is read-only.
fn save_cluster_file(globals: &Globals, path: &Path) -> Result<(), Failure> {
    files::require_new(path)?;
    let known = globals.with_client(async |client| {
        learn_current_epoch(client).await?;
        Ok(KnownEpochs::of(client).await?)
    })?;
    let file = ClusterFile { epoch_proofs: known.proofs, ..globals.config()?.cluster };
    files::write_new(path, file.to_text().as_bytes())?;
    let text = format!("Wrote {}, which proves {}.\n", path.display(), file.describe_epoch());
    globals
        .output()
        .print(&text, &serde_json::json!({ "file": path, "epoch": file.epoch_proofs.len() }))
}

fn show(globals: &Globals) -> Result<(), Failure> {
    let overview = query_overview(globals)?;
    let epoch = overview.configuration.epoch;
    let parameters = overview.configuration.parameters;
    let next_parameters = overview.next_parameters;
    for change in parameters.diff(next_parameters) {
        note!("From the next epoch on: {}={}", change.name, change.to);
    }
    let text: String =
        parameters.values().map(|(name, value)| format!("{name}={value}\n")).collect();
    globals.output().print(&text, &ShownParameters { epoch, parameters, next_parameters })
}
