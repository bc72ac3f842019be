//! The files of the epoch proofs.

use super::*;
use quorate_core::crypto::{SecretKey, SigningDomain};
use quorate_core::types::Committee;
use quorate_message::{Checkpoint, CheckpointCertificate, Verified};
use quorate_state::KeyRange;

pub(super) fn epoch_proof() -> EpochProof {
    let seq = Seq(8);
    let state = Tree::new();
    let digest = state.digest();
    let votes = [0, 1, 2].map(|id| {
        let vote = Checkpoint { seq, digest, by: ReplicaId(id) };
        Verified::sign(vote, SigningDomain(digest), &SecretKey::from_seed(&[7; 32]))
    });
    let committee = Committee::new(4).expect("enough replicas");
    let certificate =
        CheckpointCertificate::new(committee, seq, digest, &votes).expect("a quorum").into_inner();
    EpochProof { certificate, configuration: state.prove(&KeyRange::all()) }
}

#[test]
fn proof_that_a_start_finds_after_a_kill_survives_a_power_failure() {
    let open = |files: &SimulatedFiles| {
        Chain::open(Arc::new(files.clone()), "/proofs".into(), Default::default())
            .expect("the disk works")
    };
    for operations in 0.. {
        let killed = SimulatedFiles::new(operations);
        let (chain, _) = open(&killed);
        killed.end_after(operations);
        let is_written = chain.write(Epoch(1), &epoch_proof()).is_ok();
        let next = killed.restart();
        let (_, found) = open(&next);
        next.lose_power(0);
        assert_eq!(open(&next.restart()).1, found, "killed after {operations} operations");
        if is_written {
            return assert_eq!(found, [epoch_proof()]);
        }
    }
}
