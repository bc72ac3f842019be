//! Proved reads: answers of one replica that the client can verify (RD-6).
//!
//! The replica sends the content of the keys, a proof of it against the digest of a state, and
//! the certificate of the checkpoint with that digest. `Q` replicas signed it, so a correct one
//! had that state. The client then computes the answer itself. The age follows from the same
//! state: the certificate has the sequence number, and the protocol's record the agreed time.
//!
//! The certificate was signed in one epoch. The epoch proofs from epoch 0 prove the keys of that
//! epoch (EP-9).

use super::epoch_proofs::{explain, verifier_after};
use bincode::{Decode, Encode};
use quorate_core::crypto::Scheme;
use quorate_core::format::{DecodeError, Format};
use quorate_core::types::{ClientId, Seq, Timestamp};
use quorate_core::wire::{self, Blob, List};
use quorate_message::epoch::{PROTOCOL, agreed_time};
use quorate_message::{CheckpointCertificate, EpochProof, Reject, Verified, Verifier};
use quorate_state::state::system_key;
use quorate_state::tree::{Proof, ProofError};
use quorate_state::{KeyRange, RawService, RawSnapshot, answer_from_proof, data};

/// A verified answer, with its proof for others.
#[derive(Clone, PartialEq, Debug)]
pub struct ProvedAnswer {
    /// The result, computed from the proved content.
    pub result: Blob,
    /// The agreed time of the checkpoint.
    pub time: Timestamp,
    /// The epoch proofs from epoch 0 to the epoch of the certificate.
    pub epoch_proofs: List<EpochProof>,
    /// The certificate of the checkpoint.
    pub certificate: Verified<CheckpointCertificate>,
    /// The content of the keys that were read.
    pub content: Proof,
    /// The content of the protocol's record.
    pub protocol: Proof,
}

impl ProvedAnswer {
    /// The sequence number of the checkpoint.
    pub fn seq(&self) -> Seq {
        self.certificate.seq()
    }
}

/// An answer with its proof, to be saved in a file and shown to others.
///
/// Nothing in it is verified; [`statement::verify`](super::statement::verify) does that.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct SavedProof {
    /// The client that asked. A service may give different answers to different clients.
    pub client: ClientId,
    /// The encoded read whose result is proved.
    pub operation: Blob,
    /// The epoch proofs from epoch 0 to the epoch of the certificate.
    pub epoch_proofs: List<EpochProof>,
    /// The certificate of the checkpoint.
    pub certificate: CheckpointCertificate,
    /// The content of the keys that were read.
    pub content: Proof,
    /// The content of the protocol's record.
    pub protocol: Proof,
}

impl SavedProof {
    /// The saved form of the answer to this client's operation.
    #[doc(hidden)]
    pub fn new(client: ClientId, operation: Blob, proved: &ProvedAnswer) -> SavedProof {
        let ProvedAnswer { epoch_proofs, certificate, content, protocol, .. } = proved.clone();
        let certificate = certificate.into_inner();
        SavedProof { client, operation, epoch_proofs, certificate, content, protocol }
    }

    /// Encodes the proof for a file.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Format::Proof.header().into_bytes();
        wire::encode_into(self, &mut bytes);
        bytes
    }

    /// Decodes a proof; `None` if the bytes do not start like one.
    #[doc(hidden)]
    pub fn from_bytes(bytes: &[u8]) -> Option<Result<SavedProof, DecodeError>> {
        Format::Proof.decode(bytes)
    }

    /// Verifies the proof, and computes the answer.
    ///
    /// The verifier knows only the genesis; no replica is asked. Nobody signed `client` and
    /// `operation`: the result is correct only as the answer to exactly these. To show a proof to
    /// people, use [`statement::verify`](super::statement::verify).
    #[doc(hidden)]
    pub fn verify<S: Scheme>(
        self,
        verifier: &Verifier<S>,
        service: &dyn RawService,
    ) -> Result<ProvedAnswer, InvalidProof> {
        let verifier =
            verifier_after(verifier, &self.epoch_proofs).map_err(InvalidProof::EpochProofs)?;
        self.verify_in_epoch(&verifier, service)
    }

    /// Verifies the proof except for its epoch proofs, with the verifier of the epoch to which they
    /// lead.
    pub(super) fn verify_in_epoch<S: Scheme>(
        self,
        verifier: &Verifier<S>,
        service: &dyn RawService,
    ) -> Result<ProvedAnswer, InvalidProof> {
        let SavedProof { client, operation, epoch_proofs, certificate, content, protocol } = self;
        let certificate = verifier.certificate(certificate).map_err(InvalidProof::Certificate)?;
        let root = certificate.digest();
        // Building a tree of invented keys can take seconds, so they must be genuine first.
        content.require_root(root).map_err(InvalidProof::Content)?;
        // The keys in the proof determine the range that the operation reads. The proof must be
        // complete for that range (RD-7).
        let range = service.proved_range(&operation, &RawSnapshot::new(&content.claimed()));
        let range = data::data_range(&range.ok_or(InvalidProof::NoSuchProof)?);
        let entries = content.verify(root, &range).map_err(InvalidProof::Content)?;
        let record = KeyRange::single(system_key(PROTOCOL));
        let record = protocol.verify(root, &record).map_err(InvalidProof::Time)?;
        let (_, record, _) = record.first().ok_or(InvalidProof::NoRecord)?;
        let time = agreed_time(record).ok_or(InvalidProof::NoRecord)?;
        let result = answer_from_proof(service, client, &operation, entries).into();
        Ok(ProvedAnswer { result, time, epoch_proofs, certificate, content, protocol })
    }
}

/// Why a proof is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidProof {
    /// The service has no proofs for this operation.
    #[error("the service cannot prove this operation")]
    NoSuchProof,
    /// The epoch proofs do not prove the keys of an epoch.
    #[error("the epoch proofs are invalid ({0:?}): the proof {cause}", cause = explain(*.0))]
    EpochProofs(Reject),
    /// The certificate of the checkpoint is invalid.
    #[error("the certificate of the checkpoint is invalid ({0:?}): the proof {cause}", cause = explain(*.0))]
    Certificate(Reject),
    /// The proof does not show the content of the keys.
    #[error("the content of the keys is not proved: {0}")]
    Content(ProofError),
    /// The proof does not show the agreed time.
    #[error("the agreed time is not proved: {0}")]
    Time(ProofError),
    /// The proved state has no readable protocol record.
    #[error("the state has no readable protocol record; another version may have written it")]
    NoRecord,
}
