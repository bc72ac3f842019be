//! Tests of the work that the store counts, and of what its clients pay (WK).

use super::*;
use quorate_core::types::{Epoch, ReplicaId};
use quorate_state::work::{BRANCH, FREE_WORK};
use quorate_state::{ClientRecord, Right, Rights};

/// May use the keys below `t/`.
const TENANT: ClientId = ClientId(1);

const MINUTE: Span = Span::seconds(60);

/// A state whose agreed time stands still, unless the test advances it.
struct Shared {
    state: State,
    at: Moment,
}

impl Shared {
    fn new(quota: Option<u64>, history_bytes: u64) -> Shared {
        let limits = RequestLimits { history_bytes, ..RequestLimits::default() };
        let mut state = State::genesis(Arc::new(KeyValue), limits, [CLIENT]);
        let keys = vec![Right { keys: KeyRange::prefix(b"t/"), read: true, write: true }].into();
        let rights = Rights { keys, max_bytes: quota, ..Rights::default() };
        state.set_client(TENANT, ClientRecord { rights, ..ClientRecord::default() }, Seq(0));
        Shared { state, at: Moment { seq: Seq(1), time: Timestamp(0) } }
    }

    fn without_quota() -> Shared {
        Shared::new(None, RequestLimits::default().history_bytes)
    }

    /// Executes an operation in the current batch.
    fn run(&mut self, client: ClientId, operation: &KvOperation) -> (KvResult, Work) {
        let (result, work) =
            self.state.apply_without_session(&self.at, client, &operation.to_bytes());
        (KvResult::from_bytes(&result).expect("a valid result"), work)
    }

    /// Executes an operation of the tenant, and waits until its debt is repaid. Returns whether it
    /// succeeded.
    fn prepare(&mut self, operation: &KvOperation) -> bool {
        let (result, _) = self.run(TENANT, operation);
        self.pass(MINUTE.times(9));
        matches!(result, KvResult::Done { .. })
    }

    /// Gives each nibble of a key a branch, among the current and among the replaced records.
    fn deepen(&mut self, key: &[u8]) {
        for (at, flip) in (3..key.len()).flat_map(|at| [(at, 0x80), (at, 0x08)]) {
            let neighbour = |last| [&key[..at], &[key[at] ^ flip, last]].concat();
            for operation in [
                KvOperation::put(&neighbour(0), b""),
                KvOperation::put(&neighbour(1), b""),
                KvOperation::delete(&neighbour(1)),
            ] {
                assert!(self.prepare(&operation));
            }
        }
    }

    /// Starts a later batch.
    fn pass(&mut self, span: Span) {
        self.at = Moment { seq: self.at.seq.next(), time: Timestamp(self.at.time.0 + span.0) };
    }

    fn query(&self, operation: &KvOperation) -> KvResult {
        KvResult::from_bytes(&self.state.query(CLIENT, &operation.to_bytes()).result)
            .expect("a valid result")
    }

    /// Reports the end of all timers.
    fn report_timers(&mut self) {
        for (id, timer) in self.state.timers_since(None).collect::<Vec<_>>() {
            self.state.report_timer(&self.at, id, (ReplicaId(0), Epoch::FIRST, timer.started), 1);
        }
    }

    fn summary(&self) -> StoreSummary {
        StoreSummary::of(&RawSnapshot::new(self.state.tree()))
    }
}

fn grant(lease: LeaseId) -> KvOperation {
    KvOperation::Lease(LeaseOperation::Grant(lease, MIN_TTL))
}

/// Writes values of 1 MiB. Returns actions that write them again without containing them.
fn write_large_values(store: &mut Shared, count: u8) -> Vec<Action> {
    let keys = (0..count).map(|number| [b't', b'/', number]);
    keys.map(|key| {
        assert!(store.prepare(&attach(&key, LIMITED_VALUE_BYTES, LeaseId::NONE)));
        Action::Put(Put { key: key[..].into(), value: None, lease: None, returns_previous: false })
    })
    .collect()
}

fn is_rate_limited(result: &KvResult) -> bool {
    matches!(result, KvResult::Refused(KvRefusal::Denied(Denial::RateLimited { .. })))
}

