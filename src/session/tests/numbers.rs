//! Tests of limits, the window, and lost or exhausted numbers.

use super::*;
use quorate_core::types::Epoch;
use quorate_core::types::Timestamp;
use quorate_state as service;
use quorate_state::{Limits, Moment, RequestRef, State};

fn fill(client: &mut TestClient) {
    for _ in 0..WINDOW {
        client.submit(&["a"]);
    }
    assert_eq!(client.requests().len() as u64, WINDOW);
}

#[test]
fn rejects_submissions_above_limits() {
    let mut client = TestClient::new();
    assert_eq!(client.try_submit(&[]), Err(SubmitError::Empty));
    assert_eq!(
        client.try_submit(&["a"; 5]),
        Err(SubmitError::TooManyOperations { operations: 5, limit: BUNDLE })
    );
    let large = "x".repeat(33);
    assert_eq!(
        client.try_submit(&[&large, &large]),
        Err(SubmitError::TooManyBytes { bytes: 66, limit: BUNDLE_BYTES })
    );
    assert_eq!(
        client.session.read(client.now, "x".repeat(65).as_str().into()),
        Err(SubmitError::TooManyBytes { bytes: 65, limit: BUNDLE_BYTES })
    );
    assert_eq!(
        client.submit(&[&large[1..], &large[1..]]),
        submitted(1, 2),
        "the bundle is as large as allowed"
    );
}

#[test]
fn requests_beyond_window_wait_until_it_moves() {
    let mut client = TestClient::new();
    fill(&mut client);
    client.submit(&["b"]);
    assert_eq!(client.requests(), []);
    client.deliver_replies(0..3, &executed(2, 1, "a", ""));
    assert_eq!(client.requests(), [], "number 1 is still open");
    client.deliver_replies(0..3, &executed(1, 1, "a", ""));
    let (to, request) = client.requests().remove(0);
    assert_eq!(to, Recipient::One(ReplicaId(0)));
    assert_eq!((request.first.0, request.acknowledged.0), (WINDOW + 1, 2));
}

#[test]
fn later_request_does_not_overtake_waiting_one() {
    let mut client = TestClient::new();
    for _ in 0..WINDOW - 1 {
        client.submit(&["a"]);
    }
    client.requests();
    client.submit(&["b", "b"]);
    client.submit(&["c"]);
    assert_eq!(client.requests(), [], "only the last bundle would fit");
    client.deliver_replies(0..3, &executed(1, 1, "a", ""));
    assert_eq!(client.requests().len(), 1);
    client.deliver_replies(0..3, &executed(2, 1, "a", ""));
    assert_eq!(client.requests().len(), 1);
}

#[test]
fn full_queue_error_names_oldest_open_number() {
    let mut client = TestClient::new();
    fill(&mut client);
    for _ in 0..MAX_WAITING_OPERATIONS / BUNDLE {
        client.submit(&["b"; 4]);
    }
    let full = SubmitError::QueueFull {
        waiting: MAX_WAITING_OPERATIONS,
        limit: MAX_WAITING_OPERATIONS,
        oldest: RequestNumber(1),
    };
    assert_eq!(client.try_submit(&["c"]), Err(full));
    client.deliver_replies(0..3, &executed(1, 1, "a", ""));
    assert_eq!(
        client
            .try_submit(&["c"])
            .expect_err("room for one operation is not enough for a waiting bundle"),
        {
            let oldest = RequestNumber(2);
            let (waiting, limit) = (MAX_WAITING_OPERATIONS, MAX_WAITING_OPERATIONS);
            SubmitError::QueueFull { waiting, limit, oldest }
        }
    );
    for number in 2..=4 {
        client.deliver_replies(0..3, &executed(number, 1, "a", ""));
    }
    client.submit(&["c"]);
}

#[test]
fn request_that_never_fit_the_window_is_reported_as_not_sent() {
    let mut client = TestClient::new();
    fill(&mut client);
    let ticket = client.submit(&["b"]);
    client.wait(SETTINGS.timeout);
    let outcomes = client.outcomes();
    assert_eq!(outcomes.len() as u64, WINDOW + 1);
    assert_eq!(outcomes.last(), Some(&(ticket, TicketOutcome::NotSent)));
    for number in 1..=WINDOW {
        client.deliver_replies(0..3, &executed(number, 1, "a", ""));
    }
    assert_eq!(
        client.session.acknowledged(),
        RequestNumber(WINDOW + 1),
        "the unsent number is skipped"
    );
    assert!(client.requests().iter().all(|(_, request)| request.first.0 <= WINDOW));
}

