//! Tests of each rule, and a comparison of the state with a simple model.

use super::super::namespace::SESSIONS;
use super::super::tree::TreeDownload;
use super::*;
use crate::{Denial, Snapshot};
use proptest::prelude::*;
use std::collections::BTreeMap;

const LIMITS: Limits = Limits {
    window: 4,
    kept_bytes: 20,
    result_bytes: 7,
    operation_bytes: 6,
    bundle_operations: 3,
    bundle_bytes: 12,
    data_bytes: 1 << 20,
    history_bytes: 1 << 20,
};

const ALICE: ClientId = ClientId(0);
const BOB: ClientId = ClientId(1);
const STRANGER: ClientId = ClientId(2);
const SESSION: SessionId = SessionId(5);

/// CL-1, K2, P12
#[test]
fn repeated_request_executes_once_and_keeps_its_reply() {
    let mut state = journal();
    let kept = executed(single(run(&mut state, 1, ALICE, 1, 0, &["a"])));
    assert_eq!(kept.seq, Seq(1));
    let again = single(run(&mut state, 2, ALICE, 1, 0, &["a"]));
    assert_eq!(again.outcome, ExecutionOutcome::Repeated);
    assert_eq!(state.kept(ALICE, number(1)), Some(kept));
    assert_eq!(stored_operations(&state), ["a"]);
}

/// CL-6, K3
#[test]
fn second_operation_with_same_number_is_not_executed() {
    let mut state = journal();
    let kept = executed(single(run(&mut state, 1, ALICE, 1, 0, &["a"])));
    let other = single(run(&mut state, 2, ALICE, 1, 0, &["b"]));
    assert_eq!(other.outcome, ExecutionOutcome::Repeated);
    assert_eq!(kept.operation, operation_digest(b"a"), "the reply names the executed operation");
    assert_eq!(state.kept(ALICE, number(1)), Some(kept));
    assert_eq!(stored_operations(&state), ["a"]);
}

/// CL-2, K3: the reply names the session whose operation was executed.
#[test]
fn operation_digest_depends_on_session() {
    let mut state = journal();
    let kept = executed(single(run(&mut state, 1, ALICE, 1, 0, &["a"])));
    let (client, session) = (ALICE, SessionId(6));
    let operations = ["a".into()];
    let (first, acknowledged) = (number(1), number(0));
    let request = RequestRef { client, session, first, acknowledged, operations: &operations };
    let again = single(state.execute(&moment(2), request));
    assert_eq!(
        (kept.operation, again.outcome),
        (operation_digest(b"a"), ExecutionOutcome::Repeated)
    );
    assert_eq!(state.kept(ALICE, number(1)), Some(kept));
    let request = RequestRef { first: number(2), ..request };
    let next = executed(single(state.execute(&moment(3), request)));
    assert_ne!(next.operation, operation_digest(b"a"));
}

/// CL-5
#[test]
fn acknowledged_operation_is_deleted_and_not_executed_again() {
    let mut state = journal();
    run(&mut state, 1, ALICE, 1, 0, &["a", "b"]);
    run(&mut state, 2, ALICE, 3, 1, &["c"]);
    assert_eq!(state.floor(ALICE), number(1));
    assert_eq!(state.status(ALICE, number(1)), NumberStatus::Acknowledged);
    let late = single(run(&mut state, 3, ALICE, 1, 0, &["a"]));
    assert_eq!(late.outcome, ExecutionOutcome::Acknowledged);
    assert!(matches!(state.status(ALICE, number(2)), NumberStatus::Executed));
    assert_eq!(stored_operations(&state), ["a", "b", "c"]);
}

