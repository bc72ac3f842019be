//! ID-5, and faults X2, X3 and X4: invalid TLS keys, seen from both sides.

use super::support::*;
use crate::tls::PROTOCOL;
use crate::{DialError, Identity};
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use quorate_core::crypto::SecretKey;
use quorate_core::types::ReplicaId;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use tokio::io::AsyncReadExt;

/// A valid self-signed X.509 certificate for the listed key of replica 1.
const CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIHRMIGEAgEBMAUGAytlcDAUMRIwEAYDVQQDDAlyZXBsaWNhIDEwIBcNMjYxMjI2
MTMxODIzWhgPMjEyNjEyMDIxMzE4MjNaMBQxEjAQBgNVBAMMCXJlcGxpY2EgMTAq
MAUGAytlcAMhANYvAWoe/R5P33k+tCzYRHHhup8M8E0Sh7XMcfYWKHy4MAUGAytl
cANBAFVfuucMBTIX6uQYrHDcz16jGZpXYRgpbWPWElPeECKAfaudOQGozitfDsuW
cuMxYy78rqTFPa2Te4JE3gdAuQY=
-----END CERTIFICATE-----
";

/// Presents these bytes as a raw public key, and signs with the listed key of replica 1.
fn presenting(bytes: &[u8]) -> Credentials {
    let signer = raw_key(secret(replica(1))).key;
    let key = CertifiedKey::new(vec![bytes.to_vec().into()], signer);
    Credentials { key: Some(Arc::new(key)), is_raw: true }
}

fn certificate() -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(CERTIFICATE.as_bytes()).expect("valid PEM")
}

/// Asserts that replica 0 refuses a peer that dials it, and tells the peer.
async fn assert_incoming_refused(credentials: Credentials, cause: &str) {
    let mut cluster = TestCluster::default();
    let (listening, acceptor) = cluster.listen().await;
    let error = match dial(tls_config(credentials, &[PROTOCOL]), acceptor.local_addr()).await {
        // In TLS 1.3, the client notices the refusal of its key only when it reads.
        Ok(mut stream) => stream.read(&mut [0; 16]).await.expect_err(cause),
        Err(error) => error,
    };
    assert!(error.to_string().contains("alert"), "{cause}: expected an alert, got: {error}");
    wait_for_refusal(&listening, cause).await;
    assert_eq!(listening.refusals().len(), 1, "{cause}: {:?}", listening.refusals());
}

/// Asserts that replica 0 refuses a peer at the address of replica 1.
async fn assert_outgoing_refused(credentials: Credentials, cause: &str) {
    let mut cluster = TestCluster::default();
    cluster.addresses[1] = serve(credentials).await.to_string();
    let error = cluster.endpoint(replica(0)).dial(ReplicaId(1)).await.expect_err(cause);
    assert!(
        matches!(&error, DialError::Refused { refusal, .. } if refusal.cause() == cause),
        "{cause}: {error}"
    );
}

async fn assert_refused(credentials: Credentials, cause: &str) {
    assert_incoming_refused(credentials.clone(), cause).await;
    assert_outgoing_refused(credentials, cause).await;
}

#[tokio::test]
async fn x509_certificate_of_listed_key_is_refused() {
    let negotiated = Credentials { is_raw: false, ..presenting(&certificate()) };
    assert_incoming_refused(negotiated.clone(), "wrong_key_type").await;
    // The dialer offers only raw public keys, so this server gives up first.
    assert_outgoing_refused(negotiated, "refused_by_peer").await;
    assert_refused(presenting(&certificate()), "wrong_key_type").await;
}

#[tokio::test]
async fn unlisted_key_is_refused() {
    let stranger = raw_key(SecretKey::from_seed(&[9; 32]));
    assert_refused(Credentials { key: Some(Arc::new(stranger)), is_raw: true }, "not_listed").await;
}

#[tokio::test]
async fn key_of_another_member_than_the_dialed_one_is_refused() {
    for other in [replica(2), client(1)] {
        assert_outgoing_refused(Credentials::of(other), "wrong_principal").await;
    }
}

#[tokio::test]
async fn key_that_is_not_ed25519_is_refused() {
    let p256 = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING)
        .expect("randomness")
        .public_key()
        .as_der()
        .expect("a valid key");
    let listed = raw_key(secret(replica(1))).cert[0].to_vec();
    // The listed bytes under the object identifier of X25519.
    let mut x25519 = listed.clone();
    x25519[8] = 0x6e;
    let with_trailing_byte = [&listed[..], &[0]].concat();
    for key in [p256.as_ref(), &x25519[..], &with_trailing_byte[..]] {
        assert_refused(presenting(key), "wrong_key_type").await;
    }
}

#[tokio::test]
async fn listed_key_without_its_private_key_is_refused() {
    let signer = raw_key(secret(replica(2))).key;
    let key = CertifiedKey::new(raw_key(secret(replica(1))).cert, signer);
    assert_refused(Credentials { key: Some(Arc::new(key)), is_raw: true }, "bad_signature").await;
}

#[tokio::test]
async fn peer_without_key_is_refused() {
    assert_incoming_refused(Credentials { key: None, is_raw: true }, "no_key").await;
}

/// A refused member learns the reason, for its own operator.
#[tokio::test]
async fn unlisted_member_learns_reason_of_refusal() {
    let mut cluster = TestCluster::default();
    let (listening, _acceptor) = cluster.listen().await;
    // The dialer's cluster file lists another key for the dialer.
    let own = SecretKey::from_seed(&[9; 32]);
    let directory = cluster.directory();
    let mut genesis = quorate_message::Genesis::clone(directory.genesis());
    genesis.identities.0[1] = own.public();
    let genesis = genesis.checked().expect("a valid genesis");
    let directory = crate::Directory::new(genesis, directory.addresses());
    let identity = Identity::new(replica(1), own);
    let directory = directory.expect("a valid directory");
    let error = crate::Endpoint::new(directory, identity, cluster.limits)
        .expect("the directory lists its key")
        .dial(ReplicaId(0))
        .await
        .expect_err("not listed");
    assert!(error.to_string().contains("our TLS key is not listed"), "{error}");
    wait_for_refusal(&listening, "not_listed").await;
}

#[tokio::test]
async fn other_protocol_inside_tls_is_refused() {
    let protocols: [&[&[u8]]; 2] = [&[], &[b"h2", b"http/1.1"]];
    for protocols in protocols {
        let mut cluster = TestCluster::default();
        let (listening, acceptor) = cluster.listen().await;
        let credentials = Credentials::of(replica(1));
        let dialed = dial(tls_config(credentials, protocols), acceptor.local_addr()).await;
        wait_for_refusal(&listening, "wrong_protocol").await;
        drop(dialed);
    }
}

#[test]
fn tls_sessions_cannot_be_resumed() {
    let cluster = TestCluster::default();
    let endpoint = cluster.endpoint(replica(0));
    let server = &endpoint.shared.server;
    assert_eq!((server.send_tls13_tickets, server.max_early_data_size), (0, 0));
    assert!(!server.session_storage.can_cache());
    assert!(!server.ticketer.enabled());
}
