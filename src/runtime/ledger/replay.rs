//! The verifier. It checks each record against the genesis, and executes the batches again.

use quorate_core::crypto::Scheme;
use quorate_core::format::VersionError;
use quorate_core::panic_guard::{Panicked, catch_panic};
use quorate_core::types::{Digest, Epoch, Seq, Timestamp, View};
use quorate_execution::{BatchOutcome, Executor, RestoreStateError};
use quorate_message::batch::NULL;
use quorate_message::{
    ActiveEpoch, Batch, CheckpointCertificate, CommitCertificate, DropReason, EpochProof,
    LedgerRecord, Origin, Proposed, Verified, VerifiedGenesis, Verifier, version,
};
use quorate_state::tree::{Part, PartError, Path, TreeDownload};
use quorate_state::{Base, RawService, Tree};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum checkpoints that wait for their certificates. No window has more.
const MAX_UNCERTIFIED: usize = 4_096;

/// What a valid record has proven.
pub enum ReplayEvent {
    /// This epoch has begun.
    Epoch(Arc<ActiveEpoch>),
    /// A state has begun or continued, and needs more parts.
    Part,
    /// The state of a checkpoint is complete. The batches above `after`, up to `seq`, are not in
    /// the input.
    State { after: Seq, seq: Seq },
    /// A batch was decided, and has been executed again.
    Batch(Box<ExecutedBatch>),
    /// A quorum signed the same state as the execution had at this checkpoint. Later batches may
    /// precede it.
    Checkpoint(Verified<CheckpointCertificate>),
    /// A batch of a disk has a valid certificate, but has not been executed.
    Pending(PendingBatch),
}

/// A batch that is only prepared, or that is decided but does not continue the state.
pub struct PendingBatch {
    pub seq: Seq,
    /// The view of its certificate.
    pub view: View,
    pub digest: Digest,
    /// None for the null batch.
    pub batch: Option<Batch>,
    pub is_decided: bool,
}

/// A decided batch, and what its execution did.
pub struct ExecutedBatch {
    pub seq: Seq,
    pub digest: Digest,
    /// The agreed time.
    pub time: Timestamp,
    /// None for the null batch. It may contain requests without an effect (CM-2, CL-1).
    pub batch: Option<Batch>,
    /// [`BatchOutcome::operations`] says what happened.
    pub executed: BatchOutcome,
}

/// Why a record is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplayError {
    #[error("the proof of epoch {0} is invalid ({1:?}): the file is forged, or of another cluster")]
    EpochProof(Epoch, DropReason),
    #[error(
        "the certificate of number {0} is invalid ({1:?}): the file is forged, or of another cluster"
    )]
    Certificate(Seq, DropReason),
    #[error("batch {0} is invalid ({1:?}): the file is forged")]
    Batch(Seq, DropReason),
    #[error("the state of checkpoint {0} is invalid ({1}): the file is forged")]
    Part(Seq, PartError),
    #[error("the state is missing or incomplete: records were removed")]
    NoState,
    #[error("the state of checkpoint {0} cannot be read: use the release that the cluster ran")]
    Unreadable(Seq),
    #[error(
        "a record for number {found} follows number {after}: records were removed or reordered"
    )]
    Order { after: Seq, found: Seq },
    #[error("the proof of epoch {0} is missing or misplaced: records were removed or reordered")]
    NoEpochProof(Epoch),
    #[error(
        "executing the batches does not give the state that the replicas signed at checkpoint {0}: \
         this binary has another service or version than the cluster, or the history has a fork"
    )]
    Diverged(Seq),
    #[error(
        "the service failed on the state after number {0} ({1}): this binary has another service or \
         version than the cluster, or more than f replicas signed a false state"
    )]
    Panicked(Seq, Panicked),
    /// The records may be valid, but this binary does not know their rules (EP-15).
    #[error(
        "epoch {0} uses protocol version {1}, but this binary supports only {supported:?}: use a newer \
         release",
        supported = Vec::from_iter(version::SUPPORTED)
    )]
    Version(Epoch, u16),
    /// The records may be valid, but only an earlier release can execute them (PO-7).
    #[error(transparent)]
    Unsupported(#[from] VersionError),
}

impl ReplayError {
    /// Whether another release might accept the records, so that they must not be called invalid.
    pub fn needs_other_release(&self) -> bool {
        matches!(self, ReplayError::Version(..) | ReplayError::Unsupported(_))
    }
}

fn require_version(epoch: &ActiveEpoch) -> Result<(), ReplayError> {
    if !epoch.parameters.are_supported() {
        return Err(ReplayError::Version(epoch.number(), epoch.parameters.protocol_version));
    }
    Ok(())
}

