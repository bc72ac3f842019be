//! Messages of faulty replicas: changed copies of real ones, signed with the replica's own key.
//!
//! A faulty replica has one key. It can store, repeat and recombine signatures of others.

use crate::{Cluster, Flight, World, prepared_of, stable_of};
use quorate_core::crypto::{ClusterId, Signature};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_core::wire;
use quorate_message::{
    Author, Body, Checkpoint, CheckpointCertificate, Commit, Endorsement, NewView, PeerMessage,
    PrePrepare, Prepare, PreparedCertificate, Signed, ViewChange, new_view,
};
use std::collections::BTreeMap;

/// Changes a part of a state, so that it no longer matches its digest.
pub fn corrupt_part(message: &mut PeerMessage) {
    if let PeerMessage::Part(_, _, part) = message {
        let mut bytes = wire::encode(part);
        // Change the last byte that still leaves a valid encoding.
        for at in (0..bytes.len()).rev() {
            bytes[at] ^= 1;
            if let Ok(other) = wire::decode(&bytes, wire::MAX_BYTES) {
                *part = other;
                return;
            }
            bytes[at] ^= 1;
        }
    }
}

/// Adds the group's order to the scalar of a signature. Some verifiers accept such a signature, and
/// some do not.
pub fn make_non_canonical(signature: &mut Signature) {
    const ORDER: [u8; 32] = [
        0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde,
        0x14, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
    ];
    let mut carry = 0;
    for (byte, order) in signature.0[32..].iter_mut().zip(ORDER) {
        let sum = u16::from(*byte) + u16::from(order) + carry;
        *byte = sum as u8;
        carry = sum >> 8;
    }
}

/// The author of a crafted message, and how it is signed.
pub struct Claim {
    /// The replica whose key signs it.
    pub signer: ReplicaId,
    /// The replica that the message names as its author.
    pub named: ReplicaId,
    /// Whether it is signed for another cluster with the same members.
    pub foreign: bool,
    /// A signature of another message, used instead of a new one.
    pub stolen: Option<Signature>,
}

impl Claim {
    pub fn by(&self) -> ReplicaId {
        self.named
    }

    pub fn sign<T: Body>(&self, cluster: &Cluster, body: T) -> Signed<T> {
        if let Some(signature) = self.stolen {
            return Signed { body, signature };
        }
        let signer = Author::Replica(self.signer);
        if self.foreign {
            let other = ClusterId(Digest::of(b"another cluster"));
            return Signed::sign(body, &other, &*cluster.signer::<T>(signer));
        }
        cluster.sign_as(signer, body)
    }
}

impl World {
    pub fn craft(&mut self, from: ReplicaId, to: &[ReplicaId], message: &PeerMessage) {
        let epoch = self.epoch.number();
        for to in to.iter().copied().filter(|to| *to != from) {
            self.launch(Flight { from, to, epoch, message: message.clone(), crafted: true });
        }
    }

    /// The signature of the latest message of this kind that a replica sent.
    pub fn signature_of(&self, author: ReplicaId, kind: &str) -> Option<Signature> {
        self.history.iter().rev().find_map(|flight| match &flight.message {
            PeerMessage::Propose(signed, _) if kind == "pre-prepare" => {
                (signed.body.by == author).then_some(signed.signature)
            }
            PeerMessage::Prepare(signed) if kind == "prepare" => {
                (signed.body.by == author).then_some(signed.signature)
            }
            PeerMessage::Commit(signed) if kind == "commit" => {
                (signed.body.by == author).then_some(signed.signature)
            }
            _ => None,
        })
    }

    /// The proposal for a number with the most prepares among all messages so far, and at most
    /// `Q - 1` of its prepares.
    fn sent_votes(
        &self,
        seq: Seq,
        digest: Option<Digest>,
    ) -> Option<(Signed<PrePrepare>, Vec<Endorsement>)> {
        let mut proposals: Vec<&Signed<PrePrepare>> = Vec::new();
        for flight in &self.history {
            match &flight.message {
                PeerMessage::Propose(signed, _) => proposals.push(signed),
                PeerMessage::NewView(signed) => proposals.extend(&*signed.body.pre_prepares),
                _ => {}
            }
        }
        proposals
            .into_iter()
            .filter(|proposal| proposal.body.seq == seq)
            .filter(|proposal| digest.is_none_or(|digest| digest == proposal.body.digest))
            .map(|proposal| (proposal.clone(), self.sent_prepares(&proposal.body)))
            .max_by_key(|(proposal, prepares)| (prepares.len(), proposal.body.view))
    }