/// Replicas that count differently diverge. So a change of these numbers needs a new protocol
/// version.
#[test]
fn counted_work_matches_recorded_values() {
    assert_eq!(work_of_put_and_of_random_operations(3), (Work(7_944), Work(5_425_151)));
    assert_eq!(work_of_put_and_of_random_operations(4), (Work(7_956), Work(5_426_627)));
}

fn work_of_put_and_of_random_operations(protocol_version: u16) -> (Work, Work) {
    let history_bytes = 20_000;
    let mut store = Shared::new(None, history_bytes);
    let limits = RequestLimits { history_bytes, protocol_version, ..RequestLimits::default() };
    store.state.set_limits(limits, Seq(0));
    let mut random = Random::new(1);
    let put = store.run(CLIENT, &KvOperation::put(b"key", b"value")).1;
    let mut total = Work(0);
    for _ in 0..500 {
        let operation = operations::draw(&mut random, "t/", store.summary().revision);
        total = total.plus(store.run(TENANT, &operation).1);
        store.pass(MINUTE);
    }
    (put, total)
}

#[test]
fn count_is_the_same_for_a_rebuilt_state_with_digests_and_other_sessions() {
    let mut store = Shared::without_quota();
    let mut random = Random::new(2);
    for round in 0..200_u8 {
        let operation = operations::draw(&mut random, "t/", store.summary().revision);
        let mut tree = store.state.tree().clone();
        tree.put(&[quorate_state::namespace::SESSIONS, round], Blob::default(), store.at.seq);
        tree.digest();
        let state = State::from_tree(Arc::new(KeyValue), tree).expect("a state");
        let mut other = Shared { state, at: store.at };
        assert_eq!(store.run(TENANT, &operation), other.run(TENANT, &operation));
        store.pass(Span::ZERO);
    }
}

#[test]
fn operation_that_is_stopped_at_any_access_has_no_effect() {
    let content = |tree: &Tree| -> Vec<(Vec<u8>, Blob)> {
        tree.range(&KeyRange::all())
            .map(|(key, entry)| (key.to_vec(), entry.value.to_blob()))
            .collect()
    };
    let mut store = Solo::new();
    let mut random = Random::new(3);
    store.context.space.history = 4_000;
    for _ in 0..120 {
        let operation = operations::draw(&mut random, "", store.summary().revision);
        let before = content(&store.tree);
        let mut caps = (0..).step_by(400).map(Work);
        while store.run_within(caps.next().expect("endless"), &operation).is_none() {
            assert_eq!(content(&store.tree), before, "{operation:?}");
        }
    }
}

#[test]
fn plain_puts_cause_no_debt() {
    let mut store = Shared::without_quota();
    for (number, bytes) in
        (0..2_000_u32).map(|number| (number, 100)).chain([(1, LIMITED_VALUE_BYTES); 3])
    {
        // Each key is written twice, and 16 puts share a batch.
        let key = format!("t/registry/{:08x}", (number % 1_000).wrapping_mul(0x9e37_79b9));
        store.run(TENANT, &attach(key.as_bytes(), bytes, LeaseId::NONE));
        if number % 16 == 0 {
            store.pass(Span::ZERO);
        }
    }
    assert_eq!(
        store.state.tree().range(&KeyRange::prefix([quorate_state::namespace::DEBTS])).count(),
        0
    );
}

/// The transaction copies 5 MiB before its last action fails.
#[test]
fn refused_operations_cause_debt_for_their_client_only() {
    let mut store = Shared::without_quota();
    assert!(store.prepare(&grant(LeaseId(1))));
    let mut actions = write_large_values(&mut store, 5);
    actions.push(Action::Range(Range { revision: 99, ..Range::of(KeyRange::single(b"t/")) }));
    let results: Vec<KvResult> = (0..30).map(|_| store.run(TENANT, &txn(&actions)).0).collect();
    assert_eq!(results[0], refused(KvRefusal::Future));
    assert_eq!(
        results.iter().position(is_rate_limited),
        Some(24),
        "5.2 ms, eight times, fill a second"
    );

    store.state =
        State::from_tree(Arc::new(KeyValue), store.state.tree().clone()).expect("a state");
    let mut is_limited = |client, operation| is_rate_limited(&store.run(client, &operation).0);
    assert!(is_limited(TENANT, KvOperation::Revision), "the debt is part of the state");
    assert!(!is_limited(TENANT, KvOperation::Lease(LeaseOperation::KeepAlive(LeaseId(1)))));
    assert!(!is_limited(CLIENT, KvOperation::Revision));
    store.pass(Span::milliseconds(50));
    assert!(store.prepare(&KvOperation::Revision), "refusals for debt have added nothing");
}

