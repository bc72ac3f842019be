//! The verifier: turns received messages into verified ones.
//!
//! It needs only the genesis and the voting keys of one epoch, so it can run on any thread. Rules
//! that need state are checked by the replica. The verifier collects all signatures of a message,
//! including those in certificates, removes duplicates, and verifies them together.

use super::batch::{Batch, BatchItem, NULL};
use super::bodies::{
    Author, Body, Confirmation, MAX_REPORTED_TIMERS, NewView, NextKey, PrePrepare, Prepare,
    ReceiptBody, Request, Signed, TimerReport, ViewChange,
};
use super::certificate::{Certificate, Claim, CommitCertificate, Endorsement, PreparedCertificate};
use super::command::{Command, MAX_COMMAND_BYTES};
use super::envelope::{
    ClientMessage, Fetch, PeerMessage, StartAnswer, StatusMessage, VerifiedClientMessage,
    VerifiedPeerMessage, VerifiedStartAnswer,
};
use super::epoch::{ActiveEpoch, EpochProof, VerifiedEpochProof};
use super::genesis::VerifiedGenesis;
use super::new_view;
use super::reject::Reject;
use super::transport::MAX_OFFERED;
use super::verified::Verified;
use super::verified_batch::{BatchVerdict, Proposed, UnverifiedBatch, VerifiedBatch};
use super::vote::Evidence;
use quorate_core::crypto::{self, Check, PublicKey, Scheme};
use quorate_core::types::{Committee, Epoch, MAX_REPLICA_IDS, ReplicaId, RequestNumber, Seq, View};
use quorate_core::wire;
use quorate_state::stream::MAX_PREVIOUS_RANGES;
use std::sync::Arc;

/// The maximum number of signed votes in the answer to a starting replica's query: one of each
/// kind.
const MAX_SIGNATURES: usize = 6;

/// Maximum epoch proofs in a message.
pub const MAX_EPOCH_PROOFS: usize = 16;

/// Verifies the messages of one epoch.
#[derive(Clone)]
pub struct Verifier<S> {
    epoch: Arc<ActiveEpoch>,
    scheme: S,
}