/// The state that the records so far have established.
enum Stage {
    Ready(Box<Executor>),
    /// The state of this checkpoint is arriving.
    Loading(Seq, Box<TreeDownload>),
    /// An epoch has begun at a later state, or the cluster began with a restored one (RS-6).
    Missing,
}

/// Verifies the records of a snapshot or ledger, in order. A record with an invalid signature,
/// digest or place changes nothing.
pub struct Replay<S> {
    verifier: Verifier<S>,
    service: Arc<dyn RawService>,
    stage: Stage,
    /// The number of the last executed batch or complete state.
    reached: Seq,
    /// The digests of the executed or loaded checkpoints, from the last certified one on.
    checkpoints: BTreeMap<Seq, Digest>,
    /// The last checkpoint at which a quorum signed this state.
    certified: Seq,
    certificate: Option<CheckpointCertificate>,
    epoch_proofs: Vec<EpochProof>,
    is_disk: bool,
}

impl<S: Scheme + Clone> Replay<S> {
    /// Starts at the first state of a cluster.
    pub fn new(
        genesis: Arc<VerifiedGenesis>,
        service: Arc<dyn RawService>,
        scheme: S,
    ) -> Replay<S> {
        let first = Box::new(Executor::genesis(&genesis, Arc::clone(&service)));
        Replay {
            stage: if first.lacks_base() { Stage::Missing } else { Stage::Ready(first) },
            verifier: Verifier::new(genesis, scheme),
            service,
            reached: Seq::GENESIS,
            checkpoints: BTreeMap::new(),
            certified: Seq::GENESIS,
            certificate: None,
            epoch_proofs: Vec::new(),
            is_disk: false,
        }
    }

    /// Sets whether the input is a disk, which may lack its state and any of its batches (RS-1).
    pub(crate) fn for_disk(self, is_disk: bool) -> Replay<S> {
        Replay { is_disk, ..self }
    }

    /// Verifies the next record.
    pub fn apply(&mut self, record: LedgerRecord) -> Result<ReplayEvent, ReplayError> {
        // A service trusts its state, and may panic on a malformed one. But a quorum of faulty
        // replicas can sign any state, so we turn the panic into an error.
        catch_panic(|| self.apply_unguarded(record)).unwrap_or_else(|panicked| {
            self.stage = Stage::Missing;
            Err(ReplayError::Panicked(self.reached, panicked))
        })
    }

    fn apply_unguarded(&mut self, record: LedgerRecord) -> Result<ReplayEvent, ReplayError> {
        // This checks the protocol version of the genesis. That of a later epoch is checked when
        // the epoch begins.
        require_version(self.verifier.epoch())?;
        match record {
            LedgerRecord::Part(path, part) => self.add_part(&path, part),
            _ if matches!(self.stage, Stage::Loading(..)) => Err(ReplayError::NoState),
            LedgerRecord::Epoch(proof) => self.begin_epoch(proof),
            LedgerRecord::State(certificate) => self.begin_state(certificate),
            LedgerRecord::Decided(certificate, batch)
                if self.is_disk && !self.is_next(certificate.seq()) =>
            {
                let seq = certificate.seq();
                let view = certificate.view();
                let digest = certificate.digest();
                self.verifier
                    .verify(certificate)
                    .map_err(|why| ReplayError::Certificate(seq, why))?;
                self.verify_batch(seq, digest, batch.as_ref())?;
                Ok(ReplayEvent::Pending(PendingBatch {
                    seq,
                    view,
                    digest,
                    batch,
                    is_decided: true,
                }))
            }
            LedgerRecord::Decided(certificate, batch) => self.execute(certificate, batch),
            LedgerRecord::Checkpoint(certificate) => {
                let certificate = self.verify_checkpoint(certificate)?;
                self.compare(&certificate)?;
                Ok(ReplayEvent::Checkpoint(certificate))
            }
            LedgerRecord::Prepared(certificate, batch) => {
                let seq = certificate.seq();
                let view = certificate.view();
                let digest = certificate.digest();
                self.verifier
                    .verify(certificate)
                    .map_err(|why| ReplayError::Certificate(seq, why))?;
                self.verify_batch(seq, digest, batch.as_ref())?;
                Ok(ReplayEvent::Pending(PendingBatch {
                    seq,
                    view,
                    digest,
                    batch,
                    is_decided: false,
                }))
            }
        }
    }

    fn is_next(&self, seq: Seq) -> bool {
        self.executor().is_ok() && seq == self.reached.next()
    }

