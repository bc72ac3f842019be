//! Accepts connections. Handshakes run concurrently, each with a deadline.
//!
//! Handshakes that never end cannot block new ones: the oldest are evicted. After too many failed
//! handshakes, an address is refused for a while.

use crate::admission::{Permit, rate_limit_time};
use crate::directory::Directory;
use crate::endpoint::{Connection, Endpoint, Shared, first_message, prepare, require_protocol};
use crate::frame::{FrameReader, FrameWriter};
use crate::hello::{Hello, HelloResponse};
use crate::refusal::ConnectionRefusal;
use crate::verifier::refusal_of;
use bytes::Bytes;
use quorate_core::types::{Principal, ProcessId, RateLimit, Span};
use quorate_core::wire;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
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

/// Number of failed handshakes that an address may have at once.
const MAX_FAILED: u64 = 64;
/// Interval after which an address may have one more failed handshake.
const FAILURE_INTERVAL: Span = Span::milliseconds(50);
/// The same for the address of a replica, so that failures of others behind it hardly keep it out.
const REPLICA_FAILURE_INTERVAL: Span = Span::milliseconds(2);

/// Maximum number of remembered addresses with failed handshakes.
const MAX_FAILING_ADDRESSES: usize = 4096;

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
    running: Vec<(IpAddr, AbortHandle)>,
    /// Addresses of replicas: listed numeric ones, and those from which a replica connected.
    replica_addresses: BTreeSet<IpAddr>,
    /// Addresses with failed handshakes.
    failing: BTreeMap<IpAddr, RateLimit>,
    start: Instant,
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
        Handshakes {
            tasks: Default::default(),
            running: Default::default(),
            replica_addresses,
            failing: Default::default(),
            start: Instant::now(),
        }
    }

    /// Whether this address may begin a handshake.
    fn may_begin(&self, address: IpAddr) -> bool {
        let now = rate_limit_time(self.start, Instant::now());
        let allowance = FAILURE_INTERVAL.times(MAX_FAILED);
        self.failing.get(&address).is_none_or(|failed| failed.excess(now, allowance) == Span::ZERO)
    }

    fn record_failure(&mut self, address: IpAddr) {
        let now = rate_limit_time(self.start, Instant::now());
        if self.failing.len() >= MAX_FAILING_ADDRESSES {
            self.failing.retain(|_, failed| failed.excess(now, Span::ZERO) > Span::ZERO);
        }
        if self.failing.len() < MAX_FAILING_ADDRESSES || self.failing.contains_key(&address) {
            let is_replica = self.replica_addresses.contains(&address);
            let interval = if is_replica { REPLICA_FAILURE_INTERVAL } else { FAILURE_INTERVAL };
            self.failing.entry(address).or_default().charge(now, interval);
        }
    }

    /// Makes room for one more handshake from this address.
    ///
    /// If a limit is reached, evicts the oldest handshake of the address that has too many. Returns
    /// the address of the evicted one.
    fn make_room(&mut self, address: IpAddr, shared: &Shared) -> Option<IpAddr> {
        let limits = &shared.limits;
        let own = self.running.iter().filter(|(from, _)| *from == address).count();
        let evicted = if own >= limits.max_handshakes_per_address.max(1) {
            // Each handshake costs a signature, so one too many counts as a failure.
            self.record_failure(address);
            address
        } else if self.running.len() >= limits.max_handshakes.max(1) {
            let evicted = self.address_to_evict()?;
            self.record_failure(evicted);
            evicted
        } else {
            return None;
        };
        let oldest = self.running.iter().position(|(from, _)| *from == evicted)?;
        let (_, task) = self.running.remove(oldest);
        task.abort();
        Some(evicted)
    }

    /// The address with the most handshakes. Among equals, the one with the oldest handshake.
    ///
    /// Attackers may have any number of addresses, so a few handshakes from replica addresses are
    /// protected. A flood causes one call for each connection. So this function must stay cheap.
    fn address_to_evict(&self) -> Option<IpAddr> {
        let mut by_address = BTreeMap::new();
        for (index, (from, _)) in self.running.iter().enumerate() {
            by_address.entry(*from).or_insert((0, Reverse(index))).0 += 1;
        }
        let evicted = by_address.into_iter().max_by_key(|(from, (count, oldest))| {
            let is_protected =
                *count <= PROTECTED_HANDSHAKES && self.replica_addresses.contains(from);
            (!is_protected, *count, *oldest)
        });
        evicted.map(|(from, _)| from)
    }

    fn remove(&mut self, task: tokio::task::Id, outcome: HandshakeResult) {
        let Some(index) = self.running.iter().position(|(_, handle)| handle.id() == task) else {
            return;
        };
        let (address, _) = self.running.remove(index);
        match outcome {
            HandshakeResult::Replica if self.replica_addresses.len() < MAX_REPLICA_ADDRESSES => {
                self.replica_addresses.insert(address);
            }
            HandshakeResult::Replica | HandshakeResult::Client => {}
            HandshakeResult::Failed => self.record_failure(address),
        }
    }
}

