//! The latest changes of keys, which all watches of a gateway and its mirror share.
//!
//! A feed has one watch in the cluster, whatever the number of clients. A watch of a client
//! remembers only the next revision that it needs. So a slow client costs no memory: if the feed
//! does not have that revision any more, the changes come from the history of the store.
//!
//! The replicas send a feed every change of its keys, so it follows only those that are in use. It
//! begins with the keys of its first user, and is *widened* to the prefix that they share with the
//! keys of each further one. It lacks the earlier changes of the added keys, which therefore come
//! from the history, too.
//!
//! A widening restarts the feed's watch in the cluster, and drops the reply that is on its way. If
//! widenings followed each other within a round trip, the feed would stand still until a compaction
//! overtook it, which would cancel all its watches. So a feed that has restarted, and is known to be
//! behind, is not widened again before its reply.

mod feed;
mod previous;
mod search;
mod subscribers;

pub(crate) use feed::Change;
pub(super) use feed::{Feed, Found, Missing};
pub(super) use subscribers::SubscriberId;

use super::checks::Checks;
use super::context::{Actor, Context, Event};
use super::transitions::Transition;
use super::{CallId, Output, Question, Reply};
use quorate_client::Error;
use quorate_core::types::{Instant, Span};
use quorate_kv::KvRefusal;
use quorate_state::KeyRange;
use search::Search;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// Time between two checks whether a feed is still used, or needs other previous values.
const UPDATE_INTERVAL: Span = Span::seconds(1);

/// Delay of a new feed's first update, by which time the watch that needed the feed has subscribed.
const FIRST_UPDATE: Span = Span::milliseconds(10);

/// Minimum lifetime of a feed, so that short watches share it.
const MIN_LIFETIME: Span = Span::seconds(2);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct FeedId(u64);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Following,
    /// The feed has restarted its watch in the cluster. A restart loses what has arrived of the
    /// next revision, so before a reply, the feed restarts only to be widened.
    Resubscribed,
    /// Its next changes were compacted. It waits for a check, to go on from the latest revision.
    Overtaken,
    /// Its question has failed. The timer asks again.
    Interrupted,
}

struct Running {
    feed: Feed,
    stage: Stage,
    /// When the feed began to follow its current keys.
    since: Instant,
}

/// The feeds in use. There is about one for each right of the gateway that is being used.
#[derive(Default)]
pub(super) struct Feeds {
    running: BTreeMap<FeedId, Running>,
    searches: BTreeMap<FeedId, Search>,
    subscribed: BTreeMap<SubscriberId, FeedId>,
    mirrored: Option<FeedId>,
    awaiting_news: BTreeSet<CallId>,
    /// Those who wait for a feed's reply, in order to widen that feed.
    awaiting_widening: BTreeSet<Actor>,
}

impl Feeds {
    pub(super) fn get(&self, id: FeedId) -> &Feed {
        &self.running[&id].feed
    }

    fn get_mut(&mut self, id: FeedId) -> &mut Feed {
        &mut self.running.get_mut(&id).expect("a feed runs while it is used").feed
    }

    /// A feed that follows these keys, which may have been widened for them. If there is none yet,
    /// the actor is told when to ask again, or why there will be none. A new feed begins `after` a
    /// revision that the store has reached.
    pub(super) fn find_or_start(
        &mut self,
        keys: &KeyRange,
        after: u64,
        actor: Actor,
        context: &mut Context,
    ) -> Option<FeedId> {
        match self.find(keys) {
            Some(id) if self.widen(id, keys, after, context) => return Some(id),
            Some(_) => drop(self.awaiting_widening.insert(actor)),
            None => {
                let id = FeedId(context.new_number());
                let search = Search::new(actor, keys.clone(), after);
                context.ask(Actor::Search(id), search.question());
                self.searches.insert(id, search);
            }
        }
        None
    }

    fn find(&self, keys: &KeyRange) -> Option<FeedId> {
        self.running.iter().find(|(_, running)| running.feed.may_follow(keys)).map(|(id, _)| *id)
    }

