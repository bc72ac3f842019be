//! Tests of ordered operations: accepted replies and retries.

use super::*;

#[test]
fn accepts_result_of_weak_quorum_and_not_of_fewer() {
    for (replicas, faults) in [(4, 1), (5, 1), (6, 1), (7, 2), (10, 3)] {
        let mut client = TestClient::with_replicas(replicas);
        let ticket = client.submit(&["a"]);
        client.deliver_replies(0..faults, &executed(1, 9, "a", "fine"));
        assert_eq!(client.outcomes(), []);
        client.deliver_replies([faults], &executed(1, 9, "a", "fine"));
        assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Done(vec![done(9, "fine")])));
    }
}

#[test]
fn replies_with_different_views_match() {
    let mut client = TestClient::after_submitting(&["a"]);
    for view in 0..2 {
        let reply = Reply { view: View(view), ..executed(1, 9, "a", "fine") };
        client.deliver_replies([u16::try_from(view).expect("small")], &reply);
    }
    assert_eq!(client.only_outcome().1, TicketOutcome::Done(vec![done(9, "fine")]));
}

/// K1
#[test]
fn replies_with_any_other_difference_do_not_match() {
    let good = executed(1, 9, "a", "fine");
    let others = [
        executed(1, 8, "a", "fine"),
        executed(1, 9, "b", "fine"),
        executed(1, 9, "a", "fine!"),
        refused(1, 9, "a", NO_ROOM),
    ];
    for other in others {
        let mut client = TestClient::after_submitting(&["a"]);
        client.deliver_replies([0], &good);
        client.deliver_replies([2], &other);
        assert_eq!(client.outcomes(), [], "{other:?}");
        client.deliver_replies([3], &good);
        assert_eq!(client.only_outcome().1, TicketOutcome::Done(vec![done(9, "fine")]));
    }
}

/// K1
#[test]
fn rejects_result_of_colluding_faulty_replicas() {
    for (replicas, faults) in [(4, 1), (7, 2), (10, 3)] {
        let mut client = TestClient::with_replicas(replicas);
        client.submit(&["a"]);
        client.deliver_replies(0..faults, &executed(1, 9, "a", "a lie"));
        client.deliver_replies(0..faults, &executed(1, 9, "a", "a lie"));
        client.deliver_replies(faults..replicas, &executed(1, 9, "a", "fine"));
        assert_eq!(client.only_outcome().1, TicketOutcome::Done(vec![done(9, "fine")]));
    }
}

/// K1
#[test]
fn repeated_reply_counts_once() {
    let mut client = TestClient::after_submitting(&["a"]);
    let reply = executed(1, 9, "a", "fine");
    client.deliver_replies([1], &reply);
    assert_eq!(client.deliver(1, ToClient::Reply(reply)), Err(DropReason::Duplicate));
    assert_eq!(client.outcomes(), []);
}

/// K1
#[test]
fn changed_reply_replaces_earlier_one() {
    let mut client = TestClient::after_submitting(&["a"]);
    client.deliver_replies([0], &executed(1, 9, "a", "fine"));
    client.deliver_replies([0], &executed(1, 9, "a", "another"));
    client.deliver_replies([2], &executed(1, 9, "a", "fine"));
    assert_eq!(client.outcomes(), [], "the changed reply no longer counts");
    client.deliver_replies([3], &executed(1, 9, "a", "fine"));
    assert_eq!(client.only_outcome().1, TicketOutcome::Done(vec![done(9, "fine")]));
}

#[test]
fn rejects_unrequested_and_oversized_replies() {
    let mut client = TestClient::after_submitting(&["a"]);
    let reply = executed(1, 9, "a", "fine");
    let of_other_client = Reply { client: ClientId(1), ..reply.clone() };
    assert_eq!(client.deliver(0, ToClient::Reply(of_other_client)), Err(DropReason::NotFromAuthor));
    let unknown = executed(2, 9, "a", "fine");
    assert_eq!(client.deliver(0, ToClient::Reply(unknown)), Err(DropReason::Unrequested));
    let large = executed(1, 9, "a", &"x".repeat(257));
    assert_eq!(client.deliver(0, ToClient::Reply(large)), Err(DropReason::TooLarge));
    assert_eq!(client.deliver(4, ToClient::Reply(reply.clone())), Err(DropReason::UnknownAuthor));
    client.deliver_replies(0..3, &reply);
    assert_eq!(client.deliver(3, ToClient::Reply(reply)), Err(DropReason::Acknowledged));
}

