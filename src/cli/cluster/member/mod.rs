//! `quorate member`: the replicas of a running cluster.

use super::proposal::exchange::{self, PublicFile};
use super::proposal::{Context, Proposing};
use crate::globals::Globals;
use crate::output::print;
use crate::{Failure, files};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::governance::overview;
use quorate_config as config;
use quorate_config::{ClusterFile, keys};
use quorate_core::crypto::{Ed25519, PublicKey, Scheme};
use quorate_core::name::Name;
use quorate_core::types::{Committee, ReplicaId};
use quorate_core::wire::Blob;
use quorate_message::parameters::Assignment;
use quorate_message::proposal::MAX_CHANGES;
use quorate_message::{
    AdminRequest, Admins, Change, CommandRefusal, Contact, Overview, ReplicaRef,
};
use serde_json::json;
use std::path::PathBuf;

/// List, add, replace or remove the members of a running cluster
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate member list --config admin/config/client-0.toml
  quorate member new --dir quorate --cluster cluster.toml --id 4 --address db5:7100
  quorate member replace --config admin/config/client-0.toml --admin-key admin/keys/admin-0.key \\
      3 --by 4 --address db5:7100 --tls-key KEY
  quorate node --config quorate/config/replica-4.toml")]
pub enum Command {
    /// List the members and any pending change
    List(ShowMembers),
    /// Create the files of a replica that joins a running cluster
    New(New),
    /// Add a new replica to the cluster
    Add(Add),
    /// Replace a member with a new replica
    Replace(Replace),
    /// Remove a member, or a replica that has not joined yet
    Remove(Remove),
    /// Change the address of a member
    Move(Move),
    /// Change cluster parameters
    Set(SetParameters),
    /// Add or remove administrators, or replace your admin key
    Admins(SetAdmins),
    /// Generate an admin key
    Key(NewKey),
}

/// List the members and any pending change
#[derive(Args)]
pub struct ShowMembers {
    #[command(flatten)]
    common: Globals,
}

/// Create the files of a replica that joins a running cluster
///
/// Run this on the host of the new replica. Its private key does not leave the host.
#[derive(Args)]
pub struct New {
    /// Directory for the new files
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The cluster file, cluster.toml
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// ID of the new replica; must not be used by a current member
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(0..128))]
    id: u16,
    /// Address for replicas and clients, as host:port
    #[arg(long)]
    address: String,
    /// Admin port for metrics and health checks, on loopback only
    #[arg(long, value_name = "PORT", default_value_t = 7200)]
    admin_port: u16,
}

/// The identity of a new replica, as `quorate member new` prints it.
#[derive(Args)]
struct NewReplica {
    /// Name of the new replica; a party's replica has the party's name [default: that of the member it
    /// replaces, unless its party was removed; or replica-ID]
    #[arg(long)]
    name: Option<Name>,
    /// Address of the new replica, as host:port
    #[arg(long)]
    address: String,
    /// Public TLS key of the new replica
    #[arg(long, value_name = "KEY")]
    tls_key: PublicKey,
}

/// Add a new replica to the cluster
#[derive(Args)]
pub struct Add {
    /// ID of the new replica
    id: u16,
    #[command(flatten)]
    replica: NewReplica,
    #[command(flatten)]
    proposing: Proposing,
}

/// Replace a member with a new replica
///
/// The old member stays until the new one has copied the state and takes over.
#[derive(Args)]
pub struct Replace {
    /// ID of the member to replace
    id: u16,
    /// ID of the new replica
    #[arg(long, value_name = "N")]
    by: u16,
    #[command(flatten)]
    replica: NewReplica,
    #[command(flatten)]
    proposing: Proposing,
}

/// Remove a member, or a replica that has not joined yet
#[derive(Args)]
pub struct Remove {
    /// ID of the replica
    id: u16,
    #[command(flatten)]
    proposing: Proposing,
}

/// Change the address of a member
///
/// Run this while the replica is still at its old address. Move it once the next epoch has started.
#[derive(Args)]
pub struct Move {
    /// ID of the member
    id: u16,
    /// New address for replicas and clients, as host:port
    #[arg(long)]
    address: String,
    #[command(flatten)]
    proposing: Proposing,
}

