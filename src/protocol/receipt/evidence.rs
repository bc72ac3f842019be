//! Verifies evidence against a replica, with only the cluster file.

use crate::describe::evidence;
use crate::report::{Describe, FieldValue, Fields, Report, fields};
use crate::{VerifyError, verifier_after};
use quorate_core::crypto::{ClusterId, PublicKey, Scheme};
use quorate_core::format::Format;
use quorate_core::name::Name;
use quorate_core::types::Epoch;
use quorate_message::{DropReason, Evidence, SavedEvidence, Verified, Verifier};

/// Two conflicting messages that one voting key has signed (EV-1).
#[derive(Clone, PartialEq, Eq, Debug)]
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

impl ProvedConflict {
    /// What the evidence proves, and what it does not.
    pub fn report(&self) -> Report {
        let ProvedConflict { cluster, epoch, name, identity: _, key, evidence } = self;
        let messages: FieldValue = evidence::describe(evidence).into_iter().collect();
        let proven = fields! {
            cluster,
            epoch,
            replica: evidence.accused(),
            replica_name: name,
            voting_key: key,
            signed_conflicting_messages: messages,
        };
        let not_proven = fields! {
            claims: "The replica signed the messages; what they say may be false.",
            cause: "The replica is faulty, runs twice, or its key was stolen.",
            time: "The messages contain no time.",
        };
        Report::new("evidence", proven, not_proven)
    }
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
    let evidence = match verifier.verify(evidence.clone()) {
        Ok(evidence) => evidence,
        // The messages between the replicas of a later version may follow other rules.
        Err(_) if epoch.has_later_version() => {
            return Err(VerifyError::of_later_version(Format::Evidence, epoch));
        }
        Err(reject) => return Err(VerifyError::Evidence(reject)),
    };
    let accused =
        epoch.member(evidence.accused()).ok_or(VerifyError::Evidence(DropReason::UnknownAuthor))?;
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
