//! Assembles a node, and runs its event loop on a thread of its own.

use super::admin_listener::listen_patiently;
use super::clock::Clock;
use super::connections::{self, ConnectionContext};
use super::file_limit::fit_connections;
use super::first_key::FirstKey;
use super::heartbeats::Heartbeats;
use super::host::NodeHost;
use super::incidents::Incidents;
use super::interceptor::Interceptor;
use super::metrics::Metrics;
use super::monitor::Monitor;
use super::platform::{SpareThread, System, start_worker};
use super::recorder::Recorder;
use super::report::StatusSources;
use super::service_file::ServiceFile;
use super::{Node, NodeBuilder, NodeError, Published, admin, lost_proofs};
use quorate_config::{ConfigWarning, FileFollower, base_file};
use quorate_core::crypto::{Ed25519, PublicKey, VotingSecret, ed25519_signer};
use quorate_core::types::{Instant, Nonce, ReplicaId, Seq};
use quorate_driver::{Host, QueueLimits, Server, require_version};
use quorate_message::{ActiveEpoch, Verifier};
use quorate_net::PeerConnections;
use quorate_net::node_status::RunState;
use quorate_net::refusal::Counters;
use quorate_net::{Acceptor, Alarm, Endpoint};
use quorate_replica::{DiskContents, Effects, LostProofs, Replica, StartOptions, VerifiedRecord};
use quorate_storage as storage;
use quorate_storage::{Cores, Disk, OnSaved, Storage};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::runtime;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// Maximum cores with which the node's own thread serves its connections. Another thread would
/// only compete with it.
const FEW_CORES: usize = 2;

/// This many threads check signatures several times as fast as the event loop handles the signed
/// requests.
const MAX_POOL_THREADS: usize = 8;

/// The resources that the node takes from the caller of [`NodeBuilder::start`].
pub(super) struct CallerResources {
    /// Runs the tasks that must not wait for the event loop.
    pub(super) runtime: runtime::Handle,
    /// Listener of the admin address, unless that address is not available yet.
    pub(super) admin: Option<TcpListener>,
}

impl CallerResources {
    /// The cores that the node may use. By default, a runtime has one worker for each.
    fn cores(&self) -> usize {
        self.runtime.metrics().num_workers()
    }

    /// The runtime that serves the connections of replicas and clients.
    fn connection_runtime(&self) -> runtime::Handle {
        if self.cores() <= FEW_CORES { runtime::Handle::current() } else { self.runtime.clone() }
    }

    fn queue_limits(&self) -> QueueLimits {
        if self.cores() <= FEW_CORES { QueueLimits::FEW_CORES } else { QueueLimits::DEFAULT }
    }

    /// The size of the signature pool. Even a flood leaves half of the cores to the event loop and
    /// the connections.
    fn pool_threads(&self) -> usize {
        (self.cores() / 2).clamp(1, MAX_POOL_THREADS)
    }
}

/// A node before its event loop runs.
struct AssembledNode {
    handle: Node,
    host: NodeHost,
    replica: Replica,
    first_effects: Effects,
    result: oneshot::Sender<Result<(), NodeError>>,
}

/// Runs a node until it stops. This is the main function of the node's thread.
pub(super) fn run(
    options: NodeBuilder,
    caller: CallerResources,
    mut started: oneshot::Sender<Result<Node, NodeError>>,
) {
    let runtime = match runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return drop(started.send(Err(thread_error(error)))),
    };

    // A start that waits for its peers must end when its caller gives up.
    let assembled = runtime.block_on(async {
        tokio::select! {
            assembled = assemble(options, caller) => Some(assembled),
            () = started.closed() => None,
        }
    });
    let Some(assembled) = assembled else { return };

    // If the caller is gone, sending fails and drops the handle. That stops the node.
    match assembled {
        Err(error) => drop(started.send(Err(error))),
        Ok(AssembledNode { handle, host, replica, first_effects, result }) => {
            let service = Arc::clone(&host.service);
            // A start that its caller has abandoned is no crash. And the file only serves an alert,
            // so a full disk must not keep the replica down.
            if started.send(Ok(handle)).is_ok() {
                drop(std::fs::write(&host.running_file, ""));
            }
            let running = runtime.spawn(host.run(replica, first_effects));
            let ended = runtime.block_on(running);
            drop(result.send(ended.unwrap_or_else(|_| Err(NodeError::of_panic(&*service)))));
        }
    }
}

