//! `quorate party`: founds a cluster together with other organisations, and changes its parties.

use super::clients::warn_about_wildcard;
use super::member::{find, planned, set_needed};
use super::proposal::{Context, Proposing, exchange};
use crate::audit::restore::{describe_base, show_progress};
use crate::{Failure, files};
use clap::{Args, Subcommand};
use quorate_config::founding::{self, FoundingError, PartyOptions};
use quorate_config::party::{PartyFile, default_grants};
use quorate_config::paths::CONFIG;
use quorate_config::{
    ClusterFile, ConfigError, Grant, InstallError, base_file, install_epochs, keys,
};
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{Committee, ReplicaId};
use quorate_message::command::MAX_COMMAND_BYTES;
use quorate_message::{Change, CommandRefusal, Overview, Parameters, ReplicaRef, describe};
use quorate_state::{Base, RawService};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

/// Found a cluster with other organisations, or change its parties, without sharing private keys
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate party new acme --address q.acme.example:7100 --dir /etc/quorate
  quorate init --name trade --party *.party --dir out
  quorate party join out/cluster.toml --dir /etc/quorate
  quorate party replace dune echo.party --admin-key keys/admin.key")]
pub enum Command {
    /// Create a party's private keys, and its public party file
    ///
    /// Run this on the host of the party's replica. It writes NAME.party to the current directory. It
    /// never overwrites a key, and is safe to repeat.
    New(New),
    /// Sign a party file with an admin key that is kept on another machine
    Sign(Sign),
    /// Check a cluster file, and write this party's configuration
    ///
    /// Refuses the file unless it lists this party exactly as in its party file. Prints what the party
    /// agrees to, and the cluster id to compare with the other parties. Safe to repeat.
    Join(Join),
    /// Propose to add a party: its administrator, its replica and its first client
    Add(Add),
    /// Propose to remove a party's administrator and replica, and to revoke all its clients
    Remove(Remove),
    /// Propose to put a new party in the place of another
    Replace(Replace),
}

#[derive(Args)]
pub struct Add {
    /// The new party's file, from 'quorate party new'
    file: PathBuf,
    /// ID of its replica [default: one above the highest in use]
    #[arg(long, value_name = "N")]
    replica: Option<u16>,
    /// The fingerprint that 'quorate party new' printed; without it, the command asks
    #[arg(long)]
    fingerprint: Option<String>,
    #[command(flatten)]
    approval: Approval,
}

#[derive(Args)]
struct Leaving {
    /// Name of the party that leaves
    name: Name,
    /// ID of its replica, or 'none' if it has no replica [default: the replica with its name]
    #[arg(long, value_name = "N|none", value_parser = parse_old_replica)]
    old_replica: Option<OldReplica>,
}

#[derive(Clone, Copy)]
enum OldReplica {
    Id(u16),
    None,
}

fn parse_old_replica(text: &str) -> Result<OldReplica, &'static str> {
    match text {
        "none" => Ok(OldReplica::None),
        _ => text.parse().map(OldReplica::Id).map_err(|_| "expected a replica ID, or 'none'"),
    }
}

#[derive(Args)]
pub struct Remove {
    #[command(flatten)]
    leaving: Leaving,
    #[command(flatten)]
    approval: Approval,
}

#[derive(Args)]
pub struct Replace {
    #[command(flatten)]
    leaving: Leaving,
    #[command(flatten)]
    new: Add,
}

#[derive(Args)]
struct Approval {
    /// Number of approvals that later changes require [default: a quorum, if the number of parties changes]
    #[arg(long, value_name = "N")]
    needed: Option<u16>,
    #[command(flatten)]
    proposing: Proposing,
}

