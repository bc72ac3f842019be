//! A bounded copy of the data that is being read, so that a read needs only the revision check
//! (RD-11).
//!
//! A gateway trusts no replica. Without a copy, each list would have to cross the network several
//! times, to be compared. The mirror lets the gateway answer from its own memory, and still be
//! linearizable. It separates two questions.
//!
//! **What is the data at revision `r`?** That never changes, so `f + 1` matching replicas are
//! enough, however old their answer is. The mirror loads pages at a fixed revision, and a
//! [feed](crate::feed) applies all later changes from a watch. So the copy is always right as of
//! some revision, `through`. But it may be old, and the watch cannot tell: a faulty replica and one
//! that is cut off can report for ever that nothing has changed.
//!
//! **Which revision is the latest?** That needs a quorum, and it must be asked after the read has
//! arrived. But the answer is one number, and one such **revision check** serves all reads that
//! wait ([`crate::revisions`]).
//!
//! # The way of a read
//!
//! 1. It waits for a check that is sent after its arrival ([`Revisions::check`]). Each replica
//!    answers only when it has executed all batches that it has voted to commit. So the result
//!    includes every write that was acknowledged before, by any gateway ([`ReplicaResponses`]).
//! 2. If the mirror has the keys and has reached that revision, it answers ([`Mirror::look_up`],
//!    [`RevisionCheck::judge`]). If it is behind, the read waits for the feed, about as long as a
//!    read from the replicas would take.
//! 3. Otherwise the gateway reads the keys from the replicas, at that revision.
//!
//! For example, a put through another gateway returns revision 8. A get arrives here while the
//! mirror is at 7. Its check returns 8 or more, so it waits for the put's event.
//!
//! The mirror may also be ahead of the check, say at 9. The gateway believes a revision only
//! after a quorum has committed it, so each later check returns at least 9. So no later
//! read goes back behind this one, and the write need not have been acknowledged yet.
//!
//! The check also names the keys of the feed, and the replicas refuse it if this client may no
//! longer read them. So the mirror answers no linearizable read after the removal of that right. A
//! read that goes to the replicas instead may still succeed for a moment, if a faulty one and a
//! lagging one both answer it.
//!
//! All of this assumes that the gateway asks the current members. Its session has them confirm that
//! at least once a minute (EP-14).
//!
//! # Filling the mirror
//!
//! The first miss starts the mirror. From then on, the pages of a list enter it as they pass, if
//! they have all items with their values. After other misses, a task reads one page ahead. The
//! mirror has one feed, so a gateway that may read several separate ranges mirrors the one that was
//! read first.
//!
//! [`Revisions::check`]: crate::revisions::Revisions::check
//! [`ReplicaResponses`]: quorate_session::outcome::ReplicaResponses
//! [`RevisionCheck::judge`]: quorate_session::mirror::RevisionCheck::judge

mod segments;
mod task;
#[cfg(test)]
mod tests;

pub(super) use segments::{Excerpt, Page};

use crate::convert::key_value;
use crate::feed::{Feed, Feeds};
use crate::revisions::Check;
use prost::Message;
use quorate_client::{Error, KeyValueClient, ReadMode};
use quorate_core::sync::Mutex;
use quorate_kv::Range;
use quorate_session::mirror::{
    MirrorVerdict, Validity, has_complete_pages, is_usual, needs_only_first_keys,
};
use quorate_state::KeyRange;
use segments::Segments;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

/// Maximum misses that wait for the task. Further ones are forgotten.
const MAX_MISSES: usize = 64;

/// About the time that the replicas' budgets for a client allow for sending a byte.
const TIME_PER_BYTE: Duration = Duration::from_nanos(16);

/// A read waits this much longer than two round trips for changes, because the replicas or the
/// gateway may be busy.
const WAIT_MARGIN: Duration = Duration::from_millis(10);

/// What the mirror has for a read.
enum Lookup {
    /// The answer.
    Hit(Excerpt),
    /// The keys, but their latest changes may be missing. It is worth waiting this long, which is
    /// about the time that asking the cluster would take.
    Behind(Duration),
    /// The read must go to the cluster.
    Miss,
}

