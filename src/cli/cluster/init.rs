//! `quorate init`: creates the files of a new cluster.

use super::party;
use crate::Failure;
use crate::audit::restore::{Report, Restore, RestoreArgs, show_progress};
use crate::output::Output;
use clap::Args;
use quorate_config as config;
use quorate_config::party::PartyFile;
use quorate_config::paths::CONFIG;
use quorate_config::{ClusterFile, InitError, InitOptions, Ports, base_file, founding};
use quorate_core::name::Name;
use quorate_core::types::Committee;
use quorate_message::Parameters;
use quorate_message::parameters::Assignment;
use quorate_state::RawService;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Create a new cluster, from party files or for a trial
///
/// With --party, writes only `cluster.toml`, which contains no secrets. Anyone can run this, and gets the
/// same bytes from the same party files. See 'quorate party --help'.
///
/// Without --party, writes the configuration and private keys of all replicas and clients. This machine
/// then has every key, so use that only for trials. Existing files are never overwritten.
///
/// With --restore, the new cluster starts with the keys, clients, leases and parameters of an old one. It verifies
/// all inputs, and also writes `base.state`, which has all data. Stop the old cluster and its lock holders first:
/// see "Backup and restore" in docs/operations.md.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate init --name trade --party *.party --dir out
  quorate init --dir demo
  quorate init --dir demo --replicas 7 --clients 20 --name payments
  quorate init --dir demo --host 10.0.0.5 --base-port 9000
  quorate init --dir new --restore backup.snapshot --cluster old/cluster.toml

In a trial, replica N listens on port BASE + N; its admin port is 100 higher.")]
pub struct Init {
    /// Directory for the new files
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Number of replicas; the cluster tolerates (N-1)/3 faulty ones, rounded down
    #[arg(long, value_name = "N", default_value_t = 4,
          value_parser = clap::value_parser!(u16).range(4..=100))]
    replicas: u16,
    /// Number of clients
    #[arg(long, value_name = "N", default_value_t = 2,
          value_parser = clap::value_parser!(u32).range(0..=100_000))]
    clients: u32,
    /// Host name or address of all replicas
    #[arg(long, default_value = "127.0.0.1")]
    host: String,
    /// Port of replica 0
    #[arg(long, value_name = "PORT", default_value_t = 7100,
          value_parser = clap::value_parser!(u16).range(1..))]
    base_port: u16,
    /// Name of the cluster [default for a trial: demo]
    #[arg(long)]
    name: Option<String>,
    /// Succeed without a change if the directory already has a trial cluster, e.g. in a container that starts again
    #[arg(long, conflicts_with_all = ["party", "restore"])]
    if_missing: bool,
    /// Party files from 'quorate party new', one for each party
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "name",
          conflicts_with_all = ["replicas", "clients", "host", "base_port"])]
    party: Vec<PathBuf>,
    /// Number of parties that must approve a change [default: a quorum, e.g. 3 of 4]
    #[arg(long, value_name = "N", requires = "party")]
    admin_signatures: Option<u16>,
    /// Parameter that differs from its default, e.g. window=1024; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<Assignment>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    restore: RestoreArgs,
}

impl Init {
    /// Runs the command. As the last step, it suggests running a command with these arguments as a client.
    pub fn run(
        &self,
        service: &Arc<dyn RawService>,
        first_request: (&str, &str),
    ) -> Result<(), Failure> {
        let (text, json) = if self.party.is_empty() {
            self.create_trial(service, first_request)?
        } else {
            self.assemble(service)?
        };
        self.output.print(&text, &json)
    }

    fn name(&self) -> &str {
        self.name.as_deref().unwrap_or("demo")
    }

