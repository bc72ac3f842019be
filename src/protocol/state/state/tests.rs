//! Tests of each rule, and a comparison of the state with a simple model.

use super::super::namespace::SESSIONS;
use super::super::tree::TreeDownload;
use super::*;
use crate::KeyRange;
use crate::RawData;
use crate::{Denial, RawSnapshot};
use proptest::prelude::*;
use quorate_core::types::ProcessId;

const LIMITS: RequestLimits = RequestLimits {
    sessions: 3,
    kept_bytes: 20 + 3 * REPLY_OVERHEAD,
    result_bytes: 7,
    operation_bytes: 6,
    data_bytes: 1 << 20,
    party_percent: 25,
    history_bytes: 1 << 20,
    operation_work: Span::milliseconds(100),
    leases: 100,
    protocol_version: quorate_core::format::VERSION,
    added_parameters: [0; _],
};

const ALICE: ClientId = ClientId(0);
const BOB: ClientId = ClientId(1);
const STRANGER: ClientId = ClientId(2);
const KEY: PublicKey = PublicKey([1; 32]);
const SESSION: SessionId = SessionId::first(ProcessId(5));

/// CL-1, K2, P12
#[test]
fn repeated_request_executes_once_and_keeps_its_reply() {
    let mut state = journal();
    let kept = executed(single(run(&mut state, 1, ALICE, 1, 0, &["a"])));
    assert_eq!(kept.seq, Seq(1));
    let again = single(run(&mut state, 2, ALICE, 1, 0, &["a"]));
    assert_eq!(again.outcome, ExecutionOutcome::Repeated);
    assert_eq!(state.replies(ALICE, SESSION).get(number(1)), Some(kept));
    assert_eq!(stored_operations(&state), ["a"]);
}

/// CL-1, K3
#[test]
fn second_operation_with_same_number_is_not_executed() {
    let mut state = journal();
    let kept = executed(single(run(&mut state, 1, ALICE, 1, 0, &["a"])));
    let other = single(run(&mut state, 2, ALICE, 1, 0, &["b"]));
    assert_eq!(other.outcome, ExecutionOutcome::Repeated);
    assert_eq!(kept.operation, operation_digest(b"a"), "the reply names the executed operation");
    assert_eq!(state.replies(ALICE, SESSION).get(number(1)), Some(kept));
    assert_eq!(stored_operations(&state), ["a"]);
}

/// CL-2
#[test]
fn sessions_have_their_own_numbers_and_digests() {
    let mut state = journal();
    let one = executed(single(run_in(&mut state, 1, session(1, 1), 1, "a")));
    let other = executed(single(run_in(&mut state, 1, session(2, 1), 1, "a")));
    assert_ne!(one.operation, other.operation);
    assert_eq!(stored_operations(&state), ["a", "a"]);
}

/// CL-14, CL-15, K2
#[test]
fn least_recently_used_session_is_evicted_and_never_returns() {
    let mut state = journal();
    for (seq, process, first) in [(1, 1, 1), (2, 2, 1), (3, 3, 1), (4, 1, 2)] {
        run_in(
            &mut state,
            seq,
            session(process, u64::try_from(process).expect("small")),
            first,
            "a",
        );
    }
    let before = state.digest();
    assert_eq!(
        single(run_in(&mut state, 5, session(2, 2), 1, "a")).outcome,
        ExecutionOutcome::Repeated
    );
    assert_eq!(state.digest(), before, "a replay refreshes nothing");
    let mut state = restarted(state, Seq(5));
    run_in(&mut state, 6, session(4, 6), 1, "a");
    assert_eq!((processes(&state), state.floor(ALICE)), (vec![3, 1, 4], Seq(2)));
    assert_eq!(state.take_expired_clients(), [ALICE].into());
    let mut state = restarted(state, Seq(6));
    for expired in [session(2, 2), session(9, 2)] {
        assert_eq!(state.status(ALICE, expired, number(7)), NumberStatus::Acknowledged);
        assert_no_effect(&mut state, expired, 1);
    }
    executed(single(run_in(&mut state, 7, session(1, 1), 3, "a")));
}

