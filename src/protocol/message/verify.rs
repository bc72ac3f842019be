//! The verifier: turns received messages into verified ones.
//!
//! It needs only the genesis and the voting keys of one epoch, so it can run on any thread. Rules
//! that need state are checked by the replica. The rules of PBFT's own messages are in
//! [`quorate_pbft`], and this file adds those of all others.

use super::batch::{Batch, BatchItem, NULL};
use super::bodies::{
    Author, Body, Confirmation, MAX_REPORTED_TIMERS, NextKey, ReceiptBody, Request, TimerReport,
};
use super::command::{Command, MAX_COMMAND_BYTES};
use super::drop_reason::DropReason;
use super::envelope::{
    ClientMessage, Fetch, PeerMessage, StatusMessage, VerifiedClientMessage, VerifiedPeerMessage,
};
use super::epoch::{ActiveEpoch, EpochProof, VerifiedEpochProof};
use super::genesis::VerifiedGenesis;
use super::transport::MAX_OFFERED;
use super::verified_batch::{BatchVerdict, Proposed, UnverifiedBatch, VerifiedBatch};
use quorate_core::crypto::{Check, Scheme};
use quorate_core::types::{Epoch, MAX_REPLICA_IDS, RequestNumber, View};
use quorate_core::{Frozen, wire};
use quorate_pbft::{
    Checkable, CommitCertificate, PrePrepare, Signed, Verified, require_number, require_place,
    require_view, verify_signatures,
};
use quorate_state::stream::MAX_PREVIOUS_RANGES;
use std::sync::Arc;

/// Maximum epoch proofs in a message.
pub const MAX_EPOCH_PROOFS: Frozen<usize> = 16;

/// Verifies the messages of one epoch.
#[derive(Clone)]
pub struct Verifier<S> {
    epoch: Arc<ActiveEpoch>,
    scheme: S,
}

type Verdict = Result<(), DropReason>;

impl<S: Scheme> Verifier<S> {
    /// Creates a verifier for epoch 0 of this cluster.
    pub fn new(genesis: Arc<VerifiedGenesis>, scheme: S) -> Verifier<S> {
        Verifier::for_epoch(ActiveEpoch::first(genesis), scheme)
    }

    /// Creates a verifier for an epoch.
    pub fn for_epoch(epoch: Arc<ActiveEpoch>, scheme: S) -> Verifier<S> {
        Verifier { epoch, scheme }
    }

    /// The epoch, with the members and parameters of the cluster.
    pub fn epoch(&self) -> &Arc<ActiveEpoch> {
        &self.epoch
    }

    /// The signature scheme.
    pub fn scheme(&self) -> &S {
        &self.scheme
    }

    /// The same verifier with another signature scheme.
    pub(super) fn with_scheme<T: Scheme>(&self, scheme: T) -> Verifier<T> {
        Verifier { epoch: Arc::clone(&self.epoch), scheme }
    }

    /// Whether all signatures are valid.
    pub(super) fn are_valid(&self, checks: &[Check]) -> bool {
        self.scheme.verify_all(checks)
    }

    /// Decodes and verifies a replica's message. Returns the epoch that it names, too.
    pub fn peer_frame(&self, frame: &[u8]) -> Result<(Epoch, VerifiedPeerMessage), DropReason> {
        let (epoch, message) = PeerMessage::split_frame(frame).ok_or(DropReason::Malformed)?;

        if epoch != self.epoch.number() {
            if PeerMessage::is_epoch_proofs(message) {
                return Ok((self.epoch.number(), self.overtaken_epoch_proofs(epoch, message)?));
            }

            // We have no voting keys for another epoch, and its message format may differ, so we do
            // not decode the content. The replica only learns that the sender is in another epoch,
            // and can send it epoch proofs if it is behind.
            return Ok((epoch, VerifiedPeerMessage::OtherEpoch));
        }
        let message = PeerMessage::decode_in(&self.epoch, message)?;
        Ok((epoch, self.peer(message)?))
    }