impl Leaving {
    /// The party's replica. Only its name ties a replica to a party, so a missing one is never ignored.
    fn replica(&self, overview: &Overview) -> Result<Option<ReplicaRef>, Failure> {
        let name = &self.name;
        match (self.old_replica, planned(overview).find(|replica| replica.name == *name)) {
            (Some(OldReplica::Id(id)), None) => find(overview, id).map(Some),
            (Some(OldReplica::None), None) => Ok(None),
            (None, None) => Err(Failure::refused(format!(
                "no replica has the name {name}, so the party's replica would keep its vote: find it with \
                 'quorate member list' and pass --old-replica N, or --old-replica none if it has no replica"
            ))),
            (None, Some(named)) => Ok(Some(named)),
            (Some(OldReplica::Id(id)), Some(named)) if named.id.0 == id => Ok(Some(named)),
            (Some(_), Some(named)) => Err(Failure::usage(format!(
                "replica {} has the name {name}: omit --old-replica, and remove any other replica of the \
                 party with 'quorate member remove'",
                named.id
            ))),
        }
    }

    /// The changes with which the party leaves, except that of its member; and that member.
    fn departure(&self, overview: &Overview) -> Result<(Vec<Change>, Option<ReplicaRef>), Failure> {
        if !overview.admins.names.contains(&self.name) {
            return Err(Failure::refused(CommandRefusal::NotAnAdmin));
        }
        let replica = self.replica(overview)?;
        let id = replica.as_ref().map(|replica| replica.id);
        // An admitted successor of its replica could still join, under any name.
        let mut changes = Vec::new();
        for learner in &*overview.learners {
            if id.is_some() && (Some(learner.id) == id || learner.replaces == id) {
                changes.push(Change::Remove(find(overview, learner.id.0)?));
            }
        }
        changes.push(Change::RemoveAdmin(self.name.clone()));
        let is_member = overview.next.iter().any(|next| Some(next.member.id) == id);
        Ok((changes, replica.filter(|_| is_member)))
    }
}

impl Add {
    fn run(&self, leaving: Option<&Leaving>) -> Result<(), Failure> {
        let party = load_complete(&self.file)?;
        let (fingerprint, rights) = (party.fingerprint(), describe::rights(&party.rights));
        let shown = format!(
            "party {} at {}; its client {rights}; fingerprint {fingerprint}",
            party.name,
            party.address.escape_ascii()
        );
        exchange::confirm(&shown, fingerprint, "fingerprint", self.fingerprint.as_deref())?;
        self.approval.proposing.run(|context| {
            let Context { overview, file, .. } = context;
            let departure = leaving.map(|leaving| leaving.departure(overview)).transpose()?;
            let (mut changes, replaces) = departure.unwrap_or_default();
            let current = overview.configuration.members.iter().map(|member| member.id);
            let used =
                planned(overview).map(|replica| replica.id).chain(current).map(|id| id.0 + 1);
            let first = u16::try_from(file.replicas.len()).unwrap_or(u16::MAX);
            let replica = ReplicaId(self.replica.unwrap_or_else(|| used.fold(first, u16::max)));
            changes.push(Change::AddParty { party: Box::new(party), replica, replaces });
            let count = overview.admins.names.len() + usize::from(leaving.is_none());
            changes.extend(set_needed(&overview.admins, count, self.approval.needed));
            Ok(changes)
        })
    }
}

fn load_complete(path: &Path) -> Result<quorate_message::PartyRequest, Failure> {
    let file = PartyFile::load(path).map_err(unusable)?;
    file.to_request().ok_or_else(|| FoundingError::Unsigned(file.founder().name().clone()).into())
}

impl Remove {
    fn run(&self) -> Result<(), Failure> {
        self.approval.proposing.run(|context| {
            let (mut changes, replica) = self.leaving.departure(context.overview)?;
            let admins = &context.overview.admins;
            changes.extend(replica.map(Change::Remove));
            changes.extend(set_needed(admins, admins.names.len() - 1, self.approval.needed));
            Ok(changes)
        })
    }
}

#[derive(Args)]
pub struct New {
    /// Name of the party, and of its replica, administrator and first client
    name: Name,
    /// Address of its replica, as host:port
    #[arg(long)]
    address: String,
    /// Directory for its keys and configuration
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Right of its first client: r:PREFIX, w:PREFIX or rw:PREFIX; may be repeated [default: rw:NAME/ r:]
    #[arg(long, value_name = "RIGHT")]
    allow: Vec<Grant>,
    /// Rate limit of its first client, in writes per second on average
    #[arg(long, value_name = "WRITES")]
    max_rate: Option<NonZeroU32>,
    /// Storage quota of its first client, in bytes
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(..1 << 63))]
    max_bytes: Option<u64>,
    /// Use this admin key from 'quorate member key' on another machine, instead of creating one here
    #[arg(long, value_name = "KEY")]
    admin_public_key: Option<PublicKey>,
}

