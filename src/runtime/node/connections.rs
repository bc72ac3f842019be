//! Incoming connections. One task for each passes its frames to the [`Server`].
//!
//! A new connection of a replica, or of a process of a client, replaces the earlier one.

use super::Published;
use super::heartbeats::Heartbeats;
use super::metrics::Metrics;
use super::recorder::{Cursor, Recorder};
use super::report;
use bytes::Bytes;
use quorate_core::crypto::PublicKey;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, ClientProcess, ReplicaId};
use quorate_driver::{ReceiveError, Server};
use quorate_message::DropReason;
use quorate_net::client_query::ClientQuery;
use quorate_net::heartbeat;
use quorate_net::refusal::Counters;
use quorate_net::{
    Acceptor, Connection, Directory, FrameError, FrameReader, FrameWriter, Outbox, Principal,
};
use quorate_replica::Remote;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

/// The parts of the node that connections use.
#[derive(Clone)]
pub(super) struct ConnectionContext {
    pub(super) directory: Arc<Directory>,
    pub(super) server: Arc<Server>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) published: Arc<Published>,
    pub(super) heartbeats: Arc<Heartbeats>,
    pub(super) recorder: Arc<Recorder>,
    /// Connections closed because of what the peer sent.
    pub(super) violations: Arc<Counters>,
    pub(super) outdated_clients: Arc<OutdatedClients>,
}

/// The clients that a switch of the protocol version would lock out, with the number of their open
/// connections (EP-22).
#[derive(Default)]
pub(super) struct OutdatedClients(Mutex<BTreeMap<ClientId, usize>>);

impl OutdatedClients {
    /// Maximum clients that a status names, because a client refuses a status with too many values.
    const MAX_NAMED: usize = 1_024;

    /// Lists a client for as long as its connection is served.
    async fn list_during<T>(&self, id: ClientId, serving: impl Future<Output = T>) -> T {
        *self.0.lock().entry(id).or_default() += 1;
        let end = serving.await;
        let mut clients = self.0.lock();
        clients.entry(id).and_modify(|connections| *connections -= 1);
        clients.retain(|_, connections| *connections > 0);
        end
    }

    fn names(&self, directory: &Directory) -> BTreeSet<String> {
        let clients = self.0.lock();
        let listed = clients.keys().filter_map(|id| directory.client_name_and_count(*id));
        listed.map(|(name, _)| name).take(Self::MAX_NAMED).collect()
    }
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error("the peer closed it")]
    ClosedByPeer,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Receive(#[from] ReceiveError),
    #[error("writing failed: {0}")]
    Write(#[from] std::io::Error),
    #[error("a newer connection replaced it, or its client reads too slowly")]
    Replaced,
    #[error("the replica or client was removed, or has another key")]
    Removed,
}

impl CloseReason {
    /// Value of the label `cause` in metrics.
    fn name(&self) -> &'static str {
        match self {
            CloseReason::ClosedByPeer => "closed_by_peer",
            CloseReason::Frame(_) => "read_error",
            CloseReason::Receive(ReceiveError::Malformed) => "malformed",
            CloseReason::Receive(ReceiveError::BadSignature) => "bad_signature",
            CloseReason::Write(_) => "write_error",
            CloseReason::Replaced => "replaced",
            CloseReason::Removed => "removed",
            CloseReason::Receive(ReceiveError::Shutdown) => "shutdown",
        }
    }
}

/// Accepts and serves connections until the node stops.
pub(super) async fn accept(mut acceptor: Acceptor, context: ConnectionContext) {
    let mut tasks = JoinSet::new();
    let mut replicas: BTreeMap<ReplicaId, AbortHandle> = BTreeMap::new();
    loop {
        tokio::select! {
            connection = acceptor.accept() => {
                let principal = connection.principal;
                check_for_shared_key(&connection, &context);
                let task = tasks.spawn(serve(connection, context.clone()));
                // A client's connection replaces the earlier one only with its first request.
                if let Principal::Replica(id) = principal
                    && let Some(earlier) = replicas.insert(id, task)
                {
                    earlier.abort();
                }
            }
            Some(_) = tasks.join_next() => replicas.retain(|_, task| !task.is_finished()),
        }
    }
}

fn check_for_shared_key(connection: &Connection, context: &ConnectionContext) {
    let Connection { principal, process, tls_key, address, .. } = *connection;
    // We check only the keys of replicas, because a client may have many processes.
    let is_shared = matches!(principal, Principal::Replica(_))
        && context.published.shared_keys.lock().on_connection(tls_key, process, Instant::now());
    if is_shared && let Some(suppressed) = context.violations.count("shared_key") {
        tracing::warn!(
            peer = context.directory.label(principal),
            %address,
            suppressed,
            "two processes use the TLS key of this peer: it runs twice, or its key was stolen; tell \
             its operator, and see \"Impersonated replica\" in docs/guides/runbooks.md"
        );
    }
}

async fn serve(connection: Connection, context: ConnectionContext) {
    let Connection { principal, process, outlives_switch, tls_key, address, mut reader, writer } =
        connection;
    tracing::debug!(%principal, %address, "accepted a connection");
    if let Principal::Replica(id) = principal {
        let server = Arc::clone(&context.server);
        reader.observe_arrivals(move || server.note_sending(id));
    }
    let mut incoming =
        Incoming { context: &context, principal, tls_key, reader, bytes_in_parts: 0 };
    let serving = async {
        let first = incoming.next_frame().await?;
        match principal {
            Principal::Replica(id) => incoming.receive_from_replica(id, first).await,
            Principal::Client(client) => {
                incoming.serve_client(ClientProcess { client, process }, first, writer).await
            }
        }
    };
    let serving = context.server.supervise(principal, serving);
    let reason = match principal {
        Principal::Client(id) if !outlives_switch => {
            context.outdated_clients.list_during(id, serving).await
        }
        Principal::Client(_) | Principal::Replica(_) => serving.await,
    };
    tracing::debug!(%principal, %address, %reason, "closed a connection");
    context.metrics.count_closed_connection(reason.name());
    if let CloseReason::Receive(ReceiveError::Malformed | ReceiveError::BadSignature) = reason
        && let Some(suppressed) = context.violations.count(reason.name())
    {
        let principal = context.directory.label(principal);
        tracing::warn!(%principal, %address, suppressed, "closed a connection: {reason}");
    }
}

