//! A faulty party fills its queues at the primary, so that an item may starve at a correct backup
//! (NC-2, VC-2).

use quorate_core::types::{ProcessId, Seq, SessionId, Span, View};
use quorate_kv::{KvOperation, LeaseId, LeaseOperation};
use quorate_message::{Parameters, PeerMessage, Request};
use quorate_replica::ReplicaSettings;
use world::{R0, R1, R2, R3, World, put};

/// Longer than four timeouts.
const ATTACK: Span = Span::seconds(6);

/// After this, the complaint of one correct backup ends the view.
fn complain_as_replica_3(world: &mut World) {
    world.inject_each(R3, &[R0, R1, R2], &PeerMessage::Complaint(View(1)));
}

/// Just before each offer, the client fills its data lane with requests whose only open number its
/// control lane uses up.
#[test]
fn requests_that_are_never_ordered_do_not_keep_out_an_offered_one() {
    let parameters =
        Parameters { client_window: 16, bundle_operations: 16, ..Parameters::default() };
    let mut world = World::with(4, parameters, ReplicaSettings::default());
    world.order(1..=20);
    world.pass(Span::seconds(1));
    let data = put("a", &"x".repeat(40));
    let control = vec![0];
    let session = SessionId::first(ProcessId(77));
    let victim = world.sign(Request { session, ..world.request(0, 1, 0, &[&data]).body });
    world.hold(|flight| matches!(flight.message, PeerMessage::Offer(_)));
    world.submit(&victim, R1);
    complain_as_replica_3(&mut world);
    let start = world.now;
    let mut open = 20;
    while world.now.since(start) < ATTACK {
        world.pass(Span::milliseconds(5));
        let offers: Vec<_> = world.held.drain(..).collect();
        if !offers.is_empty() {
            open += 1;
            world.submit(&world.request(0, open, open - 1, &[&control]), R0);
            for (back, lag) in (0..64).map(|case| (case / 8, case % 8)) {
                let first = open - back;
                let operations = vec![&data[..]; back as usize + 1];
                world.submit(&world.request(0, first, first - 1 - lag, &operations), R0);
            }
        }
        for flight in offers {
            world.arrive(flight);
        }
        assert_eq!(world.replica(0).view(), View(0));
    }
}

/// Each message takes 10 ms. Replica 3 sends the primary timer reports that a renewal is about to
/// invalidate.
#[test]
fn invalid_timer_reports_do_not_keep_out_an_offered_one() {
    let mut world = World::with(4, Parameters::default(), ReplicaSettings::default());
    let lease = |operation| KvOperation::Lease(operation).to_bytes();
    let grant = |id| lease(LeaseOperation::Grant(LeaseId(id), Span::seconds(600)));
    world.submit(&world.request(0, 1, 0, &[&grant(7), &grant(8)]), R0);
    world.pass(Span::seconds(1));
    world.hold(|_| true);
    world.inject(R3, R1, PeerMessage::TimerReport(world.timer_report(3, &[(8, Seq(1))])));
    complain_as_replica_3(&mut world);
    let start = world.now;
    let mut number = 2;
    let mut started = Seq(1);
    let mut is_due = true;
    while world.now.since(start) < ATTACK {
        world.pass(Span::milliseconds(10));
        let flights: Vec<_> = world.held.drain(..).collect();
        if std::mem::take(&mut is_due) {
            number += 1;
            let renewed_at = world.replica(3).executed().next();
            let renewal = lease(LeaseOperation::KeepAlive(LeaseId(7)));
            world.submit(&world.request(0, number, number - 1, &[&renewal]), R0);
            for unknown in 100..104 {
                let report = world.timer_report(3, &[(7, started), (unknown, Seq(1))]);
                world.inject(R3, R0, PeerMessage::TimerReport(report));
            }
            started = renewed_at;
        }
        for flight in flights {
            let is_status = matches!(flight.message, PeerMessage::Status(_));
            is_due |= is_status && (flight.from, flight.to) == (R0, R3);
            world.arrive(flight);
        }
        assert_eq!(world.replica(0).view(), View(0));
    }
}