/// A read whose keys were not in the mirror.
struct Miss {
    keys: KeyRange,
    latest: u64,
    /// False if the pages of the read itself fill the gap.
    reads_ahead: bool,
}

/// The mirror while it is in use.
struct Active {
    feed: Arc<Feed>,
    segments: Segments,
    last_read: Instant,
    /// The mirror's bytes at the last read, and the bytes of the changes since.
    bytes_at_last_read: usize,
    unread_bytes: usize,
}

struct Shared {
    limit: usize,
    active: Mutex<Option<Active>>,
    /// Tells whenever the mirror has received changes.
    progress: watch::Sender<()>,
}

/// The mirror of a gateway. It is cheap to clone.
#[derive(Clone)]
pub(super) struct Mirror {
    shared: Arc<Shared>,
    misses: mpsc::Sender<Miss>,
}

impl Mirror {
    /// Creates a mirror of at most `limit` bytes. With 0, every read misses.
    pub(super) fn new(client: KeyValueClient, feeds: Arc<Feeds>, limit: usize) -> Mirror {
        let progress = watch::Sender::new(());
        let shared = Arc::new(Shared { limit, active: Mutex::new(None), progress });
        let (misses, receiver) = mpsc::channel(MAX_MISSES);
        if limit > 0 {
            tokio::spawn(task::run(Arc::clone(&shared), client, feeds, receiver));
        }
        Mirror { shared, misses }
    }

    /// The feed whose keys a check must confirm as readable.
    pub(super) fn feed(&self) -> Option<Arc<Feed>> {
        self.shared.active.lock().as_ref().map(|active| Arc::clone(&active.feed))
    }

    pub(super) fn bytes(&self) -> usize {
        self.shared.active.lock().as_ref().map_or(0, |active| active.segments.bytes())
    }

    /// Looks up a range, at its revision or else at the latest one. If the mirror is behind the
    /// check, waits for its feed.
    pub(super) async fn look_up(&self, range: &Range, check: &Check) -> Option<Excerpt> {
        match self.look_up_now(range, check) {
            Lookup::Hit(excerpt) => Some(excerpt),
            Lookup::Behind(wait) => timeout(wait, self.wait_for(range, check)).await.ok()?,
            Lookup::Miss => None,
        }
    }

    /// Looks up the beginning of a range, which has more items than its limit.
    pub(super) async fn look_up_page(&self, range: &Range, check: &Check) -> Option<Excerpt> {
        if !needs_only_first_keys(range) {
            return None;
        }
        let limit = range.limit as usize;
        let keys = self.shared.active.lock().as_mut()?.segments.first_keys(&range.keys, limit)?;
        // Keys may have been deleted in the meantime.
        let excerpt = self.look_up(&Range { keys, ..range.clone() }, check).await;
        excerpt.filter(|excerpt| excerpt.count() > limit as u64)
    }

    fn look_up_now(&self, range: &Range, check: &Check) -> Lookup {
        match self.excerpt(range, check.confirmed.latest) {
            Some(excerpt) => judge(excerpt, range, check),
            None => Lookup::Miss,
        }
    }

    /// Waits until a range is a hit or a miss. That may never happen.
    async fn wait_for(&self, range: &Range, check: &Check) -> Option<Excerpt> {
        // We subscribe before we look, so that no change between the two is missed.
        let mut progress = self.shared.progress.subscribe();
        loop {
            match self.look_up_now(range, check) {
                Lookup::Hit(excerpt) => return Some(excerpt),
                Lookup::Behind(_) => progress.changed().await.ok()?,
                Lookup::Miss => return None,
            }
        }
    }

    /// Offers a page that was read from the cluster.
    pub(super) fn offer(&self, page: &Page<'_>) {
        self.shared.insert(page);
    }

    /// Loads the keys of a range that the mirror lacks, as far as it has room. Each page is read at
    /// the revision that the mirror has reached by then, so this needs no history.
    pub(super) async fn fill(&self, client: &KeyValueClient, keys: &KeyRange) {
        let mut rest = Some(keys.clone());
        while let Some(range) = rest.as_ref().and_then(|rest| self.shared.first_gap(rest)) {
            let Ok((loaded, _)) = self.shared.load(client, range).await else { return };
            let next = loaded.until.filter(|next| keys.is_before_end(next));
            rest = next.map(|from| KeyRange { from, ..keys.clone() });
        }
    }

