//! A member that seals its own TLS records, for tests of what no TLS library would send (X7).
//!
//! rustls performs the handshake and reveals the secret for sending. Nothing is decrypted after
//! that.

use crate::hello::HelloResponse;
use crate::{Endpoint, Principal};
use aws_lc_rs::{aead, hmac};
use quorate_core::sync::Mutex;
use quorate_core::types::ReplicaId;
use quorate_core::wire;
use rustls::pki_types::ServerName;
use rustls::{CipherSuite, ClientConnection, CommonState, KeyLog};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

// The types of records (RFC 8446, section 5.1).
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;

const SHORTEST_TICKET: [u8; 18] = [4, 0, 0, 14, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, b'x', 0, 0];
const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];
/// The only alert that does not end a connection.
const USER_CANCELED: [u8; 2] = [1, 90];

const MAX_RECORD_BYTES: usize = 16 << 10;

/// The ways to send records with little or no data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Waste {
    /// Only the side that was dialled may send these.
    Tickets,
    KeyUpdates,
    Alerts,
    EmptyRecords,
    TinyRecords,
    PaddedRecords,
}

impl Waste {
    pub const ALL: [Waste; 6] = [
        Waste::Tickets,
        Waste::KeyUpdates,
        Waste::Alerts,
        Waste::EmptyRecords,
        Waste::TinyRecords,
        Waste::PaddedRecords,
    ];
}

/// Records of a handshake that never ends, with one byte each. Anybody can send these.
pub fn endless_handshake() -> Vec<u8> {
    let message = [&[1, 0, 0xff, 0][..], &[0; 10_000]].concat();
    message.into_iter().flat_map(|byte| [HANDSHAKE, 3, 3, 0, 1, byte]).collect()
}

/// The first message of a handshake. It shows no key, so anybody can send it.
pub fn client_hello(from: &Endpoint) -> Vec<u8> {
    let config = from.shared.materials.client(Principal::Replica(ReplicaId(0)));
    let name = ServerName::try_from("quorate").expect("a valid host name");
    let session = config.and_then(|config| ClientConnection::new(Arc::new(config), name));
    let mut hello = Vec::new();
    session.expect("a valid configuration").write_tls(&mut hello).expect("there is room");
    hello
}

#[derive(Default)]
struct Secrets(Mutex<BTreeMap<String, Vec<u8>>>);

impl std::fmt::Debug for Secrets {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Secrets")
    }
}

impl KeyLog for Secrets {
    fn log(&self, label: &str, _: &[u8], secret: &[u8]) {
        self.0.lock().insert(label.to_owned(), secret.to_vec());
    }
}

impl Secrets {
    fn key(&self, label: &str, session: &CommonState) -> TrafficKey {
        let suite = session.negotiated_cipher_suite().map(|suite| suite.suite());
        assert_eq!(suite, Some(CipherSuite::TLS13_AES_256_GCM_SHA384));
        TrafficKey::new(self.0.lock()[label].clone())
    }
}

/// RFC 8446, sections 7.1 to 7.3.
struct TrafficKey {
    secret: Vec<u8>,
    cipher: aead::LessSafeKey,
    iv: Vec<u8>,
    sealed: u64,
}

impl TrafficKey {
    fn new(secret: Vec<u8>) -> TrafficKey {
        let key = aead::UnboundKey::new(&aead::AES_256_GCM, &expand(&secret, "key", 32));
        let cipher = aead::LessSafeKey::new(key.expect("32 bytes"));
        TrafficKey { cipher, iv: expand(&secret, "iv", 12), secret, sealed: 0 }
    }

    fn next_nonce(&mut self) -> aead::Nonce {
        let mut nonce = self.iv.clone();
        for (byte, count) in nonce[4..].iter_mut().zip(self.sealed.to_be_bytes()) {
            *byte ^= count;
        }
        self.sealed += 1;
        aead::Nonce::try_assume_unique_for_key(&nonce).expect("12 bytes")
    }
}

/// `HKDF-Expand-Label`, for at most one block of output.
fn expand(secret: &[u8], label: &str, bytes: u8) -> Vec<u8> {
    let label = format!("tls13 {label}");
    let info = [&[0, bytes, label.len() as u8], label.as_bytes(), &[0, 1]].concat();
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA384, secret), &info).as_ref()[..bytes.into()].to_vec()
}

