//! Verifies receipts and evidence offline, and says what they prove. A **receipt** holds the
//! replicas' signatures on the outcome of an operation, so it can convince a third party that the
//! cluster executed that operation. **Evidence** proves that a replica is faulty.
//!
//! A receipt usually comes from somebody who wants to convince its reader, and who has many genuine
//! receipts to choose from. For example, the receipt of an approval stays genuine after the approved
//! value has been revoked. That is why the reader states a [`Question`], and why nothing in the file
//! can change what that question means.
//!
//! The command line, the gateway, the console and the client libraries all call [`verify`], which
//! takes these steps:
//!
//! | module | step |
//! | --- | --- |
//! | `file` | checks the signatures, which gives a [`ProvedOperation`] |
//! | `effects` | works out what that operation has changed or read |
//! | `answer` | compares these effects with the question |
//! | `sentence` | puts the answer into one sentence |
//! | `verdict` | adds what remains unproven, and the details from `describe` |
//!
//! `docs/spec/receipt-format.md` specifies these steps, and `scripts/verify-receipt.py`
//! implements them a second time, without sharing any code.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

mod answer;
mod describe;
mod effects;
mod epoch_proofs;
mod error;
mod evidence;
mod file;
mod options;
mod question;
mod report;
mod sentence;
mod verdict;

pub use answer::require_recent;
pub use describe::executed::Encoding;
pub use describe::operations::name_of_refusal;
pub use effects::{ProvedChange, ProvedHistory};
pub use epoch_proofs::verifier_after;
pub use error::{NotProvenError, OutdatedError, VerifyError};
pub use evidence::{ProvedConflict, verify_evidence, verify_evidence_record};
pub use file::{InvalidReceipt, ProvedOperation, Receipt, ReceiptFormatError, authenticate};
pub use options::{QuestionError, QuestionKind, QuestionOptions, required_consent};
pub use question::{Expected, ExpectedValue, Question, RequiredConsent};
pub use report::{Describe, FieldValue, Fields, Report, or_else};
pub use verdict::Verdict;

use quorate_core::crypto::Scheme;
use quorate_core::format::{Format, VERSION, VersionError};
use quorate_core::types::{Seq, Timestamp};
use quorate_message::{EpochProof, Verifier};

/// What the reader knows about the cluster, from other sources than the receipt's sender.
pub struct TrustedCluster<S> {
    /// The verifier of epoch 0.
    pub verifier: Verifier<S>,
    /// If a restored cluster has replaced this one, the last batch that the restore has kept.
    pub kept_by_restore: Option<Seq>,
}

/// Succeeds only if the file is a genuine receipt of this cluster, and proves what was asked.
pub fn verify<S: Scheme>(
    cluster: &TrustedCluster<S>,
    file: &[u8],
    question: &Question,
    now: Timestamp,
) -> Result<Verdict, VerifyError> {
    Ok(Verdict::of(prove(cluster, file)?, question, now)?)
}

/// Succeeds if the file is a genuine receipt of this cluster, of any operation that still counts.
pub fn prove<S: Scheme>(
    cluster: &TrustedCluster<S>,
    file: &[u8],
) -> Result<ProvedOperation, VerifyError> {
    let receipt = Receipt::from_bytes(file)?;
    let origin = cluster.verifier.epoch().genesis().origin.as_ref();
    if origin.is_some_and(|origin| origin.cluster == receipt.cluster) {
        return Err(VerifyError::BeforeRestore);
    }
    let mut operation = authenticate(&cluster.verifier, &receipt)?;

    // An operation keeps its meaning in all later versions. But of a new one, we cannot even tell
    // whether it was refused (EP-22).
    if let Some(epoch) = receipt.epoch_proofs.last().and_then(EpochProof::proved_configuration)
        && epoch.has_later_version()
        && !effects::is_known(&operation.operation)
    {
        return Err(VerifyError::of_later_version(Format::Receipt, &epoch));
    }

    if effects::uses_programs(&operation.operation) {
        return Err(VerifyError::Version(VersionError { format: Format::Receipt, found: VERSION }));
    }

    if let Some(kept) = cluster.kept_by_restore {
        if operation.seq > kept {
            return Err(VerifyError::Undone { seq: operation.seq, kept });
        }
        // No epoch proof ends the old cluster's last epoch, so the restore stands in for it.
        operation.epoch_end = operation.epoch_end.or(Some(kept));
        operation.is_cluster_replaced = true;
    }
    Ok(operation)
}
