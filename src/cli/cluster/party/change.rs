//! Adds, removes and replaces the parties of a running cluster.

use super::admin_key::load_confirmed_key;
use crate::Failure;
use crate::cluster::proposing::{Approvals, Proposing};
use crate::cluster::request_files::confirm;
use crate::globals::Globals;
use clap::{Args, Subcommand};
use quorate_admin::founding::load_party;
use quorate_admin::governance::{Arrival, Departure, PublicFile};
use quorate_core::name::Name;
use quorate_core::types::ReplicaId;
use quorate_message::{AdminRequest, PartyRequest, describe};
use std::path::{Path, PathBuf};

#[derive(Subcommand)]
pub enum Command {
    /// Propose to add a party
    ///
    /// If you pass a file from 'quorate party new --first-client-only', the party joins with a
    /// replica and a first client. If you pass a file from 'quorate party new-key', the party has neither, and only
    /// takes part in approving proposals.
    #[command(after_help = "Examples:
  quorate party add echo.party --admin-key keys/admin.key
  quorate party add echo.admin --admin-key keys/admin.key")]
    Add(Add),
    /// Propose to remove a party, with or without its replicas, and to revoke all its clients
    #[command(after_help = "Examples:
  quorate party remove dune --admin-key keys/admin.key
  quorate party remove dune --keep-replicas --admin-key keys/admin.key")]
    Remove {
        /// Names of the parties that leave
        #[arg(required = true, value_name = "NAME")]
        names: Vec<Name>,
        /// Keep the replicas of these parties in the cluster
        #[arg(long)]
        keep_replicas: bool,
        #[command(flatten)]
        approvals: Approvals,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Propose to put a new party in the place of another
    #[command(after_help = "Examples:
  quorate party replace dune echo.party --admin-key keys/admin.key
  quorate party replace dune echo.admin --keep-replicas --admin-key keys/admin.key")]
    Replace {
        /// Name of the party that leaves
        name: Name,
        /// Keep the replicas of the departing party in the cluster
        #[arg(long)]
        keep_replicas: bool,
        #[command(flatten)]
        new: Add,
    },
    /// Propose how many parties must approve a proposal
    #[command(after_help = "Examples:
  quorate party approvals 4 --admin-key keys/admin.key")]
    Approvals {
        /// Number of approvals. You need --force for fewer than a quorum, which could take over the
        /// cluster, or for all parties, because one lost admin key would then block every change
        #[arg(value_name = "N")]
        count: u16,
        #[command(flatten)]
        proposing: Proposing,
    },
}

#[derive(Args)]
pub struct Add {
    /// One file for each new party, from 'quorate party new' or 'quorate party new-key'; at most
    /// one of these parties may have a replica
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// ID of the new replica [default: one above the highest in use]
    #[arg(long, value_name = "N")]
    replica: Option<u16>,
    /// A file's fingerprint, which you should get from its author over a channel that you trust;
    /// pass one for each FILE, in the same order. If omitted, the command asks you to confirm the
    /// fingerprint
    #[arg(long)]
    fingerprint: Vec<String>,
    #[command(flatten)]
    approvals: Approvals,
    #[command(flatten)]
    proposing: Proposing,
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::Add(new) => new.run(globals, &Departure::default()),
            Command::Remove { names, keep_replicas, approvals, proposing } => {
                let departure = Departure { parties: names, keeps_replicas: keep_replicas };
                proposing.run(globals, |planner| {
                    planner.change_parties(&departure, Arrival::default(), approvals.count)
                })
            }
            Command::Replace { name, keep_replicas, new } => {
                new.run(globals, &Departure { parties: vec![name], keeps_replicas: keep_replicas })
            }
            Command::Approvals { count, proposing } => proposing.run(globals, |planner| {
                planner.change_parties(&Departure::default(), Arrival::default(), Some(count))
            }),
        }
    }
}

impl Add {
    fn run(self, globals: &Globals, departure: &Departure) -> Result<(), Failure> {
        let arrival = self.load_arrival(globals)?;
        let approvals = self.approvals.count;
        self.proposing.run(globals, |planner| planner.change_parties(departure, arrival, approvals))
    }

    fn load_arrival(&self, globals: &Globals) -> Result<Arrival, Failure> {
        if self.fingerprint.len() > self.files.len() {
            return Err(Failure::usage(
                "there are more fingerprints than files: pass one --fingerprint for each file",
            ));
        }
        let mut arrival = Arrival { replica: self.replica.map(ReplicaId), ..Arrival::default() };
        let mut fingerprints = self.fingerprint.iter().map(String::as_str);
        for file in &self.files {
            let fingerprint = fingerprints.next();
            if AdminRequest::is_kind_of(file) {
                arrival.without_replica.push(load_confirmed_key(globals, file, fingerprint)?);
            } else if arrival.with_replica.is_none() {
                arrival.with_replica = Some(load_confirmed_party(file, fingerprint)?);
            } else {
                return Err(Failure::usage(
                    "only one party with a replica can join at a time: propose them one by one",
                ));
            }
        }
        if arrival.replica.is_some() && arrival.with_replica.is_none() {
            return Err(Failure::usage(
                "no file brings a replica: omit --replica, or pass a file from 'quorate party new'",
            ));
        }
        Ok(arrival)
    }
}

fn load_confirmed_party(path: &Path, given: Option<&str>) -> Result<PartyRequest, Failure> {
    let file = load_party(path)?;
    let name = file.founder().name();
    let party = file.to_request()?;
    let fingerprint = party.fingerprint();
    let rights = describe::rights(&party.rights);
    let address = party.address.escape_ascii();
    let shown =
        format!("party {name} at {address}; its client {rights}; fingerprint {fingerprint}");
    confirm(&shown, fingerprint, "fingerprint", given)?;
    Ok(party)
}