#[test]
fn operation_above_the_cap_is_rolled_back_and_paid_for() {
    let mut store = Shared::without_quota();
    let actions = write_large_values(&mut store, 25);
    let before = store.summary();
    assert_eq!(store.run(TENANT, &txn(&actions)).0, too_much_work(CAP));
    assert_eq!(store.summary(), before);
    assert_eq!(store.query(&get_at("t/\0", 0)).items()[0].version, 1);
    assert!(is_rate_limited(&store.run(TENANT, &KvOperation::Revision).0));
}

#[test]
fn deep_keys_count_for_their_users_and_not_for_their_neighbours() {
    let mut store = Shared::without_quota();
    let deep = [&b"t/"[..], &[0x99; 100]].concat();
    let work = |store: &Shared| {
        [KvOperation::get(&deep), KvOperation::list_prefix(b"t.", 0)]
            .map(|read| store.state.query(CLIENT, &read.to_bytes()).work)
    };
    store.run(TENANT, &KvOperation::put(&deep, b""));
    let before = work(&store);
    store.deepen(&deep);
    let after = work(&store);
    assert!(after[0] >= before[0].plus(BRANCH.times(198)), "{before:?} {after:?}");
    assert!(after[1] <= before[1].plus(BRANCH.times(4)), "{before:?} {after:?}");
    let [first, second] = [(); 2].map(|()| store.run(TENANT, &KvOperation::put(&deep, b"")).1);
    assert!(
        first > FREE_WORK.times(12) && second < FREE_WORK.times(2),
        "a batch copies each branch once"
    );
}

#[test]
#[ignore = "slow without optimization"]
fn full_lease_expires_in_one_revision_that_can_be_watched_after_its_keys_were_deepened() {
    let mut store = Shared::without_quota();
    let prefix = [&b"t/"[..], &[0x11; 996]].concat();
    assert!(store.prepare(&grant(LeaseId(1))));
    let attached = (0..u16::MAX).take_while(|number| {
        store.prepare(&attach(&[&prefix[..], &number.to_be_bytes()].concat(), 0, LeaseId(1)))
    });
    let attached = attached.count();
    assert_eq!(attached, 114);
    store.deepen(&prefix);
    let before = store.summary().revision;

    let mut revoked = Shared { state: store.state.clone(), at: store.at };
    let (result, work) =
        revoked.run(TENANT, &KvOperation::Lease(LeaseOperation::Revoke(LeaseId(1))));
    assert!(matches!(result, KvResult::Done { .. }) && work <= CAP, "{work:?}");

    store.report_timers();
    assert_eq!((store.summary().revision, store.summary().leases), (before + 1, 0));
    assert_eq!(events_in(store.query(&watch_after(before))).len(), attached);
}

#[test]
fn weight_bounds_the_expiry_of_keys_that_were_deepened_on_separate_paths() {
    let mut store = Shared::without_quota();
    let keys = [1, 2, 3, 4].map(|first| [&[b't', b'/', first][..], &[0x11; 97]].concat());
    assert!(store.prepare(&grant(LeaseId(1))));
    for key in &keys {
        assert!(store.prepare(&attach(key, 0, LeaseId(1))));
    }
    for key in &keys {
        store.deepen(key);
    }
    let weights = keys.iter().map(|key| lease::weight(key, &records::KeyRecord::NOTHING));
    let weight = lease::EMPTY_WEIGHT.plus(Work(weights.sum::<i64>().unsigned_abs()));
    let (_, work) = store.run(TENANT, &KvOperation::Lease(LeaseOperation::Revoke(LeaseId(1))));
    assert!(work <= weight && weight < work.times(2), "{work:?} {weight:?}");
}