/// Starts the threads that check signatures and compute answers, so that neither blocks the
/// replica.
fn start_workers(
    id: ReplicaId,
    server: &Arc<Server>,
    interceptor: &Arc<dyn Interceptor>,
    tasks: &mut JoinSet<()>,
    caller: &CallerResources,
) -> Result<(), NodeError> {
    let runtime = &caller.runtime;
    for _ in 0..caller.pool_threads() {
        let checker = Arc::clone(server);
        let checks = async move { checker.run_checks().await };
        tasks.spawn_on(start_worker(format!("checks {id}"), checks)?, runtime);
    }

    let responder = Arc::clone(server);
    let interceptor = Arc::clone(interceptor);
    let answers = async move {
        responder.run_answers(|message, send| interceptor.on_send(message, send)).await
    };
    tasks.spawn_on(start_worker(format!("answers {id}"), answers)?, runtime);
    Ok(())
}

async fn assemble(
    options: NodeBuilder,
    caller: CallerResources,
) -> Result<AssembledNode, NodeError> {
    let NodeBuilder { config, keys, .. } = options;
    if config.has_decline_turn {
        tracing::warn!("{}", ConfigWarning::DeclineTurn);
    }
    let id = config.id;
    let ledger_bytes = config.log_bytes();
    let directory = config.directory;
    let genesis = Arc::clone(directory.genesis());
    let cluster = directory.cluster();
    let proven = genesis.latest_epoch();
    require_not_removed(&proven, keys.identity_key.public())?;

    let (limits, admin_limits) = fit_connections(config.limits, proven.committee().size())?;
    let endpoint = Endpoint::new(directory, keys.identity, limits)?;
    // Handshakes begin while the disk is still being read (CM-7).
    endpoint.directory().set_outdated(true);
    let io_runtime = caller.connection_runtime();
    let mut acceptor = listen(&io_runtime, &caller.runtime, &endpoint, options.listen).await?;
    let address = acceptor.local_addr();
    let closed = Box::pin(acceptor.closed());
    let bound = caller.admin.as_ref().and_then(|listener| listener.local_addr().ok());
    let admin = bound.unwrap_or(config.admin);

    let clock = Clock::start().ahead_by(options.clock_ahead);
    let metrics = Arc::new(Metrics::new(Arc::clone(endpoint.directory())));
    let spare_thread = SpareThread::start(format!("spare {id}"))?;
    let platform = Arc::new(System { clock, metrics: Arc::clone(&metrics), spare_thread });
    let server = Server::new(
        platform,
        &Ed25519,
        caller.queue_limits(),
        ActiveEpoch::first(Arc::clone(&genesis)),
    );
    // Read the disk, and start the replica from it.
    let segment_bytes = config.storage.segment_bytes;
    let scrub_interval = config.storage.scrub_interval.into();
    let storage_options = storage::StorageOptions {
        segment_bytes,
        ledger_bytes,
        scrub_interval,
        ..Default::default()
    };

    let service = options.service;
    let service_file = ServiceFile::check(&config.data, service.name())?;
    let owner = storage::DiskOwner { cluster, replica: id };
    let (mut storage, mut found) =
        open_storage(&config.data, owner, storage_options, server.on_saved())?;
    let first_key = FirstKey::new(config.key_files.key, &config.data);

    // Whoever permits a recovery says that this replica has voted before. A file with its first key
    // must then have come back from a backup.
    let is_permitted = first_key.is_recovery_permitted();
    let first = keys.first.filter(|_| !is_permitted);
    first_key.check(&found.disk, first.is_some(), options.recover || is_permitted)?;
    if let Some(lost) = LostProofs::of(&found.disk, &genesis)? {
        let complete = lost_proofs::fetch(lost, &endpoint, &mut acceptor).await;
        for (epoch, proof) in complete.put_back(&mut found.disk) {
            storage.add_epoch_proof(epoch, &proof).map_err(start_error)?;
        }
    }

    // A replica that joins draws another key, so that an old copy of this file cannot vote. To it,
    // the file only says that this is the first start.
    let is_listed = genesis.identities.get(usize::from(id.0)) == Some(&keys.identity_key.public());
    let first_secret = first.filter(|_| is_listed).map(|key| VotingSecret::new(|| *key.seed()));
    let mut disk = DiskContents::verify_with(
        genesis,
        found.disk,
        |epoch| Verifier::for_epoch(Arc::clone(epoch), Ed25519),
        |verifier, records| {
            Cores::all().map(records, |record| VerifiedRecord::verify(verifier, record))
        },
    )?;
    require_version(std::cmp::max_by_key(disk.epoch(), &proven, |epoch| epoch.number()))?;
    if let Some(origin) = disk.wanted_base()
        && let Some(base) = base_file::load(&config.cluster_path, origin, log_base_progress())?
    {
        disk.set_base(base);
    }
    let nonce = getrandom::u64()
        .map_err(|error| NodeError::System { what: "randomness", why: error.to_string() })?;
    let identity = keys.identity_key.public();
    let origin = StartOptions {
        id,
        settings: config.settings,
        identity: (identity, Arc::new(keys.identity_key)),
        create_signer: ed25519_signer,
        first_secret,
        random: Box::new(random_bytes),
        service: Arc::clone(&service),
        nonce: Nonce(nonce),
    };
    let (replica, first_effects) = Replica::start(clock.now(), origin, disk)?;
    service_file.create();
    server.follow_epoch(replica.epoch());
    options.interceptor.on_epoch(replica.epoch(), replica.vote_signer());

    let incidents = Incidents::open(&config.data, &replica)
        .map_err(|error| NodeError::Incidents(config.data.clone(), error))?;
    let evidence = incidents.evidence(&replica);
    let mut monitor = Monitor::new(Arc::clone(&metrics));
    let running_file = config.data.join("running");
    if std::fs::remove_file(&running_file).is_ok() {
        metrics.start_after_crash_time_seconds.set(metrics.start_time_seconds.get());
    }
    let peers = Arc::new(PeerConnections::default());
    let shared_keys = Default::default();
    let sources = StatusSources {
        service: &*service,
        storage: &storage,
        endpoint: &endpoint,
        peers: &peers,
        shared_keys: &shared_keys,
        incidents: &incidents,
        evidence: &evidence,
        monitor: &mut monitor,
        run_state: RunState::Running,
        checkpoint_write_error: None,
    };
    let status = sources.into_status(&replica, clock.now());
    metrics.set_replica(&replica);
    let published = Arc::new(Published::new(status, evidence, shared_keys));
    let heartbeats = Arc::new(Heartbeats::new(config.settings));
    let recorder = Arc::new(Recorder::new(clock));
    let mut tasks = JoinSet::new();
    start_workers(id, &server, &options.interceptor, &mut tasks, &caller)?;
    let mut host = NodeHost {
        server: Arc::clone(&server),
        storage,
        service: Arc::clone(&service),
        interceptor: options.interceptor,
        inspector: options.inspector.clone(),
        peers,
        alarm: Alarm::default(),
        clock,
        metrics: Arc::clone(&metrics),
        monitor,
        published: Arc::clone(&published),
        heartbeats: Arc::clone(&heartbeats),
        recorder: Arc::clone(&recorder),
        incidents,
        publish_due: Instant(0),
        handled_at: Instant(0),
        checkpoint_write_error: None,
        is_disk_full: false,
        first_key: Some(first_key),
        running_file,
        epoch: replica.epoch().number(),
        cluster_file: FileFollower::new(&config.followed_path, proven),
        is_cluster_file_stale: true,
        identity,
        endpoint: endpoint.clone(),
        followed_clients: None,
        first_barrier: Seq(u64::MAX),
    };
    host.on_members(&replica);
    host.follow_clients(&replica);

    // A new replica learns its name when it joins.
    let name = replica.epoch().member(id).map(|member| member.name.to_string());

    // Only now may peers, clients and operators reach the replica.
    let context = ConnectionContext {
        outdated_clients: Arc::default(),
        violations: Arc::new(Counters::default()),
        directory: Arc::clone(endpoint.directory()),
        server: Arc::clone(&server),
        metrics: Arc::clone(&metrics),
        published: Arc::clone(&published),
        heartbeats,
        recorder,
    };
    tasks.spawn_on(connections::accept(acceptor, context), &io_runtime);
    let sources = admin::AdminContext {
        published: Arc::clone(&published),
        metrics,
        data: config.data,
        server: Arc::clone(&server),
        peers: Arc::clone(&host.peers),
        endpoint,
        inspector: options.inspector,
    };
    let mut allowed_hosts = config.admin_allowed_hosts;
    allowed_hosts.push(config.address.rsplit_once(':').map_or("", |(host, _)| host).to_owned());
    let admin_server = async move {
        let listener = match caller.admin {
            Some(listener) => listener,
            None => listen_patiently(&[admin], |warning| tracing::warn!("{warning}")).await,
        };
        admin::serve(listener, admin_limits, sources, allowed_hosts).await;
    };
    tasks.spawn_on(admin_server, &caller.runtime);
    tracing::info!(replica = id.0, name, %address, %admin, "started");
    let (result, ended) = oneshot::channel();
    let ended = Some(ended);
    let handle = Node { address, admin, published, server, service, ended, tasks, closed };
    Ok(AssembledNode { handle, host, replica, first_effects, result })
}