#[derive(Args)]
pub struct Sign {
    /// The party file; the signature is added to it
    file: PathBuf,
    /// Private admin key
    #[arg(long, value_name = "FILE")]
    admin_key: PathBuf,
    /// The fingerprint that 'quorate party new' printed; without it, the command asks
    #[arg(long)]
    fingerprint: Option<String>,
}

#[derive(Args)]
pub struct Join {
    /// The cluster file that 'quorate init --party' wrote
    cluster: PathBuf,
    /// The directory that was given to 'quorate party new'
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Data directory of the replica [default: DIR/data/replica]
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
    /// Admin port for metrics and health checks, on loopback only
    #[arg(long, value_name = "PORT", default_value_t = 7200)]
    admin_port: u16,
    /// To join a running cluster: the ID of this party's replica, as the executed proposal shows it
    #[arg(long, value_name = "N", requires = "client", value_parser = clap::value_parser!(u16).range(0..128))]
    replica: Option<u16>,
    /// To join a running cluster: the ID of this party's first client
    #[arg(long, value_name = "N", requires = "replica")]
    client: Option<u32>,
}

impl Command {
    pub fn run(&self, service: &dyn RawService) -> Result<(), Failure> {
        match self {
            Command::New(command) => command.run(),
            Command::Sign(command) => command.run(),
            Command::Join(command) => command.run(service),
            Command::Add(command) => command.run(None),
            Command::Remove(command) => command.run(),
            Command::Replace(Replace { leaving, new }) => new.run(Some(leaving)),
        }
    }
}

impl From<FoundingError> for Failure {
    fn from(error: FoundingError) -> Failure {
        use FoundingError as E;
        match error {
            E::Option(_) | E::ClusterName(_) | E::Count(_) => Failure::usage(error),
            E::SameName(_)
            | E::SameAddress(..)
            | E::SameKey(..)
            | E::Unsigned(_)
            | E::NotFounding
            | E::NotListed(_)
            | E::Altered { .. } => Failure::not_verified(error),
            E::OtherParty { .. }
            | E::NoParty(_)
            | E::OtherCluster(_)
            | E::Exists(_)
            | E::Init(_)
            | E::Config(_)
            | E::Key(_) => Failure::local(error),
        }
    }
}

/// The failure for a file from another party that cannot be loaded.
pub fn unusable(error: ConfigError) -> Failure {
    match error {
        ConfigError::Read { .. } => Failure::local(error),
        _ => Failure::not_verified(error),
    }
}

/// Adds the later epochs of a given cluster file to an installed one. Returns the installed one.
pub fn update_cluster_file(path: &Path, given: ClusterFile) -> Result<ClusterFile, Failure> {
    install_epochs(path, given.id(), given.epoch_proofs).map_err(|error| {
        let problem = format!("cannot update {} with the given cluster file ({error})", path.display());
        match error {
            InstallError::Fork => Failure::not_verified(format!(
                "{problem}: run 'quorate config check' on both, compare the epoch's id with the other \
                 parties, and replace the false file"
            )),
            InstallError::OtherCluster(_) => Failure::local(format!("{problem}: correct the given file, or use a new directory or volume")),
            InstallError::Io(_) => Failure::local(format!("{problem}: check that it is intact, and writable for this user")),
        }
    })?;
    Ok(ClusterFile::load(path)?)
}

