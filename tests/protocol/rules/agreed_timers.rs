//! Tests of agreed timers and leases (TM).

use quorate_core::types::{ClientId, ReplicaId, Seq, Span};
use quorate_kv::{Action, KvOperation, KvOutcome, KvResult, LeaseId, LeaseOperation, Put};
use quorate_message::{Batch, BatchItem, Parameters, PeerMessage};
use quorate_replica::{Notice, ReplicaSettings, ViewChangeReason};
use world::solo::{Solo, get};
use world::{Flight, R0, World, put};

const LEASE: LeaseId = LeaseId(7);

fn lease(operation: LeaseOperation) -> Vec<u8> {
    KvOperation::Lease(operation).to_bytes()
}

fn grant(seconds: u64) -> Vec<u8> {
    lease(LeaseOperation::Grant(LEASE, Span::seconds(seconds)))
}

/// Writes the key `a`, which belongs to the lease.
fn attach() -> Vec<u8> {
    let key = "a".into();
    let value = Some("1".into());
    let put = Put { key, value, lease: Some(LEASE), returns_previous: false };
    KvOperation::Do(Action::Put(put)).to_bytes()
}

fn submit(world: &mut World, number: u64, operations: &[&[u8]]) {
    let request = world.request(0, number, number - 1, operations);
    world.submit_to_all(&request);
}

/// A cluster whose client 0 has asked for a lease of this length, and for the key.
fn with_leased_key(seconds: u64) -> World {
    let mut world = World::new(4);
    submit(&mut world, 1, &[&grant(seconds), &attach()]);
    world
}

/// The number of replicas that have the key.
fn holders(world: &World) -> usize {
    let has_key = |id: &u16| {
        let answer = world.replica(*id).state().query(ClientId(0), &get("a"));
        !KvResult::from_bytes(&answer.result).expect("a result").items().is_empty()
    };
    (0..4).filter(has_key).count()
}

#[test]
fn lease_ends_after_its_time_and_its_keys_are_deleted() {
    let mut world = with_leased_key(5);
    world.pass(Span::milliseconds(4_900));
    assert_eq!(holders(&world), 4);
    submit(&mut world, 3, &[&lease(LeaseOperation::KeepAlive(LEASE))]);
    world.pass(Span::milliseconds(4_900));
    assert_eq!(holders(&world), 4, "it was renewed");
    world.pass(Span::seconds(1));
    assert_eq!(holders(&world), 0);
    let executed = world.replica(0).executed();
    world.pass(Span::seconds(60));
    assert_eq!(world.replica(0).executed(), executed, "an idle cluster orders nothing");
}

/// For a minute, no replica hears from the others.
#[test]
fn outage_of_cluster_ends_no_lease() {
    let mut world = with_leased_key(5);
    world.pass(Span::seconds(1));
    for id in 0..4 {
        world.isolate(ReplicaId(id));
    }
    world.pass(Span::seconds(60));
    world.heal();
    world.pass(Span::seconds(1));
    assert_eq!(holders(&world), 4);
    world.pass(Span::seconds(20));
    assert_eq!(holders(&world), 0);
}

/// Fills the window, and lets no checkpoint become stable for this long.
fn keep_window_full(world: &mut World, number: &mut u64, time: Span) {
    world.hold(|flight| matches!(flight.message, PeerMessage::Checkpoint(_)));
    while world.replica(0).executed() < world.replica(0).stable().plus(world::parameters().window) {
        *number += 1;
        world.submit_to_all(&world.write(1, *number));
        world.pass(Span::milliseconds(1));
    }
    world.pass(time);
    world.release();
    world.deliver_all();
}

/// TM-4: a faulty primary can delay each checkpoint a little, and its client uses up the new room.
#[test]
fn window_that_is_filled_again_and_again_keeps_no_lease_alive() {
    let mut world = with_leased_key(5);
    let mut number = 0;
    for _ in 0..3 {
        keep_window_full(&mut world, &mut number, Span::seconds(3));
    }
    assert_eq!(holders(&world), 0);
}