    /// Handles a list of epoch proofs that starts in an epoch that we have already left, by
    /// verifying only the proofs that lead beyond our current epoch (EP-8). If we dropped such
    /// lists, a faulty peer could slow down our catching up. It would advance us by a single epoch
    /// just before the complete lists of correct peers arrive, and we would then drop those lists
    /// as outdated.
    ///
    /// If no proof is new, the message is rejected here. Otherwise the replica would answer with
    /// its own proofs, and two replicas could send their proofs back and forth for ever.
    fn overtaken_epoch_proofs(
        &self,
        epoch: Epoch,
        message: &[u8],
    ) -> Result<VerifiedPeerMessage, DropReason> {
        ensure(epoch < self.epoch.number(), DropReason::OtherEpoch)?;
        let Ok(PeerMessage::EpochProofs(mut proofs)) = wire::decode(message, wire::MAX_BYTES)
        else {
            return Err(DropReason::OtherEpoch);
        };
        proofs.0.retain(|proof| proof.certificate.seq() > self.epoch.start());
        ensure(!proofs.is_empty(), DropReason::OtherEpoch)?;
        self.peer(PeerMessage::EpochProofs(proofs))
    }

    /// Decodes and verifies a client's message.
    pub fn client_bytes(&self, bytes: &[u8]) -> Result<VerifiedClientMessage, DropReason> {
        self.client(wire::decode(bytes, wire::MAX_BYTES).map_err(|_| DropReason::Malformed)?)
    }

    /// Verifies a replica's message.
    pub fn peer(&self, message: PeerMessage) -> Result<VerifiedPeerMessage, DropReason> {
        Ok(match message {
            PeerMessage::Relay(request) => VerifiedPeerMessage::Relay(self.verify(request)?),
            PeerMessage::NextKey(next) => VerifiedPeerMessage::NextKey(self.verify(next)?),
            PeerMessage::TimerReport(report) => {
                VerifiedPeerMessage::TimerReport(self.verify(report)?)
            }
            PeerMessage::Propose(proposal, batch) => self.proposal(proposal, batch)?,
            PeerMessage::Prepare(vote) => VerifiedPeerMessage::Prepare(self.verify(vote)?),
            PeerMessage::Commit(vote) => VerifiedPeerMessage::Commit(self.verify(vote)?),
            PeerMessage::Checkpoint(vote) => VerifiedPeerMessage::Checkpoint(self.verify(vote)?),
            PeerMessage::ViewChange(view_change) => {
                VerifiedPeerMessage::ViewChange(self.verify(view_change)?)
            }
            PeerMessage::Complaint(view) => {
                require_view(view)?;
                VerifiedPeerMessage::Complaint(view)
            }
            PeerMessage::Marker(marker) => VerifiedPeerMessage::Marker(marker),
            PeerMessage::Offer(offer) => {
                ensure(offer.items.len() <= MAX_OFFERED, DropReason::TooLarge)?;
                VerifiedPeerMessage::Offer(offer)
            }
            PeerMessage::NewView(new_view) => VerifiedPeerMessage::NewView(self.verify(new_view)?),
            PeerMessage::Stable(certificate) => {
                VerifiedPeerMessage::Stable(self.verify(certificate)?)
            }
            PeerMessage::Status(status) => VerifiedPeerMessage::Status(self.status(status)?),
            PeerMessage::Fetch(fetch) => VerifiedPeerMessage::Fetch(self.fetch(fetch)?),
            // The batch needs no check here, because the replica keeps it only if a proposal or
            // certificate names its digest.
            PeerMessage::Batch(batch) => VerifiedPeerMessage::Batch(batch),
            PeerMessage::Decided(certificate, batch) => self.decided(certificate, batch)?,
            PeerMessage::Part(seq, path, part) => {
                require_number(seq)?;
                VerifiedPeerMessage::Part(seq, path, part)
            }
            PeerMessage::NoState(seq) => {
                require_number(seq)?;
                VerifiedPeerMessage::NoState(seq)
            }
            PeerMessage::StartQuery(nonce) => VerifiedPeerMessage::StartQuery(nonce),
            PeerMessage::StartAnswer(answer) => {
                let answer = answer.verify(self.epoch.context(), &self.scheme)?;
                VerifiedPeerMessage::StartAnswer(Box::new(answer))
            }
            PeerMessage::Evidence(evidence) => {
                VerifiedPeerMessage::Evidence(self.verify(evidence)?)
            }
            PeerMessage::EpochProofs(epoch_proofs) => {
                VerifiedPeerMessage::EpochProofs(self.epoch_proofs(epoch_proofs.0)?)
            }
        })
    }