/// CL-4
#[test]
fn acknowledges_at_most_a_window_above_last_execution() {
    let mut client = TestClient::new();
    for _ in 0..2 * WINDOW {
        let ticket = client.submit(&["a"]);
        assert!(client.session.abandon(client.now, ticket));
    }
    let sent = client.requests();
    assert_eq!(sent.len() as u64, 2 * WINDOW);
    assert!(sent.iter().all(|(_, request)| request.acknowledged.0 <= WINDOW));
    assert_eq!(client.session.acknowledged(), RequestNumber(WINDOW));
}

/// CL-4: after a long outage, all numbers that the state accepts are used up.
#[test]
fn asks_for_new_numbers_after_too_many_unknown_outcomes() {
    let mut client = TestClient::new();
    for _ in 0..2 * WINDOW {
        let ticket = client.submit(&["a"]);
        assert!(client.session.abandon(client.now, ticket));
    }
    client.session.take_outgoing();
    let ticket = client.submit(&["b"]);
    assert_eq!(client.outcomes(), [(ticket, TicketOutcome::NotSent)]);
    let sent = client.session.take_outgoing();
    assert!(sent.iter().any(|(_, message)| matches!(message, ClientMessage::Session(_))));
    assert!(!client.session.is_ready());
}

#[test]
fn too_many_untaken_outcomes_block_submissions() {
    let mut client = TestClient::new();
    for number in 1..=MAX_OUTCOMES as u64 {
        client.submit(&["a"]);
        client.deliver_replies(0..3, &executed(number, number, "a", ""));
        client.session.take_outgoing();
    }
    assert_eq!(client.try_submit(&["a"]), Err(SubmitError::OutcomesNotTaken(MAX_OUTCOMES)));
    client.outcomes();
    client.submit(&["a"]);
}

#[test]
fn outgoing_messages_above_limit_are_dropped() {
    let mut client = TestClient::new();
    client.submit(&["a"]);
    for _ in 0..2 * MAX_OUTGOING {
        client.now = client.now.plus(SETTINGS.max_retry_interval);
        client.session.on_tick(client.now);
    }
    assert_eq!(client.session.take_outgoing().len(), MAX_OUTGOING);
}

/// K4
#[test]
fn last_request_numbers_do_not_overflow() {
    let used = RequestNumber(u64::MAX - 2);
    let mut client = TestClient::with_replicas(4, Start::Continue { used, executed: used });
    assert_eq!(client.try_submit(&["a"; 3]), Err(SubmitError::NumbersEnd));
    let ticket = client.submit(&["a", "b"]);
    assert_eq!(ticket, submitted(u64::MAX - 1, u64::MAX));
    assert_eq!(client.requests().len(), 1);
    assert_eq!(client.try_submit(&["c"]), Err(SubmitError::NumbersEnd));
    client.deliver_replies(0..3, &executed(u64::MAX - 1, 1, "a", ""));
    client.deliver_replies(0..3, &executed(u64::MAX, 1, "b", ""));
    assert_eq!(client.only_outcome().0, ticket);
    assert_eq!(client.session.acknowledged(), RequestNumber(u64::MAX));
    assert_eq!(client.try_submit(&["c"]), Err(SubmitError::NumbersEnd));
    assert_eq!(
        client.deliver(0, ToClient::Refused(Epoch::FIRST, used, Refusal::Unlisted)),
        Err(Reject::Unrequested)
    );
}

/// K4
#[test]
fn ordered_read_without_free_number_fails() {
    let used = RequestNumber(u64::MAX);
    let mut client = TestClient::with_replicas(4, Start::Continue { used, executed: used });
    let ticket = client.read("a");
    client.wait(SETTINGS.first_answer_timeout());
    assert_eq!(
        client.only_outcome(),
        (ticket, TicketOutcome::ReadFailure(ReadFailure::NumbersEnd))
    );
}

