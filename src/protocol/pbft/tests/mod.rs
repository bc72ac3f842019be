//! The algorithm alone. `tests/protocol` and the simulator test it inside a whole replica.

mod clusters;
mod normal_case;
mod solo;
mod tally;
mod view_change;

use crate::{Agreement, AgreementOptions, Message};
use crate::{MessageError, Signed, Verified, Vote};
use quorate_core::crypto::{PublicKey, SigningDomain};
use quorate_core::model::ModelSigner;
use quorate_core::types::{Committee, Digest, ReplicaId, Seq};
use std::sync::Arc;

const DOMAIN: SigningDomain = SigningDomain(Digest([0; 32]));

/// An agreement verifies nothing, so all replicas can share a key.
const SIGNER: ModelSigner = ModelSigner(PublicKey([0; 32]));

fn options(replicas: u16, id: u16) -> AgreementOptions {
    AgreementOptions {
        id: ReplicaId(id),
        committee: Committee::new(replicas).expect("at least four"),
        domain: DOMAIN,
        signer: Some(Arc::new(SIGNER)),
        start: Seq::GENESIS,
        window: 32,
        reservation: 0,
    }
}

fn sign<T: Vote>(body: T) -> Verified<Signed<T>> {
    Verified::sign(body, DOMAIN, &SIGNER)
}

fn batch(number: u64) -> Digest {
    Digest::of(&number.to_le_bytes())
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
