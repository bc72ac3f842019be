//! `quorate ledger`: the total order of all operations, for auditors.

mod compare;
mod filter;
mod follow;
pub mod offline;
mod requirements;
mod show;
mod subjects;
pub mod summary;
mod verify;

use crate::Failure;
use clap::Subcommand;
use quorate_session::statement::Encoding;
use quorate_state::RawService;
use std::sync::Arc;

/// Keep, verify and search the history of all operations
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate ledger follow audit --config demo/config/client-0.toml
  quorate ledger verify audit --cluster demo/config/cluster.toml
  quorate ledger show audit --key contract/1 --cluster demo/config/cluster.toml
  quorate ledger compare ours theirs --cluster demo/config/cluster.toml")]
pub enum Command {
    Follow(follow::Follow),
    Verify(verify::Verify),
    Show(show::Show),
    Compare(compare::Compare),
}

impl Command {
    pub fn run(&self, service: Arc<dyn RawService>, encoding: Encoding) -> Result<(), Failure> {
        match self {
            Command::Follow(command) => command.run(service),
            Command::Verify(command) => command.run(service),
            Command::Show(command) => command.run(service, encoding),
            Command::Compare(command) => command.run(service),
        }
    }
}
