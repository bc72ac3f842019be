//! The walk through both stores in the order of their keys, and its result.

use crate::api::mvccpb::KeyValue;
use crate::import::ImportError;
use crate::import::etcd::Etcd;
use crate::import::writer::patiently;
use quorate_client::internal::ReadMode;
use quorate_client::{KeyRange, KeyValueClient};
use quorate_core::wire::Blob;
use quorate_kv::{Item, LeaseId, Range};
use std::collections::VecDeque;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Maximum keys that a comparison names.
const MAX_EXAMPLES: usize = 10;

/// What an import keeps of a key. Revisions and versions start again.
pub(super) struct Entry {
    pub(super) value: Blob,
    /// 0 if there is none.
    pub(super) lease: LeaseId,
    /// The revision at which its own store created the key.
    pub(super) created: u64,
}

impl Entry {
    pub(super) fn of(kv: &KeyValue) -> Entry {
        let lease = LeaseId(kv.lease.cast_unsigned());
        let created = kv.create_revision.cast_unsigned();
        Entry { value: kv.value[..].into(), lease, created }
    }
}

impl From<Item> for Entry {
    fn from(Item { value, lease, created, .. }: Item) -> Entry {
        Entry { value, lease, created }
    }
}

/// Ignores `created`, because the two stores number their revisions differently. The module `order`
/// compares the order of creation instead.
impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        (&self.value, self.lease) == (&other.value, other.lease)
    }
}

/// A key that at least one store has.
pub(super) struct Pair {
    pub(super) key: Blob,
    pub(super) etcd: Option<Entry>,
    pub(super) stored: Option<Entry>,
}

/// How a key in the store differs from that in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyDifference {
    /// Only etcd has it.
    Missing,
    /// It has another value or lease, or another place in the order of creation.
    Changed,
    /// Only the store has it.
    Extra,
}

/// The differences between the store and etcd at a revision.
#[derive(Clone, Debug, Default)]
pub struct StoreComparison {
    /// The revision of etcd.
    pub revision: u64,
    /// The number of etcd's keys.
    pub keys: u64,
    /// The number of keys with each [`KeyDifference`].
    pub missing: u64,
    pub changed: u64,
    pub extra: u64,
    /// The first keys with each difference.
    pub examples: Vec<(KeyDifference, Blob)>,
}

impl StoreComparison {
    pub(super) fn at(revision: u64) -> StoreComparison {
        StoreComparison { revision, ..StoreComparison::default() }
    }

    /// Whether both stores have the same keys, values and lease IDs, in the same order of creation.
    pub fn is_equal(&self) -> bool {
        self.examples.is_empty()
    }

    pub(super) fn add(&mut self, pair: &Pair) -> Option<KeyDifference> {
        self.keys += u64::from(pair.etcd.is_some());
        let difference = match (&pair.etcd, &pair.stored) {
            (etcd, stored) if etcd == stored => return None,
            (_, None) => KeyDifference::Missing,
            (None, _) => KeyDifference::Extra,
            _ => KeyDifference::Changed,
        };
        self.add_difference(difference, &pair.key);
        Some(difference)
    }

    pub(super) fn add_difference(&mut self, difference: KeyDifference, key: &Blob) {
        let count = match difference {
            KeyDifference::Missing => &mut self.missing,
            KeyDifference::Extra => &mut self.extra,
            KeyDifference::Changed => &mut self.changed,
        };
        *count += 1;
        if *count <= MAX_EXAMPLES as u64 {
            self.examples.push((difference, key.clone()));
        }
    }
}

/// The keys of etcd at a revision, and those of the store. The caller may write the keys that it
/// has passed.
pub(super) struct Pairs {
    /// etcd's pages are read ahead. An empty one is the end.
    pages: mpsc::Receiver<Result<Vec<KeyValue>, ImportError>>,
    /// Dropping this stops reading them.
    _task: JoinSet<()>,
    etcd: VecDeque<KeyValue>,
    is_etcd_done: bool,
    client: KeyValueClient,
    stored: VecDeque<Item>,
    /// The keys of the store that were not read yet.
    rest: Option<KeyRange>,
}

impl Pairs {
    pub(super) fn new(
        etcd: &Etcd,
        revision: u64,
        client: &KeyValueClient,
        keys: &KeyRange,
    ) -> Pairs {
        let (sender, pages) = mpsc::channel(1);
        let mut cursor = etcd.cursor(revision);
        let etcd = etcd.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Ok(permit) = sender.reserve().await {
                permit.send(etcd.page(&mut cursor).await);
            }
        });
        Pairs {
            pages,
            _task: task,
            etcd: VecDeque::new(),
            is_etcd_done: false,
            client: client.clone(),
            stored: VecDeque::new(),
            rest: Some(keys.clone()),
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Pair>, ImportError> {
        if self.etcd.is_empty() && !self.is_etcd_done {
            self.etcd = self.pages.recv().await.expect("the task runs until it is dropped")?.into();
            self.is_etcd_done = self.etcd.is_empty();
        }
        while self.stored.is_empty()
            && let Some(rest) = self.rest.take()
        {
            self.read_stored(rest).await?;
        }
        let in_etcd = self.etcd.front().map(|kv| &kv.key[..]);
        let in_store = self.stored.front().map(|item| &item.key[..]);
        let Some(key) = in_etcd.into_iter().chain(in_store).min() else { return Ok(None) };
        let is_in_etcd = in_etcd == Some(key);
        let is_in_store = in_store == Some(key);
        let key = Blob::from(key);
        let etcd = is_in_etcd.then(|| self.etcd.pop_front()).flatten();
        let stored = is_in_store.then(|| self.stored.pop_front()).flatten().map(Entry::from);
        Ok(Some(Pair { key, etcd: etcd.as_ref().map(Entry::of), stored }))
    }

    /// Reads each page at the latest revision, because the import's own writes push earlier ones
    /// out of the history.
    async fn read_stored(&mut self, keys: KeyRange) -> Result<(), ImportError> {
        let client = &self.client;
        let read = || async {
            let range = Range { revision: client.revision().await?, ..Range::of(keys.clone()) };
            client.range(range, ReadMode::Quorum).await
        };
        let page = patiently(read).await?.found;
        self.stored = page.items.into();
        self.rest = page.next.map(|from| KeyRange { from, ..keys });
        Ok(())
    }
}