/// CL-4
#[test]
fn refuses_number_above_window_only() {
    let mut state = journal();
    let outcomes = run(&mut state, 1, ALICE, 4, 0, &["a", "b"]);
    assert!(matches!(outcomes[0].outcome, ExecutionOutcome::Executed(_)));
    let refusal = Refusal::BeyondWindow { last: number(4) };
    assert_eq!(outcomes[1].outcome, ExecutionOutcome::Refused(refusal));
    assert_eq!(outcomes[1].operation, operation_digest(b"b"));
    assert_eq!(state.status(ALICE, number(3)), NumberStatus::Open);
    assert_eq!(state.status(ALICE, number(5)), NumberStatus::BeyondWindow);
    assert_eq!(state.kept(ALICE, number(5)), None, "refusals are not stored");
    assert_eq!(state.highest(ALICE), number(4));
    assert_eq!(stored_operations(&state), ["a"]);
}

/// CL-8
#[test]
fn lowest_open_number_always_has_room() {
    let mut state = journal();
    executed(single(run(&mut state, 1, ALICE, 2, 0, &["bbbbbb"])));
    let refused = single(run(&mut state, 2, ALICE, 3, 0, &["c"]));
    let refusal = Refusal::TooMuchKept { bytes: 7, limit: 20 };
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
    let limits = Limits { kept_bytes: 8, ..LIMITS };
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
    assert_no_effect(&mut state, ALICE, 2, 1, &["b"], &[Refusal::Unlisted]);
    assert_eq!((state.highest(ALICE), state.kept(ALICE, number(1))), (number(0), None));
}

fn revoked() -> ClientRecord {
    ClientRecord { is_revoked: true, ..ClientRecord::default() }
}

/// CL-4
#[test]
fn refuses_acknowledgement_far_above_executed_numbers() {
    let mut state = journal();
    run(&mut state, 1, ALICE, 1, 0, &["a"]);
    let refusal = Refusal::AcknowledgesTooFar { limit: number(5) };
    assert_no_effect(&mut state, ALICE, 7, 6, &["b"], &[refusal]);
    let far = u64::MAX - 1;
    assert_no_effect(&mut state, ALICE, far + 1, far, &["b"], &[refusal]);
    executed(single(run(&mut state, 2, ALICE, 6, 5, &["b"])));
    assert_eq!(
        state.floor(ALICE),
        number(5),
        "numbers that were never executed can be acknowledged"
    );
}

#[test]
fn refusals_have_distinct_messages() {
    let limit = number(3);
    let refusals = [
        Refusal::Unlisted,
        Refusal::BundleTooLong { operations: 2, limit: 1 },
        Refusal::BundleTooLarge { bytes: 2, limit: 1 },
        Refusal::OperationTooLarge { bytes: 2, limit: 1 },
        Refusal::NumbersEnd,
        Refusal::AcknowledgesItself,
        Refusal::AcknowledgesTooFar { limit },
        Refusal::BeyondWindow { last: limit },
        Refusal::TooMuchKept { bytes: 2, limit: 1 },
    ];
    let mut texts: Vec<String> = refusals.iter().map(Refusal::to_string).collect();
    texts.sort();
    texts.dedup();
    assert_eq!(texts.len(), refusals.len());
    for refusal in refusals {
        assert_eq!(wire::decode(&wire::encode(&refusal), 100), Ok(refusal));
    }
}

#[test]
fn result_above_limit_is_stored_as_refusal() {
    let limits = Limits { result_bytes: 200, kept_bytes: 200, ..LIMITS };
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
    let limits = Limits { window: 3, ..LIMITS };
    state.set_limits(limits, Seq(1));
    assert_ne!(state.digest(), before);
    let state = restarted(state, Seq(2));
    assert_eq!(*state.limits(), limits);
    assert_eq!(state.status(ALICE, number(4)), NumberStatus::BeyondWindow);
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
    assert_eq!(state.system(b"agreed time"), Some(&Blob::from("7")));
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
    let session = KeyRange::prefix(&key_in(SESSIONS, &[&ALICE.0.to_be_bytes()]));
    // A transfer from the tree of number 9 must include these entries.
    assert!(sealed.range(&session).all(|(_, entry)| entry.changed == Seq(10)));
    assert_eq!(state.seal(Seq(11)).digest(), sealed.digest(), "nothing has changed");
    // The acknowledged replies are removed from the tree.
    run(&mut state, 12, ALICE, 10, 9, &["b"]);
    assert_eq!(state.tree().range(&session).count(), 1);
    let restarted = restarted(state, Seq(12));
    assert_eq!(restarted.status(ALICE, number(9)), NumberStatus::Acknowledged);
    assert!(matches!(restarted.status(ALICE, number(10)), NumberStatus::Executed));
}

