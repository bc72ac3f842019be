//! Visits every signature in a message: to forge one of them, or to verify all.
//!
//! Enums are matched and structs are taken apart without wildcards. So a new message or field does
//! not compile until it is listed here.

use bincode::{Decode, Encode};
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ReplicaId, View};
use quorate_core::wire::{self, List};
use quorate_message::{
    AdminVote, Author, Batch, BatchItem, Body, ChangeProposal, Checkpoint, CheckpointCertificate,
    Command, Commit, CommitCertificate, Confirmation, Endorsement, EpochProof, Evidence, NewView,
    NextKey, PeerMessage, PrePrepare, Prepare, PreparedCertificate, ReceiptBody, Request, Signed,
    SignedProposal, SignedVote, StartAnswer, TimerReport, ToClient, ViewChange,
};

/// Sees the signatures of a message, inner ones first. Each method returns whether it changed any.
pub trait Visitor {
    /// Visits a signed body, or a member of a certificate. `is_stale` tells that the visitor has
    /// changed a part of the body.
    fn signed<T: Statement>(&mut self, signed: &mut Signed<T>, is_stale: bool) -> bool;

    /// Visits an administrator's vote.
    fn admin(&mut self, proposal: &ChangeProposal, vote: &mut AdminVote) -> bool;
}

/// A message, or a part of one.
pub trait Visit {
    /// Shows all signatures to the visitor. Returns whether it changed any.
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool;
}

/// Which members may sign a body.
pub enum Role {
    Any,
    Primary(View),
    Backup(View),
}

/// A body that is signed.
pub trait Statement: Body + Visit {
    /// Names another author, and another key if the body names one. A request keeps its client.
    fn attribute(&mut self, by: ReplicaId, key: PublicKey);

    /// Which members may sign this body.
    fn role(&self) -> Role {
        Role::Any
    }
}

macro_rules! votes {
    ($($vote:ident $($role:ident)?),*) => {$(
        impl Statement for $vote {
            fn attribute(&mut self, by: ReplicaId, _: PublicKey) {
                self.by = by;
            }
            $(fn role(&self) -> Role {
                Role::$role(self.view)
            })?
        }
    )*};
}

votes!(PrePrepare Primary, Prepare Backup, Commit, Checkpoint, ViewChange, NewView Primary);
votes!(ReceiptBody, Confirmation);

impl Statement for Request {
    fn attribute(&mut self, _: ReplicaId, key: PublicKey) {
        self.key = key;
    }
}

impl Statement for NextKey {
    fn attribute(&mut self, by: ReplicaId, key: PublicKey) {
        self.replica = by;
        self.identity = key;
    }
}

impl Statement for TimerReport {
    fn attribute(&mut self, by: ReplicaId, key: PublicKey) {
        self.replica = by;
        self.identity = key;
    }
}

/// Implements [`Visit`] for structs: the fields with signatures, then all others.
macro_rules! structs {
    ($($name:ident { $($signed:ident),*; $($plain:ident),* })*) => {$(
        impl Visit for $name {
            fn visit(&mut self, _visitor: &mut impl Visitor) -> bool {
                let $name { $($signed,)* $($plain: _,)* } = self;
                false $(| $signed.visit(_visitor))*
            }
        }
    )*};
}

structs! {
    PrePrepare { ; view, seq, digest, by }
    Prepare { ; view, seq, digest, by }
    Commit { ; view, seq, digest, by }
    Checkpoint { ; seq, digest, by }
    ReceiptBody { ; client, names, number, seq, time, operation, result, by }
    Confirmation { ; client, nonce, by }
    NextKey { ; replica, identity, replaces, key, disk_was_lost }
    TimerReport { ; replica, identity, ended, future_time }
    ViewChange { stable, prepared; view, by }
    NewView { view_changes, pre_prepares; view, by }
    StartAnswer { highest, stable, held; nonce, view }
    EpochProof { certificate; configuration }
}

impl<T: Statement> Visit for Signed<T> {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        let is_stale = self.body.visit(visitor);
        visitor.signed(self, is_stale) | is_stale
    }
}

impl<T: Visit> Visit for Option<T> {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        self.as_mut().is_some_and(|part| part.visit(visitor))
    }
}

impl<T: Visit> Visit for List<T> {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        self.0.iter_mut().fold(false, |is_changed, part| part.visit(visitor) | is_changed)
    }
}

impl Visit for Request {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        let Request { operations, client: _, key: _, session: _, first: _, acknowledged: _ } = self;
        let mut is_changed = false;
        let mut visited = operations.to_vec();
        for operation in &mut visited {
            let Some(Ok(Command::Vote(mut signed))) = Command::from_operation(operation) else {
                continue;
            };
            let SignedProposal { proposal, votes } = &mut signed;
            for vote in &mut votes.0 {
                is_changed |= visitor.admin(proposal, vote);
            }
            if is_changed {
                *operation = Command::Vote(signed).to_operation();
            }
        }
        *operations = visited.into();
        is_changed
    }
}

impl Visit for BatchItem {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        match self {
            BatchItem::Request(request) => request.visit(visitor),
            BatchItem::NextKey(next) => next.visit(visitor),
            BatchItem::TimerReport(report) => report.visit(visitor),
        }
    }
}

impl Visit for Batch {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        let mut items = List(self.items().to_vec());
        let is_changed = items.visit(visitor);
        if is_changed {
            *self = Batch::new(self.time(), items.0);
        }
        is_changed
    }
}