    /// The mirror's items of a range. Tells the task if they are missing.
    fn excerpt(&self, range: &Range, latest: u64) -> Option<Excerpt> {
        if self.shared.limit == 0 || !is_usual(range) {
            return None;
        }
        let reads_ahead = range.limit > 0 || !takes_pages_of(range);
        if let Some(active) = self.shared.active.lock().as_mut() {
            if !active.feed.keys().covers(&range.keys) {
                return None;
            }
            active.last_read = Instant::now();
            active.bytes_at_last_read = active.segments.bytes();
            active.unread_bytes = 0;
            let excerpt = active.segments.excerpt(&range.keys, active.last_read);
            if excerpt.is_some() || !reads_ahead || !active.segments.has_room_to_read_ahead() {
                return excerpt;
            }
        }
        // If the queue is full, the next read of these keys tries again.
        let _ = self.misses.try_send(Miss { keys: range.keys.clone(), latest, reads_ahead });
        None
    }
}

/// Whether the pages of a read that misses enter the mirror. Single keys would split the gaps that
/// read-ahead fills.
pub(super) fn takes_pages_of(range: &Range) -> bool {
    // The gateway sorts after it has read all pages.
    has_complete_pages(&Range { sort: None, ..range.clone() }) && !range.keys.is_single()
}

/// Decides whether an excerpt may answer a read (RD-11).
fn judge(excerpt: Excerpt, range: &Range, check: &Check) -> Lookup {
    let validity = Validity { since: excerpt.changed, through: excerpt.through };
    match check.confirmed.judge(range, validity) {
        MirrorVerdict::Hit => Lookup::Hit(excerpt),
        MirrorVerdict::Behind => {
            let sending = time_to_send(excerpt.sizes(range).sum());
            Lookup::Behind(2 * check.round_trip + WAIT_MARGIN + sending)
        }
        MirrorVerdict::Miss => Lookup::Miss,
    }
}

fn time_to_send(bytes: usize) -> Duration {
    TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX)
}

impl Shared {
    /// The first keys of a range that the mirror lacks, at its revision. None if it has no room for
    /// them.
    fn first_gap(&self, keys: &KeyRange) -> Option<Range> {
        let mut active = self.active.lock();
        let Active { feed, segments, .. } = active.as_mut()?;
        let gap = segments.gap(keys, keys).filter(|gap| feed.keys().covers(gap))?;
        segments.wants(&gap).then(|| Range { revision: segments.through(), ..Range::of(gap) })
    }

    /// Loads the first page of a range. Returns the keys that it covers, and its bytes.
    async fn load(
        &self,
        client: &KeyValueClient,
        range: Range,
    ) -> Result<(KeyRange, usize), Error> {
        let found = client.range(range.clone(), ReadMode::Quorum).await?.found;
        let items: Vec<_> = found.items.into_iter().map(key_value).collect();
        let keys = KeyRange { from: range.keys.from, until: found.next.or(range.keys.until) };
        let page = Page { keys, revision: range.revision, items: &items };
        self.insert(&page);
        Ok((page.keys, items.iter().map(Message::encoded_len).sum()))
    }

    /// Adds a page, if the feed has all changes since its revision.
    fn insert(&self, page: &Page<'_>) {
        let mut active = self.active.lock();
        let Some(Active { feed, segments, bytes_at_last_read, .. }) = active.as_mut() else {
            return;
        };
        if !feed.keys().covers(&page.keys) || !segments.wants(&page.keys) {
            return;
        }

        // The mirror has moved on while the page was on its way, and has skipped the changes of
        // these keys. Without them, the page would pass for current.
        let mut later = Vec::new();
        let mut through = page.revision;
        while through < segments.through() {
            let Ok(found) = feed.changes(&page.keys, through + 1) else { return };
            later.extend(found.changes);
            through = found.through;
        }
        segments.insert(page, &later, Instant::now());
        *bytes_at_last_read = segments.bytes();
    }
}
