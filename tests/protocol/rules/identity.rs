//! Identities: rules ID-1 and ID-5. The tests of messages check signatures (ID-2, ID-3).

use curve25519_dalek::constants::EIGHT_TORSION;
use quorate_core::crypto::{BadKey, PublicKey};
use quorate_core::types::ReplicaId;
use quorate_message::genesis::BadGenesis;
use quorate_message::{Genesis, PeerMessage};
use world::solo::Solo;
use world::{Cluster, parameters, replica_key};

/// ID-1, P6.
#[test]
fn genesis_with_small_order_key_is_rejected() {
    let mut bad = Genesis::clone(&Cluster::new(4, 2, parameters()).genesis);
    bad.replicas.0[2] = PublicKey(EIGHT_TORSION[1].compress().0);
    assert_eq!(bad.check(), Err(BadGenesis::ReplicaKey(ReplicaId(2), BadKey::SmallOrder)));
}

/// ID-1, P6: the key is the sum of a valid key and a point of small order.
#[test]
fn genesis_with_torsion_in_key_is_rejected() {
    let mut bad = Genesis::clone(&Cluster::new(4, 2, parameters()).genesis);
    let encoded = curve25519_dalek::edwards::CompressedEdwardsY(replica_key(2).public().0);
    let mixed = encoded.decompress().expect("a key") + EIGHT_TORSION[1];
    bad.clients.0[1] = PublicKey(mixed.compress().0);
    let refused = bad.check().expect_err("the key has torsion");
    assert!(matches!(refused, BadGenesis::ClientKey(_, BadKey::Torsion)));
    assert!(refused.to_string().contains("client 1"));
}

/// ID-5: replica 3 sends the vote of replica 2.
#[test]
fn vote_relayed_by_other_replica_counts() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    let vote = solo.prepare(2, 0, 1, batch.digest());
    assert_eq!(solo.peer(3, PeerMessage::Prepare(vote)).commits().len(), 1);
}
