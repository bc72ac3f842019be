//! A bounded copy of the data that is being read, so that a read needs only the revision check
//! (RD-11).
//!
//! A gateway trusts no replica. Without a copy, each list would have to cross the network several
//! times, to be compared. The mirror lets the gateway answer from its own memory, and still be
//! linearizable. It separates two questions.
//!
//! **What is the data at revision `r`?** That never changes, so `f + 1` matching replicas are
//! enough, however old their answer is. The mirror loads pages at a fixed revision, and a
//! [feed](super::feeds) applies all later changes from a watch. So the copy is always right as of
//! some revision, `through`. But it may be old, and the watch cannot tell: a faulty replica and one
//! that is cut off can report for ever that nothing has changed.
//!
//! **Which revision is the latest?** That needs a quorum, and it must be asked after the read has
//! arrived. But the answer is one number, and one such **revision check** serves all reads that
//! wait ([`super::checks`]).
//!
//! # The way of a read
//!
//! 1. It waits for a check that is sent after its arrival ([`Checks::request`]). Each replica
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
//! they have all items with their values. After other misses, it reads one page ahead. The
//! mirror has one feed, which each read widens to its keys. So a gateway that may read several
//! separate ranges mirrors the one that was read first.
//!
//! [`Checks::request`]: super::checks::Checks::request
//! [`ReplicaResponses`]: quorate_session::outcome::ReplicaResponses
//! [`RevisionCheck::judge`]: quorate_session::mirror::RevisionCheck::judge

mod active;
mod segments;

pub(super) use segments::Excerpt;

use super::checks::Check;
use super::context::{Actor, Context, Event};
use super::feeds::Feeds;
use super::transitions::Transition;
use super::{Output, Page};
use active::{Active, Miss};
use quorate_core::types::Span;
use quorate_kv::Range;
use quorate_session::mirror::{
    MirrorVerdict, Validity, has_complete_pages, is_usual, needs_only_first_keys,
};
use quorate_state::KeyRange;
use std::mem::replace;

/// About the time that the replicas' budgets for a client allow for sending a byte.
const NANOSECONDS_PER_BYTE: u64 = 16;

/// A read waits this much longer than two round trips for changes, because the replicas or the
/// gateway may be busy.
const WAIT_MARGIN: Span = Span::milliseconds(10);

/// Time between two searches for unused segments.
const SWEEP_INTERVAL: Span = Span::seconds(5);

/// Pause before the mirror starts again, so that forbidden reads cause few further queries.
const RESTART_PAUSE: Span = Span::seconds(1);

/// What the mirror has for a read.
pub(super) enum Lookup {
    /// The answer.
    Hit(Excerpt),
    /// The keys, but their latest changes may be missing. It is worth waiting this long, which is
    /// about the time that asking the cluster would take.
    Behind(Span),
    /// The read must go to the cluster.
    Miss,
}

/// The states of the mirror. Only `Active` holds data, so stopping drops all of it.
pub(super) enum Mirror {
    Stopped,
    /// Waits for a feed with the keys of this read.
    Starting(Miss),
    Active(Box<Active>),
    Pausing,
}

impl Mirror {
    pub(super) fn bytes(&self) -> usize {
        let Mirror::Active(active) = self else { return 0 };
        active.segments.bytes()
    }

    /// Looks up a range, at its revision or else at the latest one (RD-11).
    pub(super) fn look_up(
        &mut self,
        range: &Range,
        check: &Check,
        feeds: &mut Feeds,
        context: &mut Context,
    ) -> Lookup {
        if context.limits.mirror_bytes == 0 || !is_usual(range) {
            return Lookup::Miss;
        }
        let latest = check.confirmed.latest;
        let excerpt = match self {
            Mirror::Active(active) => active.excerpt(range, latest, feeds, context),
            Mirror::Stopped => {
                self.start(Miss::of(range, latest), feeds, context);
                None
            }
            Mirror::Starting(_) | Mirror::Pausing => None,
        };
        let Some(excerpt) = excerpt else { return Lookup::Miss };
        let validity = Validity { since: excerpt.changed, through: excerpt.through };
        match check.confirmed.judge(range, validity) {
            MirrorVerdict::Hit => Lookup::Hit(excerpt),
            MirrorVerdict::Behind => {
                let sending = time_to_send(excerpt.sizes(range).sum());
                Lookup::Behind(check.round_trip.times(2).plus(WAIT_MARGIN).plus(sending))
            }
            MirrorVerdict::Miss => Lookup::Miss,
        }
    }

