//! Tests of the store alone, against a model, and in a state.

mod amendments;
mod key_history;
mod limits;
mod policies;
mod programs;
mod quotas;
mod switch;
mod work;

use super::*;
use crate::model::{Room, Store as Model};
use crate::random_operations as operations;
use proptest::prelude::*;
use quorate_core::crypto::PublicKey;
use quorate_core::operations::Operations;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, ProcessId, RequestNumber, Seq, SessionId, Span, Timestamp};
use quorate_core::wire;
use quorate_core::wire::{Blob, List};
use quorate_state::stream::{self, Position, Topic};
use quorate_state::work::{CAP, Meter, Work};
use quorate_state::{
    Denial, ExecutionOutcome, Kept, KeyRange, Moment, RawContext, RawData, RawService,
    RequestLimits, RequestRef, Space, State, Tree,
};
use std::sync::Arc;

const CLIENT: ClientId = ClientId(0);

const LEASES: u64 = 25_000;

/// A store that executes operations one after the other, each at the next sequence number.
struct Solo {
    tree: Tree,
    seq: u64,
    context: RawContext,
}

impl Solo {
    fn new() -> Solo {
        let space = Space {
            data: 1 << 20,
            history: 1 << 20,
            client: None,
            party: u64::MAX,
            uses_party_quota: false,
            leases: LEASES,
        };
        let time = Timestamp(0);
        let seq = Seq(0);
        let may_do_everything = false;
        let context = RawContext {
            client: CLIENT,
            owner: Default::default(),
            time,
            seq,
            space,
            may_do_everything,
            may_write: true,
            cap: CAP,
            protocol_version: quorate_core::format::VERSION,
        };
        Solo { tree: Tree::new(), seq: 0, context }
    }

    fn run(&mut self, operation: &KvOperation) -> KvResult {
        self.run_within(CAP, operation).unwrap_or(too_much_work(CAP))
    }

    fn run_within(&mut self, cap: Work, operation: &KvOperation) -> Option<KvResult> {
        self.seq += 1;
        let changes = &mut Vec::new();
        let meter = Meter::new(cap);
        let mut data = RawData::new(&mut self.tree, changes, &meter, Seq(self.seq), CLIENT);
        let result =
            data.attempt(|data| KeyValue.apply(&self.context, &operation.to_bytes(), data))?;
        Some(KvResult::from_bytes(&result).expect("a valid result"))
    }

    fn put(&mut self, key: &str, value: &str) -> KvResult {
        self.run(&KvOperation::put(key.as_bytes(), value.as_bytes()))
    }

    fn query(&self, operation: &KvOperation) -> KvResult {
        let result = KeyValue.query(CLIENT, &operation.to_bytes(), &RawSnapshot::new(&self.tree));
        KvResult::from_bytes(&result).expect("a valid result")
    }

    fn summary(&self) -> StoreSummary {
        StoreSummary::of(&RawSnapshot::new(&self.tree))
    }
}

fn refused(refusal: KvRefusal) -> KvResult {
    KvResult::Refused(refusal)
}

fn exceeded(limit: LimitError) -> KvResult {
    refused(limit.into())
}

fn too_much_work(cap: Work) -> KvResult {
    refused(KvRefusal::Denied(Denial::TooMuchWork { cap: cap.time() }))
}

fn is_done(result: &KvResult) -> bool {
    matches!(result, KvResult::Done { .. })
}

fn events_in(result: KvResult) -> List<Event> {
    match result {
        KvResult::Done { outcome: KvOutcome::Events { events, .. }, .. } => events,
        other => panic!("{other:?}"),
    }
}

fn get_at(key: &str, revision: u64) -> KvOperation {
    let range = Range { revision, ..Range::of(KeyRange::single(key.as_bytes())) };
    KvOperation::Do(Action::Range(range))
}

fn all_at(revision: u64) -> Action {
    Action::Range(Range { revision, ..Range::of(KeyRange::all()) })
}

fn watch_after(after: u64) -> KvOperation {
    KvOperation::Watch(WatchQuery { keys: KeyRange::all(), after, until: 0, skip: 0 })
}

/// The next page of a stream without previous values.
fn stream(
    store: &Solo,
    keys: KeyRange,
    from: Position,
    max_bytes: u64,
) -> Option<stream::TopicChanges> {
    let topic = Topic { keys, previous: Default::default(), reports_revisions: false };
    KeyValue.changes(&topic, from, max_bytes, &RawSnapshot::new(&store.tree))
}

/// A block without comparisons.
fn always(actions: &[Action]) -> Block {
    Block { then: actions.to_vec().into(), ..Block::default() }
}

fn txn(actions: &[Action]) -> KvOperation {
    KvOperation::Txn(vec![always(actions)].into())
}

fn attach(key: &[u8], value_bytes: usize, lease: LeaseId) -> KvOperation {
    let key = key.into();
    let value = Some(vec![7; value_bytes].into());
    KvOperation::Do(Action::Put(Put { key, value, lease: Some(lease), returns_previous: false }))
}

