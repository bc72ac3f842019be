//! What a receipt has proven, or why it has not.

use crate::results::{bytes_of, names, system_time};
use bytes::Bytes;
use quorate_receipt::{self as raw, ProvedOperation, Report};
use quorate_service::Service;
use quorate_service::internal::decode_call;
use std::fmt;
use std::time::SystemTime;

/// What a receipt of the key-value store has proven. It displays as the text of
/// `quorate receipt verify`, and with `{:#}` as that of `--details`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Verdict {
    /// The answer in one sentence, for people.
    pub sentence: String,
    /// Whether the key existed, if you asked for its state.
    pub exists: bool,
    /// What the key held, if you asked for its state. Unless your question names the value, the
    /// receipt of a history shows only a value of at most 256 bytes.
    pub value: Option<Bytes>,
    /// The party that made the change or sent the operation. It is `None` if that party is unknown,
    /// and never a party that has merely read the key.
    pub party: Option<String>,
    /// The parties that are known to have consented to the change.
    pub consent: Vec<String>,
    /// When the receipt was made, by the time that the replicas agreed on.
    pub time: SystemTime,
    /// Whether the replicas are known to have replaced the keys that signed the receipt. Whoever
    /// has collected the old keys of a quorum could then have forged it.
    pub epoch_has_ended: bool,
    /// Whether the cluster began with a restore, for whose data only its founders vouch.
    pub is_cluster_restored: bool,
    report: Report,
}

impl Verdict {
    pub(super) fn new(verdict: raw::Verdict) -> Verdict {
        let operation = &verdict.operation;
        Verdict {
            sentence: verdict.sentence().to_owned(),
            exists: verdict.value.is_some(),
            value: verdict.value.as_ref().and_then(|value| value.bytes.clone()).map(bytes_of),
            party: verdict.party.as_ref().map(ToString::to_string),
            consent: verdict
                .change
                .as_ref()
                .map_or_else(Vec::new, |change| names(change.cause.parties())),
            time: system_time(operation.time),
            epoch_has_ended: operation.epoch_end.is_some(),
            is_cluster_restored: operation.is_cluster_restored,
            report: verdict.report().clone(),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.fmt(out)
    }
}

/// What the receipt of a service's operation has proven.
#[non_exhaustive]
pub struct ProvedCall<S: Service> {
    /// The operation that the client signed.
    pub operation: S::Operation,
    /// What [`Service::apply`] returned. After an error, the operation had no effect.
    pub result: Result<S::Output, S::Error>,
    /// The name of the client.
    pub client: String,
    /// The party of that client, if it has one.
    pub party: Option<String>,
    /// When the operation was executed, by the time that the replicas agreed on.
    pub time: SystemTime,
    /// See [`Verdict::epoch_has_ended`].
    pub epoch_has_ended: bool,
    /// See [`Verdict::is_cluster_restored`].
    pub is_cluster_restored: bool,
}

impl<S: Service> ProvedCall<S> {
    pub(super) fn new(proved: ProvedOperation) -> Result<ProvedCall<S>, VerifyError> {
        let Some((operation, result)) = decode_call::<S>(&proved.operation, &proved.result) else {
            return Err(VerifyError::NotProven(format!(
                "NOT proven: the receipt is genuine, but shows no operation that the service {} has \
                 executed: it is for a query, a denied request or another kind of operation",
                S::NAME
            )));
        };
        Ok(ProvedCall {
            operation,
            result,
            client: proved.client_name.to_string(),
            party: proved.party.as_ref().map(ToString::to_string),
            time: system_time(proved.time),
            epoch_has_ended: proved.epoch_end.is_some(),
            is_cluster_restored: proved.is_cluster_restored,
        })
    }
}

impl<S: Service> fmt::Debug for ProvedCall<S> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = out.debug_struct("ProvedCall");
        fields.field("operation", &self.operation).field("is_ok", &self.result.is_ok());
        fields.field("client", &self.client).field("party", &self.party).finish_non_exhaustive()
    }
}

/// Why a receipt gets no verdict. Each variant has a message with the cause and the remedy.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The file is forged or damaged, or does not prove what you asked.
    #[error("{0}")]
    NotProven(String),
    /// The receipt may be genuine, but only another release of Quorate can verify it.
    #[error("{0}")]
    OtherRelease(String),
    /// The conditions of your question do not fit together.
    #[error("{0}")]
    InvalidQuestion(String),
}

quorate_core::debug_as_display!(VerifyError);

#[doc(hidden)]
impl From<raw::VerifyError> for VerifyError {
    fn from(error: raw::VerifyError) -> VerifyError {
        match error {
            raw::VerifyError::Version(_) => VerifyError::OtherRelease(error.to_string()),
            _ => VerifyError::NotProven(error.to_string()),
        }
    }
}
