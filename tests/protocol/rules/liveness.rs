//! Progress in spite of faults. Random faults are left to the simulator.

use crate::agreed_time::set_clocks;
use quorate_core::types::{ClientId, Digest, ReplicaId, RequestNumber, Span, View};
use quorate_message::{
    Batch, BatchItem, ClientMessage, Parameters, PeerMessage, PreparedCertificate, Request, Signed,
    StartAnswer, StatusMessage, ToClient,
};
use quorate_replica::{Input, Notice, ReplicaSettings};
use world::solo::empty_start_answer;
use world::{Flight, R0, R1, R2, R3, World, client_key, parameters, put};

/// `docs/contributing/add-a-test.md` shows this test as an example.
#[test]
fn stopped_primary_is_replaced() {
    let mut world = World::new(4);
    world.crash(R0);
    world.submit_to_all(&world.write(0, 1));
    world.pass(Span::seconds(3));
    assert_eq!(world.views(), [View(1); 3]);
    assert_eq!(world.replies(0, 1).len(), 3);
}

/// Two clients have more open requests than the primary can order within one view-change timeout.
#[test]
fn fair_primary_with_long_backlog_keeps_view() {
    let parameters = Parameters { batch_items: 1, ..parameters() };
    let mut world = World::with(4, parameters, ReplicaSettings::default());
    for number in 1..=20 {
        world.submit_to_all(&world.write(0, number));
        world.submit_to_all(&world.write(1, number));
    }
    world.hold(|_| true);
    let start = world.now;
    while world.executed().iter().any(|executed| *executed < 40) {
        pass_with_latency(&mut world, Span::milliseconds(100));
    }
    assert!(world.now > start.plus(Span::milliseconds(1_500)), "the backlog outlasts the timeout");
    assert_eq!(world.views(), [View(0); 4]);
}

/// Messages of replica 3 take longer than its timeout for an answer.
#[test]
fn late_part_of_state_is_accepted() {
    let mut world = World::new(4);
    world.lose(|flight| flight.to == R3);
    world.order(1..=20);
    world.heal();
    world.hold(|flight| flight.from == R3 || flight.to == R3);
    for _ in 0..60 {
        pass_with_latency(&mut world, Span::milliseconds(350));
    }
    assert!(world.have_all_executed(20));
}

/// An idle cluster keeps its view and sends only statuses and markers.
#[test]
fn idle_cluster_sends_few_messages() {
    let mut world = World::new(4);
    world.order(1..=10);
    world.pass(Span::seconds(3));
    let before = world.history.len();
    world.pass(Span::seconds(10));
    let links = 4 * 3;
    assert!(world.history.len() - before <= 24 * links, "more than about two per second and link");
    assert_eq!(world.views(), [View(0); 4]);
}

#[test]
fn state_transfer_replaces_decided_batch_that_all_deleted() {
    let mut world = World::new(4);
    world.lose(|flight| {
        use PeerMessage::{Batch, Decided, Propose};
        flight.to == R3 && matches!(flight.message, Propose(..) | Batch(_) | Decided(..))
    });
    world.order(1..=20);
    world.heal();
    world.pass(Span::seconds(5));
    assert!(world.have_all_executed(20));
}

#[test]
fn replica_that_may_not_vote_sets_no_past_deadline() {
    let mut world = World::new(4);
    world.lose(|flight| flight.to == R1 && matches!(flight.message, PeerMessage::ViewChange(_)));
    world.crash(R0);
    world.submit_to_all(&world.write(0, 1));
    world.pass(Span::milliseconds(1_500));
    world.crash(R3);
    world.lose(|flight| flight.to == R3 && matches!(flight.message, PeerMessage::StartAnswer(_)));
    world.start(R3);
    world.pass(Span::seconds(20));
}

#[test]
fn primary_that_proposes_only_empty_batches_is_replaced() {
    let mut world = World::new(4);
    world.crash(R0);
    world.submit_to_all(&world.write(0, 1));
    for seq in 1..=30 {
        propose(&mut world, seq, vec![]);
        world.pass(Span::milliseconds(150));
    }
    assert!(world.replies(0, 1).len() >= 3, "{:?} {:?}", world.views(), world.executed());
}

#[test]
fn primary_that_proposes_only_executed_requests_is_replaced() {
    let mut world = World::new(4);
    let old = world.write(0, 1);
    world.submit(&old, R0);
    world.deliver_all();
    world.crash(R0);
    world.submit_to_all(&world.write(0, 2));
    for seq in 2..=30 {
        propose(&mut world, seq, vec![BatchItem::Request(old.clone())]);
        world.pass(Span::milliseconds(150));
    }
    assert!(world.replies(0, 2).len() >= 3, "{:?} {:?}", world.views(), world.executed());
}

