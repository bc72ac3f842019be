//! Incoming connections. One task for each connection reads messages, checks everything but their
//! signatures, and puts them into the inbox.
//!
//! The event loop checks the signatures of all waiting messages together. Large messages, and those
//! with many signatures, are checked here, on other threads. Each message is charged to its
//! sender's budget first; a sender over its budget must wait ([`super::budget`]).
//!
//! The connection decides how a message is decoded: as a replica's, or as a client's. A message
//! that cannot be decoded, or has a bad signature, ends the connection. Other rejected messages are
//! only counted. A new connection of a replica, or of a process of a client, replaces the earlier one.

use super::Published;
use super::budget::{Budgets, cost_of_message, cost_of_reading, cost_of_signatures};
use super::current_verifier::CurrentVerifier;
use super::event::Event;
use super::inbox::{Closed, Inbox, Source, Weight};
use super::metrics::Metrics;
use super::outboxes::Outboxes;
use super::recorder::{Cursor, Recorder};
use super::report;
use bytes::Bytes;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientId, ClientProcess, ReplicaId, Span};
use quorate_message::{PeerMessage, Reject, UnverifiedMessage};
use quorate_net::client_query::ClientQuery;
use quorate_net::refusal::Counters;
use quorate_net::status::ClientsStatus;
use quorate_net::{
    Acceptor, Connection, Directory, FrameError, FrameReader, FrameWriter, Outbox, Principal,
};
use quorate_replica::Remote;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::{AbortHandle, JoinSet};

/// Maximum bytes of a message that this thread decodes. Other threads decode larger ones.
const MAX_INLINE_BYTES: usize = 64 << 10;

/// Maximum signatures of a message that the event loop checks. More would make its steps too long.
const MAX_INLINE_SIGNATURES: usize = 32;

/// Estimated cost of answering a peer's query in the event loop, which may search a whole
/// window.
const QUERY_COST: Span = Span::microseconds(100);

/// The parts of the node that connections use.
#[derive(Clone)]
pub(super) struct ConnectionContext {
    pub(super) directory: Arc<Directory>,
    pub(super) verifier: Arc<CurrentVerifier>,
    pub(super) inbox: Arc<Inbox<Event>>,
    pub(super) outboxes: Arc<Outboxes>,
    pub(super) budgets: Arc<Budgets>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) published: Arc<Published>,
    pub(super) recorder: Arc<Recorder>,
    /// Connections closed because of what the peer sent.
    pub(super) violations: Arc<Counters>,
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error("the peer closed it")]
    ClosedByPeer,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("it sent an invalid message: it runs another version, or is byzantine")]
    Malformed,
    #[error("it sent a bad signature: its keys are mixed up, or it is byzantine")]
    BadSignature,
    #[error("writing failed: {0}")]
    Write(#[from] std::io::Error),
    #[error("a newer connection replaced it, or its client reads too slowly")]
    Replaced,
    #[error("the replica or client was removed, or has another key")]
    Removed,
    #[error("this node stops")]
    Shutdown,
}

impl CloseReason {
    /// Value of the label `cause` in metrics.
    fn name(&self) -> &'static str {
        match self {
            CloseReason::ClosedByPeer => "closed_by_peer",
            CloseReason::Frame(_) => "read_error",
            CloseReason::Malformed => "malformed",
            CloseReason::BadSignature => "bad_signature",
            CloseReason::Write(_) => "write_error",
            CloseReason::Replaced => "replaced",
            CloseReason::Removed => "removed",
            CloseReason::Shutdown => "shutdown",
        }
    }
}