/// Change cluster parameters
///
/// Parameters have the same names as in cluster.toml. 'quorate member list -o json' shows the current
/// values.
#[derive(Args)]
pub struct SetParameters {
    /// New values, e.g. window=1024
    #[arg(required = true, value_name = "NAME=VALUE")]
    changes: Vec<Assignment>,
    #[command(flatten)]
    proposing: Proposing,
}

/// Add or remove administrators, replace your admin key, or change how many must approve
#[derive(Args)]
pub struct SetAdmins {
    /// File from 'quorate member key --name': a new administrator, or the proposer's next key
    #[arg(long, value_name = "FILE", required_unless_present_any = ["remove", "needed"])]
    set: Vec<PathBuf>,
    /// The public key that 'quorate member key' printed, one for each --set; without it, the command asks
    #[arg(long, value_name = "KEY", requires = "set")]
    fingerprint: Vec<String>,
    /// Remove this administrator, and revoke all its clients
    #[arg(long, value_name = "NAME")]
    remove: Vec<Name>,
    /// Number of approvals that a change requires [default: a quorum, if the number of administrators changes]
    #[arg(long, value_name = "N")]
    needed: Option<u16>,
    #[command(flatten)]
    proposing: Proposing,
}

/// Generate an admin key, and print its public key
#[derive(Args)]
pub struct NewKey {
    /// File to write the private key to; must not exist
    file: PathBuf,
    /// Also write NAME.admin, a public request for 'quorate member admins --set'
    #[arg(long)]
    name: Option<Name>,
}

impl Command {
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Command::List(command) => command.run(),
            Command::New(command) => command.run(),
            Command::Add(Add { id, replica, proposing }) => {
                proposing.run(|context| Ok(vec![replica.admission(*id, None, context.overview)]))
            }
            Command::Replace(Replace { id, by, replica, proposing }) => proposing.run(|context| {
                Ok(vec![replica.admission(
                    *by,
                    Some(find(context.overview, *id)?),
                    context.overview,
                )])
            }),
            Command::Remove(Remove { id, proposing }) => {
                proposing.run(|context| Ok(vec![Change::Remove(find(context.overview, *id)?)]))
            }
            Command::Move(Move { id, address, proposing }) => proposing.run(|context| {
                Ok(vec![Change::Move(find(context.overview, *id)?, address.as_str().into())])
            }),
            Command::Set(command) => command.run(),
            Command::Admins(command) => command.run(),
            Command::Key(command) => command.run(),
        }
    }
}

/// The members of the next epoch, and the replicas that may join.
pub fn planned(overview: &Overview) -> impl Iterator<Item = ReplicaRef> {
    let members = overview.next.iter().map(|next| (next.member.contact(), &next.member.name));
    let all =
        members.chain(overview.learners.iter().map(|learner| (learner.contact(), &learner.name)));
    all.map(|(Contact { id, identity, .. }, name)| ReplicaRef { id, name: name.clone(), identity })
}

pub fn find(overview: &Overview, id: u16) -> Result<ReplicaRef, Failure> {
    let found = planned(overview).find(|replica| replica.id.0 == id);
    found.ok_or_else(|| Failure::refused(CommandRefusal::NotAMember(ReplicaId(id))))
}

/// The address of a replica. The state has none for a first replica that has not moved.
pub fn address_of(contact: &Contact<'_>, file: &ClusterFile) -> String {
    match file.replicas.get(usize::from(contact.id.0)) {
        Some(first) if contact.address.is_empty() => first.address.clone(),
        _ => contact.address.escape_ascii().to_string(),
    }
}

/// The number of approvals that faulty administrators can neither give nor withhold.
pub fn admin_quorum(count: usize) -> usize {
    u16::try_from(count).ok().and_then(Committee::new).map_or(count / 2 + 1, Committee::quorum)
}

/// Sets the number of approvals for `count` administrators, if it has to change. The default is a quorum.
pub fn set_needed(admins: &Admins, count: usize, needed: Option<u16>) -> Option<Change> {
    let default = u16::try_from(admin_quorum(count)).ok().filter(|_| count != admins.names.len());
    needed.or(default).filter(|needed| *needed != admins.needed).map(Change::SetNeeded)
}