#[test]
fn sessions_affect_the_digest_before_sealing() {
    let mut state = journal();
    run(&mut state, 1, ALICE, 1, 0, &["a", "b"]);
    let (tree, before) = (state.tree().digest(), state.digest());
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
    let mut state = State::genesis(Arc::new(ReportContext), Limits::default(), [BOB]);
    let at = Moment { seq: Seq(7), time: Timestamp(9) };
    let operations = [Blob::default()];
    let asked = RequestRef {
        client: BOB,
        session: SESSION,
        first: number(1),
        acknowledged: number(0),
        operations: &operations,
    };
    let kept = executed(single(state.execute(&at, asked)));
    assert_eq!(kept.result, Blob::from("c1 t9 s7"));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    /// K2, K3, K4, P12
    #[test]
    fn sessions_match_model(
        base in prop_oneof![Just(0), Just(u64::MAX - 7)],
        asked in prop::collection::vec((any_request(), prop::bool::weighted(0.3)), 1..60),
    ) {
        let mut state = journal_from(base);
        let mut model = Model::from(base);
        for (index, (asked, is_checkpoint)) in asked.iter().enumerate() {
            let seq = index as u64 + 1;
            let (first, acknowledged) = asked.numbers(base);
            let before = state.digest();
            let outcomes = state.execute(&moment(seq), RequestRef {
                client: asked.client, session: SESSION, first, acknowledged,
                operations: &asked.operations,
            });
            if outcomes.iter().all(is_in_malformed_request) {
                prop_assert_eq!(state.digest(), before);
            }
            prop_assert_eq!(outcomes, model.execute(seq, asked, base));
            if *is_checkpoint {
                state.seal(Seq(seq));
            }
            prop_assert_eq!(stored_values(&state), model.journal.clone());
            model.assert_agrees(&state, base)?;
        }
    }

    #[test]
    fn restarts_at_checkpoints_do_not_change_behaviour(
        base in prop_oneof![Just(0), Just(u64::MAX - 7)],
        asked in prop::collection::vec((any_request(), any::<bool>()), 1..40),
    ) {
        let mut steady = journal_from(base);
        let mut restarting = steady.clone();
        for (index, (asked, is_checkpoint)) in asked.iter().enumerate() {
            let (first, acknowledged) = asked.numbers(base);
            let request = RequestRef {
                client: asked.client, session: SESSION, first, acknowledged,
                operations: &asked.operations,
            };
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
    fn replay_and_transfer_lead_to_the_same_tree(
        base in prop_oneof![Just(0), Just(u64::MAX - 7)],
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
                _ => {
                    let (first, acknowledged) = asked.numbers(base);
                    state.execute(&at, RequestRef {
                        client: asked.client, session: SESSION, first, acknowledged,
                        operations: &asked.operations,
                    });
                }
            }
            let is_checkpoint = at.seq.0.is_multiple_of(interval);
            is_checkpoint.then(|| state.seal(at.seq).clone())
        };
        let mut steady = journal_from(base);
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

/// Whether an operation was refused because its whole request is malformed.
fn is_in_malformed_request(executed: &Executed) -> bool {
    match executed.outcome {
        ExecutionOutcome::Refused(Refusal::BeyondWindow { .. } | Refusal::TooMuchKept { .. }) => {
            false
        }
        ExecutionOutcome::Refused(_) => true,
        ExecutionOutcome::Executed(_)
        | ExecutionOutcome::Repeated
        | ExecutionOutcome::Acknowledged => false,
    }
}

/// Transfers the changes from one tree to the other, and checks that the older tree was an earlier
/// state.
fn transfer(behind: &Tree, ahead: &Tree) -> Result<(), TestCaseError> {
    let mut assembly = TreeDownload::later(ahead.digest(), behind.clone());
    while let Some((path, _)) = assembly.wanted(1).pop() {
        let (since, bytes) = assembly.question(&path, 1 << 20);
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
    fn apply(&self, _context: &Context, operation: &[u8], data: &mut Data<'_>) -> Vec<u8> {
        let count = data.range(&KeyRange::all()).count() as u64;
        data.put(&count.to_be_bytes(), operation);
        operation.iter().copied().chain([count as u8]).collect()
    }

    fn query(&self, _client: ClientId, operation: &[u8], _data: &Snapshot<'_>) -> Vec<u8> {
        operation.to_vec()
    }

    fn proof_range(&self, _operation: &[u8]) -> Option<KeyRange> {
        None
    }
}

/// Returns results above the limit.
struct LargeResults;

impl RawService for LargeResults {
    fn apply(&self, _context: &Context, _operation: &[u8], _data: &mut Data<'_>) -> Vec<u8> {
        vec![0; 1000]
    }

    fn query(&self, _client: ClientId, _operation: &[u8], _data: &Snapshot<'_>) -> Vec<u8> {
        vec![0; 1000]
    }

    fn proof_range(&self, _operation: &[u8]) -> Option<KeyRange> {
        None
    }
}

/// Returns the context that it receives.
struct ReportContext;

impl RawService for ReportContext {
    fn apply(&self, context: &Context, _operation: &[u8], _data: &mut Data<'_>) -> Vec<u8> {
        format!("{:?} {:?} {:?}", context.client, context.time, context.seq).into_bytes()
    }

    fn query(&self, client: ClientId, _operation: &[u8], _data: &Snapshot<'_>) -> Vec<u8> {
        format!("{client:?}").into_bytes()
    }

    fn proof_range(&self, _operation: &[u8]) -> Option<KeyRange> {
        None
    }
}

fn journal() -> State {
    State::genesis(Arc::new(Journal), LIMITS, [ALICE, BOB])
}

/// A state in which Alice has used and acknowledged all numbers up to `base`.
fn journal_from(base: u64) -> State {
    let mut state = journal();
    if base > 0 {
        let key = key_in(SESSIONS, &[&ALICE.0.to_be_bytes()]);
        let record = (number(base), number(base), 0u64, 0u64);
        state.tree.put(&key, wire::encode(&record).into(), Seq::GENESIS);
    }
    state
}

/// The state after a restart from a checkpoint.
fn restarted(mut state: State, seq: Seq) -> State {
    let tree = state.seal(seq).clone();
    State::from_tree(state.service, tree).expect("a valid state")
}

/// The digest of an operation in the session of these tests.
fn operation_digest(operation: &[u8]) -> Digest {
    Digest::of(&[&SESSION.0.to_le_bytes(), operation].concat())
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
) -> Vec<Executed> {
    let operations: Vec<Blob> = operations.iter().map(|operation| Blob::from(*operation)).collect();
    let (first, acknowledged) = (number(first), number(acknowledged));
    let request =
        RequestRef { client, session: SESSION, first, acknowledged, operations: &operations };
    state.execute(&moment(seq), request)
}

fn single(mut outcomes: Vec<Executed>) -> Executed {
    assert_eq!(outcomes.len(), 1, "{outcomes:?}");
    outcomes.remove(0)
}

fn executed(executed: Executed) -> Kept {
    match executed.outcome {
        ExecutionOutcome::Executed(kept) => kept,
        other => panic!("not executed now: {other:?}"),
    }
}

/// Asserts that the request is refused and leaves the state unchanged.
fn assert_no_effect(
    state: &mut State,
    client: ClientId,
    first: u64,
    acknowledged: u64,
    operations: &[&str],
    refusals: &[Refusal],
) {
    let before = state.digest();
    let outcomes = run(state, 99, client, first, acknowledged, operations);
    let expected: Vec<ExecutionOutcome> =
        refusals.iter().map(|refusal| ExecutionOutcome::Refused(*refusal)).collect();
    let outcomes: Vec<ExecutionOutcome> =
        outcomes.into_iter().map(|executed| executed.outcome).collect();
    assert_eq!(outcomes, expected);
    assert_eq!(state.digest(), before);
}

fn stored_values(state: &State) -> Vec<Blob> {
    let view = Snapshot::new(state.tree());
    view.range(&KeyRange::all()).map(|(_, entry)| entry.value.clone()).collect()
}

fn stored_operations(state: &State) -> Vec<String> {
    stored_values(state).iter().map(|value| String::from_utf8_lossy(value).into_owned()).collect()
}

/// A request with numbers relative to a base.
#[derive(Clone, Debug)]
struct ModelRequest {
    client: ClientId,
    first: u64,
    acknowledged: Acknowledged,
    operations: Vec<Blob>,
}

#[derive(Clone, Copy, Debug)]
enum Acknowledged {
    BelowFirst(u64),
    AboveBase(u64),
}

impl ModelRequest {
    fn base(&self, base: u64) -> u64 {
        if self.client == ALICE { base } else { 0 }
    }

    fn numbers(&self, base: u64) -> (RequestNumber, RequestNumber) {
        let base = self.base(base);
        let first = base.saturating_add(self.first);
        let acknowledged = match self.acknowledged {
            Acknowledged::BelowFirst(distance) => first.saturating_sub(distance),
            Acknowledged::AboveBase(distance) => base.saturating_add(distance),
        };
        (number(first), number(acknowledged))
    }
}

fn any_request() -> impl Strategy<Value = ModelRequest> {
    let client = prop_oneof![8 => Just(ALICE), 3 => Just(BOB), 1 => Just(STRANGER)];
    let acknowledged = prop_oneof![
        3 => (1..6u64).prop_map(Acknowledged::BelowFirst),
        1 => (0..20u64).prop_map(Acknowledged::AboveBase),
    ];
    let operation = prop::collection::vec(any::<u8>(), 0..8).prop_map(Blob::from);
    let operations = prop::collection::vec(operation, 0..5);
    (client, 0..14u64, acknowledged, operations).prop_map(
        |(client, first, acknowledged, operations)| ModelRequest {
            client,
            first,
            acknowledged,
            operations,
        },
    )
}

/// A model that never deletes anything, and whose numbers cannot overflow.
#[derive(Default)]
struct Model {
    journal: Vec<Blob>,
    clients: BTreeMap<ClientId, ModelClient>,
}

#[derive(Default)]
struct ModelClient {
    floor: u128,
    begin: u128,
    executed: BTreeMap<u128, Kept>,
}

impl ModelClient {
    fn highest(&self) -> u128 {
        self.executed.keys().next_back().map_or(self.begin, |highest| *highest)
    }

    fn kept(&self, number: u128) -> Option<&Kept> {
        self.executed.get(&number).filter(|_| number > self.floor)
    }

    fn kept_bytes(&self) -> u64 {
        let kept = self.executed.iter().filter(|(number, _)| **number > self.floor);
        kept.map(|(_, kept)| kept.result.len() as u64).sum()
    }
}

impl Model {
    fn from(base: u64) -> Model {
        let base = u128::from(base);
        let alice = ModelClient { floor: base, begin: base, ..ModelClient::default() };
        let clients = BTreeMap::from([(ALICE, alice), (BOB, ModelClient::default())]);
        Model { journal: Vec::new(), clients }
    }

    fn execute(&mut self, seq: u64, asked: &ModelRequest, base: u64) -> Vec<Executed> {
        let (first, acknowledged) = asked.numbers(base);
        let (first, acknowledged) = (u128::from(first.0), u128::from(acknowledged.0));
        let refusal = self.refusal(asked, first, acknowledged);
        if let Some(client) = self.clients.get_mut(&asked.client)
            && refusal.is_none()
            && !asked.operations.is_empty()
        {
            client.floor = client.floor.max(acknowledged);
        }
        let mut outcomes = Vec::new();
        for (number, operation) in (first..).zip(&asked.operations) {
            let outcome = match refusal {
                Some(refusal) => ExecutionOutcome::Refused(refusal),
                None => self.execute_operation(seq, asked.client, number, operation),
            };
            let operation = operation_digest(operation);
            if let Ok(number) = u64::try_from(number) {
                outcomes.push(Executed { number: RequestNumber(number), operation, outcome });
            }
        }
        outcomes
    }

    fn refusal(&self, asked: &ModelRequest, first: u128, acknowledged: u128) -> Option<Refusal> {
        let sizes: Vec<u64> =
            asked.operations.iter().map(|operation| operation.len() as u64).collect();
        let Some(client) = self.clients.get(&asked.client) else {
            return Some(Refusal::Unlisted);
        };
        if sizes.len() > 3 {
            return Some(Refusal::BundleTooLong { operations: sizes.len() as u64, limit: 3 });
        }
        if let Some(bytes) = sizes.iter().copied().max().filter(|bytes| *bytes > 6) {
            return Some(Refusal::OperationTooLarge { bytes, limit: 6 });
        }
        if sizes.iter().sum::<u64>() > 12 {
            return Some(Refusal::BundleTooLarge { bytes: sizes.iter().sum(), limit: 12 });
        }
        if first + sizes.len() as u128 > u128::from(u64::MAX) + 1 {
            return Some(Refusal::NumbersEnd);
        }
        if acknowledged >= first {
            return Some(Refusal::AcknowledgesItself);
        }
        if acknowledged > client.highest() + 4 {
            return Some(Refusal::AcknowledgesTooFar { limit: saturated(client.highest() + 4) });
        }
        None
    }

    fn execute_operation(
        &mut self,
        seq: u64,
        client: ClientId,
        number: u128,
        operation: &Blob,
    ) -> ExecutionOutcome {
        let client = self.clients.get_mut(&client).expect("the client is listed");
        if number <= client.floor {
            return ExecutionOutcome::Acknowledged;
        }
        if client.kept(number).is_some() {
            return ExecutionOutcome::Repeated;
        }
        if number > client.floor + 4 {
            return ExecutionOutcome::Refused(Refusal::BeyondWindow {
                last: saturated(client.floor + 4),
            });
        }
        let bytes = client.kept_bytes();
        let is_lowest = (client.floor + 1..number).all(|below| client.kept(below).is_some());
        if bytes + 7 > 20 || (bytes + 14 > 20 && !is_lowest) {
            return ExecutionOutcome::Refused(Refusal::TooMuchKept { bytes, limit: 20 });
        }
        let count = self.journal.len() as u8;
        let result: Vec<u8> = operation.iter().copied().chain([count]).collect();
        let kept =
            Kept { operation: operation_digest(operation), seq: Seq(seq), result: result.into() };
        client.executed.insert(number, kept.clone());
        self.journal.push(operation.clone());
        ExecutionOutcome::Executed(kept)
    }

    fn assert_agrees(&self, state: &State, base: u64) -> Result<(), TestCaseError> {
        for (id, client) in &self.clients {
            prop_assert_eq!(u128::from(state.floor(*id).0), client.floor);
            prop_assert_eq!(u128::from(state.highest(*id).0), client.highest());
            prop_assert_eq!(state.session(*id).record().kept_bytes, client.kept_bytes());
            let base = if *id == ALICE { base } else { 0 };
            for number in (0..24).filter_map(|distance| base.checked_add(distance)) {
                let wide = u128::from(number);
                let status = match client.kept(wide) {
                    _ if wide <= client.floor => NumberStatus::Acknowledged,
                    Some(_) => NumberStatus::Executed,
                    None if wide > client.floor + 4 => NumberStatus::BeyondWindow,
                    None => NumberStatus::Open,
                };
                prop_assert_eq!(state.kept(*id, RequestNumber(number)), client.kept(wide).cloned());
                prop_assert_eq!(state.status(*id, RequestNumber(number)), status);
            }
        }
        Ok(())
    }
}

fn saturated(number: u128) -> RequestNumber {
    RequestNumber(u64::try_from(number).unwrap_or(u64::MAX))
}