/// CL-14
#[test]
fn session_born_in_the_future_has_no_effect_yet() {
    let mut state = journal();
    assert_no_effect(&mut state, session(1, 100), 1);
    assert_eq!(state.status(ALICE, session(1, 100), number(1)), NumberStatus::Open);
    executed(single(run_in(&mut state, 100, session(1, 100), 1, "a")));
}

/// CL-14
#[test]
fn later_session_of_a_process_replaces_and_fences_the_earlier_one() {
    let mut state = journal();
    run_in(&mut state, 1, session(1, 1), 1, "a");
    state.seal(Seq(1));
    run_in(&mut state, 2, session(1, 2), 3, "b");
    assert_eq!((processes(&state), state.floor(ALICE)), (vec![1], Seq(0)));
    assert_no_effect(&mut state, session(1, 1), 2);
    assert_eq!(state.seal(Seq(2)).range(&KeyRange::prefix([SESSIONS])).count(), 2);
}

/// CL-15: two replies of each of four sessions exceed twice the limit of one session.
#[test]
fn least_recently_used_session_loses_its_replies_and_continues() {
    let mut state =
        State::genesis(Arc::new(Journal), RequestLimits { sessions: 9, ..LIMITS }, [ALICE]);
    for process in 1..=4 {
        state.execute(
            &moment(1),
            request(ALICE, session(process, 1), 1, 0, &vec!["a".into(), "b".into()].into()),
        );
    }
    let acknowledged = state.sessions(ALICE).into_iter().map(|session| session.acknowledged.0);
    assert_eq!(acknowledged.collect::<Vec<_>>(), [2, 0, 0, 0]);
    assert_eq!((state.floor(ALICE), state.take_expired_clients()), (Seq(0), [ALICE].into()));
    executed(single(run_in(&mut state, 2, session(1, 1), 3, "c")));
}

/// CL-14
#[test]
fn refused_request_creates_no_session() {
    let limits = RequestLimits { kept_bytes: 7 + REPLY_OVERHEAD, ..LIMITS };
    let mut state = State::genesis(Arc::new(Journal), limits, [ALICE]);
    assert!(matches!(
        single(run(&mut state, 1, ALICE, 2, 0, &["a"])).outcome,
        ExecutionOutcome::Refused(_)
    ));
    assert_eq!(state.sessions(ALICE), []);
}

/// CL-5
#[test]
fn acknowledged_operation_is_deleted_and_not_executed_again() {
    let mut state = journal();
    run(&mut state, 1, ALICE, 1, 0, &["a", "b"]);
    run(&mut state, 2, ALICE, 3, 1, &["c"]);
    assert_eq!(state.acknowledged(ALICE, SESSION), number(1));
    assert_eq!(state.status(ALICE, SESSION, number(1)), NumberStatus::Acknowledged);
    let late = single(run(&mut state, 3, ALICE, 1, 0, &["a"]));
    assert_eq!(late.outcome, ExecutionOutcome::Acknowledged);
    assert!(matches!(state.status(ALICE, SESSION, number(2)), NumberStatus::Executed));
    assert_eq!(stored_operations(&state), ["a", "b", "c"]);
}

/// CL-8
#[test]
fn lowest_open_number_always_has_room() {
    let limit = 20 + 2 * REPLY_OVERHEAD;
    let mut state =
        State::genesis(Arc::new(Journal), RequestLimits { kept_bytes: limit, ..LIMITS }, [ALICE]);
    executed(single(run(&mut state, 1, ALICE, 2, 0, &["bbbbbb"])));
    let refused = single(run(&mut state, 2, ALICE, 3, 0, &["c"]));
    let refusal = SessionRefusal::TooMuchKept { bytes: 7 + REPLY_OVERHEAD, limit };
    assert_eq!(
        refused.outcome,
        ExecutionOutcome::Refused(refusal),
        "the last place is reserved for number 1"
    );
    executed(single(run(&mut state, 3, ALICE, 1, 0, &["aaaaaa"])));
    executed(single(run(&mut state, 4, ALICE, 3, 2, &["c"])));
    assert_eq!(stored_operations(&state), ["bbbbbb", "aaaaaa", "c"]);
}

