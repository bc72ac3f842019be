//! Clients: rules CL-1 to CL-16.

use quorate_core::types::{ClientId, Epoch, RequestNumber, Seq, Span};
use quorate_core::wire::Blob;
use quorate_kv::{KeyValue, KvResult};
use quorate_message::{BatchItem, DropReason, Parameters, PeerMessage, ReplyOutcome, ToClient};
use quorate_replica::ReplicaSettings;
use quorate_state::{ClientRecord, SessionRefusal, State};
use std::sync::Arc;
use world::parameters;
use world::solo::{Behind, Out, SESSION, Solo, get, put};

/// CL-1, K2.
#[test]
fn stored_reply_is_sent_for_repeated_request() {
    let mut solo = Solo::new(1);
    let request = solo.write(0, 1);
    let first = solo.decide_requests(1, &[&request]).replies();
    let out = solo.submit(&request);
    assert_eq!(out.reject(), Some(DropReason::Acknowledged));
    assert_eq!(out.replies(), first);
    assert_eq!(solo.replica().memory_usage().waiting, 0);
    assert!(out.relays().is_empty());
}

/// CL-5.
#[test]
fn acknowledged_request_is_not_executed_or_answered() {
    let mut solo = Solo::new(1);
    let first = solo.write(0, 1);
    let second = solo.write(0, 2);
    solo.decide_requests(1, &[&first, &second]);
    assert_eq!(solo.replica().state().acknowledged(ClientId(0), SESSION), RequestNumber(1));
    assert!(solo.submit(&first).replies().is_empty());
    let out = solo.decide_requests(2, &[&solo.request(0, 1, 0, &[&put("k0", "other")])]);
    assert_eq!(out.executed(), [2]);
    assert!(out.replies().is_empty());
}

/// CL-4
#[test]
fn rejects_request_beyond_the_window_above_its_acknowledged_number() {
    let solo = Solo::new(1);
    let window = solo.genesis.parameters.client_window;
    let verify = |first| solo.verify(PeerMessage::Relay(solo.request(0, first, 7, &[b"a", b"b"])));
    assert_eq!((verify(window + 6), verify(window + 7)), (None, Some(DropReason::OutOfRange)));
}

/// CL-12: a batch that this replica has only committed may add the client.
#[test]
fn refusal_of_unlisted_key_waits_for_committed_batches() {
    let mut solo = without_client_three(1);
    let batch = solo.batch(9);
    solo.prepare_batch(0, 9, &batch);
    assert_eq!(solo.submit_write(3, 1).to_clients(), []);
    let refused = ToClient::Refused(Epoch::FIRST, RequestNumber(1), SessionRefusal::Unlisted);
    assert!(solo.decide(0, 9, &batch).to_clients().contains(&(ClientId(3), refused)));
}

/// CL-1: the queue place belongs to the number, not to the operation.
#[test]
fn request_stops_waiting_when_its_number_is_executed() {
    let mut solo = Solo::new(1);
    let first = solo.request(0, 1, 0, &[&put("a", "one")]);
    let second = solo.request(0, 1, 0, &[&put("a", "other")]);
    solo.submit(&first);
    assert_eq!(solo.submit(&second).reject(), Some(DropReason::Duplicate));
    assert_eq!(solo.replica().memory_usage().waiting, 1);
    solo.decide_requests(1, &[&second]);
    assert_eq!(solo.replica().memory_usage().waiting, 0);
    assert!(solo.pass(Span::seconds(30)).complaints().is_empty());
}

/// CL-5.
#[test]
fn request_stops_waiting_when_its_number_is_acknowledged() {
    let mut solo = Solo::new(1);
    for number in 1..=3 {
        let request = solo.request(0, number, 0, &[&put("a", "b")]);
        solo.submit(&request);
    }
    let later = solo.request(0, 9, 8, &[&put("a", "c")]);
    solo.decide_requests(1, &[&later]);
    assert_eq!(solo.replica().memory_usage().waiting, 0);
}

