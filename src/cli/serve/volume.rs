//! `quorate volume`: prepares the volume of a replica in a container, which has no shell.
//!
//! A first voting key beside an empty data directory means a first start (EP-2). A mounted secret would bring that
//! key back after a lost disk, and the replica could vote twice. So the key arrives once, through standard input.

use crate::cluster::party::update_cluster_file;
use crate::signals::Stops;
use crate::{Failure, files};
use clap::{Args, Subcommand, ValueEnum};
use quorate_config::paths::{CONFIG, KEYS};
use quorate_config::{ClusterFile, base_file, keys};
use quorate_core::crypto::SecretKey;
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prepare the volume of a replica in a container, as the Helm chart does
///
/// The volume gets config/cluster.toml, which the replica keeps current, keys/replica.key until the first start,
/// and the data directory, data.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate volume prepare --cluster /etc/quorate/cluster.toml
  quorate volume receive first-key < keys/replica.key")]
pub enum Command {
    /// Create the directories and the cluster file; if there is no data, wait for the first voting key
    Prepare {
        /// Cluster file to copy; a volume in use takes only its later epochs
        #[arg(long, value_name = "FILE")]
        cluster: PathBuf,
        /// Do not wait: the replica will start with --recover
        #[arg(long)]
        recover: bool,
        #[command(flatten)]
        volume: Volume,
    },
    /// Copy standard input to a prepared volume, before the replica's first start
    Receive {
        /// What standard input contains
        content: Content,
        /// Refuse a key that is not the first voting key of this founding replica; the Helm chart sets it
        #[arg(long, value_name = "ID", env = "QUORATE_FOUNDER")]
        founder: Option<u16>,
        #[command(flatten)]
        volume: Volume,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Content {
    /// The first voting key. Never send it twice: the replica could contradict its own votes
    FirstKey,
    /// The file base.state of a restored cluster; send it before the key
    BaseState,
}

#[derive(Args)]
pub struct Volume {
    /// Mount point of the volume
    #[arg(long, value_name = "DIR", default_value = "/var/lib/quorate")]
    dir: PathBuf,
}

impl Command {
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Command::Prepare { cluster, recover, volume } => {
                volume.prepare(cluster)?;
                if *recover {
                    Ok(())
                } else {
                    crate::globals::runtime(Some(1))?.block_on(volume.wait())
                }
            }
            Command::Receive { content, founder, volume } => volume.receive(*content, *founder),
        }
    }
}

impl Volume {
    fn cluster(&self) -> PathBuf {
        self.dir.join(CONFIG).join("cluster.toml")
    }

    fn first_key(&self) -> PathBuf {
        self.dir.join(KEYS).join("replica.key")
    }

    fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    fn has_data(&self) -> Result<bool, Failure> {
        match fs::read_dir(self.data()) {
            Ok(mut entries) => Ok(entries.next().is_some()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(unusable(&self.data(), &error)),
        }
    }

    fn prepare(&self, source: &Path) -> Result<(), Failure> {
        for directory in [self.dir.join(CONFIG), self.dir.join(KEYS), self.data()] {
            // Kubernetes opens a volume to the pod's group when it mounts it, which the replica refuses.
            keys::make_folder(&directory)
                .and_then(|()| fs::set_permissions(&directory, Permissions::from_mode(0o700)))
                .map_err(|error| unusable(&directory, &error))?;
        }
        let (given, own) = (ClusterFile::load(source)?, self.cluster());
        let is_in_use = own.exists() && (self.has_data()? || self.first_key().exists());
        if !is_in_use {
            let text = files::read(source)?;
            quorate_durable::replace_private(&own, |out| out.write_all(&text))
                .map_err(|error| unusable(&own, &error))?;
        }
        let installed = update_cluster_file(&own, given)?;
        say!("{} proves {}.", own.display(), installed.describe_epoch());
        Ok(())
    }

    async fn wait(&self) -> Result<(), Failure> {
        // The first process of a container ignores the signals that it does not handle.
        let mut stops = Stops::new()?;
        if self.has_data()? {
            return Ok(());
        }
        say!(
            "The volume has no data. Waiting for the first voting key.\n\
             If this replica has never run, send its keys/replica.key to 'quorate volume receive first-key'.\n\
             If it ran before, never send that key again: attach its volume, or, if the data is lost, \
             pass --recover (in the Helm chart: recover=true)."
        );
        while !self.first_key().exists() {
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = stops.next() => {
                    return Err(Failure::local("stopped before the first voting key arrived"));
                }
            }
        }
        // The container ends with this process, and would kill the command that sent the key before it reports success.
        tokio::time::sleep(10 * POLL_INTERVAL).await;
        say!("The first voting key has arrived.");
        Ok(())
    }

    fn receive(&self, content: Content, founder: Option<u16>) -> Result<(), Failure> {
        if self.has_data()? {
            return Err(Failure::refused(format!(
                "{} has data, so this is not the replica's first start, and it takes no first key. If it \
                 started with --recover, it gets a new voting key once a quorum of the others runs",
                self.data().display()
            )));
        }
        let (path, written) = match content {
            Content::FirstKey => {
                let (path, text) = (self.first_key(), files::read_file_or_stdin("-".as_ref())?);
                self.check_first_key(&text, founder)?;
                let written = quorate_durable::replace_private(&path, |out| out.write_all(&text));
                (path, written)
            }
            // The replica compares it with the digest in the cluster file.
            Content::BaseState => {
                let path = base_file::path(&self.cluster());
                let written = quorate_durable::replace_private(&path, |out| {
                    io::copy(&mut io::stdin(), out).map(drop)
                });
                (path, written)
            }
        };
        written.map_err(|error| unusable(&path, &error))?;
        say!("Wrote {}.", path.display());
        Ok(())
    }

    /// The sender deletes the key once it is accepted, so a wrong one must be refused now.
    fn check_first_key(&self, text: &[u8], founder: Option<u16>) -> Result<(), Failure> {
        let key = str::from_utf8(text).ok().and_then(|text| SecretKey::from_pem(text).ok());
        let key = key.map(|key| key.public()).ok_or_else(|| {
            Failure::usage(
                "standard input is not a private key: send keys/replica.key, and pass -i to \
                 'kubectl exec'",
            )
        })?;
        let replicas = ClusterFile::load(&self.cluster())?.replicas;
        let is_plausible = match founder {
            Some(id) => replicas.get(usize::from(id)).is_some_and(|entry| entry.key == key),
            None => !replicas.iter().any(|entry| entry.key == key || entry.tls_key == key),
        };
        if is_plausible {
            return Ok(());
        }
        Err(Failure::usage(
            "this is not the first voting key of this replica: send its own keys/replica.key, and \
             check --founder (in the Helm chart: replica.id, and replica.address if it joins)",
        ))
    }
}

fn unusable(path: &Path, error: &io::Error) -> Failure {
    Failure::local(format!(
        "cannot use {} ({error}): check that the volume is mounted, prepared and writable for this user",
        path.display()
    ))
}
