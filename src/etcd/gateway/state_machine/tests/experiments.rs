//! Some promises hold only while nothing else goes wrong. An experiment provides such conditions for
//! a while. It is one step of a run, so it begins in whatever state the earlier steps have left.

use super::Choices;
use super::cluster::{KEYS, Mark, TIMEOUT, any_keys};
use super::health::{Link, PAGE_SECONDS};
use super::network::is_of_watch;
use super::steps::Step;
use super::watches::{PROGRESS, watch_of};
use super::world::{Frozen, LARGE, Role, World};
use crate::api::etcdserverpb::WatchCreateRequest;
use crate::api::etcdserverpb::watch_request::RequestUnion::CreateRequest;
use crate::convert::signed;
use crate::state_machine::{Call, CallId, Question, ReadKind};
use quorate_core::random::Random;
use quorate_core::types::Span;
use quorate_kv::{Action, Range};
use quorate_state::KeyRange;

const SECOND: Span = Span::seconds(1);

fn list(kind: ReadKind) -> Call {
    Call::Read(Range::of(KeyRange::prefix("a/")), kind)
}

impl World {
    pub(super) fn experiment(&mut self, random: &mut Random) {
        let experiments: &[Step] = &[
            World::reads_need_no_feed,
            World::reads_end_in_an_outage,
            World::mirror_answers_what_was_read_before,
            World::slow_check_prolongs_no_stale_read,
            World::list_ends_although_compactions_overtake_it,
            World::watches_report_their_progress,
            World::compaction_ends_only_older_watches,
            World::feed_is_overtaken_before_an_outage,
            World::previous_values_follow_the_watches,
            World::only_used_keys_are_followed,
            World::widenings_cancel_no_running_watch,
            World::requests_do_not_starve_changes,
            World::slow_applications_hold_up_nothing,
            World::frozen_feed_is_a_stall,
            World::slow_previous_values_are_no_stall,
            World::page_waits_for_a_new_size,
            World::idle_gateway_holds_nothing,
        ];
        self.cluster.hides_compactions = false;
        random.one_of(experiments)(self, random);
    }

    fn put(&mut self) {
        self.apply(vec![Action::put("a/1", "new")]);
    }

    fn rest_with_all_rights(&mut self, random: &mut Random) {
        narrate!("may now read all keys");
        self.cluster.change().rights = vec![KeyRange::all()];
        self.rest(random);
    }

    fn streams(&self) -> Vec<CallId> {
        self.calls(|role| matches!(role, Role::Stream(_)))
    }

    /// A new stream with a watch of the key that [`World::put`] changes.
    fn open_watch(&mut self, change: impl FnOnce(&mut WatchCreateRequest)) -> CallId {
        let mut request = watch_of(&KeyRange::single("a/1"));
        change(&mut request);
        let call = self.open_stream();
        self.request(call, vec![CreateRequest(request)]);
        call
    }

    fn reads_need_no_feed(&mut self, random: &mut Random) {
        self.rest(random);
        self.put();
        let read =
            self.begin(list(random.one_of(&[ReadKind::Linearizable, ReadKind::Serializable])));
        self.run(Span::milliseconds(50), Frozen::WatchesInTheCluster, random);
        require!(!self.callers.contains_key(&read), "a read waits for a mirror that lags");
    }

    fn reads_end_in_an_outage(&mut self, random: &mut Random) {
        self.rest(random);
        let read = self.begin(list(ReadKind::Linearizable));
        self.run(SECOND, Frozen::Cluster, random);
        for check in self.movable(|question| matches!(question, Question::Check(_))) {
            self.fail_exchange(check, random);
        }
        self.run(TIMEOUT, Frozen::Cluster, random);
        require!(self.calls_with_answers().contains(&read), "a read outlasts the timeout");
    }

    pub(super) fn has_always_had_all_rights(&self) -> bool {
        self.cluster.since(Mark::default()).iter().all(|then| then.may_read(&KeyRange::all()))
    }

    fn mirror_answers_what_was_read_before(&mut self, random: &mut Random) {
        // With limited rights, the mirror may have settled on other keys.
        if self.limits.mirror_bytes == LARGE && self.has_always_had_all_rights() {
            self.require_hits(random);
        }
    }

