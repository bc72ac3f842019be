//! `quorate init`: creates the files of a trial cluster.

use crate::globals::Globals;
use crate::{Failure, binary_name};
use clap::Args;
use quorate_admin::founding::SetupError;
use quorate_admin::governance::require_sound_choice;
use quorate_config::paths::CONFIG;
use quorate_config::{ClusterFile, InitOptions, Layout, Ports};
use quorate_core::name::Name;
use quorate_core::types::{Committee, Digest};
use quorate_message::parameters::Assignment;
use quorate_message::{Parameters, version};
use quorate_receipt::Encoding;
use serde::Serialize;
use std::path::PathBuf;
use std::slice;

/// Create a trial cluster on this machine
///
/// The cluster belongs to the parties acme, bolt, cora and dune. Each has a replica, an admin key
/// such as keys/admin-acme.key, and a client such as config/client-acme.toml, which may write only
/// under the party's name. The client in config/client-0.toml has all rights, and belongs to no
/// party.
///
/// The command never overwrites a file. Do not use such a cluster in production, because this
/// machine holds every private key; use 'quorate party' instead.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate init --dir demo
  quorate init --dir demo --parties north,east,south,west
  quorate init --dir demo --replicas 7 --clients 20 --name payments
  quorate init --dir demo --host 10.0.0.5 --base-port 9000")]
pub struct Init {
    #[command(flatten)]
    new: NewCluster,
    /// Name of the cluster
    #[arg(long, default_value = "demo")]
    name: String,
    #[command(flatten)]
    trial: Trial,
    /// Other names for the parties, one for each replica
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', conflicts_with = "replicas")]
    parties: Vec<Name>,
    /// Succeed without a change if the directory already has a trial cluster, e.g. in a container
    /// that starts again
    #[arg(long)]
    if_missing: bool,
}

#[derive(Args)]
pub struct NewCluster {
    /// Directory for the new files
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Parameter of the new cluster, e.g. window=1024; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_first_parameter)]
    pub set: Vec<Assignment>,
}

/// Refuses a value that is never right, and a protocol version that this binary cannot write. With
/// such a version, the new file would be taken for that of another release.
fn parse_first_parameter(text: &str) -> Result<Assignment, String> {
    let assignment = text.parse::<Assignment>().map_err(|error| error.to_string())?;
    let chosen = Parameters::recommended().with(slice::from_ref(&assignment));
    require_sound_choice(&Parameters::recommended(), &chosen).map_err(|error| error.to_string())?;
    if chosen.are_supported() {
        return Ok(assignment);
    }
    Err(format!(
        "this binary does not support that protocol version: omit the option to get version {}",
        version::LATEST
    ))
}

#[derive(Args)]
pub struct Trial {
    /// Number of replicas; the cluster tolerates (N-1)/3 faulty ones, rounded down. At most ten of
    /// the replicas belong to parties
    #[arg(long, value_name = "N", default_value_t = 4,
          value_parser = clap::value_parser!(u16).range(4..=100))]
    replicas: u16,
    /// Number of clients with all rights
    #[arg(long, value_name = "N", default_value_t = 1,
          value_parser = clap::value_parser!(u32).range(0..=100_000))]
    clients: u32,
    /// Host name or address of all replicas
    #[arg(long, default_value = "127.0.0.1")]
    host: String,
    /// Replica N listens on PORT + N; its admin port is 100 higher
    #[arg(long, value_name = "PORT", default_value_t = 7100,
          value_parser = clap::value_parser!(u16).range(1..))]
    base_port: u16,
}

#[derive(Serialize)]
pub struct CreatedTrial {
    pub cluster: Digest,
}

impl Init {
    pub fn run(self, globals: &Globals, encoding: Encoding) -> Result<(), Failure> {
        if let Some(existing) = self.new.existing_trial().filter(|_| self.if_missing) {
            let cluster = ClusterFile::load(&existing)?.id().0;
            let text = format!("Kept cluster {} in {}.\n", cluster.short(), self.new.dir.display());
            return globals.output().print(&text, &CreatedTrial { cluster });
        }
        let options = self.trial.options(&self.new, &self.name);
        let options = match self.parties.as_slice() {
            [] => options.with_trial_parties(),
            names => options.with_parties(names),
        };
        let options = options.map_err(SetupError::Founding)?;
        let layout = quorate_config::init(&options).map_err(SetupError::Init)?;
        let text = describe_trial(&options, &layout, encoding);
        globals.output().print(&text, &CreatedTrial { cluster: layout.id.0 })
    }
}

impl NewCluster {
    /// The cluster file of a trial cluster in the directory.
    pub fn existing_trial(&self) -> Option<PathBuf> {
        Some(self.dir.join(CONFIG).join("cluster.toml")).filter(|path| path.exists())
    }
}

impl Trial {
    pub fn options(&self, new: &NewCluster, name: &str) -> InitOptions {
        InitOptions {
            directory: new.dir.clone(),
            name: name.into(),
            replicas: self.replicas,
            clients: self.clients,
            host: self.host.clone(),
            ports: Ports::From(self.base_port),
            parameters: Parameters::recommended().with(&new.set),
            ..InitOptions::default()
        }
    }
}

/// The suggested first request is a `put` for the store, and otherwise `status`.
pub fn describe_trial(
    InitOptions { name, replicas, clients: unlimited, parties, .. }: &InitOptions,
    layout: &Layout,
    encoding: Encoding,
) -> String {
    let faults = Committee::new(*replicas).expect("clap checked the range").faults();
    let binary = binary_name();
    let id = layout.id.0.short();
    let dir = layout.directory.display();
    let clients = layout.clients.len();
    let mut text = format!(
        "Created cluster {id} ({name}): {replicas} replicas, tolerates {faults} faulty, {clients} clients.\n\n\
         Next steps:\n  {binary} config check {dir}/config/*.toml\n"
    );
    for replica in &layout.replicas {
        text += &format!("  {binary} node --config {}\n", replica.display());
    }
    if let Some(client) = layout.clients.first() {
        let config = client.display();
        let request = match (encoding, parties.first()) {
            (Encoding::Bytes, _) => format!("status --config {config}"),
            // The first client of a party may write only under the party's name.
            (Encoding::Store, Some((party, _))) if *unlimited == 0 => {
                format!("put --config {config} {party}/greeting hello")
            }
            (Encoding::Store, _) => format!("put --config {config} greeting hello"),
        };
        text += &format!("  {binary} {request}\n");
    }
    text + "\nThis machine has all private keys, so use this cluster only for trials. For production,\n\
            see 'quorate party --help'.\n"
}
