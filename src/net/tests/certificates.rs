//! Faults X2, X3 and X4: invalid certificates, seen from both sides.

use super::support::*;
use crate::crypto::SecretKey;
use crate::message::{ActiveEpoch, Contact};
use crate::net::identity::{Certificates, Validity};
use crate::net::tls::PROTOCOL;
use crate::net::verifier::key_in;
use crate::net::{DialError, Identity, Listed, Party};
use crate::types::{Epoch, ReplicaId};
use rcgen::ExtendedKeyUsagePurpose;
use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::io::AsyncReadExt;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn expired(validity: &mut Validity) {
    validity.from = SystemTime::now() - 9 * DAY;
    validity.until = SystemTime::now() - DAY;
}

fn not_yet_valid(validity: &mut Validity) {
    validity.from = SystemTime::now() + DAY;
}

fn without_purpose(validity: &mut Validity) {
    validity.purposes.clear();
}

fn for_code_signing(validity: &mut Validity) {
    validity.purposes = vec![ExtendedKeyUsagePurpose::CodeSigning];
}

/// A certificate with an invalid signature.
fn with_invalid_signature(party: Party) -> Credentials {
    let (chain, key) = credentials(party, &secret(party), |_| ());
    let mut bytes = chain[0].to_vec();
    *bytes.last_mut().expect("a certificate") ^= 1;
    (vec![CertificateDer::from(bytes)], key)
}

/// Invalid certificates and the expected cause of refusal.
fn invalid_certificates(party: Party) -> Vec<(Credentials, &'static str)> {
    let own = secret(party);
    let stranger = SecretKey::from_seed(&[9; 32]);
    vec![
        (credentials(party, &own, expired), "certificate_expired"),
        (credentials(party, &own, not_yet_valid), "certificate_not_yet_valid"),
        (credentials(party, &own, without_purpose), "certificate_purpose"),
        (credentials(party, &own, for_code_signing), "certificate_purpose"),
        (credentials(party, &stranger, |_| ()), "not_listed"),
        (with_invalid_signature(party), "bad_certificate"),
    ]
}

#[tokio::test]
async fn incoming_connection_with_invalid_certificate_is_refused_with_reason() {
    for (credentials, cause) in invalid_certificates(replica(1)) {
        let mut cluster = TestCluster::default();
        let (listening, acceptor) = cluster.listen().await;
        let stream = dial(tls_config(Some(credentials), &[PROTOCOL]), acceptor.local_addr()).await;
        // In TLS 1.3, the client notices a refusal only when it reads.
        let mut stream = stream.expect("the client side succeeds");
        let error = stream.read(&mut [0; 16]).await.expect_err(cause);
        assert!(error.to_string().contains("alert"), "{cause}: expected an alert, got: {error}");
        wait_for_refusal(&listening, cause).await;
        assert_eq!(listening.refusals().len(), 1, "{cause}: {:?}", listening.refusals());
    }
}

#[tokio::test]
async fn outgoing_connection_to_replica_with_invalid_certificate_is_refused_with_reason() {
    for (credentials, cause) in invalid_certificates(replica(0)) {
        let mut cluster = TestCluster::default();
        cluster.addresses[0] = serve(credentials).await.to_string();
        let endpoint = cluster.endpoint(replica(1));
        let error = endpoint.dial(ReplicaId(0)).await.expect_err(cause);
        assert!(
            matches!(&error, DialError::Refused { refusal, .. } if refusal.cause() == cause),
            "{cause}: {error}"
        );
    }
}

