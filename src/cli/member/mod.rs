//! `quorate member`: the replicas of a running cluster.

mod signing;

use super::Failure;
use super::access::{CommonArgs, print};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets::NOTHING};
use quorate_client::{Client, Error};
use quorate_config as config;
use quorate_config::keys;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{ReplicaId, Span};
use quorate_core::wire::{Blob, List};
use quorate_message::{
    Admins, Change, Command as Signable, Contact, Learner, Overview, Parameters, SignedCommand,
};
use serde_json::json;
pub(super) use signing::Signatures;
use signing::Signing;
use std::path::PathBuf;

/// List, add, replace or remove the members of a running cluster
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate member list --config admin/config/client-0.toml
  quorate member new --dir quorate --cluster cluster.toml --id 4 --address db5:7100
  quorate member replace --config admin/config/client-0.toml --admin-key admin/keys/admin-0.key \\
      3 --by 4 --name dune --address db5:7100 --tls-key KEY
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
    /// Replace the list of admin keys
    Admins(SetAdmins),
    /// Generate an admin key
    Key(NewKey),
    /// Co-sign and submit a change that another administrator has saved
    Sign(signing::Sign),
    /// Show or co-sign a saved change on a machine that cannot reach the cluster
    SignOffline(signing::SignOffline),
}

/// List the members and any pending change
#[derive(Args)]
pub struct ShowMembers {
    #[command(flatten)]
    common: CommonArgs,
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
    /// Name of the new replica; it may be that of the member it replaces [default: replica-ID]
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
    signing: Signing,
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
    signing: Signing,
}

/// Remove a member, or a replica that has not joined yet
#[derive(Args)]
pub struct Remove {
    /// ID of the replica
    id: u16,
    #[command(flatten)]
    signing: Signing,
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
    signing: Signing,
}

/// Change cluster parameters
///
/// Parameters have the same names as in cluster.toml. 'quorate member list -o json' shows the current
/// values.
#[derive(Args)]
pub struct SetParameters {
    /// New values, e.g. window=1024
    #[arg(required = true, value_name = "NAME=VALUE")]
    changes: Vec<String>,
    #[command(flatten)]
    signing: Signing,
}

/// Replace the list of admin keys
#[derive(Args)]
pub struct SetAdmins {
    /// Names and public keys of all administrators, effective from the next epoch
    #[arg(required = true, value_name = "NAME=KEY", value_parser = parse_admin)]
    admins: Vec<(Name, PublicKey)>,
    /// Number of admin signatures that a change requires
    #[arg(long, value_name = "N", default_value_t = 1)]
    needed: u16,
    #[command(flatten)]
    signing: Signing,
}

/// Generate an admin key, and print its public key
#[derive(Args)]
pub struct NewKey {
    /// File to write the private key to; must not exist
    file: PathBuf,
}

impl Command {
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Command::List(command) => command.run(),
            Command::New(command) => command.run(),
            Command::Add(Add { id, replica, signing }) => {
                signing.submit(|_, _| Ok(replica.admission(*id, None)))
            }
            Command::Replace(Replace { id, by, replica, signing }) => {
                signing.submit(|_, _| Ok(replica.admission(*by, Some(ReplicaId(*id)))))
            }
            Command::Remove(Remove { id, signing }) => {
                signing.submit(|_, _| Ok(Change::Remove(ReplicaId(*id))))
            }
            Command::Move(Move { id, address, signing }) => {
                let address = Blob::from(address.as_str());
                signing.submit(|_, _| Ok(Change::Move(ReplicaId(*id), address.clone())))
            }
            Command::Set(command) => command.run(),
            Command::Admins(command) => command.run(),
            Command::Key(command) => command.run(),
            Command::Sign(command) => command.run(),
            Command::SignOffline(command) => command.run(),
        }
    }
}

impl SetParameters {
    fn run(&self) -> Result<(), Failure> {
        self.signing.submit(|overview, file| {
            require_no_change(overview)?;
            let configuration = &overview.configuration;
            let parameters = file.changed_parameters(&configuration.parameters, &self.changes);
            let parameters = parameters.map_err(Failure::usage)?;
            if parameters == configuration.parameters {
                return Err(Failure::usage("the cluster already has these parameters"));
            }
            require_safe_times(&configuration.parameters, &parameters)?;
            if let Some(committee) = configuration.committee() {
                parameters.check_for(committee).map_err(Failure::usage)?;
            }
            Ok(Change::SetParameters(parameters))
        })
    }
}

impl SetAdmins {
    fn run(&self) -> Result<(), Failure> {
        self.signing.submit(|overview, _| {
            require_no_change(overview)?;
            let names = self.admins.iter().map(|(name, _)| name.clone()).collect();
            let keys = self.admins.iter().map(|(_, key)| *key).collect();
            Ok(Change::SetAdmins(Admins { keys, names, needed: self.needed }))
        })
    }
}

fn parse_admin(text: &str) -> Result<(Name, PublicKey), Box<dyn std::error::Error + Send + Sync>> {
    let (name, key) =
        text.split_once('=').ok_or("write NAME=KEY, as 'quorate member list' does")?;
    Ok((name.parse()?, key.parse()?))
}

