//! The latest revision of the store, for linearizable reads.
//!
//! A read must include every write that was acknowledged before it arrived. To learn the revision
//! that includes them, the gateway asks all replicas (RD-10). That is a **revision check**.
//!
//! One check serves all reads that waited when it was sent, and no others. A read must never join a
//! check that is in flight: the replicas may have answered that one before a write which the read's
//! caller has already seen. Only a `serializable` read, which may be stale, can use an earlier
//! check.
//!
//! If the responses do not tell the revision, the reads wait for an ordered check. Ordered checks
//! count against the gateway's rate, so only one is in flight.

use super::context::{Actor, Context, Event};
use super::feeds::{FeedId, Feeds};
use super::transitions::Transition;
use super::{Question, Reply};
use crate::errors;
use quorate_client::Error;
use quorate_core::types::{Instant, Span};
use quorate_session::ReadFailure;
use quorate_session::mirror::{RecentCheck, RevisionCheck};
use quorate_state::KeyRange;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// Minimum time between the starts of overlapping checks. The reads that arrive meanwhile share
/// one.
const MIN_SPACING: Span = Span::milliseconds(1);

/// A successful check.
#[derive(Clone, Debug)]
pub(super) struct Check {
    pub(super) confirmed: RevisionCheck,
    /// How long the check took.
    pub(super) round_trip: Span,
}

/// The actors that share a check. Nobody joins after it was sent.
struct Group {
    actors: Vec<Actor>,
    sent: Instant,
}

/// The ordered check in flight.
struct Ordered {
    groups: BTreeSet<u64>,
    /// The feed whose keys it names.
    feed: Option<(FeedId, KeyRange)>,
    sent: Instant,
}

#[derive(Default)]
pub(super) struct Checks {
    /// The actors that wait for the next check. None if no check is wanted.
    next: Option<Vec<Actor>>,
    groups: BTreeMap<u64, Group>,
    /// The groups whose own check is in flight.
    asking: BTreeSet<u64>,
    /// Those that wait for the next ordered check.
    undecided: BTreeSet<u64>,
    ordered: Option<Ordered>,
    last_sent: Instant,
    round_trip: Span,
    /// None if all reads need a new check.
    recent: Option<RecentCheck>,
}

impl Checks {
    pub(super) fn new(serializable_age: Option<Span>) -> Checks {
        Checks { recent: serializable_age.map(RecentCheck::new), ..Checks::default() }
    }

    /// Tells an actor the result of a check that is sent after this call.
    pub(super) fn request(&mut self, actor: Actor, context: &mut Context) {
        self.next_group(context).push(actor);
    }

    /// An earlier check for a `serializable` read (RD-11). Renews it before it is too old.
    pub(super) fn recent(&mut self, context: &mut Context) -> Option<Check> {
        let recent = self.recent.as_mut()?;
        let confirmed = recent.for_read(context.now, context.answered)?;
        if recent.start_renewal(context.now) {
            Transition::RecentCheckIsRenewed.note();
            self.next_group(context);
        }
        Some(Check { confirmed, round_trip: self.round_trip })
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.asking.is_empty() && self.undecided.is_empty()
    }

    fn next_group(&mut self, context: &mut Context) -> &mut Vec<Actor> {
        if self.next.is_none() {
            self.schedule_next(context);
        }
        self.next.get_or_insert_default()
    }

    /// Checks overlap, so that a read need not wait for the round trip of an earlier one.
    fn schedule_next(&self, context: &mut Context) {
        let max = context.limits.checks;
        if self.asking.is_empty() {
            // We use a timer even if no check is in flight, so that reads that arrive together
            // share the next check.
            context.set_timer(Actor::NextCheck, Span::ZERO);
        } else if self.asking.len() < max {
            Transition::ChecksOverlap.note();
            // Spreads the checks over a long round trip, and leaves room for slower ones.
            let spacing = MIN_SPACING.max(Span(2 * self.round_trip.0 / max as u64));
            context.set_timer(Actor::NextCheck, self.last_sent.plus(spacing).since(context.now));
        } else {
            Transition::CheckWaitsForRoom.note();
        }
    }

