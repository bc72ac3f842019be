//! The local end of all connections, and outgoing connections.

use crate::admission::Admission;
use crate::directory::Directory;
use crate::floods::Floods;
use crate::frame::{FrameError, FrameReader, FrameWriter};
use crate::hello::{Hello, HelloResponse, MAX_HELLO_BYTES, sanitize};
use crate::identity::Identity;
use crate::limits::ConnectionLimits;
use crate::meter::{FloodError, MeteredTls};
use crate::refusal::{ConnectionRefusal, Counters};
use crate::strangers::network_of;
use crate::tls::{Materials, PROTOCOL};
use crate::verifier::{decode_key, refusal_of};
use bytes::Bytes;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientId, Principal, ProcessId, ReplicaId};
use quorate_core::wire;
use rustls::ServerConfig;
use rustls::pki_types::ServerName;
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// Why no endpoint can be created.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BadEndpoint {
    /// The local TLS key is not the listed one.
    #[error(
        "the TLS key differs from the one that the cluster file lists for {0}: use the right key \
         file or the right cluster file"
    )]
    KeyMismatch(Principal),
    /// The TLS library rejects the configuration.
    #[error("the TLS library rejects the configuration: {0}")]
    Tls(#[from] rustls::Error),
    /// The operating system provides no random numbers.
    #[error("the operating system provides no random numbers: {0}")]
    Randomness(String),
}

/// Why a connection to a replica failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The cluster has no such replica.
    #[error("the cluster file lists no replica {0}")]
    Unknown(ReplicaId),
    /// Its host is unknown, or nothing listens at the address.
    #[error(
        "cannot connect to {replica} at {address} ({error}): check that it runs and that \
         the network allows connections"
    )]
    Unreachable {
        /// The replica, with its name.
        replica: String,
        address: String,
        /// The error of the system.
        error: io::Error,
    },
    /// One side refused the other.
    #[error("connection to {replica} at {address} refused: {refusal}")]
    Refused {
        /// The replica, with its name.
        replica: String,
        address: String,
        /// The reason.
        refusal: ConnectionRefusal,
    },
}

/// The local end of all connections of a node.
#[derive(Clone)]
pub struct Endpoint {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub directory: Arc<Directory>,
    pub hello: Hello,
    pub limits: ConnectionLimits,
    pub counters: Counters,
    pub floods: Floods,
    pub admission: Arc<Admission>,
    pub server: Arc<ServerConfig>,
    pub materials: Materials,
}

/// An established connection; both sides have verified the other.
pub struct Connection {
    /// The peer.
    pub principal: Principal,
    /// The process that the peer names.
    pub process: ProcessId,
    /// Whether the peer is a client that keeps working after a switch of the protocol version.
    pub outlives_switch: bool,
    /// The peer's TLS key. Later, another replica may have the same number.
    pub tls_key: PublicKey,
    /// The peer's address.
    pub address: SocketAddr,
    /// Incoming frames.
    pub reader: FrameReader,
    /// Outgoing frames.
    pub writer: FrameWriter,
}

impl fmt::Debug for Connection {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Connection({} at {})", self.principal, self.address)
    }
}

