//! Verifies files with only the cluster file, and returns the facts that they prove.

use super::expectation::UnexpectedError;
use crate::epoch_proofs::verifier_after;
use crate::proved::{InvalidProof, SavedProof};
use crate::receipt::{self, InvalidReceipt, ProvedOperation, Receipt, ReceiptFormatError};
use quorate_core::crypto::{ClusterId, PublicKey, Scheme};
use quorate_core::format::{DecodeError, VersionError};
use quorate_core::name::Name;
use quorate_core::types::{Epoch, ReplicaId, Seq, Timestamp};
use quorate_core::wire::Malformed;
use quorate_kv as kv;
use quorate_kv::{Item, KeyValue};
use quorate_message::{Evidence, Reject, SavedEvidence, Verified, Verifier};
use quorate_state::{KeyRange, RawSnapshot};

/// What a receipt or a proof proves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Statement {
    /// A receipt: an operation was executed.
    Executed(ProvedOperation),
    /// A proof: a key range had these contents.
    Stored(ProvedKeys),
}

/// The complete contents of a key range at a checkpoint.
///
/// Nobody signs the client and the query in a proof file, so they are not part of the statement.
/// The query only names a range, and the proof must be complete for that range.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ProvedKeys {
    pub cluster: ClusterId,
    /// The epoch in which the replicas signed.
    pub epoch: Epoch,
    /// The last number of that epoch, if the cluster file proves that the epoch has ended.
    pub epoch_end: Option<Seq>,
    /// The sequence number of the checkpoint.
    pub checkpoint: Seq,
    /// The agreed time of the checkpoint.
    pub time: Timestamp,
    /// The range. If a limit truncated the query, it ends where the proof does.
    pub keys: KeyRange,
    /// All keys that existed in the range.
    pub items: Vec<Item>,
    /// The replicas that signed the checkpoint.
    pub voters: Vec<ReplicaId>,
    /// Their names in that epoch.
    pub voter_names: Vec<Name>,
}

/// Two conflicting messages that one voting key has signed (EV-1).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ProvedConflict {
    pub cluster: ClusterId,
    /// The epoch for which the messages were signed.
    pub epoch: Epoch,
    /// The name of the accused replica in that epoch.
    pub name: Name,
    /// The permanent key of the accused replica.
    pub identity: PublicKey,
    /// The voting key of the accused replica in that epoch.
    pub key: PublicKey,
    /// The messages. Only their own signatures were checked, not the certificates in them.
    pub evidence: Verified<Evidence>,
}

/// Why a file proves nothing, or not what was expected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VerifyError {
    /// The file is neither a proof nor a readable receipt.
    #[error(transparent)]
    Format(ReceiptFormatError),
    /// The file has another protocol version. It may be valid, so this is no verdict.
    #[error(transparent)]
    Version(VersionError),
    /// The file does not start like an evidence file.
    #[error("not an evidence file: save one with 'quorate evidence show ID --save FILE'")]
    NotEvidence,
    /// A proof or an evidence record cannot be decoded.
    #[error("the content is truncated or was modified ({0}): ask for another copy")]
    Malformed(#[from] Malformed),
    /// The receipt is invalid.
    #[error(transparent)]
    Receipt(#[from] InvalidReceipt),
    /// The proof is invalid.
    #[error(transparent)]
    Proof(#[from] InvalidProof),
    /// The evidence is invalid.
    #[error("the record is invalid ({0:?}): it belongs to another cluster or was modified")]
    Evidence(Reject),
    /// The file is genuine, but proves something else.
    #[error(transparent)]
    Unexpected(#[from] UnexpectedError),
}

impl From<ReceiptFormatError> for VerifyError {
    fn from(error: ReceiptFormatError) -> VerifyError {
        match error {
            ReceiptFormatError::OtherVersion(error) => VerifyError::Version(error),
            ReceiptFormatError::NoHead | ReceiptFormatError::Malformed(_) => {
                VerifyError::Format(error)
            }
        }
    }
}

impl From<DecodeError> for VerifyError {
    fn from(error: DecodeError) -> VerifyError {
        match error {
            DecodeError::Version(error) => VerifyError::Version(error),
            DecodeError::Malformed(error) => VerifyError::Malformed(error),
        }
    }
}

/// Verifies a receipt file or a proof file of the key-value store. The verifier is that of epoch 0.
pub fn verify<S: Scheme>(verifier: &Verifier<S>, file: &[u8]) -> Result<Statement, VerifyError> {
    Ok(match SavedProof::from_bytes(file) {
        Some(proof) => Statement::Stored(verify_proof(verifier, proof?)?),
        None => Statement::Executed(receipt::verify(verifier, &Receipt::from_bytes(file)?)?),
    })
}

fn verify_proof<S: Scheme>(
    verifier: &Verifier<S>,
    proof: SavedProof,
) -> Result<ProvedKeys, InvalidProof> {
    let verifier =
        verifier_after(verifier, &proof.epoch_proofs).map_err(InvalidProof::EpochProofs)?;
    let query = proof.operation.clone();
    let answer = proof.verify_in_epoch(&verifier, &KeyValue)?;
    // The content has just been verified, for the range that the same query selects in it.
    let content = answer.content.claimed();
    let (keys, items) =
        kv::proved_items(&query, &RawSnapshot::new(&content)).ok_or(InvalidProof::NoSuchProof)?;
    Ok(ProvedKeys {
        cluster: verifier.epoch().cluster(),
        epoch: verifier.epoch().number(),
        epoch_end: verifier.epoch().proven_end(),
        checkpoint: answer.seq(),
        time: answer.time,
        keys,
        items,
        voters: answer.certificate.voters().collect(),
        voter_names: verifier.epoch().names_of(answer.certificate.voters()),
    })
}

/// Verifies an evidence file. The verifier is that of epoch 0.
pub fn verify_evidence<S: Scheme>(
    verifier: &Verifier<S>,
    file: &[u8],
) -> Result<ProvedConflict, VerifyError> {
    let record = SavedEvidence::from_bytes(file).ok_or(VerifyError::NotEvidence)?;
    verify_evidence_record(verifier, &record?)
}

/// Verifies the epoch proofs and the signatures of a record. The verifier is that of epoch 0.
pub fn verify_evidence_record<S: Scheme>(
    verifier: &Verifier<S>,
    record: &SavedEvidence,
) -> Result<ProvedConflict, VerifyError> {
    let SavedEvidence { epoch_proofs, evidence } = record;
    let verifier = verifier_after(verifier, epoch_proofs).map_err(VerifyError::Evidence)?;
    let evidence = verifier.evidence(evidence.clone()).map_err(VerifyError::Evidence)?;
    let epoch = verifier.epoch();
    let accused =
        epoch.member(evidence.accused()).ok_or(VerifyError::Evidence(Reject::UnknownAuthor))?;
    let name = accused.name.clone();
    let identity = accused.identity;
    let key = accused.key;
    Ok(ProvedConflict {
        cluster: epoch.cluster(),
        epoch: epoch.number(),
        name,
        identity,
        key,
        evidence,
    })
}
