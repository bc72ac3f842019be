//! Replicas on loopback, each in its own process.

use crate::process::{CommandExt, Server, supervised};
use crate::{Result, http};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The default of `quorate init`.
pub const REPLICAS: u16 = 4;

/// `quorate init` puts the admin ports this far above the replicas' ports.
const ADMIN_PORT_OFFSET: u16 = 100;

pub struct Cluster {
    binary: PathBuf,
    pub directory: PathBuf,
    base_port: u16,
}

impl Cluster {
    /// Writes the keys and configuration files.
    pub fn init(
        binary: &Path,
        directory: PathBuf,
        base_port: u16,
        arguments: &str,
    ) -> Result<Self> {
        Command::new(binary)
            .words(&format!("init {arguments} --base-port {base_port} --dir"))
            .arg(&directory)
            .read()?;
        Ok(Self { binary: binary.to_owned(), directory, base_port })
    }

    pub fn quorate(&self, words: &str) -> Command {
        let mut command = supervised(&self.binary);
        command.words(words);
        command
    }

    pub fn config_file(&self, name: &str) -> PathBuf {
        self.directory.join(format!("config/{name}.toml"))
    }

    /// `command` is `node`, or another command that runs a replica.
    pub fn start(&self, id: u16, command: &str) -> Result<Server> {
        let name = format!("replica-{id}");
        Server::start(
            self.quorate(command).arg("--config").arg(self.config_file(&name)),
            &self.directory.join(format!("{name}.log")),
        )
    }

    pub fn is_ready(&self, id: u16) -> bool {
        self.admin_page(id, "/readyz").is_some()
    }

    /// `name` is without the prefix `quorate_`. `None` if the replica does not respond.
    pub fn metric(&self, id: u16, name: &str) -> Option<u64> {
        find_metric(&self.admin_page(id, "/metrics")?, name)
    }

    fn admin_page(&self, id: u16, path: &str) -> Option<String> {
        http::get(self.base_port + ADMIN_PORT_OFFSET + id, path)
    }
}

pub fn find_metric(page: &str, name: &str) -> Option<u64> {
    let prefix = format!("quorate_{name} ");
    page.lines().find_map(|line| line.strip_prefix(&prefix))?.parse().ok()
}