#[test]
fn compaction_keeps_later_deletion() {
    let mut store = Solo::new();
    store.put("b", "1");
    store.put("a", "1");
    store.run(&KvOperation::delete(b"b"));
    store.run(&KvOperation::Compact(3));
    assert_eq!(store.query(&get_at("b", 3)).items()[0].value, "1".into());
}

/// In etcd, the events of that revision lose their previous values.
#[test]
fn compaction_keeps_events_of_first_revision() {
    let mut store = Solo::new();
    store.put("a", "1");
    store.run(&KvOperation::delete(b"a"));
    let before = store.query(&watch_after(2));
    store.run(&KvOperation::Compact(3));
    assert_eq!(store.query(&watch_after(2)), before);
}

#[test]
fn raised_revision_keeps_keys_and_leases_but_no_history() {
    let mut store = Solo::new();
    for operation in &operations::move_between_leases("")[..3] {
        store.run(operation);
    }
    let done = |revision| KvResult::Done { revision, outcome: KvOutcome::Revision };
    assert_eq!(store.run(&KvOperation::RaiseRevision(1_000)), done(1_000));
    assert_eq!(store.query(&get_at("a", 1_000)).items()[0].modified, 2);
    assert_eq!(store.query(&get_at("a", 999)), refused(KvRefusal::Compacted));
    assert_eq!(store.query(&watch_after(2)), refused(KvRefusal::Compacted));
    store.run(&KvOperation::Lease(LeaseOperation::Revoke(LeaseId(5))));
    assert!(store.query(&get_at("a", 1_001)).items().is_empty());
    assert_eq!(store.run(&KvOperation::RaiseRevision(1_001)), done(1_001));
    assert_eq!(store.summary().first, 1_000, "a revision that was reached compacts nothing");
}

#[test]
fn highest_raised_revision_leaves_room_for_a_restore() {
    let mut store = Solo::new();
    let limit = MAX_RAISED_REVISION;
    let too_high = store.run(&KvOperation::RaiseRevision(limit + 1));
    assert_eq!(too_high, refused(KvRefusal::RevisionTooHigh { limit }));
    store.run(&KvOperation::RaiseRevision(limit));
    let changes = &mut Vec::new();
    let meter = Meter::new(CAP);
    let mut data = RawData::new(&mut store.tree, changes, &meter, Seq(3), CLIENT);
    assert!(raise_revision(&mut data, i64::MAX.cast_unsigned()).is_err());
    assert_eq!(raise_revision(&mut data, 2 * limit), Ok(()));
    assert_eq!((store.summary().revision, store.summary().first), (2 * limit, 2 * limit));
}

#[test]
fn raised_revision_wakes_every_waiting_query() {
    let mut store = Solo::new();
    let read = get_at("a", 2).to_bytes();
    let of_stream =
        stream(&store, KeyRange::all(), Position::after(1), 100).expect("a page").awaited;
    let awaited = [of_stream, KeyValue.awaits(&read, &RawSnapshot::new(&store.tree))];
    store.run(&KvOperation::RaiseRevision(1_000));
    let snapshot = RawSnapshot::new(&store.tree);
    for ranges in awaited {
        assert!(ranges.expect("it waits").iter().any(|keys| snapshot.range(keys).next().is_some()));
    }
    assert_eq!(KeyValue.awaits(&read, &snapshot), None);
    assert_eq!(stream(&store, KeyRange::all(), Position::after(1), 100), None);
}

#[test]
fn events_name_who_wrote_and_who_deleted() {
    let mut store = Solo::new();
    for client in 1..=4 {
        store.context.client = ClientId(client);
        let is_put = client % 2 == 1;
        store.run(&if is_put { KvOperation::put(b"a", b"") } else { KvOperation::delete(b"a") });
    }
    for until in [3, 5] {
        let watch =
            KvOperation::Watch(WatchQuery { keys: KeyRange::all(), after: 1, until, skip: 0 });
        let events = events_in(store.query(&watch));
        let writers: Vec<_> = events.iter().map(|event| event.writer).collect();
        assert_eq!(writers, [1, 2, 3, 4].map(|id| Some(ClientId(id)))[..until as usize - 1]);
    }
    assert_eq!(store.query(&get_at("a", 4)).items()[0].writer, ClientId(3));
}

#[test]
fn watch_of_future_revision_gets_no_earlier_events() {
    let mut store = Solo::new();
    store.put("a", "1");
    let outcome = KvOutcome::Events { events: Default::default(), through: 3 };
    assert_eq!(store.query(&watch_after(3)), KvResult::Done { revision: 0, outcome });
}

#[test]
fn large_change_removes_many_small_ones_from_full_history() {
    let mut store = Solo::new();
    store.context.space.history = 100_000;
    for _ in 0..500 {
        drop(store.put("a", ""));
    }
    for _ in 0..3 {
        drop(store.put("a", &"x".repeat(20_000)));
    }
    assert!(store.summary().history_bytes <= 100_000, "{:?}", store.summary());
}