/// The longest key of an event has a namespace of 63 bytes and a name of 253.
#[test]
fn lease_holds_a_thousand_kubernetes_events() {
    for (client, length) in [(TENANT, 98), (CLIENT, 334)] {
        let mut store = Shared::without_quota();
        store.run(client, &grant(LeaseId(1)));
        for number in 0..1_000 {
            let event = attach(format!("t/{number:.<length$}").as_bytes(), 2_000, LeaseId(1));
            assert!(is_done(&store.run(client, &event).0));
        }
    }
}

/// The weight of a lease may exceed the cap of an operation.
#[test]
fn cap_does_not_stop_the_expiry_of_a_lease() {
    let mut store = Solo::new();
    store.run(&grant(LeaseId(1)));
    store.run(&attach(b"a", 100_000, LeaseId(1)));
    let changes = &mut Vec::new();
    let meter = Meter::new(FREE_WORK);
    let mut data = RawData::new(&mut store.tree, changes, &meter, Seq(9), CLIENT);
    data.attempt(|data| KeyValue.timer_ended(&store.context, 1, data));
    assert_eq!(store.summary().data_bytes, 0);
}

#[test]
fn transaction_cannot_overfill_a_lease() {
    let mut store = Shared::without_quota();
    assert!(store.prepare(&grant(LeaseId(1))));
    let attach_some = |round: u8| {
        let keys =
            (0..50).map(|number| [&[b't', b'/', round + 1, number + 1][..], &[1; 996]].concat());
        let put = |key: Vec<u8>| Put {
            key: key.into(),
            value: Some("".into()),
            lease: Some(LeaseId(1)),
            returns_previous: false,
        };
        txn(&keys.map(put).map(Action::Put).collect::<Vec<_>>())
    };
    assert_eq!([0, 1, 2].map(|round| store.prepare(&attach_some(round))), [true, true, false]);
}

/// Each expiry deletes 1 MiB. Together they cause more than a second of debt.
#[test]
fn leases_of_a_revoked_client_expire_in_turn_and_delay_no_others() {
    let mut store = Shared::without_quota();
    for lease in 1..=100 {
        assert!(store.prepare(&grant(LeaseId(lease))));
        assert!(store.prepare(&attach(
            &[b't', b'/', lease as u8],
            LIMITED_VALUE_BYTES,
            LeaseId(lease)
        )));
    }
    store.run(CLIENT, &grant(LeaseId(101)));
    let record = store.state.client(TENANT).expect("listed");
    store.state.set_client(
        TENANT,
        ClientRecord { is_revoked: true, ..ClientRecord::clone(&record) },
        store.at.seq,
    );
    store.report_timers();
    let waiting = Vec::from_iter(store.state.timers_since(None));
    assert!((1..100).contains(&waiting.len()), "{}", waiting.len());
    for (lease, timer) in waiting {
        assert_ne!(lease, 101);
        assert!(timer.span > Span::seconds(1) && timer.started == store.at.seq);
    }
    for _ in 0..3 {
        store.pass(MINUTE);
        store.report_timers();
    }
    assert_eq!(store.state.timers_since(None).count(), 0);
}

#[test]
fn quota_does_not_slow_down_overwrites() {
    let mut store = Shared::new(Some(128 << 10), 1 << 20);
    for _ in 0..10 {
        let (result, _) = store.run(TENANT, &attach(b"t/", 100_000, LeaseId::NONE));
        assert!(matches!(result, KvResult::Done { .. }), "{result:?}");
    }
}