/// CM-2: the request is refused at execution.
#[test]
fn request_stops_waiting_when_it_is_refused_at_execution() {
    let mut solo = Solo::with(4, 1, world::room_for_one_result(), ReplicaSettings::default());
    let request = solo.request(0, 2, 0, &[&put("a", "b")]);
    solo.submit(&request);
    assert_eq!(solo.replica().memory_usage().waiting, 1);
    solo.decide_requests(1, &[&request]);
    assert_eq!(solo.replica().memory_usage().waiting, 0);
    assert!(solo.pass(Span::seconds(30)).complaints().is_empty());
}

/// CL-1: a client sends an operation again, with a new one in the same request.
#[test]
fn overlapping_requests_execute_each_number_once() {
    let mut solo = Solo::new(1);
    let first = solo.request(0, 1, 0, &[&put("a", "1"), &put("a", "2")]);
    let retry = solo.request(0, 2, 0, &[&put("a", "two"), &put("a", "3")]);
    let out = solo.decide_requests(1, &[&first]);
    assert_eq!(numbers(&out), [1, 2]);
    let out = solo.submit(&retry);
    let stored = &out.replies()[0];
    assert_eq!(numbers(&out), [2]);
    assert_eq!((stored.seq, stored.operation), (Seq(1), first.body.digest_of(&put("a", "2"))));
    assert_eq!(solo.replica().memory_usage().waiting, 1, "number 3 was not executed");
    let out = solo.decide_requests(2, &[&retry]);
    assert_eq!(numbers(&out), [3]);
    assert_eq!(out.replies()[0].seq, Seq(2));
}

/// CL-7.
#[test]
fn operations_of_one_request_execute_in_order_and_together() {
    let mut solo = Solo::new(1);
    let bundle = solo.request(0, 1, 0, &[&put("a", "1"), &get("a"), &put("a", "2"), &get("a")]);
    let other = solo.request(1, 1, 0, &[&put("a", "x")]);
    let replies = solo.decide_requests(1, &[&bundle, &other]).replies();
    let result = |index: usize| match &replies[index].outcome {
        ReplyOutcome::Executed(result) => KvResult::from_bytes(result).expect("a result"),
        other => panic!("{other:?}"),
    };
    let value = |result: KvResult| result.items()[0].value.clone();
    assert_eq!((value(result(1)), value(result(3))), (Blob::from("1"), Blob::from("2")));
    assert_eq!(replies[4].client, ClientId(1));
}

/// CL-5: the acknowledged number must be below the first number.
#[test]
fn rejects_request_that_acknowledges_itself() {
    let solo = Solo::new(1);
    let request = solo.request(0, 3, 3, &[&put("a", "b")]);
    assert_eq!(solo.verify(PeerMessage::Relay(request)), Some(DropReason::OutOfRange));
    let request = solo.request(0, 3, 2, &[&put("a", "b")]);
    assert_eq!(solo.verify(PeerMessage::Relay(request)), None);
}

/// CL-5: it counts only at execution, and only with an open number.
#[test]
fn acknowledgement_takes_effect_at_execution() {
    let mut solo = Solo::new(1);
    let first = solo.request(0, 1, 0, &[&put("a", "1")]);
    let second = solo.request(0, 2, 0, &[&put("a", "2")]);
    solo.decide_requests(1, &[&first, &second]);
    let duplicate = solo.request(0, 2, 1, &[&put("a", "2")]);
    let next = solo.request(0, 3, 1, &[&put("a", "3")]);
    solo.submit(&next);
    let [duplicate, next] = [&duplicate, &next].map(|request| solo.batch_of(&[request]));
    solo.decide(0, 2, &duplicate);
    assert_eq!(solo.replica().state().acknowledged(ClientId(0), SESSION), RequestNumber(0));
    solo.decide(0, 3, &next);
    assert_eq!(solo.replica().state().acknowledged(ClientId(0), SESSION), RequestNumber(1));
    assert!(solo.replica().state().replies(ClientId(0), SESSION).get(RequestNumber(1)).is_none());
}