/// Visits the members of a certificate as signed votes. Returns them in order, if any was changed.
fn visit_members<T: Statement>(
    members: &[Endorsement],
    vote_of: impl Fn(&Endorsement) -> T,
    visitor: &mut impl Visitor,
) -> Option<List<Endorsement>> {
    let signed = |member| Signed { body: vote_of(member), signature: member.signature };
    let mut votes: List<Signed<T>> = members.iter().map(signed).collect();
    votes.visit(visitor).then(|| {
        let mut members: List<Endorsement> = votes.iter().map(endorsement_of).collect();
        members.0.sort_by_key(|member| member.by);
        members
    })
}

fn endorsement_of<T: Body>(vote: &Signed<T>) -> Endorsement {
    let Author::Replica(by) = vote.body.author() else { unreachable!("only replicas vote") };
    Endorsement { by, signature: vote.signature }
}

/// Decodes the encoding of a value as another type. This builds a certificate from all its fields,
/// whereas its constructor would check the members.
pub fn recode<T: Decode<()>>(value: impl Encode) -> T {
    wire::decode(&wire::encode(&value), wire::MAX_BYTES).expect("both have the same encoding")
}

impl Visit for PreparedCertificate {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        let mut proposal = self.proposal().clone();
        let is_changed = proposal.visit(visitor);
        let members = visit_members(self.prepares(), |member| self.prepare_of(member), visitor)
            .or_else(|| is_changed.then(|| self.prepares().to_vec().into()));
        members.map(|members| *self = recode((proposal, members))).is_some()
    }
}

impl Visit for CommitCertificate {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        let members = visit_members(self.endorsements(), |member| self.body_of(member), visitor);
        let view = self.view();
        let seq = self.seq();
        let digest = self.digest();
        members.map(|members| *self = recode((view, seq, digest, members))).is_some()
    }
}

impl Visit for CheckpointCertificate {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        let members = visit_members(self.endorsements(), |member| self.body_of(member), visitor);
        members.map(|members| *self = recode((self.seq(), self.digest(), members))).is_some()
    }
}

impl Visit for SignedVote {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        match self {
            SignedVote::PrePrepare(signed) => signed.visit(visitor),
            SignedVote::Prepare(signed) => signed.visit(visitor),
            SignedVote::Commit(signed) => signed.visit(visitor),
            SignedVote::Checkpoint(signed) => signed.visit(visitor),
            SignedVote::ViewChange(signed) => signed.visit(visitor),
            SignedVote::NewView(signed) => signed.visit(visitor),
        }
    }
}

impl Visit for Evidence {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        match self {
            Evidence::PrePrepare(one, other) => one.visit(visitor) | other.visit(visitor),
            Evidence::Prepare(one, other) => one.visit(visitor) | other.visit(visitor),
            Evidence::Commit(one, other) => one.visit(visitor) | other.visit(visitor),
            Evidence::Checkpoint(one, other) => one.visit(visitor) | other.visit(visitor),
            Evidence::ViewChange(one, other) => one.visit(visitor) | other.visit(visitor),
            Evidence::NewView(one, other) => one.visit(visitor) | other.visit(visitor),
        }
    }
}

impl Visit for PeerMessage {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        match self {
            PeerMessage::Propose(proposal, batch) => {
                let is_stale = batch.visit(visitor);
                if let Some(batch) = batch.as_ref().filter(|_| is_stale) {
                    proposal.body.digest = batch.digest();
                }
                visitor.signed(proposal, is_stale) | is_stale
            }
            PeerMessage::Relay(request) => request.visit(visitor),
            PeerMessage::NextKey(next) => next.visit(visitor),
            PeerMessage::TimerReport(report) => report.visit(visitor),
            PeerMessage::Prepare(vote) => vote.visit(visitor),
            PeerMessage::Commit(vote) => vote.visit(visitor),
            PeerMessage::Checkpoint(vote) => vote.visit(visitor),
            PeerMessage::ViewChange(view_change) => view_change.visit(visitor),
            PeerMessage::NewView(new_view) => new_view.visit(visitor),
            PeerMessage::Stable(certificate) => certificate.visit(visitor),
            PeerMessage::Batch(batch) => batch.visit(visitor),
            PeerMessage::Decided(certificate, batch) => {
                certificate.visit(visitor) | batch.visit(visitor)
            }
            PeerMessage::StartAnswer(answer) => answer.visit(visitor),
            PeerMessage::Evidence(evidence) => evidence.visit(visitor),
            PeerMessage::EpochProofs(epoch_proofs) => epoch_proofs.visit(visitor),
            PeerMessage::Status(_)
            | PeerMessage::Fetch(_)
            | PeerMessage::Part(_, _, _)
            | PeerMessage::NoState(_)
            | PeerMessage::Complaint(_)
            | PeerMessage::Marker(_)
            | PeerMessage::Offer(_)
            | PeerMessage::StartQuery(_) => false,
        }
    }
}

impl Visit for ToClient {
    fn visit(&mut self, visitor: &mut impl Visitor) -> bool {
        match self {
            ToClient::Receipt(_, receipt) => receipt.visit(visitor),
            ToClient::EpochProofs(epoch_proofs) => epoch_proofs.visit(visitor),
            ToClient::Confirmed(_, confirmation) => confirmation.visit(visitor),
            // The ledger's verifier checks these, not a session.
            ToClient::Ledger(_, _) => false,
            ToClient::Reply(_)
            | ToClient::Tentative(..)
            | ToClient::Page(_)
            | ToClient::Marker(..)
            | ToClient::NotReady(_)
            | ToClient::Refused(_, _, _)
            | ToClient::ReadAnswer { number: _, epoch: _, operation: _, result: _, changed: _ }
            | ToClient::Session { nonce: _, epoch: _, executed: _, bound: _, view: _ } => false,
        }
    }
}
