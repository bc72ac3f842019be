//! Tests of the epoch proofs (EP-1, EP-8).

use super::{clusters, refused};
use quorate_core::types::{Epoch, ReplicaId};
use quorate_core::wire::List;
use quorate_message::verify::MAX_EPOCH_PROOFS;
use quorate_message::{Configuration, DropReason, EpochProof, Evidence, PeerMessage, Verifier};
use world::Cluster;
use world::certificates::digest;

fn judge(cluster: &Cluster, epoch_proofs: Vec<EpochProof>) -> Result<(), DropReason> {
    cluster.verifier.peer(PeerMessage::EpochProofs(List(epoch_proofs))).map(drop)
}

#[test]
fn epoch_proofs_lead_from_one_epoch_to_the_next() {
    for cluster in clusters() {
        let (second, first_epoch_proof) = cluster.next_epoch(40);
        let (third, second_epoch_proof) = second.next_epoch(80);
        let epoch_proofs = vec![first_epoch_proof.clone(), second_epoch_proof.clone()];
        let checked = cluster.verifier.chain(epoch_proofs).expect("valid links");
        assert_eq!(checked[0].epoch, second.epoch);
        assert_eq!(checked[1].epoch, third.epoch);
        assert_eq!(judge(&second, vec![second_epoch_proof.clone()]), Ok(()));
        // The second epoch proof is signed with the keys of the second epoch.
        assert_eq!(judge(&cluster, vec![second_epoch_proof]), Err(DropReason::BadSignature));
        assert_eq!(judge(&second, vec![first_epoch_proof]), Err(DropReason::BadSignature));
    }
}

/// The configuration of the next epoch, in which no replica changes its key.
fn same_keys(cluster: &Cluster) -> Configuration {
    cluster.configuration(40, |id| cluster.epoch.voting_key(id).expect("a member"))
}

#[test]
fn rejects_configuration_that_does_not_follow() {
    let cluster = Cluster::of(4);
    let valid = same_keys(&cluster);
    let verdict = |configuration: &Configuration| {
        judge(&cluster, vec![cluster.epoch_proof_to(configuration, configuration.start.0)])
    };
    assert_eq!(verdict(&valid), Ok(()));
    let (other, _) = cluster.next_epoch(40);
    let wrong = [
        Configuration { epoch: Epoch(2), ..valid.clone() },
        Configuration { previous: other.epoch.id(), ..valid.clone() },
        Configuration { members: valid.members.iter().take(3).cloned().collect(), ..valid.clone() },
    ];
    for configuration in wrong {
        assert_eq!(verdict(&configuration), Err(DropReason::BadEpochProof), "{configuration:?}");
    }
    // Later states of the epoch have the same configuration.
    let later = cluster.epoch_proof_to(&valid, 48);
    assert_eq!(judge(&cluster, vec![later]), Err(DropReason::BadEpochProof));
}

#[test]
fn rejects_too_many_epoch_proofs() {
    let cluster = Cluster::of(4);
    let mut epoch_proofs = Vec::new();
    let mut last = cluster.clone();
    for epoch in 1..=MAX_EPOCH_PROOFS as u64 + 1 {
        let (next, epoch_proof) = last.next_epoch(40 * epoch);
        last = next;
        epoch_proofs.push(epoch_proof);
    }
    assert_eq!(judge(&cluster, epoch_proofs.clone()), Err(DropReason::TooLarge));
    assert!(cluster.verifier.chain(epoch_proofs.clone()).is_ok());
    epoch_proofs.pop();
    assert_eq!(judge(&cluster, epoch_proofs), Ok(()));
    assert_eq!(judge(&cluster, Vec::new()), Err(DropReason::TooLarge));
}

#[test]
fn votes_and_next_keys_are_valid_in_one_epoch() {
    for cluster in clusters() {
        let (next, _) = cluster.next_epoch(40);
        let vote = PeerMessage::Commit(cluster.commit(1, 0, 1, digest("a")));
        assert!(cluster.verifier.peer(vote.clone()).is_ok());
        assert_eq!(refused(next.verifier.peer(vote)), DropReason::BadSignature);
        // The replica keeps its key, and still signs for another epoch.
        let epoch_proof = cluster.epoch_proof_to(&same_keys(&cluster), 40);
        let same = cluster.verifier.chain(vec![epoch_proof]).expect("a valid link").remove(0);
        let same = cluster.in_epoch(&same.epoch);
        let vote = PeerMessage::Commit(same.commit(1, 0, 1, digest("a")));
        assert_eq!(same.epoch.voting_key(ReplicaId(1)), cluster.epoch.voting_key(ReplicaId(1)));
        assert_eq!(refused(cluster.verifier.peer(vote)), DropReason::BadSignature);
        let next_key = PeerMessage::NextKey(cluster.next_key(1, 0));
        assert!(cluster.verifier.peer(next_key.clone()).is_ok());
        assert_eq!(refused(next.verifier.peer(next_key)), DropReason::BadSignature);
    }
}

/// EP-9. Single votes stay valid: they are evidence, and the log of a diverged replica has one.
#[test]
fn rejects_certificate_of_another_state_at_the_proven_end() {
    let cluster = Cluster::of(4);
    let (_, proof) = cluster.next_epoch(40);
    let digests = [proof.certificate.digest(), digest("other")];
    let genesis = cluster.genesis.with_epoch_proofs(vec![proof], cluster.signatures.clone());
    let verifier = Verifier::new(genesis.expect("a valid proof"), cluster.signatures.clone());
    let verdicts = digests.map(|digest| verifier.verify(cluster.any_stable(40, digest)).err());
    assert_eq!(verdicts, [None, Some(DropReason::ContradictsClusterFile)]);
    let [one, other] = digests.map(|digest| cluster.checkpoint(1, 40, digest));
    assert!(verifier.verify(other.clone()).is_ok());
    assert!(verifier.verify(Evidence::Checkpoint(one, other)).is_ok());
}

/// EP-9: removed replicas may have kept their keys.
#[test]
fn rejects_each_kind_of_vote_after_the_proven_end() {
    let cluster = Cluster::of(4);
    let (_, proof) = cluster.next_epoch(40);
    let genesis = cluster.genesis.with_epoch_proofs(vec![proof], cluster.signatures.clone());
    let verifier = Verifier::new(genesis.expect("a valid proof"), cluster.signatures.clone());
    let any = digest("any");
    let after_end = Some(DropReason::ContradictsClusterFile);
    for (seq, expected) in [(40, None), (44, after_end)] {
        let verdicts = [
            verifier.verify(cluster.prepare(1, 0, seq, any)).err(),
            verifier.verify(cluster.commit(1, 0, seq, any)).err(),
            verifier.verify(cluster.checkpoint(1, seq, any)).err(),
            verifier.verify(cluster.receipt(1, seq, any)).err(),
        ];
        assert_eq!(verdicts, [expected; 4], "number {seq}");
    }
}