    /// The state after the records so far. An input is complete only if this succeeds at its end.
    pub fn executor(&self) -> Result<&Executor, ReplayError> {
        match &self.stage {
            Stage::Ready(executor) => Ok(executor),
            Stage::Loading(..) | Stage::Missing => Err(ReplayError::NoState),
        }
    }

    /// The origin of a restored cluster, as long as its base may be the next state (RS-6).
    pub fn wanted_base(&self) -> Option<&Origin> {
        let is_at_start = self.reached == Seq::GENESIS && self.epoch_proofs.is_empty();
        self.verifier
            .epoch()
            .genesis()
            .origin
            .as_ref()
            .filter(|_| is_at_start && matches!(self.stage, Stage::Missing))
    }

    /// The state whose parts are arriving.
    pub fn download(&self) -> Option<&TreeDownload> {
        match &self.stage {
            Stage::Loading(_, download) => Some(download),
            Stage::Ready(_) | Stage::Missing => None,
        }
    }

    /// Frees the state, complete or not. Only epoch proofs and another state may follow.
    pub fn discard_state(&mut self) {
        self.stage = Stage::Missing;
    }

    /// Takes the state, to execute further batches. Only a disk may have none.
    pub(crate) fn take_executor(&mut self) -> Result<Option<Executor>, ReplayError> {
        match std::mem::replace(&mut self.stage, Stage::Missing) {
            Stage::Ready(executor) => Ok(Some(*executor)),
            Stage::Missing if self.is_disk => Ok(None),
            Stage::Loading(..) | Stage::Missing => Err(ReplayError::NoState),
        }
    }

    /// The verifier of the latest epoch.
    pub fn verifier(&self) -> &Verifier<S> {
        &self.verifier
    }

    /// The number of the last executed batch or complete state.
    pub fn reached(&self) -> Seq {
        self.reached
    }

    /// The last checkpoint at which a quorum signed this state. Later batches have only commit
    /// certificates.
    pub fn certified(&self) -> Seq {
        self.certified
    }

    /// The certificate of that checkpoint, unless a state is incomplete.
    pub fn certificate(&self) -> Option<&CheckpointCertificate> {
        self.certificate.as_ref()
    }

    /// The proofs of all epochs so far.
    pub fn epoch_proofs(&self) -> &[EpochProof] {
        &self.epoch_proofs
    }

    fn begin_epoch(&mut self, proof: EpochProof) -> Result<ReplayEvent, ReplayError> {
        let next = self.verifier.epoch().number().next();
        let chain = self.verifier.chain(vec![proof.clone()]);
        let verified = chain.map_err(|why| ReplayError::EpochProof(next, why))?.remove(0);
        require_version(&verified.epoch)?;
        if proof.certificate.seq() > self.reached {
            self.stage = Stage::Missing;
        } else {
            self.compare(&proof.certificate)?;
        }
        let scheme = self.verifier.scheme().clone();
        self.verifier = Verifier::for_epoch(Arc::clone(&verified.epoch), scheme);
        self.epoch_proofs.push(proof);
        Ok(ReplayEvent::Epoch(verified.epoch))
    }

    fn begin_state(
        &mut self,
        certificate: Option<CheckpointCertificate>,
    ) -> Result<ReplayEvent, ReplayError> {
        let certificate = match (certificate, self.epoch_proofs.last()) {
            (Some(certificate), _) => self.verify_checkpoint(certificate)?.into_inner(),
            (None, Some(proof)) => proof.certificate.clone(),
            (None, None) => return self.begin_base(),
        };
        let seq = certificate.seq();
        if seq < self.reached {
            return Err(ReplayError::Order { after: self.reached, found: seq });
        }
        if seq == self.reached {
            self.compare(&certificate)?;
        }
        // The keys of an epoch can sign its first checkpoint again, but the epoch's proof has
        // already settled which state that checkpoint has.
        let proof = self.epoch_proofs.last().filter(|proof| proof.certificate.seq() == seq);
        if proof.is_some_and(|proof| !proof.has_checkpoint(&certificate)) {
            return Err(ReplayError::Diverged(seq));
        }
        let download = TreeDownload::new(certificate.digest(), Tree::new());
        self.stage = Stage::Loading(seq, Box::new(download));
        self.certificate = Some(certificate);
        Ok(ReplayEvent::Part)
    }

    /// The base needs no certificate, because the genesis names its digest.
    fn begin_base(&mut self) -> Result<ReplayEvent, ReplayError> {
        let origin = self.wanted_base().ok_or(ReplayError::NoEpochProof(Epoch::FIRST.next()))?;
        let download = TreeDownload::new(origin.base, Tree::new());
        self.stage = Stage::Loading(Seq::GENESIS, Box::new(download));
        Ok(ReplayEvent::Part)
    }