#[test]
fn state_transfer_switches_to_later_state_with_silent_source() {
    let mut world = World::new(4);
    world.lose(|flight| flight.to == R3);
    world.order(1..=20);
    world.heal();
    world.lose(|flight| flight.to == R3 && matches!(flight.message, PeerMessage::Part(..)));
    world.pass(Span::seconds(2));
    assert!(world.replica(3).is_in_transfer());
    world.lose(|flight| {
        use PeerMessage::{Checkpoint, Stable};
        flight.to == R3 && matches!(flight.message, Stable(_) | Checkpoint(_))
    });
    world.order(21..=50);
    world.crash(R2);
    world.pass(Span::seconds(2));
    world.heal();
    world.pass(Span::seconds(5));
    assert!(world.have_all_executed(50));
}

/// The others begin the next epoch while replica 5 receives only announcements of keys.
#[test]
fn replica_that_missed_epoch_asks_for_no_view_change() {
    let patient =
        ReplicaSettings { view_change_timeout: Span::seconds(20), ..ReplicaSettings::default() };
    let mut world = World::with(7, parameters(), patient);
    world.order(1..=3);
    world.lose(|flight| {
        flight.to == ReplicaId(5) && !matches!(flight.message, PeerMessage::NextKey(_))
    });
    world.lose_disk(ReplicaId(6));
    world.pass(Span::seconds(5));
    world.heal();
    world.pass(Span::seconds(60));
    assert!(world.is_voting(ReplicaId(6)));
    assert_eq!(view_changes_of(&world, ReplicaId(5)), 0);
}

#[test]
fn slow_disk_at_end_of_epoch_causes_no_view_change() {
    let mut world = World::new(7);
    world.order(1..=3);
    world.node_mut(ReplicaId(5)).holds_saves = true;
    world.lose_disk(ReplicaId(6));
    world.pass(Span::seconds(20));
    assert!(world.is_voting(ReplicaId(6)));
    assert_eq!(view_changes_of(&world, ReplicaId(5)), 0);
}

#[test]
fn agreed_time_ahead_of_all_clocks_does_not_stop_cluster() {
    let mut world = World::new(4);
    set_clocks(&mut world, [3_600_000_000; 4]);
    world.order(1..=1);
    set_clocks(&mut world, [0; 4]);
    world.order(2..=2);
    assert_eq!(world.executed(), [2; 4]);
}

#[test]
fn answers_to_many_statuses_are_limited() {
    let mut world = World::new(4);
    world.order(1..=7);
    world.pass(Span::seconds(2));
    for _ in 0..100 {
        world.inject(R3, R0, status_at_genesis());
    }
    assert!(world.network.len() <= 3 * 7, "{} answers", world.network.len());
}

#[test]
fn undecided_batch_in_log_is_decided_after_restart() {
    let mut world = World::new(4);
    world.lose(|flight| {
        let is_prepare = matches!(flight.message, PeerMessage::Prepare(_));
        matches!(flight.message, PeerMessage::Commit(_)) || (is_prepare && flight.to != R1)
    });
    world.order(1..=1);
    for id in world.ids() {
        world.crash(id);
    }
    world.heal();
    for id in 1..4 {
        world.start(ReplicaId(id));
    }
    world.pass(Span::seconds(6));
    assert_eq!(world.executed(), [0, 1, 1, 1]);
}

/// NC-2: the primary is idle, and would send its next status too late.
#[test]
fn lost_offer_or_request_is_repeated_with_the_next_status() {
    for kind in ["offer", "relay"] {
        let mut world = World::new(4);
        world.pass(Span::milliseconds(3_010));
        world.lose(move |flight| world::show::kind(&flight.message) == kind);
        let request = world.write(0, 1);
        world.submit(&request, R1);
        world.deliver_all();
        world.heal();
        world.pass(ReplicaSettings::default().status_interval.times(2));
        assert_eq!(world.executed(), [1; 4]);
    }
}

