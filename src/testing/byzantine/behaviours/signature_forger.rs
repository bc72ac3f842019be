//! Sends messages that are valid except for one signature, or for the right of its signer.
//!
//! Other liars mostly fail the first check of a message. These messages reach each later one.

use crate::signatures::{Statement, Visit, Visitor};
use crate::{Behaviour, ByzantineReplica, Outbound, OutboundReply};
use quorate_core::types::ReplicaId;
use quorate_message::{AdminVote, Author, ChangeProposal, PeerMessage, Signed, ToClient};

const MAX_FORGERIES: u64 = 4;

/// No simulated cluster has a member with this number.
const OUTSIDER: ReplicaId = ReplicaId(127);

/// What is wrong with a signature.
#[derive(Clone, Copy)]
enum Lie {
    /// The signature is invalid.
    Damaged,
    /// The body is unchanged, and signed with the forger's other key: its identity key for a vote.
    OtherKey,
    /// The forger signs validly, whatever its role: a vote in its own name, and any other body with
    /// its own key in another name.
    Usurped,
    /// The forger signs in the name of a replica that is no member.
    Outsider,
}

const LIES: [Lie; 5] = [Lie::Damaged, Lie::Damaged, Lie::OtherKey, Lie::Usurped, Lie::Outsider];

/// Forges one signature, and signs the bodies around it again if it has their keys.
struct Forgery<'a> {
    sender: &'a ByzantineReplica,
    lie: Lie,
    /// The index of the forged signature.
    target: u64,
    visited: u64,
}

impl Forgery<'_> {
    fn is_target(&mut self) -> bool {
        self.visited += 1;
        self.visited - 1 == self.target
    }

    fn sign_as<T: Statement>(&self, by: ReplicaId, mut body: T) -> Signed<T> {
        let ByzantineReplica { identity, epoch, .. } = self.sender;
        body.attribute(by, identity.key());
        match body.author() {
            Author::Replica(_) => self.sender.sign(body),
            Author::Client(_) => Signed::sign(body, &epoch.cluster(), identity.as_ref()),
        }
    }
}

impl Visitor for Forgery<'_> {
    fn signed<T: Statement>(&mut self, signed: &mut Signed<T>, is_stale: bool) -> bool {
        let sender = self.sender;
        if !self.is_target() {
            let again = is_stale.then(|| match signed.body.author() {
                Author::Replica(by) => sender.sign_as(by, signed.body.clone()),
                Author::Client(_) => Some(self.sign_as(sender.id, signed.body.clone())),
            });
            return again.flatten().map(|again| *signed = again).is_some();
        }
        let body = signed.body.clone();
        match self.lie {
            Lie::Damaged => signed.signature.0[0] ^= 1,
            Lie::OtherKey => {
                let signer = if T::IS_VOTE { &sender.identity } else { &sender.signer };
                *signed = Signed::sign(body, sender.epoch.id(), signer.as_ref());
            }
            Lie::Usurped if T::IS_VOTE => *signed = self.sign_as(sender.id, body),
            Lie::Usurped => *signed = self.sign_as(sender.only_recipient(), body),
            Lie::Outsider => *signed = self.sign_as(OUTSIDER, body),
        }
        true
    }

    fn admin(&mut self, proposal: &ChangeProposal, vote: &mut AdminVote) -> bool {
        if !self.is_target() {
            return false;
        }
        let ByzantineReplica { identity, epoch, .. } = self.sender;
        vote.signature =
            identity.sign(&vote.verdict.statement(&epoch.cluster(), proposal.digest()));
        true
    }
}

/// Returns forgeries of a message. Mostly the true message follows, so that the protocol goes on.
fn forge<T: Visit + Clone>(sender: &mut ByzantineReplica, mut message: T) -> Vec<T> {
    let mut count = Forgery { sender, lie: Lie::Damaged, target: u64::MAX, visited: 0 };
    message.visit(&mut count);
    let signatures = count.visited;
    // Single votes are frequent, and messages with certificates rare.
    if signatures == 0 || (signatures == 1 && sender.random.in_thousand(600)) {
        return vec![message];
    }
    let mut messages = Vec::new();
    for _ in 0..signatures.min(MAX_FORGERIES) {
        let lie = sender.random.pick(&LIES).copied().unwrap_or(Lie::Damaged);
        let target = sender.random.below(signatures);
        let mut forged = message.clone();
        forged.visit(&mut Forgery { sender, lie, target, visited: 0 });
        messages.push(forged);
    }
    messages.extend(sender.random.in_thousand(700).then_some(message));
    messages
}

/// Forges signatures in messages to replicas and to clients.
pub(super) struct SignatureForger;

impl Behaviour for SignatureForger {
    fn on_send(&mut self, Outbound { sender, message, .. }: Outbound) -> Vec<PeerMessage> {
        forge(sender, message)
    }

    fn on_reply(&mut self, Outbound { sender, message, .. }: OutboundReply) -> Vec<ToClient> {
        forge(sender, message)
    }
}
