//! Compares the mirror with the model of the store.

use super::*;
use crate::api::mvccpb::KeyValue;
use crate::convert::key_value;
use crate::feed::Change;
use crate::select::select;
use quorate_core::random::Random;
use quorate_kv::model::Store;
use quorate_kv::{
    Action, Content, Field, Filter, KvOperation, KvOutcome, KvResult, Sort, WatchQuery,
    random_operations,
};
use quorate_session::mirror::RevisionCheck;

/// The model, with all its changes.
struct History {
    store: Store,
    seq: u64,
    latest: u64,
    changes: Vec<Change>,
}

impl History {
    fn execute(&mut self, operation: &KvOperation) -> Option<KvOutcome> {
        self.seq += 1;
        let result = self.store.execute(&operation.to_bytes(), 0, self.seq);
        let KvResult::Done { revision, outcome } = result else { return None };
        if revision > self.latest {
            let after = std::mem::replace(&mut self.latest, revision);
            let watch = WatchQuery { keys: KeyRange::all(), after, until: revision, skip: 0 };
            let Some(KvOutcome::Events { events, .. }) = self.execute(&KvOperation::Watch(watch))
            else {
                panic!("no events");
            };
            self.changes.extend(events.into_iter().map(Change::from));
        }
        Some(outcome)
    }

    fn read(&mut self, range: Range) -> (Vec<KeyValue>, bool, u64) {
        let is_count = range.content == Content::Count;
        match self.execute(&KvOperation::Do(Action::Range(range))) {
            Some(KvOutcome::Range { items, count, next }) => {
                (items.into_iter().map(key_value).collect(), next.is_some() && !is_count, count)
            }
            other => panic!("no range: {other:?}"),
        }
    }

