//! False votes.

use super::numbers::false_number;
use super::{ByzantineReplica, Outbound};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_message::{Commit, PeerMessage, Prepare, Signed};

pub(super) fn mute_after_prepare(Outbound { message, .. }: Outbound) -> Vec<PeerMessage> {
    match message {
        PeerMessage::Commit(_) => vec![],
        other => vec![other],
    }
}

pub(super) fn commit_early(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let PeerMessage::Prepare(vote) = &message else { return vec![message] };
    let Prepare { view, seq, digest, by } = vote.body;
    let commit = sender.sign(Commit { view, seq, digest, by });
    vec![PeerMessage::Commit(commit), message]
}

/// Votes for the true digest, and for a wrong one that all byzantine replicas share.
pub(super) fn double_vote(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let mut messages = vec![message.clone()];
    match message {
        PeerMessage::Prepare(mut vote) => {
            vote.body.digest = sender.collusion().false_digest(vote.body.digest);
            messages.push(PeerMessage::Prepare(sender.sign(vote.body)));
        }
        PeerMessage::Commit(mut vote) => {
            vote.body.digest = sender.collusion().false_digest(vote.body.digest);
            messages.push(PeerMessage::Commit(sender.sign(vote.body)));
        }
        _ => {}
    }
    messages
}

pub(super) fn shift_vote(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let mut shift = |View(view): &mut View, Seq(seq): &mut Seq| {
        for number in [view, seq] {
            if sender.random.in_thousand(500) {
                *number = false_number(&mut sender.random, *number);
            }
        }
    };
    match message {
        PeerMessage::Prepare(mut vote) => {
            shift(&mut vote.body.view, &mut vote.body.seq);
            vec![PeerMessage::Prepare(sender.sign(vote.body))]
        }
        PeerMessage::Commit(mut vote) => {
            shift(&mut vote.body.view, &mut vote.body.seq);
            vec![PeerMessage::Commit(sender.sign(vote.body))]
        }
        other => vec![other],
    }
}

/// Reuses a signature for another view and another kind of vote, and votes for another epoch.
pub(super) fn replay(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let mut messages = vec![message.clone()];
    match message {
        PeerMessage::Prepare(vote) => {
            let Prepare { view, seq, digest, by } = vote.body;
            let signature = vote.signature;
            let commit = Commit { view, seq, digest, by };
            let later = Prepare { view: view.next(), seq, digest, by };
            messages.push(PeerMessage::Commit(Signed { body: commit, signature }));
            messages.push(PeerMessage::Prepare(Signed { body: later, signature }));
            messages.push(PeerMessage::Commit(sender.sign_for_another_cluster(commit)));
        }
        PeerMessage::Commit(vote) => {
            let Commit { view, seq, digest, by } = vote.body;
            let signature = vote.signature;
            let later = Commit { view: view.next(), seq, digest, by };
            let prepare = Prepare { view, seq, digest, by };
            messages.push(PeerMessage::Commit(Signed { body: later, signature }));
            messages.push(PeerMessage::Prepare(Signed { body: prepare, signature }));
            messages.push(PeerMessage::Prepare(sender.sign_for_another_cluster(prepare)));
        }
        _ => {}
    }
    messages
}

/// Repeats each vote in the name of every replica, with its own signature.
pub(super) fn forge(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let mut messages = vec![message.clone()];
    let replicas: Vec<ReplicaId> = sender.committee().replicas().collect();
    for by in replicas {
        match &message {
            PeerMessage::Prepare(vote) => {
                messages.push(PeerMessage::Prepare(sender.sign(Prepare { by, ..vote.body })));
            }
            PeerMessage::Commit(vote) => {
                messages.push(PeerMessage::Commit(sender.sign(Commit { by, ..vote.body })));
            }
            _ => {}
        }
    }
    messages
}

/// Number of proposals and votes that it supports with each status.
const SUPPORTED: u64 = 4;

/// Votes for proposals of any view, and forwards the votes of others. So two quorums may share this
/// replica.
pub(super) fn support_everything(Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
    let mut messages = Vec::new();
    if matches!(message, PeerMessage::Status(_)) {
        for _ in 0..SUPPORTED {
            let index = sender.random.below(sender.received.len() as u64);
            let message = usize::try_from(index).ok().and_then(|index| sender.received.get(index));
            match message.map(|message| (message, place(message))) {
                Some((_, Some(place))) => messages.extend(support(sender, place)),
                Some((other, None)) => messages.push(other.clone()),
                None => {}
            }
        }
    }
    messages.push(message);
    messages
}

/// The view, number and digest of a proposal or vote.
fn place(message: &PeerMessage) -> Option<(View, Seq, Digest)> {
    match message {
        PeerMessage::Propose(proposal, _) => {
            Some((proposal.body.view, proposal.body.seq, proposal.body.digest))
        }
        PeerMessage::Prepare(vote) => Some((vote.body.view, vote.body.seq, vote.body.digest)),
        PeerMessage::Commit(vote) => Some((vote.body.view, vote.body.seq, vote.body.digest)),
        _ => None,
    }
}

fn support(sender: &ByzantineReplica, about: (View, Seq, Digest)) -> Vec<PeerMessage> {
    let votes = sender.received.iter().filter(|message| place(message) == Some(about));
    let mut messages: Vec<PeerMessage> = votes.cloned().collect();
    let (view, seq, digest) = about;
    let by = sender.id;
    if sender.committee().primary(view) != sender.id {
        messages.push(PeerMessage::Prepare(sender.sign(Prepare { view, seq, digest, by })));
    }
    messages.push(PeerMessage::Commit(sender.sign(Commit { view, seq, digest, by })));
    messages
}
