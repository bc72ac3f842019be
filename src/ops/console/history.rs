//! One key, and its history.

use super::data::parse_key;
use super::{ApiError, Context};
use axum::Json;
use axum::extract::{Query, State};
use quorate_admin::store_output::{HistoryJson, ItemJson};
use quorate_kv::HistoryQuery;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum changes in a response.
const MAX_CHANGES: u32 = 20;

/// Maximum bytes of the current value.
const MAX_VALUE_BYTES: usize = 64 << 10;

#[derive(Deserialize)]
pub(super) struct OneKey {
    pub(super) key: String,
}

#[derive(Serialize)]
pub(super) struct CurrentKey {
    revision: u64,
    item: Option<ItemJson>,
}

pub(super) async fn get_key(
    State(context): State<Arc<Context>>,
    Query(OneKey { key }): Query<OneKey>,
) -> Result<Json<CurrentKey>, ApiError> {
    let key = parse_key(&key)?;
    let revision = context.store.revision().await?;
    let item = context.store.raw_get(&key, Some(revision)).await?;
    let writers = context.store.writers(item.as_ref().map(|item| item.writer).as_slice()).await?;
    let item = item.map(|item| ItemJson::truncated(&item, Some(&writers), MAX_VALUE_BYTES));
    Ok(Json(CurrentKey { revision, item }))
}

/// This is ordered like a write, so the page asks only when the key may have changed.
pub(super) async fn get_history(
    State(context): State<Arc<Context>>,
    Query(OneKey { key }): Query<OneKey>,
) -> Result<Json<HistoryJson>, ApiError> {
    let query = latest_changes(&parse_key(&key)?);
    let page = context.store.raw_history(query.clone()).await?;
    Ok(Json(HistoryJson::new(&query, &page)))
}

/// The changes that the page shows. Its receipt discloses no others.
pub(super) fn latest_changes(key: &[u8]) -> HistoryQuery {
    HistoryQuery { limit: MAX_CHANGES, ..HistoryQuery::of(key) }
}
