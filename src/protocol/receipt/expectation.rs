//! Compares a statement with what the user wanted to know.
//!
//! Genuine signatures are not enough. A refused put, a transaction that took its other branch and a
//! change request that nobody approved all have genuine receipts, which contain the key and the
//! value.

use crate::describe::operations::refusal_reason;
use crate::effects::{Ending, KeyChange, ProvedCall};
use crate::file::ProvedOperation;
use crate::history::who_agreed;
use crate::report::Report;
use quorate_core::name::Name;
use quorate_core::types::Digest;
use quorate_core::wire::Blob;
use quorate_kv::ChangeCause;

/// What a receipt must prove.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Expectation {
    /// Anything but a refusal. The caller must still read what the statement says.
    Success,
    /// An operation was refused. It may be any operation.
    Refusal,
    /// The operation changed this key. If `consent` names parties, a history with this present
    /// state passes, too. Otherwise it does not, so that its reader cannot pose as the writer.
    Change {
        key: Blob,
        /// The value that it wrote. `None` if it deleted the key, which need not have existed.
        value: Option<Blob>,
        /// Parties that approved it in a change request. If there are none, one client may have
        /// acted alone.
        consent: Vec<Name>,
    },
    /// A [`Change`](Expectation::Change) without consent, or a history with this present state. It is
    /// for callers that show only the report, which tells a reader from a writer.
    #[doc(hidden)]
    ChangeOrHistory { key: Blob, value: Option<Blob> },
    /// The operation read this key's history, which has this change at this revision. Later ones may
    /// have undone it.
    ChangeAt { revision: u64, key: Blob, value: Option<Blob>, consent: Vec<Name> },
    /// The operation was a plain get of this key, or read its history, and found this value, or none.
    ///
    /// That was true at the receipt's `time`, so check that it is recent enough. For example, every
    /// key was absent before it was written.
    Read { key: Blob, value: Option<Blob> },
    /// A program has accepted a call.
    Call(ExpectedCall),
    /// A program has refused a call by its own rules. The `output` is its reason.
    RefusedCall(ExpectedCall),
}

/// The call that a receipt must prove. A field that is `None` may have any value, so the caller must
/// read it from the statement.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ExpectedCall {
    /// The prefix of the program.
    pub prefix: Blob,
    /// The SHA-256 of the module that ran.
    pub code: Option<Digest>,
    /// The party that called.
    pub party: Option<Name>,
    pub input: Option<Blob>,
    pub output: Option<Blob>,
}

/// An [`Expectation`] as the command line, the gateway and the console receive it.
#[doc(hidden)]
pub struct ExpectationOptions {
    pub key: Option<Blob>,
    pub value: Option<Blob>,
    pub consent: Option<Vec<Name>>,
    pub revision: Option<u64>,
    pub is_absent: bool,
    pub is_read: bool,
    pub is_refusal: bool,
    pub call: CallOptions,
}

/// The part of [`ExpectationOptions`] that describes a call.
#[doc(hidden)]
#[derive(Default, PartialEq, Eq)]
pub struct CallOptions {
    pub prefix: Option<Blob>,
    pub code: Option<Digest>,
    pub party: Option<Name>,
    pub input: Option<Blob>,
    pub output: Option<Blob>,
}

/// The options do not describe one expectation.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ExpectationOptionsError {
    #[error(
        "the expectation is incomplete or contradictory: expect a key with a value, a key that is \
         absent, or only a refusal"
    )]
    Unclear,
    #[error("the expected consent names no party: name at least one")]
    NoParty,
    #[error("a read shows no consent: expect either a read or a consent")]
    ConsentInRead,
    #[error(
        "the expected call is incomplete or contradictory: name the prefix of its program, and \
         expect no key"
    )]
    UnclearCall,
    #[error("a revision names one change in a history: expect a key with it, and no read")]
    UnclearRevision,
}

impl TryFrom<ExpectationOptions> for Expectation {
    type Error = ExpectationOptionsError;