impl SetParameters {
    fn run(&self) -> Result<(), Failure> {
        self.proposing.run(|Context { overview, .. }| {
            let from = overview.next_parameters;
            let to = from.with(&self.changes);
            if to == from {
                return Err(Failure::usage("the cluster already has these parameters"));
            }
            if let Some(committee) = overview.configuration.committee() {
                to.check_for(committee).map_err(Failure::usage)?;
            }
            Ok(vec![Change::SetParameters { from, to }])
        })
    }
}

impl SetAdmins {
    /// Loads the requests. Anyone who carried a file could have swapped it, so the user confirms each key.
    fn confirmed_requests(&self) -> Result<Vec<AdminRequest>, Failure> {
        let mut requests = Vec::new();
        for (index, path) in self.set.iter().enumerate() {
            let request = AdminRequest::load(path)?;
            if !Ed25519.verify_all(&request.checks()) {
                return Err(exchange::forged(path));
            }
            let shown = format!("administrator {}; fingerprint {}", request.name, request.key);
            let given = self.fingerprint.get(index).map(String::as_str);
            exchange::confirm(&shown, request.key, "fingerprint", given)?;
            requests.push(request);
        }
        Ok(requests)
    }

    fn run(&self) -> Result<(), Failure> {
        let requests = self.confirmed_requests()?;
        self.proposing.run(|Context { overview: Overview { admins, .. }, .. }| {
            let mut changes: Vec<Change> = self.remove.iter().cloned().map(Change::RemoveAdmin).collect();
            let mut count = admins.names.len().saturating_sub(changes.len());
            for request in requests {
                count += usize::from(!admins.names.contains(&request.name));
                changes.push(Change::SetAdmin(request));
            }
            changes.extend(set_needed(admins, count, self.needed));
            match changes.len() {
                0 => Err(Failure::usage("the cluster already needs this many approvals")),
                1..=MAX_CHANGES => Ok(changes),
                _ => Err(Failure::usage(format!(
                    "a proposal has at most {MAX_CHANGES} changes, that of --needed included: make several"
                ))),
            }
        })
    }
}

impl NewKey {
    fn run(&self) -> Result<(), Failure> {
        if let Some(directory) = self.file.parent() {
            keys::make_folder(directory)
                .map_err(|error| keys::KeyError::Write { path: self.file.clone(), error })?;
        }
        keys::require_private_parent(&self.file)?;
        let key = keys::generate().map_err(Failure::local)?;
        let request = self.name.as_ref().map(|name| (PathBuf::from(format!("{name}.admin")), name));
        request.iter().try_for_each(|(path, _)| files::require_new(path))?;
        keys::store(&self.file, &key)?;
        if let Some((path, name)) = request {
            files::write_new(&path, AdminRequest::new(name.clone(), &key).to_text().as_bytes())?;
            note!(
                "Wrote {}. Each approver should compare this public key with you:",
                path.display()
            );
        }
        print(format!("{}\n", key.public()).as_bytes())
    }
}

impl NewReplica {
    fn admission(&self, id: u16, replaces: Option<ReplicaRef>, overview: &Overview) -> Change {
        let inherited = replaces.as_ref().map(|replaced| &replaced.name);
        // Nobody may propose the name of a removed party (GV-5).
        let inherited = inherited.filter(|name| !overview.removed_parties.contains(name));
        let name = self.name.as_ref().or(inherited);
        let name = name.cloned().unwrap_or_else(|| Name::numbered("replica", id));
        let replica = ReplicaRef { id: ReplicaId(id), name, identity: self.tls_key };
        Change::Admit { replica, address: self.address.as_str().into(), replaces }
    }
}

impl New {
    fn run(&self) -> Result<(), Failure> {
        let New { dir, cluster, id, address, admin_port } = self;
        let made = config::init_replica(dir, cluster, *id, address, *admin_port);
        let (path, key) = made.map_err(Failure::local)?;
        let file = config::ClusterFile::load(&path.with_file_name("cluster.toml"))?;
        let (cluster, epoch) = (file.id().0, file.describe_epoch());
        let text = format!(
            "Created the files of replica {id} for cluster {cluster},\nin {epoch}.\n\nNext steps:\n  \
             Compare both ids with 'quorate config check cluster.toml' at a running replica.\n  \
             On a host with an admin key, \
             run 'quorate member add {id}' or 'quorate member replace OLD --by {id}' with\n    \
             --address {address} --tls-key {key}\n  Then start the replica here:\n    quorate node \
             --config {}\n",
            path.display()
        );
        print(text.as_bytes())
    }
}