type Verdict = Result<(), Reject>;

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
    pub fn peer_frame(&self, frame: &[u8]) -> Result<(Epoch, VerifiedPeerMessage), Reject> {
        let (epoch, message) = PeerMessage::split_frame(frame).ok_or(Reject::Malformed)?;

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
    ) -> Result<VerifiedPeerMessage, Reject> {
        ensure(epoch < self.epoch.number(), Reject::OtherEpoch)?;
        let Ok(PeerMessage::EpochProofs(mut proofs)) = wire::decode(message, wire::MAX_BYTES)
        else {
            return Err(Reject::OtherEpoch);
        };
        proofs.0.retain(|proof| proof.certificate.seq() > self.epoch.start());
        ensure(!proofs.is_empty(), Reject::OtherEpoch)?;
        self.peer(PeerMessage::EpochProofs(proofs))
    }

    /// Decodes and verifies a client's message.
    pub fn client_bytes(&self, bytes: &[u8]) -> Result<VerifiedClientMessage, Reject> {
        self.client(wire::decode(bytes, wire::MAX_BYTES).map_err(|_| Reject::Malformed)?)
    }

    /// Verifies a replica's message.
    pub fn peer(&self, message: PeerMessage) -> Result<VerifiedPeerMessage, Reject> {
        Ok(match message {
            PeerMessage::Relay(request) => VerifiedPeerMessage::Relay(self.request(request)?),
            PeerMessage::NextKey(next) => VerifiedPeerMessage::NextKey(self.signed(next)?),
            PeerMessage::TimerReport(report) => {
                VerifiedPeerMessage::TimerReport(self.signed(report)?)
            }
            PeerMessage::Propose(proposal, batch) => self.proposal(proposal, batch)?,
            PeerMessage::Prepare(vote) => VerifiedPeerMessage::Prepare(self.signed(vote)?),
            PeerMessage::Commit(vote) => VerifiedPeerMessage::Commit(self.signed(vote)?),
            PeerMessage::Checkpoint(vote) => VerifiedPeerMessage::Checkpoint(self.signed(vote)?),
            PeerMessage::ViewChange(view_change) => {
                VerifiedPeerMessage::ViewChange(self.signed(view_change)?)
            }
            PeerMessage::Complaint(view) => {
                require_view(view)?;
                VerifiedPeerMessage::Complaint(view)
            }
            PeerMessage::Marker(marker) => VerifiedPeerMessage::Marker(marker),
            PeerMessage::Offer(offer) => {
                ensure(offer.items.len() <= MAX_OFFERED, Reject::TooLarge)?;
                VerifiedPeerMessage::Offer(offer)
            }
            PeerMessage::NewView(new_view) => VerifiedPeerMessage::NewView(self.signed(new_view)?),
            PeerMessage::Stable(certificate) => {
                VerifiedPeerMessage::Stable(self.certificate(certificate)?)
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
            PeerMessage::StartAnswer(answer) => self.start_answer(*answer)?,
            PeerMessage::Evidence(evidence) => {
                VerifiedPeerMessage::Evidence(self.evidence(evidence)?)
            }
            PeerMessage::EpochProofs(epoch_proofs) => {
                VerifiedPeerMessage::EpochProofs(self.epoch_proofs(epoch_proofs.0)?)
            }
        })
    }

    /// Verifies a client's message. The replica checks that the sender is the author.
    pub fn client(&self, message: ClientMessage) -> Result<VerifiedClientMessage, Reject> {
        let limit = self.epoch.parameters.bundle_bytes;
        let require_size =
            |operation: &[u8]| ensure(operation.len() as u64 <= limit, Reject::TooLarge);
        Ok(match message {
            ClientMessage::Request(request) => {
                VerifiedClientMessage::Request(self.request(request)?)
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
            ClientMessage::Grant(grant) => {
                ensure(grant.topic.previous.len() <= MAX_PREVIOUS_RANGES, Reject::TooLarge)?;
                VerifiedClientMessage::Grant(grant)
            }
            ClientMessage::CancelWatch(watch) => VerifiedClientMessage::CancelWatch(watch),
        })
    }

    /// Verifies a signed body, including the certificates in it.
    pub fn signed<T: Body + Rules>(
        &self,
        signed: Signed<T>,
    ) -> Result<Verified<Signed<T>>, Reject> {
        let mut checks = SignatureChecks::new(self.context());
        checks.signed(&signed)?;
        self.verify_signatures(checks)?;
        Ok(Verified::new(signed))
    }

    /// Verifies a client's request.
    pub fn request(&self, request: Signed<Request>) -> Result<Verified<Signed<Request>>, Reject> {
        self.signed(request)
    }

    /// Verifies a certificate.
    pub fn certificate<T: CertificateRules>(&self, certificate: T) -> Result<Verified<T>, Reject> {
        let mut checks = SignatureChecks::new(self.context());
        certificate.collect(&mut checks)?;
        self.verify_signatures(checks)?;
        Ok(Verified::new(certificate))
    }

    /// Verifies the epoch proofs in a message, which follow this epoch.
    fn epoch_proofs(
        &self,
        epoch_proofs: Vec<EpochProof>,
    ) -> Result<Vec<VerifiedEpochProof>, Reject> {
        ensure(
            !epoch_proofs.is_empty() && epoch_proofs.len() <= MAX_EPOCH_PROOFS,
            Reject::TooLarge,
        )?;
        self.chain(epoch_proofs)
    }

    /// Verifies any number of epoch proofs that follow this epoch, in order (EP-8).
    pub fn chain(&self, epoch_proofs: Vec<EpochProof>) -> Result<Vec<VerifiedEpochProof>, Reject> {
        let mut epoch = Arc::clone(&self.epoch);
        let mut checked = Vec::new();
        for epoch_proof in epoch_proofs {
            let verifier = Verifier { epoch, scheme: &self.scheme };
            epoch = verifier.epoch_proof(&epoch_proof)?;
            checked.push(VerifiedEpochProof {
                epoch_proof: Arc::new(epoch_proof),
                epoch: Arc::clone(&epoch),
            });
        }
        Ok(checked)
    }

    /// Verifies the proof of the next epoch.
    fn epoch_proof(&self, epoch_proof: &EpochProof) -> Result<Arc<ActiveEpoch>, Reject> {
        let certificate = self.certificate(epoch_proof.certificate.clone())?;
        let record = epoch_proof.proved_record().ok_or(Reject::BadEpochProof)?;
        let next = self.epoch.followed_by(&record).ok_or(Reject::BadEpochProof)?;
        // The certificate must be for the checkpoint at which the new epoch begins. The Merkle
        // proof alone does not show that, because every later checkpoint of the new epoch contains
        // the same configuration.
        ensure(next.start() == certificate.seq(), Reject::BadEpochProof)?;

        // The members of an old epoch may have kept their voting keys, and could sign a different
        // final checkpoint for it. If our cluster file already proves how the epoch ended, we
        // accept no other ending (EP-9).
        let known = self.epoch.genesis().proof_after(self.epoch.number());
        let is_same = known.is_none_or(|known| known.has_checkpoint(&certificate));
        ensure(is_same, Reject::ContradictsClusterFile)?;
        Ok(next)
    }

    /// Verifies evidence.
    pub fn evidence(&self, evidence: Evidence) -> Result<Verified<Evidence>, Reject> {
        if !evidence.is_conflict() {
            return Err(Reject::NoConflict);
        }
        let mut checks = SignatureChecks::new(self.context());
        evidence.collect(&mut checks)?;
        self.verify_signatures(checks)?;
        Ok(Verified::new(evidence))
    }

    fn proposal(
        &self,
        proposal: Signed<PrePrepare>,
        batch: Option<Batch>,
    ) -> Result<VerifiedPeerMessage, Reject> {
        // The signature covers only the digest, so anybody who forwards the proposal could attach
        // another batch.
        require_body(proposal.body.digest, batch.as_ref())?;
        let proposal = self.signed(proposal)?;
        let proposed = batch.map_or(Proposed::Null, |batch| self.proposed(batch));
        Ok(VerifiedPeerMessage::Propose(proposal, proposed))
    }

    fn decided(
        &self,
        certificate: CommitCertificate,
        batch: Option<Batch>,
    ) -> Result<VerifiedPeerMessage, Reject> {
        if batch.is_some() {
            require_body(certificate.digest(), batch.as_ref())?;
        }
        Ok(VerifiedPeerMessage::Decided(self.certificate(certificate)?, batch))
    }

    /// Checks the limits of a batch. The clients' signatures are left for later, because verifying
    /// them is expensive.
    pub fn proposed(&self, batch: Batch) -> Proposed {
        let parameters = &self.epoch.parameters;
        if batch.items().len() as u64 > parameters.batch_items
            || batch.size() as u64 > parameters.batch_bytes
        {
            return Proposed::Invalid(batch, Reject::TooLarge);
        }
        if batch.repeats_an_item() {
            return Proposed::Invalid(batch, Reject::RepeatedItem);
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
        let mut checks = SignatureChecks::new(self.context());
        let collected = items.iter().try_for_each(|item| match item {
            BatchItem::Request(request) => checks.signed(request),
            BatchItem::NextKey(next) => checks.signed(next),
            BatchItem::TimerReport(report) => checks.signed(report),
        });
        match collected.and_then(|()| self.verify_signatures(checks)) {
            // `BadSignature` would blame the peer that sent us the batch, which may be a correct
            // replica that only passed it on. A forged request is the fault of the primary, so it
            // gets its own reason.
            Err(Reject::BadSignature) => Err(Reject::ForgedRequest),
            verdict => verdict,
        }
    }

    /// Checks the bounds of a status message. A status is an unsigned hint, so we only ensure that
    /// it cannot make the receiver allocate much memory or overflow a number.
    fn status(&self, status: StatusMessage) -> Result<StatusMessage, Reject> {
        let slots = status.slots.len() as u64;
        if slots > self.epoch.parameters.window
            || status.view_changes.len() > self.epoch.committee().size()
            || status.markers.len() > usize::from(MAX_REPLICA_IDS)
        {
            return Err(Reject::TooLarge);
        }
        require_view(status.view)?;
        require_number(status.stable)?;
        require_number(status.executed.plus(slots))?;
        Ok(status)
    }

    fn fetch(&self, fetch: Fetch) -> Result<Fetch, Reject> {
        match fetch {
            Fetch::NewView(view) => require_view(view)?,
            Fetch::Decided(seq) | Fetch::Part(seq, ..) | Fetch::Stable(seq) => require_number(seq)?,
            Fetch::Proposal(view, seq) => {
                require_view(view)?;
                require_number(seq)?;
            }
            Fetch::Offered(_, ref items) => ensure(items.len() <= MAX_OFFERED, Reject::TooLarge)?,
            Fetch::Batch(_) => {}
        }
        Ok(fetch)
    }

    fn start_answer(&self, answer: StartAnswer) -> Result<VerifiedPeerMessage, Reject> {
        if answer.held.len() > MAX_SIGNATURES {
            return Err(Reject::TooLarge);
        }
        require_view(answer.view)?;
        let mut checks = SignatureChecks::new(self.context());
        if let Some(certificate) = &answer.highest {
            certificate.collect(&mut checks)?;
        }
        if let Some(certificate) = &answer.stable {
            certificate.collect(&mut checks)?;
        }
        for held in &answer.held {
            held.collect(&mut checks)?;
        }
        self.verify_signatures(checks)?;
        Ok(VerifiedPeerMessage::StartAnswer(Box::new(VerifiedStartAnswer {
            nonce: answer.nonce,
            view: answer.view,
            highest: answer.highest.map(Verified::new),
            stable: answer.stable.map(Verified::new),
            held: answer.held.into_iter().map(Verified::new).collect(),
        })))
    }

    fn context(&self) -> Context<'_> {
        Context { epoch: &self.epoch, committee: self.epoch.committee() }
    }

    fn verify_signatures(&self, checks: SignatureChecks<'_>) -> Verdict {
        let mut distinct = checks.collected;
        distinct.sort_unstable();
        distinct.dedup();
        ensure(self.scheme.verify_all(&distinct), Reject::BadSignature)
    }
}

#[derive(Clone, Copy)]
struct Context<'a> {
    epoch: &'a ActiveEpoch,
    committee: Committee,
}

