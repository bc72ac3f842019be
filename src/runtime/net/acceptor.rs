//! Accepts connections. Handshakes run concurrently, each with a deadline.
//!
//! Handshakes that never end cannot block new ones: the oldest are evicted. Each address pays for
//! the CPU time of its handshakes: see [`crate::strangers`].

use crate::admission::Permit;
use crate::directory::Directory;
use crate::endpoint::{Connection, Endpoint, Shared, first_message, prepare, require_protocol};
use crate::frame::{FrameReader, FrameWriter};
use crate::hello::{Hello, HelloResponse};
use crate::meter::{Account, MeteredTls};
use crate::refusal::ConnectionRefusal;
use crate::strangers::{Stranger, Strangers, network_of};
use crate::verifier::refusal_of;
use bytes::Bytes;
use quorate_core::types::{ClientId, Principal, Span};
use quorate_core::wire;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

/// Maximum accepted connections that wait for [`Acceptor::accept`].
const MAX_READY: usize = 64;

/// Pause after an error of the system, which is probably out of files or memory.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Maximum number of remembered replica addresses.
const MAX_REPLICA_ADDRESSES: usize = 4096;

/// Number of handshakes from a replica's address that are not evicted for strangers.
const PROTECTED_HANDSHAKES: usize = 4;

/// The most that a member's address gets back for a handshake. A faulty member can make one cost
/// much more.
const MAX_REFUND: Span = Span::milliseconds(1);

/// Maximum bytes that are read and discarded from a refused peer.
const LINGER_BYTES: u64 = 64 << 10;

/// A refused peer has this fraction of the handshake timeout to receive the reason.
const LINGER_FRACTION: u32 = 4;

/// Accepts connections until it is dropped.
pub struct Acceptor {
    address: SocketAddr,
    ready: mpsc::Receiver<Connection>,
    task: JoinHandle<()>,
    closed: Option<oneshot::Receiver<()>>,
}

impl Acceptor {
    /// Listens on the current runtime; handshakes run on `handshakes`.
    pub async fn listen(
        endpoint: &Endpoint,
        address: SocketAddr,
        handshakes: Handle,
    ) -> io::Result<Acceptor> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let (sender, ready) = mpsc::channel(MAX_READY);
        let (open, closed) = oneshot::channel();
        let task = tokio::spawn(accept_all(
            open,
            Arc::clone(&endpoint.shared),
            listener,
            sender,
            handshakes,
        ));
        Ok(Acceptor { address, ready, task, closed: Some(closed) })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Resolves when the acceptor is dropped and its address is free again.
    pub fn closed(&mut self) -> impl Future<Output = ()> + Send + use<> {
        let closed = self.closed.take();
        async {
            // The sender sends nothing; it is dropped after the listener.
            if let Some(closed) = closed {
                let _ = closed.await;
            }
        }
    }

    /// Returns the next connection; failed and refused ones are only counted. Cancel-safe.
    pub async fn accept(&mut self) -> Connection {
        if let Some(connection) = self.ready.recv().await {
            return connection;
        }
        match (&mut self.task).await {
            // Without the panic, the caller would wait forever.
            Err(ended) if ended.is_panic() => std::panic::resume_unwind(ended.into_panic()),
            Ok(()) | Err(_) => std::future::pending().await,
        }
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Running handshakes, the oldest first.
struct Handshakes {
    tasks: JoinSet<HandshakeResult>,
    running: Vec<Handshake>,
    /// Addresses of replicas: listed numeric ones, and those from which a replica connected.
    replica_addresses: BTreeSet<IpAddr>,
}

struct Handshake {
    address: IpAddr,
    stranger: Stranger,
    task: AbortHandle,
}

/// Result of a handshake.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HandshakeResult {
    Replica,
    Client,
    Failed,
}

impl Handshakes {
    fn new(directory: &Directory) -> Handshakes {
        let listed = directory
            .addresses()
            .into_iter()
            .filter_map(|address| address.parse::<SocketAddr>().ok());
        let replica_addresses = listed.map(|address| network_of(address.ip())).collect();
        Handshakes { tasks: Default::default(), running: Default::default(), replica_addresses }
    }

    /// Makes room for one more handshake from this address, or returns false.
    ///
    /// If a limit is reached, evicts the oldest handshake of the address that has too many.
    fn make_room(&mut self, address: IpAddr, stranger: &Stranger, shared: &Shared) -> bool {
        let limits = &shared.limits;
        let own = self.running.iter().filter(|running| running.address == address).count();
        let has_too_many = own >= limits.max_handshakes_per_address.max(1);
        if !has_too_many && self.running.len() < limits.max_handshakes.max(1) {
            return true;
        }
        if stranger.has_backlog() && !self.is_protected(address, own + 1) {
            shared.count(&ConnectionRefusal::HandshakeEvicted, &address);
            return false;
        }
        let evicted = if has_too_many { Some(address) } else { self.address_to_evict() };
        let oldest = self.running.iter().position(|running| Some(running.address) == evicted);
        let oldest = self.running.remove(oldest.expect("a limit is reached"));
        oldest.task.abort();
        shared.count(&ConnectionRefusal::HandshakeEvicted, &oldest.address);
        true
    }

