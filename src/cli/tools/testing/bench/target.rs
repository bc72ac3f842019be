//! The cluster under test: started here in a temporary directory, or an existing one.

use super::traffic;
use super::usage::Usages;
use crate::Failure;
use crate::tools::testing::parse_behaviour;
use clap::Args;
use quorate_client::ClientBuilder;
use quorate_config as config;
use quorate_config::{ClusterFile, InitOptions, KeyFiles, Layout, Ports};
use quorate_core::types::{ClientId, Committee, MIN_REPLICAS};
use quorate_net::Directory;
use quorate_node::internal::ReplicaConfig;
use quorate_testkit::internal::temporary_folder;
use quorate_testkit::internal::{Processes, existing_layout};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// Maximum time for a replica to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Spare client connections: closed ones count for a while.
const SPARE_CONNECTIONS: usize = 256;

/// Options for a cluster that the benchmark starts.
#[derive(Args)]
pub(super) struct LocalArgs {
    /// Number of replicas [default: 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(4..=31))]
    replicas: Option<u16>,
    /// Make this replica misbehave, e.g. 0=equivocating
    #[arg(long, value_name = "ID=BEHAVIOUR", value_parser = parse_behaviour)]
    byzantine: Vec<(u16, String)>,
}

impl LocalArgs {
    fn check(&self, replicas: u16) -> Result<(), Failure> {
        let faults = Committee::new(replicas).map_or(0, Committee::faults);
        let faulty: BTreeSet<u16> = self.byzantine.iter().map(|(id, _)| *id).collect();
        let usage = |message: String| Err(Failure::usage(message));
        match faulty.last() {
            Some(last) if *last >= replicas => {
                usage(format!("there is no replica {last}: the IDs are 0 to {}", replicas - 1))
            }
            _ if faulty.len() > faults => usage(format!(
                "{replicas} replicas tolerate {faults} faulty, but {} are named: raise --replicas",
                faulty.len()
            )),
            _ => Ok(()),
        }
    }

    /// The byzantine replicas with their behaviours, for the report.
    pub(super) fn byzantine_replicas(&self) -> impl Iterator<Item = String> + '_ {
        self.byzantine.iter().map(|(id, behaviour)| format!("{id}={behaviour}"))
    }
}

pub(super) struct Target {
    layout: Layout,
    directory: Arc<Directory>,
    /// Processes of the replicas, if they were started here.
    processes: Option<Processes>,
    admins: Vec<SocketAddr>,
    /// Replaces the timeout of all clients.
    pub(super) timeout: Option<Duration>,
    /// Temporary directory, removed at the end.
    _folder: Option<TempDir>,
}

