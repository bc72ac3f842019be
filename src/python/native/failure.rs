//! Sorts errors by whether the operation may have had an effect. `_errors.py` has the exceptions.

use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use quorate_client::Error;
use quorate_kv::KvRefusal;
use quorate_session::SubmitError;
use quorate_state::Denial;

pyo3::create_exception!(_native, NativeError, PyException);

/// Each kind has a Python exception of the same name, with `Error` appended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Refused,
    Compacted,
    LeaseLost,
    Unavailable,
    NotSent,
    OutcomeUnknown,
    Closed,
    Config,
    NotProven,
}

pub(crate) struct Failure {
    kind: Kind,
    message: String,
    /// Only a refusal has a reason and a receipt.
    reason: String,
    pub(crate) receipt: Option<Vec<u8>>,
}

impl Failure {
    pub(crate) fn new(kind: Kind, message: impl ToString) -> Failure {
        Failure { kind, message: message.to_string(), reason: String::new(), receipt: None }
    }

    pub(crate) fn closed() -> Failure {
        Failure::new(Kind::Closed, "the client is closed: create a new one")
    }

    pub(crate) fn of_config(error: impl ToString) -> Failure {
        Failure::new(Kind::Config, error)
    }

    /// A read has no outcome that could be unknown, so its message must not speak of one.
    pub(crate) fn of_read(error: Error) -> Failure {
        match error {
            Error::Closed => Failure::closed(),
            Error::Refused(refusal) => Failure::of_refusal(&refusal),
            Error::Unknown { declined: Some(refusal), .. } => {
                Failure::new(Kind::Unavailable, refusal)
            }
            Error::Unknown { declined: None, missing } => {
                Failure::new(Kind::Unavailable, Error::NoQuorum { missing })
            }
            Error::Unreadable => Failure::new(Kind::Unavailable, error),
            error => Failure::of_write(error),
        }
    }

    pub(crate) fn of_write(error: Error) -> Failure {
        let refused =
            |reason: &str| Failure { reason: reason.into(), ..Failure::new(Kind::Refused, &error) };
        let kind = match &error {
            // The operation was executed, and only its result was dropped.
            Error::Refused(KvRefusal::Denied(denial @ Denial::ResultTooLarge { .. })) => {
                return Failure::new(Kind::OutcomeUnknown, denial);
            }
            Error::Refused(refusal) => return Failure::of_refusal(refusal),
            Error::NotAuthorised(_) => return refused("client not listed"),
            Error::InvalidRequest(SubmitError::TooManyBytes { .. }) => {
                return refused("request too large");
            }
            Error::InvalidRequest(_) | Error::NotSent { .. } => Kind::NotSent,
            _ if error.may_have_taken_effect() => Kind::OutcomeUnknown,
            _ => Kind::Unavailable,
        };
        Failure::new(kind, error)
    }

    fn of_refusal(refusal: &KvRefusal) -> Failure {
        let kind = match refusal {
            KvRefusal::Compacted => Kind::Compacted,
            KvRefusal::NoLease { .. } => Kind::LeaseLost,
            _ => Kind::Refused,
        };
        let reason = quorate_receipt::name_of_refusal(refusal).into();
        Failure { reason, ..Failure::new(kind, refusal) }
    }
}

impl From<Failure> for PyErr {
    fn from(Failure { kind, message, reason, receipt }: Failure) -> PyErr {
        NativeError::new_err((format!("{kind:?}Error"), message, reason, receipt))
    }
}
