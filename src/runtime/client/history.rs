//! The history of a key: who has changed it, when, and who agreed.

use crate::raw::{Executed, RawReceipted};
use crate::results::{bytes_of, names, system_time};
use crate::{Error, KeyValueClient, Receipted};
use bytes::Bytes;
use quorate_kv::{ChangeCause, HistoryLine, HistoryQuery, KvOperation, KvOutcome, RecordedChange};
use std::ops::RangeInclusive;
use std::time::SystemTime;

impl KeyValueClient {
    /// Reads the latest changes of a key, of which one page has at most 256.
    ///
    /// The client needs only the right to read the key, but the query goes through consensus like a
    /// write. To follow a key's changes, use a [`Watch`](crate::Watch) instead of polling.
    ///
    /// ```no_run
    /// use quorate_client::{Error, KeyValueClient};
    ///
    /// async fn print_consents(client: &KeyValueClient) -> Result<(), Error> {
    ///     let mut page = client.history("contracts/fee").await?;
    ///     loop {
    ///         for change in &page.changes {
    ///             println!("revision {}: {:?}", change.revision, change.consent);
    ///         }
    ///         let Some(revision) = page.omitted_through_revision else { return Ok(()) };
    ///         page = client.history_until("contracts/fee", revision).await?;
    ///     }
    /// }
    /// ```
    pub async fn history(&self, key: impl AsRef<[u8]>) -> Result<History, Error> {
        self.history_until(key, 0).await
    }

    /// Reads the changes of a key up to and including a revision, where 0 means the latest.
    pub async fn history_until(
        &self,
        key: impl AsRef<[u8]>,
        revision: u64,
    ) -> Result<History, Error> {
        let query = HistoryQuery { until: revision, ..HistoryQuery::of(key) };
        History::new(&query, self.execute(KvOperation::History(query.clone())).await?)
    }

    /// Like [`KeyValueClient::history`], with a receipt that proves the page to others. This is the
    /// receipt that shows what a key holds now, and who agreed to that.
    pub async fn history_with_receipt(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Receipted<History>, Error> {
        let query = HistoryQuery::of(key);
        let RawReceipted { result, receipt } =
            self.execute_with_receipt(KvOperation::History(query.clone())).await?;
        Ok(Receipted::new(result.and_then(|result| History::new(&query, result)), receipt))
    }
}

/// One page of the history of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct History {
    /// The revision of the store at which the page was read.
    pub revision: u64,
    /// The revision of the key's present value, or `None` if the key does not exist.
    pub present_revision: Option<u64>,
    /// The changes, the latest first.
    pub changes: Vec<Change>,
    /// The revisions that were compacted and may have changed the key, the latest first.
    pub gaps: Vec<RangeInclusive<u64>>,
    /// Pass this to [`KeyValueClient::history_until`] to get the earlier changes. It is `None` on
    /// the last page.
    pub omitted_through_revision: Option<u64>,
    /// Whether this page has every change that the key has ever had.
    pub is_complete: bool,
    /// Whether the cluster was restored. The old cluster's last changes may then be missing without
    /// a gap, even consented ones.
    pub is_cluster_restored: bool,
}

impl History {
    fn new(query: &HistoryQuery, (at, outcome): (Executed, KvOutcome)) -> Result<History, Error> {
        let KvOutcome::History(page) = outcome else { return Err(Error::Unreadable) };
        let gaps = page.lines.iter().filter_map(|line| match line {
            HistoryLine::Gap { first, last } => Some(*first..=*last),
            _ => None,
        });
        Ok(History {
            revision: at.revision,
            present_revision: page.present,
            changes: page.changes().map(Change::new).collect(),
            gaps: gaps.collect(),
            omitted_through_revision: page.next,
            is_complete: page.is_complete(query),
            is_cluster_restored: page.is_cluster_restored,
        })
    }
}

/// A write or a deletion in the history of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Change {
    /// The revision of the change.
    pub revision: u64,
    /// The time that the replicas agreed on, unless the cause is unknown.
    pub time: Option<SystemTime>,
    /// The client that made the change or gave the last consent, or `None` if a lease has expired.
    pub writer: Option<String>,
    /// The party of that client, if it has one.
    pub party: Option<String>,
    /// How the change came about.
    pub cause: Cause,
    /// The parties that are known to have consented. The first one proposed the change.
    pub consent: Vec<String>,
    /// Whether the key was deleted.
    pub is_deleted: bool,
    /// The new value. It is also `None` if the value was compacted or has more than 256 bytes, in
    /// which case only `sha256` and `size` remain.
    pub value: Option<Bytes>,
    /// The SHA-256 of the new value.
    pub sha256: Option<[u8; 32]>,
    /// The length of the new value.
    pub size: Option<u64>,
    /// Whether the change is from before a restore. Then only this cluster's founders vouch for it.
    pub is_restored: bool,
}

impl Change {
    pub(crate) fn new(change: &RecordedChange) -> Change {
        let author = change.author.as_ref();
        let value = change.value.as_ref();
        Change {
            revision: change.revision,
            time: change.time.map(system_time),
            writer: author.map(|author| author.name.to_string()),
            party: author.and_then(|author| author.party.as_ref()).map(ToString::to_string),
            cause: Cause::new(&change.cause),
            consent: names(change.cause.parties()),
            is_deleted: value.is_none(),
            value: value.and_then(|value| value.bytes.clone()).map(bytes_of),
            sha256: value.map(|value| value.digest.0),
            size: value.map(|value| value.size),
            is_restored: change.is_restored,
        }
    }
}

/// How a [`Change`] came about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Cause {
    /// Its writer made it without a change request.
    Alone,
    /// Parties consented to a change request.
    Consent,
    /// The administrators deleted or reassigned the key.
    Amendment,
    /// The key's lease expired.
    Expiry,
    /// Its writer revoked the key's lease.
    Revocation,
    /// The change was compacted, or made before protocol version 4.
    Unknown,
}

impl Cause {
    fn new(cause: &ChangeCause) -> Cause {
        match cause {
            ChangeCause::Alone => Cause::Alone,
            ChangeCause::Consent(_) => Cause::Consent,
            ChangeCause::Amendment => Cause::Amendment,
            ChangeCause::Expiry => Cause::Expiry,
            ChangeCause::Revocation => Cause::Revocation,
            ChangeCause::Program | ChangeCause::Unknown => Cause::Unknown,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Cause::Alone => "alone",
            Cause::Consent => "consent",
            Cause::Amendment => "amendment",
            Cause::Expiry => "expiry",
            Cause::Revocation => "revocation",
            Cause::Unknown => "unknown",
        }
    }
}
