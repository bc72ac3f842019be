//! `quorate init`: creates the files of a new cluster.

use super::Failure;
use clap::Args;
use quorate_config as config;
use quorate_config::{InitError, InitOptions, Ports};
use quorate_core::types::Committee;
use std::path::PathBuf;

/// Create the configuration and keys of a new cluster
///
/// Writes `cluster.toml` and, for each replica and client, a configuration file and private keys.
/// Existing files are never overwritten.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate init --dir demo
  quorate init --dir demo --replicas 7 --clients 20 --name payments
  quorate init --dir demo --host 10.0.0.5 --base-port 9000

Replica N listens on port BASE + N; its admin port is 100 higher. For replicas on several hosts,
edit the addresses in cluster.toml; they are not part of the cluster's identity.")]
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
    /// Name of the cluster
    #[arg(long, default_value = "demo")]
    name: String,
}

impl Init {
    /// Runs the command. As the last step, it suggests running a command with these arguments as a client.
    pub fn run(&self, (command, arguments): (&str, &str)) -> Result<(), Failure> {
        let options = InitOptions {
            directory: self.dir.clone(),
            name: self.name.clone(),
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
            self.name,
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
            "\nFor several hosts: edit the addresses in cluster.toml and copy it to every host. \
             Give\n\
             each host only the configuration and keys of its own replica."
        );
        Ok(())
    }
}
