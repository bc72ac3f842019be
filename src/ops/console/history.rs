//! A key with its earlier values and their writers.

use super::data::{learn_writers, parse_key};
use super::{ApiError, Context};
use axum::Json;
use axum::extract::{Query, State};
use quorate_admin::items::{EventJson, ItemJson};
use quorate_client::{Error, Event, Item, KeyRange, KeyValueClient, KvRefusal};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Maximum changes in a response.
const MAX_CHANGES: usize = 20;

/// Maximum bytes of the current value, and of each value in the history.
const MAX_VALUE_BYTES: usize = 64 << 10;
const MAX_EARLIER_BYTES: usize = 1 << 10;

/// Time after which the history is returned as far as it is known.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
pub(super) struct OneKey {
    pub(super) key: String,
}

#[derive(Serialize)]
pub(super) struct KeyHistory {
    revision: u64,
    item: Option<ItemJson>,
    /// The newest change first.
    history: Vec<EventJson>,
    is_history_complete: bool,
}

pub(super) async fn get_key(
    State(context): State<Arc<Context>>,
    Query(OneKey { key }): Query<OneKey>,
) -> Result<Json<KeyHistory>, ApiError> {
    let store = &context.store;
    let key = parse_key(&key)?;
    let revision = store.revision().await?;
    let item = store.get_at(&key, revision).await?;
    let mut changes = Vec::new();
    let walk = walk_back(store, &key, item.clone(), revision, &mut changes);
    let is_complete = match tokio::time::timeout(HISTORY_TIMEOUT, walk).await {
        Ok(Err(Error::Service(KvRefusal::Compacted))) | Err(_) => false,
        Ok(result) => result?,
    };
    let ids = changes.iter().filter_map(|change| change.writer).collect();
    let writers = learn_writers(&context, ids).await?;
    let history = changes
        .iter()
        .map(|change| EventJson::truncated(change, Some(&writers), MAX_EARLIER_BYTES));
    Ok(Json(KeyHistory {
        revision,
        item: item.map(|item| ItemJson::truncated(&item, Some(&writers), MAX_VALUE_BYTES)),
        history: history.collect(),
        is_history_complete: is_complete,
    }))
}

/// Adds the changes up to a revision, the newest first, and returns whether these are all.
async fn walk_back(
    store: &KeyValueClient,
    key: &[u8],
    mut item: Option<Item>,
    mut until: u64,
    changes: &mut Vec<Event>,
) -> Result<bool, Error> {
    while let Some(Item { modified: revision, writer, .. }) = item {
        if changes.len() == MAX_CHANGES {
            return Ok(false);
        }
        changes.push(Event {
            revision,
            key: key.into(),
            item,
            previous: None,
            writer: Some(writer),
        });
        until = revision.saturating_sub(1);
        // A read at revision 0 would return the latest value.
        item = if until == 0 { None } else { store.get_at(key, until).await? };
    }
    // Only a watch finds deletions, and it reads forward.
    let mut watch = store.watch_after(KeyRange::single(key), 0);
    let mut earlier = VecDeque::new();
    let mut is_complete = true;
    while watch.revision() < until {
        for event in watch.next_revisions().await?.0 {
            if event.revision <= until {
                earlier.push_front(Event { previous: None, ..event });
            }
        }
        is_complete &= changes.len() + earlier.len() <= MAX_CHANGES;
        earlier.truncate(MAX_CHANGES - changes.len());
    }
    changes.extend(earlier);
    Ok(is_complete)
}
