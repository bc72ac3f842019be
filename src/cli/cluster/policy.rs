//! `quorate policy`: protects prefixes from any single party.

use super::amend::{DeleteKeys, ReassignKeys};
use super::proposing::{Proposing, query_overview};
use crate::Failure;
use crate::globals::Globals;
use clap::{Args, Subcommand, ValueEnum};
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::governance::policies;
use quorate_admin::governance::policies::{ListedPolicy, own_client};
use quorate_client::KeyRange;
use quorate_client::internal::ReadMode;
use quorate_core::name::Name;
use quorate_core::wire::Blob;
use quorate_kv::{Content, Range};
use quorate_state::{Policy, PolicyRefusal, Protection};
use serde::Serialize;
use std::fmt;

/// List, set or lift the policies that protect prefixes
///
/// A policy restricts how the keys under a prefix can change, so that no single party (an
/// organisation that takes part in the cluster) can tamper with shared records. It applies to every
/// client, even to one with all rights.
#[derive(Subcommand)]
pub enum Command {
    /// List all policies
    #[command(after_help = "Examples:
  quorate policy list")]
    List,
    /// Propose a policy for an empty prefix, or a change to a consent policy
    ///
    /// For each party in --parties, the proposal also gives the client that has the party's name
    /// the right to read and write the prefix. Policies cannot overlap, and protected keys cannot
    /// have a lease.
    ///
    /// To replace a consent policy, the approvers of the proposal must include as many of the
    /// policy's parties as a change of its keys would need.
    #[command(after_help = "Examples:
  quorate policy set audit/ write-once --admin-key keys/admin.key
  quorate policy set names/ owned --parties acme,bolt --admin-key keys/admin.key
  quorate policy set contracts/ consent --parties acme,bolt,cora --needed 2 \\
      --admin-key keys/admin.key")]
    Set(Set),
    /// Propose to lift the policy of a prefix
    ///
    /// To lift a consent policy, the approvers must include as many of the policy's parties as a
    /// change of its keys would need.
    #[command(after_help = "Examples:
  quorate policy lift names/ --admin-key keys/admin.key")]
    Lift {
        /// The prefix; write \xNN for an arbitrary byte
        #[arg(value_parser = parse_escaped)]
        prefix: Blob,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Propose to delete keys that are owned or write-once
    ///
    /// The policy stays in force, and other keys are not affected. Any client with write access can
    /// create the deleted keys again, so to take a name away from a squatter, use
    /// 'quorate policy reassign-keys' instead.
    #[command(after_help = "Examples:
  quorate policy delete-keys audit/leaked-password --admin-key keys/admin.key")]
    DeleteKeys(DeleteKeys),
    /// Propose to give keys that are owned or write-once to another party
    ///
    /// The proposal sets the value of the keys as well as their owner. Otherwise, the current owner
    /// could change a value just before the last approval, and the new owner would appear to have
    /// written it. Deleting a key does not block the proposal either.
    #[command(after_help = "Examples:
  quorate policy reassign-keys names/acme --to acme --value acme.example --admin-key keys/admin.key")]
    ReassignKeys(ReassignKeys),
}

#[derive(Args)]
pub struct Set {
    /// The prefix; write \xNN for an arbitrary byte
    #[arg(value_parser = parse_escaped)]
    prefix: Blob,
    /// The kind of policy
    policy: Kind,
    /// The parties that may write the prefix; under a consent policy, those whose consent counts
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        required_if_eq("policy", "consent")
    )]
    parties: Vec<Name>,
    /// How many of the parties in --parties must consent to each change [default: all, which gives
    /// each of them a veto]
    #[arg(long, value_name = "N", requires = "parties")]
    needed: Option<u16>,
    /// Set a consent policy without granting any rights, e.g. because the parties will give their
    /// consent through other clients
    #[arg(long, requires = "parties")]
    no_rights: bool,
    #[command(flatten)]
    proposing: Proposing,
}

#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    /// A key can be created, but never changed or deleted
    WriteOnce,
    /// Only the party that created a key can change or delete it
    Owned,
    /// Each change needs the consent of several parties; see 'quorate consent'
    Consent,
}

pub fn parse_escaped(text: &str) -> Result<Blob, &'static str> {
    quorate_config::unescape(text)
        .map(Blob::from)
        .ok_or("a backslash must begin \\xNN; write \\x5c for the backslash itself")
}