    /// Verifies a client's message. The replica checks that the sender is the author.
    pub fn client(&self, message: ClientMessage) -> Result<VerifiedClientMessage, DropReason> {
        let limit = self.epoch.parameters.bundle_bytes;
        let require_size =
            |operation: &[u8]| ensure(operation.len() as u64 <= limit, DropReason::TooLarge);
        Ok(match message {
            ClientMessage::Request(request) => {
                VerifiedClientMessage::Request(self.verify(request)?)
            }
            ClientMessage::Read(number, operation) => {
                require_size(&operation)?;
                VerifiedClientMessage::Read(number, operation)
            }
            ClientMessage::Session(nonce) => VerifiedClientMessage::Session(nonce),
            ClientMessage::Receipt(session, number) => {
                VerifiedClientMessage::Receipt(session, number)
            }
            ClientMessage::EpochProofs(epoch) => VerifiedClientMessage::EpochProofs(epoch),
            ClientMessage::Marker(sent, session) => VerifiedClientMessage::Marker(sent, session),
            ClientMessage::Confirm(nonce) => VerifiedClientMessage::Confirm(nonce),
            ClientMessage::Ledger(nonce, query) => VerifiedClientMessage::Ledger(nonce, query),
            ClientMessage::Credit(grant) => {
                ensure(grant.topic.previous.len() <= MAX_PREVIOUS_RANGES, DropReason::TooLarge)?;
                VerifiedClientMessage::Credit(grant)
            }
            ClientMessage::CancelWatch(watch) => VerifiedClientMessage::CancelWatch(watch),
        })
    }

    /// Verifies a signed body, a certificate or evidence, including all that is inside it.
    pub fn verify<T: Checkable<Error: Into<DropReason>>>(
        &self,
        value: T,
    ) -> Result<Verified<T>, DropReason>
    where
        ActiveEpoch: AsRef<T::Context>,
    {
        Verified::check(value, (*self.epoch).as_ref(), &self.scheme).map_err(Into::into)
    }

    /// Verifies the epoch proofs in a message, which follow this epoch.
    fn epoch_proofs(
        &self,
        epoch_proofs: Vec<EpochProof>,
    ) -> Result<Vec<VerifiedEpochProof>, DropReason> {
        ensure(
            !epoch_proofs.is_empty() && epoch_proofs.len() <= MAX_EPOCH_PROOFS,
            DropReason::TooLarge,
        )?;
        self.chain(epoch_proofs)
    }

    /// Verifies any number of epoch proofs that follow this epoch, in order (EP-8).
    pub fn chain(
        &self,
        epoch_proofs: Vec<EpochProof>,
    ) -> Result<Vec<VerifiedEpochProof>, DropReason> {
        let mut epoch = Arc::clone(&self.epoch);
        let mut checked = Vec::new();
        for epoch_proof in epoch_proofs {
            let verifier = Verifier { epoch, scheme: &self.scheme };
            let next = verifier.epoch_proof(epoch_proof)?;
            epoch = Arc::clone(&next.epoch);
            checked.push(next);
        }
        Ok(checked)
    }

    /// Verifies the proof of the next epoch.
    fn epoch_proof(&self, epoch_proof: EpochProof) -> Result<VerifiedEpochProof, DropReason> {
        let certificate = self.verify(epoch_proof.certificate.clone())?;
        let record = epoch_proof.proved_record().ok_or(DropReason::BadEpochProof)?;
        let next = self.epoch.followed_by(&record).ok_or(DropReason::BadEpochProof)?;
        // The certificate must be for the checkpoint at which the new epoch begins. The Merkle
        // proof alone does not show that, because every later checkpoint of the new epoch contains
        // the same configuration.
        ensure(next.start() == certificate.seq(), DropReason::BadEpochProof)?;

        // The members of an old epoch may have kept their voting keys, and could sign a different
        // final checkpoint for it. If our cluster file already proves how the epoch ended, we
        // accept no other ending (EP-9).
        let known = self.epoch.genesis().proof_after(self.epoch.number());
        let is_same = known.is_none_or(|known| known.has_checkpoint(&certificate));
        ensure(is_same, DropReason::ContradictsClusterFile)?;
        Ok(VerifiedEpochProof { epoch_proof: Arc::new(epoch_proof), certificate, epoch: next })
    }