/// Connections are served until an error ends them.
type Served = Result<Infallible, CloseReason>;

/// The reading half of a connection.
struct Incoming<'a> {
    context: &'a ConnectionContext,
    principal: Principal,
    tls_key: PublicKey,
    reader: FrameReader,
    /// Bytes of reads that completed no frame. A client has paid for these already.
    bytes_in_parts: usize,
}

impl Incoming<'_> {
    async fn serve_client(
        &mut self,
        from: ClientProcess,
        first: Bytes,
        writer: FrameWriter,
    ) -> Served {
        if ClientQuery::decode(&first).is_some() {
            return self.answer_queries(from.client, first, writer).await;
        }
        let context = self.context;
        let mut open = context.server.outboxes().open(from);
        let wants_heartbeats = Notify::new();
        let heartbeats = async {
            wants_heartbeats.notified().await;
            context.heartbeats.send_to(&open.outbox).await
        };

        // Writing gets a task of its own. In this task, each reply would wake the whole `select!`,
        // and so also poll the reader and everything that may end the connection.
        let mut writing = JoinSet::new();
        writing.spawn(write_all(Arc::clone(&open.outbox), writer));
        tokio::select! {
            result = self.receive_from_client(from, first, &wants_heartbeats) => result,
            result = heartbeats => result,
            Some(ended) = writing.join_next() => ended.map_err(std::io::Error::from)?,
            _ = &mut open.ended => Err(CloseReason::Replaced),
        }
    }

    async fn receive_from_replica(&mut self, from: ReplicaId, mut frame: Bytes) -> Served {
        loop {
            self.context.server.receive(Remote::Replica(from), frame).await?;
            frame = self.next_frame().await?;
        }
    }

    async fn receive_from_client(
        &mut self,
        from: ClientProcess,
        mut frame: Bytes,
        wants_heartbeats: &Notify,
    ) -> Served {
        loop {
            if frame == heartbeat::REQUEST {
                self.context.server.charge_for_frame(from.client, frame.len());
                wants_heartbeats.notify_one();
            } else {
                // Small frames may come between the parts of a large one.
                let prepaid = self.bytes_in_parts.min(frame.len());
                self.bytes_in_parts -= prepaid;
                self.context.server.receive_prepaid(Remote::Client(from), frame, prepaid).await?;
            }
            frame = self.next_frame().await?;
        }
    }

    /// Answers a client's queries about the node, one after another.
    async fn answer_queries(
        &mut self,
        id: ClientId,
        mut frame: Bytes,
        mut writer: FrameWriter,
    ) -> Served {
        let ConnectionContext { directory, server, metrics, published, recorder, .. } =
            self.context;
        let mut cursor = Cursor::default();
        while let Some(query) = ClientQuery::decode(&frame) {
            let published = Arc::clone(published);
            let recorder = Arc::clone(recorder);
            let outdated = Arc::clone(&self.context.outdated_clients);
            let directory = Arc::clone(directory);
            let compute = move || {
                let outdated = outdated.names(&directory);
                let answer = report::answer(
                    query,
                    id,
                    &published,
                    &directory,
                    outdated,
                    &recorder,
                    &mut cursor,
                );
                (answer, cursor)
            };
            let answer;
            (answer, cursor) = server.respond(id, compute).await;
            writer.write(&[answer]).await?;
            frame = self.next_frame().await?;
        }
        metrics.count_rejected(self.principal.into(), DropReason::Malformed);
        Err(ReceiveError::Malformed.into())
    }

    /// Reads the next frame, and waits until its sender is within its budget.
    async fn next_frame(&mut self) -> Result<Bytes, CloseReason> {
        let ConnectionContext { directory, server, .. } = self.context;
        // Buffered frames need no I/O, which would let other tasks run.
        tokio::task::consume_budget().await;
        let frame = match self.reader.buffered()? {
            Some(frame) => frame,
            None => self.read_frame().await?,
        };
        server.admit(self.principal).await;
        // A client may have been revoked, and another replica may have the same number now.
        let is_listed = match self.principal {
            Principal::Replica(id) => directory.key_of(id) == Some(self.tls_key),
            Principal::Client(_) => directory.principal_of(&self.tls_key) == Some(self.principal),
        };
        is_listed.then_some(frame).ok_or(CloseReason::Removed)
    }

    async fn read_frame(&mut self) -> Result<Bytes, CloseReason> {
        while let Some(bytes) = self.reader.read_more().await? {
            if let Some(frame) = self.reader.buffered()? {
                return Ok(frame);
            }
            self.bytes_in_parts = self.bytes_in_parts.saturating_add(bytes);
            let began = Instant::now();
            self.context.server.admit_part(self.principal, bytes).await;
            self.reader.extend_deadline(began.elapsed());
        }
        Err(CloseReason::ClosedByPeer)
    }
}

async fn write_all(outbox: Arc<Outbox>, mut writer: FrameWriter) -> Served {
    loop {
        writer.write_pieces(&outbox.take().await).await?;
    }
}
