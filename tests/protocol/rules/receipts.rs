//! Receipts: rule CL-11.

use crate::epochs::without_disk;
use crate::sessions::session_of;
use quorate_core::crypto::Ed25519;
use quorate_core::types::{ClientId, Digest, Epoch, ReplicaId, RequestNumber, Seq, Span};
use quorate_core::wire::{self, Blob};
use quorate_message::{ClientMessage, DropReason, ReceiptBody, ReplyOutcome, Signed, ToClient};
use quorate_replica::ReplicaSettings;
use quorate_session::{Recipient, Session, TicketOutcome};
use quorate_state::SessionRefusal;
use world::World;
use world::solo::{Behind, Out, SESSION, Solo, put};

#[test]
fn receipt_names_operation_result_and_number() {
    let mut solo = Solo::new(1);
    let request = solo.request(2, 1, 0, &[&put("a", "1"), &put("a", "2")]);
    let batch = solo.batch_of(&[&request]);
    let reply = solo.decide(0, 1, &batch).replies().remove(1);
    let ReplyOutcome::Executed(result) = reply.outcome else { panic!("it was refused") };
    let receipt = receipt_of(&mut solo, 2, 2);
    let expected = ReceiptBody {
        client: ClientId(2),
        names: quorate_message::ClientNames::new(b"client-2", &crate::commands::party("admin-0")),
        number: RequestNumber(2),
        seq: Seq(1),
        time: batch.time(),
        operation: request.body.digest_of(&put("a", "2")),
        result: Digest::of(&result),
        by: ReplicaId(1),
    };
    assert_eq!(receipt.body, expected);
    assert!(solo.verifier.verify(receipt).is_ok());
}

#[test]
fn quorum_of_receipts_forms_certificate() {
    let mut receipts = Vec::new();
    for id in [1, 2, 3] {
        let mut solo = Solo::new(id);
        solo.decide_up_to(1);
        let receipt = receipt_of(&mut solo, 0, 1);
        receipts.push(solo.verifier.verify(receipt).expect("well signed"));
    }
    let solo = Solo::new(0);
    let body = receipts[0].body;
    let certificate = body.certify(solo.committee, &receipts).expect("a quorum").into_inner();
    assert!(solo.verifier.verify(certificate).is_ok());
    assert!(body.certify(solo.committee, &receipts[1..]).is_none());
}

#[test]
fn only_executed_operations_have_receipts() {
    let mut solo = Solo::new(1);
    assert!(is_not_ready(&mut solo, 0, 1));
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    solo.prepare_from(2, 0, 1, batch.digest());
    assert!(is_not_ready(&mut solo, 0, 1), "it is only prepared");
    solo.commits_from(&[2, 3], 0, 1, batch.digest());
    assert_eq!(receipt_of(&mut solo, 0, 1).body.seq, Seq(1));
    assert!(is_not_ready(&mut solo, 0, 2));
    assert!(is_not_ready(&mut solo, 0, 0));
    assert!(is_not_ready(&mut solo, 0, u64::MAX));
}

/// A refusal is not stored (RP-2).
#[test]
fn refused_operation_has_no_receipt() {
    let mut solo = Solo::with(4, 1, world::room_for_one_result(), ReplicaSettings::default());
    let request = solo.request(0, 2, 0, &[&put("a", "b")]);
    solo.decide_requests(1, &[&request]);
    assert!(is_not_ready(&mut solo, 0, 2));
}

#[test]
fn client_gets_no_receipts_of_other_clients() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(1);
    assert!(is_not_ready(&mut solo, 1, 1));
    assert!(is_not_ready(&mut solo, 99, 1), "unknown client");
}

/// CL-5: the result is deleted.
#[test]
fn acknowledged_operation_has_no_receipt() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(2);
    assert!(is_not_ready(&mut solo, 0, 1));
    let expired = ToClient::Refused(Epoch::FIRST, RequestNumber(1), SessionRefusal::Expired);
    assert_eq!(ask(&mut solo, 0, 1).to_clients()[0].1, expired);
    assert_eq!(receipt_of(&mut solo, 0, 2).body.seq, Seq(2));
}

/// CL-1, K3.
#[test]
fn receipt_names_executed_operation_if_client_reuses_number() {
    let mut solo = Solo::new(1);
    let first = solo.request(0, 1, 0, &[&put("a", "one")]);
    let second = solo.request(0, 1, 0, &[&put("a", "other")]);
    solo.decide_requests(1, &[&first]);
    let receipt = receipt_of(&mut solo, 0, 1).body;
    solo.decide_requests(2, &[&second]);
    assert_eq!(receipt_of(&mut solo, 0, 1).body, receipt);
    assert_eq!(receipt.operation, first.body.digest_of(&put("a", "one")));
}

/// ST-4: the replica may not sign anything before the start answers.
#[test]
fn starting_replica_signs_no_receipts() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let before = receipt_of(&mut solo, 0, 8).body;
    let _ = solo.start();
    assert!(is_not_ready(&mut solo, 0, 8));
    solo.answer_start();
    assert_eq!(receipt_of(&mut solo, 0, 8).body, before, "the same after a restart");
}