    fn require_hits(&mut self, random: &mut Random) {
        self.rest(random);
        let range = Range::of(any_keys(random));
        for _ in 0..3 {
            self.begin(Call::Read(range.clone(), ReadKind::Linearizable));
            self.run(Span::milliseconds(300), Frozen::Nobody, random);
        }

        // Each read keeps the mirror alive, and waits for the write before it.
        let pause = random.one_of(&[SECOND, SECOND, Span(self.limits.mirror_idle.0 / 5)]);
        for _ in 0..6 {
            self.put();
            self.begin(Call::Read(range.clone(), ReadKind::Linearizable));
            self.run(Span::ZERO, Frozen::Nobody, random);
            let has_ended = self.calls(|role| matches!(role, Role::Reader(_))).is_empty();
            require!(has_ended && self.was_last_read_a_hit, "a repeated read misses the mirror");
            self.run(pause, Frozen::Nobody, random);
        }
        if self.limits.serializable_age.is_some() {
            for count in 0..8 {
                let read = self.begin(Call::Read(range.clone(), ReadKind::Serializable));
                let is_answered = self.calls_with_answers().contains(&read);
                require!(count == 0 || is_answered, "a serializable read needs a round trip");
                self.run(Span::milliseconds(300), Frozen::Nobody, random);
            }
        }
    }

    /// The feed misses a write, and the check from before it returns late, perhaps after a later one.
    fn slow_check_prolongs_no_stale_read(&mut self, random: &mut Random) {
        for _ in 0..3 {
            self.begin(list(ReadKind::Linearizable));
            self.rest(random);
        }
        let checks =
            |world: &World| world.movable(|question| matches!(question, Question::Check(_)));
        self.begin(list(ReadKind::Linearizable));
        self.run(Span::ZERO, Frozen::Cluster, random);
        self.move_exchange(checks(self)[0], random);
        self.put();
        for _ in 0..8 {
            self.run(Span::milliseconds(300), Frozen::Cluster, random);
            self.begin(list(ReadKind::Serializable));
            if random.one_in(2)
                && let Some(check) = random.pick(&checks(self))
            {
                self.move_exchange(*check, random);
            }
        }
    }

    /// Each page that the list itself asks for is too old.
    fn list_ends_although_compactions_overtake_it(&mut self, random: &mut Random) {
        self.rest(random);
        let read = self.begin(list(ReadKind::Linearizable));
        for _ in 0..500 {
            if !self.callers.contains_key(&read) {
                return;
            }
            if let Some(page) = self.movable(|question| matches!(question, Question::List(_))).pop()
            {
                self.put();
                self.compact_to(self.cluster.now().latest);
                self.move_exchange(page, random);
                self.move_exchange(page, random);
            } else if !self.do_any_work(Frozen::Nobody, random) {
                self.run(Span::milliseconds(20), Frozen::Cluster, random);
            }
        }
        fail!("the list starts again for ever");
    }

    fn watches_report_their_progress(&mut self, random: &mut Random) {
        self.rest_with_all_rights(random);
        self.open_watch(|request| request.progress_notify = true);
        self.rest(random);
        self.apply(vec![Action::put("unwatched", "new")]);
        let latest = self.cluster.now().latest;
        self.respond(latest);
        for call in self.streams() {
            self.stream(call).wanted_reports.clear();
            self.stream(call).watches.values_mut().for_each(|watch| watch.reports = 0);
            self.request(call, vec![PROGRESS]);
        }
        self.run(Span::milliseconds(50), Frozen::Nobody, random);
        for call in self.streams() {
            let stream = self.stream(call);
            let begins_later = stream.watches.values().any(|watch| watch.next > latest + 1);
            require!(begins_later || stream.wanted_reports.is_empty(), "{call:?} gets no report");
        }
        self.run(Span::seconds(11), Frozen::Nobody, random);
        for call in self.streams() {
            for (id, watch) in &self.stream(call).watches {
                let is_due = watch.request.progress_notify && watch.next <= latest + 1;
                require!(
                    !is_due || (1..=3).contains(&watch.reports),
                    "watch {id} has {} reports",
                    watch.reports
                );
            }
        }
    }

    fn compaction_ends_only_older_watches(&mut self, random: &mut Random) {
        self.rest(random);
        self.put();
        self.put();
        self.rest(random);
        let latest = self.cluster.now().latest;
        self.compact_to(latest);
        if random.one_in(2) {
            self.tell_of_compaction(latest);
            self.cluster.hides_compactions = true;
        }
        self.compacted_at_rest = latest;
        let streams = [latest - 1, latest].map(|start| {
            self.open_watch(|request| {
                request.start_revision = signed(start);
                request.prev_kv = true;
            })
        });
        self.rest(random);
        streams.into_iter().for_each(|call| self.hang_up(call));
    }

    /// The later steps of the run show whether the feed recovers.
    fn feed_is_overtaken_before_an_outage(&mut self, random: &mut Random) {
        self.write(random);
        self.write(random);
        self.compact_to(self.cluster.now().latest);
        while let Some(watch) =
            self.movable(|question| matches!(question, Question::Watch(_))).pop()
        {
            self.move_exchange(watch, random);
        }
        self.run(TIMEOUT, Frozen::Cluster, random);
    }

