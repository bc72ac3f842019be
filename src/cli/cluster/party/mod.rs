//! `quorate party`: founds a cluster together with other organisations, and changes its parties.

pub mod assemble;
mod change;
mod join;
mod new;

use crate::Failure;
use crate::globals::Globals;
use clap::Subcommand;
use quorate_state::RawService;

/// Found a cluster with other organisations, or change its parties
///
/// To found a cluster, each party runs 'new', anyone runs 'assemble', and each party runs 'join'.
/// No private key leaves its host.
#[derive(Subcommand)]
pub enum Command {
    New(new::New),
    Sign(new::Sign),
    Assemble(assemble::Assemble),
    Join(join::Join),
    #[command(flatten)]
    Change(change::Command),
}

impl Command {
    pub fn run(self, globals: &Globals, service: &dyn RawService) -> Result<(), Failure> {
        match self {
            Command::New(command) => command.run(globals),
            Command::Sign(command) => command.run(globals),
            Command::Assemble(command) => command.run(globals),
            Command::Join(command) => command.run(globals, service),
            Command::Change(command) => command.run(globals),
        }
    }
}
