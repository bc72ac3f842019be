//! The running servers of one system. Dropping it kills them.

use super::network::{Links, Service};
use super::peers::Tuning;
use super::rows::{Case, System};
use super::tools::Tools;
use super::{etcd, peers, quorate};
use crate::Result;
use crate::cluster::Cluster;
use crate::process::{Server, supervised};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Deployment {
    pub system: System,
    pub links: Links,
    /// For data and logs.
    pub directory: PathBuf,
    /// The nodes in order, and then the gateway.
    pub servers: Vec<Server>,
    /// Only for Quorate.
    pub cluster: Option<Cluster>,
    proxy: Option<Server>,
}

impl Deployment {
    /// Does not wait, so that several systems can start together. Only a peer needs a tuning.
    pub fn start(
        tools: &Tools,
        system: System,
        tuning: Option<&Tuning>,
        case: Case,
        links: Links,
        directory: PathBuf,
    ) -> Result<Self> {
        fs::create_dir_all(&directory)?;
        let mut new =
            Self { system, links, directory, servers: Vec::new(), cluster: None, proxy: None };
        match system {
            System::Peer(peer) => {
                peers::start(&mut new, tools, case, peer, tuning.ok_or("a peer needs a tuning")?)?
            }
            System::Etcd => etcd::start(&mut new, tools)?,
            System::Native => quorate::start_for_bench(&mut new, tools, case)?,
            System::Gateway(_) | System::PrimaryIn(_) => {
                quorate::start_with_gateway(&mut new, tools, case, "")?
            }
            System::ColdGateway => {
                quorate::start_with_gateway(&mut new, tools, case, "--mirror 0")?
            }
        }
        Ok(new)
    }

    pub fn spawn(&mut self, name: &str, command: &mut Command) -> Result {
        let log = self.directory.join(format!("{name}.log"));
        self.servers.push(Server::start(command, &log)?);
        Ok(())
    }

    /// Puts these services of all nodes behind the delay proxy, if the links have a delay.
    pub fn start_proxy(&mut self, tools: &Tools, services: &[Service]) -> Result {
        if self.links.are_delayed() {
            let mut proxy = supervised(&tools.delay);
            proxy.arg(self.links.routes(services, &self.pids()).to_string());
            self.proxy = Some(Server::start(&mut proxy, &self.directory.join("delay.log"))?);
        }
        Ok(())
    }

    pub fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Server::pid).collect()
    }

    /// Waits until the system serves, and returns the port for the load.
    pub fn await_ready(&mut self) -> Result<u16> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.require_running()?;
            let port = match self.system {
                System::Peer(_) => peers::ready_port(self.links),
                System::Etcd => etcd::leader_port(self.links),
                _ => quorate::ready_port(self),
            };
            match port {
                Some(port) => return Ok(port),
                None if Instant::now() > deadline => {
                    return Err("the servers are not ready in time".into());
                }
                None => std::thread::sleep(Duration::from_millis(20)),
            }
        }
    }

    pub fn require_running(&mut self) -> Result {
        for server in self.servers.iter_mut().chain(&mut self.proxy) {
            if let Some(status) = server.exit_status()? {
                return Err(format!("a server has stopped ({status})").into());
            }
        }
        Ok(())
    }

    /// Stops the servers, and deletes their data and logs.
    pub fn remove(self) -> Result {
        drop((self.servers, self.proxy));
        Ok(fs::remove_dir_all(self.directory)?)
    }
}