/// WK-1: each operation adds more than the upkeep removes before it pauses.
#[test]
fn largest_operations_do_not_outgrow_the_history() {
    let mut store = Solo::new();
    let limit = 1 << 20;
    store.context.space.data = 1 << 30;
    store.context.space.history = limit;
    let keys = Vec::from_iter((0..128).map(|key| format!("key{key}")));
    for key in &keys {
        drop(store.put(key, &"x".repeat(1_000_000)));
    }
    let touch = |key: &String| {
        let key = key.as_str().into();
        Action::Put(Put { key, value: None, lease: None, returns_previous: false })
    };
    let touch_all = txn(&Vec::from_iter(keys.iter().map(touch)));
    let sizes = [(); 4].map(|()| {
        assert!(store.run_within(CAP.times(20), &touch_all).is_some_and(|result| is_done(&result)));
        store.summary().history_bytes
    });
    assert!(sizes.iter().all(|bytes| *bytes <= sizes[0] + limit), "{sizes:?}");
}

/// A revocation returns all keys of the lease, whatever `operation_work` allows.
#[test]
fn keys_of_a_lease_fit_into_a_result() {
    let mut store = Solo::new();
    store.context.space.data = 1 << 30;
    store.context.may_do_everything = true;
    store.context.cap = CAP.times(100);
    store.run(&KvOperation::Lease(LeaseOperation::Grant(LeaseId(7), Span::seconds(9))));
    let nth = |index| attach(format!("{index:4000}").as_bytes(), 0, LeaseId(7));
    let attached = (0..500).take_while(|index| is_done(&store.run(&nth(*index)))).count();
    assert!(attached > 300, "{attached}");
    let revoked = store.run(&KvOperation::Lease(LeaseOperation::Revoke(LeaseId(7))));
    assert!(revoked.to_bytes().len() as u64 <= RequestLimits::default().result_bytes);
}

#[test]
fn transaction_with_failed_range_has_no_effect() {
    let mut store = Solo::new();
    let transaction = txn(&[Action::put(b"a", b"1"), all_at(9)]);
    assert_eq!(store.run(&transaction), refused(KvRefusal::Future));
    assert_eq!(store.summary().revision, 1);
}

#[test]
fn nested_comparison_and_range_at_revision_see_no_pending_changes() {
    let keys = KeyRange::single(b"a");
    let target = Target::Version(0);
    let compares = vec![Compare { keys, target, relation: Relation::Equal }].into();
    let outer = always(&[Action::put(b"a", b"1"), Action::Nested(1)]);
    let nested = Block { compares, ..always(&[all_at(1)]) };
    let result = Solo::new().run(&KvOperation::Txn(vec![outer, nested].into()));
    let KvResult::Done { outcome: KvOutcome::Txn(blocks), .. } = result else {
        panic!("{result:?}")
    };
    assert!(matches!(blocks[1].outcomes[..], [KvOutcome::Range { count: 0, .. }]), "{blocks:?}");
}

#[test]
fn key_ends_with_its_latest_lease() {
    let mut store = Solo::new();
    // All but the end of the second lease.
    for operation in &operations::move_between_leases("")[..5] {
        store.run(operation);
    }
    assert_eq!(store.query(&KvOperation::get(b"a")).items().len(), 1);
}

#[test]
fn key_can_be_read_at_each_revision() {
    let mut store = Solo::new();
    for value in ["1", "2"] {
        store.put("a", value);
    }
    store.run(&KvOperation::delete(b"a"));
    store.put("a", "3");
    let values: Vec<_> = (1..=5)
        .map(|revision| {
            let found = store.query(&get_at("a", revision));
            found.items().first().map(|item| (item.value.to_vec(), item.created, item.version))
        })
        .collect();
    let value = |text: &str, created, version| Some((text.as_bytes().to_vec(), created, version));
    assert_eq!(values, [None, value("1", 2, 1), value("2", 2, 2), None, value("3", 5, 1)]);
    assert_eq!(store.query(&get_at("a", 6)), refused(KvRefusal::Future));
}

#[test]
fn compacted_history_is_removed_and_cannot_be_read() {
    let mut store = Solo::new();
    for round in 0..50 {
        store.put("a", &round.to_string());
        store.put("b", "same");
        store.run(&KvOperation::delete(b"b"));
    }
    let latest = store.summary().revision;
    store.run(&KvOperation::Compact(latest - 1));
    assert_eq!(store.query(&get_at("a", latest - 2)), refused(KvRefusal::Compacted));
    for _ in 0..20 {
        store.run(&KvOperation::Revision);
    }
    assert_eq!(store.query(&get_at("a", latest - 1)).items()[0].value, "49".into());
    assert!(store.tree.len() < 10, "{} entries", store.tree.len());
}

