//! Epoch proofs of protocol versions that this release does not know: rule EP-22.

use quorate_core::types::Digest;
use quorate_core::wire;
use quorate_message::{DropReason, Parameters};
use world::{Cluster, parameters};

const LATER: u16 = 5;

/// The record of the next epoch, whose members keep their keys.
fn record(cluster: &Cluster, start: u64, parameters: Parameters, further: &[u8]) -> Vec<u8> {
    let mut next =
        cluster.configuration(start, |id| cluster.epoch.voting_key(id).expect("a member"));
    next.parameters = parameters;
    [&wire::encode(&next), further].concat()
}

fn follow(cluster: &Cluster, record: &[u8], start: u64) -> Result<Cluster, DropReason> {
    let chain = cluster.verifier.chain(vec![cluster.proof_of_record(record, start)])?;
    Ok(cluster.in_epoch(&chain[0].epoch))
}

#[test]
fn only_a_later_version_may_have_further_fields_and_other_limits() {
    let cluster = Cluster::new(4, 1, parameters());
    for (window, further) in [(32, &b"further"[..]), (8_192, b"")] {
        for (protocol_version, reject) in [(3, Some(DropReason::BadEpochProof)), (LATER, None)] {
            let next = Parameters { protocol_version, window, ..parameters() };
            assert_eq!(follow(&cluster, &record(&cluster, 40, next, further), 40).err(), reject);
        }
    }
}

#[test]
fn chain_goes_on_from_the_hash_of_all_bytes_received() {
    let first = Cluster::new(4, 1, parameters());
    let later = Parameters { protocol_version: LATER, checkpoint_interval: 0, ..parameters() };
    let received = record(&first, 40, later, b"further");
    let second = follow(&first, &received, 40).expect("a genuine proof");
    assert_eq!(second.epoch.id().0, Digest::of_parts(&[b"quorate1 epoch__", &received]));

    let from_file = first.with_file(vec![first.proof_of_record(&received, 40)]);
    assert_eq!(from_file.genesis.latest_epoch().id(), second.epoch.id());

    let third = record(&second, 77, later, b"");
    assert!(follow(&second, &third, 77).is_ok());

    // Signatures for other further fields are of another epoch.
    let other = follow(&first, &record(&first, 40, later, b"other"), 40).expect("a signed proof");
    let forged = second.verifier.chain(vec![other.proof_of_record(&third, 77)]);
    assert_eq!(forged.err(), Some(DropReason::BadSignature));
}
