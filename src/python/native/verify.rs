//! Verifies a receipt without a connection.

use crate::failure::{Failure, Kind};
use crate::operation::invalid;
use pyo3::prelude::*;
use quorate_client::verify::{Expectation, ReceiptVerifier, VerifyError};
use quorate_receipt::{CallOptions, ExpectationOptions};
use std::path::PathBuf;

/// The options of `quorate receipt verify`.
#[derive(FromPyObject)]
pub(crate) struct Expected {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    consent: Option<Vec<String>>,
    revision: Option<u64>,
    is_read: bool,
    is_refusal: bool,
    prefix: Option<Vec<u8>>,
    code: Option<String>,
    party: Option<String>,
    input: Option<Vec<u8>>,
    output: Option<Vec<u8>>,
}

impl Expected {
    fn convert(self) -> PyResult<Expectation> {
        let consent =
            self.consent.map(|parties| parties.iter().map(|party| party.parse()).collect());
        let options = ExpectationOptions {
            is_absent: self.key.is_some() && self.value.is_none(),
            key: self.key.map(Into::into),
            value: self.value.map(Into::into),
            consent: Option::<Result<_, _>>::transpose(consent).map_err(invalid)?,
            revision: self.revision,
            is_read: self.is_read,
            is_refusal: self.is_refusal,
            call: CallOptions {
                prefix: self.prefix.map(Into::into),
                code: self.code.map(|code| code.parse()).transpose().map_err(invalid)?,
                party: self.party.map(|party| party.parse()).transpose().map_err(invalid)?,
                input: self.input.map(Into::into),
                output: self.output.map(Into::into),
            },
        };
        Ok(match options.try_into().map_err(invalid)? {
            // A proof has only one `client`, and the caller would take it for the writer.
            Expectation::ChangeOrHistory { key, value } => {
                Expectation::Change { key, value, consent: Vec::new() }
            }
            other => other,
        })
    }
}

#[derive(IntoPyObject)]
pub(crate) struct Proof {
    client: String,
    party: Option<String>,
    time: u64,
    epoch_has_ended: bool,
    has_warning: bool,
    /// As JSON.
    report: String,
}

#[pyfunction]
pub(crate) fn verify(
    receipt: &[u8],
    expected: Expected,
    cluster: PathBuf,
    cluster_id: &str,
) -> PyResult<Proof> {
    let expected = expected.convert()?;
    let cluster_id = cluster_id.parse().map_err(invalid)?;
    let verifier = ReceiptVerifier::from_file(cluster, cluster_id).map_err(Failure::of_config)?;
    let proved = verifier.verify(receipt, &expected).map_err(|error| match error {
        // The receipt may be genuine, so this must not look like a verdict.
        VerifyError::Version(_) => Failure::new(Kind::Config, error),
        _ => Failure::new(Kind::NotProven, error),
    })?;
    let report = proved.report_meeting(&expected);
    Ok(Proof {
        client: proved.client_name.to_string(),
        party: proved.party.as_ref().map(ToString::to_string),
        time: proved.time.0,
        epoch_has_ended: proved.epoch_end.is_some(),
        has_warning: report.has_warning(),
        report: serde_json::to_string(&report).expect("a report is JSON"),
    })
}