impl Target {
    pub(super) fn start(clients: u32, local: &LocalArgs) -> Result<Target, Failure> {
        let replicas = local.replicas.unwrap_or(MIN_REPLICAS);
        local.check(replicas)?;
        let program = std::env::current_exe().map_err(|error| {
            Failure::local(format!(
                "cannot find the path of this binary ({error}): check that /proc is mounted"
            ))
        })?;
        // If temporary files are in memory, the benchmark does not measure the disk.
        let folder = temporary_folder().map_err(|error| {
            Failure::local(format!("cannot create a temporary directory ({error}): check TMPDIR"))
        })?;
        let options = InitOptions {
            directory: folder.path().join("cluster"),
            name: "bench".to_owned(),
            clients,
            replicas,
            ports: Ports::Given(quorate_config::ports::free(usize::from(replicas))),
            ..InitOptions::default()
        };
        let layout = config::init(&options).map_err(Failure::local)?;
        allow_clients(&layout, clients)?;
        let directory = directory(&layout)?;
        let admins = admins(&layout)?;
        let mut processes = Processes::new(program, layout.clone())?;
        for (id, behaviour) in &local.byzantine {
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
            directory,
            processes: Some(processes),
            admins,
            timeout: None,
            _folder: Some(folder),
        })
    }

    pub(super) fn find(folder: &Path, clients: u32) -> Result<Target, Failure> {
        let layout = existing_layout(folder)?.ok_or_else(|| {
            Failure::local(format!(
                "{} contains no cluster: name a directory created by 'quorate init', or omit --dir",
                folder.display()
            ))
        })?;
        let listed = layout.clients.len();
        if usize::try_from(clients).unwrap_or(usize::MAX) > listed {
            return Err(Failure::local(format!(
                "the cluster has only {listed} clients, not {clients}: lower --clients, or create \
                 a cluster with 'quorate init --clients {clients}'"
            )));
        }
        let directory = directory(&layout)?;
        let admins = admins(&layout)?;
        Ok(Target { layout, directory, processes: None, admins, timeout: None, _folder: None })
    }

    /// Configuration and keys of a client.
    pub(super) fn client_builder(&self, id: u32) -> Result<ClientBuilder, Failure> {
        let client = ClientId(id);
        let builder = if self.processes.is_some() {
            let keys = KeyFiles::of_client(&self.layout.directory, id).load(client)?;
            ClientBuilder::from_keys(client, keys, Arc::clone(&self.directory))
        } else {
            ClientBuilder::from_file(&self.layout.clients[id as usize])?
        };
        Ok(match self.timeout {
            Some(timeout) => builder.timeout(timeout),
            None => builder,
        })
    }

    pub(super) fn replicas(&self) -> usize {
        self.layout.replicas.len()
    }

    /// Resources used so far by the clients and by the replicas that were started here.
    pub(super) fn usage(&self) -> Usages {
        let pids = self.processes.iter().flat_map(|processes| {
            processes.ids().filter_map(move |id| Some((id, processes.process(id)?)))
        });
        let mut usages = Usages::read(pids);
        for (id, address) in (0_u16..).zip(&self.admins) {
            let Some(metrics) = traffic::read_metrics(*address) else { continue };
            usages.view = usages.view.max(metrics.view);
            if let Some(usage) = usages.replicas.get_mut(&id) {
                usage.sent = Some(metrics.sent);
            }
        }
        usages
    }

    /// Fails if a replica that was started here has ended.
    pub(super) fn require_alive(&mut self) -> Result<(), Failure> {
        let Some(processes) = &mut self.processes else { return Ok(()) };
        processes.ids().try_for_each(|id| processes.require_alive(id).map_err(Failure::local))
    }
}

/// Raises the connection limit of the replicas if the default is too low.
fn allow_clients(layout: &Layout, clients: u32) -> Result<(), Failure> {
    let default = quorate_net::Limits::default().max_client_connections;
    let needed = usize::try_from(clients).unwrap_or(usize::MAX).saturating_add(SPARE_CONNECTIONS);
    if needed <= default {
        return Ok(());
    }
    let old = format!("# max_client_connections = {default}");
    let new = format!("max_client_connections = {needed}");
    let edit = |path: &PathBuf| {
        let text = std::fs::read_to_string(path)?;
        std::fs::write(path, text.replace(&old, &new))
    };
    layout.replicas.iter().try_for_each(edit).map_err(|error| {
        Failure::local(format!("cannot write the configuration of the replicas ({error})"))
    })
}

fn admins(layout: &Layout) -> Result<Vec<SocketAddr>, Failure> {
    let admin = |path: &PathBuf| ReplicaConfig::load(path).map(|config| config.admin);
    layout.replicas.iter().map(admin).collect::<Result<_, _>>().map_err(Failure::local)
}

fn directory(layout: &Layout) -> Result<Arc<Directory>, Failure> {
    let file = ClusterFile::load(&layout.cluster)?;
    file.directory_of(&layout.cluster).map(Arc::new).map_err(Failure::local)
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Some(processes) = &mut self.processes {
            processes.terminate_all();
        }
    }
}