    fn try_from(options: ExpectationOptions) -> Result<Expectation, ExpectationOptionsError> {
        let ExpectationOptions {
            key,
            value,
            consent,
            revision,
            is_absent,
            is_read,
            is_refusal,
            call,
        } = options;
        if revision.is_some() && (key.is_none() || is_read) {
            return Err(ExpectationOptionsError::UnclearRevision);
        }
        if call != CallOptions::default() {
            let expects_key = key.is_some() || value.is_some() || consent.is_some();
            let expects_more = expects_key || is_absent || is_read;
            let CallOptions { prefix, code, party, input, output } = call;
            let prefix = prefix.filter(|_| !expects_more);
            let prefix = prefix.ok_or(ExpectationOptionsError::UnclearCall)?;
            let call = ExpectedCall { prefix, code, party, input, output };
            return Ok(if is_refusal {
                Expectation::RefusedCall(call)
            } else {
                Expectation::Call(call)
            });
        }
        let Some(key) = key else {
            if value.is_some() || consent.is_some() || is_absent || is_read {
                return Err(ExpectationOptionsError::Unclear);
            }
            return Ok(if is_refusal { Expectation::Refusal } else { Expectation::Success });
        };
        if is_refusal || value.is_some() == is_absent {
            return Err(ExpectationOptionsError::Unclear);
        }
        let consent = match consent {
            None if is_read => return Ok(Expectation::Read { key, value }),
            None => Vec::new(),
            Some(_) if is_read => return Err(ExpectationOptionsError::ConsentInRead),
            // An empty list is the caller's mistake, and would check nothing.
            Some(consent) if consent.is_empty() => return Err(ExpectationOptionsError::NoParty),
            Some(consent) => consent,
        };
        Ok(match revision {
            Some(revision) => Expectation::ChangeAt { revision, key, value, consent },
            None if consent.is_empty() => Expectation::ChangeOrHistory { key, value },
            None => Expectation::Change { key, value, consent },
        })
    }
}

/// Why a genuine file does not prove what was expected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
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
    #[error("the key was changed, but the receipt does not show the expected change")]
    OtherChange,
    #[error("the client \"{client}\" made the change ALONE, without a change request")]
    MadeAlone { client: Name },
    #[error("the change was made WITHOUT the consent of \"{party}\"")]
    MissingConsent { party: Name },
    #[error("the receipt is for a read, which shows no change")]
    OnlyRead,
    #[error("the receipt is not for a plain get of the latest value of one key")]
    NotRead,
    #[error("the receipt is for a read of another key")]
    OtherKey,
    #[error("the read shows that the key was not as expected")]
    OtherContent,
    #[error("the receipt is for a call of a program, and shows its input and output, but no keys")]
    KeysOfCall,
    #[error("the receipt shows no call that a program has accepted")]
    NotCall,
    #[error("the receipt shows no call that a program has refused by its own rules")]
    NotRefusedCall,
    #[error("the receipt is for a call with another {field} than the expected one")]
    OtherCall { field: &'static str },
    #[error("a revision was expected, but the receipt is not for the history of a key")]
    NotHistory,
    #[error("the history shows that the key's present state is NOT the expected one")]
    OtherPresentState,
    #[error("this page of the history does not show which change was the key's last")]
    NoLastChange,
    #[error("this page of the history shows no change at revision {revision}")]
    NoChangeAt { revision: u64 },
    #[error(
        "the consent to the change is UNKNOWN: it is from before the switch to protocol version 4, \
         or it had fewer than two consents and is compacted"
    )]
    UnknownConsent,
    #[error("NO change request made the change; its cause is \"{cause}\"")]
    NoChangeRequest { cause: &'static str },
}

impl ProvedOperation {
    /// Fails unless the statement proves what is expected.
    pub fn require(&self, expected: &Expectation) -> Result<(), UnexpectedError> {
        match (self.ending(), expected) {
            (Ending::Unknown, _) => Err(UnexpectedError::UnknownEnding),
            (Ending::Refused, Expectation::Refusal) => Ok(()),
            (_, Expectation::RefusedCall(expected)) => {
                require_call(&self.refused_call().ok_or(UnexpectedError::NotRefusedCall)?, expected)
            }
            (Ending::Refused, _) => Err(UnexpectedError::Refused { reason: refusal_reason(self) }),
            (_, Expectation::Refusal) => Err(UnexpectedError::NotRefused),
            (_, Expectation::Success) => Ok(()),
            (_, Expectation::Read { key, value }) => match self.history() {
                Some(history) => history.require(key, None, value.as_ref(), &[]),
                None => require_read(self, key, value.as_ref()),
            },
            (_, Expectation::Call(expected)) => {
                require_call(&self.accepted_call().ok_or(UnexpectedError::NotCall)?, expected)
            }
            (_, Expectation::Change { key, value, consent }) => {
                if let Some(history) = self.history()
                    && !consent.is_empty()
                {
                    return history.require(key, None, value.as_ref(), consent);
                }
                require_change(self, key, value.as_ref())?;
                consent.iter().try_for_each(|party| require_consent(self, party))
            }
            (_, Expectation::ChangeOrHistory { key, value }) => match self.history() {
                Some(history) => history.require(key, None, value.as_ref(), &[]),
                None => require_change(self, key, value.as_ref()),
            },
            (_, Expectation::ChangeAt { revision, key, value, consent }) => {
                let history = self.history().ok_or(UnexpectedError::NotHistory)?;
                history.require(key, Some(*revision), value.as_ref(), consent)
            }
        }
    }