fn ask(common: &Globals) -> Result<Overview, Failure> {
    common.with_client(async |client| Ok(overview(client).await?))
}

impl ShowMembers {
    fn run(&self) -> Result<(), Failure> {
        let overview = ask(&self.common)?;
        let file = self.common.config()?.cluster;
        let json = overview_json(&overview, &file);
        self.common.output().print(&overview_text(&overview, &file), &json)
    }
}

fn state_of(overview: &Overview) -> String {
    if let Some(end) = overview.end {
        return format!("ends at number {end}");
    }
    if !overview.is_ending {
        return "no end is planned".into();
    }
    let missing = overview.next.iter().filter(|next| !next.has_announced);
    let missing: Vec<String> = missing.map(|next| next.member.name.label(next.member.id)).collect();
    format!("a change waits about two minutes for {}", missing.join(", "))
}

fn overview_text(overview: &Overview, file: &ClusterFile) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(["REPLICA", "NAME", "STATE", "ADDRESS", "TLS KEY"]);
    let mut add = |contact: Contact<'_>, name: &Name, state: &str| {
        let address = address_of(&contact, file);
        let key = contact.identity.to_string();
        table.add_row([contact.id.to_string(), name.to_string(), state.into(), address, key]);
    };
    let (present, next) = (&overview.configuration, &overview.next);
    for member in &*present.members {
        let stays = next.iter().any(|next| next.member.id == member.id);
        add(member.contact(), &member.name, if stays { "member" } else { "leaves" });
    }
    let joins = next.iter().filter(|next| present.member(next.member.id).is_none());
    joins.for_each(|next| add(next.member.contact(), &next.member.name, "joins"));
    for learner in &*overview.learners {
        let replaced = |id: ReplicaId| format!("may replace {id}");
        let state = learner.replaces.map_or_else(|| "may join".into(), replaced);
        add(learner.contact(), &learner.name, &state);
    }
    let needed = overview.admins.needed;
    let keys: String =
        overview.admins.iter().map(|(name, key)| format!("\n  {name}={key}")).collect();
    format!(
        "epoch {}: {}\n\n{table}\n\nadministrators, of which {needed} must approve a change:{keys}\n",
        present.epoch,
        state_of(overview)
    )
}

fn overview_json(overview: &Overview, file: &ClusterFile) -> serde_json::Value {
    let parameters = overview.configuration.parameters;
    let text = |bytes: &Blob| String::from_utf8_lossy(bytes).into_owned();
    let members = overview.configuration.members.iter().map(|member| {
        json!({
            "id": member.id.0,
            "name": member.name.as_str(),
            "address": address_of(&member.contact(), file),
            "tls_key": member.identity.to_string(),
        })
    });
    let learners = overview.learners.iter().map(|learner| {
        json!({
            "id": learner.id.0,
            "name": learner.name.as_str(),
            "address": text(&learner.address),
            "tls_key": learner.identity.to_string(),
            "replaces": learner.replaces.map(|id| id.0),
        })
    });
    let admins = &overview.admins;
    let next = overview
        .next
        .iter()
        .map(|next| json!({"id": next.member.id.0, "has_announced_key": next.has_announced}));
    json!({
        "epoch": overview.configuration.epoch.0,
        "start": overview.configuration.start.0,
        "members": members.collect::<Vec<_>>(),
        "joining": learners.collect::<Vec<_>>(),
        "parameters": parameters,
        "admins": admins.keys.iter().map(PublicKey::to_string).collect::<Vec<_>>(),
        "admin_names": admins.names.iter().map(Name::as_str).collect::<Vec<_>>(),
        "admin_signatures": admins.needed,
        "next_members": next.collect::<Vec<_>>(),
        "is_ending": overview.is_ending,
        "end": overview.end.map(|end| end.0),
    })
}