    /// The beginning of a range that has more items than its limit, if the mirror has that much.
    pub(super) fn first_keys(&mut self, range: &Range) -> Option<KeyRange> {
        match self {
            Mirror::Active(active) if needs_only_first_keys(range) => {
                active.segments.first_keys(&range.keys, range.limit as usize)
            }
            _ => None,
        }
    }

    /// The first keys of a range that the mirror lacks, and has room for. They are read at the
    /// revision that it has reached, which needs no history.
    pub(super) fn first_gap(&mut self, keys: &KeyRange, feeds: &Feeds) -> Option<Range> {
        let Mirror::Active(active) = self else { return None };
        active.first_gap(keys, feeds)
    }

    /// Offers the page that the cluster has returned for a range.
    pub(super) fn offer(&mut self, asked: &Range, page: &Page, feeds: &Feeds, context: &Context) {
        if let Mirror::Active(active) = self {
            active.insert(asked, page, feeds, context);
        }
    }

    pub(super) fn on_read_ahead(&mut self, event: Event, feeds: &Feeds, context: &mut Context) {
        let Mirror::Active(active) = self else { unreachable!("it ends with the mirror") };
        active.on_read_ahead(event, feeds, context);
    }

    pub(super) fn on_event(&mut self, event: Event, feeds: &mut Feeds, context: &mut Context) {
        match (&mut *self, event) {
            (Mirror::Starting(miss), Event::FeedFound) => {
                let miss = miss.clone();
                self.start(miss, feeds, context);
            }
            (Mirror::Starting(_), Event::Failed(_)) => {
                Transition::MirrorFailsToStart.note();
                self.stop(feeds, context);
            }
            (Mirror::Active(active), event) => {
                if matches!(event, Event::Timer) {
                    active.evict_unused(context);
                    context.set_timer(Actor::Mirror, SWEEP_INTERVAL);
                }
                if !active.follow(feeds, context) {
                    self.stop(feeds, context);
                }
            }
            (Mirror::Pausing, Event::Timer) => *self = Mirror::Stopped,
            _ => {}
        }
    }

    fn start(&mut self, miss: Miss, feeds: &mut Feeds, context: &mut Context) {
        let Some(feed) = feeds.find_or_start(&miss.keys, miss.latest, Actor::Mirror, context)
        else {
            *self = Mirror::Starting(miss);
            return;
        };
        feeds.set_mirrored(Some(feed));
        context.set_timer(Actor::Mirror, SWEEP_INTERVAL);
        let mut active = Active::new(feed, feeds, context);
        active.on_miss(miss, feeds, context);
        *self = Mirror::Active(Box::new(active));
    }

    fn stop(&mut self, feeds: &mut Feeds, context: &mut Context) {
        context.outputs.push_back(Output::Free(Box::new(replace(self, Mirror::Pausing))));
        feeds.set_mirrored(None);
        context.end(Actor::ReadAhead);
        context.set_timer(Actor::Mirror, RESTART_PAUSE);
    }
}

/// Whether the pages of a read that misses enter the mirror. Single keys would split the gaps that
/// read-ahead fills.
pub(super) fn takes_pages_of(range: &Range) -> bool {
    // The gateway sorts after it has read all pages.
    has_complete_pages(&Range { sort: None, ..range.clone() }) && !range.keys.is_single()
}

fn time_to_send(bytes: usize) -> Span {
    Span(NANOSECONDS_PER_BYTE * bytes as u64 / 1_000)
}