#[test]
fn answered_request_has_no_timer() {
    let mut client = TestClient::after_submitting(&["a"]);
    client.deliver_replies(0..3, &executed(1, 9, "a", "fine"));
    assert_eq!(client.session.next_deadline(), None);
}

#[test]
fn bundle_is_done_when_all_operations_are() {
    let mut client = TestClient::new();
    let ticket = client.submit(&["a", "b"]);
    assert_eq!(ticket, Ticket::Submitted(1));
    client.deliver_replies(0..3, &executed(2, 9, "b", "second"));
    assert_eq!(client.outcomes(), []);
    assert_eq!(client.session.acknowledged(), RequestNumber(0));
    client.deliver_replies(1..4, &executed(1, 9, "a", "first"));
    let both = vec![done(9, "first"), done(9, "second")];
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Done(both)));
    assert_eq!(client.session.acknowledged(), RequestNumber(2));
}

#[test]
fn next_request_acknowledges_numbers_below_lowest_open_one() {
    let mut client = TestClient::new();
    for operation in ["a", "b", "c"] {
        client.submit(&[operation]);
    }
    client.deliver_replies(0..3, &executed(1, 1, "a", ""));
    client.deliver_replies(0..3, &executed(3, 2, "c", ""));
    client.requests();
    client.submit(&["d"]);
    let (_, request) = client.requests().remove(0);
    assert_eq!((request.first, request.acknowledged), (RequestNumber(4), RequestNumber(1)));
}

#[test]
fn request_has_valid_signature() {
    let mut client = TestClient::after_submitting(&["a"]);
    let verifier =
        quorate_message::Verifier::new(genesis(4).checked().expect("a valid genesis"), Ed25519);
    let (_, message) = client.outgoing().remove(0);
    assert!(verifier.client(message).is_ok());
}

/// K9
#[test]
fn outcome_is_unknown_after_timeout_until_replies_arrive() {
    let mut client = TestClient::new();
    let ticket = client.submit(&["a"]);
    client.deliver_replies([0], &executed(1, 9, "a", "fine"));
    client.wait(SETTINGS.timeout);
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Unknown { declined: None }));
    assert_eq!(client.session.acknowledged(), RequestNumber(0), "the number is still open");
    client.requests();
    client.wait(SETTINGS.max_retry_interval);
    client.answer_markers(&[]);
    assert_eq!(client.requests().len(), 3, "the request is still repeated where it is lost");
    assert_eq!(client.outcomes(), [], "the unknown outcome is reported once");
    client.deliver_replies([3], &executed(1, 9, "a", "fine"));
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Done(vec![done(9, "fine")])));
    assert_eq!(client.session.acknowledged(), RequestNumber(1));
}

/// K9
#[test]
fn abandoned_request_is_acknowledged_and_not_reported() {
    let mut client = TestClient::new();
    let ticket = client.submit(&["a"]);
    client.wait(SETTINGS.timeout);
    client.outcomes();
    assert!(client.session.abandon(client.now, ticket));
    assert!(!client.session.abandon(client.now, ticket));
    let late = executed(1, 9, "a", "fine");
    assert_eq!(client.deliver(0, ToClient::Reply(late)), Err(DropReason::Acknowledged));
    assert_eq!(client.session.next_deadline(), None);
    client.requests();
    client.submit(&["b"]);
    assert_eq!(client.requests()[0].1.acknowledged, RequestNumber(1));
}

/// CL-2, K2
#[test]
fn rejects_replies_to_other_processes_sessions_and_keys() {
    let mut client = TestClient::after_submitting(&["a"]);
    let key = client_key().public();
    let other_key = replica_key(0).public();
    let others = [
        SessionId::first(ProcessId(3)).digest_of(&key, b"a"),
        SessionId { valid_from: Seq(2), ..SESSION }.digest_of(&key, b"a"),
        SESSION.digest_of(&other_key, b"a"),
    ];
    for operation in others {
        let reply = ToClient::Reply(Reply { operation, ..executed(1, 9, "a", "other") });
        assert_eq!(client.deliver(0, reply), Err(DropReason::WrongDigest));
    }
}