/// CL-7
#[test]
fn refused_operation_stops_rest_of_request() {
    let limits = RequestLimits { kept_bytes: 8 + REPLY_OVERHEAD, ..LIMITS };
    let mut state = State::genesis(Arc::new(Journal), limits, [ALICE]);
    let outcomes = run(&mut state, 1, ALICE, 1, 0, &["a", "b", ""]);
    assert!(matches!(outcomes[0].outcome, ExecutionOutcome::Executed(_)));
    assert!(
        outcomes[1..]
            .iter()
            .all(|executed| matches!(executed.outcome, ExecutionOutcome::Refused(_)))
    );
    assert_eq!(stored_operations(&state), ["a"]);
}

/// K7
#[test]
fn revoked_client_has_no_session() {
    let mut state = journal();
    run(&mut state, 1, ALICE, 1, 0, &["a"]);
    state.seal(Seq(1));
    state.set_client(ALICE, revoked(), Seq(2));
    assert_no_effect(&mut state, SESSION, 2);
    assert_eq!(state.tree().range(&KeyRange::prefix([SESSIONS])).count(), 0);
}

fn revoked() -> ClientRecord {
    ClientRecord { is_revoked: true, ..ClientRecord::default() }
}

#[test]
fn result_above_limit_is_stored_as_refusal() {
    let limits = RequestLimits { result_bytes: 200, kept_bytes: 300 + REPLY_OVERHEAD, ..LIMITS };
    let mut state = State::genesis(Arc::new(LargeResults), limits, [ALICE]);
    let kept = executed(single(run(&mut state, 1, ALICE, 1, 0, &["a"])));
    let denial = Denial::ResultTooLarge { bytes: 1000, limit: 200 };
    assert_eq!(wire::decode(&kept.result, 200), Ok(denial));
    assert_eq!(state.query(ALICE, b"a").result, kept.result.to_vec());
}

#[test]
fn refuses_query_above_operation_limit() {
    let answer = journal().query(ALICE, b"aaaaaaa");
    assert_eq!(wire::decode(&answer.result, 200), Ok(Denial::QueryTooLarge { bytes: 7, limit: 6 }));
    assert_eq!(answer.changed, Seq::GENESIS);
}

#[test]
fn limits_are_restored_from_the_tree() {
    let mut state = journal();
    let before = state.digest();
    let limits = RequestLimits { sessions: 4, ..LIMITS };
    state.set_limits(limits, Seq(1));
    assert_ne!(state.digest(), before);
    let state = restarted(state, Seq(2));
    assert_eq!(*state.limits(), limits);
}

#[test]
fn refuses_tree_without_valid_limits() {
    let mut tree = Tree::new();
    assert!(State::from_tree(Arc::new(Journal), tree.clone()).is_err());
    tree.put(&system_key(super::LIMITS), Blob::from("?"), Seq(1));
    assert!(State::from_tree(Arc::new(Journal), tree).is_err());
}

#[test]
fn system_entries_affect_the_digest() {
    let mut state = journal();
    let before = state.digest();
    state.set_system(b"agreed time", Blob::from("7"), Seq(1));
    assert_eq!(state.system(b"agreed time"), Some(Blob::from("7")));
    assert_ne!(state.digest(), before);
    assert_eq!(stored_operations(&state), [""; 0], "the service does not see system entries");
}

#[test]
#[should_panic(expected = "reserved for the state's own entries")]
fn set_system_panics_on_reserved_name() {
    journal().set_system(b"service/limits", Blob::default(), Seq(1));
}