    fn between(&self, keys: &KeyRange, after: u64, through: u64) -> Vec<Change> {
        let is_wanted = |change: &&Change| {
            (after + 1..=through).contains(&change.revision)
                && change.event.kv.as_ref().is_some_and(|item| keys.contains(&item.key))
        };
        self.changes.iter().filter(is_wanted).cloned().collect()
    }
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

fn draw_key(random: &mut Random) -> [u8; 1] {
    [b'a' + random.below(12) as u8]
}

fn draw_keys(random: &mut Random) -> KeyRange {
    let from = draw_key(random);
    match random.below(4) {
        0 => KeyRange::single(from),
        1 => KeyRange { from: from[..].into(), until: None },
        _ => KeyRange::between(from, [from[0] + 1 + random.below(5) as u8]),
    }
}

fn draw_range(random: &mut Random, latest: u64) -> Range {
    let fields = [Field::Key, Field::Value, Field::Version, Field::Created, Field::Modified];
    let sort = Sort { by: pick(random, &fields), is_descending: random.below(2) == 0 };
    let modified = (random.below(latest), u64::MAX);
    let created = (0, random.below(2 * latest));
    let past = latest.saturating_sub(random.below(4)).max(1);
    Range {
        keys: draw_keys(random),
        revision: pick(random, &[0, 0, past]),
        limit: random.below(4) as u32,
        content: pick(random, &[Content::Items, Content::Items, Content::Keys, Content::Count]),
        counts_all: true,
        filter: pick(random, &[None, None, Some(Filter { modified, created })]),
        sort: pick(random, &[None, Some(sort)]),
    }
}

fn check_at(latest: u64) -> RevisionCheck {
    RevisionCheck { latest, first: Some(0), readable: Some(KeyRange::all()) }
}

fn judge(excerpt: Excerpt, range: &Range, check: &RevisionCheck) -> Lookup {
    super::judge(excerpt, range, &Check { confirmed: check.clone(), round_trip: Duration::ZERO })
}

/// Pages are from before and after the mirror's revision, the feed lags, and some limits are too
/// small.
#[test]
fn hits_equal_the_store_at_a_revision_that_is_not_before_the_check() {
    let mut hits = 0;
    let now = Instant::now();
    let all = KeyRange::all();
    for seed in 0..60 {
        let random = &mut Random::new(seed);
        let limit = pick(random, &[3_000, 6_000, 1 << 20]);
        let mut segments = Segments::new(1, limit);
        let mut history =
            History { store: Store::new(1 << 30), seq: 0, latest: 1, changes: Vec::new() };
        for _ in 0..300 {
            let latest = history.latest;
            let through = segments.through();
            match random.below(12) {
                0 | 1 => {
                    let value = [random.below(4) as u8];
                    history.execute(&KvOperation::put(&draw_key(random), &value));
                }
                2 => match random_operations::draw(random, "", latest) {
                    KvOperation::Compact(_) | KvOperation::RaiseRevision(_) => {}
                    operation => drop(history.execute(&operation)),
                },
                3 => {
                    let keys = draw_keys(random);
                    let revision = latest - random.below(latest.min(6));
                    let (items, ..) = history.read(Range { revision, ..Range::of(keys.clone()) });
                    let later = history.between(&keys, revision, random.between(through, latest));
                    segments.insert(&Page { keys, revision, items: &items }, &later, now);
                }
                4..=6 => {
                    let next = random.between(through, latest);
                    let next = pick(random, &[next, latest]);
                    segments.apply(&history.between(&all, through, next), next);
                }
                _ => {
                    let checked = latest - random.below(latest.min(3));
                    let range = draw_range(random, checked);
                    let Some(excerpt) = segments.excerpt(&range.keys, now) else { continue };
                    let Lookup::Hit(excerpt) = judge(excerpt, &range, &check_at(checked)) else {
                        continue;
                    };
                    let revision =
                        if range.revision > 0 { range.revision } else { excerpt.through };
                    assert!(range.revision > 0 || revision >= checked, "seed {seed}");
                    let (items, more) = select(excerpt.items(), &range, KeyValue::clone);
                    let expected = history.read(Range { revision, ..range.clone() });
                    assert_eq!((items, more, excerpt.count()), expected, "seed {seed}: {range:?}");
                    hits += 1;
                }
            }
            assert!(segments.bytes() <= limit, "seed {seed}");
        }
    }
    assert!(hits > 1_000, "only {hits} hits");
}

#[test]
fn hit_needs_confirmed_rights_and_a_revision_that_is_not_compacted() {
    let mut segments = Segments::new(9, 1 << 20);
    let now = Instant::now();
    segments.insert(&Page { keys: KeyRange::all(), revision: 5, items: &[] }, &[], now);
    let mut is_hit = |revision, check: RevisionCheck| {
        let range = Range { revision, ..Range::of(KeyRange::single(b"b")) };
        let excerpt = segments.excerpt(&range.keys, now).expect("all keys are covered");
        matches!(judge(excerpt, &range, &check), Lookup::Hit(_))
    };
    assert!(is_hit(0, check_at(9)) && is_hit(6, RevisionCheck { first: Some(6), ..check_at(9) }));
    assert!(!is_hit(0, check_at(10)));
    for readable in [None, Some(KeyRange::prefix(b"a"))] {
        assert!(!is_hit(0, RevisionCheck { readable, ..check_at(9) }));
    }
    for first in [None, Some(7)] {
        assert!(!is_hit(6, RevisionCheck { first, ..check_at(9) }));
    }
}

#[test]
fn full_mirror_keeps_its_keys_until_they_are_unused() {
    let mut segments = Segments::new(1, 50_000);
    let start = Instant::now();
    let mut offer = |key: u8| {
        let value = vec![0; 1_000].into();
        let items = [KeyValue { key: vec![key].into(), value, ..Default::default() }];
        let keys = KeyRange::between([key], [key + 1]);
        segments.insert(&Page { keys, revision: 1, items: &items }, &[], start);
    };
    (0..200).for_each(&mut offer);
    let later = start + Duration::from_secs(1);
    assert!(!segments.has_room_to_read_ahead());
    assert!(segments.excerpt(&KeyRange::single([199]), later).is_none());
    assert!(segments.excerpt(&KeyRange::single([0]), later).is_some());
    segments.evict_unused(later);
    assert!(segments.has_room_to_read_ahead());
    assert!(segments.excerpt(&KeyRange::single([0]), later).is_some());
    assert!(segments.excerpt(&KeyRange::single([1]), later).is_none());
}
