//! Adds, removes and replaces the parties of a running cluster.

use crate::Failure;
use crate::cluster::proposing::{Approvals, Proposing};
use crate::cluster::requests::Fingerprint;
use crate::globals::Globals;
use clap::{Args, Subcommand};
use quorate_admin::founding::load_party;
use quorate_config::founding::FoundingError;
use quorate_core::name::Name;
use quorate_core::types::ReplicaId;
use quorate_message::describe;
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Command {
    /// Propose to add a party: its administrator, its replica and its first client
    #[command(after_help = "Examples:
  quorate party add echo.party --admin-key keys/admin.key")]
    Add(Add),
    /// Propose to remove a party's administrator and replicas, and to revoke all its clients
    #[command(after_help = "Examples:
  quorate party remove dune --admin-key keys/admin.key")]
    Remove {
        /// Name of the party that leaves
        name: Name,
        #[command(flatten)]
        approvals: Approvals,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Propose to put a new party in the place of another
    #[command(after_help = "Examples:
  quorate party replace dune echo.party --admin-key keys/admin.key")]
    Replace {
        /// Name of the party that leaves
        name: Name,
        #[command(flatten)]
        new: Add,
    },
}

#[derive(Args)]
pub struct Add {
    /// The new party's file, from 'quorate party new'
    file: PathBuf,
    /// ID of its replica [default: one above the highest in use]
    #[arg(long, value_name = "N")]
    replica: Option<u16>,
    #[command(flatten)]
    fingerprint: Fingerprint,
    #[command(flatten)]
    approvals: Approvals,
    #[command(flatten)]
    proposing: Proposing,
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::Add(new) => new.run(globals, None),
            Command::Remove { name, approvals, proposing } => {
                proposing.run(globals, |planner| planner.remove_party(&name, approvals.count))
            }
            Command::Replace { name, new } => new.run(globals, Some(&name)),
        }
    }
}

impl Add {
    fn run(self, globals: &Globals, old: Option<&Name>) -> Result<(), Failure> {
        let file = load_party(&self.file)?;
        let name = file.founder().name();
        let party = file.to_request().ok_or_else(|| FoundingError::Unsigned(name.clone()))?;
        let fingerprint = party.fingerprint();
        let rights = describe::rights(&party.rights);
        let address = party.address.escape_ascii();
        let shown =
            format!("party {name} at {address}; its client {rights}; fingerprint {fingerprint}");
        self.fingerprint.confirm(&shown, fingerprint)?;
        let replica = self.replica.map(ReplicaId);
        let approvals = self.approvals.count;
        self.proposing.run(globals, |planner| planner.add_party(party, replica, old, approvals))
    }
}