pub(super) fn query_policies(globals: &Globals) -> Result<Vec<Protection>, Failure> {
    globals.with_client(async |client| Ok(policies(client).await?))
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::List => {
                let parties = query_overview(globals)?.admins.names;
                let policies = query_policies(globals)?;
                let policies = policies.iter().map(|set| PolicyRow::new(set, &parties)).collect();
                globals.output().show(&PolicyList { policies })
            }
            Command::Set(command) => command.run(globals),
            Command::DeleteKeys(command) => command.run(globals),
            Command::ReassignKeys(command) => command.run(globals),
            Command::Lift { prefix, proposing } => {
                let current = query_policies(globals)?;
                proposing.run(globals, |planner| planner.change_policy(&current, prefix, None))
            }
        }
    }
}

impl Set {
    fn run(self, globals: &Globals) -> Result<(), Failure> {
        let Set { prefix, policy, mut parties, needed, no_rights, proposing } = self;
        parties.sort();
        parties.dedup();
        let policy = match policy {
            Kind::Consent => Policy::Consent {
                needed: needed.unwrap_or(parties.len().try_into().unwrap_or(u16::MAX)),
                parties: parties.clone().into(),
            },
            _ if needed.is_some() || no_rights => {
                return Err(Failure::usage(
                    "--needed and --no-rights are only for a consent policy: omit them",
                ));
            }
            Kind::WriteOnce => Policy::WriteOnce,
            Kind::Owned => Policy::Owned,
        };
        if prefix.ends_with(b"*") {
            note!(
                "WARNING: '*' is no wildcard, so the policy covers only keys with a literal '*': omit it"
            );
        }
        let current = query_policies(globals)?;
        let old = current
            .iter()
            .find(|protection| protection.prefix == prefix)
            .map(|protection| &protection.policy);
        if !old.is_some_and(|old| *old == policy || policy.may_take_over_from(old)) {
            require_empty(globals, &prefix)?;
        }
        let named_before = old.map_or(&[][..], Policy::parties);
        let dropped = Vec::from_iter(named_before.iter().filter(|party| !parties.contains(party)));
        let writers = if no_rights { Vec::new() } else { parties };
        let clients = globals.with_client(async |client| Ok(client.clients().await?))?;
        let clients = Vec::from_iter(clients.into_iter().map(|(_, record)| record));
        proposing.run(globals, |planner| {
            let changes = planner.set_policy_for(&current, prefix, policy, &writers, &clients)?;
            for party in writers.iter().filter(|party| own_client(party, &clients).is_none()) {
                note!(
                    "{party} has no client of its own name, so none of its clients gets a right: see \
                     'quorate client rights --help'"
                );
            }
            for party in &dropped {
                note!(
                    "the clients of {party} can no longer consent, but keep their rights: see \
                     'quorate client rights --help'"
                );
            }
            Ok(changes)
        })
    }
}

/// Refuses a prefix that has keys, which saves the other parties a vote in vain. The cluster checks
/// the prefix again, so it does no harm if this client cannot read it.
fn require_empty(globals: &Globals, prefix: &[u8]) -> Result<(), Failure> {
    let first = Range { limit: 1, content: Content::Keys, ..Range::of(KeyRange::prefix(prefix)) };
    match globals.run(async |store| store.range(first, ReadMode::Quorum).await) {
        Ok(read) if !read.found.items.is_empty() => Err(Failure::refused(PolicyRefusal::NotEmpty)),
        Ok(_) | Err(_) => Ok(()),
    }
}

#[derive(Serialize)]
struct PolicyList {
    policies: Vec<PolicyRow>,
}

#[derive(Serialize)]
struct PolicyRow {
    #[serde(flatten)]
    policy: ListedPolicy,
    /// The parties that the policy names, but that have left the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed_parties: Vec<Name>,
}

impl PolicyRow {
    fn new(protection: &Protection, current_parties: &[Name]) -> PolicyRow {
        let mut removed_parties = protection.policy.parties().to_vec();
        removed_parties.retain(|party| !current_parties.contains(party));
        PolicyRow { policy: ListedPolicy::new(protection), removed_parties }
    }

    fn cells(&self) -> [String; 2] {
        let [prefix, mut policy] = self.policy.text.clone();
        for party in &self.removed_parties {
            policy += &format!("; {party} has left");
        }
        [prefix, policy]
    }
}

impl fmt::Display for PolicyList {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.policies.is_empty() {
            return writeln!(out, "no policies");
        }
        let mut table = Table::new();
        table.load_style(NOTHING).set_header(["PREFIX", "POLICY"]);
        table.add_rows(self.policies.iter().map(PolicyRow::cells));
        writeln!(out, "{table}")
    }
}
