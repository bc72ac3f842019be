//! Downloads proofs, and verifies files as `quorate receipt verify` and `quorate evidence verify` do.

use super::data::parse_key;
use super::history::OneKey;
use super::{ApiError, Context};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use quorate_client::{Freshness, KeyRange, Range};
use quorate_core::crypto::Ed25519;
use quorate_message::Verifier;
use quorate_session::receipt::ReceiptFormatError;
use quorate_session::statement::{self, Report, Statement, VerifyError};
use serde::Serialize;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Maximum bytes of a file to verify.
pub(super) const MAX_FILE_BYTES: usize = 16 << 20;

/// Bounds the files that are in memory, and the threads that verify them.
static VERIFICATIONS: Semaphore = Semaphore::const_new(2);

pub(super) async fn get_proof(
    State(context): State<Arc<Context>>,
    Query(OneKey { key }): Query<OneKey>,
) -> Result<Response, ApiError> {
    let (store, key) = (&context.store, parse_key(&key)?);
    let exists = store.get(&key).await?.found.is_some();
    let range = Range::of(KeyRange::single(&key));
    let (read, proof) = store.range_with_proof(range, Freshness::default()).await?;
    if exists && read.found.items.is_empty() {
        let message = "there is no proof of this key yet, because it was created after the latest stable \
                       checkpoint: retry after the next one";
        return Err(ApiError::new(StatusCode::CONFLICT, "no_proof", message));
    }
    let headers = [
        (CONTENT_TYPE, "application/octet-stream"),
        (CONTENT_DISPOSITION, "attachment; filename=\"key.proof\""),
    ];
    Ok((headers, proof.to_bytes()).into_response())
}

#[derive(Default, Serialize)]
pub(super) struct Verification {
    is_valid: bool,
    kind: Option<FileKind>,
    facts: Vec<(String, String)>,
    problem: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum FileKind {
    Evidence,
    Receipt,
    Proof,
}

pub(super) async fn verify_file(
    State(context): State<Arc<Context>>,
    request: Request,
) -> Result<Json<Verification>, ApiError> {
    let permit = VERIFICATIONS.acquire().await.map_err(ApiError::internal)?;
    let file = Bytes::from_request(request, &()).await.map_err(|rejection| {
        let message = format!(
            "cannot read the file, which may have at most {} MiB: use 'quorate receipt verify'",
            MAX_FILE_BYTES >> 20
        );
        ApiError::new(rejection.status(), "usage", message)
    })?;
    let verification = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        match verify(&context.observer.verifier, &file) {
            Ok((kind, report)) => Verification {
                is_valid: true,
                kind: Some(kind),
                facts: report.to_rows(),
                problem: None,
            },
            Err(error) => {
                Verification { problem: Some(explain(&error)), ..Verification::default() }
            }
        }
    });
    Ok(Json(verification.await.map_err(ApiError::internal)?))
}

fn explain(error: &VerifyError) -> String {
    match error {
        VerifyError::Format(ReceiptFormatError::NoHead) => {
            "this is no proof, receipt or evidence: choose a file that Quorate saved".to_owned()
        }
        error => error.to_string(),
    }
}

fn verify(verifier: &Verifier<Ed25519>, file: &[u8]) -> Result<(FileKind, Report), VerifyError> {
    match statement::verify_evidence(verifier, file) {
        Err(VerifyError::NotEvidence) => {}
        result => return Ok((FileKind::Evidence, result?.report())),
    }
    let statement = statement::verify(verifier, file)?;
    let kind = match statement {
        Statement::Executed(_) => FileKind::Receipt,
        Statement::Stored(_) => FileKind::Proof,
    };
    Ok((kind, statement.report()))
}