/// NC-2: the client does not repeat its requests. They are beyond its window, so no operation is
/// executed.
#[test]
fn many_lost_forwarded_requests_are_ordered_within_the_timeout() {
    let mut world = World::new(4);
    world.lose(|flight| matches!(flight.message, PeerMessage::Relay(_)));
    for number in 513..=1_024 {
        let request = world.request(0, number, 0, &[b""]);
        world.submit(&request, if number % 2 == 0 { R1 } else { R2 });
    }
    world.deliver_all();
    world.heal();
    world.pass(Span::seconds(3));
    assert_eq!(world.views(), [View(0); 4]);
    assert!(world.running().all(|replica| replica.memory_usage().waiting == 0));
}

/// NC-2: replica 3 is faulty, and has the key of a client. The primary receives none of these
/// requests.
#[test]
fn requests_that_a_replica_relays_to_backups_start_no_timer() {
    let mut world = World::new(4);
    world.lose(|flight| matches!(flight.message, PeerMessage::Relay(_)));
    for backup in [R1, R2] {
        world.inject(R3, backup, PeerMessage::Relay(world.write(0, 1)));
    }
    world.pass(Span::seconds(3));
    assert_eq!(world.views(), [View(0); 4]);
}

#[test]
fn undecided_batches_of_old_views_are_deleted() {
    let settings = ReplicaSettings {
        max_view_change_timeout: Some(Span::seconds(4)),
        ..ReplicaSettings::default()
    };
    let mut world = World::with(4, parameters(), settings);
    world.lose(|flight| matches!(flight.message, PeerMessage::Prepare(_)));
    world.submit_to_all(&world.write(0, 1));
    world.pass(Span::seconds(120));
    for replica in world.running() {
        assert!(replica.memory_usage().batches <= 2, "{:?}", replica.memory_usage());
    }
}

#[test]
fn decided_batch_that_arrives_with_late_proposal_is_executed() {
    let mut world = World::new(4);
    world.lose(|flight| {
        use PeerMessage::{Batch, Decided, Propose};
        flight.to == R3 && matches!(flight.message, Propose(..) | Batch(_) | Decided(..))
    });
    let request = world.write(0, 1);
    world.submit(&request, R0);
    let is_late =
        |flight: &&Flight| flight.to == R3 && matches!(flight.message, PeerMessage::Propose(..));
    let late = world.network.iter().find(is_late).expect("the request was proposed").clone();
    world.deliver_all();
    world.arrive(late);
    assert_eq!(world.executed(), [1; 4]);
}

#[test]
fn restarted_replicas_vote_again_on_executed_batches() {
    let mut world = World::new(4);
    world.crash(R2);
    world.lose(|flight| {
        use PeerMessage::{Checkpoint, Commit, Decided, Stable};
        flight.to == R3
            && matches!(flight.message, Commit(_) | Decided(..) | Checkpoint(_) | Stable(_))
    });
    world.order(1..=9);
    assert_eq!(world.executed(), [9, 9, 0, 0]);
    world.lose(|flight| {
        matches!(flight.message, PeerMessage::Prepare(_) | PeerMessage::Propose(..))
    });
    world.submit_to_all(&world.write(0, 10));
    world.input(R0, Input::HandOver);
    world.pass(Span::milliseconds(500));
    assert_eq!(world.views(), [View(1); 3]);
    let three = [0, 1, 3].map(ReplicaId);
    for id in three {
        world.crash(id);
    }
    world.heal();
    for id in three {
        world.start(id);
    }
    world.pass(Span::seconds(3));
    assert!(world.have_all_executed(10));
}

/// Replica 0 is faulty. It alone prepares an empty batch at the end of the window, and the next
/// view leaves it out. Then replica 3 restarts, and replica 0 sends it the certificate.
#[test]
fn restarted_replica_does_not_wait_for_a_batch_that_a_view_left_out() {
    let mut world = World::new(4);
    let faulty = R0;
    let restarted = R3;
    let batch = Batch::new(world.now_at(faulty).wall, Vec::new());
    world.crash(faulty);
    world.lose(|flight| matches!(flight.message, PeerMessage::Prepare(_)));
    let certificate = world.prepared(0, 32, batch.digest(), &[R1, R2]);
    propose(&mut world, 32, Vec::new());
    world.pass(Span::seconds(10));
    assert_eq!(world.views(), [View(1); 3]);
    world.heal();

    world.restart(restarted);
    answer_start_query(&mut world, restarted, certificate);
    world.pass(Span::seconds(1));
    assert!(world.is_voting(R3));
    send_read(&mut world, ClientId(0), restarted);
    let is_answered = |(from, _, message): &(ReplicaId, ClientId, ToClient)| {
        *from == restarted && matches!(message, ToClient::ReadAnswer { .. })
    };
    assert!(world.to_clients.iter().any(is_answered), "the replica waits until 32 is executed");
}

