//! `quorate init`: creates the files of a new cluster.

use super::{Failure, party};
use clap::Args;
use quorate_config as config;
use quorate_config::party::PartyFile;
use quorate_config::{InitError, InitOptions, Ports, founding};
use quorate_core::types::Committee;
use std::path::PathBuf;

/// Create a new cluster, from party files or for a trial
///
/// With --party, writes only `cluster.toml`, which contains no secrets. Anyone can run this, and gets the
/// same bytes from the same party files. See 'quorate party --help'.
///
/// Without --party, writes the configuration and private keys of all replicas and clients. This machine
/// then has every key, so use that only for trials. Existing files are never overwritten.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate init --name trade --party *.party --dir out
  quorate init --dir demo
  quorate init --dir demo --replicas 7 --clients 20 --name payments
  quorate init --dir demo --host 10.0.0.5 --base-port 9000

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
    /// Party files from 'quorate party new', one for each party
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "name",
          conflicts_with_all = ["replicas", "clients", "host", "base_port"])]
    party: Vec<PathBuf>,
    /// Number of parties that must approve a change [default: a quorum, e.g. 3 of 4]
    #[arg(long, value_name = "N", requires = "party")]
    admin_signatures: Option<u16>,
    /// Parameter that differs from its default, e.g. window=1024; may be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "party")]
    set: Vec<String>,
}

impl Init {
    /// Runs the command. As the last step, it suggests running a command with these arguments as a client.
    pub fn run(&self, (command, arguments): (&str, &str)) -> Result<(), Failure> {
        if !self.party.is_empty() {
            return self.assemble();
        }
        let options = InitOptions {
            directory: self.dir.clone(),
            name: self.name().into(),
            replicas: self.replicas,
            clients: self.clients,
            host: self.host.clone(),
            ports: Ports::From(self.base_port),
            ..InitOptions::default()
        };
        let layout = config::init(&options).map_err(|error| match error {
            InitError::Host(_) | InitError::Ports(_) | InitError::Config(_) => {
                Failure::usage(error)
            }
            other => Failure::local(other),
        })?;
        let committee = Committee::new(self.replicas).expect("clap checked the range");
        say!(
            "Created cluster {} ({}): {} replicas, tolerates {} faulty, {} clients.",
            layout.id.0.short(),
            self.name(),
            self.replicas,
            committee.faults(),
            self.clients,
        );
        say!("\nNext steps:");
        let dir = layout.directory.display();
        say!("  quorate config check {dir}/config/*.toml");
        for replica in &layout.replicas {
            say!("  quorate node --config {}", replica.display());
        }
        if let Some(client) = layout.clients.first() {
            say!("  quorate {command} --config {}{arguments}", client.display());
        }
        say!(
            "\nThis machine has all private keys, so use this cluster only for trials. For \
             production,\n\
             see 'quorate party --help'."
        );
        Ok(())
    }

    fn name(&self) -> &str {
        self.name.as_deref().unwrap_or("demo")
    }

    fn assemble(&self) -> Result<(), Failure> {
        let parties = self.party.iter().map(|path| PartyFile::load(path).map_err(party::unusable));
        let parties = parties.collect::<Result<Vec<_>, _>>()?;
        let (path, file) =
            founding::assemble(&self.dir, self.name(), &parties, self.admin_signatures, &self.set)?;
        say!("{}", party::describe(&file, None));
        say!("\nWrote {}. It contains no secrets.", path.display());
        say!("\nNext step, for each party on its own host:");
        say!("  quorate party join {} --dir DIR", path.display());
        Ok(())
    }
}
