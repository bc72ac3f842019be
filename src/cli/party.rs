//! `quorate party`: founds a cluster together with other organisations.

use super::{Failure, files};
use clap::{Args, Subcommand};
use quorate_config::founding::{self, FoundingError, PartyOptions};
use quorate_config::party::{PartyFile, default_grants};
use quorate_config::{ClusterFile, ConfigError, Grant, keys};
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::Committee;
use quorate_message::Parameters;
use std::path::PathBuf;

/// Found a cluster with other organisations, without sharing private keys
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate party new acme --address q.acme.example:7100 --dir /etc/quorate
  quorate init --name trade --party *.party --dir out
  quorate party join out/cluster.toml --dir /etc/quorate")]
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
}

impl Command {
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Command::New(command) => command.run(),
            Command::Sign(command) => command.run(),
            Command::Join(command) => command.run(),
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
pub(super) fn unusable(error: ConfigError) -> Failure {
    match error {
        ConfigError::Read { .. } => Failure::local(error),
        _ => Failure::not_verified(error),
    }
}

impl New {
    fn run(&self) -> Result<(), Failure> {
        let New { name, address, dir, allow, admin_public_key } = self;
        let options = PartyOptions {
            directory: dir.clone(),
            name: name.clone(),
            address: address.clone(),
            allow: if allow.is_empty() { default_grants(name) } else { allow.clone() },
            admin_key: *admin_public_key,
        };
        let output = format!("{name}.party");
        let file = founding::new_party(&options, output.as_ref())?;
        say!("Wrote {output}: public keys, signed by their owner.");
        say!("The private keys are in {}, and must stay on this host.", dir.join("keys").display());
        say!("\nNext steps:");
        if !file.is_complete() {
            say!("  On the machine with the admin key:");
            say!("    quorate party sign {output} --admin-key FILE");
        }
        say!("  Send {output} to the other parties. With the files of all parties:");
        say!("    quorate init --name CLUSTER --party *.party --dir out");
        say!("    quorate party join out/cluster.toml --dir {}", dir.display());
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
        files::replace(&self.file, file.to_text().as_bytes())?;
        say!("Signed {path}:");
        file.founder().fields().iter().for_each(|(field, value)| say!("  {field} = {value}"));
        say!("\nSend it to the other parties.");
        Ok(())
    }
}

impl Join {
    fn run(&self) -> Result<(), Failure> {
        let file = ClusterFile::load(&self.cluster).map_err(unusable)?;
        let data = self.data.as_ref().map(std::path::absolute).transpose();
        let data = data.map_err(|error| Failure::usage(format!("invalid --data: {error}")))?;
        let data = data.map(|path| path.display().to_string());
        let joined = founding::join(&self.dir, &file, self.admin_port, data.as_deref())?;
        // A repeated join keeps the installed file, whose addresses may differ.
        let installed = joined.replica.with_file_name("cluster.toml");
        let file = ClusterFile::load(&installed).map_err(unusable)?;
        say!("{}", describe(&file, Some(&joined.name)));
        if joined.is_repeated {
            say!("\n{} has already joined this cluster: its files were kept.", joined.name);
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

/// Says in plain words what the parties agree to.
pub(super) fn describe(file: &ClusterFile, own: Option<&Name>) -> String {
    let count = file.replicas.len();
    let committee = u16::try_from(count).ok().and_then(Committee::new);
    let committee = committee.expect("a loaded cluster file is valid");
    let (needed, faults) = (usize::from(file.admins.needed), committee.faults());
    let mut warnings = Vec::new();

    let mut text = format!("Cluster {}: {count} parties, tolerates {faults} faulty.\n", file.name);
    text += "\nEach party has one replica and one admin key:\n";
    for (id, replica) in file.replicas.iter().enumerate() {
        let you = if Some(&replica.name) == own { " (you)" } else { "" };
        text += &format!("  {}{you}: replica {id} at {}\n", replica.name, replica.address);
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

    text += "\nFirst clients:\n";
    for client in &file.clients {
        let (name, allow) = (&client.name, &client.allow);
        let rights: Vec<String> = allow.iter().map(Grant::describe).collect();
        let rights = if rights.is_empty() { "access no keys".into() } else { rights.join("; ") };
        text += &format!("  {name} may {rights}\n");
        if allow.iter().any(|grant| grant.writes_outside(&format!("{name}/"))) {
            warnings.push(format!("the client of {name} may write outside \"{name}/\""));
        }
    }
    text += "  No client has a quota yet: each one that may write can fill the store.\n";

    let defaults = file.table_of(&Parameters::default());
    let parameters = file.table_of(&file.parameters);
    let changed = parameters.iter().filter(|(name, value)| defaults[*name] != **value);
    let changed: Vec<String> = changed
        .map(|(name, value)| format!("  {name} = {value} (default: {})\n", defaults[name]))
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
