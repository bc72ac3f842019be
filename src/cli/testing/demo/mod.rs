//! `quorate demo`: starts a local cluster and demonstrates its features.

mod answers;
mod byzantine;
mod crash;
mod scenario;

use crate::cli::Failure;
use crate::cli::signals::Stops;
use clap::Args;
#[cfg(feature = "gateway")]
use quorate_client::{ClientBuilder, KeyValueClient};
use quorate_config as config;
use quorate_config::{InitOptions, Layout, Ports};
use quorate_core::types::Committee;
#[cfg(feature = "gateway")]
use quorate_gateway::{Gateway, Options, Security};
use quorate_message::genesis::Parameters;
use quorate_node::internal::ReplicaConfig;
use quorate_testkit::internal::{Processes, existing_layout};
use scenario::Scenario;
use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum time for a replica to become ready or to catch up.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between two checks that all replicas still run.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Start a cluster on this machine and demonstrate its features
///
/// Shows writes, reads, proofs and receipts and, if requested, the crash of a replica or a
/// byzantine replica. Afterwards the cluster keeps running until Ctrl-C.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate demo
  quorate demo --etcd
  quorate demo --once --kill 0
  quorate demo --once --byzantine 2=client-liar
  quorate demo --once --replicas 7 --kill 0 --byzantine 1=equivocating

For the list of behaviours: quorate byzantine-node --list")]
pub struct Demo {
    /// Directory for the cluster; an existing cluster is reused
    #[arg(long, value_name = "DIR", default_value = "quorate-demo")]
    dir: PathBuf,
    /// Stop the cluster after the demonstration
    #[arg(long)]
    once: bool,
    /// Also start an etcd gateway
    #[cfg(feature = "gateway")]
    #[arg(long, conflicts_with = "once")]
    etcd: bool,
    /// Kill this replica during writes, and restart it
    #[arg(long, value_name = "ID")]
    kill: Option<u16>,
    /// Make this replica misbehave, e.g. 0=equivocating
    #[arg(long, value_name = "ID=BEHAVIOUR", value_parser = super::parse_behaviour)]
    byzantine: Vec<(u16, String)>,
    /// Number of replicas [default: 4 in a new cluster]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(4..=31))]
    replicas: Option<u16>,
}

impl Demo {
    pub fn run(&self) -> Result<(), Failure> {
        let (layout, is_new) = self.files()?;
        let replicas = u16::try_from(layout.replicas.len()).unwrap_or(u16::MAX);
        let committee = Committee::new(replicas);
        let committee = committee.ok_or_else(|| {
            Failure::local(format!("a cluster cannot have {replicas} replicas: use at least 4"))
        })?;
        self.check(committee)?;
        require_free_ports(&layout)?;
        let program = std::env::current_exe();
        let program = program.map_err(|error| {
            Failure::local(format!(
                "cannot find the path of this binary ({error}): check that /proc is mounted"
            ))
        })?;
        let mut cluster = Processes::new(program, layout)?;
        for (id, behaviour) in &self.byzantine {
            cluster.make_byzantine(*id, behaviour);
            // The demonstration prints deviations from the log, and only new ones.
            let _ = fs::remove_file(cluster.log(*id));
        }
        let runtime = crate::cli::runtime(Some(2))?;
        runtime.block_on(async {
            self.demonstrate(&mut cluster, committee, is_new).await?;
            if self.once {
                return Ok(());
            }
            #[cfg(feature = "gateway")]
            if self.etcd {
                serve_etcd(cluster.layout()).await?;
            }
            keep_running(&mut cluster).await
        })?;
        cluster.terminate_all();
        say!("\nAll replicas have stopped.");
        Ok(())
    }

    /// The existing cluster in the directory, or a new one; and whether it is new.
    fn files(&self) -> Result<(Layout, bool), Failure> {
        if let Some(layout) = existing_layout(&self.dir)? {
            let existing = layout.replicas.len();
            return match self.replicas {
                Some(requested) if usize::from(requested) != existing => {
                    Err(Failure::usage(format!(
                        "the cluster in {} has {existing} replicas: omit --replicas, or choose \
                         another --dir",
                        self.dir.display()
                    )))
                }
                _ => Ok((layout, false)),
            };
        }
        let replicas = self.replicas.unwrap_or(quorate_core::types::MIN_REPLICAS);
        // Frequent checkpoints, so that the demonstration soon has one.
        let parameters =
            Parameters { checkpoint_interval: 16, window: 64, ..Parameters::default() };
        let options = InitOptions {
            directory: self.dir.clone(),
            replicas,
            clients: 4,
            ports: Ports::Given(quorate_config::ports::free(usize::from(replicas))),
            parameters,
            ..InitOptions::default()
        };
        Ok((config::init(&options).map_err(Failure::local)?, true))
    }