/// Session changes are written to the tree only when the state is sealed.
#[test]
fn sealing_writes_only_unacknowledged_replies() {
    let mut state = journal();
    let empty = state.tree().len();
    for turn in 1..=9 {
        run(&mut state, turn, ALICE, turn, turn - 1, &["a"]);
    }
    assert_eq!(state.tree().len(), empty + 9, "only the service wrote to the tree");
    let sealed = state.seal(Seq(10)).clone();
    assert_eq!(sealed.len(), empty + 11, "the session record and one reply");
    let session = KeyRange::prefix(key_in(SESSIONS, &[&ALICE.0.to_be_bytes()]));
    // A transfer from the tree of number 9 must include these entries.
    assert!(sealed.range(&session).all(|(_, entry)| entry.changed == Seq(10)));
    assert_eq!(state.seal(Seq(11)).digest(), sealed.digest(), "nothing has changed");
    // The acknowledged replies are removed from the tree.
    run(&mut state, 12, ALICE, 10, 9, &["b"]);
    assert_eq!(state.tree().range(&session).count(), 1);
    let restarted = restarted(state, Seq(12));
    assert_eq!(restarted.status(ALICE, SESSION, number(9)), NumberStatus::Acknowledged);
    assert!(matches!(restarted.status(ALICE, SESSION, number(10)), NumberStatus::Executed));
}

#[test]
fn sessions_affect_the_digest_before_sealing() {
    let mut state = journal();
    run(&mut state, 1, ALICE, 1, 0, &["a", "b"]);
    let tree = state.tree().digest();
    let before = state.digest();
    run(&mut state, 2, ALICE, 2, 1, &["b"]);
    assert_eq!(state.tree().digest(), tree);
    assert_ne!(state.digest(), before);
}

#[test]
fn snapshot_is_not_affected_by_later_requests() {
    let mut state = journal();
    let snapshot = state.seal(Seq(1)).clone();
    run(&mut state, 1, ALICE, 1, 0, &["a"]);
    let old = State::from_tree(Arc::new(Journal), snapshot).expect("a valid state");
    assert_eq!(stored_operations(&old), [""; 0]);
    assert_eq!(old.digest(), journal().digest());
}

#[test]
fn service_receives_client_time_and_sequence_number() {
    let mut state = State::genesis(Arc::new(ReportContext), RequestLimits::default(), [BOB]);
    let at = Moment { seq: Seq(7), time: Timestamp(9) };
    let operations = vec![Blob::default()].into();
    let asked = request(BOB, SESSION, 1, 0, &operations);
    let kept = executed(single(state.execute(&at, asked)));
    assert_eq!(kept.result, Blob::from("c1 t9 s7"));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    /// K2, K3, K4, P12
    #[test]
    fn each_number_executes_once_and_sessions_stay_bounded(
        asked in prop::collection::vec((any_request(), any::<bool>()), 1..60),
    ) {
        let mut state = journal();
        let mut seen = BTreeSet::new();
        for (seq, (asked, is_checkpoint)) in (1..).zip(&asked) {
            for outcome in state.execute(&moment(seq), asked.request()) {
                if matches!(outcome.outcome, ExecutionOutcome::Executed(_)) {
                    prop_assert!(seen.insert((asked.client, asked.session, outcome.number)));
                }
            }
            if *is_checkpoint {
                state.seal(Seq(seq));
            }
            prop_assert_eq!(stored_values(&state).len(), seen.len());
            let sessions = state.sessions(asked.client);
            let bytes = sessions.iter().map(|session| session.kept_bytes);
            prop_assert!(sessions.len() as u64 <= LIMITS.sessions);
            prop_assert!(bytes.clone().all(|bytes| bytes <= LIMITS.kept_bytes));
            prop_assert!(bytes.sum::<u64>() <= 2 * LIMITS.kept_bytes);
        }
    }

    #[test]
    fn restarts_at_checkpoints_do_not_change_behaviour(
        asked in prop::collection::vec((any_request(), any::<bool>()), 1..40),
    ) {
        let mut steady = journal();
        let mut restarting = steady.clone();
        for (index, (asked, is_checkpoint)) in asked.iter().enumerate() {
            let request = asked.request();
            let at = moment(index as u64 + 1);
            prop_assert_eq!(steady.execute(&at, request), restarting.execute(&at, request));
            if *is_checkpoint {
                let sealed = steady.seal(at.seq).digest();
                restarting = restarted(restarting, at.seq);
                prop_assert_eq!(restarting.tree().digest(), sealed);
            }
            prop_assert_eq!(steady.digest(), restarting.digest());
        }
    }

    /// A replay from a checkpoint, and a transfer from any earlier tree, give the tree of a
    /// replica that executed everything.
    #[test]
    #[ignore = "slow without optimization"]
    fn replay_and_transfer_lead_to_the_same_tree(
        interval in 1..7u64,
        asked in prop::collection::vec((any_request(), 0..12u8), 1..60),
        lags in prop::collection::vec(0..25usize, 1..4),
    ) {
        let step = |state: &mut State, index: usize| {
            let (asked, listing) = &asked[index];
            let at = moment(index as u64 + 1);
            match listing {
                0 => state.set_client(asked.client, revoked(), at.seq),
                1 | 2 => state.set_client(asked.client, ClientRecord::default(), at.seq),
                _ => drop(state.execute(&at, asked.request())),
            }
            let is_checkpoint = at.seq.0.is_multiple_of(interval);
            is_checkpoint.then(|| state.seal(at.seq).clone())
        };
        let mut steady = journal();
        let mut history = vec![steady.clone()];
        let mut checkpoints = vec![(0, steady.tree().clone())];
        for index in 0..asked.len() {
            let checkpoint = step(&mut steady, index);
            history.push(steady.clone());
            if let Some(tree) = checkpoint {
                for lag in &lags {
                    transfer(history[index.saturating_sub(*lag)].tree(), &tree)?;
                }
                checkpoints.push((index + 1, tree));
            }
        }
        for (from, tree) in checkpoints {
            let mut other = State::from_tree(steady.service.clone(), tree).expect("a valid state");
            for index in from..asked.len() {
                step(&mut other, index);
                prop_assert_eq!(other.tree().digest(), history[index + 1].tree().digest());
                prop_assert_eq!(other.digest(), history[index + 1].digest());
            }
        }
    }
}