/// The oldest revisions are given up by themselves, also those of keys that were deleted.
#[test]
fn data_and_history_stay_within_their_space() {
    let mut store = Solo::new();
    store.context.space.history = 20_000;
    for round in 0..500u32 {
        store.put(&format!("key{}", round % 7), &"x".repeat(200));
        if round % 3 == 0 {
            store.run(&KvOperation::delete(format!("key{}", round % 5).as_bytes()));
        }
        assert!(store.summary().history_bytes < 21_000, "{:?}", store.summary());
    }
    for key in 0..7 {
        store.run(&KvOperation::delete(format!("key{key}").as_bytes()));
    }
    store.run(&KvOperation::Compact(store.summary().revision));
    for _ in 0..200 {
        drop(store.run(&KvOperation::Revision));
    }
    let StoreSummary { data_bytes, history_bytes, .. } = store.summary();
    assert_eq!(data_bytes, 0);
    assert!(history_bytes < 1_000, "only the last change is left");
}

#[test]
fn full_store_refuses_puts_and_allows_deletions() {
    let mut store = Solo::new();
    store.context.space.data = 2_000;
    for key in 0..5 {
        drop(store.put(&key.to_string(), &"x".repeat(199)));
    }
    assert_eq!(store.put("5", ""), refused(KvRefusal::Full { limit: 2_000 }));
    assert!(matches!(store.put("4", "shorter"), KvResult::Done { .. }));
    store.run(&KvOperation::delete(b"3"));
    assert!(matches!(store.put("5", "x"), KvResult::Done { .. }));
}

#[test]
fn data_counts_for_the_client_that_wrote_it_last() {
    let mut store = Solo::new();
    store.context.space.client = Some(500);
    assert!(matches!(store.put("a", &"x".repeat(99)), KvResult::Done { .. }));
    assert_eq!(store.put("b", &"x".repeat(99)), refused(KvRefusal::Quota { limit: 500 }));
    store.context.client = ClientId(7);
    assert!(matches!(store.put("a", ""), KvResult::Done { .. }));
    store.context.client = CLIENT;
    assert!(matches!(store.put("b", &"x".repeat(99)), KvResult::Done { .. }));
}

#[test]
fn long_range_is_read_in_pages() {
    let mut store = Solo::new();
    store.context.space.data = 8 << 20;
    for key in 0..5 {
        drop(store.put(&format!("a{key}"), &"x".repeat(400_000)));
    }
    let mut keys = KeyRange::prefix(b"a");
    let mut pages = 0;
    loop {
        let read = store.query(&KvOperation::Do(Action::Range(Range::of(keys.clone()))));
        let KvResult::Done { outcome: KvOutcome::Range { items, next, .. }, .. } = read else {
            panic!("{read:?}")
        };
        pages += items.len().min(1);
        let Some(next) = next else { break };
        keys.from = next;
    }
    assert_eq!(pages, 3);
}

#[test]
fn filtered_range_ends_its_page_after_many_keys() {
    let mut store = Solo::new();
    let record = records::KeyRecord { version: 1, ..records::KeyRecord::NOTHING }.to_value();
    for key in 0..=50_000_u16 {
        store.tree.put(&entry_key(&key.to_be_bytes()), record.to_blob(), Seq(1));
    }
    let filter = Some(Filter { modified: (1, u64::MAX), created: (0, u64::MAX) });
    for (counts_all, count, next) in
        [(false, 0, Some(50_000_u16.to_be_bytes()[..].into())), (true, 50_001, None)]
    {
        let range = Range { filter, counts_all, ..Range::of(KeyRange::all()) };
        let outcome = KvOutcome::Range { items: List::default(), count, next };
        assert_eq!(
            store.query(&KvOperation::Do(Action::Range(range))),
            KvResult::Done { revision: 0, outcome }
        );
    }
}

/// Each action skips the keys that an earlier one has deleted.
#[test]
fn transaction_cannot_pass_over_its_changes_again_and_again() {
    let mut store = Solo::new();
    store.context.space.data = 8 << 20;
    for key in 0..5_000 {
        drop(store.put(&format!("{key}"), ""));
    }
    let all = KeyRange::all();
    let delete = Action::Delete(Delete { keys: all.clone(), returns_previous: false });
    for next in [delete.clone(), Action::Range(Range::of(all))] {
        let then = [delete.clone()].into_iter().chain(vec![next; 127]).collect();
        let transaction = KvOperation::Txn(vec![Block { then, ..Block::default() }].into());
        assert_eq!(store.run(&transaction), too_much_work(CAP));
    }
}

/// An answer has room for one large value, and may end within a revision.
#[test]
fn watch_returns_each_change_of_large_transactions_once() {
    let mut store = Solo::new();
    store.context.space.data = 64 << 20;
    store.context.space.history = 64 << 20;
    for round in 0..3u8 {
        let put = |key: &[u8]| Action::put(key, vec![round; 900_000]);
        store.run(&txn(&[put(b"a"), Action::put(b"b", b""), put(b"c")]));
    }
    let mut after = 1;
    let mut skip = 0;
    let mut seen = Vec::new();
    while after < 4 {
        let watch = WatchQuery { keys: KeyRange::all(), after, until: 4, skip };
        let answer = store.query(&KvOperation::Watch(watch));
        assert!(answer.to_bytes().len() <= 1 << 21, "at most two large values");
        let KvResult::Done { outcome: KvOutcome::Events { events, through }, .. } = answer else {
            panic!("{answer:?}")
        };
        let rest = events.iter().filter(|event| event.revision > through).count();
        skip = u32::try_from(rest).expect("few") + if through > after { 0 } else { skip };
        after = through;
        seen.extend(events.into_iter().map(|event| (event.revision, event.key[0])));
    }
    let all = (2..5).flat_map(|revision| b"abc".map(|key| (revision, key)));
    assert_eq!(seen, all.collect::<Vec<_>>());
}

