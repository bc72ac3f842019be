//! Reads the history of a key backwards, from two sources.
//!
//! The store's history has all changes since its last compaction, and the value that each key had
//! just before. The permanent entries have the consented changes, however old they are.

use super::{
    ChangeAuthor, ChangeCause, HistoryLine, HistoryPage, HistoryQuery, MAX_HISTORY_CHANGES,
    MAX_SHOWN_VALUE_BYTES, RecordedChange, RecordedValue,
};
use crate::consent::permanent::PermanentEntry;
use crate::history::{self, Circumstances, Kind};
use crate::policy::{Authority, Clients};
use crate::records::KeyRecord;
use crate::{KvRefusal, StoreSummary};
use quorate_core::Frozen;
use quorate_core::name::Name;
use quorate_core::types::ClientId;
use quorate_state::RawSnapshot;
use quorate_state::work::ITEM;

/// The revision of the empty store, which has no change.
const EMPTY_REVISION: Frozen<u64> = 1;

/// No change takes more bytes of a result, even with a gap on each side and the rest of the page.
const MAX_LINE_BYTES: Frozen<u64> = 1_280;

/// Maximum bytes of the values that one page hashes. A single larger value is allowed.
const MAX_HASHED_BYTES: Frozen<usize> = 4 << 20;

pub(crate) fn read_page(
    snapshot: &RawSnapshot<'_>,
    summary: &StoreSummary,
    query: &HistoryQuery,
) -> Result<HistoryPage, KvRefusal> {
    if query.until > summary.revision {
        return Err(KvRefusal::Future);
    }
    let mut reader = KeyReader::new(snapshot, summary, &query.key);
    let max_changes = max_changes(snapshot, query);
    let mut until = if query.until == 0 { summary.revision } else { query.until };
    let mut lines = Vec::new();
    let mut changes = 0;
    let mut hashed_bytes = 0;
    let next = loop {
        let Some(found) = reader.last_change(until) else {
            lines.extend(reader.gap_between(EMPTY_REVISION, until));
            break None;
        };
        hashed_bytes += found.bytes_to_hash();
        let is_full =
            changes >= max_changes || hashed_bytes > MAX_HASHED_BYTES || snapshot.is_half_spent();

        // Each page has a change, so that the client gets further.
        if is_full && changes > 0 {
            break Some(until);
        }
        lines.extend(reader.gap_after(&found, until));
        until = found.revision.saturating_sub(1);
        lines.push(HistoryLine::Change(reader.describe(found)));
        changes += 1;
    };
    let present = history::latest(snapshot, &query.key).map(|record| record.modified);
    let is_cluster_restored = reader.restored_before > 0;
    Ok(HistoryPage { present, lines: lines.into(), next, is_cluster_restored })
}

fn max_changes(snapshot: &RawSnapshot<'_>, query: &HistoryQuery) -> u64 {
    let wanted = if query.limit == 0 { u32::MAX } else { query.limit };
    let fitting = snapshot.max_result_bytes() / MAX_LINE_BYTES;
    fitting.min(wanted.min(MAX_HISTORY_CHANGES).into())
}

/// What the state has of one change. With neither a record nor an entry, it is a deletion.
struct Found<'a> {
    revision: u64,
    record: Option<KeyRecord<'a>>,
    permanent: Option<PermanentEntry>,
}

impl Found<'_> {
    fn bytes_to_hash(&self) -> usize {
        let unhashed = self.record.filter(|_| self.permanent.is_none());
        unhashed.map_or(0, |record| record.value.len())
    }
}

struct KeyReader<'a> {
    snapshot: &'a RawSnapshot<'a>,
    clients: Clients<'a>,
    key: &'a [u8],
    /// The last revision whose changes are compacted. The state may still have some of them, but no
    /// result may depend on how far their removal has come.
    compacted: u64,
    /// Changes below this revision are from before a restore.
    restored_before: u64,
}

impl<'a> KeyReader<'a> {
    fn new(snapshot: &'a RawSnapshot<'a>, summary: &StoreSummary, key: &'a [u8]) -> KeyReader<'a> {
        // A cluster that was restored in version 3 has recorded only the revision of its later
        // switch to version 4, which may be too high. A restore compacts the whole history, so any
        // revision that is not compacted must be from after the restore (HI-5).
        let restored_before = snapshot.restored_before().unwrap_or(0).min(summary.first);
        let compacted = summary.first.saturating_sub(1);
        KeyReader { snapshot, clients: Clients::new(snapshot), key, compacted, restored_before }
    }

    /// The last known change up to a revision.
    fn last_change(&self, until: u64) -> Option<Found<'a>> {
        let KeyReader { snapshot, key, compacted, .. } = *self;
        let record = history::at(snapshot, key, until.max(compacted));
        let record = record.filter(|record| record.modified <= until);
        let in_history = match record {
            Some(record) => Some(record.modified),
            // The key was absent, so its last record was replaced by a deletion.
            None => history::last_replacement(snapshot, key, compacted + 1..=until),
        };
        let permanent = PermanentEntry::last_until(snapshot, key, until);
        let revision = in_history.or(permanent.as_ref().map(|entry| entry.revision))?;
        let permanent = permanent.filter(|entry| entry.revision == revision);
        Some(Found { revision, record, permanent })
    }