/// VC-2: the primary is faulty. It alone has the prepares of replicas 1 and 2, which lose them in a
/// crash (OP-3). It shows them the certificate when they restart, and falls silent.
#[test]
fn primary_is_replaced_if_queries_wait_for_a_batch_that_no_backup_has() {
    let mut world = World::new(4);
    world.order(1..=1);
    world.crash(R0);
    for restarted in [R1, R2] {
        world.restart(restarted);
        let certificate = world.prepared(0, 2, Digest::default(), &[R1, R2]);
        answer_start_query(&mut world, restarted, certificate);
        world.pass(Span::seconds(1));
        assert!(world.is_voting(restarted));
    }
    send_reads(&mut world, &[R1, R2, R3]);
    world.pass(Span::seconds(3));
    assert_eq!(answered_reads(&world), 3, "the client needs a quorum");
}

/// VC-2: the backups commit the last number of the window. The primary fills the gap just fast
/// enough for VC-1.
#[test]
fn primary_is_replaced_if_queries_wait_while_it_fills_a_gap_slowly() {
    let mut world = World::new(4);
    world.crash(R0);
    propose(&mut world, 32, Vec::new());
    world.deliver_all();
    send_reads(&mut world, &[R1, R2, R3]);
    for seq in 1..=7 {
        let request = world.write(0, seq);
        propose(&mut world, seq, vec![BatchItem::Request(request)]);
        world.pass(Span::milliseconds(700));
    }
    assert_eq!(answered_reads(&world), 3);
}

/// VC-3: the status of an idle replica is otherwise due once a second, as late as the peer's
/// timeout.
#[test]
fn idle_replica_sends_its_status_often_while_a_peer_is_behind() {
    let mut world = World::new(4);
    world.lose(|flight| flight.to == R3);
    world.order(1..=1);
    world.pass(Span::seconds(3));
    world.history.clear();
    for _ in 0..5 {
        world.inject(R3, R1, status_at_genesis());
        world.pass(ReplicaSettings::default().status_interval);
    }
    let is_status = |flight: &&Flight| {
        (flight.from, flight.to) == (R1, R2) && matches!(flight.message, PeerMessage::Status(_))
    };
    assert!(world.history.iter().filter(is_status).count() >= 4);
}

/// VC-2, VC-3
#[test]
fn query_at_restarted_replica_that_is_behind_costs_no_view() {
    let mut world = World::new(4);
    world.crash(R3);
    world.order(1..=1);
    world.lose(|flight| {
        let is_kept =
            matches!(flight.message, PeerMessage::StartAnswer(_) | PeerMessage::Status(_));
        flight.to == R3 && !is_kept
    });
    world.start(R3);
    world.pass(Span::milliseconds(100));
    send_reads(&mut world, &[R3]);
    world.pass(Span::seconds(3));
    assert_eq!(answered_reads(&world), 0);
    world.heal();
    world.pass(Span::seconds(1));
    assert_eq!((world.views(), answered_reads(&world)), (vec![View(0); 4], 1));
}

/// The status of a replica that has executed nothing.
fn status_at_genesis() -> PeerMessage {
    PeerMessage::Status(StatusMessage { active: true, votes: true, ..StatusMessage::default() })
}

fn send_reads(world: &mut World, replicas: &[ReplicaId]) {
    for replica in replicas {
        send_read(world, ClientId(1), *replica);
    }
}

fn send_read(world: &mut World, from: ClientId, to: ReplicaId) {
    let read = ClientMessage::Read(RequestNumber(1), world::get("k").into());
    let query = world.verifier.client(read).expect("a query");
    world.client_input(from, to, query);
}

fn answered_reads(world: &World) -> usize {
    let is_answer =
        |(.., message): &&(_, _, ToClient)| matches!(message, ToClient::ReadAnswer { .. });
    world.to_clients.iter().filter(is_answer).count()
}

/// Replica 0 answers first, with this certificate.
fn answer_start_query(world: &mut World, restarted: ReplicaId, highest: PreparedCertificate) {
    let nonce = world.network.iter().find_map(|flight| match flight.message {
        PeerMessage::StartQuery(nonce) if flight.to == R0 => Some(nonce),
        _ => None,
    });
    let nonce = nonce.expect("the start query goes to all replicas");
    let answer = StartAnswer { highest: Some(highest), ..empty_start_answer(nonce) };
    world.inject(R0, restarted, PeerMessage::StartAnswer(Box::new(answer)));
}