/// A connection after its TLS handshake. Records are collected until [`RawTls::flush`].
pub struct RawTls {
    pub stream: TcpStream,
    key: TrafficKey,
    hello: Vec<u8>,
    pub(crate) unsent: Vec<u8>,
}

impl RawTls {
    pub async fn connect(from: &Endpoint, to: ReplicaId, stream: TcpStream) -> io::Result<RawTls> {
        let peer = Principal::Replica(to);
        let secrets = Arc::new(Secrets::default());
        let mut config = from.shared.materials.client(peer).map_err(io::Error::other)?;
        config.key_log = secrets.clone();
        let name = ServerName::try_from("quorate").expect("a valid host name");
        let tls = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        let (stream, session) = tls.into_inner();
        let key = secrets.key("CLIENT_TRAFFIC_SECRET_0", &session);
        let hello = wire::encode(&from.shared.hello);
        Ok(RawTls { stream, key, hello, unsent: Vec::new() })
    }

    pub async fn accept(at: &Endpoint, stream: TcpStream) -> io::Result<RawTls> {
        let secrets = Arc::new(Secrets::default());
        let mut config = at.shared.materials.server().map_err(io::Error::other)?;
        config.key_log = secrets.clone();
        let tls = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let (stream, session) = tls.into_inner();
        let key = secrets.key("SERVER_TRAFFIC_SECRET_0", &session);
        let hello = wire::encode(&HelloResponse::Welcome(at.shared.hello.clone()));
        Ok(RawTls { stream, key, hello, unsent: Vec::new() })
    }

    /// Adds the first frame of a correct member.
    pub fn add_hello(&mut self) {
        self.add_frame(&self.hello.clone());
    }

    pub fn add_frame(&mut self, frame: &[u8]) {
        self.seal(DATA, &with_length(frame), 0);
    }

    /// Adds a megabyte of a frame that is one byte longer, in the smallest parts that are allowed.
    pub fn add_incomplete_frame(&mut self) {
        let frame = with_length(&vec![0; 1 << 20]);
        frame[..frame.len() - 1].chunks(256).for_each(|part| self.seal(DATA, part, 0));
    }

    pub fn add_key_update(&mut self) {
        self.seal(HANDSHAKE, &KEY_UPDATE, 0);
        self.key = TrafficKey::new(expand(&self.key.secret, "traffic upd", 48));
    }

    /// Adds a few wasteful records: fewer than rustls refuses in a row. Tiny and padded ones carry
    /// the frame.
    pub fn add_waste(&mut self, waste: Waste, frame: &[u8]) {
        let data = with_length(frame);
        match waste {
            Waste::Tickets => self.seal(HANDSHAKE, &SHORTEST_TICKET.repeat(900), 0),
            Waste::KeyUpdates => {
                (0..16).for_each(|_| self.add_key_update());
                // rustls takes an empty record for data, and then allows further updates.
                self.seal(DATA, &[], 0);
            }
            Waste::Alerts => self.seal(ALERT, &USER_CANCELED, 0),
            Waste::EmptyRecords => (0..16).for_each(|_| self.seal(DATA, &[], 0)),
            Waste::TinyRecords => data.chunks(1).for_each(|byte| self.seal(DATA, byte, 0)),
            Waste::PaddedRecords => self.seal(DATA, &data, MAX_RECORD_BYTES - data.len()),
        }
    }

    pub async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&std::mem::take(&mut self.unsent)).await
    }

    fn seal(&mut self, kind: u8, content: &[u8], padding: usize) {
        let mut payload = [content, &[kind], &vec![0; padding]].concat();
        let length = u16::try_from(payload.len() + aead::AES_256_GCM.tag_len());
        let [high, low] = length.expect("it fits into a record").to_be_bytes();
        let header = [DATA, 3, 3, high, low];
        let nonce = self.key.next_nonce();
        let cipher = &self.key.cipher;
        cipher
            .seal_in_place_append_tag(nonce, aead::Aad::from(header), &mut payload)
            .expect("short");
        self.unsent.extend(header);
        self.unsent.extend(payload);
    }
}

fn with_length(frame: &[u8]) -> Vec<u8> {
    let length = u32::try_from(frame.len()).expect("a small frame");
    [&length.to_le_bytes(), frame].concat()
}
