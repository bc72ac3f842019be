//! Reasons to refuse a connection, as text for logs and as a label for metrics.

use quorate_core::crypto::PublicKey;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, Principal};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Why a connection was refused or failed. The codes in brackets are faults in
/// `docs/spec/faults.md`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionRefusal {
    /// The peer presented no key (X4).
    #[error("it presented no TLS key: it is not a quorate node, or the port is wrong")]
    NoKey,
    /// The peer's key belongs to another cluster or to nobody (X3).
    #[error(
        "its TLS key {0} is not in the cluster file of this node: use the same cluster.toml on \
         both \
         hosts; 'quorate config check' shows the cluster of a file"
    )]
    NotListed(PublicKey),
    /// The dialed replica does not know the dialer's key, but may learn it from its log or its
    /// peers.
    #[error(
        "the dialed replica does not list the TLS key, but has not caught up since its start: make \
         sure that a quorum of the replicas runs"
    )]
    NotListedYet,
    /// Another member answered than the one at the dialed address (X2).
    #[error(
        "it is {found}, but {expected} was expected: check the addresses in the cluster file, and \
         under [addresses] in the configuration"
    )]
    WrongPrincipal {
        /// The dialed member.
        expected: Principal,
        /// The member that answered.
        found: Principal,
    },
    /// A replica dialed itself.
    #[error("it is {0} itself: the cluster file lists this address for another replica")]
    OwnAddress(Principal),
    /// The peer uses X.509, or a key of another algorithm (X4).
    #[error(
        "it uses an X.509 certificate or another key type, but a raw Ed25519 public key is \
         required: it is not a quorate node, or the port is wrong"
    )]
    WrongKeyType,
    /// The peer presented a listed key, but did not sign the handshake with it (X3).
    #[error(
        "its handshake signature is invalid: it presents a listed TLS key without having the \
         private key; find out who uses its address"
    )]
    BadSignature,
    /// The peer does not support TLS 1.3 (X4).
    #[error("it does not support TLS 1.3: it is not a quorate node")]
    OldTls,
    /// The peer uses another protocol inside TLS.
    #[error("it does not use the quorate protocol: check its port")]
    WrongProtocol,
    /// The peer does not use TLS, or the connection failed.
    #[error("the handshake failed ({0})")]
    HandshakeFailed(String),
    /// The peer refused the connection, for this reason.
    #[error("refused by the peer: {0}")]
    RefusedByPeer(String),
    /// The peer does not list our TLS key. Dialing fails with this only after the peer has proved
    /// its own key.
    #[error("refused by the peer: {0}")]
    KeyRefused(String),
    /// The handshake exceeded its time limit (X1).
    #[error("the handshake timed out: the peer or the network is slow or overloaded")]
    HandshakeTimeout,
    /// A newer handshake took the place of this one (X1).
    #[error("its handshake was cancelled: too many handshakes are in progress")]
    HandshakeEvicted,
    /// The handshake has exceeded its account, before the peer has proved any key (X7).
    #[error("whoever has this address sent a flood of TLS records in the handshake")]
    HandshakeFlood,
    /// The member has flooded this node lately (X7).
    #[error("this key is suspended for some seconds, because it was used for a flood")]
    Suspended,
    /// The cluster files of both sides differ.
    #[error("{0}")]
    ClusterMismatch(String),
    /// The peer does not support the cluster's protocol version.
    #[error(
        "{principal} supports the protocol versions {supported:?}, but the cluster uses {version}: upgrade \
         its binary"
    )]
    VersionMismatch {
        /// The peer. It reads this text, too.
        principal: Principal,
        /// Versions that the peer supports.
        supported: Vec<u16>,
        /// The version of the cluster.
        version: u16,
    },
    /// The peer's hello and its TLS key name different members. This text must not change, because
    /// `ConnectionRefusal::revealed_id` reads it.
    #[error("it claims to be {claimed}, but has the TLS key of {shown}: correct its configuration")]
    IdentityMismatch {
        /// The member in the hello.
        claimed: Principal,
        /// The member with the peer's TLS key.
        shown: Principal,
    },
    /// The first message is malformed (D1, D2).
    #[error("its first message is malformed ({0}): it is not a quorate node")]
    BadHello(String),
    /// The client has too many connections (K6).
    #[error(
        "this client already has {0} connections: close some, or raise limits.max_connections_per_client"
    )]
    TooManyConnectionsOfClient(usize),
    /// All clients together have too many connections (K6).
    #[error(
        "clients already have {0} connections: raise limits.max_client_connections or 'ulimit -n'"
    )]
    TooManyConnections(usize),
    /// The member connects too often (X5).
    #[error("this key connects too often: its process restarts in a loop, or runs twice")]
    TooManyReconnects,
}