#[test]
fn continued_session_uses_next_numbers() {
    let mut client = TestClient::new();
    client.submit(&["a", "b"]);
    client.deliver_replies(0..3, &executed(1, 1, "a", ""));
    let kept = client.session.resume_point();
    let mut client = TestClient::with_replicas(4, kept);
    assert_eq!(client.submit(&["c"]), submitted(3, 3));
    assert_eq!(
        client.requests()[0].1.acknowledged,
        RequestNumber(2),
        "the open number is abandoned"
    );
}

fn session(acknowledged: u64, highest: u64) -> ToClient {
    let (acknowledged, highest) = (RequestNumber(acknowledged), RequestNumber(highest));
    let (nonce, epoch, view) = (NONCE, Epoch::FIRST, View(1));
    ToClient::Session { nonce, epoch, acknowledged, highest, view }
}

/// CL-9
#[test]
fn session_with_lost_numbers_asks_quorum_before_it_signs() {
    let mut client = TestClient::with_replicas(4, Start::Lost);
    assert_eq!(client.try_submit(&["a"]), Err(SubmitError::Resuming));
    let asked = (Recipient::All, ClientMessage::Session(NONCE));
    assert_eq!(client.session.take_outgoing(), std::slice::from_ref(&asked));
    let spans: Vec<u64> = (0..4).map(|_| client.wait_for_deadline().0).collect();
    assert_eq!(spans, [100, 200, 400, 400]);
    assert_eq!(client.session.take_outgoing(), vec![asked; 4]);
    for replica in 0..2 {
        assert_eq!(client.deliver(replica, session(3, 5)), Ok(()));
    }
    assert!(!client.session.is_ready());
    assert_eq!(client.deliver(2, session(3, 5)), Ok(()));
    assert!(client.session.is_ready());
    assert_eq!(client.deliver(3, session(3, 5)), Err(Reject::Unrequested));
    assert_eq!(client.submit(&["a"]), submitted(5 + WINDOW + 1, 5 + WINDOW + 1));
    let (to, request) = client.requests().remove(0);
    assert_eq!(to, Recipient::One(ReplicaId(1)), "the answers contained the view");
    assert_eq!(request.acknowledged, RequestNumber(5 + WINDOW));
}

/// A client that has lost its numbers, and learned that number 5 was executed.
fn with_learned_numbers() -> TestClient {
    let mut client = TestClient::with_replicas(4, Start::Lost);
    for replica in 0..3 {
        assert_eq!(client.deliver(replica, session(3, 5)), Ok(()));
    }
    client
}

/// CL-4, CL-9: the second operation voids all requests of the earlier session.
#[test]
fn second_request_after_lost_numbers_acknowledges_all_former_ones() {
    let mut client = with_learned_numbers();
    client.submit(&["a"]);
    client.requests();
    client.deliver_replies(0..3, &executed(5 + WINDOW + 1, 1, "a", ""));
    client.submit(&["b"]);
    assert_eq!(client.requests()[0].1.acknowledged, RequestNumber(5 + 2 * WINDOW));
}

/// CL-9: a faulty primary could leave out the second request, and then order a former one.
#[test]
fn second_request_after_lost_numbers_waits_for_the_first() {
    let mut client = with_learned_numbers();
    client.submit(&["a"]);
    client.submit(&["b"]);
    assert_eq!(client.requests().len(), 1);
    client.deliver_replies(0..3, &executed(5 + WINDOW + 1, 1, "a", ""));
    client.submit(&["c"]);
    let acknowledged = client.requests().into_iter().map(|(_, request)| request.acknowledged);
    assert_eq!(acknowledged.collect::<Vec<_>>(), [RequestNumber(5 + 2 * WINDOW); 2]);
}

#[test]
fn resume_point_is_lost_while_session_asks_for_numbers() {
    let client = TestClient::with_replicas(4, Start::Lost);
    assert_eq!(client.session.resume_point(), Start::Lost);
}

/// CL-9: a later session would not know which numbers to skip.
#[test]
fn resume_point_is_lost_until_former_numbers_are_skipped() {
    let mut client = with_learned_numbers();
    client.submit(&["a"]);
    assert_eq!(client.session.resume_point(), Start::Lost);
    client.deliver_replies(0..3, &executed(5 + WINDOW + 1, 1, "a", ""));
    let (used, executed) = (RequestNumber(5 + 2 * WINDOW), RequestNumber(5 + WINDOW + 1));
    assert_eq!(client.session.resume_point(), Start::Continue { used, executed });
}

