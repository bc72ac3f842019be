//! Tests of a typed service on the replicated state.

use crate::internal::{decode_result, encode_operation, encode_query, into_raw};
use crate::*;
use quorate_core::crypto::PublicKey;
use quorate_core::types::{ClientId, ProcessId, RequestNumber, Seq, SessionId, Timestamp};
use quorate_core::wire::Blob;
use quorate_state::{
    ClientRecord, ExecutionOutcome, Moment, NumberStatus, RequestLimits, RequestRef, Right, Rights,
    State,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

const CLIENT: ClientId = ClientId(1);
const SECOND: Duration = Duration::from_secs(1);

/// Executes a list of steps. A query lists the keys with a prefix.
struct Script;

#[derive(Debug, Serialize, Deserialize)]
enum Step {
    Put(String, u8),
    Remove(String),
    GetAsText(String),
    StartTimer(u64, Duration),
    StopTimer(u64),
    Fail,
}

type Listing = Vec<(String, u8)>;

impl Service for Script {
    const NAME: &str = "script";
    const VERSION: &str = "1";

    type Operation = Vec<Step>;
    type Output = ();
    type Error = ();
    type Query = String;
    type Response = Listing;

    fn apply(&self, _: &Context, steps: Vec<Step>, data: &mut Data<'_>) -> Result<(), ()> {
        for step in steps {
            match step {
                Step::Put(key, value) => data.put(key, &value),
                Step::Remove(key) => data.remove(key),
                Step::GetAsText(key) => drop(data.get::<String>(key)),
                Step::StartTimer(timer, duration) => data.start_timer(timer, duration),
                Step::StopTimer(timer) => data.stop_timer(timer),
                Step::Fail => return Err(()),
            }
        }
        Ok(())
    }

    fn query(&self, _: &Caller, prefix: String, data: &Snapshot<'_>) -> Listing {
        let entries = data.range(&KeyRange::prefix(prefix.as_bytes()));
        entries.map(|(key, value)| (key.escape_ascii().to_string(), value)).collect()
    }

    fn query_keys(&self, _: &Caller, prefix: &String) -> Option<KeyRange> {
        Some(KeyRange::prefix(prefix.as_bytes()))
    }

    fn timer_expired(&self, Expiry { timer, time }: &Expiry, data: &mut Data<'_>) {
        data.put(format!("timer {timer}"), &(time.as_secs() as u8));
    }
}

fn put(key: &str, value: u8) -> Step {
    Step::Put(key.into(), value)
}

fn listing(entries: &[(&str, u8)]) -> Result<Listing, ServiceError> {
    Ok(entries.iter().map(|(key, value)| (key.to_string(), *value)).collect())
}

fn new_state() -> State {
    State::genesis(into_raw(Script), RequestLimits::default(), [CLIENT])
}

/// Orders any bytes, as a malicious client can.
fn order(state: &mut State, request: Blob) -> Blob {
    let key = PublicKey([0; 32]);
    let session = SessionId::first(ProcessId(0));
    let is_open = |number: &u64| {
        state.status(CLIENT, session, RequestNumber(number + 1)) == NumberStatus::Open
    };
    let acknowledged = RequestNumber((0..u64::MAX).find(is_open).expect("a free number"));
    let first = RequestNumber(acknowledged.0 + 1);
    let operations = &vec![request].into();
    let request = RequestRef { client: CLIENT, key, session, first, acknowledged, operations };
    match state
        .execute(&Moment { seq: Seq(first.0), time: Timestamp(0) }, request)
        .remove(0)
        .outcome
    {
        ExecutionOutcome::Executed(reply) => reply.result,
        other => panic!("not executed: {other:?}"),
    }
}

fn error_in(result: &[u8]) -> ServiceError {
    decode_result::<()>(result).expect("a result").expect_err("an error")
}

#[test]
fn failed_operation_is_rolled_back() {
    let failures = [
        (Step::Fail, Ok(Err(()))),
        (put(&"k".repeat(MAX_KEY_BYTES + 1), 0), Err(ServiceError::KeyTooLong)),
        (Step::GetAsText("a".into()), Err(ServiceError::UnreadableValue)),
    ];
    for (failure, expected) in failures {
        let mut harness = Harness::new(|| Script);
        assert_eq!(harness.execute(0, &vec![put("a", 1), put("b", 2)]), Ok(Ok(())));
        let remove = Step::Remove("b".into());
        let timer = Step::StartTimer(1, SECOND);
        let steps = vec![put("a", 3), put("a", 4), remove, put("c", 5), timer, failure];
        assert_eq!(harness.execute(0, &steps), expected);
        harness.advance(SECOND);
        assert_eq!(harness.query(0, &String::new()), listing(&[("a", 1), ("b", 2)]));
    }
}

#[test]
fn overlong_keys_are_missing() {
    let mut harness = Harness::new(|| Script);
    let longest = "k".repeat(MAX_KEY_BYTES);
    let overlong = "k".repeat(100_000);
    let steps =
        vec![put(&longest, 1), Step::GetAsText(overlong.clone()), Step::Remove(overlong.clone())];
    assert_eq!(harness.execute(0, &steps), Ok(Ok(())));
    assert_eq!(harness.query(0, &overlong), listing(&[]));
}

#[test]
fn timers_expire_when_due_unless_stopped() {
    let mut harness = Harness::new(|| Script);
    harness.advance(SECOND);
    let start = |timer| Step::StartTimer(timer, 2 * SECOND);
    assert_eq!(harness.execute(0, &vec![start(1), start(2), Step::StopTimer(2)]), Ok(Ok(())));
    harness.advance(SECOND);
    assert_eq!(harness.query(0, &String::new()), listing(&[]));
    harness.advance(SECOND);
    assert_eq!(harness.query(0, &String::new()), listing(&[("timer 1", 3)]));
}

/// RD-2. Without their tags, the empty query and the empty operation have the same encoding.
#[test]
fn ordered_query_has_the_result_of_a_quorum_read() {
    let mut state = new_state();
    order(&mut state, encode_operation::<Script>(&vec![put("a", 1)]).unwrap());
    let query = encode_query::<Script>(&String::new()).unwrap();
    let ordered = order(&mut state, query.clone());
    assert_eq!(decode_result(&ordered), Some(listing(&[("a", 1)])));
    assert_eq!(state.query(CLIENT, &query).result, &ordered[..]);

    let operation = encode_operation::<Script>(&Vec::new()).unwrap();
    assert_eq!(operation[1..], query[1..]);
    assert_eq!(error_in(&state.query(CLIENT, &operation).result), ServiceError::NotAQuery);
}

#[test]
fn malformed_requests_get_an_error() {
    let mut state = new_state();
    for request in [&[][..], &[0], &[1, 0xff], &[2, 0, 0, 0, 0, 0, 0, 0, 0]] {
        assert_eq!(error_in(&order(&mut state, request.into())), ServiceError::Malformed);
        assert_eq!(error_in(&state.query(CLIENT, request).result), ServiceError::Malformed);
    }
}

/// CM-4.
#[test]
fn requests_beyond_the_access_rights_are_denied() {
    let mut state = new_state();
    let keys = vec![Right { keys: KeyRange::prefix(b"a"), read: true, write: true }].into();
    let rights = Rights { keys, ..Rights::default() };
    state.set_client(CLIENT, ClientRecord { rights, ..ClientRecord::default() }, Seq::GENESIS);
    let forbidden = |keys| ServiceError::Denied(Denial::Forbidden { keys, is_write: false });

    let query =
        |prefix: &str| state.query(CLIENT, &encode_query::<Script>(&prefix.into()).unwrap());
    assert_eq!(decode_result(&query("a").result), Some(listing(&[])));
    assert_eq!(error_in(&query("b").result), forbidden(KeyRange::prefix(b"b")));
    let result = order(&mut state, encode_operation::<Script>(&vec![put("a", 1)]).unwrap());
    assert_eq!(error_in(&result), forbidden(KeyRange::all()), "the service names no keys");
}

/// Stores a list under the key `a`, deeper than it arrived. It declares only to write `a`.
struct Narrow;

#[derive(Debug, Serialize, Deserialize)]
enum Access {
    Read(String),
    Scan(String),
    Remove(String),
    Store(String, Nest),
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Nest(Vec<Nest>);

impl Service for Narrow {
    const NAME: &str = "narrow";
    const VERSION: &str = "1";

    type Operation = Access;
    type Output = ();
    type Error = ();
    type Query = String;
    type Response = bool;

    fn apply(&self, _: &Context, access: Access, data: &mut Data<'_>) -> Result<(), ()> {
        match access {
            Access::Read(key) => drop(data.get::<Nest>(key)),
            Access::Scan(key) => {
                drop(data.snapshot().range::<Nest>(&KeyRange::prefix(key.as_bytes())))
            }
            Access::Remove(key) => data.remove(key),
            Access::Store(key, nest) => data.put(key, &Nest(vec![Nest(vec![Nest(vec![nest])])])),
        }
        Ok(())
    }

    fn query(&self, _: &Caller, key: String, data: &Snapshot<'_>) -> bool {
        data.get::<Nest>(key).is_some()
    }

    fn operation_keys(&self, _: &Caller, _: &Access) -> Vec<Touched> {
        vec![Touched::written(KeyRange::single(b"a"))]
    }

    fn query_keys(&self, _: &Caller, _: &String) -> Option<KeyRange> {
        Some(KeyRange::single(b"a"))
    }
}

#[test]
fn access_to_undeclared_keys_fails() {
    let mut harness = Harness::new(|| Narrow);
    let [a, b] = ["a", "b"].map(|key| move || key.to_string());
    assert_eq!(harness.execute(0, &Access::Store(a(), Nest::default())), Ok(Ok(())));
    let store = Access::Store(b(), Nest::default());
    for access in [store, Access::Remove(b()), Access::Read(a()), Access::Scan(a())] {
        assert_eq!(harness.execute(0, &access), Err(ServiceError::UndeclaredKey));
    }
    assert_eq!(harness.query(0, &a()), Ok(true));
    assert_eq!(harness.query(0, &b()), Err(ServiceError::UndeclaredKey));
}

#[test]
fn value_that_could_not_be_read_again_is_not_stored() {
    let mut harness = Harness::new(|| Narrow);
    let mut results = Vec::new();
    for depth in 0..crate::codec::MAX_DEPTH {
        let nest = (0..depth).fold(Nest::default(), |inner, _| Nest(vec![inner]));
        results.push(harness.execute(0, &Access::Store("a".into(), nest)));
        assert_eq!(harness.query(0, &"a".into()), Ok(true), "depth {depth}");
    }
    assert!(results.contains(&Err(ServiceError::Unencodable)));
}

/// Returns the party of its caller.
struct Introduction;

impl Service for Introduction {
    const NAME: &str = "introduction";
    const VERSION: &str = "1";

    type Operation = ();
    type Output = Option<String>;
    type Error = ();
    type Query = ();
    type Response = ();

    fn apply(&self, context: &Context, (): (), _: &mut Data<'_>) -> Result<Option<String>, ()> {
        Ok(context.caller.party.clone())
    }

    fn query(&self, _: &Caller, (): (), _: &Snapshot<'_>) {}
}

#[test]
fn service_knows_the_party_of_its_caller() {
    let mut harness = Harness::new(|| Introduction);
    harness.set_party(1, "acme");
    assert_eq!(harness.execute(1, &()), Ok(Ok(Some("acme".into()))));
    assert_eq!(harness.execute(2, &()), Ok(Ok(None)));
}
