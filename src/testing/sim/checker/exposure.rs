//! Checks everything that leaves a replica, on any channel (ST-1).
//!
//! A vote is *exposed* once its signature is in an output. The checker searches the bytes of each
//! output for the signatures that are not exposed yet. So it needs no list of the places in which a
//! vote can hide.

use super::ledger::{self, Vote, VoteKind, own_view_change, votes_in};
use super::members::max_faulty;
use super::{Checker, Invariant, OnDisk};
use quorate_core::crypto::Signature;
use quorate_core::types::{Digest, Epoch, Nonce, ReplicaId, Seq};
use quorate_core::wire;
use quorate_message::batch::NULL;
use quorate_message::{Batch, DropReason, LedgerRecord, LedgerResponse, PeerMessage, ToClient};
use quorate_replica::Outgoing;

/// The signatures of [`votes_in`], in the same order.
fn signatures_in(message: &PeerMessage) -> Vec<Signature> {
    match message {
        PeerMessage::Propose(signed, _) => vec![signed.signature],
        PeerMessage::Prepare(signed) => vec![signed.signature],
        PeerMessage::Commit(signed) => vec![signed.signature],
        PeerMessage::Checkpoint(signed) => vec![signed.signature],
        PeerMessage::ViewChange(signed) => vec![signed.signature],
        PeerMessage::NewView(signed) => {
            let proposals = signed.body.pre_prepares.iter().map(|proposal| proposal.signature);
            let view_change = own_view_change(&signed.body).map(|own| own.signature);
            view_change.into_iter().chain([signed.signature]).chain(proposals).collect()
        }
        _ => Vec::new(),
    }
}

impl Checker {
    /// Records the votes that a replica has just signed.
    pub(super) fn record_unexposed(&mut self, id: ReplicaId, epoch: Epoch, message: &PeerMessage) {
        for (vote, signature) in votes_in(epoch, message).into_iter().zip(signatures_in(message)) {
            if vote.by == id
                && self.roster.is_accountable(id, epoch)
                && !self.ledger.has_sent(&vote)
            {
                self.durability.unexposed.entry(id).or_default().insert(vote, signature);
            }
        }
    }

    /// Checks a message on its way into an outbox.
    pub fn check_output<'a>(
        &mut self,
        id: ReplicaId,
        outgoing: &Outgoing,
        on_disk: impl Fn() -> OnDisk<'a>,
    ) {
        match outgoing {
            Outgoing::Peer(_, epoch, message) => {
                self.check_sent(id, *epoch, message, &on_disk);
                self.search_output(id, message, on_disk);
            }
            Outgoing::Client(_, message) => {
                self.search_output(id, message, on_disk);
                if let ToClient::Ledger(Nonce(after), LedgerResponse::Records(records)) = message {
                    self.check_ledger(id, Seq(*after), records);
                }
            }
            Outgoing::Reserved(..) => {}
        }
    }

    fn search_output<'a>(
        &mut self,
        id: ReplicaId,
        output: &impl bincode::Encode,
        on_disk: impl Fn() -> OnDisk<'a>,
    ) {
        let Some(unexposed) =
            self.durability.unexposed.get(&id).filter(|unexposed| !unexposed.is_empty())
        else {
            return;
        };
        let bytes = wire::encode(output);
        let has = |Signature(wanted): &Signature| {
            bytes.windows(wanted.len()).any(|found| found[0] == wanted[0] && found == wanted)
        };
        for vote in
            Vec::from_iter(unexposed.iter().filter(|entry| has(entry.1)).map(|entry| *entry.0))
        {
            self.check_exposed(&vote, &on_disk());
        }
    }

    /// Checks an output that has no signatures, but may follow from a commit.
    pub fn check_consequence<'a>(
        &mut self,
        id: ReplicaId,
        what: &str,
        on_disk: impl Fn() -> OnDisk<'a>,
    ) {
        let mut votes =
            self.durability.unexposed.get(&id).into_iter().flat_map(|votes| votes.keys());
        let is_early = |vote: &&Vote| {
            vote.kind == VoteKind::Commit && on_disk().check_durable(vote, true).is_err()
        };
        if let Some(vote) = votes.find(is_early) {
            self.fail(Invariant::Durability, format!("{what} left before {vote:?} was on disk"));
        }
    }

    /// Checks that the exposed commits, with those of any `f` replicas, certify one batch at most.
    pub(super) fn check_assembled(&mut self, commit: &Vote) {
        let Vote { epoch, seq, .. } = *commit;
        let missing = max_faulty(self.configuration(epoch).members.len());
        let is_enough = |vote: &Vote| {
            let exposed = self.ledger.senders(&vote.content());
            let correct = exposed.iter().filter(|id| self.roster.is_accountable(**id, epoch));
            correct.count() + missing >= self.quorum(epoch)
        };
        if !is_enough(commit) {
            return;
        }
        let earlier = self.durability.certifiable.get(&(epoch, seq)).into_iter().flatten();
        if let Some(other) =
            earlier.into_iter().find(|other| other.digest != commit.digest && is_enough(other))
        {
            let problem =
                format!("certificates for both {other:?} and {commit:?} can be assembled");
            self.fail(Invariant::Agreement, problem);
        }
        self.durability.certifiable.entry((epoch, seq)).or_default().push(*commit);
    }

    /// Checks that a follower gets the agreed batches after a number, with valid certificates
    /// (LG-1).
    fn check_ledger(&mut self, id: ReplicaId, mut reached: Seq, records: &[LedgerRecord]) {
        for record in
            records.iter().filter(|_| self.roster.honest.contains(&id)).collect::<Vec<_>>()
        {
            let claim = match record {
                LedgerRecord::Decided(certificate, batch) => {
                    reached = reached.next();
                    let digest = batch.as_ref().map_or(NULL, Batch::digest);
                    if (certificate.seq(), certificate.digest()) != (reached, digest)
                        || self
                            .decisions
                            .executed
                            .get(&id)
                            .is_none_or(|executed| reached > *executed)
                    {
                        self.fail(
                            Invariant::Clients,
                            format!("{id:?} served {certificate:?} as {reached:?}"),
                        );
                    }
                    self.record_decision(id, reached, digest);
                    ledger::commit_claim(self.epoch_of_batch(reached), certificate)
                }
                LedgerRecord::Checkpoint(certificate) => {
                    self.check_state(id, certificate.seq(), certificate.digest());
                    ledger::checkpoint_claim(self.epoch_of_batch(certificate.seq()), certificate)
                }
                _ => continue,
            };
            self.check_claim(id, &claim, self.quorum(claim.content.0));
        }
    }

    /// Checks that no replica closes the connection of a correct one (LI-4).
    pub fn check_rejection(&mut self, id: ReplicaId, from: ReplicaId, reject: DropReason) {
        if matches!(reject, DropReason::BadSignature | DropReason::Malformed)
            && !self.roster.faulty.contains(&from)
            && !self.roster.exempted.contains_key(&from)
        {
            self.fail(
                Invariant::FalseAccusation,
                format!("{id:?} disconnected {from:?} for {reject:?}"),
            );
        }
    }

    /// The latest known epoch that begins before a number.
    pub fn epoch_of_batch(&self, seq: Seq) -> Epoch {
        self.epochs
            .known
            .keys()
            .rev()
            .copied()
            .find(|epoch| self.start_of(*epoch) < seq.0)
            .unwrap_or_default()
    }

    pub fn batch(&self, digest: Digest) -> Option<&Batch> {
        self.contents.batches.get(&digest)
    }
}