/// VC-2.
#[test]
fn primary_that_proposes_only_void_requests_is_replaced() {
    let mut world = World::new(4);
    world.crash(R0);
    let genuine = world.write(0, 1);
    world.submit_to_all(&genuine);
    let key = client_key(1);
    let body = Request { key: key.public(), ..genuine.body };
    let void = Signed::sign(body, &world.genesis.cluster(), &key);
    for seq in 1..=30 {
        propose(&mut world, seq, vec![BatchItem::Request(void.clone())]);
        world.pass(Span::milliseconds(150));
    }
    assert!(world.replies(0, 1).len() >= 3);
}

// Helpers.

/// Lets time pass. The messages that the network holds arrive afterwards.
fn pass_with_latency(world: &mut World, latency: Span) {
    let late = std::mem::take(&mut world.held);
    world.pass(latency);
    for flight in late {
        world.arrive(flight);
    }
}

/// Sends all backups a proposal of replica 0 for view 0.
fn propose(world: &mut World, seq: u64, items: Vec<BatchItem>) {
    let batch = Batch::new(world.now_at(R0).wall, items);
    let proposal = world.pre_prepare(0, seq, batch.digest());
    world.inject_each(R0, &[R1, R2, R3], &PeerMessage::Propose(proposal, Some(batch)));
}

/// How often a replica complained.
fn view_changes_of(world: &World, id: ReplicaId) -> usize {
    world.notices_of(id).filter(|notice| matches!(notice, Notice::Complains { .. })).count()
}

/// CL-1: a client has the primary order a request without room again and again. The backups hold
/// another request with that number, which acknowledges more: a renewal, or other operations.
#[test]
fn client_with_two_requests_of_one_number_causes_no_view_change() {
    for value in ["same", "other"] {
        let mut world = World::with(4, world::room_for_one_result(), ReplicaSettings::default());
        let refused = world.request(1, 70, 0, &[&put("a", "same")]);
        let waiting = world.request(1, 70, 1, &[&put("a", value)]);
        for round in 0..25 {
            // The refused request is in progress whenever a backup could forward the other one.
            world.submit(&refused, R0);
            world.hold(|flight| matches!(flight.message, PeerMessage::Commit(_)));
            world.deliver_all();
            if round == 0 {
                for backup in [R1, R2, R3] {
                    world.submit(&waiting, backup);
                }
            }
            world.pass(Span::milliseconds(60));
            world.release();
            world.deliver_all();
        }
        assert_eq!(world.views(), [View(0); 4], "{value} operations");
    }
}

/// M-6, NC-6: all clocks are equal, and each message takes longer than `time_tolerance`.
#[test]
fn cluster_serves_with_a_delay_above_the_time_tolerance() {
    let parameters = Parameters { time_tolerance: Span::milliseconds(100), ..parameters() };
    let mut world = World::with(4, parameters, ReplicaSettings::default());
    world.submit_to_all(&world.write(0, 1));
    for _ in 0..6 {
        world.hold(|_| true);
        world.pass(Span::milliseconds(150));
        for flight in std::mem::take(&mut world.held) {
            world.arrive(flight);
        }
    }
    assert_eq!(world.replies(0, 1).len(), 4);
}

/// VC-6, ST-3: replicas 1 and 2 leave many views with the complaints of replica 3 and of the faulty
/// replicas 5 and 6. They are fewer than `W`, so the others follow only if replica 3 still
/// complains.
#[test]
fn complaints_that_ended_a_view_survive_a_restart() {
    let mut world = World::new(7);
    let faulty = [5, 6].map(ReplicaId);
    for id in &faulty {
        world.crash(*id);
    }
    world.lose(|flight| {
        let is_up =
            [(1, 2), (2, 1), (1, 3), (3, 1), (3, 2)].contains(&(flight.from.0, flight.to.0));
        !(is_up && matches!(flight.message, PeerMessage::Complaint(_)))
    });
    for to in [R1, R2, R3] {
        for id in &faulty {
            world.inject(*id, to, PeerMessage::Complaint(View(100)));
        }
    }
    world.pass(Span::seconds(3));
    world.submit_to_all(&world.write(0, 1));
    world.pass(Span::seconds(5));
    assert_eq!(world.views(), [0, 100, 100, 0, 0].map(View));
    world.restart(R3);
    world.heal();
    world.wait("the request is executed", |world| world.replies(0, 1).len() >= 3);
}
