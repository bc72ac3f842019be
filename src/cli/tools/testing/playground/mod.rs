//! A local cluster with gateway and console, whose replicas can be made to fail, for `quorate demo`
//! and `quorate dev`.

mod api;
mod cluster;
mod directory;
mod error;
mod expose;
mod guarantees;
mod load;
mod network;
mod record;
mod sample;
mod tour;

pub use cluster::Member;
pub use directory::find_replica;
pub use error::DemoError;
pub use load::Counts;
pub use record::ReceiptCheck;

use crate::output::Output;
use api::Controls;
use cluster::{Action, Cluster};
use directory::{DemoClient, DemoDirectory};
use load::Load;
use quorate_byzantine::find_behaviour;
use quorate_client::internal::ClientConfig;
use quorate_client::{Client, ClientBuilder, KeyValueClient};
use quorate_console::Console;
use quorate_core::types::Span;
use quorate_gateway::{Gateway, Security};
use quorate_testkit::internal::Setting;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::process::Command;

/// Maximum time for one step of the demo. It suits a very busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Clients notice within this time that the cluster is available again.
const MAX_RETRY: Span = Span::seconds(1);

/// After this time, a client sends its request to all replicas.
const RETRY: Span = Span::milliseconds(100);

const ETCD_PORT: u16 = 2379;

/// Decides the default directory, and the cluster's parameters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Demo,
    /// With this many clients that have all rights.
    Tests {
        clients: u32,
    },
}

/// Describes a new cluster.
pub struct DemoOptions {
    pub purpose: Purpose,
    pub directory: Option<PathBuf>,
    pub replicas: u16,
    pub settings: Vec<Setting>,
}

/// Where the gateway and the console listen. Port 0 picks a free port.
pub struct Addresses {
    pub gateway: SocketAddr,
    /// The parties that get a gateway of their own, which has only their client's rights.
    pub party_gateways: BTreeMap<String, SocketAddr>,
    pub console: SocketAddr,
    /// Names by which HTTP requests may reach these servers, besides `localhost`.
    pub hosts: Vec<String>,
}

/// A new cluster. It needs a multi-threaded runtime.
pub struct Demo {
    binary: PathBuf,
    directory: DemoDirectory,
    cluster: Arc<Cluster>,
    /// Decides where the lines about what happens are printed.
    output: Output,
}

/// The files and the gateway of one party.
#[derive(Serialize)]
pub struct Party {
    replica: u16,
    /// The configuration of its own client.
    config: String,
    admin_key: String,
    gateway: Option<SocketAddr>,
}

/// What runs beside the replicas.
pub struct Servers {
    pub console: Console,
    pub gateway: SocketAddr,
    party_gateways: BTreeMap<String, SocketAddr>,
    controls: Arc<Controls>,
    load: Arc<Load>,
}

impl Demo {
    /// Creates the cluster's files, and starts no replica yet. `binary` is the `quorate` binary.
    pub fn prepare(
        binary: &Path,
        options: &DemoOptions,
        output: Output,
    ) -> Result<Demo, DemoError> {
        let directory = DemoDirectory::create(options)?;
        let cluster = Cluster::prepare(binary, &directory)?;
        Ok(Demo { binary: binary.to_owned(), directory, cluster, output })
    }

    /// Starts the replicas and shows the tour. Then starts the gateway, the console and the load.
    pub async fn start_with_tour(&self) -> Result<(Servers, ReceiptCheck), DemoError> {
        let Demo { binary, directory, cluster, output } = self;
        let check = tour::show(binary, directory, cluster, *output).await?;
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let addresses = |port| Addresses {
            gateway: at(port),
            party_gateways: BTreeMap::new(),
            console: at(0),
            hosts: Vec::new(),
        };
        let servers = match self.serve(addresses(ETCD_PORT)).await {
            Err(DemoError::Gateway(..)) => self.serve(addresses(0)).await?,
            servers => servers?,
        };
        servers.load.set_running(true);
        Ok((servers, check))
    }

