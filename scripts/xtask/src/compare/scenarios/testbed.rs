//! The servers of one system on their hosts, with default settings. Dropping it kills them.

use super::hosts::{self, APPLICATION, Host, SERVERS, SWITCH};
use super::{Product, Table, Trial};
use crate::cluster::REPLICAS;
use crate::compare::network::REGION_ROUND_TRIPS;
use crate::process::{CommandExt, Server, supervised};
use crate::{Result, http};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Node N uses this port plus N, as `quorate init` expects.
const PEER_PORT: u16 = 7100;
const CLIENT_PORT: u16 = 2379;
const ADMIN_PORT: u16 = 7200;

pub struct Testbed<'a> {
    trial: &'a Trial,
    /// The hosts of the nodes, by id. The first node is the primary or leader.
    nodes: Vec<Host>,
    /// The hosts of the applications, and of Quorate's gateways.
    pub applications: Vec<Host>,
    has_regions: bool,
    processes: BTreeMap<String, Server>,
}

impl<'a> Testbed<'a> {
    /// Returns once the system serves, with its primary at the trial's place.
    pub fn start(trial: &'a Trial) -> Result<Self> {
        hosts::create()?;
        let table = trial.scenario.table();
        let mut nodes = table.nodes(trial.product).to_vec();
        nodes.rotate_left(trial.primary.into());
        let has_regions = table == Table::Primaries;
        let applications = if has_regions { SERVERS.to_vec() } else { vec![APPLICATION] };
        let mut new = Self { trial, nodes, applications, has_regions, processes: BTreeMap::new() };
        if has_regions {
            new.start_proxy()?;
        }
        if trial.product == Product::Quorate {
            new.configure_quorate()?;
        }
        new.nodes.clone().into_iter().try_for_each(|host| new.start_node(host))?;
        new.wait_until("the first node is the primary", Self::is_first_node_primary)?;
        if table != Table::Neighbours {
            new.restart_gateways()?;
        }
        Ok(new)
    }

    pub fn primary(&self) -> Host {
        self.nodes[0]
    }

    fn ids(&self) -> impl Iterator<Item = (u16, Host)> {
        (0..).zip(self.nodes.iter().copied())
    }

    /// Where the other hosts reach a port of a host: behind the proxy, if there are regions.
    fn public_address(&self, host: Host, port: u16) -> SocketAddrV4 {
        SocketAddrV4::new(if self.has_regions { SWITCH } else { host.address() }, port)
    }

    fn start_proxy(&mut self) -> Result {
        let route = |host: Host, port| {
            let round_trips = SERVERS.iter().zip(REGION_ROUND_TRIPS[usize::from(host.0)]);
            let delays =
                round_trips.map(|(from, ms)| (from.address().to_string(), json!(ms * 500)));
            json!({
                "listen": self.public_address(host, port),
                "target": SocketAddrV4::new(host.address(), port),
                "delay_us_by_address": delays.collect::<Map<_, _>>(),
            })
        };
        let ports = |(id, host)| [PEER_PORT, CLIENT_PORT].map(|port| route(host, port + id));
        let routes: Value = self.ids().flat_map(ports).collect();
        self.spawn("delay".into(), supervised(&self.trial.delay).arg(routes.to_string()))
    }

    fn config_file(&self, name: &str) -> PathBuf {
        self.trial.directory.join(format!("config/{name}.toml"))
    }

    fn configure_quorate(&self) -> Result {
        let clients = match self.trial.scenario.table() {
            Table::Neighbours => "--parties acme,bolt,cora,dune".to_owned(),
            Table::Links | Table::Primaries => {
                format!("--replicas {REPLICAS} --clients {}", self.applications.len())
            }
        };
        Command::new(&self.trial.binary)
            .words(&format!("init {clients} --base-port {PEER_PORT}"))
            .arg("--dir")
            .arg(&self.trial.directory)
            .read()?;
        let replace = |name: &str, old: String, new: String| {
            let file = self.config_file(name);
            fs::write(&file, fs::read_to_string(&file)?.replace(&old, &new))
        };
        for (id, host) in self.ids() {
            let port = PEER_PORT + id;
            let own = host.address();
            let public = self.public_address(host, port);
            replace("cluster", format!("127.0.0.1:{port}"), public.to_string())?;
            replace(
                &format!("replica-{id}"),
                format!("admin = \"127.0.0.1:{}\"", ADMIN_PORT + id),
                format!("admin = \"{own}:{ADMIN_PORT}\"\nlisten = \"{own}:{port}\""),
            )?;
        }
        Ok(())
    }

