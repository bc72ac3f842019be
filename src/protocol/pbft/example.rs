use quorate_core::crypto::{SecretKey, SigningDomain};
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};
use quorate_pbft::{Agreement, AgreementOptions, Message, Output};
use std::sync::Arc;

fn start(id: u8) -> Agreement {
    let mut replica = Agreement::new(AgreementOptions {
        id: ReplicaId(id.into()),
        committee: Committee::new(4).unwrap(),
        domain: SigningDomain(Digest::of(b"the first epoch")),
        signer: Some(Arc::new(SecretKey::from_seed(&[id; 32]))),
        start: Seq::GENESIS,
        window: 16,
        reservation: 0,
    });
    replica.begin_voting(None);
    replica
}

// Delivers all messages among these replicas. A real caller would also sync the records, verify
// each message, and check each batch.
fn exchange(replicas: &mut [Agreement]) {
    while let Some(output) = replicas.iter_mut().find_map(Agreement::poll) {
        let Output::SendAfterSync(message) = output else { continue };
        for replica in &mut *replicas {
            // The sender rejects its own message.
            let _ = match message.clone() {
                Message::PrePrepare(proposal) => replica.accept(proposal),
                Message::Prepare(vote) => replica.on_prepare(vote),
                Message::Commit(vote) => replica.on_commit(vote),
                Message::Checkpoint(vote) => replica.on_checkpoint(vote),
                Message::ViewChange(signed) => replica.on_view_change(signed),
                Message::NewView(signed) => replica.on_new_view(signed),
            };
        }
    }
}

fn first_decision(replica: &Agreement) -> Option<Digest> {
    replica.certificates().decided(Seq(1)).map(|certificate| certificate.digest())
}

fn main() {
    let mut replicas = [0, 1, 2, 3].map(start);
    let batch = Digest::of(b"put price 42");

    // Replica 0 is the primary of view 0. Replica 3 hears nothing, but three are a quorum.
    replicas[0].propose(Seq(1), batch);
    exchange(&mut replicas[..3]);
    assert_eq!(first_decision(&replicas[0]), Some(batch));
    assert_eq!(first_decision(&replicas[3]), None);

    // Replica 0 fails. The others ask for view 3, whose primary has never seen the batch.
    for replica in &mut replicas[1..] {
        replica.start_view_change(View(3));
    }
    exchange(&mut replicas[1..]);
    assert!(replicas[3].send_new_view(&[1, 2, 3].map(ReplicaId)));

    // The view-changes force replica 3 to keep the batch at number 1. It fetches the batch, and
    // then decides it.
    assert_eq!(replicas[3].next_seq(Seq::GENESIS), Some(Seq(2)));
    replicas[3].on_batch(batch);
    exchange(&mut replicas[1..]);
    assert_eq!(first_decision(&replicas[3]), Some(batch));
}