    fn sent_prepares(&self, proposal: &PrePrepare) -> Vec<Endorsement> {
        let mut found = BTreeMap::new();
        for flight in &self.history {
            if let PeerMessage::Prepare(vote) = &flight.message
                && (vote.body.view, vote.body.seq) == (proposal.view, proposal.seq)
                && vote.body.digest == proposal.digest
            {
                let endorsement = Endorsement { by: vote.body.by, signature: vote.signature };
                found.insert(vote.body.by, endorsement);
            }
        }
        found.into_values().take(self.committee.quorum() - 1).collect()
    }

    /// A prepared certificate for a number, changed in the given way; `true` leaves it valid.
    pub fn prepared_certificate(
        &self,
        claim: &Claim,
        seq: Seq,
        how: &str,
        other: Option<Digest>,
    ) -> PreparedCertificate {
        let votes = self.sent_votes(seq, other.filter(|_| how == "of"));
        let (mut proposal, mut prepares) = votes.expect("a batch was proposed for this number");
        let PrePrepare { view, seq, digest, .. } = proposal.body;
        let own = |by: ReplicaId| {
            let vote = claim.sign(self, Prepare { view, seq, digest, by });
            Endorsement { by, signature: vote.signature }
        };
        match how {
            "true" | "of" => {}
            "few" => drop(prepares.pop()),
            "doubled" => prepares = vec![prepares[0]; prepares.len()],
            "primary" => prepares[0] = own(claim.signer),
            "forged" => {
                for prepare in &mut prepares {
                    *prepare = own(prepare.by);
                }
            }
            "moved" => proposal.body.seq = seq.next(),
            "other" => proposal.body.digest = other.expect("with=BATCH"),
            how => panic!("unknown change of a certificate: {how}"),
        }
        prepared_of(proposal, prepares)
    }

    /// A checkpoint certificate with all signatures by one replica.
    pub fn forged_checkpoint(&self, claim: &Claim, seq: Seq) -> CheckpointCertificate {
        let digest = Digest::of(b"an unknown state");
        let forge = |replica: u16| {
            let by = ReplicaId(replica);
            let signature = claim.sign(self, Checkpoint { seq, digest, by }).signature;
            Endorsement { by, signature }
        };
        stable_of(seq, digest, (0..self.quorum()).map(forge).collect())
    }

    /// The latest view-changes for a view that these replicas sent.
    pub fn sent_view_changes(&self, view: View, from: &[ReplicaId]) -> Vec<Signed<ViewChange>> {
        let latest = |sender: &ReplicaId| {
            self.history.iter().rev().find_map(|flight| match &flight.message {
                PeerMessage::ViewChange(signed) => {
                    let fits = signed.body.by == *sender && signed.body.view == view;
                    fits.then(|| signed.clone())
                }
                _ => None,
            })
        };
        from.iter().filter_map(latest).collect()
    }

    /// A new-view with these view-changes, changed in the given way; `right` leaves it valid.
    pub fn crafted_new_view(
        &self,
        claim: &Claim,
        view: View,
        mut view_changes: Vec<Signed<ViewChange>>,
        how: &str,
        other: Option<Digest>,
    ) -> Signed<NewView> {
        view_changes.sort_by_key(|signed| signed.body.by);
        let mut chosen =
            new_view::choose(self.epoch.start(), view_changes.iter().map(|signed| &signed.body))
                .chosen;
        match how {
            "right" => {}
            "few" => drop(view_changes.pop()),
            "doubled" => {
                let first = view_changes[0].clone();
                view_changes.pop();
                view_changes.insert(0, first);
            }
            "null" => chosen.iter_mut().for_each(|(_, digest)| *digest = Digest([0; 32])),
            "short" => drop(chosen.pop()),
            "other" => chosen[0].1 = other.expect("with=BATCH"),
            "more" => {
                let next = chosen.last().map_or(Seq(1), |(seq, _)| seq.next());
                chosen.push((next, other.expect("with=BATCH")));
            }
            how => panic!("unknown change of a new-view: {how}"),
        }
        let by = claim.by();
        let propose = |(seq, digest)| claim.sign(self, PrePrepare { view, seq, digest, by });
        let pre_prepares = chosen.into_iter().map(propose).collect();
        claim.sign(self, NewView { view, by, view_changes: view_changes.into(), pre_prepares })
    }

    pub fn signed_vote(
        &self,
        claim: &Claim,
        kind: &str,
        view: View,
        seq: Seq,
        digest: Digest,
    ) -> PeerMessage {
        let by = claim.by();
        match kind {
            "prepare" => PeerMessage::Prepare(claim.sign(self, Prepare { view, seq, digest, by })),
            "commit" => PeerMessage::Commit(claim.sign(self, Commit { view, seq, digest, by })),
            kind => panic!("unknown vote: {kind}"),
        }
    }
}