    fn id(&self, host: Host) -> Option<u16> {
        self.ids().find_map(|(id, other)| (other == host).then_some(id))
    }

    pub fn start_node(&mut self, host: Host) -> Result {
        let id = self.id(host).ok_or("the host has no node")?;
        let mut node = host.command(&self.trial.binary);
        match self.trial.product {
            Product::Quorate => {
                node.words("node --config").arg(self.config_file(&format!("replica-{id}")))
            }
            Product::Etcd => node
                .words(&self.etcd_arguments(id, host))
                .arg("--data-dir")
                .arg(self.trial.directory.join(format!("node-{id}"))),
        };
        self.spawn(format!("node-on-host-{}", host.0), &mut node)
    }

    fn etcd_arguments(&self, id: u16, host: Host) -> String {
        let peer_url = |id, host| format!("http://{}", self.public_address(host, PEER_PORT + id));
        let members = self.ids().map(|(id, host)| format!("node-{id}={}", peer_url(id, host)));
        let own_url = |port| format!("http://{}:{}", host.address(), port + id);
        format!(
            "--name node-{id} --initial-cluster {} --initial-advertise-peer-urls {} \
             --listen-peer-urls {} --listen-client-urls {clients} --advertise-client-urls {clients}",
            members.collect::<Vec<_>>().join(","),
            peer_url(id, host),
            own_url(PEER_PORT),
            clients = own_url(CLIENT_PORT),
        )
    }

    /// Kills the host's node, and its application's gateway.
    pub fn kill(&mut self, host: Host) {
        self.processes.retain(|name, _| !name.ends_with(&format!("-on-host-{}", host.0)));
        self.applications.retain(|&other| other != host);
    }

    /// New gateways have an empty mirror. An application waits for its gateway when it connects.
    pub fn restart_gateways(&mut self) -> Result {
        if self.trial.product == Product::Etcd {
            return Ok(());
        }
        for (id, host) in self.applications.clone().into_iter().enumerate() {
            let mut gateway = host.command(&self.trial.binary);
            gateway.words(&format!("gateway --listen 127.0.0.1:{CLIENT_PORT} --config"));
            gateway.arg(self.config_file(&format!("client-{id}")));
            self.spawn(format!("gateway-on-host-{}", host.0), &mut gateway)?;
        }
        Ok(())
    }