    fn create_trial(
        &self,
        service: &Arc<dyn RawService>,
        (command, arguments): (&str, &str),
    ) -> Result<(String, Value), Failure> {
        // A restore may take long, so this is checked first.
        let cluster = self.dir.join(CONFIG).join("cluster.toml");
        if cluster.exists() && self.if_missing {
            let id = ClusterFile::load(&cluster)?.id().0;
            let text = format!("Kept cluster {} in {}.\n", id.short(), self.dir.display());
            return Ok((text, json!({ "cluster": id.to_string() })));
        }
        if cluster.exists() {
            return Err(Failure::local(InitError::Exists(cluster)));
        }
        let restore = self.restore.run(service)?;
        let names = Name::sequence("client", self.clients as usize);
        let options = InitOptions {
            directory: self.dir.clone(),
            name: self.name().into(),
            replicas: self.replicas,
            clients: self.clients,
            host: self.host.clone(),
            ports: Ports::From(self.base_port),
            parameters: parameters(restore.as_ref()),
            origin: restore.as_ref().map(|restore| restore.origin(&names)),
            restored_clients: restore
                .iter()
                .flat_map(|it| it.restored.base.clients())
                .cloned()
                .collect(),
            ..InitOptions::default()
        };
        let set_parameters = |file: &mut ClusterFile| {
            file.parameters = file.parameters.with(&self.set);
            Ok(())
        };
        let layout = config::init_with(&options, set_parameters).map_err(|error| match error {
            InitError::Host(_)
            | InitError::Ports(_)
            | InitError::Config(_)
            | InitError::Clients(_) => Failure::usage(error),
            other => Failure::local(other),
        })?;
        let (mut text, mut json) = (String::new(), json!({ "cluster": layout.id.0.to_string() }));
        if let Some(restore) = &restore {
            Report { text, json } = restore.report(&ClusterFile::load(&layout.cluster)?)?;
            text += &format!("\n{}\n", store_base(&layout.cluster, restore)?);
        }
        let committee = Committee::new(self.replicas).expect("clap checked the range");
        text += &format!(
            "Created cluster {} ({}): {} replicas, tolerates {} faulty, {} clients.\n",
            layout.id.0.short(),
            self.name(),
            self.replicas,
            committee.faults(),
            self.clients,
        );
        text += "\nNext steps:\n";
        text += &format!("  quorate config check {}/config/*.toml\n", layout.directory.display());
        for replica in &layout.replicas {
            text += &format!("  quorate node --config {}\n", replica.display());
        }
        if let Some(client) = layout.clients.first() {
            text += &format!("  quorate {command} --config {}{arguments}\n", client.display());
        }
        text += "\nThis machine has all private keys, so use this cluster only for trials. For production,\n\
                 see 'quorate party --help'.\n";
        Ok((text, json))
    }

    fn assemble(&self, service: &Arc<dyn RawService>) -> Result<(String, Value), Failure> {
        let parties = self.party.iter().map(|path| PartyFile::load(path).map_err(party::unusable));
        let parties = parties.collect::<Result<Vec<_>, _>>()?;
        let assemble = |parameters: Parameters| {
            founding::assemble(
                self.name(),
                &parties,
                self.admin_signatures,
                parameters.with(&self.set),
            )
        };
        let restore = self.restore.run(service)?;
        let mut file = assemble(parameters(restore.as_ref()))?;
        let (mut restored, mut json) = (None, json!({ "cluster": file.id().0.to_string() }));
        if let Some(restore) = &restore {
            restore.require_new_parties(&file)?;
            file.origin = Some(restore.origin(file.clients.iter().map(|client| &client.name)));
            let report = restore.report(&file)?;
            (restored, json) = (Some(report.text), report.json);
        }
        let path = founding::publish(&self.dir, &file)?;
        let mut text = party::describe(&file, None, restored.as_deref());
        text += &format!("\n\nWrote {}. It contains no secrets.\n", path.display());
        if let Some(restore) = &restore {
            text += &store_base(&path, restore)?;
        }
        text += "\nNext step, for each party on its own host:\n";
        text += &format!("  quorate party join {} --dir DIR\n", path.display());
        Ok((text, json))
    }
}

/// A restored cluster keeps its parameters: its data and its clients may need the limits.
fn parameters(restore: Option<&Restore>) -> Parameters {
    restore.map_or_else(Parameters::default, |restore| restore.restored.parameters)
}

/// Writes the base, and returns a line about it.
fn store_base(cluster: &Path, restore: &Restore) -> Result<String, Failure> {
    let path = base_file::store(cluster, &restore.restored.base, show_progress("writing"))
        .map_err(Failure::local)?;
    Ok(format!(
        "Wrote {}. It has all data, and each replica needs it until the first checkpoint.\n",
        path.display()
    ))
}