    fn proposal(
        &self,
        proposal: Signed<PrePrepare>,
        batch: Option<Batch>,
    ) -> Result<VerifiedPeerMessage, DropReason> {
        // The signature covers only the digest, so anybody who forwards the proposal could attach
        // another batch.
        require_body(proposal.body.digest, batch.as_ref())?;
        let proposal = self.verify(proposal)?;
        let proposed = batch.map_or(Proposed::Null, |batch| self.proposed(batch));
        Ok(VerifiedPeerMessage::Propose(proposal, proposed))
    }

    fn decided(
        &self,
        certificate: CommitCertificate,
        batch: Option<Batch>,
    ) -> Result<VerifiedPeerMessage, DropReason> {
        if batch.is_some() {
            require_body(certificate.digest(), batch.as_ref())?;
        }
        Ok(VerifiedPeerMessage::Decided(self.verify(certificate)?, batch))
    }

    /// Checks the limits of a batch. The clients' signatures are left for later, because verifying
    /// them is expensive.
    pub fn proposed(&self, batch: Batch) -> Proposed {
        let parameters = &self.epoch.parameters;
        if batch.items().len() as u64 > parameters.batch_items
            || batch.size() as u64 > parameters.batch_bytes
        {
            return Proposed::Invalid(batch, DropReason::TooLarge);
        }
        if batch.repeats_an_item() {
            return Proposed::Invalid(batch, DropReason::RepeatedItem);
        }
        Proposed::Unverified(UnverifiedBatch::within_limits(batch))
    }

    /// Verifies all clients' signatures in a batch.
    pub fn check(&self, batch: UnverifiedBatch) -> BatchVerdict {
        let digest = batch.digest();
        let verdict = self.check_items(batch.items()).map(|()| VerifiedBatch::checked(batch));
        BatchVerdict { epoch: self.epoch.number(), digest, verdict }
    }

    pub(super) fn check_items(&self, items: &[BatchItem]) -> Verdict {
        let mut signatures = Vec::new();
        let collected = items.iter().try_for_each(|item| match item {
            BatchItem::Request(request) => request.check(&self.epoch, &mut signatures),
            BatchItem::NextKey(next) => next.check(&self.epoch, &mut signatures),
            BatchItem::TimerReport(report) => report.check(&self.epoch, &mut signatures),
        });
        match collected.and_then(|()| Ok(verify_signatures(signatures, &self.scheme)?)) {
            // `BadSignature` would blame the peer that sent us the batch, which may be a correct
            // replica that only passed it on. A forged request is the fault of the primary, so it
            // gets its own reason.
            Err(DropReason::BadSignature) => Err(DropReason::ForgedRequest),
            verdict => verdict,
        }
    }

    /// Checks the bounds of a status message. A status is an unsigned hint, so we only ensure that
    /// it cannot make the receiver allocate much memory or overflow a number.
    fn status(&self, status: StatusMessage) -> Result<StatusMessage, DropReason> {
        let slots = status.slots.len() as u64;
        if slots > self.epoch.parameters.window
            || status.view_changes.len() > self.epoch.committee().size()
            || status.markers.len() > usize::from(MAX_REPLICA_IDS)
        {
            return Err(DropReason::TooLarge);
        }
        require_view(status.view)?;
        require_number(status.stable)?;
        require_number(status.executed.plus(slots))?;
        Ok(status)
    }

    fn fetch(&self, fetch: Fetch) -> Result<Fetch, DropReason> {
        match fetch {
            Fetch::NewView(view) => require_view(view)?,
            Fetch::Decided(seq) | Fetch::Part(seq, ..) | Fetch::Stable(seq) => require_number(seq)?,
            Fetch::Proposal(view, seq) => {
                require_view(view)?;
                require_number(seq)?;
            }
            Fetch::Offered(_, ref items) => {
                ensure(items.len() <= MAX_OFFERED, DropReason::TooLarge)?
            }
            Fetch::Batch(_) => {}
        }
        Ok(fetch)
    }
}