impl From<Closed> for CloseReason {
    fn from(_: Closed) -> CloseReason {
        CloseReason::Shutdown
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

async fn serve(connection: Connection, context: ConnectionContext) {
    let Connection { principal, process, tls_key, address, mut reader, writer } = connection;
    tracing::debug!(%principal, %address, "accepted a connection");
    let mut bad_signatures = context.budgets.bad_signatures(principal);
    let serving = async {
        match principal {
            Principal::Replica(id) => context.serve_peer(id, tls_key, &mut reader).await,
            Principal::Client(client) => {
                let from = ClientProcess { client, process };
                context.serve_client(from, tls_key, &mut reader, writer).await
            }
        }
    };
    let Err(reason) = tokio::select! {
        result = serving => result,
        _ = bad_signatures.changed() => Err(CloseReason::BadSignature),
    };
    tracing::debug!(%principal, %address, %reason, "closed a connection");
    context.metrics.count_closed_connection(reason.name());
    if matches!(reason, CloseReason::Malformed) {
        context.metrics.count_rejected(principal.into(), Reject::Malformed);
    }
    if matches!(reason, CloseReason::Malformed | CloseReason::BadSignature)
        && let Some(suppressed) = context.violations.count(reason.name())
    {
        let principal = context.directory.label(principal);
        tracing::warn!(%principal, %address, suppressed, "closed a connection: {reason}");
    }
    if let Principal::Replica(id) = principal {
        // This fails only if the node stops.
        let _ =
            context.inbox.put(principal.into(), Event::Disconnected(id), Weight::default()).await;
    }
}

/// A type without values: connections are served until an error ends them.
enum Never {}

impl ConnectionContext {
    async fn serve_peer(
        &self,
        id: ReplicaId,
        tls_key: PublicKey,
        reader: &mut FrameReader,
    ) -> Result<Never, CloseReason> {
        let source = Source::Peer(id);
        loop {
            let frame = self.next_frame(source, reader).await?;
            // Later, another replica may have the same number.
            if self.directory.key_of(id) != Some(tls_key) {
                return Err(CloseReason::Removed);
            }
            if PeerMessage::is_relay(&frame) {
                self.on_relayed_request(id, frame).await?;
                continue;
            }
            match self.check(source, Remote::Replica(id), frame).await {
                Ok((event, weight)) => self.inbox.put(source, event, weight).await?,
                Err(reject) => self.on_rejected(source, reject)?,
            }
        }
    }

    /// Handles a request that a peer relays, or drops it if the peer has relayed too many. While
    /// the request waits, this peer and others relay it again.
    async fn on_relayed_request(&self, from: ReplicaId, frame: Bytes) -> Result<(), CloseReason> {
        self.budgets.charge(Source::Peer(from), cost_of_reading(frame.len()));
        let source = Source::Relayed(from);
        let is_accepted = self.budgets.excess(source).is_zero()
            && match self.check(source, Remote::Replica(from), frame).await {
                Ok((event, weight)) => self.inbox.try_put(source, event, weight)?,
                Err(reject) => return self.on_rejected(source, reject),
            };
        if !is_accepted {
            self.metrics.dropped_relayed_requests.inc();
        }
        Ok(())
    }

    async fn serve_client(
        &self,
        from: ClientProcess,
        tls_key: PublicKey,
        reader: &mut FrameReader,
        writer: FrameWriter,
    ) -> Result<Never, CloseReason> {
        let id = from.client;
        let first = self.next_client_frame(id, tls_key, reader).await?;
        if let Some(query) = ClientQuery::decode(&first) {
            return self.answer_queries(id, tls_key, query, reader, writer).await;
        }
        let (outbox, replaced) = self.outboxes.open(from);
        let open = OpenOutbox { id: from, outbox, outboxes: &self.outboxes };
        tokio::select! {
            result = self.read_client(from, tls_key, first, reader) => result,
            result = write(&open.outbox, writer) => result,
            _ = replaced => Err(CloseReason::Replaced),
        }
    }

    /// Answers a client's queries, one after another.
    async fn answer_queries(
        &self,
        id: ClientId,
        tls_key: PublicKey,
        first: ClientQuery,
        reader: &mut FrameReader,
        mut writer: FrameWriter,
    ) -> Result<Never, CloseReason> {
        let (source, mut query, mut cursor) = (Source::Client(id), first, Cursor::default());
        loop {
            let (published, recorder) = (Arc::clone(&self.published), Arc::clone(&self.recorder));
            let clients = self.directory.client_name_and_count(id);
            let clients = clients.map(|(own_name, count)| ClientsStatus { own_name, count });
            let work = move || {
                let answer = report::answer(query, &published, clients, &recorder, &mut cursor);
                (answer, cursor)
            };
            let (answer, advanced) = self.run_long_work(source, work).await;
            cursor = advanced;
            self.budgets.charge(source, cost_of_message(answer.len()));
            writer.write(&[answer]).await?;
            let next = self.next_client_frame(id, tls_key, reader).await?;
            query = ClientQuery::decode(&next).ok_or(CloseReason::Malformed)?;
        }
    }

    async fn read_client(
        &self,
        from: ClientProcess,
        tls_key: PublicKey,
        first: Bytes,
        reader: &mut FrameReader,
    ) -> Result<Never, CloseReason> {
        let (source, mut frame) = (Source::Client(from.client), first);
        loop {
            match self.check(source, Remote::Client(from), frame).await {
                Ok((event, weight)) => self.inbox.put(source, event, weight).await?,
                Err(reject) => self.on_rejected(source, reject)?,
            }
            frame = self.next_client_frame(from.client, tls_key, reader).await?;
        }
    }

    /// Reads the next frame of a client, unless it was revoked or has other keys.
    async fn next_client_frame(
        &self,
        id: ClientId,
        tls_key: PublicKey,
        reader: &mut FrameReader,
    ) -> Result<Bytes, CloseReason> {
        let frame = self.next_frame(Source::Client(id), reader).await?;
        self.budgets.wait_for_forwarding(id).await;
        let is_present = self.directory.principal_of(&tls_key) == Some(Principal::Client(id));
        is_present.then_some(frame).ok_or(CloseReason::Removed)
    }

    /// Reads the next frame, and waits until its sender is within its budget.
    async fn next_frame(
        &self,
        from: Source,
        reader: &mut FrameReader,
    ) -> Result<Bytes, CloseReason> {
        let frame = read(reader).await?;
        self.budgets.charge(from, Span(reader.reads_of_last() as u64));
        self.budgets.wait_within_budget(from).await;
        Ok(frame)
    }

    /// Counts a rejected message. An invalid message or a bad signature ends the connection.
    fn on_rejected(&self, from: Source, reject: Reject) -> Result<(), CloseReason> {
        if reject == Reject::Malformed {
            return Err(CloseReason::Malformed);
        }
        self.metrics.count_rejected(from.principal().into(), reject);
        if reject == Reject::BadSignature { Err(CloseReason::BadSignature) } else { Ok(()) }
    }

    /// Decodes a message, checks it and charges its sender. The signatures of a small message are
    /// left to the event loop, which checks them together with others.
    async fn check(
        &self,
        from: Source,
        sender: Remote,
        frame: Bytes,
    ) -> Result<(Event, Weight), Reject> {
        let (bytes, principal) = (frame.len(), from.principal());
        self.budgets.charge(from, cost_of_message(bytes));
        let verifier = self.verifier.get();
        let decode = move || match principal {
            Principal::Replica(_) => verifier.decode_peer(&frame),
            Principal::Client(_) => verifier.decode_client(&frame),
        };
        let message: UnverifiedMessage = if bytes <= MAX_INLINE_BYTES {
            tokio::task::consume_budget().await;
            decode()?
        } else {
            self.run_long_work(from, decode).await?
        };
        if bytes <= MAX_INLINE_BYTES && message.signatures() <= MAX_INLINE_SIGNATURES {
            let query = if message.is_query() { QUERY_COST } else { Span::ZERO };
            let work = cost_of_signatures(message.signatures()).plus(query);
            self.budgets.charge(from, work);
            let work = cost_of_message(0).plus(work);
            return Ok((Event::Unverified(sender, message), Weight { bytes, work }));
        }
        let (verifier, budgets) = (self.verifier.get(), Arc::clone(&self.budgets));
        let verify = move || {
            let (_, verdict) = verifier.verify_messages(vec![((), message)]).remove(0);
            // The budget is charged here, because the connection may be closed already.
            if verdict.is_err() {
                budgets.punish_bad_signature(principal);
            }
            verdict
        };
        let verified = self.run_long_work(from, verify).await?;
        Ok((Event::Verified(sender, verified), Weight { bytes, work: cost_of_message(0) }))
    }

    /// Runs work on another thread and charges the sender for it. At most one piece of work runs
    /// for each sender, even if the sender reconnects.
    async fn run_long_work<T: Send + 'static>(
        &self,
        from: Source,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let budgets = Arc::clone(&self.budgets);
        let permit = budgets.long_work_permit(from).await;
        let work = move || {
            let result = budgets.measure(from, work);
            drop(permit);
            result
        };
        tokio::task::spawn_blocking(work).await.expect("the work neither panics nor is aborted")
    }
}

async fn read(reader: &mut FrameReader) -> Result<Bytes, CloseReason> {
    match reader.buffered()? {
        Some(frame) => Ok(frame),
        None => reader.next().await?.ok_or(CloseReason::ClosedByPeer),
    }
}

async fn write(outbox: &Outbox, mut writer: FrameWriter) -> Result<Never, CloseReason> {
    loop {
        writer.write(&outbox.take().await).await?;
    }
}

/// Closes a client's outbox when the connection ends.
struct OpenOutbox<'a> {
    id: ClientProcess,
    outbox: Arc<Outbox>,
    outboxes: &'a Outboxes,
}

impl Drop for OpenOutbox<'_> {
    fn drop(&mut self) {
        self.outboxes.close(self.id, &self.outbox);
    }
}
