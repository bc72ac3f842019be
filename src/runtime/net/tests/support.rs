//! Keys and endpoints of a small cluster, and tools for hostile peers.

use crate::tls::PROTOCOL;
use crate::verifier::Verifier;
use crate::{Acceptor, Connection, ConnectionLimits, Directory, Endpoint, Identity, Principal};
use bytes::Bytes;
use quorate_core::crypto::{PublicKey, SecretKey};
use quorate_core::types::{ClientId, ReplicaId};
use quorate_message::Parameters;
use quorate_message::genesis::Genesis;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Handle;

/// Timeout for anything that a test awaits, also on a slow machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub const REPLICAS: u8 = 4;
pub const CLIENTS: u8 = 2;

/// The TLS key of a member. Signing keys have other seeds.
pub fn secret(principal: Principal) -> SecretKey {
    match principal {
        Principal::Replica(ReplicaId(id)) => SecretKey::from_seed(&[100 + id as u8; 32]),
        Principal::Client(ClientId(id)) => SecretKey::from_seed(&[200 + id as u8; 32]),
    }
}

pub fn replica(id: u16) -> Principal {
    Principal::Replica(ReplicaId(id))
}

pub fn client(id: u32) -> Principal {
    Principal::Client(ClientId(id))
}

/// A cluster file. Replica 0 gets its address when it listens.
pub struct TestCluster {
    pub name: &'static str,
    pub parameters: Parameters,
    pub addresses: [String; REPLICAS as usize],
    pub limits: ConnectionLimits,
}

impl Default for TestCluster {
    fn default() -> TestCluster {
        let unused = || "127.0.0.1:1".to_string();
        TestCluster {
            name: "test",
            parameters: Parameters::default(),
            addresses: [unused(), unused(), unused(), unused()],
            limits: ConnectionLimits {
                handshake_timeout: TEST_TIMEOUT,
                replica_idle_timeout: TEST_TIMEOUT,
                ..ConnectionLimits::default()
            },
        }
    }
}

impl TestCluster {
    pub fn directory(&self) -> Directory {
        let public = |seed: u8| SecretKey::from_seed(&[seed; 32]).public();
        let tls = |principal| secret(principal).public();
        let replica_keys: Vec<PublicKey> =
            (0..u16::from(REPLICAS)).map(|id| tls(replica(id))).collect();
        let client_keys: Vec<PublicKey> =
            (0..u32::from(CLIENTS)).map(|id| tls(client(id))).collect();
        let genesis = Genesis {
            name: self.name.as_bytes().to_vec().into(),
            replica_names: quorate_core::name::Name::sequence("replica", REPLICAS.into()),
            client_profiles: quorate_message::ClientProfile::sequence(CLIENTS.into()),
            replicas: (1..=REPLICAS).map(public).collect(),
            identities: replica_keys.into(),
            admins: Default::default(),
            clients: (50..50 + CLIENTS).map(public).collect(),
            client_identities: client_keys.into(),
            parameters: self.parameters,
            origin: None,
        };
        let genesis = genesis.checked().expect("a valid genesis");
        Directory::new(genesis, self.addresses.to_vec()).expect("a valid directory")
    }

    pub fn endpoint(&self, principal: Principal) -> Endpoint {
        let identity = Identity::new(principal, secret(principal));
        Endpoint::new(self.directory(), identity, self.limits).expect("a valid endpoint")
    }

    /// Starts replica 0 and sets its address.
    pub async fn listen(&mut self) -> (Endpoint, Acceptor) {
        let endpoint = self.endpoint(replica(0));
        let acceptor =
            Acceptor::listen(&endpoint, anywhere(), Handle::current()).await.expect("a free port");
        self.addresses[0] = acceptor.local_addr().to_string();
        (endpoint, acceptor)
    }
}

pub fn anywhere() -> SocketAddr {
    "127.0.0.1:0".parse().expect("an address")
}

/// Connects to replica 0 and returns both ends.
pub async fn connect(endpoint: &Endpoint, acceptor: &mut Acceptor) -> (Connection, Connection) {
    let (dialed, accepted) = tokio::join!(endpoint.dial(ReplicaId(0)), acceptor.accept());
    (dialed.expect("both members are listed"), accepted)
}

/// Waits until a connection was refused for this cause.
pub async fn wait_for_refusal(endpoint: &Endpoint, cause: &str) {
    let refused = async {
        while !endpoint.refusals().contains_key(cause) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    if tokio::time::timeout(TEST_TIMEOUT, refused).await.is_err() {
        panic!("no refusal for {cause}, only for {:?}", endpoint.refusals());
    }
}

/// What a hostile peer presents in the handshake.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub key: Option<Arc<CertifiedKey>>,
    /// Whether it negotiates raw public keys instead of X.509.
    pub is_raw: bool,
}

impl Credentials {
    /// What the member itself would present.
    pub fn of(principal: Principal) -> Credentials {
        Credentials { key: Some(Arc::new(raw_key(secret(principal)))), is_raw: true }
    }
}

impl ResolvesClientCert for Credentials {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.key.clone()
    }

    fn only_raw_public_keys(&self) -> bool {
        self.is_raw
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for Credentials {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.key.clone()
    }

    fn only_raw_public_keys(&self) -> bool {
        self.is_raw
    }
}

pub fn raw_key(secret: SecretKey) -> CertifiedKey {
    Identity::new(replica(1), secret).raw_key().expect("a valid key")
}

/// Accepts replica 0, which is the correct peer in all tests.
fn verifier() -> Arc<Verifier> {
    let directory = Arc::new(TestCluster::default().directory());
    Arc::new(Verifier { directory, local: replica(1), expected: Some(replica(0)) })
}

fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// TLS configuration of a hostile peer.
pub fn tls_config(credentials: Credentials, protocols: &[&[u8]]) -> ClientConfig {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier())
        .with_client_cert_resolver(Arc::new(credentials));
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    config
}

pub type Tls = tokio_rustls::client::TlsStream<TcpStream>;

/// Connects with this configuration. In TLS 1.3, a refusal shows only at the first read.
pub async fn dial(config: ClientConfig, to: SocketAddr) -> std::io::Result<Tls> {
    let stream = TcpStream::connect(to).await?;
    let name = ServerName::try_from("quorate").expect("a name");
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Connects as a listed member, up to the end of the TLS handshake.
pub async fn dial_as(principal: Principal, to: SocketAddr) -> Tls {
    dial(tls_config(Credentials::of(principal), &[PROTOCOL]), to).await.expect("a listed key")
}

/// Accepts one connection of replica 0 with these credentials.
pub async fn serve(credentials: Credentials) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind(anywhere()).await.expect("a free port");
    let address = listener.local_addr().expect("a bound port");
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("TLS 1.3")
        .with_client_cert_verifier(verifier())
        .with_cert_resolver(Arc::new(credentials));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    tokio::spawn(async move {
        if let Ok((stream, _)) = listener.accept().await {
            let _open = acceptor.accept(stream).await;
            std::future::pending::<()>().await
        }
    });
    address
}

/// Encodes a frame.
pub fn framed(bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).expect("a small frame");
    [&length.to_le_bytes(), bytes].concat()
}

/// Returns the next frame.
pub async fn next(connection: &mut Connection) -> Bytes {
    tokio::time::timeout(TEST_TIMEOUT, connection.reader.next())
        .await
        .expect("the frame arrives in time")
        .expect("the connection is open")
        .expect("a frame")
}