/// The unit that limits count: an IPv4 address, or a /64 network of IPv6, which one customer has.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => {
            let network = u128::from(address) & !u128::from(u64::MAX);
            IpAddr::V6(Ipv6Addr::from(network))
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
    // An evicted handshake keeps its socket until its task has ended.
    let max_sockets = shared.limits.max_handshakes.saturating_add(shared.limits.max_handshakes / 4);
    loop {
        tokio::select! {
            Some(ended) = handshakes.tasks.join_next_with_id() => {
                let (task, outcome) = ended.unwrap_or_else(|error| (error.id(), HandshakeResult::Failed));
                handshakes.remove(task, outcome);
            }
            accepted = listener.accept(), if handshakes.tasks.len() <= max_sockets => match accepted {
                Ok((stream, from)) => {
                    let address = network_of(from.ip());
                    if !handshakes.may_begin(address) {
                        shared.count(&ConnectionRefusal::TooManyFailures, &address);
                        continue;
                    }
                    if let Some(ended) = handshakes.make_room(address, &shared) {
                        shared.count(&ConnectionRefusal::HandshakeEvicted, &ended);
                    }
                    let handshake = handshake(Arc::clone(&shared), stream, from, ready.clone());
                    let task = handshakes.tasks.spawn_on(handshake, &runtime);
                    handshakes.running.push((address, task));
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
            shared.count(&refusal, &peer);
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
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(&shared.server));
    let stream = acceptor.accept(stream).into_fallible().await.map_err(|(error, stream)| {
        RefusedConnection { refusal: refusal_of(&error), notification: Notification::Alert(stream) }
    })?;
    let session = stream.get_ref().1;
    let (principal, tls_key) = shared.principal_of(session.peer_certificates())?;
    let protocol = require_protocol(session.alpn_protocol());
    let (mut reader, mut writer) = shared.halves(stream.into());
    let admitted = match protocol {
        Ok(()) => check_hello(shared, &mut reader, principal).await,
        Err(refusal) => Err(refusal),
    };
    let (permit, process) = match admitted {
        Ok((permit, process)) => (Some(Arc::new(permit)), process),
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
    Ok(Connection { principal, process, tls_key, address, reader, writer })
}

/// Checks the peer's hello and the connection limits.
async fn check_hello(
    shared: &Shared,
    reader: &mut FrameReader,
    principal: Principal,
) -> Result<(Permit, ProcessId), ConnectionRefusal> {
    let hello: Hello = first_message(reader).await?;
    shared.hello.check(&hello, principal, shared.directory.protocol_version())?;
    Ok((shared.admission.admit(principal, Instant::now())?, hello.process))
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
                    while let Ok(Some(_)) = reader.next().await {}
                }
            }
        }
    }
}