    /// Makes a feed follow these keys, unless it does so already. It [must be allowed
    /// to](Feed::may_follow). Returns false if that must wait for the feed's next reply.
    pub(super) fn widen(
        &mut self,
        id: FeedId,
        keys: &KeyRange,
        latest: u64,
        context: &mut Context,
    ) -> bool {
        let Running { feed, stage, since } = self.running.get_mut(&id).expect("it is used");
        if feed.keys().covers(keys) {
            return true;
        }

        // An idle store sends no reply, so we wait only if it has passed the feed's revision.
        if *stage == Stage::Resubscribed && feed.through() < latest {
            Transition::WideningWaitsForAReply.note();
            return false;
        }
        Transition::FeedIsWidened.note();
        feed.widen(keys);
        feed.log("follows more keys");
        *since = context.now;

        // The new question replaces the old one, whose next reply would lack the added keys. In the
        // other stages, no question is open.
        if matches!(stage, Stage::Following | Stage::Resubscribed) {
            *stage = Stage::Resubscribed;
            context.ask(Actor::Feed(id), Question::Watch(feed.topic()));
        }
        true
    }

    fn resume_widenings(&mut self, context: &mut Context) {
        for actor in take(&mut self.awaiting_widening) {
            context.tell(actor, Event::FeedFound);
        }
    }

    pub(super) fn on_search_event(&mut self, id: FeedId, event: Event, context: &mut Context) {
        let mut search = self.searches.remove(&id).expect("it has asked");
        match search.on_event(event) {
            None => {
                context.ask(Actor::Search(id), search.question());
                self.searches.insert(id, search);
            }
            Some(Err(error)) => context.tell(search.actor, Event::Failed(error)),
            Some(Ok(readable)) => {
                // Another search may have ended first.
                if self.find(&search.keys).is_none() {
                    let feed = Feed::new(readable, search.keys, search.after, context.limits);
                    self.start(id, feed, context);
                }
                context.tell(search.actor, Event::FeedFound);
            }
        }
    }

    fn start(&mut self, id: FeedId, feed: Feed, context: &mut Context) {
        feed.log("follows keys");
        context.ask(Actor::Feed(id), Question::Watch(feed.topic()));
        context.set_timer(Actor::Feed(id), FIRST_UPDATE);
        self.running.insert(id, Running { feed, stage: Stage::Following, since: context.now });
    }

    pub(super) fn on_feed_event(
        &mut self,
        id: FeedId,
        event: Event,
        checks: &mut Checks,
        context: &mut Context,
    ) {
        let actor = Actor::Feed(id);
        let Some(Running { feed, stage, .. }) = self.running.get_mut(&id) else { return };
        match event {
            Event::Timer => self.on_timer(id, context),
            // A revision check that the feed has requested may end after the feed was forbidden.
            _ if feed.is_forbidden() => {}
            Event::Reply(Reply::Changes(changes, through)) => {
                *stage = Stage::Following;
                context.continue_watch(actor, through);
                let woken = feed.add(changes, through);
                self.publish(woken, context);
            }
            Event::Failed(Error::Refused(KvRefusal::Compacted)) => {
                *stage = Stage::Overtaken;
                checks.request(actor, context);
            }
            Event::Checked(check) => {
                Transition::FeedSkipsCompactedChanges.note();
                *stage = Stage::Following;
                let woken = feed.skip_to(check.confirmed.latest);
                context.ask(actor, Question::Watch(feed.topic()));
                self.publish(woken, context);
            }
            Event::Failed(Error::Refused(KvRefusal::Denied(_))) if *stage != Stage::Overtaken => {
                self.forbid(id, context)
            }
            _ => {
                Transition::FeedIsInterrupted.note();
                *stage = Stage::Interrupted;
            }
        }
    }

