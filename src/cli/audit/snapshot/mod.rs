//! `quorate snapshot`: backups that anyone can verify.

mod from_data;
mod save;
mod schedule;
mod verify;

use crate::Failure;
use crate::globals::Globals;
use clap::Subcommand;
use quorate_state::RawService;
use std::sync::Arc;

/// Save, verify and restore snapshots of the cluster's state
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate snapshot save monday.snapshot
  quorate snapshot verify monday.snapshot --cluster cluster.toml --cluster-id $ID")]
pub enum Command {
    Save(save::Save),
    Schedule(schedule::Schedule),
    Verify(verify::Verify),
    Restore(super::restore::Command),
}

impl Command {
    pub fn run(&self, globals: &Globals, service: Arc<dyn RawService>) -> Result<(), Failure> {
        match self {
            Command::Save(command) => command.run(globals, service),
            Command::Schedule(command) => command.run(globals, service),
            Command::Verify(command) => command.run(globals, service),
            Command::Restore(command) => command.run(globals, &service),
        }
    }
}
