//! `quorate demo`: a local cluster with gateway and console, whose replicas can be made to fail.

mod api;
mod cluster;
mod directory;
mod guarantees;
mod load;
mod relays;
mod sample;
mod tour;

use crate::Failure;
use crate::globals::{Globals, RETRY};
use crate::output::{Output, print_json};
use crate::serve::listening::Listening;
use crate::signals::Stops;
use api::Controls;
use clap::Args;
use cluster::{Action, Cluster};
use directory::{DemoClient, DemoDirectory};
use load::Load;
use quorate_byzantine::find_behaviour;
use quorate_client::internal::ClientConfig;
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_core::types::{MIN_REPLICAS, Span};
use quorate_gateway::{Gateway, Security};
use serde::Serialize;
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

/// Start a cluster on this machine, and watch it survive a liar and a crash
///
/// Starts the replicas, an etcd gateway and the console, on free ports. Shows a write, a lying
/// replica that is outvoted, and a killed primary that is replaced. Then the cluster runs until
/// Ctrl-C, and the console has buttons for more faults.
///
/// Each start creates a new cluster, and deletes the previous demo's cluster in the directory.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate demo
  quorate demo --once
  quorate demo --replicas 7 --byzantine 1=double-voter

For the list of behaviours: quorate byzantine-node --list")]
pub struct Demo {
    /// Directory for keys, data and logs [default: quorate-demo, or quorate-demo-2 if that is in use]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Stop after the demonstration; the exit code tells whether all of it worked
    #[arg(long)]
    once: bool,
    /// Leave this replica byzantine after the demonstration, e.g. 1=double-voter
    #[arg(long, value_name = "ID=BEHAVIOUR", value_parser = super::parse_behaviour, conflicts_with = "once")]
    byzantine: Vec<(u16, String)>,
    /// Number of replicas
    #[arg(long, value_name = "N", default_value_t = MIN_REPLICAS, value_parser = clap::value_parser!(u16).range(4..=10))]
    replicas: u16,
}

#[derive(Serialize)]
struct Running<'a> {
    #[serde(flatten)]
    listening: Listening<'a>,
    /// The configuration file for client commands.
    config: String,
}

impl Demo {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let output = globals.output();
        if let Some((id, _)) = self.byzantine.iter().find(|(id, _)| *id >= self.replicas) {
            return Err(cluster::no_such_replica(*id, self.replicas.into()));
        }
        let program = std::env::current_exe().map_err(|error| {
            Failure::local(format!(
                "cannot find the path of this binary ({error}): check that /proc is mounted"
            ))
        })?;
        crate::serve::replica::raise_file_limit();
        let directory = DemoDirectory::create(self.dir.as_deref(), self.replicas)?;
        let runtime = crate::globals::runtime(Some(2))?;
        let result = runtime.block_on(async {
            let mut stops = Stops::all_fatal()?;
            let cluster = Cluster::prepare(&program, &directory).await?;
            let result = tokio::select! {
                result = self.demonstrate(&program, &directory, &cluster, output) => result,
                () = stops.next() => if self.once {
                    Err(Failure::refused("a signal stopped the demo before its end"))
                } else {
                    Ok(())
                },
            };
            cluster.stop().await;
            narrate!(output, "\nAll replicas have stopped.");
            result
        });
        runtime.shutdown_background();
        result
    }

    /// Returns only with `--once`, or after a failure.
    async fn demonstrate(
        &self,
        program: &Path,
        directory: &DemoDirectory,
        cluster: &Arc<Cluster>,
        output: Output,
    ) -> Result<(), Failure> {
        tour::show(program, directory, cluster, output).await?;
        let gateway = start_gateway(directory).await?;
        let client = connect(client_builder(directory, DemoClient::Load)?.timeout(load::TIMEOUT));
        let client = client.await?;
        let load = Load::start(client.clone());
        let controls = Controls::new(Arc::clone(cluster), Arc::clone(&load));
        let options = quorate_console::Options { is_demo: true, ..Default::default() };
        let config = ClientConfig::load(directory.client(DemoClient::Console))?;
        let console = quorate_console::start(config, options, controls.router()).await?;
        console.report_wrong_answers_of(client.client().clone());
        controls.draw_with(console.marker());
        if self.once {
            require_checked_write(&load).await?;
            return output.print("", &load.counts());
        }
        for (id, name) in &self.byzantine {
            let behaviour = find_behaviour(name).map_err(Failure::usage)?;
            controls.apply(*id, Action::Corrupt(behaviour.name)).await?;
            narrate!(output, "   As requested, {} now {}.", cluster.name(*id), behaviour.about);
        }
        narrate!(output, "\nThe cluster runs until Ctrl-C. Watch it, and break it yourself:\n");
        narrate!(output, "Console: {}", console.url());
        narrate!(output, "etcd gateway: {gateway}");
        narrate!(output, "\nOr try in another terminal:\n");
        let (program, config) = (quote(program), quote(directory.client(DemoClient::User)));
        for command in ["put greeting hello", "get greeting --writer", "status"] {
            narrate!(output, "  {program} {command} --config {config}");
        }
        if output == Output::Json {
            let listening = Listening { console: Some(console.url()), gateway: Some(gateway) };
            print_json(&Running {
                listening,
                config: directory.client(DemoClient::User).display().to_string(),
            })?;
        }
        std::future::pending().await
    }
}

