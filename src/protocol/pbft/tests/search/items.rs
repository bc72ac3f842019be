//! The messages and certificates that exist in a search, and their names in a schedule.

use super::scope::{A, B};
use crate::{CheckpointCertificate, CommitCertificate, PreparedCertificate};
use crate::{Message, NULL, Signed, SignedVote, Verified, ViewChange, Vote, VoteKind};
use quorate_core::crypto::Signature;
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use std::fmt;

/// A message or a certificate that has passed the real checks.
#[derive(Clone, Hash)]
pub(super) enum Item {
    Message(Message),
    Prepared(Verified<PreparedCertificate>),
    Committed(Verified<CommitCertificate>),
    Stable(Verified<CheckpointCertificate>),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    Vote(VoteKind),
    Prepared,
    Committed,
    Stable,
}

/// What an item is about. A field that does not apply to its kind is zero.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Label {
    pub(super) kind: Kind,
    pub(super) view: View,
    pub(super) seq: Seq,
    pub(super) digest: Digest,
    pub(super) by: ReplicaId,
}

impl Label {
    fn new(kind: Kind, view: View, seq: Seq, digest: Digest) -> Label {
        Label { kind, view, seq, digest, by: ReplicaId(0) }
    }

    fn of_vote(vote: &impl Vote) -> Label {
        let id = vote.id();
        let names_digest = !matches!(id.kind, VoteKind::ViewChange | VoteKind::NewView);
        let digest = if names_digest { vote.digest() } else { NULL };
        Label { by: vote.by(), ..Label::new(Kind::Vote(id.kind), id.view, id.seq, digest) }
    }

    pub(super) fn of(message: &Message) -> Label {
        match message {
            Message::PrePrepare(vote) => Label::of_vote(&vote.body),
            Message::Prepare(vote) => Label::of_vote(&vote.body),
            Message::Commit(vote) => Label::of_vote(&vote.body),
            Message::Checkpoint(vote) => Label::of_vote(&vote.body),
            Message::ViewChange(vote) => Label::of_vote(&vote.body),
            Message::NewView(vote) => Label::of_vote(&vote.body),
        }
    }

    pub(super) fn is(&self, kind: VoteKind) -> bool {
        self.kind == Kind::Vote(kind)
    }
}

impl Item {
    pub(super) fn label(&self) -> Label {
        match self {
            Item::Message(message) => Label::of(message),
            Item::Prepared(proof) => {
                Label::new(Kind::Prepared, proof.view(), proof.seq(), proof.digest())
            }
            Item::Committed(proof) => {
                Label::new(Kind::Committed, proof.view(), proof.seq(), proof.digest())
            }
            Item::Stable(proof) => {
                Label::new(Kind::Stable, View::FIRST, proof.seq(), proof.digest())
            }
        }
    }

    /// The message itself, or the prepares in a prepared certificate.
    pub(super) fn messages(&self) -> Vec<Message> {
        match self {
            Item::Message(message) => vec![message.clone()],
            Item::Prepared(proof) => proof.verified_prepares().map(Message::Prepare).collect(),
            _ => unreachable!("the other certificates arrive whole"),
        }
    }
}

/// A message as it crosses the network.
pub(super) fn unverified(message: &Message) -> SignedVote {
    match message.clone() {
        Message::PrePrepare(vote) => vote.into_inner().into(),
        Message::Prepare(vote) => vote.into_inner().into(),
        Message::Commit(vote) => vote.into_inner().into(),
        Message::Checkpoint(vote) => vote.into_inner().into(),
        Message::ViewChange(vote) => vote.into_inner().into(),
        Message::NewView(vote) => vote.into_inner().into(),
    }
}

/// Says what an item means. Items that differ only in their proofs have the same words.
impl fmt::Display for Item {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Label { view, seq, digest, by, .. } = self.label();
        let batch = format!("{} at number {seq} in view {view}", name(digest));
        let state = format!("state {digest:?} at number {seq}");
        match self {
            Item::Message(Message::PrePrepare(_)) => write!(out, "{by:?}'s proposal of {batch}"),
            Item::Message(Message::Prepare(_)) => write!(out, "{by:?}'s prepare for {batch}"),
            Item::Message(Message::Commit(_)) => write!(out, "{by:?}'s commit for {batch}"),
            Item::Message(Message::Checkpoint(_)) => write!(out, "{by:?}'s vote for {state}"),
            Item::Message(Message::ViewChange(signed)) => {
                write!(out, "{by:?}'s view-change for view {view} ({})", shown_by(signed))
            }
            Item::Message(Message::NewView(signed)) => {
                let checkpoint = signed.stable().map(|proof| format!("checkpoint {}", proof.seq()));
                let chosen = signed
                    .proposals()
                    .map(|chosen| format!("{} at {}", name(chosen.body.digest), chosen.body.seq));
                let content = list(checkpoint.into_iter().chain(chosen));
                write!(out, "{by:?}'s new-view for view {view} ({content})")
            }
            Item::Prepared(_) => write!(out, "a quorum's prepares for {batch}"),
            Item::Committed(_) => write!(out, "a quorum's commits for {batch}"),
            Item::Stable(_) => write!(out, "a quorum's votes for {state}"),
        }
    }
}

fn shown_by(view_change: &Signed<ViewChange>) -> String {
    let ViewChange { stable, prepared, .. } = &view_change.body;
    let checkpoint = stable.iter().map(|proof| format!("checkpoint {}", proof.seq()));
    let batches = prepared.iter().map(|proof| {
        format!("{} at {} from view {}", name(proof.digest()), proof.seq(), proof.view())
    });
    list(checkpoint.chain(batches))
}

pub(super) fn name(batch: Digest) -> &'static str {
    match batch {
        A => "A",
        B => "B",
        NULL => "null",
        _ => "an unknown batch",
    }
}

pub(super) fn list(parts: impl Iterator<Item = String>) -> String {
    let parts = Vec::from_iter(parts);
    if parts.is_empty() { "nothing".into() } else { parts.join(", ") }
}

pub(super) fn signature_of(message: &Message) -> Signature {
    match message {
        Message::PrePrepare(vote) => vote.signature,
        Message::Prepare(vote) => vote.signature,
        Message::Commit(vote) => vote.signature,
        Message::Checkpoint(vote) => vote.signature,
        Message::ViewChange(vote) => vote.signature,
        Message::NewView(vote) => vote.signature,
    }
}