impl Endpoint {
    /// Creates the endpoint of a member. Fails if the cluster lists another TLS key for it.
    pub fn new(
        directory: impl Into<Arc<Directory>>,
        identity: impl Borrow<Identity>,
        limits: ConnectionLimits,
    ) -> Result<Endpoint, BadEndpoint> {
        let identity = identity.borrow();
        let directory = directory.into();
        let local = identity.principal;
        // A replica that is about to join is not listed yet.
        let listed = match local {
            Principal::Replica(id) => directory.key_of(id),
            // The keys of a client may have changed since the cluster file was written.
            Principal::Client(_) => None,
        };
        if listed.is_some_and(|key| key != identity.public()) {
            return Err(BadEndpoint::KeyMismatch(local));
        }
        let key = Arc::new(identity.raw_key()?);
        let materials = Materials { directory: Arc::clone(&directory), local, key };
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| BadEndpoint::Randomness(error.to_string()))?;
        let shared = Shared {
            hello: Hello::of(&directory, local, ProcessId(u128::from_le_bytes(random))),
            limits,
            counters: Counters::default(),
            floods: Floods::new(Arc::clone(&directory)),
            admission: Arc::new(Admission::new(limits)),
            server: Arc::new(materials.server()?),
            materials,
            directory,
        };
        Ok(Endpoint { shared: Arc::new(shared) })
    }

    /// The local member.
    pub fn principal(&self) -> Principal {
        self.shared.hello.principal
    }

    /// The random id that all connections of this endpoint name (CL-2).
    pub fn process(&self) -> ProcessId {
        self.shared.hello.process
    }

    /// The members of the cluster.
    pub fn directory(&self) -> &Arc<Directory> {
        &self.shared.directory
    }

    /// The limits of connections.
    pub fn limits(&self) -> &ConnectionLimits {
        &self.shared.limits
    }

    /// Number of refused and failed connections, by cause.
    pub fn refusals(&self) -> BTreeMap<&'static str, u64> {
        self.shared.counters.read()
    }

    /// Who has flooded this endpoint.
    pub fn floods(&self) -> &Floods {
        &self.shared.floods
    }

    /// For how much longer a replica is not dialled, because it has flooded this endpoint.
    pub fn suspension_of(&self, replica: ReplicaId) -> Option<Duration> {
        let tls_key = self.shared.directory.key_of(replica)?;
        self.shared.floods.account(Principal::Replica(replica), tls_key).suspension()
    }

    /// Number of open incoming connections.
    pub fn accepted_connections(&self) -> usize {
        self.shared.admission.open_connections()
    }

    /// Ends all incoming connections of a client.
    pub fn disconnect(&self, client: ClientId) {
        self.shared.admission.disconnect(Principal::Client(client));
    }

    /// Connects to a replica and verifies its identity.
    pub async fn dial(&self, to: ReplicaId) -> Result<Connection, DialError> {
        Ok(self.dial_and_identify(to).await?.0)
    }

    /// Like [`Endpoint::dial`], and returns as whom this replica knows us. That is news only to a
    /// client whose ID is [`ClientId::NONE`], and a faulty replica can say anything.
    pub async fn dial_and_identify(
        &self,
        to: ReplicaId,
    ) -> Result<(Connection, Principal), DialError> {
        let address = self.shared.directory.address_of(to).ok_or(DialError::Unknown(to))?;
        if self.suspension_of(to).is_some() {
            return Err(refused(self.label(to), &address, ConnectionRefusal::Suspended));
        }
        let dial = async {
            let mut own = self.principal();
            let mut dialed = self.dial_at(to, &address, own).await;
            if own == Principal::Client(ClientId::NONE)
                && let Err(DialError::Refused { refusal, .. }) = &dialed
                && let Some(id) = refusal.revealed_id()
            {
                own = Principal::Client(id);
                dialed = self.dial_at(to, &address, own).await;
            }
            Ok((dialed?, own))
        };
        let error = match tokio::time::timeout(self.shared.limits.handshake_timeout, dial).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => error,
            Err(_) => refused(self.label(to), &address, ConnectionRefusal::HandshakeTimeout),
        };
        if let DialError::Refused { refusal, .. } = &error {
            let peer = match refusal {
                ConnectionRefusal::HandshakeFlood => address,
                _ => format!("{} at {address}", self.label(to)),
            };
            self.shared.count(refusal, &peer);
        }
        Err(error)
    }

    /// How messages refer to a replica.
    pub fn label(&self, replica: ReplicaId) -> String {
        self.shared.directory.label(Principal::Replica(replica))
    }

    async fn dial_at(
        &self,
        to: ReplicaId,
        address: &str,
        own: Principal,
    ) -> Result<Connection, DialError> {
        let stream = self.connect(address).await.map_err(|error| DialError::Unreachable {
            replica: self.label(to),
            address: address.to_string(),
            error,
        })?;
        self.handshake(to, stream, own)
            .await
            .map_err(|refusal| refused(self.label(to), address, refusal))
    }

    /// Connects to the first address of a host that accepts. A firewall may drop the packets to
    /// others.
    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let all: Vec<SocketAddr> = tokio::net::lookup_host(address).await?.collect();
        // The last attempt and the handshake get the rest of the time.
        let time =
            self.shared.limits.handshake_timeout / u32::try_from(all.len() + 1).unwrap_or(u32::MAX);
        let mut latest = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
        for address in all {
            match tokio::time::timeout(time, TcpStream::connect(address)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => latest = error,
                Err(_) => latest = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(latest)
    }

    async fn handshake(
        &self,
        to: ReplicaId,
        stream: TcpStream,
        own: Principal,
    ) -> Result<Connection, ConnectionRefusal> {
        let failed = |error: io::Error| refusal_of(&error);
        let principal = Principal::Replica(to);
        let address = stream.peer_addr().map_err(failed)?;
        prepare(&stream, self.shared.limits.client_keepalive.min(MAX_SILENCE)).map_err(failed)?;
        let config = self
            .shared
            .materials
            .client(principal)
            .map_err(|error| ConnectionRefusal::HandshakeFailed(error.to_string()))?;
        let name = ServerName::try_from("quorate").expect("a valid host name");
        let connected = MeteredTls::connect(Arc::new(config), name, stream).await;
        let mut stream =
            connected.map_err(|error| match self.shared.on_failed_handshake(&error, address) {
                // An outsider can send an alert before the peer has proved its key.
                ConnectionRefusal::KeyRefused(reason) => ConnectionRefusal::RefusedByPeer(reason),
                other => other,
            })?;
        let tls = stream.session();
        require_protocol(tls.alpn_protocol())?;
        let (_, tls_key) = self.shared.principal_of(tls.peer_certificates())?;
        stream.charge_to(self.shared.floods.account(principal, tls_key));
        let (mut reader, mut writer) = self.shared.halves(stream);
        let hello = Hello { principal: own, ..self.shared.hello.clone() };
        let hello = Bytes::from(wire::encode(&hello));
        // A peer that refuses our key sends the reason before it closes the connection.
        // Read it before reporting a failed write.
        let written = writer.write(&[hello]).await;
        let answer: HelloResponse = first_message(&mut reader).await?;
        written.map_err(failed)?;
        let version = self.shared.directory.protocol_version();
        let process = match answer {
            HelloResponse::Welcome(hello) => {
                self.shared.hello.check(&hello, principal, version)?;
                hello.process
            }
            // An outdated replica refuses us with a text that asks us to upgrade. It is the one
            // that must upgrade, so we write the reason ourselves.
            HelloResponse::Refused(hello, _) if hello.is_older_than(version) => {
                let supported = hello.versions.0;
                let mismatch = ConnectionRefusal::VersionMismatch { principal, supported, version };
                return Err(ConnectionRefusal::RefusedByPeer(mismatch.to_string()));
            }
            HelloResponse::Refused(_, reason) => {
                return Err(ConnectionRefusal::RefusedByPeer(sanitize(&reason)));
            }
        };
        // No idle timeout: a replica may have nothing to send to peers that dialed it. TCP detects
        // a dead peer.
        reader.admit(self.shared.directory.max_frame_bytes(principal), None, None);
        Ok(Connection {
            principal,
            process,
            outlives_switch: false,
            tls_key,
            address,
            reader,
            writer,
        })
    }
}

