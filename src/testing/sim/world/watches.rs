//! Lets correct clients watch keys, and read from the mirror that results, as a gateway does (RD-8,
//! RD-11).

use super::World;
use crate::linearizability::{self, Action};
use quorate_core::random::Random;
use quorate_core::types::Instant;
use quorate_core::wire::Blob;
use quorate_kv::{Event, Range};
use quorate_message::stream::MAX_CREDIT;
use quorate_session::mirror::{MirrorVerdict, RevisionCheck, Validity};
use quorate_session::{ReplicaResponses, WatchId, WatchProgress};
use quorate_state::KeyRange;
use quorate_state::stream::{Position, Topic};
use std::collections::BTreeMap;

/// A watch, and the values that it has shown.
pub(super) struct Mirror {
    watch: WatchId,
    topic: Topic,
    position: Position,
    /// The last change of each key: its revision, and the value.
    values: BTreeMap<Blob, (u64, Option<Blob>)>,
    /// The reads for which the mirror is behind.
    waiting: Vec<MirrorRead>,
}

struct MirrorRead {
    key: Blob,
    asked: Instant,
    check: RevisionCheck,
}

pub(super) fn draw_topic(random: &mut Random, prefixes: &[&str]) -> Topic {
    let mut range = || KeyRange::prefix(random.pick(prefixes).expect("a prefix").as_bytes());
    let keys = range();
    let previous = range();
    let previous = random.in_thousand(500).then_some(previous).into_iter().collect();
    Topic { keys, previous, reports_revisions: random.in_thousand(700) }
}

impl World {
    /// Starts a watch, or sometimes replaces the client's current one.
    pub(super) fn watch(&mut self, index: usize) {
        let client = &mut self.clients[index];
        if client.mirror.is_some() && client.random.in_thousand(700) {
            return;
        }
        if let Some(mirror) = client.mirror.take() {
            client.session.cancel_watch(mirror.watch);
        }
        let starts = [1, client.revision, client.revision, client.revision + 2];
        let revision = *client.random.pick(&starts).expect("a revision");
        self.start_watch(index, revision);
    }

    /// Starts a watch of the changes after this revision.
    pub(super) fn start_watch(&mut self, index: usize, revision: u64) {
        let client = &mut self.clients[index];
        let topic = draw_topic(&mut client.random, &["", "key", "key", "t/"]);
        let position = Position::after(revision);
        // The lowest credit is less than one event.
        let drawn = *client.random.pick(&[100, 3_000, MAX_CREDIT]).expect("a credit");
        let credit = if self.plan.starves_watches { drawn } else { MAX_CREDIT };
        let watch = client
            .session
            .watch(self.now, topic.clone(), position, credit)
            .expect("the only watch");
        client.mirror = Some(Mirror {
            watch,
            topic,
            position,
            values: Default::default(),
            waiting: Default::default(),
        });
    }

    /// Checks and applies what the client's watch has learned.
    pub(super) fn follow_watch(&mut self, index: usize) {
        let client = &mut self.clients[index];
        while let Some(mirror) = &mut client.mirror
            && let Some(progress) = client.session.take_progress(self.now, mirror.watch)
        {
            let WatchProgress::Events(events, position) = progress else {
                self.coverage.count("watch refused");
                client.session.cancel_watch(mirror.watch);
                client.mirror = None;
                return;
            };
            self.checker.check_accepted_events(
                client.id,
                &mirror.topic,
                mirror.position,
                &events,
                position,
            );
            self.coverage.add("changes watched", events.len() as u64);
            if position.events > 0 {
                self.coverage.count("part of a revision watched");
            }
            mirror.position = position;
            for event in events.iter().filter_map(|event| Event::from_bytes(event).ok()) {
                mirror
                    .values
                    .insert(event.key, (event.revision, event.item.map(|item| item.value)));
            }
        }
        self.answer_from_mirror(index);
    }

    /// Continues a read after its revision check. Returns false if the mirror does not have the
    /// key.
    pub(super) fn read_mirror(
        &mut self,
        index: usize,
        key: &Blob,
        asked: Instant,
        responses: &ReplicaResponses,
    ) -> bool {
        let mirror = self.clients[index].mirror.as_mut();
        let Some(mirror) = mirror.filter(|mirror| mirror.values.contains_key(key)) else {
            return false;
        };
        // Correct clients may read all keys.
        let check = RevisionCheck::of_responses(Some(KeyRange::all()), responses);
        mirror.waiting.extend(check.map(|check| MirrorRead { key: key.clone(), asked, check }));
        self.answer_from_mirror(index);
        true
    }

    fn answer_from_mirror(&mut self, index: usize) {
        let Some(mirror) = &mut self.clients[index].mirror else { return };
        for read in std::mem::take(&mut mirror.waiting) {
            let (since, value) = mirror.values[&read.key].clone();
            let copy = Validity { since, through: mirror.position.through };
            if read.check.judge(&Range::of(KeyRange::single(&read.key)), copy) != MirrorVerdict::Hit
            {
                mirror.waiting.push(read);
                continue;
            }
            self.coverage.count("read from the mirror");
            let action = Action::Get(Some(value));
            let answered = Some(self.now);
            let event = linearizability::Event { action, asked: read.asked, answered };
            self.checker.histories.entry(read.key).or_default().push(event);
        }
    }

    /// Whether each watch has reached the latest revision.
    pub(super) fn are_watches_current(&self) -> bool {
        let mut mirrors = self.clients.iter().flat_map(|client| &client.mirror);
        mirrors.all(|mirror| mirror.position.through >= self.checker.model().revision())
    }
}
