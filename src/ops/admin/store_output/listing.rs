//! Reads a range of keys that may span several pages.

use super::Writers;
use quorate_client::internal::{RangeRead, ReadMode};
use quorate_client::{Error, KeyValueClient};
use quorate_core::wire::Blob;
use quorate_kv::{Item, Range};
use quorate_session::ReadSource;
use std::sync::Arc;

pub struct Listing {
    /// The revision at which the items were read; none if each page has its own.
    pub revision: Option<u64>,
    pub items: Vec<Item>,
    /// The next key, if more follow.
    pub next: Option<Blob>,
    /// The source of the first page, which is the oldest.
    pub source: ReadSource,
}

impl Listing {
    /// Reads up to `range.limit` items. All pages of a quorum read have the same revision.
    pub async fn read(
        client: &KeyValueClient,
        mut range: Range,
        mode: ReadMode,
    ) -> Result<Listing, Error> {
        if range.revision == 0 && mode == ReadMode::Quorum {
            range.revision = client.revision().await?;
        }
        let RangeRead { found: mut page, how: source } = client.range(range.clone(), mode).await?;
        let mut items = Vec::new();
        loop {
            range.limit =
                range.limit.saturating_sub(page.items.len().try_into().unwrap_or(u32::MAX));
            items.extend(page.items);
            match page.next {
                Some(next) if range.limit > 0 => range.keys.from = next,
                next => {
                    let revision = (range.revision > 0).then_some(range.revision);
                    return Ok(Listing { revision, items, next, source });
                }
            }
            page = client.range(range.clone(), mode).await?.found;
        }
    }

    /// Asks the cluster for the names of the items' writers.
    pub async fn writers(&self, client: &KeyValueClient) -> Result<Arc<Writers>, Error> {
        client.writers(&Vec::from_iter(self.items.iter().map(|item| item.writer))).await
    }
}