    /// Returns the server for the loads of a new client key of a party: a gateway without a mirror,
    /// or etcd's leader.
    pub fn server_for_new_key(&mut self, party: &str) -> Result<SocketAddrV4> {
        if self.trial.product == Product::Etcd {
            return Ok(SocketAddrV4::new(self.primary().address(), CLIENT_PORT));
        }
        let number = u16::try_from(self.processes.len())?;
        let name = format!("{party}-{number}");
        let mut add = Command::new(&self.trial.binary);
        add.current_dir(&self.trial.directory);
        add.words(&format!(
            "client add {name} --dir {name} --allow rw: --config config/client-{party}.toml"
        ));
        // The first one proposes, and so owns the client.
        for approver in [party, "cora", "dune"] {
            add.words(&format!("--admin-key keys/admin-{approver}.key"));
        }
        add.read()?;

        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, CLIENT_PORT + number);
        let mut gateway = APPLICATION.command(&self.trial.binary);
        gateway.words(&format!("gateway --mirror 0 --listen {address} --config"));
        gateway.arg(self.trial.directory.join(format!("{name}/config/{name}.toml")));
        self.spawn(format!("gateway-of-{name}"), &mut gateway)?;
        Ok(address)
    }

    /// A closed-loop load on the application's host, as a command that lacks its operation.
    pub fn load_command(&self, server: SocketAddrV4) -> Command {
        let mut command = APPLICATION.command(&self.trial.load);
        command.arg("-server").arg(server.to_string());
        command
    }

    /// Replaces any process of the same name.
    fn spawn(&mut self, name: String, command: &mut Command) -> Result {
        self.processes.remove(&name);
        let log = self.trial.directory.join(format!("{name}.log"));
        self.processes.insert(name, Server::start(command, &log)?);
        Ok(())
    }

    /// The applications, as a command that lacks its operation.
    pub fn applications_command(&self) -> Command {
        let describe = |&host: &Host| format!("{}={}", host.namespace(), self.server_of(host));
        let applications: Vec<_> = self.applications.iter().map(describe).collect();
        let mut command = supervised(&self.trial.applications);
        command.arg("-applications").arg(applications.join(","));
        command
    }

    /// An application on a host without a node of etcd uses the node on the last host: a follower,
    /// or in Frankfurt the nearest node.
    fn server_of(&self, application: Host) -> String {
        let last = self.ids().max_by_key(|(_, host)| host.0);
        match (self.trial.product, self.id(application), last) {
            (Product::Etcd, Some(id), _) => {
                format!("{}:{}", application.address(), CLIENT_PORT + id)
            }
            (Product::Etcd, None, Some((id, host))) => {
                self.public_address(host, CLIENT_PORT + id).to_string()
            }
            _ => format!("127.0.0.1:{CLIENT_PORT}"),
        }
    }

    fn admin_request(&self, host: Host, path: &str, body: &str) -> Option<String> {
        let (port, method) = match self.trial.product {
            Product::Quorate => (ADMIN_PORT, "GET"),
            Product::Etcd => (CLIENT_PORT + self.id(host)?, "POST"),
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

    /// The number of puts that a node is behind the first node. `None` if either does not respond.
    pub fn lag(&self, host: Host) -> Option<u64> {
        let revision = |host| match self.trial.product {
            Product::Quorate => self.status(host)?["service"]["revision"].as_u64(),
            Product::Etcd => self.status(host)?["header"]["revision"].as_str()?.parse().ok(),
        };
        // The first node responds immediately, so a slow link does not add to the lag.
        let latest = revision(self.primary())?;
        Some(latest.saturating_sub(revision(host)?))
    }

    pub fn has_kept_primary(&self) -> bool {
        self.status(self.primary()).is_some_and(|status| match self.trial.product {
            Product::Quorate => status["primary"] == 0,
            Product::Etcd => status["leader"] == status["header"]["member_id"],
        })
    }

    /// Asks any other leader of etcd to hand over.
    fn is_first_node_primary(&self) -> bool {
        let statuses = self.nodes.iter().map(|&host| self.status(host));
        let Some(statuses) = statuses.collect::<Option<Vec<_>>>() else { return false };
        if self.trial.product == Product::Quorate {
            let is_ready = |&host: &Host| self.admin_request(host, "/readyz", "").is_some();
            return statuses.iter().all(|status| status["primary"] == 0)
                && self.nodes.iter().all(is_ready);
        }
        let wanted = &statuses[0]["header"]["member_id"];
        for (&host, status) in self.nodes.iter().zip(&statuses).skip(1) {
            if status["leader"] == status["header"]["member_id"] {
                let request = json!({ "targetID": wanted }).to_string();
                self.admin_request(host, "/v3/maintenance/transfer-leadership", &request);
            }
        }
        statuses.iter().all(|status| status["leader"] == *wanted)
    }

    fn wait_until(&mut self, what: &str, condition: fn(&Self) -> bool) -> Result {
        let deadline = Instant::now() + START_TIMEOUT;
        while !condition(self) {
            self.require_running()?;
            if Instant::now() > deadline {
                return Err(format!("timed out waiting until {what}").into());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    pub fn require_running(&mut self) -> Result {
        for (name, process) in &mut self.processes {
            if let Some(status) = process.exit_status()? {
                return Err(format!("{name} has stopped ({status})").into());
            }
        }
        Ok(())
    }
}
