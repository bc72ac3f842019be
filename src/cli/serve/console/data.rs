//! Lists and watches keys. A correct replica has confirmed every result.

use super::{ApiError, Context};
use crate::Failure;
use crate::kv::args::parse_hex;
use axum::Json;
use axum::extract::{Query, State};
use quorate_admin::items::Writers;
use quorate_client::{Error, Event, Item, KeyRange, Range, ReadMode};
use quorate_core::hex::hex;
use quorate_core::types::ClientId;
use serde::Deserialize;
use serde_json::{Value, json};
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
pub(super) fn parse_key(text: &str) -> Result<Vec<u8>, Failure> {
    parse_hex(text)
        .map(|key| key.0)
        .map_err(|error| Failure::usage(format!("invalid key: {error}")))
}

/// Bytes as text if they are UTF-8, else in hexadecimal.
pub(super) fn describe_bytes(bytes: &[u8], limit: usize) -> Value {
    let (shown, is_cut) = (bytes.get(..limit).unwrap_or(bytes), bytes.len() > limit);
    if str::from_utf8(bytes).is_err() {
        return json!({ "text": null, "hex": hex(shown), "bytes": bytes.len(), "is_cut": is_cut });
    }
    // The cut may split a character.
    let text = shown.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    json!({ "text": text, "bytes": bytes.len(), "is_cut": is_cut })
}

fn describe_key(key: &[u8]) -> Value {
    let mut described = describe_bytes(key, usize::MAX);
    described["hex"] = hex(key).into();
    described
}

pub(super) fn describe_item(item: &Item, limit: usize, writers: &Writers) -> Value {
    json!({
        "key": describe_key(&item.key),
        "value": describe_bytes(&item.value, limit),
        "created": item.created,
        "modified": item.modified,
        "version": item.version,
        "lease": (item.lease != 0).then(|| item.lease.to_string()),
        "writer": writers.name(Some(item.writer)),
    })
}

/// The names of all clients, which include these.
pub(super) async fn learn_writers(context: &Context, ids: Vec<ClientId>) -> Result<Writers, Error> {
    let mut writers = context.writers.lock().clone();
    writers.learn(&context.store, ids).await?;
    *context.writers.lock() = writers.clone();
    Ok(writers)
}

#[derive(Deserialize)]
pub(super) struct Page {
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    from: String,
    limit: Option<u32>,
}

pub(super) async fn list_keys(
    State(context): State<Arc<Context>>,
    Query(page): Query<Page>,
) -> Result<Json<Value>, ApiError> {
    let (prefix, from) = (parse_key(&page.prefix)?, parse_key(&page.from)?);
    let keys = KeyRange { until: KeyRange::prefix(&prefix).until, from: from.max(prefix).into() };
    let limit = page.limit.unwrap_or(DEFAULT_KEYS).clamp(1, MAX_KEYS);
    let revision = context.store.revision().await?;
    let range = Range { limit, revision, ..Range::of(keys) };
    let found = context.store.range(range, ReadMode::Quorum).await?.found;
    let ids = found.items.iter().map(|item| item.writer).collect();
    let writers = learn_writers(&context, ids).await?;
    let items = found.items.iter().map(|item| describe_item(item, MAX_LISTED_BYTES, &writers));
    let next = found.next.as_deref().map(hex);
    Ok(Json(json!({ "revision": revision, "items": Value::from_iter(items), "next": next })))
}

#[derive(Deserialize)]
pub(super) struct Changes {
    #[serde(default)]
    prefix: String,
    /// The latest revision if absent.
    after: Option<u64>,
}

pub(super) async fn watch_keys(
    State(context): State<Arc<Context>>,
    Query(changes): Query<Changes>,
) -> Result<Json<Value>, ApiError> {
    let keys = KeyRange::prefix(&parse_key(&changes.prefix)?);
    let after = match changes.after {
        Some(after) => after,
        None => context.store.revision().await?,
    };
    let mut watch = context.store.watch_after(keys, after);
    let next = tokio::time::timeout(WATCH_TIMEOUT, watch.next_revisions()).await;
    let (mut events, mut through) = next.unwrap_or(Ok((Vec::new(), after)))?;
    if let Some(last) = events.get(MAX_EVENTS) {
        through = last.revision;
        events.retain(|event| event.revision <= through);
    }
    let ids = events.iter().filter_map(|event| event.writer).collect();
    let writers = learn_writers(&context, ids).await?;
    let events = events.iter().map(|event| describe_event(event, &writers));
    Ok(Json(json!({ "through": through, "events": Value::from_iter(events) })))
}

fn describe_event(event: &Event, writers: &Writers) -> Value {
    json!({
        "revision": event.revision,
        "key": describe_key(&event.key),
        "item": event.item.as_ref().map(|item| describe_item(item, MAX_LISTED_BYTES, writers)),
        "writer": event.writer.map(|writer| writers.name(Some(writer))),
    })
}
