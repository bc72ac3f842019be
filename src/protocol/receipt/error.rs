//! Why a file gets no verdict. Every front end shows these messages, so they include the remedy.

use crate::RequiredConsent;
use crate::file::{InvalidReceipt, ReceiptFormatError};
use quorate_core::format::{DecodeError, Format, VersionError};
use quorate_core::name::Name;
use quorate_core::types::{Seq, Span, Timestamp};
use quorate_core::wire::Malformed;
use quorate_message::{Configuration, DropReason};

/// Why a file proves nothing, or not what was asked.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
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
    Evidence(DropReason),
    /// The receipt names the cluster from which this one was restored.
    #[error(
        "the receipt names the old cluster, from which this one was restored: ask for a new \
         receipt, or verify this one with the old cluster's file and id, and pass the present file \
         as the restored one"
    )]
    BeforeRestore,
    /// The receipt is genuine, but a restore has undone its operation.
    #[error(
        "the operation was UNDONE by a restore, which kept the batches up to {kept}, but not batch \
         {seq}: ask for a receipt of the restored cluster"
    )]
    Undone { seq: Seq, kept: Seq },
    /// The receipt is genuine, but does not prove what was asked.
    #[error("NOT proven: {0}")]
    NotProven(#[from] NotProvenError),
}

impl VerifyError {
    pub(crate) fn of_later_version(format: Format, epoch: &Configuration) -> VerifyError {
        VerifyError::Version(VersionError { format, found: epoch.parameters.protocol_version })
    }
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

/// Why a genuine receipt does not prove what was asked.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotProvenError {
    /// The receipt answers another question.
    #[error("the receipt is for {found}, but this question needs {needed}")]
    OtherKind { found: &'static str, needed: &'static str },
    #[error(
        "the receipt does not show whether the operation was carried out or refused: look the \
         operation up in a ledger"
    )]
    UnknownEnding,
    #[error("the receipt is about another key than the one that you asked about")]
    OtherKey,
    #[error("the receipt shows that the key was NOT in the state that you asked about")]
    OtherState,
    #[error(
        "the receipt shows no such change of the key: ask for a receipt of 'quorate history KEY'"
    )]
    NoSuchChange,
    #[error("the history shows no such change of the key")]
    NoSuchChangeInHistory,
    #[error(
        "the history does not show how the key got into this state, because it has a gap or leaves \
         out the latest change: ask for the whole history, or for a ledger"
    )]
    LastChangeHidden,
    #[error(
        "the key did NOT exist when the receipt was made, but its history does not show who deleted \
         it, or whether it ever existed: to prove only that it is absent, name no parties"
    )]
    DeletionHidden,
    #[error(
        "the receipt shows only a part of the key's history: ask for one that was made without \
         --revision and --limit. A history of over 256 changes needs a ledger"
    )]
    PartOfHistory,
    /// `how` says how the change did come about.
    #[error("the change was made WITHOUT the consent of {required}: it was made {how}")]
    MissingConsent { required: RequiredConsent, how: String },
    #[error(
        "the consent to the change is UNKNOWN, because it is from before the switch to protocol \
         version 4, or had fewer than two consents and is compacted: ask for a ledger, or let the \
         parties consent to it again"
    )]
    UnknownConsent,
    #[error("the receipt shows the party {found} as the author, and NOT {expected}")]
    OtherParty { found: Name, expected: Name },
    #[error("the receipt shows no party as the author, so it cannot prove that it was {expected}")]
    UnknownParty { expected: Name },
    #[error("the receipt {0}")]
    Outdated(#[from] OutdatedError),
}

/// Why a genuine receipt or ledger says nothing about the present. Continues "the receipt".
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OutdatedError {
    #[error("was made at {time}, which is more than {max_age} ago: ask for a new one")]
    TooOld { time: Timestamp, max_age: Span },
    #[error(
        "was made at {time}, which is more than {max_age} in the future: check this computer's clock"
    )]
    InFuture { time: Timestamp, max_age: Span },
    #[error("is signed with keys that the replicas have replaced since: ask for a new one")]
    EpochEnded,
    #[error(
        "is from a cluster that a restored one has replaced: ask for one of the restored cluster"
    )]
    Replaced,
}