/// Executes the signed requests on a real state.
#[test]
fn state_accepts_requests_after_lost_or_abandoned_numbers() {
    let limits = Limits { window: WINDOW, bundle_operations: BUNDLE, ..Limits::default() };
    let mut state = State::genesis(Arc::new(KeyValue), limits, [ME]);
    let mut execute = |request: &Request| {
        let moment = Moment { seq: Seq(1), time: Timestamp(1) };
        let Request { client, session, first, acknowledged, ref operations, .. } = *request;
        let request = RequestRef { client, session, first, acknowledged, operations };
        let outcomes = state.execute(&moment, request);
        assert!(
            outcomes
                .iter()
                .all(|executed| matches!(executed.outcome, service::ExecutionOutcome::Executed(_))),
            "{outcomes:?}"
        );
        (state.floor(client).0, state.highest(client).0)
    };
    let mut earlier = TestClient::new();
    for _ in 0..2 * WINDOW - BUNDLE {
        let abandoned = earlier.submit(&["a"]);
        assert!(earlier.session.abandon(earlier.now, abandoned));
    }
    earlier.requests();
    earlier.submit(&["a"; 4]);
    let (floor, highest) = execute(&earlier.requests()[0].1);
    assert_eq!(
        (floor, highest),
        (WINDOW, 2 * WINDOW),
        "the highest numbers that the state accepts"
    );
    let mut later = TestClient::with_replicas(4, Start::Lost);
    for replica in 0..3 {
        assert_eq!(later.deliver(replica, session(floor, highest)), Ok(()));
    }
    later.submit(&["b"; 4]);
    let (floor, highest) = execute(&later.requests()[0].1);
    assert_eq!((floor, highest), (3 * WINDOW, 3 * WINDOW + 4));
}

/// K1, K4
#[test]
fn faulty_replica_cannot_use_up_request_numbers() {
    let mut client = TestClient::with_replicas(4, Start::Lost);
    for (replica, highest) in [(0, u64::MAX), (1, 5), (2, 5)] {
        assert_eq!(client.deliver(replica, session(0, highest)), Ok(()));
    }
    assert!(!client.session.is_ready());
    assert_eq!(client.deliver(3, session(0, 5)), Ok(()));
    assert_eq!(client.submit(&["a"]), submitted(5 + WINDOW + 1, 5 + WINDOW + 1));
}

#[test]
fn rejects_session_answer_to_earlier_session() {
    let mut client = TestClient::with_replicas(4, Start::Lost);
    let ToClient::Session { epoch, acknowledged, highest, view, .. } = session(1, 1) else {
        panic!("another message");
    };
    let nonce = Nonce(1);
    let old = ToClient::Session { nonce, epoch, acknowledged, highest, view };
    assert_eq!(client.deliver(0, old), Err(Reject::WrongNonce));
}

#[test]
fn only_ordered_reads_wait_for_lost_numbers() {
    let mut client = TestClient::with_replicas(4, Start::Lost);
    let ticket = client.read("get");
    client.wait(SETTINGS.first_answer_timeout());
    assert_eq!(client.requests(), []);
    for replica in 0..3 {
        assert_eq!(client.deliver(replica, session(0, 0)), Ok(()));
    }
    let (_, request) = client.requests().remove(0);
    assert_eq!(request.first, RequestNumber(WINDOW + 1));
    client.deliver_replies(0..3, &executed(WINDOW + 1, 4, "get", "x"));
    let answer = ReadResponse { result: "x".into(), how: ReadSource::Ordered { seq: Seq(4) } };
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Read(answer)));
}

#[test]
fn ordered_read_fails_at_deadline_if_numbers_stay_unknown() {
    let mut client = TestClient::with_replicas(4, Start::Lost);
    let ticket = client.read("get");
    client.wait(SETTINGS.first_answer_timeout());
    client.wait(SETTINGS.timeout);
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::ReadFailure(ReadFailure::TimedOut)));
}

