//! Invalid certificates. Their constructors check the members, so they are decoded from bytes.

use super::{ByzantineReplica, Outbound};
use crate::signatures::recode;
use quorate_core::types::{Digest, Seq, Timestamp, View};
use quorate_core::wire::{self, List};
use quorate_message::{
    Batch, Checkpoint, CheckpointCertificate, Commit, CommitCertificate, Endorsement, PeerMessage,
    PrePrepare, Prepare, PreparedCertificate, Signed, ViewChange,
};

/// A prepared certificate with any members.
pub(super) fn prepared(
    proposal: Signed<PrePrepare>,
    prepares: Vec<Endorsement>,
) -> PreparedCertificate {
    recode((proposal, prepares))
}

/// A commit certificate with any members.
pub(super) fn commit(
    (view, seq, digest): (View, Seq, Digest),
    commits: Vec<Endorsement>,
) -> CommitCertificate {
    recode((view, seq, digest, commits))
}

/// A checkpoint certificate with any members.
pub(super) fn checkpoint(
    (seq, digest): (Seq, Digest),
    checkpoints: Vec<Endorsement>,
) -> CheckpointCertificate {
    recode((seq, digest, checkpoints))
}

/// Moves a certificate's signatures to the next number, with a proposal of its own.
pub(super) fn moved(
    sender: &ByzantineReplica,
    certificate: &PreparedCertificate,
) -> PreparedCertificate {
    let proposal = certificate.proposal().body;
    let body = PrePrepare { seq: certificate.seq().next(), by: sender.id, ..proposal };
    prepared(sender.sign(body), certificate.prepares().to_vec())
}

/// Makes the members invalid: one is missing, duplicate or misplaced, or has a wrong signature.
fn with_invalid_members(
    sender: &mut ByzantineReplica,
    members: &[Endorsement],
    own: Endorsement,
) -> Vec<Endorsement> {
    let mut members = members.to_vec();
    match sender.random.below(4) {
        0 => drop(members.pop()),
        1 => {
            if let Some(last) = members.pop() {
                members.pop();
                members.extend([last, last]);
            }
        }
        2 => members.reverse(),
        _ => {
            if let Some(member) = members.last_mut() {
                member.signature = own.signature;
            }
        }
    }
    members
}

/// Replaces a backup's prepare by one of the primary, signed with the primary's key if it colludes.
fn with_prepare_of_primary(
    sender: &ByzantineReplica,
    certificate: &PreparedCertificate,
) -> Vec<Endorsement> {
    let mut members = certificate.prepares().to_vec();
    let by = certificate.proposal().body.by;
    let vote: Prepare =
        certificate.prepare_of(&Endorsement { by, signature: certificate.proposal().signature });
    let signed = sender.sign_as(by, vote).unwrap_or_else(|| sender.sign(vote));
    members.pop();
    members.push(Endorsement { by, signature: signed.signature });
    members.sort_by_key(|member| member.by);
    members
}

fn invalidate_prepared(
    sender: &mut ByzantineReplica,
    certificate: &PreparedCertificate,
) -> PreparedCertificate {
    let by = sender.id;
    let body = Prepare {
        by,
        ..certificate.prepare_of(&Endorsement { by, signature: certificate.proposal().signature })
    };
    let own = Endorsement { by, signature: sender.sign(body).signature };
    let members = match sender.random.below(3) {
        0 => with_prepare_of_primary(sender, certificate),
        _ => with_invalid_members(sender, certificate.prepares(), own),
    };
    prepared(certificate.proposal().clone(), members)
}

