//! `quorate ledger`: the total order of all operations, for auditors.

mod compare;
mod filter;
mod follow;
mod requirements;
mod show;
mod verify;

use crate::Failure;
use crate::globals::Globals;
use clap::Subcommand;
use quorate_receipt::Encoding;
use quorate_state::RawService;
use std::sync::Arc;

/// Keep, verify and search the history of all operations
///
/// A ledger is a directory with every batch of requests that the cluster has committed, in order
/// and signed by the replicas. Each batch has a sequence number, which is comparable to a Raft
/// index. You can use a ledger for audits, or to restore the cluster to a point in time.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate ledger follow audit
  quorate ledger verify audit --cluster cluster.toml --cluster-id $ID
  quorate ledger show audit --key contract/1 --config client.toml
  quorate ledger compare ours theirs --config client.toml")]
pub enum Command {
    Follow(follow::Follow),
    Verify(verify::Verify),
    Show(show::Show),
    Compare(compare::Compare),
}

impl Command {
    pub fn run(
        &self,
        globals: &Globals,
        service: Arc<dyn RawService>,
        encoding: Encoding,
    ) -> Result<(), Failure> {
        match self {
            Command::Follow(command) => command.run(globals, service),
            Command::Verify(command) => command.run(globals, service, encoding),
            Command::Show(command) => command.run(globals, service, encoding),
            Command::Compare(command) => command.run(globals, service),
        }
    }
}