/// RD-8: replicas cut their pages at different places.
#[test]
fn stream_has_the_same_events_for_every_size_of_its_pages() {
    let mut store = Solo::new();
    for round in 0..3 {
        let puts = [b"a1", b"b1", b"a2", b"a3"].map(|key| Action::put(key, [round; 150]));
        store.run(&txn(&puts));
        store.put("b2", "other");
    }
    let all_events = |max_bytes| {
        let mut position = Position::after(1);
        let mut events = Vec::new();
        loop {
            let page = stream(&store, KeyRange::prefix(b"a"), position, max_bytes).expect("a page");
            position = position.after_page(page.events.iter().map(|event| event.0), page.through);
            events.extend(page.events);
            if page.awaited.is_some() {
                return (events, position);
            }
        }
    };
    let whole = all_events(u64::MAX);
    assert_eq!((whole.0.len(), whole.1), (9, Position::after(7)));
    for max_bytes in (1..2_000).step_by(50) {
        assert_eq!(all_events(max_bytes), whole);
    }
}

#[test]
fn stream_has_previous_values_only_of_the_requested_keys() {
    let mut store = Solo::new();
    for key in &["a", "b", "a", "b"] {
        drop(store.put(key, "x"));
    }
    let previous = vec![KeyRange::single(b"b")].into();
    let topic = Topic { keys: KeyRange::all(), previous, reports_revisions: false };
    let events = KeyValue
        .changes(&topic, Position::after(3), 1_000, &RawSnapshot::new(&store.tree))
        .expect("a page")
        .events
        .into_iter()
        .map(|event| Event::from_bytes(&event.1));
    let has_previous = events.map(|event| event.expect("an event").previous.is_some());
    assert_eq!(has_previous.collect::<Vec<_>>(), [false, true]);
}

/// The values differ in their last byte only.
#[test]
fn many_long_values_cannot_be_compared_at_once() {
    let mut store = Solo::new();
    store.context.space.data = 256 << 20;
    store.context.space.history = 64 << 20;
    let mut value = "x".repeat(1 << 20);
    for key in 0..110 {
        assert!(matches!(store.put(&format!("{key}"), &value), KvResult::Done { .. }));
    }
    value.replace_range((1 << 20) - 1.., "y");
    let compare = |keys, value: &str| Compare {
        keys,
        target: Target::Value(value.into()),
        relation: Relation::NotEqual,
    };
    let compares = vec![compare(KeyRange::all(), &value)].into();
    let txn = KvOperation::Txn(vec![Block { compares, ..Block::default() }].into());
    assert_eq!(store.run(&txn), too_much_work(CAP));
}

#[test]
fn malformed_transactions_are_refused() {
    let txn = |then: &[Action], otherwise: &[Action]| Block {
        compares: List::default(),
        then: then.to_vec().into(),
        otherwise: otherwise.to_vec().into(),
    };
    let run = |blocks: &[Block]| Solo::new().run(&KvOperation::Txn(blocks.to_vec().into()));
    let put = || Action::put(b"a", b"1");
    let twice = refused(KvRefusal::ChangedTwice { key: "a".into() });
    assert_eq!(run(&[txn(&[put(), put()], &[])]), twice);
    assert_eq!(run(&[txn(&[put(), Action::delete(b"a")], &[])]), twice);
    assert_eq!(run(&[txn(&[put(), Action::Nested(1)], &[]), txn(&[put()], &[])]), twice);
    assert!(matches!(run(&[txn(&[put()], &[put()])]), KvResult::Done { .. }), "never both");
    for nesting in [
        &[][..],
        &[txn(&[Action::Nested(0)], &[])],
        &[txn(&[Action::Nested(1)], &[])],
        &[txn(&[], &[]), txn(&[], &[])],
        &[txn(&[Action::Nested(1), Action::Nested(1)], &[]), txn(&[], &[])],
        &[txn(&[Action::Nested(2)], &[]), txn(&[], &[]), txn(&[Action::Nested(1)], &[])],
    ] {
        assert_eq!(run(nesting), refused(KvRefusal::Nesting), "{nesting:?}");
    }
    let many = vec![Action::get(b"a"); MAX_LIST + 1];
    assert_eq!(run(&[txn(&many, &[])]), refused(KvRefusal::TooManyActions));
}

