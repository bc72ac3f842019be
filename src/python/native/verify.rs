//! Verifies a receipt without a connection.

use crate::failure::{Failure, Kind};
use crate::operation::invalid;
use pyo3::prelude::*;
use quorate_client::verify::ReceiptVerifier;
use quorate_core::crypto::ClusterId;
use quorate_receipt::{Question, QuestionOptions, VerifyError};
use std::path::PathBuf;
use std::time::Duration;

/// Python's `Question`.
#[derive(FromPyObject)]
pub(crate) struct Asked {
    kind: String,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    is_absent: bool,
    consent: Option<Vec<String>>,
    needed: Option<usize>,
    party: Option<String>,
    revision: Option<u64>,
    /// In seconds.
    max_age: Option<f64>,
}

impl Asked {
    fn into_question(self) -> PyResult<Question> {
        let consent =
            self.consent.map(|parties| parties.iter().map(|party| party.parse()).collect());
        let options = QuestionOptions {
            key: self.key.map(Into::into),
            value: self.value.map(Into::into),
            is_absent: self.is_absent,
            consent: Option::<Result<_, _>>::transpose(consent).map_err(invalid)?,
            needed: self.needed,
            party: self.party.map(|party| party.parse()).transpose().map_err(invalid)?,
            revision: self.revision,
            max_age: self.max_age.map(Duration::try_from_secs_f64).transpose().map_err(invalid)?,
        };
        options.into_question(self.kind.parse().map_err(invalid)?).map_err(invalid)
    }
}

#[derive(IntoPyObject)]
pub(crate) struct Verdict {
    sentence: String,
    exists: bool,
    value: Option<Vec<u8>>,
    party: Option<String>,
    consent: Vec<String>,
    time: u64,
    epoch_has_ended: bool,
    is_cluster_restored: bool,
    /// The report as JSON.
    report: String,
}

#[pyfunction]
pub(crate) fn verify(
    receipt: &[u8],
    question: Asked,
    cluster: PathBuf,
    cluster_id: &str,
    restored: Option<PathBuf>,
) -> PyResult<Verdict> {
    let question = question.into_question()?;
    cluster_id.parse::<ClusterId>().map_err(invalid)?;
    let mut verifier =
        ReceiptVerifier::from_file(cluster, cluster_id).map_err(Failure::of_config)?;
    if let Some(path) = restored {
        verifier = verifier.restored_as(path).map_err(Failure::of_config)?;
    }
    let verdict = verifier.raw_verify(receipt, &question).map_err(|error| match error {
        // The receipt may be genuine, so this must not look like a verdict.
        VerifyError::Version(_) => Failure::new(Kind::Config, error),
        _ => Failure::new(Kind::NotProven, error),
    })?;
    let operation = &verdict.operation;
    let consent = verdict.change.as_ref().map_or(&[][..], |change| change.cause.parties());
    Ok(Verdict {
        sentence: verdict.sentence().to_owned(),
        exists: verdict.value.is_some(),
        value: verdict.value.as_ref().and_then(|value| Some(value.bytes.as_ref()?.to_vec())),
        party: verdict.party.as_ref().map(ToString::to_string),
        consent: consent.iter().map(ToString::to_string).collect(),
        time: operation.time.0,
        epoch_has_ended: operation.epoch_end.is_some(),
        is_cluster_restored: operation.is_cluster_restored,
        report: serde_json::to_string(verdict.report()).expect("a report is JSON"),
    })
}