/// Collects the signatures of a message while its rules are checked.
pub struct SignatureChecks<'a> {
    context: Context<'a>,
    collected: Vec<Check>,
}

/// The rules of a body that need no state.
pub trait Rules {
    /// Checks the body, and collects the signatures in it.
    fn rules(&self, checks: &mut SignatureChecks<'_>) -> Verdict;

    /// Checks the rules that apply only when a quorum has signed the body. A single vote is not
    /// rejected for breaking them, because even a correct replica can do so, for example if its
    /// state has diverged.
    fn quorum_rules(&self, _: &ActiveEpoch) -> Verdict {
        Ok(())
    }
}

/// A certificate that can be verified on its own.
pub trait CertificateRules {
    /// Checks the members, and collects their signatures.
    fn collect(&self, checks: &mut SignatureChecks<'_>) -> Verdict;
}

impl<'a> SignatureChecks<'a> {
    fn new(context: Context<'a>) -> SignatureChecks<'a> {
        SignatureChecks { context, collected: Vec::new() }
    }

    /// Looks up the key that must have signed a body that does not name its own key.
    fn key(&self, author: Author) -> Result<PublicKey, Reject> {
        let key = match author {
            Author::Replica(id) => self.context.epoch.voting_key(id),
            // A client's request names its own signing key, so there is nothing to look up.
            Author::Client(_) => None,
        };
        key.ok_or(Reject::UnknownAuthor)
    }

    pub(super) fn signed<T: Body + Rules>(&mut self, signed: &Signed<T>) -> Verdict {
        signed.body.rules(self)?;
        self.signature(signed)
    }

    fn signature<T: Body>(&mut self, signed: &Signed<T>) -> Verdict {
        self.add(&signed.body, signed.signature)
    }

    pub(super) fn both_signatures<T: Body>(
        &mut self,
        first: &Signed<T>,
        second: &Signed<T>,
    ) -> Verdict {
        self.signature(first)?;
        self.signature(second)
    }

    fn add<T: Body>(&mut self, body: &T, signature: crypto::Signature) -> Verdict {
        let key = body.named_key().map_or_else(|| self.key(body.author()), Ok)?;
        let epoch = self.context.epoch;

        // A replica's signature counts in one epoch only. A client's request must survive the
        // change of the epoch, so its signature covers the cluster's id instead of the epoch's.
        let signed_for = match body.author() {
            Author::Replica(_) => epoch.id(),
            Author::Client(_) => epoch.cluster().domain(),
        };
        let statement = body.statement(signed_for);
        self.collected.push(Check { key, statement, signature });
        Ok(())
    }

    /// Requires exactly `needed` members in strictly ascending order.
    ///
    /// The order rules out that one replica counts twice. The exact count bounds the signatures
    /// that a certificate can make us check.
    fn members(&self, members: &[Endorsement], needed: usize) -> Verdict {
        let ordered = members.windows(2).all(|pair| pair[0].by < pair[1].by);
        ensure(members.len() == needed && ordered, Reject::BadCertificate)
    }

    fn require_primary(&self, by: ReplicaId, view: View) -> Verdict {
        ensure(self.context.committee.primary(view) == by, Reject::WrongRole)
    }

    /// Rejects a sequence number beyond the end of this epoch, if our cluster file proves where the
    /// epoch ended. Removed replicas may have kept their voting keys, and could otherwise extend
    /// the history of an epoch that has ended (EP-9).
    fn require_in_epoch(&self, seq: Seq) -> Verdict {
        let end = self.context.epoch.proven_end();
        ensure(end.is_none_or(|end| seq <= end), Reject::ContradictsClusterFile)
    }

    fn window(&self) -> u64 {
        self.context.epoch.parameters.window
    }
}

fn ensure(holds: bool, reject: Reject) -> Verdict {
    if holds { Ok(()) } else { Err(reject) }
}

/// Requires the batch to match the digest. The batch may be absent only if the digest is that of
/// the null batch.
fn require_body(digest: quorate_core::types::Digest, batch: Option<&Batch>) -> Verdict {
    let matches = match batch {
        Some(batch) => batch.digest() == digest,
        None => digest == NULL,
    };
    ensure(matches, Reject::WrongDigest)
}

fn require_view(view: View) -> Verdict {
    ensure(view.is_plausible(), Reject::OutOfRange)
}

/// Refuses numbers so high that later arithmetic could overflow.
fn require_number(seq: Seq) -> Verdict {
    ensure(seq.0 < u64::MAX / 2, Reject::OutOfRange)
}

fn require_place(view: View, seq: Seq) -> Verdict {
    // Sequence number 0 stands for the state before the first batch, so nobody can vote on it.
    if seq == Seq::GENESIS {
        return Err(Reject::OutOfRange);
    }
    require_view(view)?;
    require_number(seq)
}

impl Rules for Request {
    fn rules(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        let parameters = &checks.context.epoch.parameters;
        let bytes: u64 = self.operations.iter().map(|operation| operation.len() as u64).sum();
        if self.operations.len() as u64 > parameters.bundle_operations
            || bytes > parameters.bundle_bytes
        {
            return Err(Reject::TooLarge);
        }
        // Replicas store each result until the client acknowledges it. To bound that storage, a
        // request may run at most `client_window` operations ahead of the acknowledged number
        // (CL-4).
        let end = self.acknowledged.0.saturating_add(parameters.client_window);
        let is_in_window = self.last().is_some_and(|last| last.0 <= end);
        ensure(self.acknowledged < self.first && is_in_window, Reject::OutOfRange)?;
        // A command carries the signatures of administrators. They are checked here, in parallel
        // and before ordering, so that execution can rely on them. To bound that work, a request
        // may contain only one command, of a limited size (GV-1).
        let mut commands = self.operations.iter().filter(|operation| Command::is_one(operation));
        let Some(command) = commands.next() else { return Ok(()) };
        ensure(commands.next().is_none() && command.len() <= MAX_COMMAND_BYTES, Reject::TooLarge)?;
        let command =
            Command::from_operation(command).and_then(Result::ok).ok_or(Reject::Malformed)?;
        checks.collected.extend(command.checks(&checks.context.epoch.cluster())?);
        Ok(())
    }
}

impl Rules for NextKey {
    fn rules(&self, _: &mut SignatureChecks<'_>) -> Verdict {
        ensure(self.key.listed().is_ok(), Reject::WrongNextKey)
    }
}

impl Rules for TimerReport {
    fn rules(&self, _: &mut SignatureChecks<'_>) -> Verdict {
        let is_empty = self.ended.is_empty() && self.future_time.is_none();
        ensure(!is_empty && self.ended.len() <= MAX_REPORTED_TIMERS, Reject::WrongTimer)
    }
}

impl Rules for PrePrepare {
    fn rules(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        require_place(self.view, self.seq)?;
        checks.require_primary(self.by, self.view)
    }
}

impl Rules for Prepare {
    fn rules(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        checks.require_in_epoch(self.seq)?;
        require_place(self.view, self.seq)?;
        // The pre-prepare is already the primary's vote. If it could also send a prepare, the
        // primary would count twice towards the quorum.
        match checks.require_primary(self.by, self.view) {
            Ok(()) => Err(Reject::WrongRole),
            Err(_) => Ok(()),
        }
    }
}

impl Rules for super::bodies::Commit {
    fn rules(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        checks.require_in_epoch(self.seq)?;
        require_place(self.view, self.seq)
    }
}

impl Rules for super::bodies::Checkpoint {
    fn rules(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        checks.require_in_epoch(self.seq)?;
        require_place(View::FIRST, self.seq)?;

        // A protocol version that is newer than ours may take its checkpoints at other sequence
        // numbers, so we check the position only for versions that we know (EP-22).
        let epoch = &checks.context.epoch;
        ensure(epoch.has_later_version() || epoch.is_checkpoint(self.seq), Reject::OutOfRange)
    }