    /// Previous values double the traffic, but without them each watch would need the history.
    fn previous_values_follow_the_watches(&mut self, random: &mut Random) {
        self.rest_with_all_rights(random);
        self.open_watch(|_| {});
        for is_wanted in [true, false] {
            let earlier = self.streams();
            self.open_watch(|request| request.prev_kv = is_wanted);
            self.rest(random);
            earlier.into_iter().for_each(|call| self.hang_up(call));
            self.put();
            self.rest(random);
            let is_fetched = self.topics().any(|topic| !topic.previous.is_empty());
            require!(is_fetched == is_wanted, "previous values are fetched: {is_fetched}");
        }
    }

    /// The other watches begin while changes of their keys are on their way, or already past.
    fn only_used_keys_are_followed(&mut self, random: &mut Random) {
        for call in self.calls(|_| true) {
            self.hang_up(call);
        }
        self.rest_with_all_rights(random);
        self.open_watch(|_| {});
        let delay = self.limits.narrowing_delay.max(self.limits.mirror_idle);
        self.run(delay.plus(Span::seconds(20)), Frozen::Nobody, random);
        // A feed that has restarted its watch is not narrowed before its next reply.
        self.apply(vec![Action::put("c", "causes a reply")]);
        self.rest(random);
        let follows = |world: &World, keys: &KeyRange| {
            let has_no_others = world.topics().all(|topic| keys.covers(&topic.keys));
            require!(has_no_others, "the gateway follows more than {keys:?}");
        };
        follows(self, &KeyRange::single("a/1"));
        for (key, prefix) in [("a/2", "a/"), ("c", "")] {
            self.apply(vec![Action::put(key, "earlier")]);
            let start = random.one_of(&[0, self.cluster.now().latest]);
            self.run(Span::ZERO, random.one_of(&[Frozen::Nobody, Frozen::Cluster]), random);
            self.open_watch(|request| {
                request.key = key.into();
                request.range_end.clear();
                request.start_revision = signed(start);
            });
            self.write(random);
            self.rest(random);
            follows(self, &KeyRange::prefix(prefix));
        }
    }

    /// Each message takes one tick, and compactions stay three round trips behind the writes.
    fn widenings_cancel_no_running_watch(&mut self, random: &mut Random) {
        const KEY: &str = "w/0123456789";
        self.idle_gateway_holds_nothing(random);
        let watch = |world: &mut World, key: &str| {
            world.open_watch(|request| *request = watch_of(&KeyRange::single(key)))
        };
        let running = watch(self, KEY);
        self.rest(random);

        self.cluster.has_small_changes = true;
        let uses_reads = random.one_in(3);
        for tick in 0..2 * KEY.len() {
            self.apply(vec![Action::put(random.one_of(&[KEY, "unwatched"]), "new")]);
            self.compact_to(self.cluster.now().latest.saturating_sub(6));
            if let Some(length) = KEY.len().checked_sub(tick + 1) {
                let key = format!("{}~", &KEY[..length]);
                if uses_reads {
                    self.begin(Call::Read(
                        Range::of(KeyRange::single(key)),
                        ReadKind::Linearizable,
                    ));
                } else {
                    watch(self, &key);
                }
            }
            for ticket in self.movable(|_| true) {
                if self.movable(|_| true).contains(&ticket) {
                    self.move_exchange(ticket, random);
                }
            }
            self.run(Span::milliseconds(50), Frozen::Cluster, random);
            while let Some(call) = self.calls_with_answers().pop() {
                self.take_answer(call);
            }
        }
        self.rest(random);
        self.cluster.has_small_changes = false;
        require!(!self.stream(running).watches.is_empty(), "widenings have cancelled a watch");
        self.streams().into_iter().for_each(|call| self.hang_up(call));
    }

    fn requests_do_not_starve_changes(&mut self, random: &mut Random) {
        self.rest_with_all_rights(random);
        let call = self.open_stream();
        self.request(call, vec![CreateRequest(watch_of(&KeyRange::single("a/1"))); 8]);
        self.rest(random);
        let first_ids = Vec::from_iter(self.stream(call).watches.keys().copied());
        self.put();
        while self.stream(call).watches.len() < first_ids.len() + 3 {
            self.request(call, vec![CreateRequest(watch_of(&KeyRange::single("c")))]);
            self.take_answers(call, 1, random);
        }
        let latest = self.cluster.now().latest;
        let are_served = first_ids.iter().all(|id| self.stream(call).watches[id].next > latest);
        require!(are_served, "new watches hold up the changes of the others");
        self.hang_up(call);
    }

