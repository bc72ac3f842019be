//! Tests of limits, the window, and the start and end of sessions.

use super::*;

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
        Ticket::Submitted(1),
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
fn full_queue_refuses_submissions_until_a_bundle_has_left_it() {
    let mut client = TestClient::new();
    fill(&mut client);
    for _ in 0..MAX_WAITING_OPERATIONS / BUNDLE {
        client.submit(&["b"; 4]);
    }
    let full = SubmitError::QueueFull {
        operations: MAX_WAITING_OPERATIONS,
        bytes: MAX_WAITING_OPERATIONS,
    };
    assert_eq!(client.try_submit(&["c"]), Err(full));
    client.deliver_replies(0..3, &executed(1, 1, "a", ""));
    assert_eq!(client.try_submit(&["c"]), Err(full), "one number is not enough for a bundle");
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
        RequestNumber(WINDOW),
        "the unsent request has taken no number"
    );
    assert!(client.requests().iter().all(|(_, request)| request.first.0 <= WINDOW));
}

/// CL-4
#[test]
fn abandoned_numbers_never_close_the_window() {
    let mut client = TestClient::new();
    for _ in 0..3 * WINDOW {
        let ticket = client.submit(&["a"]);
        assert!(client.session.abandon(client.now, ticket));
    }
    assert_eq!(client.requests().len() as u64, 3 * WINDOW);
}

#[test]
fn too_many_untaken_outcomes_block_submissions() {
    let mut client = TestClient::new();
    for number in 1..=MAX_OUTCOMES as u64 {
        client.submit(&["a"]);
        client.deliver_replies(0..3, &executed(number, number, "a", ""));
        client.outgoing();
    }
    assert_eq!(client.try_submit(&["a"]), Err(SubmitError::OutcomesNotTaken(MAX_OUTCOMES)));
    client.outcomes();
    client.submit(&["a"]);
}

#[test]
fn outgoing_messages_above_limit_are_dropped() {
    let mut client = TestClient::after_submitting(&["a"]);
    for _ in 0..2 * MAX_OUTGOING {
        client.now = client.now.plus(SETTINGS.max_retry_interval);
        client.session.on_tick(client.now);
    }
    assert_eq!(client.outgoing().len(), MAX_OUTGOING);
}

/// A late copy of the request is refused because the session has acknowledged its numbers since.
#[test]
fn ignores_expiry_of_answered_numbers() {
    let mut client = TestClient::after_submitting(&["a", "b"]);
    client.deliver_replies(0..3, &executed(1, 1, "a", ""));
    for replica in 0..4 {
        assert_eq!(client.deliver(replica, expired(1)), Err(DropReason::Acknowledged));
    }
    assert_eq!(client.outcomes(), []);
}

/// A process that has submitted its first operation, and has not asked for `valid_from` again.
fn starting() -> TestClient {
    let mut client = TestClient::new();
    client.session.on_clock_stopped();
    client.submit(&["a"]);
    client
}

impl TestClient {
    /// Takes the outgoing messages, which must be one query for `valid_from`.
    fn query(&mut self) -> Nonce {
        let outgoing = self.outgoing();
        let [(Recipient::All, ClientMessage::Session(nonce))] = outgoing[..] else {
            panic!("{outgoing:?}")
        };
        nonce
    }

    /// Delivers the executed number and the bound of replica 0, 1 and so on. Returns the requests
    /// that follow.
    fn report(&mut self, nonce: Nonce, reports: &[(u64, u64)]) -> Vec<(Recipient, Request)> {
        for (replica, (executed, bound)) in (0..).zip(reports) {
            let epoch = Epoch::FIRST;
            let executed = Seq(*executed);
            let bound = Seq(*bound);
            let _ = self.deliver(
                replica,
                ToClient::Session { nonce, epoch, executed, bound, view: View(1) },
            );
        }
        self.requests()
    }
}

/// CL-16, K1
#[test]
fn born_survives_a_faulty_and_a_lagging_replica() {
    let valid_from = |reports: &[(u64, u64)]| {
        let mut client = starting();
        let nonce = client.query();
        client.report(nonce, reports).pop().map(|(_, request)| request.session.valid_from.0)
    };
    let current = (100, 70);
    let lagging = (41, 40);
    assert_eq!(valid_from(&[current; 2]), None);
    assert_eq!(valid_from(&[current; 3]), Some(101));
    assert_eq!(valid_from(&[(u64::MAX, 0), current, current]), Some(101), "not in the future");
    assert_eq!(valid_from(&[(0, u64::MAX), current, current, current]), Some(101));
    assert_eq!(valid_from(&[(41, 0), lagging, current]), None, "too close to the floor");
    assert_eq!(valid_from(&[(41, 0), lagging, current, current]), Some(101));
}

