//! The servers of one system on their hosts, with default settings. Dropping it kills them.

use super::hosts::{self, APPLICATION, Host, SERVERS};
use super::{Product, Trial};
use crate::cluster::REPLICAS;
use crate::process::{CommandExt, Server};
use crate::{Result, http};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

/// The host of Quorate's primary, or of etcd's leader.
pub const PRIMARY: Host = SERVERS[0];

/// Over three times as long as etcd needs to catch up.
const MAX_WAIT: Duration = Duration::from_secs(150);

/// Node N uses this port plus N, as `quorate init` expects.
const PEER_PORT: u16 = 7100;
const CLIENT_PORT: u16 = 2379;
const ADMIN_PORT: u16 = 7200;

pub struct Testbed<'a> {
    trial: &'a Trial,
    processes: BTreeMap<String, Server>,
}

impl<'a> Testbed<'a> {
    /// Returns once the system serves.
    pub fn start(trial: &'a Trial) -> Result<Self> {
        hosts::create()?;
        let mut new = Self { trial, processes: BTreeMap::new() };
        if trial.product == Product::Quorate {
            new.configure_quorate()?;
        }
        SERVERS.into_iter().try_for_each(|host| new.start_node(host))?;
        new.wait_until("the first node is the primary", Self::is_first_node_primary)?;
        if trial.product == Product::Quorate {
            new.start_gateway()?;
        }
        Ok(new)
    }

    fn config_file(&self, name: &str) -> PathBuf {
        self.trial.directory.join(format!("config/{name}.toml"))
    }

    fn configure_quorate(&self) -> Result {
        Command::new(&self.trial.binary)
            .words(&format!("init --replicas {REPLICAS} --clients 1 --base-port {PEER_PORT} --dir"))
            .arg(&self.trial.directory)
            .read()?;
        let replace = |name: &str, old: String, new: String| {
            let file = self.config_file(name);
            fs::write(&file, fs::read_to_string(&file)?.replace(&old, &new))
        };
        for host @ Host(id) in SERVERS {
            let port = PEER_PORT + id;
            let own = host.address();
            replace("cluster", format!("127.0.0.1:{port}"), format!("{own}:{port}"))?;
            replace(
                &format!("replica-{id}"),
                format!("127.0.0.1:{}", ADMIN_PORT + id),
                format!("{own}:{ADMIN_PORT}"),
            )?;
        }
        Ok(())
    }

    pub fn start_node(&mut self, host: Host) -> Result {
        let Host(id) = host;
        let mut node = host.command(&self.trial.binary);
        match self.trial.product {
            Product::Quorate => {
                node.words("node --config").arg(self.config_file(&format!("replica-{id}")))
            }
            Product::Etcd => node
                .words(&etcd_arguments(host))
                .arg("--data-dir")
                .arg(self.trial.directory.join(node_name(host))),
        };
        self.spawn(node_name(host), &mut node)
    }

    pub fn kill(&mut self, host: Host) {
        self.processes.remove(&node_name(host));
    }

    /// The application waits for it when it connects.
    fn start_gateway(&mut self) -> Result {
        let mut gateway = APPLICATION.command(&self.trial.binary);
        gateway.words(&format!("gateway --listen 127.0.0.1:{CLIENT_PORT} --config"));
        gateway.arg(self.config_file("client-0"));
        self.spawn("gateway".into(), &mut gateway)
    }

    /// Replaces the application by one writer. It uses its gateway, or a follower of etcd.
    pub fn set_load(&mut self, arguments: &str) -> Result {
        let server = match self.trial.product {
            Product::Quorate => http::loopback(CLIENT_PORT),
            Product::Etcd => SocketAddrV4::new(SERVERS[3].address(), CLIENT_PORT),
        };
        let mut load = APPLICATION.command(&self.trial.load);
        load.words(&format!("-server {server} -clients 1 -duration 1h {arguments}"));
        self.spawn("load".into(), &mut load)
    }

    /// Replaces any process of the same name.
    fn spawn(&mut self, name: String, command: &mut Command) -> Result {
        self.processes.remove(&name);
        let log = self.trial.directory.join(format!("{name}.log"));
        self.processes.insert(name, Server::start(command, &log)?);
        Ok(())
    }

    fn admin_request(&self, host: Host, path: &str, body: &str) -> Option<String> {
        let (port, method) = match self.trial.product {
            Product::Quorate => (ADMIN_PORT, "GET"),
            Product::Etcd => (CLIENT_PORT, "POST"),
        };
        http::request(SocketAddrV4::new(host.address(), port), method, path, body)
    }

    fn status(&self, host: Host) -> Option<Value> {
        let status = match self.trial.product {
            Product::Quorate => self.admin_request(host, "/status", ""),
            Product::Etcd => self.admin_request(host, "/v3/maintenance/status", "{}"),
        };
        serde_json::from_str(&status?).ok()
    }

    pub fn revision(&self, host: Host) -> Option<u64> {
        match self.trial.product {
            Product::Quorate => self.status(host)?["service"]["revision"].as_u64(),
            Product::Etcd => self.status(host)?["header"]["revision"].as_str()?.parse().ok(),
        }
    }

    /// The number of puts that a node is behind the primary. `None` if either does not respond.
    pub fn lag(&self, host: Host) -> Option<u64> {
        // The primary responds immediately, so a slow link does not add to the lag.
        let latest = self.revision(PRIMARY)?;
        Some(latest.saturating_sub(self.revision(host)?))
    }

    /// Asks any other leader of etcd to hand over.
    fn is_first_node_primary(&self) -> bool {
        let statuses = SERVERS.iter().map(|&host| self.status(host));
        let Some(statuses) = statuses.collect::<Option<Vec<_>>>() else { return false };
        if self.trial.product == Product::Quorate {
            let is_ready = |&host: &Host| self.admin_request(host, "/readyz", "").is_some();
            return statuses.iter().all(|status| status["primary"] == 0)
                && SERVERS.iter().all(is_ready);
        }
        let wanted = &statuses[0]["header"]["member_id"];
        for (&host, status) in SERVERS.iter().zip(&statuses).skip(1) {
            if status["leader"] == status["header"]["member_id"] {
                let request = json!({ "targetID": wanted }).to_string();
                self.admin_request(host, "/v3/maintenance/transfer-leadership", &request);
            }
        }
        statuses.iter().all(|status| status["leader"] == *wanted)
    }

    pub fn wait_until(&mut self, what: &str, condition: fn(&Self) -> bool) -> Result {
        let deadline = Instant::now() + MAX_WAIT;
        while !condition(self) {
            self.require_running()?;
            if Instant::now() > deadline {
                return Err(format!("timed out waiting until {what}").into());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    fn require_running(&mut self) -> Result {
        for (name, process) in &mut self.processes {
            if let Some(status) = process.exit_status()? {
                return Err(format!("{name} has stopped ({status})").into());
            }
        }
        Ok(())
    }
}

fn node_name(Host(id): Host) -> String {
    format!("node-{id}")
}

fn etcd_arguments(host: Host) -> String {
    let url = |host: Host, port| format!("http://{}:{port}", host.address());
    let name = node_name(host);
    let members = SERVERS.map(|host| format!("{}={}", node_name(host), url(host, PEER_PORT)));
    let members = members.join(",");
    let peers = url(host, PEER_PORT);
    let clients = url(host, CLIENT_PORT);
    format!(
        "--name {name} --initial-cluster {members} --initial-advertise-peer-urls {peers} \
         --listen-peer-urls {peers} --listen-client-urls {clients} --advertise-client-urls {clients}"
    )
}