    /// Attackers may have any number of addresses, so a few handshakes from each replica's address
    /// never give way to theirs.
    fn is_protected(&self, address: IpAddr, handshakes: usize) -> bool {
        handshakes <= PROTECTED_HANDSHAKES && self.replica_addresses.contains(&address)
    }

    /// The address with the most handshakes, a busy one if possible. Among equals, the one with the
    /// oldest handshake.
    ///
    /// A flood causes one call for each connection. So this function must stay cheap.
    fn address_to_evict(&self) -> Option<IpAddr> {
        let mut by_address = BTreeMap::new();
        for (index, running) in self.running.iter().enumerate() {
            by_address.entry(running.address).or_insert((0, index)).0 += 1;
        }
        let evicted = by_address.into_iter().max_by_key(|&(from, (count, oldest))| {
            let is_busy = self.running[oldest].stranger.is_busy();
            (!self.is_protected(from, count), is_busy, count, Reverse(oldest))
        });
        evicted.map(|(from, _)| from)
    }

    fn remove(&mut self, task: tokio::task::Id, outcome: HandshakeResult) {
        let Some(index) = self.running.iter().position(|running| running.task.id() == task) else {
            return;
        };
        let Handshake { address, stranger, .. } = self.running.remove(index);
        if outcome != HandshakeResult::Failed {
            stranger.trust_and_refund(MAX_REFUND);
        }
        if outcome == HandshakeResult::Replica
            && self.replica_addresses.len() < MAX_REPLICA_ADDRESSES
        {
            self.replica_addresses.insert(address);
        }
    }
}

/// Accepts connections and starts their handshakes.
///
/// `_open` is the first argument, so it is dropped last: then the listener is closed.
async fn accept_all(
    _open: oneshot::Sender<()>,
    shared: Arc<Shared>,
    listener: TcpListener,
    ready: mpsc::Sender<Connection>,
    runtime: Handle,
) {
    let mut handshakes = Handshakes::new(&shared.directory);
    let mut strangers = {
        let shared = Arc::clone(&shared);
        Strangers::new(move |address| shared.floods.note_address(address))
    };
    // An evicted handshake keeps its socket until its task has ended.
    let max_sockets = shared.limits.max_handshakes.saturating_add(shared.limits.max_handshakes / 4);
    loop {
        tokio::select! {
            Some(ended) = handshakes.tasks.join_next_with_id() => {
                let (task, outcome) = ended.unwrap_or_else(|error| (error.id(), HandshakeResult::Failed));
                handshakes.remove(task, outcome);
            }
            accepted = strangers.accept(&listener), if handshakes.tasks.len() <= max_sockets => match accepted {
                Ok((stream, from, stranger)) => {
                    let address = network_of(from.ip());
                    if !handshakes.make_room(address, &stranger, &shared) {
                        continue;
                    }
                    let handshake = handshake(Arc::clone(&shared), stream, from, ready.clone());
                    let payer = stranger.clone();
                    let throttled = async move { payer.throttle(handshake).await };
                    let task = handshakes.tasks.spawn_on(throttled, &runtime);
                    handshakes.running.push(Handshake { address, stranger, task });
                }
                Err(error) => {
                    shared.count(&ConnectionRefusal::HandshakeFailed(error.to_string()), &"unknown peer");
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            }
        }
    }
}

/// A refused connection, and how to tell the peer.
struct RefusedConnection {
    refusal: ConnectionRefusal,
    notification: Notification,
}

/// How to tell a peer that it is refused. This has a deadline of its own.
enum Notification {
    /// The connection is closed or was never established.
    None,
    /// A TLS alert with the reason is being sent.
    Alert(TcpStream),
    /// The peer has authenticated, and gets the reason as text.
    Text(Principal, Box<(FrameReader, FrameWriter)>),
}

impl From<ConnectionRefusal> for RefusedConnection {
    fn from(refusal: ConnectionRefusal) -> RefusedConnection {
        RefusedConnection { refusal, notification: Notification::None }
    }
}

async fn handshake(
    shared: Arc<Shared>,
    stream: TcpStream,
    from: SocketAddr,
    ready: mpsc::Sender<Connection>,
) -> HandshakeResult {
    let admitted =
        tokio::time::timeout(shared.limits.handshake_timeout, admit(&shared, stream, from));
    match admitted.await.unwrap_or(Err(ConnectionRefusal::HandshakeTimeout.into())) {
        // Sending fails only if the acceptor was dropped.
        Ok(connection) => {
            let outcome = match connection.principal {
                Principal::Replica(_) => HandshakeResult::Replica,
                Principal::Client(_) => HandshakeResult::Client,
            };
            let _ = ready.send(connection).await;
            outcome
        }
        Err(RefusedConnection { refusal, notification }) => {
            let peer = match &notification {
                Notification::Text(principal, _) => {
                    format!("{} at {from}", shared.directory.label(*principal))
                }
                Notification::None | Notification::Alert(_) => from.to_string(),
            };
            let asks_for_id = matches!(
                refusal,
                ConnectionRefusal::IdentityMismatch {
                    claimed: Principal::Client(ClientId::NONE),
                    ..
                }
            );
            if !asks_for_id {
                shared.count(&refusal, &peer);
            }
            let sending = notification.send(&shared, &refusal);
            let deadline = shared.limits.handshake_timeout / LINGER_FRACTION;
            let _ = tokio::time::timeout(deadline, sending).await;
            HandshakeResult::Failed
        }
    }
}

async fn admit(
    shared: &Shared,
    stream: TcpStream,
    address: SocketAddr,
) -> Result<Connection, RefusedConnection> {
    let failed = |error: io::Error| refusal_of(&error);
    prepare(&stream, shared.limits.client_keepalive).map_err(failed)?;
    let accepted = MeteredTls::accept(Arc::clone(&shared.server), stream).await;
    let mut stream = accepted.map_err(|(error, stream)| RefusedConnection {
        refusal: shared.on_failed_handshake(&error, address),
        notification: Notification::Alert(stream),
    })?;
    let session = stream.session();
    let (principal, tls_key) = shared.principal_of(session.peer_certificates())?;
    let protocol = require_protocol(session.alpn_protocol());
    let account = shared.floods.account(principal, tls_key);
    stream.charge_to(account.clone());
    let (mut reader, mut writer) = shared.halves(stream);
    let admitted = match protocol {
        Ok(()) => check_hello(shared, &mut reader, principal, &account).await,
        Err(refusal) => Err(refusal),
    };
    let (permit, hello) = match admitted {
        Ok((permit, hello)) => (Some(Arc::new(permit)), hello),
        Err(refusal) => {
            return Err(RefusedConnection {
                refusal,
                notification: Notification::Text(principal, Box::new((reader, writer))),
            });
        }
    };
    let max_bytes = shared.directory.max_frame_bytes(principal);
    reader.admit(max_bytes, shared.idle_timeout(principal), permit.clone());
    writer.admit(permit);
    let welcome = wire::encode(&HelloResponse::Welcome(shared.hello.clone()));
    writer.write(&[Bytes::from(welcome)]).await.map_err(failed)?;
    let process = hello.process;
    let outlives_switch = hello.outlives_switch();
    Ok(Connection { principal, process, outlives_switch, tls_key, address, reader, writer })
}

/// Checks the peer's hello and the connection limits.
async fn check_hello(
    shared: &Shared,
    reader: &mut FrameReader,
    principal: Principal,
    account: &Account,
) -> Result<(Permit, Hello), ConnectionRefusal> {
    if account.suspension().is_some() {
        return Err(ConnectionRefusal::Suspended);
    }
    let hello: Hello = first_message(reader).await?;
    shared.hello.check(&hello, principal, shared.directory.protocol_version())?;
    let admitted = shared.admission.admit(principal, Instant::now());
    if let Err(ConnectionRefusal::TooManyReconnects) = admitted {
        shared.floods.note_member(principal);
        // A correct replica waits between attempts, whatever an outsider does to its connections.
        // A client may just be a script that runs many commands, so it keeps its rate.
        if let Principal::Replica(_) = principal {
            account.suspend();
        }
    }
    Ok((admitted?, hello))
}

impl Notification {
    /// Sends the reason to the peer and waits until it closes the connection.
    ///
    /// Closing a socket with unread data would discard the reason before the peer reads it.
    async fn send(self, shared: &Shared, refusal: &ConnectionRefusal) {
        match self {
            Notification::None => {}
            Notification::Alert(mut stream) => {
                if stream.shutdown().await.is_ok() {
                    let mut rest = stream.take(LINGER_BYTES);
                    let _ = tokio::io::copy(&mut rest, &mut tokio::io::sink()).await;
                }
            }
            Notification::Text(_, halves) => {
                let (mut reader, mut writer) = *halves;
                let answer = wire::encode(&HelloResponse::refused(&shared.hello, refusal));
                let written = writer.write(&[Bytes::from(answer)]).await;
                if written.is_ok() && writer.close().await.is_ok() {
                    // A correct peer sends no more than its hello, which we may not have read.
                    if let Ok(Some(_)) = reader.next().await {
                        let _ = reader.closed().await;
                    }
                }
            }
        }
    }
}