    fn on_timer(&mut self, id: FeedId, context: &mut Context) {
        let actor = Actor::Feed(id);
        let Running { feed, stage, since } = self.running.get_mut(&id).expect("it has a timer");
        let is_mirrored = self.mirrored == Some(id);
        let is_used = feed.has_subscribers() || is_mirrored;
        if !is_used && context.now.since(*since) >= MIN_LIFETIME {
            Transition::UnusedFeedEnds.note();
            feed.log("no longer follows keys");
            context.outputs.push_back(Output::Free(Box::new(self.running.remove(&id))));
            self.resume_widenings(context);
            return context.end(actor);
        }
        context.set_timer(actor, UPDATE_INTERVAL);
        // The mirror may hold any key of its feed.
        let may_narrow =
            !is_mirrored && context.now.since(*since) >= context.limits.narrowing_delay;
        let must_ask = match stage {
            Stage::Following if may_narrow && feed.narrow() => {
                Transition::FeedIsNarrowed.note();
                feed.log("follows fewer keys");
                *since = context.now;
                feed.update_previous();
                true
            }
            Stage::Following => feed.update_previous(),
            Stage::Interrupted => true,
            Stage::Resubscribed | Stage::Overtaken => false,
        };
        if must_ask && !feed.is_forbidden() {
            Transition::FeedResubscribes.note();
            *stage = Stage::Resubscribed;
            context.ask(actor, Question::Watch(feed.topic()));
        }
    }

    /// Stops a feed, because the cluster has refused its keys. It stays until its subscribers have
    /// moved to others.
    pub(super) fn forbid(&mut self, id: FeedId, context: &mut Context) {
        let Some(running) = self.running.get_mut(&id) else { return };
        Transition::FeedIsForbidden.note();
        let woken = running.feed.forbid();
        context.end(Actor::Feed(id));
        context.set_timer(Actor::Feed(id), UPDATE_INTERVAL);
        self.publish(woken, context);
    }

    fn publish(&mut self, woken: Vec<SubscriberId>, context: &mut Context) {
        // The mirror comes first, because reads wait for it.
        context.tell(Actor::Mirror, Event::News);
        for of_call in woken.chunk_by(|(one, _), (other, _)| one == other) {
            let (call, _) = of_call[0];
            let numbers = of_call.iter().map(|(_, number)| *number).collect();
            context.tell(Actor::Call(call), Event::Woken(numbers));
        }
        for call in take(&mut self.awaiting_news) {
            context.tell(Actor::Call(call), Event::News);
        }
        self.resume_widenings(context);
    }

    /// Tells a call when any feed next advances or ends.
    pub(super) fn await_news(&mut self, call: CallId) {
        self.awaiting_news.insert(call);
    }

    pub(super) fn set_mirrored(&mut self, feed: Option<FeedId>) {
        self.mirrored = feed;
    }

    /// The feed whose keys a check must confirm as readable.
    pub(super) fn mirrored(&self) -> Option<(FeedId, KeyRange)> {
        let id = self.mirrored.filter(|id| !self.get(*id).is_forbidden())?;
        Some((id, self.get(id).keys().clone()))
    }

    /// Replaces a subscription by one to these keys, from the revision `next` on.
    pub(super) fn subscribe(
        &mut self,
        subscriber: SubscriberId,
        feed: FeedId,
        keys: KeyRange,
        next: u64,
        wants_previous: bool,
    ) {
        self.unsubscribe(subscriber);
        self.subscribed.insert(subscriber, feed);
        self.get_mut(feed).subscribe(subscriber, keys, next, wants_previous);
    }

    pub(super) fn unsubscribe(&mut self, subscriber: SubscriberId) {
        if let Some(feed) = self.subscribed.remove(&subscriber) {
            self.get_mut(feed).unsubscribe(subscriber);
        }
    }

    /// The feed of a subscriber.
    pub(super) fn of(&mut self, subscriber: SubscriberId) -> &mut Feed {
        self.get_mut(self.subscribed[&subscriber])
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
            && self.searches.is_empty()
            && self.subscribed.is_empty()
            && self.awaiting_news.is_empty()
            && self.awaiting_widening.is_empty()
    }

    pub(super) fn forget_call(&mut self, call: CallId) {
        self.awaiting_news.remove(&call);
        self.awaiting_widening.remove(&Actor::Call(call));
        while let Some((subscriber, _)) =
            self.subscribed.range((call, i64::MIN)..=(call, i64::MAX)).next()
        {
            self.unsubscribe(*subscriber);
        }
    }
}