impl New {
    fn run(&self) -> Result<(), Failure> {
        let New { name, address, dir, allow, max_rate, max_bytes, admin_public_key } = self;
        warn_about_wildcard(&Grant::rights(allow));
        let options = PartyOptions {
            directory: dir.clone(),
            name: name.clone(),
            address: address.clone(),
            allow: if allow.is_empty() { default_grants(name) } else { allow.clone() },
            max_rate: max_rate.map(NonZeroU32::get),
            max_bytes: *max_bytes,
            admin_key: *admin_public_key,
        };
        let output = format!("{name}.party");
        let file = founding::new_party(&options, output.as_ref())?;
        say!("Wrote {output}: public keys, signed by their owner.");
        say!("Fingerprint: {}", file.founder().fingerprint());
        say!("The private keys are in {}, and must stay on this host.", dir.join("keys").display());
        say!("\nNext steps:");
        if !file.is_complete() {
            say!("  On the machine with the admin key:");
            say!("    quorate party sign {output} --admin-key FILE");
        }
        say!("  Send {output} to the other parties. With the files of all parties:");
        say!("    quorate init --name CLUSTER --party *.party --dir out");
        say!("    quorate party join out/cluster.toml --dir {}", dir.display());
        say!(
            "  To join a running cluster instead, tell each party the fingerprint, and let one run:"
        );
        say!("    quorate party add {output} --admin-key FILE");
        Ok(())
    }
}

impl Sign {
    fn run(&self) -> Result<(), Failure> {
        let path = self.file.display();
        let file = PartyFile::load(&self.file).map_err(unusable)?;
        let file = file.signed_by_admin(&keys::load(&self.admin_key, false)?).ok_or_else(|| {
            Failure::usage(format!(
                "{path} lists another admin key: pass the key whose public key was given to \
                 'quorate party new'"
            ))
        })?;
        let fingerprint = file.founder().fingerprint();
        let fields = file.founder().fields().into_iter();
        let fields: Vec<String> =
            fields.map(|(name, value)| format!("  {name} = {value}")).collect();
        let shown = format!("{path}:\n{}\nFingerprint: {fingerprint}", fields.join("\n"));
        exchange::confirm(&shown, fingerprint, "fingerprint", self.fingerprint.as_deref())?;
        files::replace(&self.file, file.to_text().as_bytes())?;
        say!("Signed {path}. Send it to the other parties.");
        Ok(())
    }
}

impl Join {
    /// The checked base of a restored cluster. A party that joins later fetches the state instead.
    fn load_base(&self, file: &ClusterFile) -> Result<Option<Base>, Failure> {
        let Some(origin) = file.origin.as_ref().filter(|_| self.replica.is_none()) else {
            return Ok(None);
        };
        let missing = || {
            Failure::local(format!(
                "this cluster starts from a restored state, but {} is missing: copy it together with the \
                 cluster file, or run the same 'quorate init --restore' yourself",
                base_file::path(&self.cluster).display()
            ))
        };
        let base = base_file::load(&self.cluster, origin, show_progress("checking"));
        // The base is deleted after the first checkpoint, and a repeated join does not need it.
        let has_joined = self.dir.join(CONFIG).join("cluster.toml").exists();
        match base.map_err(unusable)? {
            None if !has_joined => Err(missing()),
            base => Ok(base),
        }
    }

    fn run(&self, service: &dyn RawService) -> Result<(), Failure> {
        let file = ClusterFile::load(&self.cluster).map_err(unusable)?;
        let data = self.data.as_ref().map(std::path::absolute).transpose();
        let data = data.map_err(|error| Failure::usage(format!("invalid --data: {error}")))?;
        let data = data.map(|path| path.display().to_string());
        let admitted = self.replica.zip(self.client);
        let base = self.load_base(&file)?;
        let restored = base.as_ref().map(|base| describe_base(&file, base, service)).transpose()?;
        if admitted.is_some() {
            say!(
                "The cluster as it was founded. 'quorate member list' and 'quorate client list' show later changes."
            );
            say!("\n{}\n", describe(&file, None, None));
        }
        let joined = founding::join(&self.dir, &file, self.admin_port, data.as_deref(), admitted)?;
        // A repeated join keeps the installed file, whose addresses and epoch may differ.
        let installed = joined.replica.with_file_name("cluster.toml");
        let file = update_cluster_file(&installed, file)?;
        if admitted.is_some() {
            say!(
                "Wrote the configuration of {} for cluster {},\nin {}.",
                joined.name,
                file.id().0,
                file.describe_epoch()
            );
            say!(
                "\nNext steps:\n  Compare both ids with 'quorate config check cluster.toml' at every other party.\n  Only if all have the same:"
            );
            say!("    quorate node --config {}", joined.replica.display());
            say!("    quorate status --config {}", joined.client.display());
            return Ok(());
        }
        if let Some(base) = &base {
            base_file::store(&installed, base, show_progress("copying")).map_err(Failure::local)?;
        }
        say!("{}", describe(&file, Some(&joined.name), restored.as_deref()));
        if !file.epoch_proofs.is_empty() {
            say!("\nThe cluster is in {}: compare that id, too.", file.describe_epoch());
        }
        if joined.is_repeated {
            say!("\n{} has already joined this cluster: its files were kept.", joined.name);
            say!(
                "To change the data directory or the admin port, edit {}.",
                joined.replica.display()
            );
        }
        say!("\nNext steps:");
        say!(
            "  Compare the whole id and the addresses with every other party, over a channel that you trust."
        );
        say!("  Only if all have the same:");
        say!("    quorate node --config {}", joined.replica.display());
        say!("    quorate status --config {}", joined.client.display());
        Ok(())
    }
}

