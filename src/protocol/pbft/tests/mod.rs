//! The algorithm alone. `tests/protocol` and the simulator test it inside a whole replica.

mod checkpoints;
mod clusters;
mod messages;
mod normal_case;
mod reference;
mod restart;
pub(crate) mod search;
mod solo;
mod tally;
mod view_change;
mod vote_reservation;

use crate::{Agreement, AgreementOptions, EpochContext, Message};
use crate::{CheckpointCertificate, CommitCertificate, Endorsement, PreparedCertificate};
use crate::{MessageError, PrePrepare, Signed, Verified, Vote};
use quorate_core::crypto::{PublicKey, SigningDomain};
use quorate_core::model::ModelSigner;
use quorate_core::types::{Committee, Digest, ReplicaId, Seq, View};
use quorate_core::wire::{self, Wire};
use std::sync::Arc;

const DOMAIN: SigningDomain = SigningDomain(Digest([1; 32]));

/// The voting key of a replica. Its signatures are cheap checksums, which `Model` verifies.
fn key(id: ReplicaId) -> ModelSigner {
    let mut bytes = [0; 32];
    bytes[..2].copy_from_slice(&id.0.to_le_bytes());
    ModelSigner(PublicKey(bytes))
}

/// The first epoch of a cluster of this size.
fn epoch(replicas: u16) -> EpochContext {
    let committee = Committee::new(replicas).expect("at least four");
    EpochContext {
        committee,
        voting_keys: committee.replicas().map(|id| (id, key(id).0)).collect(),
        domain: DOMAIN,
        start: Seq::GENESIS,
        window: 32,
        checkpoint_interval: Some(8),
        proven_end: None,
    }
}

fn options(id: ReplicaId) -> AgreementOptions {
    AgreementOptions { id, signer: Some(Arc::new(key(id))), reservation: 0 }
}

/// Signs a vote with the key of its author, without checking it.
fn sign<T: Vote>(body: T) -> Verified<Signed<T>> {
    let key = key(body.by());
    Verified::sign(body, DOMAIN, &key)
}

fn batch(number: u64) -> Digest {
    Digest::of(&number.to_le_bytes())
}

/// A prepared certificate with any content, which nobody has checked.
fn prepared_of(proposal: Signed<PrePrepare>, members: Vec<Endorsement>) -> PreparedCertificate {
    decoded(&wire::encode(&(proposal, members)))
}

/// A commit certificate with any content, which nobody has checked.
fn committed_of(
    view: View,
    seq: Seq,
    digest: Digest,
    members: Vec<Endorsement>,
) -> CommitCertificate {
    decoded(&wire::encode(&(view, seq, digest, members)))
}

/// A checkpoint certificate with any content, which nobody has checked.
fn stable_of(seq: Seq, digest: Digest, members: Vec<Endorsement>) -> CheckpointCertificate {
    decoded(&wire::encode(&(seq, digest, members)))
}

/// The fields of a certificate are private, so we forge one as a faulty peer would: from bytes.
fn decoded<T: Wire>(bytes: &[u8]) -> T {
    wire::decode(bytes, wire::MAX_BYTES).expect("the fields of the certificate, in order")
}

/// Every batch is valid.
fn deliver(to: &mut Agreement, message: Message) -> Result<(), MessageError> {
    match message {
        Message::PrePrepare(proposal) => to.accept(proposal),
        Message::Prepare(vote) => to.on_prepare(vote),
        Message::Commit(vote) => to.on_commit(vote),
        Message::Checkpoint(vote) => to.on_checkpoint(vote),
        Message::ViewChange(signed) => to.on_view_change(signed),
        Message::NewView(signed) => to.on_new_view(signed),
    }
}