/// RD-8: a later change of the watched key must not change the answer.
#[test]
fn idle_watch_catches_up_without_scanning_the_changes_of_other_keys() {
    let mut store = Shared::without_quota();
    for key in 0..500_u16 {
        _ = store.run(CLIENT, &KvOperation::put(format!("idle/{key}").as_bytes(), b""))
    }
    store.pass(MINUTE);
    store.run(CLIENT, &KvOperation::put(b"idle/0", b""));
    let after = store.summary().revision;
    for key in 0..3_000_u16 {
        store.run(CLIENT, &KvOperation::put(format!("idle{key}").as_bytes(), b""));
        store.pass(MINUTE);
    }
    let through = store.summary().revision;
    let watch = |after, until| {
        KvOperation::Watch(WatchQuery { keys: KeyRange::prefix(b"idle/"), after, until, skip: 0 })
    };
    let reader = store.state.reader();
    let answer = reader.query(CLIENT, &watch(after, through).to_bytes());
    assert!(answer.work < Work(10_000), "{answer:?}");

    store.run(CLIENT, &KvOperation::delete(b"idle/7"));
    let outcome = KvOutcome::Events { events: List::default(), through };
    assert_eq!(KvResult::from_bytes(&answer.result), Ok(KvResult::Done { revision: 0, outcome }));
    assert_eq!(store.query(&watch(after, through)).to_bytes(), answer.result);
    let events = events_in(store.query(&watch(after, through + 1)));
    assert_eq!(events.iter().map(|event| event.revision).collect::<Vec<_>>(), [through + 1]);
}

#[test]
fn deleting_the_history_of_others_counts_for_nobody() {
    let mut store = Shared::without_quota();
    write_large_values(&mut store, 1);
    write_large_values(&mut store, 1);
    store.run(CLIENT, &KvOperation::put(b"a", b""));
    let (_, work) = store.run(CLIENT, &KvOperation::Compact(store.summary().revision));
    assert!(store.summary().history_bytes < 1_000 && work < FREE_WORK, "{work:?}");
}

/// Otherwise, the pages of a list would be tiny, and differ between replicas.
#[test]
fn query_that_exceeds_the_free_work_is_not_answered_in_part() {
    let mut store = Shared::without_quota();
    for key in 0..100 {
        _ = store.run(CLIENT, &KvOperation::put(&[key], &[0; 1_000]));
    }
    let list = KvOperation::Do(all_at(store.summary().revision));
    assert_eq!(store.state.reader().query_if_cheap(CLIENT, &list.to_bytes()), None);
    assert_eq!(store.query(&list).items().len(), 100);
}

fn work_of(store: &Shared, operation: &KvOperation) -> Work {
    store.state.query(CLIENT, &operation.to_bytes()).work
}

#[test]
fn reads_of_the_past_do_not_depend_on_the_number_of_later_changes() {
    let mut store = Shared::without_quota();
    let page =
        KvOperation::Watch(WatchQuery { keys: KeyRange::all(), after: 1, until: 100, skip: 0 });
    let [few, many] = [100, 10_000].map(|changes| {
        for _ in 0..changes {
            _ = store.run(CLIENT, &KvOperation::put(b"hot", b""));
        }
        [get_at("hot", 2), KvOperation::Do(all_at(2)), page.clone()]
            .map(|read| work_of(&store, &read))
    });
    assert!(few.iter().zip(many).all(|(few, many)| many < few.times(2)), "{few:?} {many:?}");
}

fn count_at(from: &[u8], revision: u64) -> KvOperation {
    let keys = KeyRange { from: from.into(), until: None };
    KvOperation::Do(Action::Range(Range { revision, content: Content::Count, ..Range::of(keys) }))
}

/// Writes small keys for the tenant, in transactions that stay below its cap.
fn load(store: &mut Shared, count: u32) {
    let puts: Vec<_> =
        (0..count).map(|key| Action::put(format!("t/{key:06}").as_bytes(), b"")).collect();
    for puts in puts.chunks(MAX_LIST) {
        assert!(store.prepare(&txn(puts)));
    }
}

fn delete_all() -> KvOperation {
    KvOperation::Do(Action::Delete(Delete {
        keys: KeyRange::prefix(b"t/"),
        returns_previous: false,
    }))
}

