//! Tests of several callers that share requests.

use super::*;
use crate::pacing::{MAX_BUNDLES, USUAL_BUNDLES};
use quorate_message::batch::Lane;

/// Too large for the control lane, and too small to fill a bundle.
const DATA: &str = "an operation with 27 bytes.";

/// With these settings, no retry falls between two bundles.
const PATIENT: ClientSettings = ClientSettings {
    retry_interval: Span::seconds(1),
    max_retry_interval: Span::seconds(1),
    timeout: Span::seconds(60),
    ..SETTINGS
};

fn patient_client() -> TestClient {
    TestClient::with_settings(4, PATIENT)
}

impl TestClient {
    /// Submits the operations of several callers at the same moment.
    fn share<const N: usize>(&mut self, callers: [&[&str]; N]) -> [Ticket; N] {
        let deadline = self.now.plus(PATIENT.timeout);
        let tickets = callers.map(|operations| {
            let operations = operations.iter().map(|operation| Blob::from(*operation)).collect();
            self.session.submit_shared(self.now, operations, deadline).expect("within the limits")
        });
        self.session.send_due(self.now);
        tickets
    }

    /// The number of operations in each request that was sent since the last call.
    fn request_sizes(&mut self) -> Vec<usize> {
        self.requests().iter().map(|(_, request)| request.operations.len()).collect()
    }
}

#[test]
fn each_caller_gets_the_results_of_its_own_operations() {
    let mut client = patient_client();
    let [first, second, third] = client.share([&["a"], &["b", "c"], &["d"]]);
    assert_eq!(client.request_sizes(), [4]);
    for (number, operation) in (1..).zip(["a", "b", "c", "d"]) {
        client.deliver_replies(0..2, &executed(number, 1, operation, operation));
    }
    let results = |all: &[&str]| TicketOutcome::Done(all.iter().map(|one| done(1, one)).collect());
    let expected =
        [(first, results(&["a"])), (second, results(&["b", "c"])), (third, results(&["d"]))];
    assert_eq!(client.outcomes(), expected);
}

#[test]
fn operations_submitted_during_a_bundle_form_the_next_one() {
    let mut client = patient_client();
    client.share([&["a"]]);
    client.share([&["b", "c"]]);
    client.share([&["d"]]);
    assert_eq!(client.request_sizes(), [1]);
    assert_eq!(client.wait_for_deadline(), Span::milliseconds(8));
    assert_eq!(client.request_sizes(), [3]);
}

#[test]
fn full_bundle_is_sent_without_delay_and_keeps_the_limits() {
    let mut client = patient_client();
    client.share([&["a"]]);
    client.share([&["b", "c", "d"], &["e", "f"]]);
    assert_eq!(client.request_sizes(), [1, 3]);

    let mut client = patient_client();
    client.share([&[DATA], &[DATA], &[DATA]]);
    assert_eq!(client.request_sizes(), [2], "three would have too many bytes");
}

/// SC-4
#[test]
fn lanes_share_neither_a_request_nor_their_pacing() {
    let mut client = patient_client();
    client.share([&[DATA]]);
    client.share([&[DATA], &["renewal"]]);
    let sent = Vec::from_iter(
        client.requests().into_iter().map(|(_, request)| request.operations.to_vec()),
    );
    assert_eq!(sent, [[Blob::from(DATA)], [Blob::from("renewal")]]);
}

#[test]
fn full_window_sends_no_part_of_a_bundle_and_lets_nobody_overtake() {
    let mut client = patient_client();
    for _ in 0..WINDOW {
        client.submit(&["a"]);
    }
    client.share([&[DATA], &[DATA]]);
    client.wait(Span(1));
    client.share([&["renewal"]]);
    client.requests();
    client.deliver_replies(0..2, &executed(1, 1, "a", ""));
    assert_eq!(client.request_sizes(), [0; 0]);
    client.deliver_replies(0..2, &executed(2, 1, "a", ""));
    assert_eq!(client.request_sizes(), [2]);
}

/// VC-2
#[test]
fn delayed_bundles_slow_the_next_ones_down_to_a_limit() {
    let mut genesis = genesis(4);
    genesis.parameters.client_window = 1_000;
    let mut client = TestClient::with_genesis(genesis, PATIENT);
    let send_within = |client: &mut TestClient, pause| {
        let ticket = client.session.submit_shared(
            client.now,
            vec!["a".into()],
            client.now.plus(PATIENT.timeout),
        );
        client.wait(pause);
        client.session.numbers_of(ticket.expect("there is room")).is_some()
    };
    for _ in 0..USUAL_BUNDLES {
        assert!(send_within(&mut client, Span::milliseconds(8)));
    }
    assert!(!send_within(&mut client, Span::milliseconds(8)));
    for _ in USUAL_BUNDLES..MAX_BUNDLES {
        assert!(send_within(&mut client, Span::milliseconds(300)));
    }
    assert!(!send_within(&mut client, Span::seconds(1)));
}

