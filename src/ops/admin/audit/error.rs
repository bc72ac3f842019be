//! Why an audit fails.

use quorate_core::panic_guard::Panicked;
use quorate_core::types::{Seq, Timestamp};
use quorate_ledger::FileError;
use quorate_receipt::{OutdatedError, RequiredConsent, VerifyError};

#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Evidence(#[from] VerifyError),
    /// A faulty quorum can sign a state over which the service panics.
    #[error(
        "the state cannot be read ({0}): this binary has another service or version than the cluster, \
         or more than f replicas signed a false state"
    )]
    UnreadableState(Panicked),
    #[error(
        "the {input} is empty, and anyone can write an empty file: use another copy, or pass \
         --allow-empty if the cluster had executed nothing"
    )]
    Empty { input: &'static str },
    #[error(
        "the ledger lacks the batches {first} to {last}: its follower was offline, or batches were \
         removed; add a ledger that has them, or ask only about the time --since then"
    )]
    Gap { first: Seq, last: Seq },
    #[error(
        "the ledger does not cover the time {0}: it must begin before that time, and have all \
         later batches; add another ledger, or choose another time"
    )]
    NotCovered(Timestamp),
    #[error(
        "the ledger begins or resumes with a state that only old keys have signed, so it proves \
         nothing up to batch {through}: add an earlier ledger, or begin after that batch"
    )]
    DoubtfulStart { through: Seq },
    #[error(
        "the ledger lacks the signatures of its checkpoints after number {0}, so it has no recent \
         state to save: use another copy"
    )]
    NoRecentState(Seq),
    #[error(
        "the {input} ends at batch {reached}, before {required}: it is older, or batches were \
         removed; use another copy"
    )]
    EndsEarly { input: &'static str, reached: Seq, required: Seq },
    #[error("NOT proven: the ledger {0}")]
    Outdated(#[from] OutdatedError),
    #[error(
        "a restore has UNDONE the batches after number {kept}, and this shows some of them: ask for a \
         ledger of the restored cluster"
    )]
    Undone { kept: Seq },
    #[error(
        "NOT proven: these changes under {prefix} were made WITHOUT the consent of {consent}:\n{table}"
    )]
    WithoutConsent { prefix: String, consent: RequiredConsent, table: String },
    #[error("the ledger is valid, but shows no key that begins with {0}: check the prefix")]
    UnknownPrefix(String),
    #[error("no client was named {0:?} by the end of the ledger: see 'quorate client list'")]
    UnknownClient(String),
    #[error(
        "the ledgers have no batch or checkpoint in common, so they cannot be compared: run \
         'quorate ledger follow' on the shorter one"
    )]
    NoOverlap,
}