fn refused(replica: String, address: &str, refusal: ConnectionRefusal) -> DialError {
    DialError::Refused { replica, address: address.to_string(), refusal }
}

/// Time after which an outgoing connection ends if nothing that we send arrives. A new connection
/// may work at once, for example after a firewall has lost the old one.
const MAX_SILENCE: Duration = Duration::from_secs(10);

/// Maximum unsent bytes in the kernel, which an urgent frame cannot overtake (TR-1).
const MAX_UNSENT_BYTES: u32 = 32 << 10;

/// Disables the send delay of a socket and enables detection of dead peers.
pub(crate) fn prepare(stream: &TcpStream, max_silence: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    let keepalive =
        socket2::TcpKeepalive::new().with_time(max_silence).with_interval(max_silence / 3);
    socket.set_tcp_keepalive(&keepalive)?;
    quorate_os::limit_sending(&socket, max_silence, MAX_UNSENT_BYTES)
}

/// Fails unless both sides agreed on the protocol.
pub(crate) fn require_protocol(agreed: Option<&[u8]>) -> Result<(), ConnectionRefusal> {
    if agreed == Some(PROTOCOL) { Ok(()) } else { Err(ConnectionRefusal::WrongProtocol) }
}

/// Reads the first message of the peer.
pub(crate) async fn first_message<T: wire::Wire>(
    reader: &mut FrameReader,
) -> Result<T, ConnectionRefusal> {
    let frame = match reader.next().await {
        Ok(Some(frame)) => frame,
        Ok(None) => {
            return Err(ConnectionRefusal::HandshakeFailed(
                "the peer closed the connection".into(),
            ));
        }
        Err(FrameError::Io(error)) => return Err(refusal_of(&error)),
        Err(FrameError::Truncated) => {
            return Err(ConnectionRefusal::HandshakeFailed(FrameError::Truncated.to_string()));
        }
        Err(error) => return Err(ConnectionRefusal::BadHello(error.to_string())),
    };
    wire::decode(&frame, MAX_HELLO_BYTES)
        .map_err(|error| ConnectionRefusal::BadHello(error.to_string()))
}