fn ensure(holds: bool, reject: DropReason) -> Verdict {
    if holds { Ok(()) } else { Err(reject) }
}

/// Requires the batch to match the digest. The batch may be absent only if the digest is that of
/// the null batch.
fn require_body(digest: quorate_core::types::Digest, batch: Option<&Batch>) -> Verdict {
    let matches = match batch {
        Some(batch) => batch.digest() == digest,
        None => digest == NULL,
    };
    ensure(matches, DropReason::WrongDigest)
}

/// The rules of a body that need no state.
pub(super) trait Rules: Body {
    /// Checks the body, and collects the signatures in it.
    fn rules(&self, epoch: &ActiveEpoch, signatures: &mut Vec<Check>) -> Verdict;
}

/// Checks the rules of a body, and collects its signature with the key that must have made it.
pub(super) fn check_body(
    signed: &Signed<impl Rules>,
    epoch: &ActiveEpoch,
    signatures: &mut Vec<Check>,
) -> Verdict {
    let body = &signed.body;
    body.rules(epoch, signatures)?;

    // A replica's signature counts in one epoch only. A client's request must survive the change of
    // the epoch, so its signature covers the cluster's id instead of the epoch's.
    let (listed_key, domain) = match body.author() {
        Author::Replica(id) => (epoch.voting_key(id), epoch.id()),
        Author::Client(_) => (None, epoch.cluster().domain()),
    };
    let key = body.named_key().or(listed_key).ok_or(DropReason::UnknownAuthor)?;
    signatures.push(Check { key, statement: body.statement(domain), signature: signed.signature });
    Ok(())
}

impl Rules for Request {
    fn rules(&self, epoch: &ActiveEpoch, signatures: &mut Vec<Check>) -> Verdict {
        let parameters = &epoch.parameters;
        let bytes: u64 = self.operations.iter().map(|operation| operation.len() as u64).sum();
        if self.operations.len() as u64 > parameters.bundle_operations
            || bytes > parameters.bundle_bytes
        {
            return Err(DropReason::TooLarge);
        }
        // Replicas store each result until the client acknowledges it. To bound that storage, a
        // request may run at most `client_window` operations ahead of the acknowledged number
        // (CL-4).
        let end = self.acknowledged.0.saturating_add(parameters.client_window);
        let is_in_window = self.last().is_some_and(|last| last.0 <= end);
        ensure(self.acknowledged < self.first && is_in_window, DropReason::OutOfRange)?;
        // A command carries the signatures of administrators. They are checked here, in parallel
        // and before ordering, so that execution can rely on them. To bound that work, a request
        // may contain only one command, of a limited size (GV-1).
        let mut commands = self.operations.iter().filter(|operation| Command::is_one(operation));
        let Some(command) = commands.next() else { return Ok(()) };
        ensure(
            commands.next().is_none() && command.len() <= MAX_COMMAND_BYTES,
            DropReason::TooLarge,
        )?;
        let command =
            Command::from_operation(command).and_then(Result::ok).ok_or(DropReason::Malformed)?;
        signatures.extend(command.checks(&epoch.cluster())?);
        Ok(())
    }
}

impl Rules for NextKey {
    fn rules(&self, _: &ActiveEpoch, _: &mut Vec<Check>) -> Verdict {
        ensure(self.key.listed().is_ok(), DropReason::WrongNextKey)
    }
}

impl Rules for TimerReport {
    fn rules(&self, _: &ActiveEpoch, _: &mut Vec<Check>) -> Verdict {
        let is_empty = self.ended.is_empty() && self.future_time.is_none();
        ensure(!is_empty && self.ended.len() <= MAX_REPORTED_TIMERS, DropReason::WrongTimer)
    }
}

impl Rules for Confirmation {
    fn rules(&self, _: &ActiveEpoch, _: &mut Vec<Check>) -> Verdict {
        Ok(())
    }
}

impl Rules for ReceiptBody {
    fn rules(&self, epoch: &ActiveEpoch, _: &mut Vec<Check>) -> Verdict {
        epoch.context().require_in_epoch(self.seq)?;
        require_place(View::FIRST, self.seq)?;
        if self.number == RequestNumber(0) {
            return Err(DropReason::OutOfRange);
        }
        Ok(())
    }
}