/// TM-4: two replicas have slow or full disks, so nobody can renew a lease.
#[test]
fn window_that_stays_full_ends_no_lease() {
    let mut world = with_leased_key(6);
    keep_window_full(&mut world, &mut 0, Span::seconds(20));
    world.pass(Span::seconds(1));
    assert_eq!(holders(&world), 4);
}

/// TM-4: the primary holds back a large proposal, as if its link were slow.
#[test]
fn slow_primary_keeps_no_lease_alive() {
    let mut world = World::with(4, Parameters::default(), ReplicaSettings::default());
    submit(&mut world, 1, &[&grant(3), &attach()]);
    world.deliver_all();
    world.hold(|flight: &Flight| {
        flight.from == R0 && matches!(flight.message, PeerMessage::Propose(..))
    });
    submit(&mut world, 3, &[&put("large", &"x".repeat(100_000))]);
    world.pass(Span::milliseconds(3_900));
    assert_eq!(holders(&world), 4);
    world.pass(Span::milliseconds(400));
    assert_eq!((holders(&world), world.replica(1).view().0), (0, 1));
}

/// All replicas restart, and measure the whole time again.
#[test]
fn lease_survives_restart_of_cluster_and_ends_later() {
    let mut world = with_leased_key(5);
    world.pass(Span::seconds(4));
    for id in 0..4 {
        world.restart(ReplicaId(id));
    }
    world.pass(Span::seconds(4));
    assert_eq!(holders(&world), 4);
    world.pass(Span::seconds(10));
    assert_eq!(holders(&world), 0);
}

/// A faulty primary can make each backup fall behind more often than the time to live.
#[test]
fn lease_expires_although_the_backups_fetch_the_state_in_turn() {
    let mut world = World::new(4);
    world.behaviours.push((
        ReplicaId(0),
        Box::new(|flight| !matches!(flight.message, PeerMessage::TimerReport(_))),
    ));
    submit(&mut world, 1, &[&grant(5), &attach()]);
    let mut number = 2;
    for backup in (1..=3).map(ReplicaId).cycle().take(9) {
        let transfers = |world: &World| {
            world
                .notices_of(backup)
                .filter(|notice| matches!(notice, Notice::TransferDone(_)))
                .count()
        };
        let before = transfers(&world);
        world.isolate(backup);
        world.order(number + 1..=number + 17);
        number += 17;
        world.heal();
        let next_round = world.now.plus(Span::milliseconds(1_200));
        world.wait("a state transfer", |world| transfers(world) > before);
        world.pass(next_round.since(world.now));
    }
    assert_eq!(holders(&world), 0);
}

/// Decides the item at the next number, and returns that number.
fn decide(solo: &mut Solo, item: BatchItem) -> Seq {
    let batch = Batch::new(solo.wall(), vec![item]);
    let seq = solo.executed() + 1;
    solo.decide(0, seq, &batch);
    Seq(seq)
}

/// With four replicas, one may be faulty. So two must report the end.
#[test]
fn one_replica_cannot_end_a_lease_and_renewals_void_its_reports() {
    let mut solo = Solo::new(1);
    let leases = |solo: &Solo| solo.replica().state().timers_since(None).count();
    let mut number = 0;
    let mut order = |solo: &mut Solo, operation: &[u8]| {
        number += 1;
        let request = solo.request(0, number, number - 1, &[operation]);
        decide(solo, BatchItem::Request(request))
    };
    let report = |solo: &mut Solo, replica: u16, started: Seq| {
        let report = BatchItem::TimerReport(solo.timer_report(replica, &[(LEASE.0, started)]));
        decide(solo, report);
    };
    let first = order(&mut solo, &grant(5));
    for _ in 0..3 {
        report(&mut solo, 2, first);
    }
    assert_eq!(leases(&solo), 1, "one replica has reported several times");
    let second = order(&mut solo, &lease(LeaseOperation::KeepAlive(LEASE)));
    report(&mut solo, 3, first);
    report(&mut solo, 3, second);
    assert_eq!(leases(&solo), 1, "the first report is void");
    report(&mut solo, 0, second);
    assert_eq!(leases(&solo), 0);
    let late = solo.timer_report(2, &[(LEASE.0, second)]);
    assert!(solo.peer(2, PeerMessage::TimerReport(late)).reject().is_some());
}

