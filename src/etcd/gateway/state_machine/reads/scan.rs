//! Reads a range from the cluster, page by page, and then counts the keys that it has left out.
//!
//! All pages name one revision, so `f + 1` equal answers are enough for each. That revision is recent
//! because of the check, and not because of these reads.

use super::{Items, RangeAnswer};
use crate::api::mvccpb::KeyValue;
use crate::state_machine::Page;
use crate::state_machine::machine::Shared;
use crate::state_machine::mirror::{Excerpt, takes_pages_of};
use quorate_core::wire::Blob;
use quorate_kv::{Content, Field, Range};
use quorate_state::KeyRange;
use std::mem::take;

pub(super) struct Scan {
    /// What is fetched, which may be more than the caller wants.
    fetched: Range,
    latest: u64,
    is_from_mirror: bool,
    items: Vec<KeyValue>,
    /// The number of fetched items, also of those that were sent already.
    listed: u64,
    /// Where the next page of items begins. None if no more are needed.
    unlisted: Option<Blob>,
    /// The number of keys before `uncounted`.
    count: u64,
    uncounted: Option<Blob>,
}

impl Scan {
    pub(super) fn new(wanted: &Range, latest: u64) -> Scan {
        let is_count = wanted.content == Content::Count;
        let sorts_values = wanted.sort.is_some_and(|sort| sort.by == Field::Value);
        let fetched = Range {
            revision: if wanted.revision > 0 { wanted.revision } else { latest },
            content: if sorts_values && !is_count { Content::Items } else { wanted.content },
            limit: match (wanted.sort, wanted.filter) {
                // The limit applies after sorting.
                (Some(_), _) => 0,
                // The next key need not match the filter. Only another item shows that there are more.
                (None, Some(_)) if wanted.limit > 0 => wanted.limit.saturating_add(1),
                (None, _) => wanted.limit,
            },
            sort: None,
            counts_all: false,
            ..wanted.clone()
        };
        let first = Some(wanted.keys.from.clone());
        Scan {
            fetched,
            latest,
            is_from_mirror: false,
            items: Vec::new(),
            listed: 0,
            unlisted: first.clone().filter(|_| !is_count),
            count: 0,
            uncounted: first,
        }
    }

    /// For a list whose items are in the mirror. Only the cluster has the count of its whole range.
    pub(super) fn only_counting(wanted: &Range, first_keys: &Excerpt, latest: u64) -> Scan {
        // Items and count must be of one revision. We take the earliest one that is recent enough,
        // and at which the mirror's items are right.
        let scan = Scan::new(wanted, latest.max(first_keys.changed));
        let items = first_keys.items().take(wanted.limit as usize).cloned().collect();
        Scan { items, listed: wanted.limit.into(), unlisted: None, is_from_mirror: true, ..scan }
    }

    /// The next page to ask for. None at the end.
    pub(super) fn next_range(&self) -> Option<Range> {
        let from = self.unlisted.as_ref().or(self.uncounted.as_ref())?.clone();
        let keys = KeyRange { from, ..self.fetched.keys.clone() };
        if self.unlisted.is_none() {
            return Some(Range {
                revision: self.fetched.revision,
                content: Content::Count,
                ..Range::of(keys)
            });
        }
        let limit = u64::from(self.fetched.limit).saturating_sub(self.listed) as u32;
        Some(Range { keys, limit, ..self.fetched.clone() })
    }

    pub(super) fn on_page(&mut self, page: Page, shared: &mut Shared) {
        if self.unlisted.is_none() {
            self.count += page.count;
            self.uncounted = page.next;
            return;
        }
        if takes_pages_of(&self.fetched) {
            let asked = self.next_range().expect("it has asked");
            shared.mirror.offer(&asked, &page, &shared.feeds, &shared.context);
        }
        self.listed += page.items.len() as u64;
        self.items.extend(page.items);

        // The count includes the keys that a filter leaves out.
        if self.fetched.filter.is_none() {
            self.count = self.listed;
            self.uncounted.clone_from(&page.next);
        }
        let limit = u64::from(self.fetched.limit);
        self.unlisted = page.next.filter(|_| limit == 0 || self.listed < limit);
    }

    /// Takes the items for the next part of a stream. The last items stay, because they are sent
    /// together with the header and the count.
    pub(super) fn take_items_unless_last(&mut self) -> Option<Vec<KeyValue>> {
        (self.unlisted.is_some() && !self.items.is_empty()).then(|| take(&mut self.items))
    }

    pub(super) fn into_answer(self, range: Range) -> RangeAnswer {
        // We use the count to tell whether there are more items. A page's `next` does not prove
        // that, because it may name a key that did not exist at this revision.
        let has_more =
            range.content != Content::Count && range.filter.is_none() && self.count > self.listed;
        let items = Items::Scanned { items: self.items, count: self.count, has_more };
        RangeAnswer { revision: self.latest, is_from_mirror: self.is_from_mirror, range, items }
    }
}