#[test]
fn client_with_all_rights_may_write_longer_keys_and_values() {
    for (may_do_everything, key_bytes, value_bytes) in
        [(false, 1_000, 1 << 20), (true, 4_096, 1_536 << 10)]
    {
        let mut store = Solo::new();
        store.context.may_do_everything = may_do_everything;
        store.context.space.data = 4 << 20;
        let long = "\0".repeat(key_bytes + 1);
        let large = "v".repeat(value_bytes + 1);
        let key = key_bytes as u64;
        let value = value_bytes as u64;
        assert_eq!(store.put("", "1"), refused(KvRefusal::KeyEmpty));
        assert_eq!(store.put(&long, "1"), exceeded(LimitError::Key { bytes: key + 1, max: key }));
        assert_eq!(
            store.put("a", &large),
            exceeded(LimitError::Value { bytes: value + 1, max: value })
        );
        store.context.space.history = 4 << 20;
        assert!(is_done(&store.put(&long[1..], &large[1..])));
        let update = KvOperation::compare_and_set(&long.as_bytes()[1..], None, b"");
        assert!(is_done(&store.run(&update)), "the result has room for the largest item");
        assert!(is_done(&store.put(&long[1..], "")));
        assert_eq!(store.query(&get_at(&long[1..], 2)).items()[0].value.len(), value_bytes);
    }
}

#[test]
fn lease_is_refused_instead_of_shortened() {
    let mut store = Solo::new();
    let week = Span::seconds(7 * 86_400);
    let grant = |ttl| KvOperation::Lease(LeaseOperation::Grant(LeaseId(1), ttl));
    assert_eq!(
        store.run(&grant(week)),
        exceeded(LimitError::LeaseTtl { max: Span::seconds(86_400) })
    );
    store.context.may_do_everything = true;
    assert_eq!(store.run(&grant(Span(u64::MAX))), exceeded(LimitError::LeaseTtl { max: MAX_TTL }));
    let outcome = KvOutcome::Lease { ttl: week, remaining: week, keys: List::default() };
    assert_eq!(store.run(&grant(week)), KvResult::Done { revision: 1, outcome });
}

/// CM-4
#[test]
fn deletion_needs_read_access_unless_it_is_one_key_outside_a_transaction() {
    let reads = |operation: KvOperation| operation.touches().iter().any(|keys| !keys.is_written);
    let range = Delete { keys: KeyRange::prefix(b"a"), returns_previous: false };
    assert!(reads(KvOperation::Do(Action::Delete(range))));
    assert!(reads(txn(&[Action::delete(b"a")])));
    assert!(!reads(KvOperation::delete(b"a")));
}

#[test]
fn query_cannot_write() {
    let store = Solo::new();
    let set = KvOperation::compare_and_set(b"a", None, b"1");
    for write in
        [KvOperation::put(b"a", b"1"), KvOperation::delete(b"a"), set, KvOperation::Compact(1)]
    {
        assert!(!write.is_read());
        assert_eq!(store.query(&write), refused(KvRefusal::WriteAsQuery));
    }
}