/// A service may revoke what it granted. Its keys end with it.
#[test]
fn revoked_lease_deletes_its_keys_in_one_revision() {
    let mut world = World::new(4);
    submit(&mut world, 1, &[&grant(5), &attach(), &lease(LeaseOperation::Revoke(LEASE))]);
    world.pass(Span::seconds(1));
    assert_eq!(holders(&world), 0);
    let again = lease(LeaseOperation::Info(LEASE));
    submit(&mut world, 4, &[&again]);
    world.pass(Span::seconds(1));
    let kept = world
        .replica(1)
        .state()
        .replies(ClientId(0), world::SESSION)
        .get(quorate_core::types::RequestNumber(4));
    let result = KvResult::from_bytes(&kept.expect("executed").result).expect("a result");
    assert!(
        !matches!(result, KvResult::Done { outcome: KvOutcome::Lease { .. }, .. }),
        "{result:?}"
    );
}

/// VC-2, EP-16: a faulty primary withholds the key of replica 2 for the next epoch.
#[test]
fn reports_of_timers_do_not_excuse_a_withheld_key() {
    let mut solo = Solo::new(1);
    let key = solo.next_key(2, 0);
    assert_eq!(solo.peer(2, PeerMessage::NextKey(key)).reject(), None);
    let step = Span(solo.replica().view_change_timeout().0 * 3 / 4);
    let reasons = (1..=7).map(|number| {
        let operation = lease(LeaseOperation::Grant(LeaseId(number), Span::seconds(2)));
        let request = solo.request(0, number, number - 1, &[&operation]);
        let started = decide(&mut solo, BatchItem::Request(request));
        let report = solo.timer_report(2, &[(number, started)]);
        decide(&mut solo, BatchItem::TimerReport(report));
        solo.pass(step).complaints()
    });
    let first = reasons.flatten().next();
    assert_eq!(first, Some((1, ViewChangeReason::Deadline)));
}

/// TM-2: the replica measured the first start, and skips the renewal by a state transfer.
#[test]
fn renewal_within_a_state_transfer_restarts_the_measurement() {
    let mut world = with_leased_key(5);
    world.pass(Span::seconds(3));
    world.isolate(ReplicaId(3));
    submit(&mut world, 3, &[&lease(LeaseOperation::KeepAlive(LEASE))]);
    world.order(4..=21);
    world.heal();
    world.pass(Span::milliseconds(4_900));
    assert!(world.notices_of(ReplicaId(3)).any(|notice| matches!(notice, Notice::TransferDone(_))));
    assert!(!world.history.iter().any(|sent| matches!(sent.message, PeerMessage::TimerReport(_))));
}

/// TM-2, VC-2: the second lease ends while the primary holds back the report of the first.
#[test]
fn deadline_of_a_report_counts_from_the_end_of_its_timer() {
    let mut solo = Solo::new(1);
    let later = lease(LeaseOperation::Grant(LeaseId(8), Span::seconds(3)));
    solo.decide_requests(1, &[&solo.request(0, 1, 0, &[&grant(2), &later])]);
    let tenths = (1..200).find(|tenths| {
        solo.others_send_status(0, 0);
        if *tenths == 59 {
            let report = BatchItem::TimerReport(solo.timer_report(1, &[(LEASE.0, Seq(1))]));
            solo.decide(0, 2, &Batch::new(solo.wall(), vec![report]));
        }
        !solo.pass(Span::milliseconds(100)).complaints().is_empty()
    });
    assert_eq!(tenths, Some(71));
}
