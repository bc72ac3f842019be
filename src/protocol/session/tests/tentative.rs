//! Tests of tentative replies (TE-3).

use super::*;

fn tentative(view: u64, result: &str) -> ToClient {
    ToClient::Tentative(Reply { view: View(view), ..executed(1, 5, "put", result) }, Epoch::FIRST)
}

fn deliver_all(client: &mut TestClient, replicas: &[u16], message: &ToClient) {
    for replica in replicas {
        let _ = client.deliver(*replica, message.clone());
    }
}

#[test]
fn quorum_of_tentative_replies_is_a_result() {
    let mut client = TestClient::new();
    let ticket = client.submit(&["put"]);
    deliver_all(&mut client, &[0, 1, 1], &tentative(0, "ok"));
    assert_eq!(client.outcomes(), []);
    deliver_all(&mut client, &[3], &tentative(0, "ok"));
    assert_eq!(client.only_outcome(), (ticket, TicketOutcome::Done(vec![done(5, "ok")])));
}

#[test]
fn tentative_replies_of_different_views_do_not_count_together() {
    let mut client = TestClient::after_submitting(&["put"]);
    deliver_all(&mut client, &[0, 1], &tentative(0, "ok"));
    deliver_all(&mut client, &[2, 3], &tentative(1, "ok"));
    assert_eq!(client.outcomes(), []);
    deliver_all(&mut client, &[0], &tentative(1, "ok"));
    assert_eq!(client.outcomes().len(), 1);
}

#[test]
fn tentative_replies_of_another_epoch_do_not_count() {
    let mut client = TestClient::after_submitting(&["put"]);
    let later = ToClient::Tentative(executed(1, 5, "put", "ok"), Epoch(1));
    deliver_all(&mut client, &[0, 1, 2, 3], &later);
    assert_eq!(client.outcomes(), []);
}

/// Only two replicas are distant enough to send tentative replies.
#[test]
fn final_replies_count_apart_from_tentative_ones() {
    let mut client = TestClient::after_submitting(&["put"]);
    deliver_all(&mut client, &[0, 1], &tentative(0, "ok"));
    client.deliver_replies([0], &executed(1, 5, "put", "ok"));
    assert_eq!(client.outcomes(), []);
    client.deliver_replies([1], &executed(1, 5, "put", "ok"));
    assert_eq!(client.outcomes().len(), 1);
}

/// Replica 0 has committed a batch that a view change then replaced.
#[test]
fn only_final_replies_can_be_wrong_answers() {
    let mut client = TestClient::after_submitting(&["put"]);
    deliver_all(&mut client, &[0], &tentative(0, "replaced"));
    client.deliver_replies([1], &executed(1, 5, "put", "an early lie"));
    deliver_all(&mut client, &[1, 2, 3], &tentative(1, "ok"));
    client.deliver_replies([2], &executed(1, 5, "put", "a late lie"));
    let liars = client.session.take_wrong_answers().into_keys();
    let liars = Vec::from_iter(liars.map(|liar| client.situation.role(liar)));
    assert_eq!(liars, [ReplicaId(1), ReplicaId(2)]);
}

#[test]
fn request_for_receipts_waits_for_final_replies() {
    let mut client = TestClient::new();
    client
        .session
        .submit_with_receipts(
            client.now,
            vec!["put".into()],
            client.session.deadline_from(client.now),
        )
        .expect("within the limits");
    assert_eq!(client.deliver(0, tentative(0, "ok")), Err(DropReason::Unrequested));
}

/// A follower of the ledger learns the present from this query, and then fetches all batches up to it.
#[test]
fn query_for_the_clients_waits_for_final_replies() {
    let mut client = TestClient::new();
    let query = quorate_state::clients::query(ClientId(0));
    let operation = SESSION.digest_of(&client_key().public(), &query);
    client.session.submit(client.now, vec![query]).expect("within the limits");
    let reply = Reply { operation, ..executed(1, 5, "", "ok") };
    assert_eq!(
        client.deliver(0, ToClient::Tentative(reply, Epoch::FIRST)),
        Err(DropReason::Unrequested)
    );
}
