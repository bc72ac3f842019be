//! The cluster under test: started here in a temporary directory, or an existing one.

use crate::BenchError;
use crate::traffic;
use crate::usage::Usages;
use quorate_client::ClientBuilder;
use quorate_client::internal::ClientConfig;
use quorate_config as config;
use quorate_config::{InitOptions, Layout, Ports};
use quorate_core::types::Committee;
use quorate_node::internal::ReplicaConfig;
use quorate_testkit::internal::temporary_directory;
use quorate_testkit::internal::{Processes, Setting, existing_layout};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// Maximum time for a replica to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Spare client connections: closed ones count for a while.
const SPARE_CONNECTIONS: usize = 256;

/// The cluster to measure.
pub enum Cluster {
    /// The directory that `quorate init` created.
    Running(PathBuf),
    Temporary(TemporaryCluster),
}

/// A cluster that the benchmark starts and deletes.
pub struct TemporaryCluster {
    /// The `quorate` binary that runs the replicas.
    pub binary: PathBuf,
    pub replicas: u16,
    /// The behaviours of byzantine replicas, by ID.
    pub byzantine: BTreeMap<u16, String>,
}

impl TemporaryCluster {
    fn check(&self) -> Result<(), BenchError> {
        let replicas = self.replicas;
        let named = self.byzantine.len();
        let tolerated = Committee::new(replicas).map_or(0, Committee::faults);
        match self.byzantine.last_key_value() {
            Some((&id, _)) if id >= replicas => {
                Err(BenchError::NoSuchReplica { id, replicas: replicas.into() })
            }
            _ if named > tolerated => Err(BenchError::TooManyFaulty { replicas, tolerated, named }),
            _ => Ok(()),
        }
    }
}

pub(crate) struct Target {
    layout: Layout,
    first_client: ClientConfig,
    /// Processes of the replicas, if they were started here.
    processes: Option<Processes>,
    admins: Vec<SocketAddr>,
    /// Replaces the timeout of all clients.
    pub(crate) timeout: Option<Duration>,
    /// Temporary directory, removed at the end.
    _root: Option<TempDir>,
}

impl Target {
    pub(crate) fn start(clients: u32, cluster: &TemporaryCluster) -> Result<Target, BenchError> {
        cluster.check()?;
        let replicas = cluster.replicas;
        // If temporary files are in memory, the benchmark does not measure the disk.
        let root = temporary_directory().map_err(BenchError::TemporaryDirectory)?;
        let options = InitOptions {
            directory: root.path().join("cluster"),
            name: "bench".to_owned(),
            clients,
            replicas,
            ports: Ports::Given(quorate_config::ports::free(usize::from(replicas))),
            ..InitOptions::default()
        };
        let layout = config::init(&options)?;
        allow_clients(&layout, clients)?;
        let first_client = ClientConfig::load(&layout.clients[0])?;
        let admins = admins(&layout)?;
        let mut processes = Processes::new(cluster.binary.clone(), layout.clone())?;
        for (id, behaviour) in &cluster.byzantine {
            processes.make_byzantine(*id, behaviour);
        }
        for id in processes.ids() {
            processes.start(id)?;
        }
        for id in processes.ids() {
            // A byzantine replica may never become ready, so only its process is awaited.
            let waited = match processes.behaviour(id) {
                None => processes.wait_ready(id, START_TIMEOUT),
                Some(_) => processes.wait_alive(id, START_TIMEOUT),
            };
            waited?;
        }
        Ok(Target {
            layout,
            first_client,
            processes: Some(processes),
            admins,
            timeout: None,
            _root: Some(root),
        })
    }

    pub(crate) fn find(root: &Path, clients: u32) -> Result<Target, BenchError> {
        let layout =
            existing_layout(root)?.ok_or_else(|| BenchError::NoCluster(root.to_owned()))?;
        let listed = layout.clients.len();
        if usize::try_from(clients).unwrap_or(usize::MAX) > listed {
            return Err(BenchError::TooFewClients { listed, clients });
        }
        let first_client = ClientConfig::load(&layout.clients[0])?;
        let admins = admins(&layout)?;
        Ok(Target { layout, first_client, processes: None, admins, timeout: None, _root: None })
    }

    /// Configuration and keys of a client.
    pub(crate) fn client_builder(&self, id: u32) -> Result<ClientBuilder, BenchError> {
        let config = self.first_client.load_sibling(&self.layout.clients[id as usize])?;
        let builder = ClientBuilder::from_config(&config)?;
        Ok(match self.timeout {
            Some(timeout) => builder.timeout(timeout),
            None => builder,
        })
    }

    pub(crate) fn replicas(&self) -> usize {
        self.layout.replicas.len()
    }

    /// Resources used so far by the clients and by the replicas that were started here.
    pub(crate) fn usage(&self) -> Usages {
        let pids = self.processes.iter().flat_map(|processes| {
            processes.ids().filter_map(move |id| Some((id, processes.process(id)?)))
        });
        let mut usages = Usages::read(pids);
        for (id, address) in (0_u16..).zip(&self.admins) {
            let Some(metrics) = traffic::read_metrics(*address) else { continue };
            usages.view = usages.view.max(metrics.view);
            usages.event_loops.insert(id, metrics.busy);
            if let Some(usage) = usages.replicas.get_mut(&id) {
                usage.sent = Some(metrics.sent);
            }
        }
        usages
    }

    /// Fails if a replica that was started here has ended.
    pub(crate) fn require_alive(&mut self) -> Result<(), BenchError> {
        let Some(processes) = &mut self.processes else { return Ok(()) };
        processes.ids().try_for_each(|id| processes.require_alive(id).map_err(BenchError::from))
    }
}

/// Raises the connection limit of the replicas if the default is too low.
fn allow_clients(layout: &Layout, clients: u32) -> Result<(), BenchError> {
    let default = quorate_net::ConnectionLimits::default().max_client_connections;
    let needed = usize::try_from(clients).unwrap_or(usize::MAX).saturating_add(SPARE_CONNECTIONS);
    if needed <= default {
        return Ok(());
    }
    Ok(Setting::new("max_client_connections", needed).apply_to_replicas(layout)?)
}

fn admins(layout: &Layout) -> Result<Vec<SocketAddr>, BenchError> {
    let admin = |path: &PathBuf| ReplicaConfig::load(path).map(|config| config.admin);
    layout.replicas.iter().map(admin).collect::<Result<_, _>>().map_err(BenchError::from)
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Some(processes) = &mut self.processes {
            processes.terminate_all();
        }
    }
}