/// Replaces the certificates in its messages by invalid ones.
pub(super) fn forge_certificates(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::ViewChange(view_change) if sender.is_me(view_change.body.by) => {
            let mut body: ViewChange = view_change.body;
            if sender.random.in_thousand(500) {
                // Invents the next checkpoint, with another state.
                let interval = sender.epoch.parameters.checkpoint_interval;
                let seq = body.stable_seq(sender.epoch.start()).plus(interval);
                let alone = Endorsement { by: sender.id, signature: view_change.signature };
                let state = Digest::of(b"another state");
                body.stable = Some(checkpoint((seq, state), invented(sender, alone)));
                body.prepared = List::default();
            } else if let Some(last) = body.prepared.0.pop() {
                body.prepared.0.push(invalidate_prepared(sender, &last));
            } else if let Some(stable) = body.stable.take() {
                body.stable = Some(invalidate_checkpoint(sender, &stable));
            }
            vec![PeerMessage::ViewChange(sender.sign(body))]
        }
        PeerMessage::Decided(certificate, batch) => {
            let view = certificate.view();
            let seq = certificate.seq();
            let digest = certificate.digest();
            let by = sender.id;
            let own = sender.sign(Commit { view, seq, digest, by });
            let own = Endorsement { by, signature: own.signature };
            let members = with_invalid_members(sender, certificate.endorsements(), own);
            vec![PeerMessage::Decided(commit((view, seq, digest), members), batch)]
        }
        PeerMessage::Stable(certificate) => {
            vec![PeerMessage::Stable(invalidate_checkpoint(sender, &certificate))]
        }
        PeerMessage::Checkpoint(vote) => {
            // A single vote, repeated as often as a quorum needs.
            let body = vote.body;
            let alone = Endorsement { by: body.by, signature: vote.signature };
            let own = checkpoint((body.seq, body.digest), vec![alone; sender.committee().quorum()]);
            // Certificates with invented signatures.
            let digest = sender.collusion().false_digest(body.digest);
            let false_one = checkpoint((body.seq, digest), invented(sender, alone));
            let ahead = checkpoint((body.seq.plus(1_000), digest), invented(sender, alone));
            let forged = [own, false_one, ahead].into_iter().map(PeerMessage::Stable);
            forged.chain([PeerMessage::Checkpoint(vote)]).collect()
        }
        PeerMessage::Commit(vote) => {
            let Commit { view, seq, by, .. } = vote.body;
            let batch = Batch::new(Timestamp(seq.0), vec![]);
            let alone = Endorsement { by, signature: vote.signature };
            let forged = commit((view, seq, batch.digest()), invented(sender, alone));
            vec![PeerMessage::Decided(forged, Some(batch)), PeerMessage::Commit(vote)]
        }
        PeerMessage::StartAnswer(mut answer) => {
            let highest = answer.highest.take();
            answer.highest = highest.map(|certificate| invalidate_prepared(sender, &certificate));
            let stable = answer.stable.take();
            answer.stable = stable.map(|certificate| invalidate_checkpoint(sender, &certificate));
            vec![PeerMessage::StartAnswer(answer)]
        }
        other => vec![other],
    }
}

/// A quorum of members, all with the same signature.
fn invented(sender: &ByzantineReplica, endorsement: Endorsement) -> Vec<Endorsement> {
    sender
        .committee()
        .replicas()
        .take(sender.committee().quorum())
        .map(|by| Endorsement { by, ..endorsement })
        .collect()
}

/// Makes the members of a checkpoint certificate invalid.
pub(super) fn invalidate_checkpoint(
    sender: &mut ByzantineReplica,
    certificate: &CheckpointCertificate,
) -> CheckpointCertificate {
    let seq = certificate.seq();
    let digest = certificate.digest();
    let by = sender.id;
    let own = sender.sign(Checkpoint { seq, digest, by });
    let own = Endorsement { by, signature: own.signature };
    let members = with_invalid_members(sender, certificate.endorsements(), own);
    checkpoint((seq, digest), members)
}

/// Changes one bit of a value's encoding. None if the result cannot be decoded.
pub(super) fn flip_bit<T: bincode::Encode + bincode::Decode<()>>(
    sender: &mut ByzantineReplica,
    value: &T,
) -> Option<T> {
    let mut bytes = wire::encode(value);
    let place = usize::try_from(sender.random.below(bytes.len() as u64)).ok()?;
    *bytes.get_mut(place)? ^= 1 << sender.random.below(8);
    wire::decode(&bytes, wire::MAX_BYTES).ok()
}