    /// The report of a statement that meets this expectation.
    #[doc(hidden)]
    pub fn report_meeting(&self, expected: &Expectation) -> Report {
        let report = self.report();
        match (expected, self.history()) {
            (Expectation::Success | Expectation::Refusal, _)
            | (Expectation::ChangeAt { .. }, None) => report,
            (Expectation::Call(_), _) => {
                report.with_verdict("The receipt is valid, and proves the expected call.")
            }
            (Expectation::RefusedCall(_), _) => report.with_verdict(
                "The receipt is valid, and proves that the program REFUSED the expected call.",
            ),
            (Expectation::Change { .. } | Expectation::ChangeOrHistory { .. }, None) => {
                report.with_verdict(verdict_on_change(self))
            }
            (Expectation::Read { .. }, None) => report.with_verdict(format!(
                "The receipt is valid, and proves the expected read AS OF {}.",
                self.time
            )),
            (
                Expectation::Change { .. }
                | Expectation::ChangeOrHistory { .. }
                | Expectation::Read { .. },
                Some(history),
            ) => history.with_verdict_on_change(report, None),
            (Expectation::ChangeAt { revision, .. }, Some(history)) => {
                history.with_verdict_on_change(report, Some(*revision))
            }
        }
    }
}

/// Names who made the change, because a put from before its key's policy looks like any other.
fn verdict_on_change(receipt: &ProvedOperation) -> String {
    let parties = receipt.consenting_parties();
    let cause = parties.map_or(ChangeCause::Alone, |parties| ChangeCause::Consent(parties.into()));
    let authors = who_agreed(&cause, Some(&receipt.client_name));
    format!("The receipt is valid, and proves the expected change. {authors}")
}

fn require_call(call: &ProvedCall, expected: &ExpectedCall) -> Result<(), UnexpectedError> {
    let ExpectedCall { prefix, code, party, input, output } = expected;
    let comparisons = [
        ("prefix", *prefix == call.prefix),
        ("code", code.is_none_or(|code| code == call.code)),
        ("party", party.as_ref().is_none_or(|party| *party == call.party)),
        ("input", input.as_ref().is_none_or(|input| *input == call.input)),
        ("output", output.as_ref().is_none_or(|output| *output == call.output)),
    ];
    let difference = comparisons.into_iter().find(|(_, is_equal)| !is_equal);
    difference.map_or(Ok(()), |(field, _)| Err(UnexpectedError::OtherCall { field }))
}

fn require_consent(receipt: &ProvedOperation, party: &Name) -> Result<(), UnexpectedError> {
    match receipt.consenting_parties() {
        Some(parties) if parties.contains(party) => Ok(()),
        Some(_) => Err(UnexpectedError::MissingConsent { party: party.clone() }),
        None => Err(UnexpectedError::MadeAlone { client: receipt.client_name.clone() }),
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
    } else if receipt.accepted_call().is_some() {
        UnexpectedError::KeysOfCall
    } else if receipt.plain_get().is_some() || receipt.history().is_some() {
        UnexpectedError::OnlyRead
    } else if receipt.ending() == Ending::DoneWithoutResult {
        UnexpectedError::ResultDropped
    } else {
        UnexpectedError::KeyNotChanged
    }
}

fn require_read(
    receipt: &ProvedOperation,
    key: &Blob,
    expected: Option<&Blob>,
) -> Result<(), UnexpectedError> {
    let read = receipt.plain_get().ok_or(UnexpectedError::NotRead)?;
    if read.key != *key {
        return Err(UnexpectedError::OtherKey);
    }
    if read.value.as_ref() == expected { Ok(()) } else { Err(UnexpectedError::OtherContent) }
}