/// Transfers the changes from one tree to the other, and checks that the older tree was an earlier
/// state.
fn transfer(behind: &Tree, ahead: &Tree) -> Result<(), TestCaseError> {
    let mut assembly = TreeDownload::later(ahead.digest(), behind.clone());
    while let Some((path, _)) = assembly.wanted(1).pop() {
        let (since, bytes) = assembly.query(&path, 1 << 20);
        let part = ahead.part_since(&path, since, bytes).expect("the path exists");
        assembly.accept(&path, part).expect("a valid part");
        prop_assert!(assembly.assumes_earlier_state(), "the older tree is not an earlier state");
    }
    let tree = assembly.finish().expect("the assembly is complete");
    prop_assert_eq!(tree.digest(), ahead.digest());
    Ok(())
}

/// Stores every operation in order. The result is the operation and one byte with the number of
/// stored operations.
struct Journal;

impl RawService for Journal {
    fn apply(&self, _context: &RawContext, operation: &[u8], data: &mut RawData<'_>) -> Vec<u8> {
        let count = data.snapshot().range(&KeyRange::all()).count() as u64;
        data.put(&count.to_be_bytes(), operation);
        operation.iter().copied().chain([count as u8]).collect()
    }

    fn query(&self, _client: ClientId, operation: &[u8], _data: &RawSnapshot<'_>) -> Vec<u8> {
        operation.to_vec()
    }
}

/// Returns results above the limit.
struct LargeResults;

impl RawService for LargeResults {
    fn apply(&self, _context: &RawContext, _operation: &[u8], _data: &mut RawData<'_>) -> Vec<u8> {
        vec![0; 1000]
    }

    fn query(&self, _client: ClientId, _operation: &[u8], _data: &RawSnapshot<'_>) -> Vec<u8> {
        vec![0; 1000]
    }
}

/// Returns the context that it receives.
struct ReportContext;

impl RawService for ReportContext {
    fn apply(&self, context: &RawContext, _operation: &[u8], _data: &mut RawData<'_>) -> Vec<u8> {
        format!("{:?} {:?} {:?}", context.client, context.time, context.seq).into_bytes()
    }

    fn query(&self, client: ClientId, _operation: &[u8], _data: &RawSnapshot<'_>) -> Vec<u8> {
        format!("{client:?}").into_bytes()
    }
}

fn journal() -> State {
    State::genesis(Arc::new(Journal), LIMITS, [ALICE, BOB])
}

/// The state after a restart from a checkpoint.
fn restarted(mut state: State, seq: Seq) -> State {
    let tree = state.seal(seq).clone();
    State::from_tree(state.service, tree).expect("a valid state")
}

