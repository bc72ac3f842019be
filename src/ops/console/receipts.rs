//! Downloads receipts, and verifies files as `quorate receipt verify` and `quorate evidence verify`
//! do.

use super::data::parse_key;
use super::history::{OneKey, latest_changes};
use super::{ApiError, Context};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use quorate_client::internal::{KnownEpochs, learn_current_epoch};
use quorate_client::{Denial, Error, KvRefusal};
use quorate_core::crypto::Ed25519;
use quorate_core::name::Name;
use quorate_core::wire::Blob;
use quorate_message::Verifier;
use quorate_receipt::ReceiptFormatError;
use quorate_receipt::{Expectation, ExpectationOptions, Report, VerifyError};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Maximum bytes of a file to verify.
pub(super) const MAX_FILE_BYTES: usize = 16 << 20;

/// Bounds the files that are in memory, and the threads that verify them.
static VERIFICATIONS: Semaphore = Semaphore::const_new(2);

pub(super) async fn get_receipt(
    State(context): State<Arc<Context>>,
    Query(OneKey { key }): Query<OneKey>,
) -> Result<Response, ApiError> {
    let key = parse_key(&key)?;
    let history = context.store.history_with_receipt(latest_changes(&key)).await?;
    // A refusal has a receipt, too, but it shows nothing about the key.
    let receipt = match history.result {
        Ok(_) => history.receipt,
        // A cluster without histories can still prove what the key holds.
        Err(Error::Service(KvRefusal::Denied(Denial::NeedsVersion { .. }))) => {
            let read = context.store.get_with_receipt(key).await?;
            read.result?;
            read.receipt
        }
        Err(error) => return Err(error.into()),
    };
    let receipt = receipt
        .map_err(|failure| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "no_receipt", failure))?;
    let headers = [
        (CONTENT_TYPE, "application/octet-stream"),
        (CONTENT_DISPOSITION, "attachment; filename=\"key.receipt\""),
    ];
    Ok((headers, receipt.to_bytes()).into_response())
}

/// What the file must prove. The key and the value are in hexadecimal.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Expected {
    expect_key: Option<String>,
    expect_value: Option<String>,
    /// Parties, separated by commas.
    expect_consent: Option<String>,
    expect_revision: Option<u64>,
    #[serde(default)]
    expect_absent: bool,
    #[serde(default)]
    expect_read: bool,
    #[serde(default)]
    expect_refusal: bool,
}

impl Expected {
    fn parse(&self) -> Result<Expectation, ApiError> {
        let parse_bytes = |hex: &str| parse_key(hex).map(Blob::from);
        let options = ExpectationOptions {
            key: self.expect_key.as_deref().map(parse_bytes).transpose()?,
            value: self.expect_value.as_deref().map(parse_bytes).transpose()?,
            consent: self.expect_consent.as_deref().map(parse_parties).transpose()?,
            revision: self.expect_revision,
            is_absent: self.expect_absent,
            is_read: self.expect_read,
            is_refusal: self.expect_refusal,
            call: Default::default(),
        };
        Expectation::try_from(options).map_err(wrong_usage)
    }
}

fn parse_parties(names: &str) -> Result<Vec<Name>, ApiError> {
    names.split(',').map(|name| name.trim().parse::<Name>().map_err(wrong_usage)).collect()
}

fn wrong_usage(problem: impl ToString) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, "usage", problem.to_string())
}

#[derive(Default, Serialize)]
pub(super) struct Verification {
    /// Whether the file is genuine, and proves what was expected.
    is_valid: bool,
    kind: Option<FileKind>,
    /// What a genuine file proves, even if that was not expected.
    facts: Vec<(String, String)>,
    problem: Option<String>,
    /// The first line of the command's output, for a valid file.
    verdict: Option<String>,
    /// Whether the verdict warns, e.g. of an ended epoch or of a request that was not executed.
    has_warning: bool,
    /// Whether the cluster has just confirmed that the console knows the latest epoch.
    is_epoch_current: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum FileKind {
    Evidence,
    Receipt,
}

pub(super) async fn verify_file(
    State(context): State<Arc<Context>>,
    Query(expected): Query<Expected>,
    request: Request,
) -> Result<Json<Verification>, ApiError> {
    let expected = expected.parse()?;
    let permit = VERIFICATIONS.acquire().await.map_err(ApiError::internal)?;
    let file = Bytes::from_request(request, &()).await.map_err(|rejection| {
        let message = format!(
            "cannot read the file, which may have at most {} MiB: use 'quorate receipt verify'",
            MAX_FILE_BYTES >> 20
        );
        ApiError::new(rejection.status(), "usage", message)
    })?;
    // Operators need to verify evidence during an outage, too. The page then warns.
    let client = context.store.client();
    let is_epoch_current = learn_current_epoch(client).await.is_ok();
    let epochs = KnownEpochs::of(client).await?;
    let verification = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let verifier = Verifier::new(epochs.into_genesis(), Ed25519);
        verify(&verifier, &file, &expected)
    });
    let verification = match verification.await.map_err(ApiError::internal)? {
        Ok(verification) => verification,
        // The file may be genuine, so this must not look like a verdict.
        Err(VerifyError::Version(error)) => return Err(ApiError::refused(error)),
        Err(error) => Verification { problem: Some(explain(&error)), ..Verification::default() },
    };
    Ok(Json(Verification { is_epoch_current, ..verification }))
}

fn explain(error: &VerifyError) -> String {
    match error {
        VerifyError::Format(ReceiptFormatError::NoHead) => {
            "this is no receipt or evidence: choose a file that Quorate saved".to_owned()
        }
        error => error.to_string(),
    }
}

fn verify(
    verifier: &Verifier<Ed25519>,
    file: &[u8],
    expected: &Expectation,
) -> Result<Verification, VerifyError> {
    match quorate_receipt::verify_evidence(verifier, file) {
        Err(VerifyError::NotEvidence) => {}
        result => {
            let is_unexpected = *expected != Expectation::Success;
            let problem = is_unexpected.then(|| "evidence proves nothing about keys".to_owned());
            return Ok(Verification::of_genuine(FileKind::Evidence, &result?.report(), problem));
        }
    }
    let statement = quorate_receipt::verify(verifier, file)?;
    let problem = statement.require(expected).err().map(|error| error.to_string());
    Ok(Verification::of_genuine(FileKind::Receipt, &statement.report_meeting(expected), problem))
}

impl Verification {
    fn of_genuine(kind: FileKind, report: &Report, problem: Option<String>) -> Verification {
        let is_valid = problem.is_none();
        Verification {
            is_valid,
            kind: Some(kind),
            facts: report.to_rows(),
            problem,
            verdict: is_valid.then(|| report.verdict()),
            has_warning: report.has_warning(),
            ..Verification::default()
        }
    }
}