    fn check(&self, committee: Committee) -> Result<(), Failure> {
        let mut faulty: Vec<u16> = self.byzantine.iter().map(|(id, _)| *id).collect();
        faulty.extend(self.kill);
        faulty.sort_unstable();
        let named = faulty.len();
        faulty.dedup();
        let size = committee.size();
        if let Some(id) = faulty.iter().find(|id| usize::from(**id) >= size) {
            let message = format!("there is no replica {id}: the IDs are 0 to {}", size - 1);
            return Err(Failure::usage(message));
        }
        if named > faulty.len() {
            let message =
                "a replica is named twice: use different replicas for --kill and --byzantine";
            return Err(Failure::usage(message));
        }
        let tolerated = committee.faults();
        if faulty.len() > tolerated {
            let message = format!(
                "{size} replicas tolerate {tolerated} faulty, but {} are named: use --replicas {} \
                 and another --dir",
                faulty.len(),
                3 * faulty.len() + 1
            );
            return Err(Failure::usage(message));
        }
        Ok(())
    }

    async fn demonstrate(
        &self,
        cluster: &mut Processes,
        committee: Committee,
        is_new: bool,
    ) -> Result<(), Failure> {
        let layout = cluster.layout();
        say!(
            "Cluster of {} replicas: tolerates {} faulty; a quorum is {}.",
            committee.size(),
            committee.faults(),
            committee.quorum()
        );
        let origin = if is_new { "new" } else { "reused" };
        say!("Files: {} ({origin}).", layout.directory.display());
        let mut scenario = Scenario::start(cluster, committee).await?;
        scenario.write_and_read().await?;
        scenario.prove_read().await?;
        scenario.verify_receipt().await?;
        for (id, behaviour) in &self.byzantine {
            scenario.byzantine(cluster, *id, behaviour).await?;
        }
        if let Some(id) = self.kill {
            scenario.crash(cluster, id).await?;
        }
        scenario.finish(cluster).await
    }
}

/// Fails if a port is in use. Otherwise the demonstration could talk to the replicas of another
/// one.
fn require_free_ports(layout: &Layout) -> Result<(), Failure> {
    for path in &layout.replicas {
        let config = ReplicaConfig::load(path)?;
        let listen = config.listen_address()?;
        for address in [listen, config.admin] {
            TcpListener::bind(address).map_err(|error| {
                Failure::local(format!(
                    "replica {} cannot listen at {address} ({error}): if the cluster in {} is \
                     already running, stop it or choose another --dir",
                    config.id,
                    layout.directory.display()
                ))
            })?;
        }
    }
    Ok(())
}

/// Starts a gateway with the cluster's first client, and prints how to use it.
#[cfg(feature = "gateway")]
async fn serve_etcd(layout: &Layout) -> Result<(), Failure> {
    let config = layout
        .clients
        .first()
        .ok_or_else(|| Failure::local("the cluster has no client: choose another --dir"))?;
    let builder = ClientBuilder::from_file(config)?;
    let cluster = builder.directory().cluster();
    let client = builder.connect().await?;
    // The usual port of etcd, or any other.
    let listener = match tokio::net::TcpListener::bind("127.0.0.1:2379").await {
        Ok(listener) => Ok(listener),
        Err(_) => tokio::net::TcpListener::bind("127.0.0.1:0").await,
    };
    let listener = listener.map_err(Failure::local)?;
    let address = listener.local_addr().map_err(Failure::local)?;
    let options = Options { has_json: true, ..Options::default() };
    let gateway = Gateway::new(KeyValueClient::new(client), cluster, options);
    tokio::spawn(async move { gateway.serve(listener, Security::Plain).await });
    say!("\netcd clients can connect to {address}:");
    say!("  etcdctl --endpoints {address} put greeting hello");
    say!("  etcdctl --endpoints {address} get greeting");
    Ok(())
}

/// Keeps the cluster running until a signal, and reports replicas that stop.
async fn keep_running(cluster: &mut Processes) -> Result<(), Failure> {
    let mut stops = Stops::new()?;
    let client = cluster.layout().clients.first().map(|path| path.display().to_string());
    let client = client.unwrap_or_default();
    say!("\nThe cluster runs until Ctrl-C. Try in another terminal:");
    say!("  export QUORATE_CONFIG={client}");
    say!("  quorate put greeting hello");
    say!("  quorate get greeting --read proved -o json");
    say!("  quorate status --watch");
    say!("  quorate evidence list");
    say!("  kill -9 {}", cluster.process(0).unwrap_or_default());
    for id in cluster.ids() {
        say!("  curl http://{}/metrics", cluster.admin(id));
    }
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    loop {
        tokio::select! {
            () = stops.next() => return Ok(()),
            _ = checks.tick() => {
                for id in cluster.ids() {
                    if let Err(error) = cluster.require_alive(id) {
                        say!("\n{error}\nThe cluster continues if a quorum still runs.");
                    }
                }
            }
        }
    }
}