    /// Also asks whether the gateway may still read the keys of its mirror.
    pub(super) fn send_next(&mut self, feeds: &Feeds, context: &mut Context) {
        let actors = self.next.take().expect("the timer runs only while a check is wanted");
        let number = context.new_number();
        self.groups.insert(number, Group { actors, sent: context.now });
        self.asking.insert(number);
        self.last_sent = context.now;
        context.ask(Actor::Group(number), Question::Check(feeds.mirrored().map(|(_, keys)| keys)));

        // The group may have to wait for an earlier ordered check and then for its own, each with
        // the full timeout. This timer limits the total wait.
        context.set_timer(Actor::Group(number), context.limits.timeout);
    }

    pub(super) fn on_group_event(
        &mut self,
        number: u64,
        event: Event,
        feeds: &Feeds,
        context: &mut Context,
    ) {
        let round_trip = context.now.since(self.groups[&number].sent);
        if self.asking.remove(&number) {
            self.round_trip = round_trip;
            if self.next.is_some() {
                self.schedule_next(context);
            }
        }
        match event {
            Event::Reply(Reply::Checked(confirmed)) => {
                self.finish(number, Ok(Check { confirmed, round_trip }), context)
            }
            Event::Timer => {
                Transition::CheckTimesOut.note();
                self.finish(number, Err(Error::ReadFailure(ReadFailure::TimedOut)), context);
            }
            _ => {
                self.undecided.insert(number);
                self.order_next(feeds, context);
            }
        }
    }

    fn order_next(&mut self, feeds: &Feeds, context: &mut Context) {
        if self.undecided.is_empty() {
            return;
        }
        if self.ordered.is_some() {
            return Transition::OrderedCheckWaitsForAnother.note();
        }
        let feed = feeds.mirrored();
        let query = RevisionCheck::query(feed.as_ref().map(|(_, keys)| keys));
        context.ask(Actor::OrderedCheck, Question::Order(query));
        self.ordered = Some(Ordered { groups: take(&mut self.undecided), feed, sent: context.now });
    }

    pub(super) fn on_ordered(&mut self, event: Event, feeds: &mut Feeds, context: &mut Context) {
        let Ordered { groups, feed, sent } = self.ordered.take().expect("it has asked");
        let result = match (event, feed) {
            (Event::Reply(Reply::Executed(revision, outcome)), feed) => {
                let confirmed =
                    RevisionCheck::of_result(feed.map(|(_, keys)| keys), revision, &outcome);
                Ok(Check { confirmed, round_trip: context.now.since(sent) })
            }
            // The cluster has refused the mirror's keys. The waiting reads may be for keys that are
            // still allowed, so we ask again without naming the mirror's keys.
            (Event::Failed(error), Some((feed, _))) if errors::is_final(&error) => {
                Transition::OrderedCheckForbidsTheMirror.note();
                feeds.forbid(feed, context);
                self.undecided.extend(groups);
                return self.order_next(feeds, context);
            }
            (Event::Failed(error), _) => Err(error),
            (event, _) => unreachable!("an ordered check gets no {event:?}"),
        };
        for number in groups {
            self.finish(number, result.clone(), context);
        }
        self.order_next(feeds, context);
    }

    fn finish(&mut self, number: u64, result: Result<Check, Error>, context: &mut Context) {
        // The group may have timed out during an ordered check.
        let Some(Group { actors, sent }) = self.groups.remove(&number) else { return };
        self.undecided.remove(&number);
        context.end(Actor::Group(number));

        // The age counts from the question, because the replicas may have answered immediately.
        if let (Some(recent), Ok(check)) = (&mut self.recent, &result) {
            recent.record(sent, &check.confirmed);
        }
        for actor in actors {
            context.tell(actor, result.clone().map_or_else(Event::Failed, Event::Checked));
        }
    }
}