    /// Starts the replicas, these with a byzantine behaviour, and then the gateway and the console.
    /// It sends no request, so a faulty primary is still in office for the first one.
    pub async fn start_empty(
        &self,
        byzantine: &[(u16, String)],
        addresses: Addresses,
    ) -> Result<Servers, DemoError> {
        for id in self.cluster.ids() {
            self.cluster.apply(id, Action::Heal).await?;
        }
        self.cluster.await_starts().await?;
        self.cluster.settle().await?;
        for (id, behaviour) in byzantine {
            self.cluster.apply(*id, Action::Corrupt(find_behaviour(behaviour)?.name)).await?;
        }
        self.serve(addresses).await
    }

    async fn serve(&self, addresses: Addresses) -> Result<Servers, DemoError> {
        let Demo { directory, cluster, .. } = self;
        cluster.open().await;
        let hosts = &addresses.hosts;
        let (gateway, client) =
            self.start_gateway(DemoClient::User, addresses.gateway, hosts).await?;
        let mut gateway_clients = vec![client];
        let mut party_gateways = BTreeMap::new();
        for (name, wanted) in &addresses.party_gateways {
            let party = DemoClient::Party(self.find_party(name)?);
            let (address, client) = self.start_gateway(party, *wanted, hosts).await?;
            party_gateways.insert(name.clone(), address);
            gateway_clients.push(client);
        }
        let client =
            connect(client_builder(directory, DemoClient::LOAD)?.timeout(load::TIMEOUT)).await?;
        let load = Load::start(client.clone());
        let controls =
            Controls::new(Arc::clone(cluster), Arc::clone(&load), gateway_clients.clone());
        let options = quorate_console::ConsoleOptions {
            listen: addresses.console,
            allows_remote: true,
            allowed_hosts: addresses.hosts,
            is_demo: true,
            ..Default::default()
        };
        let config = ClientConfig::load(&directory.console_client)?;
        let console = quorate_console::start(config, options, controls.router()).await?;
        console.report_wrong_answers_of(client.client().clone());
        for client in gateway_clients {
            console.report_wrong_answers_of(client);
        }
        controls.draw_with(console.marker());
        Ok(Servers { console, gateway, party_gateways, controls, load })
    }

    /// Returns the gateway's address and its client.
    async fn start_gateway(
        &self,
        identity: DemoClient,
        wanted: SocketAddr,
        hosts: &[String],
    ) -> Result<(SocketAddr, Client), DemoError> {
        let cannot_listen = |error| DemoError::Gateway(wanted, error);
        let mut listener = TcpListener::bind(wanted).await.map_err(cannot_listen)?;
        let mut address = listener.local_addr().map_err(cannot_listen)?;
        // A gateway without TLS refuses to listen elsewhere, and a production build has no way
        // around that.
        if !address.ip().is_loopback() {
            let inner = TcpListener::bind("127.0.0.1:0").await.map_err(DemoError::Listen)?;
            let target = inner.local_addr().map_err(DemoError::Listen)?;
            tokio::spawn(expose::expose(std::mem::replace(&mut listener, inner), target));
        }
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let urls = hosts.iter().map(|host| format!("http://{host}:{}", address.port()));
        let options = quorate_gateway::GatewayOptions {
            advertise: urls.collect(),
            has_consent: true,
            ..Default::default()
        };
        let config = client_config(&self.directory, identity)?;
        let client = connect(ClientBuilder::from_config(&config)?).await?;
        let gateway = Gateway::new(client.clone(), self.directory.layout.id, options);
        let output = self.output;
        tokio::spawn(async move {
            if let Err(error) = gateway.serve(listener, Security::NONE).await {
                narrate!(output, "The etcd gateway has stopped: {error}");
            }
        });
        Ok((address, client.client().clone()))
    }