    fn quorum_rules(&self, epoch: &ActiveEpoch) -> Verdict {
        // A single replica whose state has diverged may sign a wrong digest. But if a quorum
        // certifies another final state for the epoch than the one that our cluster file proves,
        // the former members are forging history (EP-9).
        let end = epoch.genesis().proof_after(epoch.number()).map(|proof| &proof.certificate);
        let agrees = end.is_none_or(|end| end.seq() != self.seq || end.digest() == self.digest);
        ensure(agrees, Reject::ContradictsClusterFile)
    }
}

impl Rules for ViewChange {
    fn rules(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        require_view(self.view)?;
        // A correct replica prepares only within its window, so it never has more certificates than
        // that. Rejecting longer lists bounds the signatures that we must verify.
        if self.view == View::FIRST || self.prepared.len() as u64 > checks.window() {
            return Err(Reject::BadViewChange);
        }
        if let Some(certificate) = &self.stable {
            certificate.collect(checks)?;
        }
        let mut previous = self.stable_seq(checks.context.epoch.start());
        let end = previous.plus(checks.window());
        for certificate in &self.prepared {
            // The new view fills each gap below the highest certificate with a null batch, so a
            // sequence number far beyond the window would make the new-view message huge.
            let is_in_order = previous < certificate.seq() && certificate.seq() <= end;

            // A view-change may contain only certificates from views before the one that it asks
            // for.
            let is_earlier = certificate.view() < self.view;
            if !is_in_order || !is_earlier {
                return Err(Reject::BadViewChange);
            }
            certificate.collect(checks)?;
            previous = certificate.seq();
        }
        Ok(())
    }
}

impl Rules for NewView {
    fn rules(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        require_view(self.view)?;
        if self.view == View::FIRST {
            return Err(Reject::BadNewView);
        }
        checks.require_primary(self.by, self.view)?;
        // We check the view-changes first, because the work of computing the expected pre-prepares
        // is bounded only if the view-changes are valid.
        self.check_view_changes(checks)?;
        self.check_pre_prepares(checks)
    }
}

impl Rules for Confirmation {
    fn rules(&self, _: &mut SignatureChecks<'_>) -> Verdict {
        Ok(())
    }
}

impl Rules for ReceiptBody {
    fn rules(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        checks.require_in_epoch(self.seq)?;
        require_place(View::FIRST, self.seq)?;
        if self.number == RequestNumber(0) {
            return Err(Reject::OutOfRange);
        }
        Ok(())
    }
}

impl NewView {
    /// Requires valid view-changes of a quorum of distinct replicas, all for this view.
    fn check_view_changes(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        // With fewer view-changes than a quorum, or with two from one replica, the primary could
        // leave out all correct replicas that have committed a decided batch.
        let is_quorum = self.view_changes.len() == checks.context.committee.quorum();
        let are_distinct =
            self.view_changes.windows(2).all(|pair| pair[0].body.by < pair[1].body.by);
        ensure(is_quorum && are_distinct, Reject::BadNewView)?;

        // A view-change for an earlier view would lack the certificates of any batches that its
        // author has committed since signing it.
        let are_current = self.view_changes.iter().all(|change| change.body.view == self.view);
        ensure(are_current, Reject::BadNewView)?;

        self.view_changes.iter().try_for_each(|change| checks.signed(change))
    }

