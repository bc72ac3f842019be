//! Verifies all signatures again in the messages that replicas and clients have accepted.

use super::{Checker, Invariant, ledger};
use quorate_byzantine::signatures::{Role, Statement, Visit, Visitor};
use quorate_core::crypto::Check;
use quorate_core::types::{ClientId, Epoch, ReplicaId};
use quorate_message::{
    AdminVerdict, AdminVote, Author, ChangeProposal, EpochProof, PeerMessage, Signed, ToClient,
};

/// Finds a signature that is invalid in an epoch, or whose signer lacks the role.
struct SignatureCheck<'a> {
    checker: &'a Checker,
    epoch: Epoch,
    verdict: Result<(), String>,
}

impl Visitor for SignatureCheck<'_> {
    fn signed<T: Statement>(&mut self, signed: &mut Signed<T>, _: bool) -> bool {
        let checker = self.checker;
        let epoch = self.epoch;
        let author = signed.body.author();
        let (listed, signed_for) = match author {
            Author::Replica(by) => (checker.voting_key(epoch, by), checker.epochs.known[&epoch].id),
            Author::Client(_) => (None, checker.cluster.id),
        };
        let has_role = match signed.body.role() {
            Role::Any => true,
            Role::Primary(view) => author == Author::Replica(checker.primary(epoch, view.0)),
            Role::Backup(view) => author != Author::Replica(checker.primary(epoch, view.0)),
        };
        if !has_role || !checker.is_signed(signed.body.named_key().or(listed), signed_for, signed) {
            let kind = T::TAG.escape_ascii().to_string();
            self.verdict = Err(format!("{author:?} did not or may not sign the '{kind}'"));
        }
        false
    }

    fn admin(&mut self, proposal: &ChangeProposal, vote: &mut AdminVote) -> bool {
        let tag = if vote.verdict == AdminVerdict::Approve {
            b"quorate1 approve"
        } else {
            b"quorate1 withdrw"
        };
        let statement = [&tag[..], &self.checker.cluster.id.0.0, &proposal.digest().0].concat();
        let key = proposal.admins.keys.get(usize::from(vote.admin));
        let check = key.map(|key| Check { key: *key, statement, signature: vote.signature });
        if !check.is_some_and(|check| self.checker.scheme.verify(&check)) {
            self.verdict = Err(format!("{key:?} did not sign proposal {}", proposal.id));
        }
        false
    }
}

impl Checker {
    /// Verifies all signatures in a message. Passes those of epochs that only faulty replicas have
    /// begun.
    pub(super) fn verify_signatures(
        &self,
        epoch: Epoch,
        message: &(impl Visit + Clone),
    ) -> Result<(), String> {
        let mut check = SignatureCheck { checker: self, epoch, verdict: Ok(()) };
        if self.epochs.known.contains_key(&epoch) {
            message.clone().visit(&mut check);
        }
        check.verdict
    }

    /// Verifies the epoch proofs that follow an epoch, in order (EP-8).
    fn verify_epoch_proofs(&self, after: Epoch, epoch_proofs: &[EpochProof]) -> Result<(), String> {
        let new = epoch_proofs
            .iter()
            .skip_while(|epoch_proof| epoch_proof.certificate.seq().0 <= self.start_of(after));
        let epochs =
            (after.0..).map(Epoch).take_while(|epoch| self.epochs.known.contains_key(epoch));
        epochs.zip(new).try_for_each(|(epoch, epoch_proof)| {
            let claim = ledger::checkpoint_claim(epoch, &epoch_proof.certificate);
            self.validate_claim(&claim, self.quorum(epoch))?;
            self.verify_signatures(epoch, epoch_proof)
        })
    }

    /// Checks a message that passed a replica's verifier. Its batch is checked once it is accepted.
    pub fn check_verified(&mut self, id: ReplicaId, epoch: Epoch, message: &PeerMessage) {
        let verdict = match message {
            PeerMessage::Propose(proposal, _) => self.verify_signatures(epoch, proposal),
            PeerMessage::Decided(certificate, _) => self.verify_signatures(epoch, certificate),
            PeerMessage::Batch(_) => Ok(()),
            PeerMessage::EpochProofs(epoch_proofs) => self.verify_epoch_proofs(epoch, epoch_proofs),
            // Only the outer signatures count: the bodies of a faulty replica may break any rule.
            PeerMessage::Evidence(evidence) => {
                let is_valid =
                    !self.epochs.known.contains_key(&epoch) || self.proves_fault(epoch, evidence);
                if is_valid { Ok(()) } else { Err("it proves no fault".to_string()) }
            }
            message => self.verify_signatures(epoch, message),
        };
        let verdict = verdict.map_err(|why| format!("{id:?} verified {message:?}, but {why}"));
        self.require(Invariant::Certificates, verdict);
    }

    /// Checks a message that a client did not reject. `known` was its latest epoch before.
    pub fn check_accepted(&mut self, client: ClientId, known: Epoch, message: &ToClient) {
        let verdict = match message {
            ToClient::EpochProofs(epoch_proofs) => self.verify_epoch_proofs(known, epoch_proofs),
            ToClient::Receipt(epoch, _) | ToClient::Confirmed(epoch, _) => {
                self.verify_signatures(*epoch, message)
            }
            ToClient::Reply(_)
            | ToClient::Tentative(..)
            | ToClient::ReadAnswer { .. }
            | ToClient::NotReady(_)
            | ToClient::Ledger(..)
            | ToClient::Marker(..)
            | ToClient::Page(_)
            | ToClient::Refused(..)
            | ToClient::Session { .. } => Ok(()),
        };
        let verdict = verdict.map_err(|why| format!("{client:?} accepted {message:?}, but {why}"));
        self.require(Invariant::Clients, verdict);
    }
}
