//! The change requests that the store keeps.
//!
//! The list has only their headers, and the page fetches one diff when the user asks for it. Any
//! party may propose large values, so a list with diffs would let one party make the view unusable
//! for all.

use super::diffs::{Diff, describe_edit};
use super::{ApiError, Context};
use axum::Json;
use axum::extract::{Query, State};
use quorate_admin::store_output::{ListedRequest, RequestReport};
use quorate_core::quote;
use quorate_kv::{ChangeRequest, RequestStatus};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::sync::Arc;

#[derive(Serialize)]
pub(super) struct Requests {
    requests: Vec<RequestHeader>,
}

#[derive(Serialize)]
struct RequestHeader {
    #[serde(flatten)]
    request: ListedRequest,
    /// Quoted and truncated.
    first_key: String,
}

#[derive(Deserialize)]
pub(super) struct OneRequest {
    number: u64,
}

#[derive(Serialize)]
pub(super) struct RequestDetails {
    diffs: Vec<Diff>,
}

/// Lists the open requests first, and then the latest.
pub(super) async fn list_requests(
    State(context): State<Arc<Context>>,
) -> Result<Json<Requests>, ApiError> {
    let mut all = context.store.raw_change_requests().await?;
    all.sort_by_key(|request| Reverse((request.status == RequestStatus::Open, request.number)));
    let header = |request: &ChangeRequest| RequestHeader {
        request: ListedRequest::new(request),
        first_key: quote::key(&request.first_key),
    };
    Ok(Json(Requests { requests: all.iter().map(header).collect() }))
}

pub(super) async fn get_request(
    State(context): State<Arc<Context>>,
    Query(OneRequest { number }): Query<OneRequest>,
) -> Result<Json<RequestDetails>, ApiError> {
    let requested = context.store.raw_change_request(number).await?;
    let report = RequestReport::fetch(&context.store, requested).await?;
    // Comparing large values can take seconds, which must not delay the other views.
    let compare =
        move || report.diffs().map(|(title, lines)| describe_edit(title, &lines)).collect();
    let diffs = tokio::task::spawn_blocking(compare).await.map_err(ApiError::internal)?;
    Ok(Json(RequestDetails { diffs }))
}