/// CL-4
#[test]
fn numbers_are_acknowledged_only_when_all_callers_have_given_up() {
    let mut client = patient_client();
    let [first, second] = client.share([&["a"], &["b"]]);
    assert!(client.session.abandon(client.now, first));
    assert!(!client.session.abandon(client.now, first));
    assert_eq!(client.session.acknowledged(), RequestNumber(0));
    client.wait(PATIENT.timeout);
    assert_eq!(client.outcomes(), [(second, TicketOutcome::Unknown { declined: None })]);
    assert!(client.session.abandon(client.now, second));
    assert_eq!(client.session.acknowledged(), RequestNumber(2));
}

#[test]
fn queued_caller_is_told_at_its_deadline_that_nothing_was_sent() {
    let mut client = patient_client();
    client.share([&["a"]]);
    let deadline = client.now.plus(Span::milliseconds(1));
    let ticket = client.session.submit_shared(client.now, vec!["b".into()], deadline);
    assert_eq!(client.wait_for_deadline(), Span::milliseconds(1));
    assert_eq!(client.outcomes(), [(ticket.expect("there is room"), TicketOutcome::NotSent)]);
    client.wait(Span::milliseconds(8));
    assert_eq!(client.request_sizes(), [1]);
}

#[test]
fn operations_without_a_caller_are_sent_soon_or_never() {
    let mut client = patient_client();
    client.share([&["a"]]);
    let [gone, _waiting] = client.share([&["b"], &["c"]]);
    assert_eq!(client.session.discard_unsent(client.now, |ticket| ticket == gone), []);
    let later = client.now.plus(Span::seconds(1));
    assert_eq!(client.session.discard_unsent(later, |ticket| ticket == gone), [gone]);
    client.wait(Span::milliseconds(8));
    assert_eq!(client.request_sizes(), [1, 1]);
}

/// SC-4. A new kind of lease operation has a version mark, and so would not fit into that lane.
#[test]
fn each_lease_operation_travels_in_the_control_lane() {
    use quorate_kv::LeaseOperation::{Grant, Info, KeepAlive, List, Revoke};
    use quorate_kv::{KvOperation, LeaseId};
    use quorate_message::batch::Lane;

    let lease = LeaseId(u64::MAX);
    for operation in
        [Grant(lease, Span(u64::MAX)), KeepAlive(lease), Revoke(lease), Info(lease), List]
    {
        // A new variant does not compile here before it is in the list above.
        let (Grant(..) | KeepAlive(_) | Revoke(_) | Info(_) | List) = operation;
        let bytes = Blob::from(KvOperation::Lease(operation).to_bytes());
        assert_eq!(Lane::of(&[bytes]), Lane::Control, "{operation:?}");
    }
}

#[test]
fn operations_are_not_signed_after_their_deadline_even_if_the_tick_is_late() {
    let mut client = patient_client();
    let ticket =
        client.session.submit_shared(client.now, vec!["a".into()], client.now.plus(Span(1)));
    client.session.send_due(client.now.plus(Span(1)));
    assert_eq!(client.outcomes(), [(ticket.expect("there is room"), TicketOutcome::NotSent)]);
}

#[test]
fn time_in_the_queue_counts_towards_the_deadline() {
    let mut client = patient_client();
    let deadline = client.now.plus(Span::milliseconds(100));
    let ticket = client.session.submit_shared(client.now, vec!["a".into()], deadline);
    client.wait(Span::milliseconds(90));
    client.wait(Span::milliseconds(10));
    let unknown = TicketOutcome::Unknown { declined: None };
    assert_eq!(client.outcomes(), [(ticket.expect("there is room"), unknown)]);
}

#[test]
fn no_number_of_settling_reads_holds_up_a_lease_renewal() {
    let mut client = patient_client();
    let early = client.now.plus(Span::seconds(1));
    let unknown = client.session.submit_shared(client.now, vec![DATA.into()], early).expect("room");
    client.share([&[DATA]]);
    assert_eq!(client.request_sizes(), [2]);
    client.now = early;
    client.session.on_tick(client.now);
    assert!(client.session.abandon(client.now, unknown));

    let deadline = client.now.plus(PATIENT.timeout);
    for _ in 0..MAX_WAITING_OPERATIONS {
        client.session.submit_settling(client.now, "read".into(), deadline).expect("room");
    }
    assert!(Lane::ALL.into_iter().all(|lane| client.session.has_room(lane)));
    client.requests();
    client.share([&["renew"]]);
    assert_eq!(client.request_sizes(), [1]);
}