/// Fails if the replica was removed before the latest epoch. No peer would tell it any more
/// (EP-13).
fn require_not_removed(latest: &ActiveEpoch, identity: PublicKey) -> Result<(), NodeError> {
    let mut epochs = latest.genesis().proven_epochs().into_iter().map(|proven| proven.epoch);
    match epochs
        .find(|epoch| epoch.former_members().iter().any(|member| member.identity == identity))
    {
        Some(epoch) if epoch.number() < latest.number() => Err(NodeError::Removed(epoch.number())),
        _ => Ok(()),
    }
}

pub(super) fn thread_error(error: io::Error) -> NodeError {
    NodeError::System { what: "thread", why: error.to_string() }
}

async fn listen(
    io_runtime: &runtime::Handle,
    handshakes: &runtime::Handle,
    endpoint: &Endpoint,
    address: SocketAddr,
) -> Result<Acceptor, NodeError> {
    let endpoint = endpoint.clone();
    let handshakes = handshakes.clone();
    let listening = io_runtime
        .spawn(async move { Acceptor::listen(&endpoint, address, handshakes).await })
        .await
        .unwrap_or_else(|error| Err(io::Error::other(error)));
    listening.map_err(|error| NodeError::Listen { address, error })
}

fn random_bytes() -> [u8; 32] {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the system gave random numbers before");
    bytes
}

fn start_error(error: storage::StorageError) -> NodeError {
    if error.is_full() { NodeError::DiskFullAtStart(error) } else { NodeError::Storage(error) }
}

fn open_storage(
    data: &Path,
    owner: storage::DiskOwner,
    options: storage::StorageOptions,
    on_saved: OnSaved,
) -> Result<(Storage, storage::Found), NodeError> {
    let (storage, found) = Storage::open(data, owner, options, on_saved).map_err(start_error)?;
    tracing::info!(
        records = found.disk.records.len(),
        state = found.disk.states.keys().next_back().map(|seq| seq.0),
        is_new = found.is_new,
        cut_bytes = found.cut_bytes,
        took_ms = found.took.as_millis(),
        "opened the data directory"
    );
    Ok((storage, found))
}

/// Logs that the base is loading: at the start, and then every 256 MiB.
fn log_base_progress() -> impl FnMut(u64, u64) {
    let mut next = 0;
    move |bytes, total| {
        if bytes >= next {
            tracing::info!(bytes, total, "loading base.state");
            next = bytes + (256 << 20);
        }
    }
}
