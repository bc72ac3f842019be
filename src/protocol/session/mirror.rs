//! When a gateway's copy of the store's data may answer a read (RD-11).
//!
//! The gateway's `mirror` module explains the idea. The decisions are here, without I/O, so that
//! the simulator can check them.

use super::outcome::ReplicaResponses;
use quorate_core::types::{Instant, Span};
use quorate_core::wire::Blob;
use quorate_kv::{Action, Content, KvOperation, KvOutcome, KvResult, Range};
use quorate_state::KeyRange;

/// What the replicas have confirmed in a revision check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RevisionCheck {
    /// All writes that were acknowledged before the check was sent have a revision up to this one.
    pub latest: u64,
    /// No revision from this one on was compacted; none if that is unknown.
    pub first: Option<u64>,
    /// Keys that the client may read.
    pub readable: Option<KeyRange>,
}

/// The revisions at which a mirror's copy of a range is valid: `since..=through`.
///
/// That is empty while the copy has a page from a later revision than its changes have reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Validity {
    /// The copy was loaded, or last changed, at this revision.
    pub since: u64,
    /// The mirror has all changes up to this revision.
    pub through: u64,
}

/// Whether a mirror may answer a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MirrorVerdict {
    Hit,
    /// The mirror may answer only after it has received further changes.
    Behind,
    /// The read must go to the replicas.
    Miss,
}

impl RevisionCheck {
    /// The query of a check that also confirms the right to read these keys. With or without keys,
    /// its result names the first revision that is not compacted.
    pub fn query(keys: Option<&KeyRange>) -> KvOperation {
        keys.cloned().map_or(KvOperation::Size, KvOperation::CheckRead)
    }

    /// Evaluates the responses to that query. None if the query must be ordered (RD-10).
    pub fn of_responses(keys: Option<KeyRange>, responses: &ReplicaResponses) -> Option<Self> {
        let first = |result: &[u8]| match KvResult::from_bytes(result) {
            Ok(KvResult::Done { outcome, .. }) => first_revision(&outcome),
            _ => None,
        };
        let firsts = responses.results.iter().filter_map(|result| first(result)).collect();

        // A replica refuses the query if the client may not read the keys, and with too many
        // refusals there is no latest revision. So a result also proves that the keys are readable.
        let latest = responses.latest_revision()?;
        let first = responses.latest(firsts);
        Some(RevisionCheck { latest, first, readable: keys })
    }

    /// Evaluates the result of the ordered query.
    pub fn of_result(keys: Option<KeyRange>, revision: u64, outcome: &KvOutcome) -> Self {
        RevisionCheck { latest: revision, first: first_revision(outcome), readable: keys }
    }

    /// Decides whether a copy may answer a read that arrived before this check was sent.
    pub fn judge(&self, read: &Range, copy: Validity) -> MirrorVerdict {
        // The copy outlives the client's right to read it. Only the check shows that it still has
        // that right.
        if !self.readable.as_ref().is_some_and(|readable| readable.covers(&read.keys)) {
            return MirrorVerdict::Miss;
        }
        let needed = if read.revision == 0 {
            // The copy may have been loaded at a later revision than the check names. That is fine
            // for a read of the latest data, once the mirror has all changes up to that revision.
            self.latest.max(copy.since)
        } else {
            // The copy has no history. And the cluster refuses a compacted revision, so we must
            // too.
            let is_unchanged_since = copy.since <= read.revision;
            let is_not_compacted = self.first.is_some_and(|first| first <= read.revision);
            if !is_unchanged_since || !is_not_compacted {
                return MirrorVerdict::Miss;
            }
            read.revision
        };
        if copy.through >= needed { MirrorVerdict::Hit } else { MirrorVerdict::Behind }
    }
}

/// Whether a mirror may answer a read at all. The cluster answers the others, so that the errors
/// are the same.
pub fn is_usual(read: &Range) -> bool {
    !read.keys.is_empty() && KvOperation::Do(Action::Range(read.clone())).check().is_ok()
}

/// Whether each page of a read has all items of the keys that it covers, with their values.
pub fn has_complete_pages(read: &Range) -> bool {
    read.content == Content::Items && read.filter.is_none() && read.sort.is_none()
}

/// The keys that a page of a read covers, if a mirror may keep it. `next` is where the next page
/// begins.
pub fn keys_of_page(read: &Range, next: Option<&Blob>) -> Option<KeyRange> {
    let until = next.or(read.keys.until.as_ref()).cloned();
    has_complete_pages(read).then(|| KeyRange { from: read.keys.from.clone(), until })
}

/// Whether a read returns just the first keys of its range, so that a copy of those can answer it.
pub fn needs_only_first_keys(read: &Range) -> bool {
    read.limit > 0 && read.sort.is_none() && read.filter.is_none() && read.content != Content::Count
}

fn first_revision(outcome: &KvOutcome) -> Option<u64> {
    let KvOutcome::Size { first, .. } = outcome else { return None };
    Some(*first)
}

/// The latest successful check, which `serializable` reads may use for a limited time.
#[derive(Clone, Debug)]
pub struct RecentCheck {
    max_age: Span,
    /// The check, and when it was sent.
    last: Option<(Instant, RevisionCheck)>,
    /// When the last renewal was started.
    renewed: Instant,
}

impl RecentCheck {
    pub fn new(max_age: Span) -> RecentCheck {
        RecentCheck { max_age, last: None, renewed: Instant(0) }
    }

    /// Keeps a check, unless a later one has ended first.
    pub fn record(&mut self, sent: Instant, check: &RevisionCheck) {
        if self.last.as_ref().is_none_or(|(last, _)| *last <= sent) {
            self.last = Some((sent, check.clone()));
        }
    }

    /// The check for a read that arrives now. `answered` is the highest revision that the caller
    /// has named in a response. None if the read needs a new check.
    pub fn for_read(&self, now: Instant, answered: u64) -> Option<RevisionCheck> {
        let (_, check) = self.last.as_ref().filter(|(sent, _)| now.since(*sent) < self.max_age)?;

        // An application must see its own writes, even in a stale read. And a compaction may have
        // followed the check, so we no longer know the first revision.
        Some(RevisionCheck { latest: check.latest.max(answered), first: None, ..check.clone() })
    }

    /// Whether the caller should start a check now, so that later reads need not wait for one.
    pub fn start_renewal(&mut self, now: Instant) -> bool {
        let sent = self.last.as_ref().map_or(self.renewed, |(sent, _)| self.renewed.max(*sent));
        let is_due = now.since(sent) >= self.max_age.halved();
        if is_due {
            self.renewed = now;
        }
        is_due
    }
}
