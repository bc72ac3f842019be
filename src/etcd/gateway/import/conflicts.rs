//! Finds the changes in the store that the import did not make.
//!
//! The applications may use the import's client, so the writer of a key tells nothing. Instead, the
//! import knows the revisions of its own writes, and reads the history of all others.

use crate::import::ImportError;
use crate::import::writer::{execute, patiently};
use quorate_client::{Error, KeyRange, KeyValueClient};
use quorate_kv::{KvOperation, KvOutcome, KvRefusal, WatchQuery};
use std::collections::BTreeSet;

pub(super) struct ConflictDetector {
    client: KeyValueClient,
    keys: KeyRange,
    /// The import may replace the keys that were last changed up to this revision.
    pub(super) checked: u64,
    /// The revision at which the import has compacted the history.
    pub(super) raised: u64,
    /// The later revisions that the import has written.
    pub(super) own: BTreeSet<u64>,
}

impl ConflictDetector {
    pub(super) fn new(client: KeyValueClient, keys: KeyRange) -> ConflictDetector {
        ConflictDetector { client, keys, checked: 0, raised: 0, own: BTreeSet::new() }
    }

    /// Accepts all changes so far. The plan shows them.
    pub(super) async fn start(&mut self) -> Result<(), ImportError> {
        self.checked = patiently(|| self.client.revision()).await?;
        Ok(())
    }

    /// Fails if another client has changed a key since the previous check. Returns whether a key
    /// has expired.
    ///
    /// No write of the import may be in progress.
    pub(super) async fn check(&mut self) -> Result<bool, ImportError> {
        let latest = patiently(|| self.client.revision()).await?;
        let mut after = self.checked.max(self.raised);
        let mut has_expired = false;
        for own in self.own.iter().copied() {
            has_expired |= self.check_between(after, own.saturating_sub(1)).await?;
            after = after.max(own);
        }
        has_expired |= self.check_between(after, latest).await?;
        self.checked = after.max(latest);
        self.own.clear();
        Ok(has_expired)
    }

    async fn check_between(&self, mut after: u64, until: u64) -> Result<bool, ImportError> {
        let mut has_expired = false;
        while after < until {
            let watch = WatchQuery { keys: self.keys.clone(), after, until, skip: 0 };
            let (events, through) = match execute(&self.client, KvOperation::Watch(watch)).await {
                Ok((_, KvOutcome::Events { events, through })) => (events, through),
                Ok(_) => return Err(Error::Unreadable.into()),
                Err(Error::Refused(KvRefusal::Compacted)) => return Err(ImportError::HistoryLost),
                Err(error) => return Err(error.into()),
            };
            if let Some(event) = events.iter().find(|event| event.writer.is_some()) {
                return Err(ImportError::OtherWriter(Some(event.key.clone())));
            }
            has_expired |= !events.is_empty();
            // A page may end within a revision, but all changes of a revision have the same writer.
            after = events.last().map_or(through, |last| last.revision.max(through));
        }
        Ok(has_expired)
    }
}