    /// The revisions up to `until` that may have changed the key after this change.
    fn gap_after(&self, found: &Found<'_>, until: u64) -> Option<HistoryLine> {
        // If the store still has the record, it also has the change that replaced the record, so no
        // change in between can be missing.
        if found.record.is_some() {
            return None;
        }
        let gap = self.gap_between(found.revision, until)?;
        let successor = PermanentEntry::first_after(self.snapshot, self.key, until);
        let follows_directly = successor.is_some_and(|next| next.replaces == found.revision);
        (!follows_directly).then_some(gap)
    }

    fn gap_between(&self, after: u64, until: u64) -> Option<HistoryLine> {
        let last = until.min(self.compacted);
        (after < last).then(|| HistoryLine::Gap { first: after + 1, last })
    }

    fn describe(&mut self, Found { revision, record, permanent }: Found<'_>) -> RecordedChange {
        self.snapshot.count(ITEM.times(4));
        let mut change = match permanent {
            Some(entry) => self.describe_permanent(entry),
            None => self.describe_ordinary(revision, record),
        };
        if let Some(value) = &mut change.value {
            let short = record.filter(|record| record.value.len() <= MAX_SHOWN_VALUE_BYTES);
            value.bytes = short.map(|record| record.value.read()[..].into());
        }
        change
    }

    fn describe_permanent(&mut self, entry: PermanentEntry) -> RecordedChange {
        // We take the party from the entry, because a restore may have given the client to another
        // party since (RS-5).
        let party = entry.parties.last().cloned();
        RecordedChange {
            revision: entry.revision,
            time: Some(entry.time),
            author: Some(ChangeAuthor { party, ..self.author(entry.client) }),
            cause: ChangeCause::Consent(entry.parties),
            value: entry.value,
            is_restored: entry.revision < self.restored_before,
        }
    }

    fn describe_ordinary(
        &mut self,
        revision: u64,
        record: Option<KeyRecord<'_>>,
    ) -> RecordedChange {
        let snapshot = self.snapshot;
        let client = record.map(|record| record.owner).or_else(|| self.deleter(revision));
        let author = client.map(|client| self.author(client));
        let circumstances =
            if revision > self.compacted { Circumstances::of(snapshot, revision) } else { None };
        let cause = match (circumstances.as_ref().map(|known| known.authority), &author) {
            (None, _) => ChangeCause::Unknown,
            (Some(Authority::Client), _) => ChangeCause::Alone,
            (Some(Authority::Lease), None) => ChangeCause::Expiry,
            (Some(Authority::Lease), Some(_)) => ChangeCause::Revocation,
            (Some(Authority::Program), _) => ChangeCause::Program,
            (Some(Authority::Amendment), _) => ChangeCause::Amendment,
            // A change with several consents has a permanent entry and does not get here. So only
            // the author's own party has consented.
            (Some(Authority::Consent), author) => ChangeCause::Consent(
                author.iter().filter_map(|author| author.party.clone()).collect(),
            ),
        };
        RecordedChange {
            revision,
            time: circumstances.map(|known| known.time),
            author,
            cause,
            value: record.map(|record| RecordedValue::hash(snapshot, &record.value.read())),
            is_restored: revision < self.restored_before,
        }
    }

    /// The client that deleted our key at this revision. All deletions of a revision are by the
    /// same client, so we take the first instead of searching up to a million for our key.
    fn deleter(&self, revision: u64) -> Option<ClientId> {
        let mut changes = history::changes_at(self.snapshot, revision);
        changes.find(|change| change.kind == Kind::Deletion)?.deleter()
    }

    fn author(&mut self, client: ClientId) -> ChangeAuthor {
        let record = self.clients.get(client).map(|(record, _)| record);
        let name = record.and_then(|record| str::from_utf8(&record.name).ok()?.parse().ok());
        ChangeAuthor {
            client,
            // Only a state that runs without the protocol has clients without names.
            name: name.unwrap_or_else(|| Name::numbered("client", client.0)),
            party: record.and_then(|record| record.owner.party().cloned()),
        }
    }
}
