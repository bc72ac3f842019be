//! `quorate snapshot`: backups that anyone can verify.

mod from_data;
mod save;
mod verify;

use crate::Failure;
use clap::Subcommand;
use quorate_state::RawService;
use std::sync::Arc;

/// Save and verify snapshots of the cluster's state
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate snapshot save monday.snapshot --config demo/config/client-0.toml
  quorate snapshot verify monday.snapshot --cluster demo/config/cluster.toml")]
pub enum Command {
    Save(save::Save),
    Verify(verify::Verify),
}

impl Command {
    pub fn run(&self, service: Arc<dyn RawService>) -> Result<(), Failure> {
        match self {
            Command::Save(command) => command.run(service),
            Command::Verify(command) => command.run(service),
        }
    }
}