impl NewKey {
    fn run(&self) -> Result<(), Failure> {
        if let Some(directory) = self.file.parent() {
            keys::make_folder(directory)
                .map_err(|error| keys::KeyError::Write { path: self.file.clone(), error })?;
        }
        keys::require_private_parent(&self.file)?;
        let key = keys::generate().map_err(Failure::local)?;
        keys::store(&self.file, &key)?;
        print(format!("{}\n", key.public()).as_bytes())
    }
}

/// Refuses times that could stop the cluster, or let one faulty replica end epoch after epoch.
fn require_safe_times(present: &Parameters, next: &Parameters) -> Result<(), Failure> {
    let (tolerance, spacing) = (next.time_tolerance, next.recovery_spacing);
    let is_safe = (Span::seconds(1)..=Span::seconds(60)).contains(&tolerance);
    if tolerance != present.time_tolerance && !is_safe {
        // No command could undo it: backups would accept no batch.
        let message = "time_tolerance must be from 1s to 60s: with a lower value, replicas could reject every batch";
        return Err(Failure::usage(message));
    }
    let is_safe = (Span::seconds(60)..=Span::seconds(86_400)).contains(&spacing);
    if spacing != present.recovery_spacing && !is_safe {
        return Err(Failure::usage(
            "recovery_spacing must be from 1m to 1d: with a lower value, one faulty replica could force constant epoch changes",
        ));
    }
    Ok(())
}

/// Refuses a change that would undo the one in progress.
fn require_no_change(overview: &Overview) -> Result<(), Failure> {
    if overview.is_ending {
        let message = "another change is in progress: wait until 'quorate member list' shows none";
        return Err(Failure::refused(message));
    }
    Ok(())
}

impl NewReplica {
    fn admission(&self, id: u16, replaces: Option<ReplicaId>) -> Change {
        let (identity, address) = (self.tls_key, Blob::from(self.address.as_str()));
        let name = self.name.clone().unwrap_or_else(|| Name::numbered("replica", id));
        Change::Admit(Learner { id: ReplicaId(id), name, identity, address, replaces })
    }
}

impl New {
    fn run(&self) -> Result<(), Failure> {
        let New { dir, cluster, id, address, admin_port } = self;
        let made = config::init_replica(dir, cluster, *id, address, *admin_port);
        let (path, key) = made.map_err(Failure::local)?;
        let text = format!(
            "Created the files of replica {id}.\n\nNext steps:\n  On a host with an admin key, \
             run 'quorate member add {id}' or 'quorate member replace OLD --by {id}' with\n    \
             --name NAME --address {address} --tls-key {key}\n  Then start the replica here:\n    quorate node \
             --config {}\n",
            path.display()
        );
        print(text.as_bytes())
    }
}

fn ask(common: &CommonArgs) -> Result<Overview, Failure> {
    common.with_client(async |client| overview(client).await)
}

impl ShowMembers {
    fn run(&self) -> Result<(), Failure> {
        let overview = ask(&self.common)?;
        let file = self.common.config()?.cluster;
        let parameters = file.table_of(&overview.configuration.parameters);
        let json = overview_json(&overview, &parameters);
        self.common.output().print(&overview_text(&overview), &json)
    }
}

/// Queries the current members. This needs no admin key.
pub(super) async fn overview(client: &Client) -> Result<Overview, Failure> {
    let command = Signable { after: Default::default(), changes: List::default() };
    let question = SignedCommand { command, signatures: List::default() };
    let unanswered = |error| match error {
        Error::Unknown { .. } => {
            let message = "no quorum: too few replicas responded; run 'quorate status' to see which are missing";
            Failure::no_quorum(message)
        }
        error => error.into(),
    };
    let result = client.command(&question).await.map_err(unanswered)?;
    result.map_err(Failure::refused)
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

fn overview_text(overview: &Overview) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(["REPLICA", "NAME", "STATE", "ADDRESS", "TLS KEY"]);
    let mut add = |contact: Contact<'_>, name: &Name, state: &str| {
        let address = match String::from_utf8_lossy(contact.address) {
            address if address.is_empty() => "as in cluster.toml".to_string(),
            address => address.into_owned(),
        };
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
    let needed = present.admins.needed;
    let keys: String =
        present.admins.iter().map(|(name, key)| format!("\n  {name}={key}")).collect();
    format!(
        "epoch {}: {}\n\n{table}\n\nadministrators, of which {needed} must sign a change:{keys}\n",
        present.epoch,
        state_of(overview)
    )
}

fn overview_json(overview: &Overview, parameters: &toml::Table) -> serde_json::Value {
    let text = |bytes: &Blob| String::from_utf8_lossy(bytes).into_owned();
    let members = overview.configuration.members.iter().map(|member| {
        json!({
            "id": member.id.0,
            "name": member.name.as_str(),
            "address": text(&member.address),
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
    let admins = &overview.configuration.admins;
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