/// The digest of an operation in the session of these tests.
fn operation_digest(operation: &[u8]) -> Digest {
    Digest::of(&[&wire::encode(&SESSION), &KEY.0[..], &wire::encode(&operation)].concat())
}

fn number(number: u64) -> RequestNumber {
    RequestNumber(number)
}

fn moment(seq: u64) -> Moment {
    Moment { seq: Seq(seq), time: Timestamp(1_000 + seq) }
}

fn run(
    state: &mut State,
    seq: u64,
    client: ClientId,
    first: u64,
    acknowledged: u64,
    operations: &[&str],
) -> Vec<OperationOutcome> {
    let operations: Operations =
        operations.iter().map(|operation| Blob::from(*operation)).collect();
    state.execute(&moment(seq), request(client, SESSION, first, acknowledged, &operations))
}

/// Executes an operation of Alice that acknowledges all lower numbers.
fn run_in(
    state: &mut State,
    seq: u64,
    session: SessionId,
    first: u64,
    operation: &str,
) -> Vec<OperationOutcome> {
    state.execute(
        &moment(seq),
        request(ALICE, session, first, first - 1, &vec![operation.into()].into()),
    )
}

fn request(
    client: ClientId,
    session: SessionId,
    first: u64,
    acknowledged: u64,
    operations: &Operations,
) -> RequestRef<'_> {
    let first = number(first);
    let acknowledged = number(acknowledged);
    RequestRef { client, key: KEY, session, first, acknowledged, operations }
}

fn session(process: u128, valid_from: u64) -> SessionId {
    SessionId { process: ProcessId(process), valid_from: Seq(valid_from) }
}

/// The processes of Alice's sessions, the least recently used first.
fn processes(state: &State) -> Vec<u128> {
    state.sessions(ALICE).iter().map(|session| session.id.process.0).collect()
}

/// Asserts that a request of Alice has no outcome and leaves the state unchanged.
fn assert_no_effect(state: &mut State, session: SessionId, first: u64) {
    let before = state.digest();
    assert_eq!(run_in(state, 99, session, first, "x"), []);
    assert_eq!(state.digest(), before);
}

fn single(mut outcomes: Vec<OperationOutcome>) -> OperationOutcome {
    assert_eq!(outcomes.len(), 1, "{outcomes:?}");
    outcomes.remove(0)
}

fn executed(executed: OperationOutcome) -> Kept {
    match executed.outcome {
        ExecutionOutcome::Executed(kept) => kept,
        other => panic!("not executed now: {other:?}"),
    }
}

fn stored_values(state: &State) -> Vec<Blob> {
    let view = RawSnapshot::new(state.tree());
    view.range(&KeyRange::all()).map(|(_, value)| value.read()[..].into()).collect()
}

fn stored_operations(state: &State) -> Vec<String> {
    stored_values(state).iter().map(|value| String::from_utf8_lossy(value).into_owned()).collect()
}

#[derive(Clone, Debug)]
struct AnyRequest {
    client: ClientId,
    session: SessionId,
    first: u64,
    acknowledged: u64,
    operations: Operations,
}

impl AnyRequest {
    fn request(&self) -> RequestRef<'_> {
        request(self.client, self.session, self.first, self.acknowledged, &self.operations)
    }
}

fn any_request() -> impl Strategy<Value = AnyRequest> {
    let client = prop_oneof![8 => Just(ALICE), 3 => Just(BOB), 1 => Just(STRANGER)];
    let id =
        (0..5u128, 0..4u64).prop_map(|(process, valid_from)| session(process, 1 + 5 * valid_from));
    let first = prop_oneof![9 => 1..10u64, 1 => u64::MAX - 2..=u64::MAX];
    let operation = prop::collection::vec(any::<u8>(), 0..8).prop_map(Blob::from);
    (client, id, first, 1..4u64, prop::collection::vec(operation, 0..4)).prop_map(
        |(client, session, first, distance, operations)| {
            let acknowledged = first.saturating_sub(distance);
            AnyRequest { client, session, first, acknowledged, operations: operations.into() }
        },
    )
}