#[test]
fn largest_request_fits_in_batch() {
    let parameters = Parameters {
        bundle_operations: 4,
        bundle_bytes: 4_000,
        batch_bytes: 4_000 + 16 * 4 + 256,
        ..parameters()
    };
    assert!(Parameters { bundle_bytes: 4_001, ..parameters }.check().is_err());
    let mut solo = Solo::with(4, 0, parameters, ReplicaSettings::default());
    let operation = vec![b'x'; 1_000];
    let request = solo.request(0, 1, 0, &[&operation, &operation, &operation, &operation]);
    let out = solo.submit(&request);
    let batch = out.proposals()[0].1.clone();
    assert_eq!(batch.items(), [BatchItem::Request(request)]);
    assert!(solo.is_genuine(&batch));
}

/// LI-3.
#[test]
fn all_clients_may_fill_their_windows_at_once() {
    let parameters = Parameters { client_window: 20, bundle_operations: 4, ..parameters() };
    let mut solo = Solo::with(4, 1, parameters, ReplicaSettings::default());
    for client in 0..4 {
        for number in 1..=20 {
            let request = solo.request(client, number, 0, &[&put("a", "b")]);
            assert_eq!(solo.submit(&request).reject(), None);
        }
    }
    assert_eq!(solo.replica().memory_usage().waiting, 80);
}

/// LI-1.
#[test]
fn waiting_requests_of_one_client_are_limited() {
    let parameters = Parameters { client_window: 20, bundle_operations: 4, ..parameters() };
    let mut solo = Solo::with(4, 1, parameters, ReplicaSettings::default());
    for number in 1..=200 {
        solo.submit_write(0, number);
    }
    assert_eq!(solo.replica().memory_usage().waiting, 80);
    assert_eq!(solo.submit_write(1, 1).reject(), None);
}

/// CM-2, K7.
#[test]
fn request_of_unlisted_client_is_refused_with_reason() {
    let mut solo = without_client_three(1);
    let waiting = solo.replica().memory_usage().waiting;
    let out = solo.submit_write(3, 1);
    assert_eq!(
        out.to_clients(),
        [(
            ClientId(3),
            ToClient::Refused(Epoch::FIRST, RequestNumber(1), SessionRefusal::Unlisted)
        )]
    );
    assert_eq!(solo.replica().memory_usage().waiting, waiting);
}

/// K4.
#[test]
fn rejects_request_numbers_near_integer_limit() {
    let solo = Solo::new(1);
    let request = solo.request(0, u64::MAX, 0, &[&put("a", "b"), &put("a", "c")]);
    assert_eq!(solo.verify(PeerMessage::Relay(request)), Some(DropReason::OutOfRange));
}

/// CL-1, CP-3: the results are part of the fetched state.
#[test]
fn replica_replies_after_state_transfer_to_older_request() {
    let mut behind = Behind::new(1);
    behind.finish();
    let out = behind.solo.submit_write(0, 40);
    assert_eq!(numbers(&out), [40]);
}

/// A replica at number 8. Its state no longer lists client 3.
pub fn without_client_three(id: u16) -> Solo {
    let mut solo = Solo::with(4, id, parameters(), ReplicaSettings::default());
    solo.advance_to(8);
    let tree = solo.state_at(8).clone();
    let mut state = State::from_tree(Arc::new(KeyValue), tree).expect("its own state");
    let revoked = ClientRecord { is_revoked: true, ..ClientRecord::default() };
    state.set_client(ClientId(3), revoked, Seq(8));
    let mut other = Solo::before_start(4, id, parameters(), ReplicaSettings::default());
    other.disk.states.insert(Seq(8), state.tree().clone());
    other.restart();
    assert_eq!(other.executed(), 8);
    other
}

/// The numbers of all requests that were answered.
fn numbers(out: &Out) -> Vec<u64> {
    out.replies().iter().map(|reply| reply.number.0).collect()
}