/// The example follows the module's documentation.
#[test]
fn encoding_matches_documentation() {
    let blob = |text: &str| [&(text.len() as u64).to_le_bytes()[..], text.as_bytes()].concat();
    let put = KvOperation::put(b"a", b"bc");
    let bytes = [
        &[0, 0, 0, 0, 1, 0, 0, 0][..],
        &blob("a"),
        &[1],
        &blob("bc"),
        &[1, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    ];
    assert_eq!(put.to_bytes(), bytes.concat());
    let result = KvResult::Done { revision: 2, outcome: KvOutcome::Put { previous: None } };
    assert_eq!(result.to_bytes(), [0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0]);
}

#[test]
fn queries_report_last_change_of_missing_keys_and_ranges() {
    let mut state = state();
    let missing = KvOperation::get(b"m");
    let range = KvOperation::list_prefix(b"", 10);
    let writes =
        [KvOperation::put(b"m", b"1"), KvOperation::delete(b"m"), KvOperation::put(b"m", b"1")];
    for (index, write) in writes.iter().enumerate() {
        let seq = index as u64 + 1;
        execute(&mut state, seq, &write.to_bytes());
        for query in [&missing, &range] {
            assert_eq!(state.query(CLIENT, &query.to_bytes()).changed, Seq(seq), "{write:?}");
        }
    }
    execute(&mut state, 9, &KvOperation::compare_and_set(b"m", None, b"3").to_bytes());
    let changed = state.query(CLIENT, &missing.to_bytes()).changed;
    assert_eq!(changed, Seq(3), "a mismatch changes nothing");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// The model keeps the whole content at each revision.
    #[test]
    fn store_matches_model(seed: u64, count in 1..80u64, history_bytes in 1_000..20_000u64) {
        let mut state = state();
        let mut model = Model::new(history_bytes);
        let mut random = Random::new(seed);
        state.set_limits(RequestLimits { history_bytes, ..RequestLimits::default() }, Seq(0));
        let mut seq = 1;
        for number in 1..=count {
            // The history finds changes by their batch, so several revisions must share one.
            seq += random.below(2);
            let latest = StoreSummary::of(&RawSnapshot::new(state.tree())).revision;
            let operation = operations::draw(&mut random, "", latest);
            let bytes = operation.to_bytes();
            if operation.is_read() {
                let answer = state.query(CLIENT, &bytes);
                let expected = model.query(&bytes, seq);
                prop_assert_eq!(KvResult::from_bytes(&answer.result), Ok(expected), "{:?}", operation);
            }
            let at = Moment { seq: Seq(seq), time: Timestamp(seq) };
            let operations = vec![bytes.clone().into()].into();
            let result = execute_operations(&mut state, CLIENT, at, number, &operations).result;
            let expected = model.execute(&bytes, seq, seq);
            prop_assert_eq!(KvResult::from_bytes(&result), Ok(expected), "{:?}", operation);
            let summary = StoreSummary::of(&RawSnapshot::new(state.tree()));
            prop_assert_eq!((summary.first, summary.history_bytes), model.retained_at(seq));
        }
    }

    #[test]
    fn altered_operations_never_panic(seed: u64, altered in prop::collection::vec((0..400usize, any::<u8>()), 1..40)) {
        let mut state = state();
        let mut random = Random::new(seed);
        for (seq, (place, byte)) in (1..).zip(altered) {
            let mut bytes = operations::draw(&mut random, "", 5).to_bytes();
            let length = bytes.len();
            bytes[place % length] = byte;
            let kept = execute(&mut state, seq, &bytes);
            prop_assert!(KvResult::from_bytes(&kept.result).is_ok());
            let answer = state.query(CLIENT, &bytes);
            prop_assert!(KvResult::from_bytes(&answer.result).is_ok());
        }
    }
}

/// What the model needs to know of the limits.
fn room_within(limits: &RequestLimits) -> Room {
    Room {
        data_bytes: limits.data_bytes,
        party_bytes: limits.data_bytes * limits.party_percent / 100,
        leases: limits.leases,
        result_bytes: limits.result_bytes,
    }
}

fn state() -> State {
    State::genesis(Arc::new(KeyValue), RequestLimits::default(), [CLIENT])
}

/// Executes an operation whose request number is `seq`.
fn execute(state: &mut State, seq: u64, operation: &[u8]) -> Kept {
    execute_as(state, CLIENT, Moment { seq: Seq(seq), time: Timestamp(seq) }, operation)
}

fn execute_as(state: &mut State, client: ClientId, at: Moment, operation: &[u8]) -> Kept {
    execute_operations(state, client, at, at.seq.0, &vec![operation.into()].into())
}

fn execute_operations(
    state: &mut State,
    client: ClientId,
    at: Moment,
    number: u64,
    operations: &Operations,
) -> Kept {
    let request = RequestRef {
        client,
        key: PublicKey([0; 32]),
        session: SessionId::first(ProcessId(0)),
        first: RequestNumber(number),
        acknowledged: RequestNumber(number - 1),
        operations,
    };
    let mut executed = state.execute(&at, request);
    match executed.remove(0).outcome {
        ExecutionOutcome::Executed(kept) => kept,
        other => panic!("not executed: {other:?}"),
    }
}

#[test]
fn large_value_keeps_the_buffer_of_its_frame_in_the_tree() {
    let value = vec![7; 64 << 10];
    let operations = Operations::from(vec![KvOperation::put(b"a", &value).to_bytes().into()]);
    let frame = Blob::from(&wire::encode(&operations)[..]);
    let operations: Operations =
        frame.lend(|| wire::decode(&frame, wire::MAX_BYTES)).expect("it was encoded");

    let mut state = state();
    execute_operations(
        &mut state,
        CLIENT,
        Moment { seq: Seq(1), time: Timestamp(1) },
        1,
        &operations,
    );
    let entries = state.tree().range(&KeyRange::all()).map(|(_, entry)| entry.value.parts().1);
    let stored = entries.max_by_key(|bytes| bytes.len()).expect("the state has entries");
    assert_eq!(stored, value);
    assert!(frame.as_ptr_range().contains(&stored.as_ptr()));
}

/// Writes to other keys could replace the whole history between two changes of the stream's keys.
#[test]
fn quiet_stream_is_woken_before_its_history_is_deleted() {
    let mut store = Solo::new();
    store.context.space.history = 20_000;
    let next = |store: &Solo, after| {
        stream(store, KeyRange::single(b"quiet"), Position::after(after), 100).expect("the history")
    };
    let mut page = next(&store, 1);
    let mut wakes = 0;
    for _ in 0..300 {
        store.put("busy", &"x".repeat(200));
        let is_written =
            |keys| RawSnapshot::new(&store.tree).range_since(keys, Seq(store.seq)).count() > 0;
        if page.awaited.iter().flatten().any(is_written) {
            page = next(&store, page.through);
            wakes += 1;
        }
    }
    assert!(store.summary().first > 200 && wakes < 40, "{wakes}");
    assert_eq!(next(&store, page.through).through, 301);
}

/// All values of a lease are written to the history at once when the lease ends.
#[test]
fn values_of_a_lease_are_limited() {
    let mut store = Solo::new();
    store.context.space.data = 1 << 30;
    store.run(&KvOperation::Lease(LeaseOperation::Grant(LeaseId(7), Span::seconds(9))));
    let mut write = |key: usize, bytes: usize, lease| {
        let key = key.to_string().as_str().into();
        let value = Some(vec![7; bytes].into());
        let put = Put { key, value, lease, returns_previous: false };
        store.run(&KvOperation::Do(Action::Put(put)))
    };
    let is_done = |result: KvResult| is_done(&result);
    let too_heavy =
        exceeded(LimitError::LeaseWeight { lease: LeaseId(7), max: Span::milliseconds(500) });
    assert!((0..49).all(|key| is_done(write(key, 1, Some(LeaseId(7))))));
    assert!((0..47).all(|key| is_done(write(key, LIMITED_VALUE_BYTES, None))));
    assert_eq!(write(47, LIMITED_VALUE_BYTES, None), too_heavy);
    assert_eq!(write(48, LIMITED_VALUE_BYTES, Some(LeaseId(7))), too_heavy);
    assert!(is_done(write(0, 1, None)));
    assert!(is_done(write(47, LIMITED_VALUE_BYTES, None)));
}

/// A client with few rights takes the number of another client's lease that has ended.
#[test]
fn lease_of_limited_client_is_not_shared() {
    let mut solo = Solo::new();
    let grant = KvOperation::Lease(LeaseOperation::Grant(LeaseId(7), Span::seconds(9)));
    let renewal = KvOperation::Lease(LeaseOperation::KeepAlive(LeaseId(7)));
    let put = attach(b"k", 1, LeaseId(7));
    for is_shared in [false, true] {
        solo.context.client = ClientId(8);
        solo.context.may_do_everything = is_shared;
        assert!(matches!(solo.run(&grant), KvResult::Done { .. }));
        solo.context.client = CLIENT;
        solo.context.may_do_everything = true;
        for operation in [&renewal, &put] {
            let result = solo.run(operation);
            assert_eq!(
                result == refused(KvRefusal::OtherLease { lease: LeaseId(7) }),
                !is_shared,
                "{result:?}"
            );
        }
        let revoked = solo.run(&KvOperation::Lease(LeaseOperation::Revoke(LeaseId(7))));
        assert!(matches!(revoked, KvResult::Done { .. }));
    }
}

#[test]
fn lease_needs_write_access_and_counts_against_the_byte_limit() {
    let mut store = Solo::new();
    let grant = |id| KvOperation::Lease(LeaseOperation::Grant(id, MIN_TTL));
    store.context.may_write = false;
    assert_eq!(store.run(&grant(LeaseId(1))), refused(KvRefusal::ReadOnly));
    store.context.may_write = true;
    store.context.space.client = Some(399);
    assert!(matches!(store.run(&grant(LeaseId(1))), KvResult::Done { .. }));
    assert_eq!(store.run(&grant(LeaseId(2))), refused(KvRefusal::Quota { limit: 399 }));
    assert_eq!(store.put("a", ""), refused(KvRefusal::Quota { limit: 399 }));
}

#[test]
fn limited_clients_have_their_own_limit_of_leases_and_leave_some_to_others() {
    let mut store = Solo::new();
    let mut ids = (1..).map(LeaseId);
    let mut fill = |client, may_do_everything| {
        store.context.client = ClientId(client);
        store.context.may_do_everything = may_do_everything;
        let grant = |id| store.run(&KvOperation::Lease(LeaseOperation::Grant(id, MIN_TTL)));
        ids.by_ref().map(grant).enumerate().find(|(_, result)| !is_done(result))
    };
    let full = || exceeded(LimitError::Leases { max: LEASES });
    assert_eq!(fill(1, false), Some((10_000, exceeded(LimitError::ClientLeases { max: 10_000 }))));
    assert_eq!(fill(2, false), Some((7_500, full())));
    assert_eq!(fill(1, true), Some((7_500, full())));
    store.run(&KvOperation::Lease(LeaseOperation::Revoke(LeaseId(1))));
    assert!(is_done(&store.run(&KvOperation::Lease(LeaseOperation::Grant(LeaseId(1), MIN_TTL)))));
}

#[test]
fn limited_client_lists_only_its_own_leases() {
    let mut store = Solo::new();
    for id in [1, 2] {
        store.context.client = ClientId(id);
        store.run(&KvOperation::Lease(LeaseOperation::Grant(LeaseId(id.into()), MIN_TTL)));
    }
    for (may_do_everything, expected) in [(false, vec![2]), (true, vec![1, 2])] {
        store.context.may_do_everything = may_do_everything;
        let listed = store.run(&KvOperation::Lease(LeaseOperation::List));
        assert_eq!(
            listed,
            KvResult::Done {
                revision: 1,
                outcome: KvOutcome::Leases(expected.into_iter().map(LeaseId).collect())
            }
        );
    }
}

/// The simulator asks the model about replicas that are behind it.
#[test]
fn model_does_not_read_a_later_revision_at_an_earlier_number() {
    let mut model = Model::new(1 << 20);
    model.execute(&KvOperation::put(b"a", b"1").to_bytes(), 0, 1);
    let read = txn(&[all_at(2)]).to_bytes();
    assert_eq!(model.query(&read, 0), refused(KvRefusal::Future));
    assert_ne!(model.query(&read, 1), refused(KvRefusal::Future));
}