/// Starts a gateway at the usual port of etcd, or at any other.
async fn start_gateway(directory: &DemoDirectory) -> Result<SocketAddr, Failure> {
    let builder = ClientBuilder::from_file(directory.client(DemoClient::Gateway))?;
    let cluster = builder.directory().cluster();
    let listener = match TcpListener::bind("127.0.0.1:2379").await {
        Ok(listener) => listener,
        Err(_) => TcpListener::bind("127.0.0.1:0").await.map_err(cannot_listen)?,
    };
    let address = listener.local_addr().map_err(cannot_listen)?;
    let options = quorate_gateway::Options { has_json: true, ..Default::default() };
    let gateway = Gateway::new(connect(builder).await?, cluster, options);
    tokio::spawn(async move {
        if let Err(error) = gateway.serve(listener, Security::Plain).await {
            note!("The etcd gateway has stopped: {error}");
        }
    });
    Ok(address)
}

async fn require_checked_write(load: &Load) -> Result<(), Failure> {
    wait_until("no write of the load was read back", async || Ok(load.counts().checked > 0))
        .await?;
    match load.counts().lost {
        0 => Ok(()),
        lost => Err(Failure::not_verified(format!("{lost} acknowledged writes were lost"))),
    }
}

fn client_builder(directory: &DemoDirectory, client: DemoClient) -> Result<ClientBuilder, Failure> {
    let mut config = ClientConfig::load(directory.client(client))?;
    config.settings.retry_interval = RETRY;
    config.settings.max_retry_interval = MAX_RETRY;
    Ok(ClientBuilder::from_config(&config)?.timeout(TIMEOUT))
}

async fn connect(builder: ClientBuilder) -> Result<KeyValueClient, Failure> {
    Ok(KeyValueClient::new(builder.connect().await?))
}

/// Waits for a condition. Fails with `problem` after [`TIMEOUT`].
async fn wait_until(
    problem: &str,
    mut condition: impl AsyncFnMut() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let start = Instant::now();
    while !condition().await? {
        if start.elapsed() >= TIMEOUT {
            return Err(Failure::no_quorum(format!(
                "{problem} within {TIMEOUT:?}: see the replicas' logs in the demo's directory"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn cannot_listen(error: std::io::Error) -> Failure {
    Failure::local(format!("cannot listen at 127.0.0.1 ({error}): check 'ulimit -n'"))
}

/// A path as one word of a shell command.
fn quote(path: &Path) -> String {
    let path = path.to_string_lossy();
    shlex::try_quote(&path).unwrap_or_default().into_owned()
}
