//! Compares a statement with what the user wanted to know.
//!
//! Genuine signatures are not enough. A refused put, a transaction that took its other branch and a change
//! request that nobody approved all have genuine receipts, which contain the key and the value.

use super::effects::{Ending, KeyChange};
use super::operations::refusal_reason;
use super::report::Report;
use super::verification::{ProvedKeys, Statement};
use crate::receipt::ProvedOperation;
use quorate_core::wire::Blob;

/// What a receipt or a proof must prove.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Expectation {
    /// Anything but a refusal. The caller must still read what the statement says.
    Success,
    /// The operation was refused.
    Refusal,
    /// A receipt's operation wrote this value to this key, or a proof's checkpoint had it there.
    Value { key: Blob, value: Blob },
    /// A receipt's operation deleted this key if it existed, or a proof's checkpoint did not have it.
    Absence { key: Blob },
}

/// An [`Expectation`] as the command line, the gateway and the console receive it.
#[doc(hidden)]
pub struct ExpectationOptions {
    pub key: Option<Blob>,
    pub value: Option<Blob>,
    pub is_absent: bool,
    pub is_refusal: bool,
}

/// The options do not describe one expectation.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the expectation is incomplete or contradictory: expect a key with a value, a key that is \
     absent, or only a refusal"
)]
pub struct ExpectationOptionsError;

impl TryFrom<ExpectationOptions> for Expectation {
    type Error = ExpectationOptionsError;

    fn try_from(options: ExpectationOptions) -> Result<Expectation, ExpectationOptionsError> {
        match (options.key, options.value, options.is_absent, options.is_refusal) {
            (None, None, false, false) => Ok(Expectation::Success),
            (None, None, false, true) => Ok(Expectation::Refusal),
            (Some(key), Some(value), false, false) => Ok(Expectation::Value { key, value }),
            (Some(key), None, true, false) => Ok(Expectation::Absence { key }),
            _ => Err(ExpectationOptionsError),
        }
    }
}

/// Why a genuine file does not prove what was expected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UnexpectedError {
    #[error("the receipt proves that the operation was REFUSED ({reason})")]
    Refused { reason: &'static str },
    #[error("the file proves no refusal")]
    NotRefused,
    #[error("the receipt does not show whether the operation was carried out or refused")]
    UnknownEnding,
    #[error("the result was too large to be kept, so the receipt does not show the change")]
    ResultDropped,
    #[error("the receipt is for a change request that was NOT executed")]
    RequestNotExecuted,
    #[error("the operation did not change the expected key")]
    KeyNotChanged,
    #[error("the operation changed the key, but the receipt does not show the expected change")]
    OtherChange,
    #[error("the proof does not cover the expected key")]
    KeyNotCovered,
    #[error("the proof shows that the key was not as expected")]
    OtherContent,
}

impl Statement {
    /// Fails unless the statement proves what is expected.
    pub fn require(&self, expected: &Expectation) -> Result<(), UnexpectedError> {
        match self {
            Statement::Executed(receipt) => require_of_receipt(receipt, expected),
            Statement::Stored(proof) => require_of_proof(proof, expected),
        }
    }

    /// The report of a statement that meets this expectation.
    #[doc(hidden)]
    pub fn report_meeting(&self, expected: &Expectation) -> Report {
        let verdict = match (expected, self) {
            (Expectation::Success | Expectation::Refusal, _) => return self.report(),
            (_, Statement::Executed(_)) => "The receipt is valid, and proves the expected change.",
            (_, Statement::Stored(_)) => "The proof is valid, and shows the key as expected.",
        };
        self.report().with_verdict(verdict)
    }
}

fn require_of_receipt(
    receipt: &ProvedOperation,
    expected: &Expectation,
) -> Result<(), UnexpectedError> {
    match (receipt.ending(), expected) {
        (Ending::Unknown, _) => Err(UnexpectedError::UnknownEnding),
        (Ending::Refused, Expectation::Refusal) => Ok(()),
        (Ending::Refused, _) => Err(UnexpectedError::Refused { reason: refusal_reason(receipt) }),
        (_, Expectation::Refusal) => Err(UnexpectedError::NotRefused),
        (_, Expectation::Success) => Ok(()),
        (_, Expectation::Value { key, value }) => require_change(receipt, key, Some(value)),
        (_, Expectation::Absence { key }) => require_change(receipt, key, None),
    }
}

/// Requires that the operation gave the key this value, or deleted it, and did nothing else to it.
fn require_change(
    receipt: &ProvedOperation,
    key: &Blob,
    expected: Option<&Blob>,
) -> Result<(), UnexpectedError> {
    let mut changes = receipt.changes();
    changes.retain(|change| match change {
        KeyChange::Put { key: written, value: _ } => written == key,
        KeyChange::Delete(keys) => keys.contains(key),
    });
    if changes.is_empty() {
        return Err(explain_missing_change(receipt));
    }
    let is_expected = |change: &KeyChange| match change {
        KeyChange::Put { key: _, value } => expected.is_some() && value.as_ref() == expected,
        KeyChange::Delete(_) => expected.is_none(),
    };
    if changes.iter().all(is_expected) { Ok(()) } else { Err(UnexpectedError::OtherChange) }
}

fn explain_missing_change(receipt: &ProvedOperation) -> UnexpectedError {
    if receipt.has_unexecuted_request() {
        UnexpectedError::RequestNotExecuted
    } else if receipt.ending() == Ending::DoneWithoutResult {
        UnexpectedError::ResultDropped
    } else {
        UnexpectedError::KeyNotChanged
    }
}

fn require_of_proof(proof: &ProvedKeys, expected: &Expectation) -> Result<(), UnexpectedError> {
    match expected {
        Expectation::Success => Ok(()),
        Expectation::Refusal => Err(UnexpectedError::NotRefused),
        Expectation::Value { key, value } => require_content(proof, key, Some(value)),
        Expectation::Absence { key } => require_content(proof, key, None),
    }
}

fn require_content(
    proof: &ProvedKeys,
    key: &Blob,
    expected: Option<&Blob>,
) -> Result<(), UnexpectedError> {
    // A key outside the range is missing from the items whether it existed or not.
    if !proof.keys.contains(key) {
        return Err(UnexpectedError::KeyNotCovered);
    }
    let item = proof.items.iter().find(|item| item.key == *key);
    let stored = item.map(|item| &item.value);
    if stored == expected { Ok(()) } else { Err(UnexpectedError::OtherContent) }
}