    /// Gives a replica a byzantine behaviour.
    pub async fn corrupt(
        &self,
        servers: &Servers,
        id: u16,
        behaviour: &str,
    ) -> Result<(), DemoError> {
        let name = self.cluster.name(id);
        let behaviour = find_behaviour(behaviour)?;
        servers.controls.apply(id, Action::Corrupt(behaviour.name)).await?;
        narrate!(self.output, "   As requested, {name} now {}.", behaviour.about);
        Ok(())
    }

    /// The configuration file for the user's own commands.
    pub fn client_config(&self) -> &Path {
        self.directory.client(DemoClient::User)
    }

    /// The configuration files of the clients that belong to no party.
    pub fn clients(&self) -> &[PathBuf] {
        let layout = &self.directory.layout;
        &layout.clients[..layout.clients.len() - layout.admins.len()]
    }

    /// The replicas, in the order of their IDs.
    pub fn replicas(&self) -> &[Member] {
        &self.cluster.members
    }

    /// The parties, by name.
    pub fn parties(&self, servers: &Servers) -> BTreeMap<&str, Party> {
        let party = |replica: u16| Party {
            replica,
            config: self.directory.client(DemoClient::Party(replica.into())).display().to_string(),
            admin_key: self.directory.layout.admins[usize::from(replica)].display().to_string(),
            gateway: servers.party_gateways.get(self.cluster.name(replica)).copied(),
        };
        self.cluster.ids().map(|id| (self.cluster.name(id), party(id))).collect()
    }

    /// The number of the party with this name.
    pub fn find_party(&self, name: &str) -> Result<usize, DemoError> {
        let parties = Vec::from_iter(self.cluster.ids().map(|id| self.cluster.name(id).to_owned()));
        let number = parties.iter().position(|party| party == name);
        number.ok_or_else(|| DemoError::NoSuchParty { name: name.to_owned(), parties })
    }

    /// Kills all replicas.
    pub async fn stop(&self) {
        self.cluster.stop().await;
    }
}

impl Servers {
    /// Waits until a write of the load was read back, and requires that none was lost.
    pub async fn check_writes(&self) -> Result<Counts, DemoError> {
        let has_checked = async || Ok(self.load.counts().checked > 0);
        wait_until("no write of the load was read back", has_checked).await?;
        let counts = self.load.counts();
        if counts.lost == 0 { Ok(counts) } else { Err(DemoError::LostWrites(counts.lost)) }
    }
}

fn client_config(directory: &DemoDirectory, client: DemoClient) -> Result<ClientConfig, DemoError> {
    let mut config = ClientConfig::load(directory.client(client))?;
    config.settings.retry_interval = RETRY;
    config.settings.max_retry_interval = MAX_RETRY;
    Ok(config)
}

fn client_builder(
    directory: &DemoDirectory,
    client: DemoClient,
) -> Result<ClientBuilder, DemoError> {
    Ok(ClientBuilder::from_config(&client_config(directory, client)?)?.timeout(TIMEOUT))
}

async fn connect(builder: ClientBuilder) -> Result<KeyValueClient, DemoError> {
    Ok(KeyValueClient::new(builder.connect().await?))
}

/// Runs a command of the `quorate` binary, and requires that it succeeds.
async fn run_command(purpose: &'static str, mut command: Command) -> Result<(), DemoError> {
    let output = command.kill_on_drop(true).output().await;
    let output =
        output.map_err(|error| DemoError::Spawn(command.as_std().get_program().into(), error))?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(DemoError::Command { purpose, message })
}

/// Waits for a condition. Fails with `problem` after [`TIMEOUT`].
async fn wait_until(
    problem: &'static str,
    mut condition: impl AsyncFnMut() -> Result<bool, DemoError>,
) -> Result<(), DemoError> {
    let start = Instant::now();
    while !condition().await? {
        if start.elapsed() >= TIMEOUT {
            return Err(DemoError::Timeout(problem));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