    fn read_state(&self, tree: Tree) -> Result<Executor, RestoreStateError> {
        let service = Arc::clone(&self.service);
        let genesis = self.verifier.epoch().genesis();
        if self.wanted_base().is_some_and(|origin| origin.base == tree.digest()) {
            let base = Base::from_tree(tree).ok_or(RestoreStateError::Unreadable)?;
            Executor::on_base(genesis, service, base)
        } else {
            Executor::genesis(genesis, service).replace(tree)
        }
    }

    fn add_part(&mut self, path: &Path, part: Part) -> Result<ReplayEvent, ReplayError> {
        if let Stage::Loading(seq, download) = &mut self.stage {
            download.accept(path, part).map_err(|why| ReplayError::Part(*seq, why))?;
        } else {
            return Err(ReplayError::NoState);
        }
        let Stage::Loading(seq, download) = std::mem::replace(&mut self.stage, Stage::Missing)
        else {
            return Err(ReplayError::NoState);
        };
        let tree = match download.finish() {
            Ok(tree) => tree,
            Err(download) => {
                self.stage = Stage::Loading(seq, Box::new(download));
                return Ok(ReplayEvent::Part);
            }
        };
        self.checkpoints = BTreeMap::from([(seq, tree.digest())]);
        self.stage = match self.read_state(tree) {
            Ok(executor) if executor.executed() == seq => Stage::Ready(Box::new(executor)),
            Err(RestoreStateError::Version(error)) => return Err(error.into()),
            Ok(_) | Err(_) => return Err(ReplayError::Unreadable(seq)),
        };
        self.certified = seq;
        Ok(ReplayEvent::State { after: std::mem::replace(&mut self.reached, seq), seq })
    }

    fn execute(
        &mut self,
        certificate: CommitCertificate,
        batch: Option<Batch>,
    ) -> Result<ReplayEvent, ReplayError> {
        let seq = certificate.seq();
        let digest = certificate.digest();
        let epoch = self.executor()?.configuration().epoch;
        if seq != self.reached.next() {
            return Err(ReplayError::Order { after: self.reached, found: seq });
        }
        if epoch != self.verifier.epoch().number() {
            return Err(ReplayError::NoEpochProof(epoch));
        }
        self.verifier.verify(certificate).map_err(|why| ReplayError::Certificate(seq, why))?;
        self.verify_batch(seq, digest, batch.as_ref())?;
        let Stage::Ready(executor) = &mut self.stage else { return Err(ReplayError::NoState) };
        executor.start_trace();
        let executed = executor.execute(digest, batch.as_ref());
        if let Some(tree) = &executed.checkpoint {
            self.checkpoints.insert(seq, tree.digest());
            if self.checkpoints.len() > MAX_UNCERTIFIED {
                self.checkpoints.pop_first();
            }
        }
        self.reached = seq;
        let time = executor.agreed().time;
        Ok(ReplayEvent::Batch(Box::new(ExecutedBatch { seq, digest, time, batch, executed })))
    }

    /// Checks the clients' signatures, too. So even a quorum of replicas cannot invent a request.
    fn verify_batch(
        &self,
        seq: Seq,
        digest: Digest,
        batch: Option<&Batch>,
    ) -> Result<(), ReplayError> {
        if batch.map_or(NULL, Batch::digest) != digest {
            return Err(ReplayError::Batch(seq, DropReason::WrongDigest));
        }
        let verdict =
            match batch.map_or(Proposed::Null, |batch| self.verifier.proposed(batch.clone())) {
                Proposed::Null => Ok(()),
                Proposed::Unverified(batch) => self.verifier.check(batch).verdict.map(drop),
                Proposed::Invalid(_, why) => Err(why),
            };
        verdict.map_err(|why| ReplayError::Batch(seq, why))
    }

    fn verify_checkpoint(
        &self,
        certificate: CheckpointCertificate,
    ) -> Result<Verified<CheckpointCertificate>, ReplayError> {
        let seq = certificate.seq();
        self.verifier.verify(certificate).map_err(|why| ReplayError::Certificate(seq, why))
    }

    /// Compares a verified certificate with that checkpoint of the execution.
    fn compare(&mut self, certificate: &CheckpointCertificate) -> Result<(), ReplayError> {
        let seq = certificate.seq();
        let digest = self
            .checkpoints
            .get(&seq)
            .copied()
            .ok_or(ReplayError::Order { after: self.reached, found: seq })?;
        if digest != certificate.digest() {
            return Err(ReplayError::Diverged(seq));
        }
        self.checkpoints = self.checkpoints.split_off(&seq);
        self.certified = seq;
        self.certificate = Some(certificate.clone());
        Ok(())
    }
}
