//! `quorate volume`: prepares the volume of a replica in a container, which has no shell.

use crate::Failure;
use crate::globals::{Globals, on_runtime};
use crate::output::Output;
use crate::signals::Stops;
use clap::{Args, Subcommand, ValueEnum};
use quorate_config::volume::{Volume, VolumeError};
use quorate_config::{ConfigError, InstallError};
use serde::Serialize;
use std::io::stdin;
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prepare the volume of a replica in a container, as the Helm chart does
///
/// The volume holds the cluster file (config/cluster.toml), which the replica keeps up to date, and
/// the data directory (data). Until the replica's first start, it also holds the first voting key
/// (keys/replica.key).
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate volume prepare --cluster /etc/quorate/cluster.toml
  quorate volume receive first-key < keys/replica.key")]
pub enum Command {
    /// Create the directories and the cluster file; if there is no data, wait for the first voting
    /// key
    #[command(after_help = "Examples:
  quorate volume prepare --cluster /etc/quorate/cluster.toml")]
    Prepare {
        /// Cluster file to copy to the volume; if the volume's copy already records later changes
        /// of the cluster, these are kept
        #[arg(long, value_name = "FILE")]
        cluster: PathBuf,
        #[command(flatten)]
        mount: Mount,
    },
    /// Copy standard input to a prepared volume, before the replica's first start
    #[command(after_help = "Examples:
  quorate volume receive first-key < keys/replica.key")]
    Receive {
        /// What standard input contains
        content: Content,
        /// Refuse a key that is not the first voting key of this founding replica; the Helm chart
        /// sets it
        #[arg(long, value_name = "ID", env = "QUORATE_FOUNDER")]
        founder: Option<u16>,
        #[command(flatten)]
        mount: Mount,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Content {
    /// The first voting key. Never send it twice, because a replica that has lost its data could
    /// then contradict its earlier votes
    FirstKey,
    /// The file base.state of a restored cluster; send it before the key
    BaseState,
}

#[derive(Args)]
pub struct Mount {
    /// Mount point of the volume
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorate")]
    dir: PathBuf,
}

#[derive(Serialize)]
struct Installed {
    file: String,
}

impl Command {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let output = globals.output();
        match self {
            Command::Prepare { cluster, mount } => {
                let volume = Volume(&mount.dir);
                let installed = volume.prepare(cluster)?;
                let file = volume.cluster().display().to_string();
                let text = format!("{file} proves {}.\n", installed.describe_epoch());
                output.print(&text, &Installed { file })?;
                on_runtime(await_first_key(&volume, output)).map_err(Failure::beside_answer)
            }
            Command::Receive { content, founder, mount } => {
                let file = match content {
                    Content::FirstKey => Volume(&mount.dir).receive_first_key(stdin(), *founder)?,
                    Content::BaseState => Volume(&mount.dir).receive_base_state(stdin())?,
                };
                let file = file.display().to_string();
                // The sender must delete its key now, so a failure to print is no failure of the
                // command.
                output.announce(&format!("Wrote {file}."), &Installed { file });
                Ok(())
            }
        }
    }
}

async fn await_first_key(volume: &Volume<'_>, output: Output) -> Result<(), Failure> {
    // The first process of a container ignores the signals that it does not handle.
    let mut stops = Stops::new()?;
    if volume.has_data()? {
        return Ok(());
    }
    narrate!(
        output,
        "The volume has no data. Waiting for the first voting key.\n\
         If this replica has never run, send its keys/replica.key to 'quorate volume receive first-key'.\n\
         For a restored cluster, first send config/base.state to 'quorate volume receive base-state'.\n\
         If it ran before, never send that key again: attach its volume, or, if the data is lost, \
         run 'quorate member recover'."
    );

    // A permit to recover is a file in the data directory.
    while !volume.first_key().exists() && !volume.has_data()? {
        if tokio::time::timeout(POLL_INTERVAL, stops.next()).await.is_ok() {
            return Err(Failure::local("stopped before the first voting key arrived"));
        }
    }
    // The container ends with this process, and would kill the command that sent the key before it
    // reports success.
    tokio::time::sleep(10 * POLL_INTERVAL).await;
    narrate!(output, "The replica may start.");
    Ok(())
}

impl From<VolumeError> for Failure {
    fn from(error: VolumeError) -> Failure {
        match error {
            VolumeError::ClusterFile(ConfigError::Copy { error: InstallError::Fork, .. }) => {
                Failure::not_verified(error)
            }
            VolumeError::Unusable(..) | VolumeError::ClusterFile(_) => Failure::local(error),
            VolumeError::HasData(_) | VolumeError::NoBase => Failure::refused(error),
            VolumeError::NotAKey | VolumeError::WrongKey => Failure::usage(error),
        }
    }
}
