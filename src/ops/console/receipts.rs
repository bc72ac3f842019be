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
use quorate_client::Error;
use quorate_client::internal::{KnownEpochs, learn_current_epoch};
use quorate_client::verify::ReceiptVerifier;
use quorate_core::crypto::Ed25519;
use quorate_core::name::Name;
use quorate_core::types::Span;
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, KvRefusal};
use quorate_message::{VerifiedGenesis, Verifier};
use quorate_receipt::{
    Question, QuestionOptions, ReceiptFormatError, VerifyError, verify_evidence,
};
use quorate_state::Denial;
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::str::FromStr;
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
    let query = KvOperation::History(latest_changes(&key));
    let history = context.store.execute_with_receipt(query).await?;
    // A refusal has a receipt, too, but it shows nothing about the key.
    let receipt = match history.result {
        Ok(_) => history.receipt,
        // A cluster without histories can still prove what the key holds.
        Err(Error::Refused(KvRefusal::Denied(Denial::NeedsVersion { .. }))) => {
            let read = context.store.execute_with_receipt(KvOperation::get(&key)).await?;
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

/// The question for a receipt. Keys, values and other bytes are in hexadecimal.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Asked {
    #[serde(default)]
    question: String,
    key: Option<String>,
    value: Option<String>,
    #[serde(default)]
    absent: bool,
    /// Parties, separated by commas.
    consent: Option<String>,
    needed: Option<usize>,
    party: Option<String>,
    revision: Option<u64>,
    max_age: Option<String>,
}

impl Asked {
    fn into_question(self) -> Result<Question, ApiError> {
        let options = QuestionOptions {
            key: parse_bytes(self.key)?,
            value: parse_bytes(self.value)?,
            is_absent: self.absent,
            consent: self.consent.as_deref().map(parse_parties).transpose()?,
            needed: self.needed,
            party: parse_text(self.party)?,
            revision: self.revision,
            max_age: parse_text::<Span>(self.max_age)?.map(Into::into),
        };
        let kind = self.question.parse().map_err(ApiError::usage)?;
        options.into_question(kind).map_err(ApiError::usage)
    }
}

fn parse_bytes(hex: Option<String>) -> Result<Option<Blob>, ApiError> {
    hex.map(|hex| parse_key(&hex).map(Blob::from)).transpose()
}

fn parse_text<T: FromStr<Err: Display>>(text: Option<String>) -> Result<Option<T>, ApiError> {
    text.map(|text| text.parse().map_err(ApiError::usage)).transpose()
}

fn parse_parties(names: &str) -> Result<Vec<Name>, ApiError> {
    names.split(',').map(|name| name.trim().parse::<Name>().map_err(ApiError::usage)).collect()
}

#[derive(Default, Serialize)]
pub(super) struct Verification {
    /// Whether the file is genuine, and proves what was asked.
    is_valid: bool,
    /// The first line of the command's output, for a valid file.
    verdict: Option<String>,
    /// The rest of that output.
    facts: Vec<(String, String)>,
    is_cluster_restored: bool,
    /// Why the file is not valid.
    problem: Option<String>,
    /// Whether the cluster has just confirmed that the console knows the latest epoch.
    is_epoch_current: bool,
}

pub(super) async fn verify_file(
    State(context): State<Arc<Context>>,
    Query(asked): Query<Asked>,
    request: Request,
) -> Result<Json<Verification>, ApiError> {
    let question = asked.into_question()?;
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
        verify(epochs.into_genesis(), &file, &question)
    });
    let verification = verification.await.map_err(ApiError::internal)??;
    Ok(Json(Verification { is_epoch_current, ..verification }))
}

fn verify(
    genesis: Arc<VerifiedGenesis>,
    file: &[u8],
    question: &Question,
) -> Result<Verification, ApiError> {
    let is_cluster_restored = genesis.origin.is_some();
    let report = match verify_evidence(&Verifier::new(Arc::clone(&genesis), Ed25519), file) {
        Err(VerifyError::NotEvidence) => {
            let verdict = ReceiptVerifier::from_genesis(genesis).raw_verify(file, question);
            verdict.map(|verdict| verdict.report().clone())
        }
        Ok(_) if *question != Question::Operation => {
            return Ok(Verification::failed("this is evidence, but your question needs a receipt"));
        }
        conflict => conflict.map(|conflict| conflict.report()),
    };
    match report {
        Ok(report) => Ok(Verification {
            is_valid: true,
            verdict: Some(report.verdict().to_owned()),
            facts: report.to_rows(),
            is_cluster_restored,
            ..Verification::default()
        }),
        // The file may be genuine, so this must not look like a verdict.
        Err(error @ VerifyError::Version(_)) => Err(ApiError::refused(error)),
        Err(VerifyError::Format(ReceiptFormatError::NoHead)) => Ok(Verification::failed(
            "this is no receipt or evidence: choose a file that Quorate saved",
        )),
        Err(VerifyError::NotProven(reason)) => Ok(Verification::failed(reason)),
        Err(error) => Ok(Verification::failed(error)),
    }
}

impl Verification {
    fn failed(problem: impl ToString) -> Verification {
        Verification { problem: Some(problem.to_string()), ..Verification::default() }
    }
}