/// EP-5.
#[test]
fn replica_without_disk_signs_receipts_in_next_epoch() {
    let mut solo = without_disk(3);
    solo.order_lost_disk(1);
    solo.advance_to(32);
    solo.decide_up_to(40);
    assert!(is_not_ready(&mut solo, 0, 40));
    solo.stabilise(40);
    solo.answer_start();
    let receipt = receipt_of(&mut solo, 0, 40);
    assert_eq!(receipt, solo.sign(receipt.body));
}

/// CP-5.
#[test]
fn diverged_replica_signs_no_receipts() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    assert_eq!(receipt_of(&mut solo, 0, 8).body.seq, Seq(8));
    solo.stable_from(2, 8, Digest::of(b"another state"));
    assert!(solo.replica().is_diverged());
    assert!(is_not_ready(&mut solo, 0, 8));
}

/// CP-3: the results are part of the fetched state.
#[test]
fn replica_signs_receipts_after_state_transfer() {
    let mut behind = Behind::new(1);
    assert!(is_not_ready(&mut behind.solo, 0, 40));
    behind.finish();
    let own = receipt_of(&mut behind.solo, 0, 40).body;
    assert!(own.has_equal_content(&receipt_of(&mut behind.donor, 0, 40).body));
}

/// One replica is down at a time: first 3, then 2. The saved receipts are verified with the
/// genesis alone.
#[test]
fn receipts_prove_execution_to_others() {
    let mut world = World::new(4);
    world.crash(ReplicaId(3));
    let mut session = session_of(&world, SESSION.process);
    let mut saved = Vec::new();
    for round in 0..40 {
        if round == 20 {
            world.start(ReplicaId(3));
            world.crash(ReplicaId(2));
        }
        let key = format!("key {round}");
        let operations: Vec<Blob> = vec![put(&key, "1").into(), put(&key, "2").into()];
        session
            .submit_with_receipts(world.now, operations, session.deadline_from(world.now))
            .expect("within the limits");
        let outcome = (0..1_000).find_map(|_| {
            exchange_messages(&mut world, &mut session);
            session.take_outcomes().pop()
        });
        match outcome {
            Some((_, TicketOutcome::Receipted { receipts: Ok(receipts), .. })) => {
                saved.push(receipts)
            }
            other => panic!("round {round}: {other:?}"),
        }
    }
    let mut last = Seq::GENESIS;
    for (round, receipts) in saved.iter().enumerate() {
        for (receipt, value) in receipts.iter().zip(["1", "2"]) {
            let read = quorate_receipt::Receipt::from_bytes(&receipt.to_bytes())
                .expect("a valid encoding");
            let proven =
                quorate_receipt::authenticate(&world.verifier, &read).expect("a valid receipt");
            assert_eq!(&*proven.operation, put(&format!("key {round}"), value));
            assert!(proven.seq >= last);
            last = proven.seq;
        }
    }
    assert!(last.0 >= 40, "replica 3 has fetched a state");
}

/// A client asks for the receipt of one of its numbers.
fn ask(solo: &mut Solo, client: u32, number: u64) -> Out {
    solo.client(client, ClientMessage::Receipt(SESSION, RequestNumber(number)))
}

fn receipt_of(solo: &mut Solo, client: u32, number: u64) -> Signed<ReceiptBody> {
    let out = ask(solo, client, number);
    assert_eq!(out.reject(), None);
    match &out.to_clients()[..] {
        [(to, ToClient::Receipt(_, receipt))] => {
            assert_eq!(*to, ClientId(client));
            Signed::clone(receipt)
        }
        other => panic!("{other:?}"),
    }
}

fn is_not_ready(solo: &mut Solo, client: u32, number: u64) -> bool {
    let out = ask(solo, client, number);
    let answer = (ClientId(client), ToClient::NotReady(RequestNumber(number)));
    out.reject() == Some(DropReason::NotReady) && out.to_clients().last() == Some(&answer)
}

/// One round trip of a client: the replicas get its messages, and it gets their answers.
fn exchange_messages(world: &mut World, session: &mut Session<Ed25519>) {
    let client = ClientId(0);
    for (to, message) in session.take_outgoing() {
        let bytes = wire::encode(&message);
        for id in world.ids().filter(|id| to == Recipient::All || to == Recipient::One(*id)) {
            let checked = world.verifier.client_bytes(&bytes).expect("a session's message");
            world.client_input(client, id, checked);
        }
    }
    world.pass(Span::milliseconds(50));
    for (from, to, message) in std::mem::take(&mut world.to_clients) {
        assert_eq!(to, client);
        let message: ToClient =
            wire::decode(&wire::encode(&message), wire::MAX_BYTES).expect("a valid encoding");
        let _ = session.on_message(world.now, from, message);
    }
    session.on_tick(world.now);
}