impl Shared {
    /// Splits a new stream into a reader and a writer of frames.
    pub fn halves(&self, stream: MeteredTls) -> (FrameReader, FrameWriter) {
        let (reader, writer) = tokio::io::split(stream);
        let reader = FrameReader::new(reader, MAX_HELLO_BYTES, self.limits);
        (reader, FrameWriter::new(writer, self.limits))
    }

    /// Returns why a TLS handshake has failed. The peer has proved no key, so a flood counts
    /// against its address.
    pub fn on_failed_handshake(&self, error: &io::Error, peer: SocketAddr) -> ConnectionRefusal {
        if !FloodError::is_cause_of(error) {
            return refusal_of(error);
        }
        self.floods.note_address(network_of(peer.ip()));
        ConnectionRefusal::HandshakeFlood
    }

    /// The member whose TLS key the peer has shown.
    pub fn principal_of(
        &self,
        raw_keys: Option<&[rustls::pki_types::CertificateDer<'_>]>,
    ) -> Result<(Principal, PublicKey), ConnectionRefusal> {
        let key = decode_key(raw_keys.and_then(<[_]>::first).ok_or(ConnectionRefusal::NoKey)?)?;
        let principal =
            self.directory.principal_of(&key).ok_or(ConnectionRefusal::NotListed(key))?;
        Ok((principal, key))
    }

    /// Idle timeout of an incoming connection. Replicas send their status regularly; clients may be
    /// silent.
    pub fn idle_timeout(&self, principal: Principal) -> Option<std::time::Duration> {
        match principal {
            Principal::Replica(_) => Some(self.limits.replica_idle_timeout),
            Principal::Client(_) => None,
        }
    }

    /// Counts a refusal and logs it, at a limited rate per cause.
    pub fn count(&self, refusal: &ConnectionRefusal, peer: &dyn fmt::Display) {
        if let Some(suppressed) = self.counters.count(refusal.cause()) {
            tracing::warn!(cause = refusal.cause(), %peer, suppressed, "connection refused: \
                                                                        {refusal}");
        }
    }
}