/// Says in plain words what the parties agree to. `restored` describes the base and all clients of a restored cluster.
pub fn describe(file: &ClusterFile, own: Option<&Name>, restored: Option<&str>) -> String {
    let count = file.replicas.len();
    let committee = u16::try_from(count).ok().and_then(Committee::new);
    let committee = committee.expect("a loaded cluster file is valid");
    let (needed, faults) = (usize::from(file.admins.needed), committee.faults());
    let mut warnings = Vec::new();

    let mut text = format!(
        "Cluster {}: {count} parties, tolerates {faults} faulty.\n",
        file.name.escape_debug()
    );
    text += "\nEach party has one replica and one admin key:\n";
    for (id, replica) in file.replicas.iter().enumerate() {
        let you = if Some(&replica.name) == own { " (you)" } else { "" };
        text += &format!(
            "  {}{you}: replica {id} at {}\n",
            replica.name,
            replica.address.escape_debug()
        );
    }
    text += &format!("\nChanges need the approval of {needed} of the {count} parties.\n");
    if needed < committee.quorum() {
        let quorum = committee.quorum();
        warnings.push(format!(
            "any {needed} of the parties can take over the cluster; the default is {quorum}"
        ));
    } else if needed > count - faults {
        warnings.push("faulty parties can block every change, even their own removal".into());
    }

    if let Some(origin) = &file.origin {
        let restored = restored
            .unwrap_or("Without base.state, only 'quorate client list' can show the clients.\n");
        text += &format!(
            "\nThe cluster continues cluster {}\nafter its sequence number {}. To prove that, each party runs the same \
             'quorate init --restore'.\n\n{restored}",
            origin.cluster.0, origin.seq
        );
    } else {
        text += "\nFirst clients:\n";
        for client in &file.clients {
            text += &format!("  {} {}\n", client.name, describe::rights(&client.rights()));
        }
    }
    for client in &file.clients {
        let (name, allow) = (&client.name, &client.allow);
        if allow.iter().any(|grant| grant.writes_outside(&format!("{name}/"))) {
            warnings.push(format!("the client of {name} may write outside \"{name}/\""));
        }
    }
    if file.origin.is_none() && file.clients.iter().any(|client| client.max_bytes.is_none()) {
        text +=
            "  A client without a quota can fill the store: see 'quorate party new --max-bytes'.\n";
    }
    if file.parameters.bundle_bytes.min(file.parameters.result_bytes) < 2 * MAX_COMMAND_BYTES as u64
    {
        warnings.push("bundle_bytes or result_bytes is so low that proposals may not fit".into());
    }

    let changed: Vec<String> = Parameters::default()
        .diff(file.parameters)
        .map(|it| format!("  {} = {} (default: {})\n", it.name, it.to, it.from))
        .collect();
    if changed.is_empty() {
        text += "\nAll parameters have their defaults.\n";
    } else {
        text += &format!("\nParameters that differ from the defaults:\n{}", changed.concat());
    }

    for warning in warnings {
        text += &format!("\nWARNING: {warning}.\n");
    }
    text + &format!(
        "\nCluster id: {}\nThe id covers all keys and everything above except the addresses. Whoever \
         controls an\naddress can cut that replica off, but cannot impersonate it.",
        file.id().0
    )
}
