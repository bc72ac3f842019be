//! Lists and watches keys. A correct replica has confirmed every result.

use super::{ApiError, Context};
use axum::Json;
use axum::extract::{Query, State};
use quorate_admin::store_output::{EventJson, ItemJson};
use quorate_client::KeyRange;
use quorate_client::internal::ReadMode;
use quorate_core::hex::{hex, unhex};
use quorate_kv::Range;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Maximum bytes of a value in a list.
const MAX_LISTED_BYTES: usize = 200;

const DEFAULT_KEYS: u32 = 100;

/// Maximum keys in a response.
const MAX_KEYS: u32 = 500;

/// Events after which a response ends with the current revision.
const MAX_EVENTS: usize = 500;

/// How long a request waits for a change.
const WATCH_TIMEOUT: Duration = Duration::from_secs(4);

/// Decodes a key in a query parameter.
pub(super) fn parse_key(text: &str) -> Result<Vec<u8>, ApiError> {
    let message = "invalid key: expected two hexadecimal digits per byte, e.g. 00ff";
    unhex(text).ok_or_else(|| ApiError::usage(message))
}

#[derive(Deserialize)]
pub(super) struct PageQuery {
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    from: String,
    limit: Option<u32>,
}

#[derive(Serialize)]
pub(super) struct Page {
    revision: u64,
    items: Vec<ItemJson>,
    /// The first key of the next page, in hexadecimal.
    next: Option<String>,
}

pub(super) async fn list_keys(
    State(context): State<Arc<Context>>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Page>, ApiError> {
    let prefix = parse_key(&page.prefix)?;
    let from = parse_key(&page.from)?;
    let keys = KeyRange { until: KeyRange::prefix(&prefix).until, from: from.max(prefix).into() };
    let limit = page.limit.unwrap_or(DEFAULT_KEYS).clamp(1, MAX_KEYS);
    let revision = context.store.revision().await?;
    let range = Range { limit, revision, ..Range::of(keys) };
    let found = context.store.range(range, ReadMode::Quorum).await?.found;
    let ids = Vec::from_iter(found.items.iter().map(|item| item.writer));
    let writers = context.store.writers(&ids).await?;
    let items =
        found.items.iter().map(|item| ItemJson::truncated(item, Some(&writers), MAX_LISTED_BYTES));
    let next = found.next.as_deref().map(hex);
    Ok(Json(Page { revision, items: items.collect(), next }))
}

#[derive(Deserialize)]
pub(super) struct ChangesQuery {
    #[serde(default)]
    prefix: String,
    /// The latest revision if absent.
    after: Option<u64>,
}

#[derive(Serialize)]
pub(super) struct Changes {
    /// The revision up to which the events are complete.
    through: u64,
    events: Vec<EventJson>,
}

pub(super) async fn watch_keys(
    State(context): State<Arc<Context>>,
    Query(changes): Query<ChangesQuery>,
) -> Result<Json<Changes>, ApiError> {
    let keys = KeyRange::prefix(&parse_key(&changes.prefix)?);
    let after = match changes.after {
        Some(after) => after,
        None => context.store.revision().await?,
    };
    let mut watch = context.store.raw_watch(keys, after);
    let (mut events, mut through) = tokio::time::timeout(WATCH_TIMEOUT, watch.next_revisions())
        .await
        .unwrap_or(Ok((Vec::new(), after)))?;
    if let Some(last) = events.get(MAX_EVENTS) {
        through = last.revision;
        events.retain(|event| event.revision <= through);
    }
    let ids = Vec::from_iter(events.iter().filter_map(|event| event.writer));
    let writers = context.store.writers(&ids).await?;
    let events =
        events.iter().map(|event| EventJson::truncated(event, Some(&writers), MAX_LISTED_BYTES));
    Ok(Json(Changes { through, events: events.collect() }))
}