impl ConnectionRefusal {
    /// The ID that a replica has revealed by refusing a client which has claimed none. The frozen
    /// messages of the handshake have no field for it, but replicas of all releases name it here.
    pub(crate) fn revealed_id(&self) -> Option<ClientId> {
        let ConnectionRefusal::RefusedByPeer(text) = self else { return None };
        let (_, rest) = text.split_once("but has the TLS key of client ")?;
        Some(ClientId(rest.split_once(':')?.0.parse().ok()?))
    }

    /// The label of this reason in metrics.
    pub fn cause(&self) -> &'static str {
        match self {
            ConnectionRefusal::NoKey => "no_key",
            ConnectionRefusal::NotListed(_) | ConnectionRefusal::NotListedYet => "not_listed",
            ConnectionRefusal::WrongPrincipal { .. } => "wrong_principal",
            ConnectionRefusal::OwnAddress(_) => "own_address",
            ConnectionRefusal::WrongKeyType => "wrong_key_type",
            ConnectionRefusal::BadSignature => "bad_signature",
            ConnectionRefusal::OldTls => "old_tls",
            ConnectionRefusal::WrongProtocol => "wrong_protocol",
            ConnectionRefusal::HandshakeFailed(_) => "handshake_failed",
            ConnectionRefusal::RefusedByPeer(_) | ConnectionRefusal::KeyRefused(_) => {
                "refused_by_peer"
            }
            ConnectionRefusal::HandshakeTimeout => "handshake_timeout",
            ConnectionRefusal::HandshakeEvicted => "handshake_evicted",
            ConnectionRefusal::HandshakeFlood => "handshake_flood",
            ConnectionRefusal::Suspended => "suspended",
            ConnectionRefusal::ClusterMismatch(_) => "cluster_mismatch",
            ConnectionRefusal::VersionMismatch { .. } => "version_mismatch",
            ConnectionRefusal::IdentityMismatch { .. } => "identity_mismatch",
            ConnectionRefusal::BadHello(_) => "bad_hello",
            ConnectionRefusal::TooManyConnectionsOfClient(..) => "too_many_connections_of_client",
            ConnectionRefusal::TooManyConnections(_) => "too_many_connections",
            ConnectionRefusal::TooManyReconnects => "too_many_reconnects",
        }
    }
}

/// Number of refusals by cause.
#[derive(Default)]
pub struct Counters(Mutex<BTreeMap<&'static str, Counter>>);

#[derive(Default, Clone, Copy)]
struct Counter {
    count: u64,
    /// Refusals that were not logged since the last log line.
    suppressed: u64,
    logged: Option<Instant>,
}

/// Minimum interval between two log lines of one cause, so that refused peers cannot fill the log.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

impl Counters {
    /// Counts an event. If it should be logged, returns the number of suppressed log lines.
    pub fn count(&self, cause: &'static str) -> Option<u64> {
        let mut counters = self.0.lock();
        let counter = counters.entry(cause).or_default();
        counter.count += 1;
        if counter.logged.is_some_and(|logged| logged.elapsed() < LOG_INTERVAL) {
            counter.suppressed += 1;
            return None;
        }
        counter.logged = Some(Instant::now());
        Some(std::mem::take(&mut counter.suppressed))
    }

    /// The counts so far.
    pub fn read(&self) -> BTreeMap<&'static str, u64> {
        let counters = self.0.lock();
        counters.iter().map(|(cause, counter)| (*cause, counter.count)).collect()
    }
}
