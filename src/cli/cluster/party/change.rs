//! Adds, removes and replaces the parties of a running cluster.

use crate::Failure;
use crate::cluster::proposing::{Approvals, Proposing};
use crate::cluster::requests::Fingerprint;
use crate::globals::Globals;
use clap::{Args, Subcommand};
use quorate_admin::founding::load_party;
use quorate_admin::governance::{Departure, OldReplica};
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
    /// Propose to remove a party's administrator and replica, and to revoke all its clients
    #[command(after_help = "Examples:
  quorate party remove dune --admin-key keys/admin.key")]
    Remove {
        #[command(flatten)]
        leaving: Leaving,
        #[command(flatten)]
        approvals: Approvals,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Propose to put a new party in the place of another
    #[command(after_help = "Examples:
  quorate party replace dune echo.party --admin-key keys/admin.key")]
    Replace {
        #[command(flatten)]
        leaving: Leaving,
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

#[derive(Args)]
pub struct Leaving {
    /// Name of the party that leaves
    name: Name,
    /// ID of its replica, or 'none' if it has no replica [default: the replica with its name]
    #[arg(long, value_name = "N|none", value_parser = parse_old_replica)]
    old_replica: Option<OldReplica>,
}

fn parse_old_replica(text: &str) -> Result<OldReplica, &'static str> {
    match text.parse() {
        Ok(id) => Ok(OldReplica::Id(ReplicaId(id))),
        Err(_) if text == "none" => Ok(OldReplica::None),
        Err(_) => Err("expected a replica ID, or 'none'"),
    }
}

impl From<Leaving> for Departure {
    fn from(Leaving { name, old_replica }: Leaving) -> Departure {
        Departure { name, replica: old_replica.unwrap_or(OldReplica::Named) }
    }
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::Add(new) => new.run(globals, None),
            Command::Remove { leaving, approvals, proposing } => proposing
                .run(globals, |planner| planner.remove_party(&leaving.into(), approvals.count)),
            Command::Replace { leaving, new } => new.run(globals, Some(&leaving.into())),
        }
    }
}

impl Add {
    fn run(self, globals: &Globals, old: Option<&Departure>) -> Result<(), Failure> {
        let file = load_party(&self.file)?;
        let name = file.founder().name();
        let party = file.to_request().ok_or_else(|| FoundingError::Unsigned(name.clone()))?;
        let (fingerprint, rights) = (party.fingerprint(), describe::rights(&party.rights));
        let address = party.address.escape_ascii();
        let shown =
            format!("party {name} at {address}; its client {rights}; fingerprint {fingerprint}");
        self.fingerprint.confirm(&shown, fingerprint)?;
        let (replica, approvals) = (self.replica.map(ReplicaId), self.approvals.count);
        self.proposing.run(globals, |planner| planner.add_party(party, replica, old, approvals))
    }
}