/// K2, K3: another session with the same key acknowledged the open numbers (CL-10).
#[test]
fn asks_for_new_numbers_if_quorum_says_they_were_acknowledged() {
    let mut client = TestClient::new();
    let (first, second) = (client.submit(&["a", "b"]), client.submit(&["c"]));
    client.session.take_outgoing();
    let refusal =
        |number| ToClient::Refused(Epoch::FIRST, RequestNumber(number), Refusal::Acknowledged);
    for replica in 0..2 {
        assert_eq!(client.deliver(replica, refusal(1)), Ok(()));
    }
    assert!(client.session.is_ready(), "two replicas may be faulty or behind");
    assert_eq!(client.deliver(2, refusal(1)), Ok(()));
    let declined = Some(Refusal::Acknowledged);
    let unknown = || TicketOutcome::Unknown { declined };
    assert_eq!(client.outcomes(), [(first, unknown()), (second, unknown())]);
    assert_eq!(client.try_submit(&["d"]), Err(SubmitError::Resuming));
    let nonce = Nonce(NONCE.0.wrapping_add(1));
    assert_eq!(client.session.take_outgoing(), [(Recipient::All, ClientMessage::Session(nonce))]);
    let (acknowledged, highest) = (RequestNumber(9), RequestNumber(9));
    let (epoch, view) = (Epoch::FIRST, View(0));
    let answer = ToClient::Session { nonce, epoch, acknowledged, highest, view };
    for replica in 0..3 {
        assert_eq!(client.deliver(replica, answer.clone()), Ok(()));
    }
    assert_eq!(client.submit(&["d"]), submitted(9 + WINDOW + 1, 9 + WINDOW + 1));
    let (_, request) = client.requests().remove(0);
    assert_ne!(request.session, SESSION, "old requests with these numbers may be in flight");
}

/// K2, K9: the cluster was created again, or the session file belongs to another client. The same
/// signed request could be executed later, so its outcome is unknown.
#[test]
fn asks_for_new_numbers_if_own_ones_are_too_high_for_the_state() {
    let used = RequestNumber(100);
    let mut client = TestClient::with_replicas(4, Start::Continue { used, executed: used });
    let ticket = client.submit(&["a"]);
    let refusal = Refusal::AcknowledgesTooFar { limit: RequestNumber(WINDOW) };
    client.deliver_replies(0..3, &refused(101, 9, "a", refusal));
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Unknown { declined: Some(refusal) }));
    assert!(!client.session.is_ready());
    assert_eq!(client.session.resume_point(), Start::Lost);
}

/// CL-13: replicas never order a request whose numbers are several windows too high.
#[test]
fn asks_for_new_numbers_if_quorum_does_not_queue_own_ones() {
    let used = RequestNumber(10_000);
    let mut client = TestClient::with_replicas(4, Start::Continue { used, executed: used });
    client.submit(&["a"]);
    let refusal = Refusal::BeyondWindow { last: RequestNumber(2 * WINDOW) };
    for replica in 0..3 {
        assert!(client.session.is_ready());
        let refused = ToClient::Refused(Epoch::FIRST, RequestNumber(10_001), refusal);
        assert_eq!(client.deliver(replica, refused), Ok(()));
    }
    assert!(!client.session.is_ready());
    assert_eq!(client.session.resume_point(), Start::Lost);
}

/// A late copy of the request is refused because the session has acknowledged its numbers since.
#[test]
fn ignores_refusals_of_answered_numbers() {
    let mut client = TestClient::new();
    client.submit(&["a", "b"]);
    client.deliver_replies(0..3, &executed(1, 1, "a", ""));
    let refusal = ToClient::Refused(Epoch::FIRST, RequestNumber(1), Refusal::Acknowledged);
    for replica in 0..4 {
        assert_eq!(client.deliver(replica, refusal.clone()), Err(Reject::Acknowledged));
    }
    assert!(client.session.is_ready());
    assert_eq!(client.outcomes(), []);
}

/// After more than a window of abandoned numbers, the replicas refuse each request for lack of
/// room.
#[test]
fn asks_for_new_numbers_if_it_cannot_acknowledge_more() {
    let mut client = TestClient::new();
    for _ in 0..WINDOW + 2 {
        let ticket = client.submit(&["a"]);
        client.session.abandon(client.now, ticket);
    }
    let open = client.submit(&["b"]);
    client.session.take_outgoing();
    let number = WINDOW + 3;
    client.deliver_replies(0..3, &refused(number, 1, "b", NO_ROOM));
    assert_eq!(client.only_outcome(), (open, TicketOutcome::Unknown { declined: Some(NO_ROOM) }));
    assert!(!client.session.is_ready());
}