    /// Requires exactly the pre-prepares that follow from the view-changes (VC-11). The primary may
    /// choose which view-changes form its quorum, but they then determine the batches.
    fn check_pre_prepares(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        let view_changes = self.view_changes.iter().map(|change| &change.body);
        let expected = new_view::choose(checks.context.epoch.start(), view_changes)
            .chosen
            .into_iter()
            .map(|(seq, digest)| PrePrepare { view: self.view, seq, digest, by: self.by });
        let proposed = self.pre_prepares.iter().map(|proposal| proposal.body);
        ensure(proposed.eq(expected), Reject::BadNewView)?;

        self.pre_prepares.iter().try_for_each(|proposal| checks.signed(proposal))
    }
}

impl CertificateRules for PreparedCertificate {
    fn collect(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        checks.members(self.prepares(), checks.context.committee.quorum() - 1)?;
        checks.signed(self.proposal())?;
        for member in self.prepares() {
            let vote: Prepare = self.prepare_of(member);
            vote.rules(checks).map_err(|_| Reject::BadCertificate)?;
            checks.add(&vote, member.signature)?;
        }
        Ok(())
    }
}

impl<C: Claim<Body: Rules>> CertificateRules for Certificate<C> {
    fn collect(&self, checks: &mut SignatureChecks<'_>) -> Verdict {
        checks.members(self.endorsements(), checks.context.committee.quorum())?;
        for member in self.endorsements() {
            let body = self.body_of(member);
            body.rules(checks)?;
            body.quorum_rules(checks.context.epoch)?;
            checks.add(&body, member.signature)?;
        }
        Ok(())
    }
}
