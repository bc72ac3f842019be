//! `quorate config show` and `quorate config set`: the parameters of a running cluster.

use super::proposing::{Proposing, query_overview};
use crate::Failure;
use crate::globals::Globals;
use clap::Subcommand;
use quorate_core::types::Epoch;
use quorate_message::Parameters;
use quorate_message::parameters::Assignment;
use serde::Serialize;

#[derive(Subcommand)]
pub enum Command {
    /// Print the parameters of the running cluster, in the form that 'config set' accepts
    #[command(after_help = "Examples:
  quorate config show")]
    Show,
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
            Command::Show => show(globals),
            Command::Set { assignments, proposing } => {
                proposing.run(globals, |planner| planner.set_parameters(&assignments))
            }
        }
    }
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
