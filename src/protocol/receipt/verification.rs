//! Verifies files with only the cluster file, and returns the facts that they prove.

use crate::effects::is_known;
use crate::epoch_proofs::verifier_after;
use crate::expectation::UnexpectedError;
use crate::file::{InvalidReceipt, ProvedOperation, Receipt, ReceiptFormatError, authenticate};
use quorate_core::crypto::{ClusterId, PublicKey, Scheme};
use quorate_core::format::{DecodeError, Format, VersionError};
use quorate_core::name::Name;
use quorate_core::types::Epoch;
use quorate_core::wire::Malformed;
use quorate_message::{
    Configuration, EpochProof, Evidence, Reject, SavedEvidence, Verified, Verifier,
};

/// Two conflicting messages that one voting key has signed (EV-1).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ProvedConflict {
    pub cluster: ClusterId,
    /// The epoch for which the messages were signed.
    pub epoch: Epoch,
    /// The name of the accused replica in that epoch.
    pub name: Name,
    /// The identity key of the accused replica.
    pub identity: PublicKey,
    /// The voting key of the accused replica in that epoch.
    pub key: PublicKey,
    /// The messages. Only their own signatures were checked, not the certificates in them.
    pub evidence: Verified<Evidence>,
}

/// Why a file proves nothing, or not what was expected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The file is not a readable receipt.
    #[error(transparent)]
    Format(ReceiptFormatError),
    /// The file has another protocol version. It may be valid, so this is no verdict.
    #[error(transparent)]
    Version(VersionError),
    /// The file does not start like an evidence file.
    #[error("not an evidence file: save one with 'quorate evidence show ID --save FILE'")]
    NotEvidence,
    /// An evidence record cannot be decoded.
    #[error("the content is truncated or was modified ({0}): ask for another copy")]
    Malformed(#[from] Malformed),
    /// The receipt is invalid.
    #[error(transparent)]
    Receipt(#[from] InvalidReceipt),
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

/// Verifies a receipt file. The verifier is that of epoch 0.
pub fn verify<S: Scheme>(
    verifier: &Verifier<S>,
    file: &[u8],
) -> Result<ProvedOperation, VerifyError> {
    let receipt = Receipt::from_bytes(file)?;
    let proved = authenticate(verifier, &receipt)?;

    // An operation keeps its meaning in all later versions. But of a new one, we cannot even tell
    // whether it was refused (EP-22).
    if let Some(epoch) = receipt.epoch_proofs.last().and_then(EpochProof::proved_configuration)
        && epoch.has_later_version()
        && !is_known(&proved.operation)
    {
        return Err(no_verdict(Format::Receipt, &epoch));
    }
    Ok(proved)
}

fn no_verdict(format: Format, epoch: &Configuration) -> VerifyError {
    VerifyError::Version(VersionError { format, found: epoch.parameters.protocol_version })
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
    let epoch = verifier.epoch();
    let evidence = match verifier.evidence(evidence.clone()) {
        Ok(evidence) => evidence,
        // The messages between the replicas of a later version may follow other rules.
        Err(_) if epoch.has_later_version() => return Err(no_verdict(Format::Evidence, epoch)),
        Err(reject) => return Err(VerifyError::Evidence(reject)),
    };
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