/// A refused member learns the reason, for its own operator.
#[tokio::test]
async fn unlisted_member_learns_reason_of_refusal() {
    let mut cluster = TestCluster::default();
    let (listening, _acceptor) = cluster.listen().await;
    // The dialer's cluster file lists another key for the dialer.
    let replica_0 = crate::net::Listed {
        address: cluster.addresses[0].clone(),
        tls_key: secret(replica(0)).public(),
    };
    let own = SecretKey::from_seed(&[9; 32]);
    let others = (1..4).map(|id| crate::net::Listed {
        address: "127.0.0.1:1".into(),
        tls_key: match id {
            1 => own.public(),
            other => secret(replica(other)).public(),
        },
    });
    let directory = cluster.directory();
    let mut genesis = crate::message::Genesis::clone(directory.genesis());
    genesis.identities.0[1] = own.public();
    let listed = [replica_0].into_iter().chain(others).collect();
    let directory = crate::net::Directory::new(genesis, listed);
    let identity = Identity::new(replica(1), own);
    let directory = directory.expect("a valid directory");
    let endpoint = crate::net::Endpoint::new(directory, identity, cluster.limits);
    let error = endpoint
        .expect("the directory lists its key")
        .dial(ReplicaId(0))
        .await
        .expect_err("not listed");
    assert!(error.to_string().contains("our TLS key is not listed"), "{error}");
    wait_for_refusal(&listening, "not_listed").await;
}

#[tokio::test]
async fn peer_without_certificate_is_refused() {
    let mut cluster = TestCluster::default();
    let (listening, acceptor) = cluster.listen().await;
    let stream = dial(tls_config(None, &[PROTOCOL]), acceptor.local_addr()).await;
    let mut stream = stream.expect("the client side succeeds");
    stream.read(&mut [0; 16]).await.expect_err("a certificate is required");
    wait_for_refusal(&listening, "no_certificate").await;
}

#[tokio::test]
async fn other_protocol_inside_tls_is_refused() {
    let protocols: [&[&[u8]]; 2] = [&[], &[b"h2", b"http/1.1"]];
    for protocols in protocols {
        let mut cluster = TestCluster::default();
        let (listening, acceptor) = cluster.listen().await;
        let credentials = credentials(replica(1), &secret(replica(1)), |_| ());
        let dialed = dial(tls_config(Some(credentials), protocols), acceptor.local_addr()).await;
        wait_for_refusal(&listening, "wrong_protocol").await;
        drop(dialed);
    }
}

#[test]
fn certificate_has_listed_key_and_is_renewed_daily() {
    let identity = Identity::new(replica(0), secret(replica(0)));
    let certificates = Certificates::new(&identity).expect("a valid key");
    let now = SystemTime::now();
    let first = certificates.at(now);
    assert_eq!(key_in(&first.cert[0]).expect("a key"), identity.public());
    assert_eq!(certificates.at(now + DAY / 2).cert, first.cert);
    let next = certificates.at(now + 2 * DAY);
    assert_ne!(next.cert, first.cert);
    assert_eq!(certificates.at(now + 2 * DAY + DAY / 2).cert, next.cert);
    // A clock that was set back also leads to a new certificate.
    assert_ne!(certificates.at(now - 30 * DAY).cert, next.cert);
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

/// Two replicas had the same number, one after the other.
#[test]
fn latest_replica_with_a_number_counts() {
    let keys = [7, 8].map(|seed| crate::crypto::SecretKey::from_seed(&[seed; 32]).public());
    let [file, epoch] = keys.map(|tls_key| Listed { address: "127.0.0.1:1".into(), tls_key });
    let directory = TestCluster::default().directory();
    let first = ActiveEpoch::first(Arc::clone(directory.genesis()));
    for (written_in, expected) in [(Epoch(0), &epoch), (Epoch(3), &file)] {
        let directory = TestCluster::default().directory();
        let directory = directory.with_joined(vec![(ReplicaId(5), file.clone())], written_in);
        assert_eq!(directory.key_of(ReplicaId(5)), Some(file.tls_key));
        let contact =
            Contact { id: ReplicaId(5), identity: epoch.tls_key, address: &"127.0.0.1:1".into() };
        directory.set_replicas([contact], &first);
        assert_eq!(directory.key_of(ReplicaId(5)), Some(expected.tls_key));
    }
}
