//! A local cluster with gateway and console, whose replicas can be made to fail, for `quorate demo`.

mod api;
mod cluster;
mod directory;
mod error;
mod guarantees;
mod load;
mod relays;
mod sample;
mod tour;

pub use error::DemoError;
pub use load::Counts;

use api::Controls;
use cluster::{Action, Cluster};
use directory::{DemoClient, DemoDirectory};
use load::Load;
use quorate_byzantine::find_behaviour;
use quorate_client::internal::ClientConfig;
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_console::Console;
use quorate_core::types::Span;
use quorate_gateway::{Gateway, Security};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;

/// Maximum time for one step of the demo. It suits a very busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Clients notice within this time that the cluster is available again.
const MAX_RETRY: Span = Span::seconds(1);

/// After this time, a client sends its request to all replicas.
const RETRY: Span = Span::milliseconds(100);

/// Shows the user one line about what happens.
pub type Narrator = Arc<dyn Fn(&str) + Send + Sync>;

/// A new cluster. It needs a multi-threaded runtime.
pub struct Demo {
    binary: PathBuf,
    directory: DemoDirectory,
    cluster: Arc<Cluster>,
    narrator: Narrator,
}

/// What runs beside the replicas after the tour.
pub struct Servers {
    pub console: Console,
    pub gateway: SocketAddr,
    controls: Arc<Controls>,
    load: Arc<Load>,
}

impl Demo {
    /// Creates the cluster's files, and starts no replica yet. `binary` is the `quorate` binary.
    pub async fn prepare(
        binary: &Path,
        directory: Option<&Path>,
        replicas: u16,
        narrator: Narrator,
    ) -> Result<Demo, DemoError> {
        let directory = DemoDirectory::create(directory, replicas)?;
        let cluster = Cluster::prepare(binary, &directory).await?;
        Ok(Demo { binary: binary.to_owned(), directory, cluster, narrator })
    }

    /// Starts the replicas and shows the tour. Then starts the gateway, the load and the console.
    pub async fn start(&self) -> Result<Servers, DemoError> {
        let Demo { binary, directory, cluster, narrator } = self;
        tour::show(binary, directory, cluster, narrator).await?;
        let gateway = start_gateway(directory, Arc::clone(narrator)).await?;
        let client = connect(client_builder(directory, DemoClient::Load)?.timeout(load::TIMEOUT));
        let client = client.await?;
        let load = Load::start(client.clone());
        let controls = Controls::new(Arc::clone(cluster), Arc::clone(&load));
        let options = quorate_console::Options { is_demo: true, ..Default::default() };
        let config = ClientConfig::load(directory.client(DemoClient::Console))?;
        let console = quorate_console::start(config, options, controls.router()).await?;
        console.report_wrong_answers_of(client.client().clone());
        controls.draw_with(console.marker());
        Ok(Servers { console, gateway, controls, load })
    }

    /// Restarts a replica with a byzantine behaviour.
    pub async fn corrupt(
        &self,
        servers: &Servers,
        id: u16,
        behaviour: &str,
    ) -> Result<(), DemoError> {
        let (name, behaviour) = (self.cluster.name(id), find_behaviour(behaviour)?);
        servers.controls.apply(id, Action::Corrupt(behaviour.name)).await?;
        (self.narrator)(&format!("   As requested, {name} now {}.", behaviour.about));
        Ok(())
    }

    /// The configuration file for the user's own commands.
    pub fn client_config(&self) -> &Path {
        self.directory.client(DemoClient::User)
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

/// Starts a gateway at the usual port of etcd, or at any other.
async fn start_gateway(
    directory: &DemoDirectory,
    narrator: Narrator,
) -> Result<SocketAddr, DemoError> {
    let builder = ClientBuilder::from_file(directory.client(DemoClient::Gateway))?;
    let cluster = builder.directory().cluster();
    let listener = match TcpListener::bind("127.0.0.1:2379").await {
        Ok(listener) => listener,
        Err(_) => TcpListener::bind("127.0.0.1:0").await.map_err(DemoError::Listen)?,
    };
    let address = listener.local_addr().map_err(DemoError::Listen)?;
    let options = quorate_gateway::Options { has_json: true, ..Default::default() };
    let gateway = Gateway::new(connect(builder).await?, cluster, options);
    tokio::spawn(async move {
        if let Err(error) = gateway.serve(listener, Security::Plain).await {
            narrator(&format!("The etcd gateway has stopped: {error}"));
        }
    });
    Ok(address)
}

fn client_builder(
    directory: &DemoDirectory,
    client: DemoClient,
) -> Result<ClientBuilder, DemoError> {
    let mut config = ClientConfig::load(directory.client(client))?;
    config.settings.retry_interval = RETRY;
    config.settings.max_retry_interval = MAX_RETRY;
    Ok(ClientBuilder::from_config(&config)?.timeout(TIMEOUT))
}

async fn connect(builder: ClientBuilder) -> Result<KeyValueClient, DemoError> {
    Ok(KeyValueClient::new(builder.connect().await?))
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