/// CL-16
#[test]
fn query_is_repeated_and_old_responses_do_not_count() {
    let mut client = starting();
    let first = client.query();
    assert_eq!(client.wait_for_deadline(), SETTINGS.retry_interval);
    assert_eq!(client.query(), first, "responses may take longer than any retry interval");
    client.wait(SETTINGS.timeout.halved());
    let second = client.query();
    assert_eq!(client.report(first, &[(5, 2); 4]), []);
    let (to, request) = client.report(second, &[(9, 4); 4]).remove(0);
    assert_eq!((to, request.session.valid_from), (Recipient::One(ReplicaId(1)), Seq(10)));
}

/// K9
#[test]
fn operation_without_a_session_is_reported_as_not_sent() {
    let mut client = starting();
    client.wait(SETTINGS.timeout);
    assert_eq!(client.only_outcome().1, TicketOutcome::NotSent);
    assert_eq!((client.requests(), client.session.next_deadline()), (vec![], None));
}

/// CL-13
#[test]
fn expiry_ends_sent_operations_and_the_others_use_a_later_session() {
    let mut client = TestClient::new();
    fill(&mut client);
    client.submit(&["b"]);
    for _ in 0..2 {
        assert_eq!(client.deliver(0, expired(1)), Ok(()));
    }
    assert_eq!(client.outcomes(), [], "one replica may be faulty");
    assert_eq!(client.deliver(1, expired(2)), Ok(()));
    let unknown = TicketOutcome::Unknown { declined: Some(SessionRefusal::Expired) };
    let expected: Vec<_> =
        (1..=WINDOW).map(|number| (Ticket::Submitted(number), unknown.clone())).collect();
    assert_eq!(client.outcomes(), expected);
    let nonce = client.query();
    assert_eq!(client.report(nonce, &[(0, 0); 3]), [], "that session has expired");
    let [(_, request)] = &client.report(nonce, &[(7, 4); 3])[..] else { panic!("not one request") };
    assert_eq!((request.session.valid_from, request.first.0), (Seq(8), WINDOW + 1));
    assert_eq!(client.deliver(2, expired(WINDOW)), Err(DropReason::Acknowledged), "a late report");
}

/// CL-16
#[test]
fn operation_after_a_pause_uses_the_born_that_was_chosen_in_advance() {
    let mut client = starting();
    client.session.stay_ready();
    let nonce = client.query();
    let session = client.report(nonce, &[(0, 0); 3])[0].1.session;
    let operation = session.digest_of(&client_key().public(), b"a");
    client.deliver_replies(0..3, &Reply { operation, ..executed(1, 1, "a", "") });
    client.only_outcome();
    for executed in 5..9 {
        assert_eq!(client.wait_for_deadline(), Span::seconds(1));
        let nonce = client.query();
        client.report(nonce, &[(executed, 1); 3]);
    }
    client.wait_for_deadline();
    let open = client.query();
    client.submit(&["b"]);
    assert_eq!(client.requests()[0].1.session.valid_from, Seq(9));
    client.report(open, &[(20, 1); 3]);
    client.submit(&["c"]);
    assert_eq!(client.requests()[0].1.session.valid_from, Seq(9), "a new session would end b");
}

/// CL-16
#[test]
fn only_an_idle_session_is_replaced() {
    let settings = ClientSettings { timeout: Span::seconds(60), ..SETTINGS };
    let mut client = TestClient::with_settings(4, settings);
    client.submit(&["a"]);
    client.now = client.now.plus(Span::seconds(5));
    client.submit(&["b"]);
    client.deliver_replies(0..3, &executed(1, 1, "a", ""));
    client.deliver_replies(0..3, &executed(2, 1, "b", ""));
    client.submit(&["c"]);
    client.deliver_replies(0..3, &executed(3, 2, "c", ""));
    assert_eq!(client.requests().len(), 3);
    client.wait(Span::seconds(2));
    assert_eq!(client.outgoing(), [], "it has nothing to send");
    client.submit(&["d"]);
    let nonce = client.query();
    assert_eq!(client.report(nonce, &[(2, 1); 3])[0].1.session.valid_from, Seq(3));
}