/// A new number could execute the operation twice, because the old signed request still exists.
#[test]
fn operation_refused_for_lack_of_room_is_signed_again_under_same_number() {
    let mut client = TestClient::after_submitting(&["a"]);
    let ticket = client.submit(&["b", "c"]);
    client.requests();
    client.deliver_replies(0..3, &executed(2, 5, "b", "second"));
    client.deliver_replies(0..3, &refused(3, 5, "c", NO_ROOM));
    assert_eq!(client.requests(), [], "the session cannot acknowledge more yet");
    client.deliver_replies(0..3, &executed(1, 4, "a", "first"));
    client.outcomes();
    let (to, again) = client.requests().remove(0);
    assert_eq!(to, Recipient::All);
    assert_eq!((again.first, again.acknowledged), (RequestNumber(3), RequestNumber(2)));
    assert_eq!(*again.operations, [Blob::from("c")]);
    client.deliver_replies(0..3, &executed(3, 8, "c", "third"));
    let both = vec![done(5, "second"), done(8, "third")];
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Done(both)));
}

/// K9
#[test]
fn unknown_outcome_reports_lack_of_room() {
    let mut client = TestClient::after_submitting(&["a"]);
    client.deliver_replies(0..3, &refused(1, 5, "a", NO_ROOM));
    client.wait(SETTINGS.timeout);
    assert_eq!(client.only_outcome().1, TicketOutcome::Unknown { declined: Some(NO_ROOM) });
}

/// The refusal of a repeated request may arrive before the reply to the first one.
#[test]
fn later_refusal_does_not_replace_execution() {
    let mut client = TestClient::after_submitting(&["a"]);
    for replica in 0..2 {
        client.deliver_replies([replica], &executed(1, 5, "a", "fine"));
        if replica == 0 {
            let late = ToClient::Reply(refused(1, 9, "a", SessionRefusal::Unlisted));
            assert_eq!(client.deliver(replica, late), Err(DropReason::Duplicate));
        }
    }
    assert_eq!(client.only_outcome().1, TicketOutcome::Done(vec![done(5, "fine")]));
}

/// K7
#[test]
fn refusal_to_queue_ends_wait_only_from_quorum() {
    let mut client = TestClient::after_submitting(&["a"]);
    let refusal = ToClient::Refused(Epoch::FIRST, RequestNumber(1), SessionRefusal::Unlisted);
    for replica in 0..2 {
        assert_eq!(client.deliver(replica, refusal.clone()), Ok(()));
        assert_eq!(client.deliver(replica, refusal.clone()), Err(DropReason::Duplicate));
    }
    let other = NO_ROOM;
    assert_eq!(client.deliver(2, ToClient::Refused(Epoch::FIRST, RequestNumber(1), other)), Ok(()));
    assert_eq!(client.outcomes(), []);
    assert_eq!(client.deliver(2, refusal), Ok(()));
    let unknown = TicketOutcome::Unknown { declined: Some(SessionRefusal::Unlisted) };
    assert_eq!(client.only_outcome().1, unknown);
}

#[test]
fn reply_cancels_earlier_refusal_to_queue() {
    let mut client = TestClient::after_submitting(&["a"]);
    let refusal = ToClient::Refused(Epoch::FIRST, RequestNumber(1), SessionRefusal::Unlisted);
    let _ = client.deliver(0, refusal.clone());
    client.deliver_replies([0], &executed(1, 9, "a", "fine"));
    let _ = client.deliver(1, refusal.clone());
    let _ = client.deliver(2, refusal);
    assert_eq!(client.outcomes(), []);
}

#[test]
fn rejects_refusal_of_unsent_number() {
    let mut client = TestClient::new();
    let refusal =
        |number| ToClient::Refused(Epoch::FIRST, RequestNumber(number), SessionRefusal::Unlisted);
    assert_eq!(client.deliver(0, refusal(1)), Err(DropReason::Unrequested));
    client.submit(&["a", "b"]);
    assert_eq!(client.deliver(0, refusal(0)), Err(DropReason::Unrequested));
    assert_eq!(client.deliver(0, refusal(3)), Err(DropReason::Unrequested));
    assert_eq!(client.deliver(0, refusal(2)), Ok(()));
}

#[test]
fn requests_go_to_new_primary_after_view_change() {
    let mut client = TestClient::after_submitting(&["a"]);
    for replica in 0..3 {
        let reply = Reply { view: View(6), ..executed(1, 9, "a", "fine") };
        client.deliver_replies([replica], &reply);
    }
    client.requests();
    client.submit(&["b"]);
    assert_eq!(client.requests()[0].0, Recipient::One(ReplicaId(2)));
}

/// K1
#[test]
fn faulty_replica_cannot_change_the_guessed_primary() {
    let mut client = TestClient::after_submitting(&["a"]);
    for view in [1, 6, u64::MAX] {
        let reply = Reply { view: View(view), ..executed(1, view, "a", "fine") };
        client.deliver_replies([3], &reply);
    }
    assert_eq!(client.primary(), ReplicaId(0));
}