#[test]
fn counting_visits_only_the_keys_that_have_changed_since() {
    let mut store = Shared::without_quota();
    load(&mut store, 10_000);
    store.prepare(&KvOperation::put(b"t/000000", b""));
    let revision = store.summary().revision;
    store.prepare(&txn(&[
        Action::delete(b"t/000007"),
        Action::delete(b"t/000008"),
        Action::put(b"t/x", b""),
    ]));
    for (revision, count) in [(0, 9_994), (revision, 9_995)] {
        let read = count_at(b"t/000005", revision);
        let outcome = KvOutcome::Range { items: List::default(), count, next: None };
        assert_eq!(store.query(&read), KvResult::Done { revision: 0, outcome });
        assert!(work_of(&store, &read) < FREE_WORK);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn client_with_all_rights_deletes_100_000_keys_that_can_still_be_counted_and_watched() {
    let mut store = Shared::without_quota();
    load(&mut store, 100_000);
    let before = store.summary().revision;
    assert_eq!(store.run(TENANT, &delete_all()).0, too_much_work(CAP));
    let outcome = KvOutcome::Deleted { count: 100_000, previous: List::default() };
    assert_eq!(
        store.run(CLIENT, &delete_all()).0,
        KvResult::Done { revision: before + 1, outcome }
    );

    let mut from = Some(Blob::default());
    let mut counts = Vec::new();
    while let Some(first) = from {
        let KvResult::Done { outcome: KvOutcome::Range { count, next, .. }, .. } =
            store.query(&count_at(&first, before))
        else {
            panic!("the count was refused");
        };
        from = next;
        counts.push(count);
    }
    assert!(counts.len() > 1 && counts.iter().sum::<u64>() == 100_000, "{counts:?}");
    let last = WatchQuery { keys: KeyRange::all(), after: before, until: 0, skip: 99_999 };
    assert_eq!(events_in(store.query(&KvOperation::Watch(last))).len(), 1);
}

#[test]
fn cap_of_a_client_with_all_rights_is_a_parameter_and_its_refusal_is_paid_for() {
    let mut store = Shared::without_quota();
    write_large_values(&mut store, 8);
    let sort = Some(Sort { by: Field::Value, is_descending: false });
    let scan = Action::Range(Range { sort, content: Content::Keys, ..Range::of(KeyRange::all()) });
    let scans = txn(&vec![scan; MAX_LIST]);
    let (result, work) = store.run(CLIENT, &scans);
    assert!(is_done(&result));
    let KvResult::Refused(KvRefusal::Denied(Denial::RateLimited { retry_after })) =
        store.run(CLIENT, &KvOperation::Revision).0
    else {
        panic!("the scans were free");
    };
    assert!(retry_after < work.times(2).time(), "it pays twice its work, not eight times");
    store.pass(MINUTE);
    let operation_work = Span::milliseconds(700);
    store
        .state
        .set_limits(RequestLimits { operation_work, ..RequestLimits::default() }, store.at.seq);
    assert_eq!(store.run(CLIENT, &scans).0, too_much_work(Work::of_time(operation_work)));
    assert!(is_rate_limited(&store.run(CLIENT, &KvOperation::Revision).0));
}

#[test]
fn query_is_stopped_at_the_cap_but_listing_keys_reads_no_values() {
    let mut store = Shared::without_quota();
    write_large_values(&mut store, 1);
    let [sorted, counted] =
        [Some(Sort { by: Field::Value, is_descending: false }), None].map(|sort| {
            let range = Range { sort, content: Content::Keys, ..Range::of(KeyRange::all()) };
            store.query(&txn(&vec![Action::Range(range); MAX_LIST]))
        });
    assert_eq!(sorted, too_much_work(CAP));
    assert!(matches!(counted, KvResult::Done { .. }));
}

/// HI-1: otherwise a writer could make the history of a key unreadable.
#[test]
fn expensive_history_gets_shorter_pages_instead_of_a_refusal() {
    let mut store = Shared::without_quota();
    let deep = [&b"t/"[..], &[b'k'; 400]].concat();
    for _ in 0..MAX_HISTORY_CHANGES / 2 {
        assert!(store.prepare(&KvOperation::put(&deep, b"")));
        assert!(store.prepare(&KvOperation::delete(&deep)));
    }
    store.deepen(&deep);
    for _ in 0..5 {
        assert!(store.prepare(&attach(b"t/large", LIMITED_VALUE_BYTES, LeaseId::NONE)));
    }

    for key in [&deep[..], b"t/large"] {
        let (result, work) = store.run(TENANT, &KvOperation::History(HistoryQuery::of(key)));
        let KvResult::Done { outcome: KvOutcome::History(page), .. } = result else {
            panic!("{result:?}");
        };
        assert!(page.next.is_some() && page.changes().count() > 1, "{work:?}");
        store.pass(MINUTE);
    }
}