    fn slow_applications_hold_up_nothing(&mut self, random: &mut Random) {
        self.rest_with_all_rights(random);
        self.health.set_links(Link::Frames);
        self.put();
        let first = signed(self.cluster.now().first.max(1));
        let mut slow = Vec::new();
        for _ in 0..=self.limits.history_readers {
            let call = self.open_watch(|request| request.start_revision = first);
            let second =
                WatchCreateRequest { start_revision: first, ..watch_of(&KeyRange::prefix("a/")) };
            self.take_answers(call, 2, random);
            self.request(call, vec![CreateRequest(second)]);
            slow.push(call);
        }
        let quick = self.open_watch(|request| request.start_revision = first);
        self.take_answers(quick, 3, random);
        self.put();
        self.run(Span::seconds(13), Frozen::Callers, random);
        require!(!self.machine.is_stalled(), "slow applications count as a stall");
        slow.into_iter().for_each(|call| self.hang_up(call));
    }

    /// Takes `count` answers of one call, while all other callers leave their answers waiting.
    fn take_answers(&mut self, call: CallId, count: usize, random: &mut Random) {
        for _ in 0..count {
            self.run(Span::ZERO, Frozen::Callers, random);
            require!(self.calls_with_answers().contains(&call), "{call:?} waits for other streams");
            self.take_answer(call);
        }
    }

    fn frozen_feed_is_a_stall(&mut self, random: &mut Random) {
        self.rest_with_all_rights(random);
        let link = random.one_of(&[Link::Frames, Link::Parts]);
        let limit = if link == Link::Parts { PAGE_SECONDS } else { 10 };
        self.health.set_links(link);
        self.open_watch(|_| {});
        self.run(Span::seconds(12), Frozen::Nobody, random);
        self.put();

        // A part of a reply is progress, but subscribing again is none.
        for _ in 0..2 {
            for watch in self.movable(|question| matches!(question, Question::Watch(_))) {
                self.input(|machine| machine.on_progress(watch));
            }
            self.run(Span::seconds(limit - 2), Frozen::WatchesInTheCluster, random);
            require!(!self.machine.is_stalled(), "a stall is reported too early");
        }
        let second = self.open_watch(|request| request.prev_kv = true);
        self.run(Span::seconds(4), Frozen::WatchesInTheCluster, random);
        require!(self.machine.is_stalled(), "a stall is not reported");
        self.begin(Call::Health);
        self.hang_up(second);
    }

    /// Each previous value takes three seconds, so the values of one reply together may take more
    /// than ten.
    fn slow_previous_values_are_no_stall(&mut self, random: &mut Random) {
        self.rest_with_all_rights(random);
        self.health.set_links(Link::Frames);
        let call = self.open_watch(|request| {
            request.range_end = "z".into();
            request.prev_kv = true;
        });
        self.rest(random);
        for _ in 0..3 {
            self.apply(KEYS.iter().map(|key| Action::put(key, "new")).collect());
        }
        for _ in 0..10 {
            // A reply takes two of these moves.
            for ticket in self.movable(is_of_watch) {
                if self.movable(is_of_watch).contains(&ticket) {
                    self.move_exchange(ticket, random);
                }
            }
            self.run(Span::milliseconds(1_500), Frozen::WatchesInTheCluster, random);
            require!(!self.machine.is_stalled(), "slow previous values count as a stall");
        }
        self.hang_up(call);
    }

    fn page_waits_for_a_new_size(&mut self, random: &mut Random) {
        self.rest(random);
        let page = self.begin(Call::RecentSize);
        let is_waiting = self.callers.contains_key(&page);
        require!(is_waiting == self.machine.has_quorum(), "the page waits: {is_waiting}");
        self.run(Span::ZERO, Frozen::Nobody, random);
        require!(!self.callers.contains_key(&page), "the page waits for a size that has come");
    }

    pub(super) fn idle_gateway_holds_nothing(&mut self, random: &mut Random) {
        for call in self.calls(|_| true) {
            self.hang_up(call);
        }
        self.rest_with_all_rights(random);
        let end = self.now().plus(Span::seconds(70));
        while let Some(due) = self.machine.next_deadline() {
            require!(due <= end, "an idle gateway still has timers");
            self.run(due.since(self.now()), Frozen::Nobody, random);
        }
        let open = self.open_questions().next();
        require!(open.is_none(), "an idle gateway still asks {open:?}");
        require!(self.machine.is_empty(), "an idle gateway still holds memory");
        if self.limits.mirror_bytes == LARGE && random.one_in(4) {
            self.require_hits(random);
        }
    }
}
