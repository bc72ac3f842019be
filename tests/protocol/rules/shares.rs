//! What a correct primary proposes for one client (LI-6).

use crate::commands::{administer, approved, name, order, set_rights};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, ProcessId, Seq, SessionId, Span};
use quorate_kv::{KvOperation, LeaseId, LeaseOperation};
use quorate_message::{
    Batch, BatchItem, Change, ClientChange, Command, Parameters, PeerMessage, Request, Signed,
};
use quorate_replica::{Notice, ReplicaSettings, ViewChangeReason};
use quorate_state::Rights;
use world::solo::Solo;
use world::{Cluster, R0, R1, World, parameters, put};

const GUEST: u32 = 2;

/// The guest's first request in a session of its own.
fn request(cluster: &Cluster, process: u128, operations: &[&[u8]]) -> Signed<Request> {
    let body = cluster.request(GUEST, 1, 0, operations).body;
    cluster.sign(Request { session: SessionId::first(ProcessId(1_000 + process)), ..body })
}

fn has_complaints(world: &World) -> bool {
    world.notices.iter().any(|(_, notice)| matches!(notice, Notice::Complains { .. }))
}

#[test]
fn share_of_a_client_does_not_depend_on_the_path_of_its_requests() {
    for is_relayed in [false, true] {
        let settings = ReplicaSettings { eager_batches: u64::MAX, ..ReplicaSettings::default() };
        let mut primary = Solo::with(4, 0, parameters(), settings);
        let mut proposed = 0;
        for process in 0..20 {
            let request = request(&primary, process, &[&put("a", "")[..]; 256]);
            let out = if is_relayed {
                primary.peer(3, PeerMessage::Relay(request))
            } else {
                primary.submit(&request)
            };
            let batches = out.proposals();
            proposed += batches
                .iter()
                .flat_map(|(_, batch)| batch.items())
                .map(BatchItem::last)
                .sum::<u64>();
        }
        assert_eq!(proposed, 2 * parameters().client_window);
        let other = primary.write(0, 1);
        assert_eq!(primary.submit(&other).proposals().len(), 1, "other clients do not wait");
    }
}

/// VC-2: each message takes 100 ms, so the last request waits for more than four timeouts.
#[test]
fn backlog_of_a_client_causes_no_view_change() {
    let parameters = Parameters { client_window: 2, bundle_operations: 2, ..parameters() };
    let mut world = World::with(4, parameters, ReplicaSettings::default());
    world.hold(|_| true);
    let requests =
        Vec::from_iter((0..8).map(|number| request(&world, number, &[&put("a", "")[..]; 2])));
    for request in &requests {
        world.submit(request, R0);
    }
    // The guest keeps its queue at the primary full, so the forwarded request finds no room.
    world.submit(&request(&world, 999, &[&put("a", "")]), R1);
    for round in 1..=60 {
        world.pass(Span::milliseconds(100));
        for flight in std::mem::take(&mut world.held) {
            if !matches!(flight.message, PeerMessage::Relay(_)) {
                world.arrive(flight);
            }
        }
        world.submit(&request(&world, 8 + round, &[&put("a", "")[..]; 2]), R0);
    }
    assert!(world.executed()[1] > 10 && !has_complaints(&world));
}

fn world_with_guest(to: Rights) -> World {
    let mut world = World::new(4);
    let name = Name::numbered("client", GUEST);
    let from = Rights::default();
    let change = Change::Client(ClientChange::SetRights { name, from, to });
    let command = approved(&world, 1, world.now_at(R0).wall, change).to_operation();
    world.submit(&world.request(0, 1, 0, &[&command]), R0);
    world.deliver_all();
    world
}

/// The guest sends 5 MiB to all replicas, in sessions that are born at this number.
fn flood(world: &mut World, born: Seq) {
    let operation = put("x", &"x".repeat(256 << 10));
    for process in 0..20 {
        let mut body = request(world, process, &[&operation]).body;
        body.session.born = born;
        world.submit_to_all(&world.sign(body));
    }
}

fn ledger_bytes(world: &World) -> usize {
    world.batches.values().map(Batch::size).sum()
}

/// Refused operations count, and so do requests without any effect (CL-14).
#[test]
fn rate_and_quota_limit_what_a_client_adds_to_the_ledger() {
    let no_keys = Rights { keys: Default::default(), ..Rights::default() };
    let slow = Rights { max_rate: Some(1), ..no_keys.clone() };
    let small = Rights { max_bytes: Some(1), ..no_keys };
    for (rights, born) in [(slow, Seq(1)), (small, Seq(u64::MAX))] {
        let mut world = world_with_guest(rights);
        flood(&mut world, born);
        world.pass(Span::seconds(20));
        // 64 KiB for each second, ten seconds in advance, and one request.
        assert!((28..=35).contains(&(ledger_bytes(&world) >> 16)), "{}", ledger_bytes(&world));
        assert!(!has_complaints(&world));
    }
}

#[test]
fn client_without_rate_and_quota_is_not_held_back() {
    let mut world = World::new(4);
    flood(&mut world, Seq(1));
    world.pass(Span::milliseconds(50));
    assert!(ledger_bytes(&world) > 5 << 20);
}

#[test]
fn client_that_is_held_back_renews_leases_and_revokes_itself() {
    let mut world = world_with_guest(Rights { max_bytes: Some(1), ..Rights::default() });
    flood(&mut world, Seq(1));
    world.pass(Span::milliseconds(50));
    let leases = [LeaseOperation::KeepAlive(LeaseId(7)), LeaseOperation::Revoke(LeaseId(7))];
    let leases = leases.map(|operation| KvOperation::Lease(operation).to_bytes());
    let revocation = Command::RevokeSelf(name("client-2")).to_operation().to_vec();
    for (number, operation) in (2..).zip(leases.iter().chain([&revocation])) {
        assert!(world.replica(0).memory_usage().waiting > 10);
        world.submit(&world.request(GUEST, number, 0, &[operation]), R0);
        world.pass(Span::milliseconds(50));
        assert_eq!(world.replies(GUEST, number).len(), 4);
    }
    assert!(world.replica(0).state().client(ClientId(GUEST)).is_none());
}

/// VC-1
#[test]
fn silent_primary_is_replaced_although_the_only_client_is_held_back() {
    let mut world = world_with_guest(Rights { max_bytes: Some(1), ..Rights::default() });
    flood(&mut world, Seq(1));
    world.pass(Span::milliseconds(50));
    world.isolate(R0);
    world.pass(Span::seconds(6));
    assert_eq!(world.replica(1).view().0, 1);
}

/// VC-2: a faulty primary orders an old renewal again and again, but not the next one.
#[test]
fn replays_do_not_excuse_a_primary_that_ignores_a_limited_client() {
    let mut solo = Solo::new(1);
    let change = set_rights(&solo, GUEST, Rights { max_rate: Some(1), ..Rights::default() });
    administer(&mut solo, change).expect("allowed");
    let renewal = KvOperation::Lease(LeaseOperation::KeepAlive(LeaseId(7))).to_bytes();
    let [old, next] = [1, 2].map(|number| solo.request(GUEST, number, 0, &[&renewal]));
    order(&mut solo, &old);
    solo.submit(&next);
    let complaints = (0..10).flat_map(|_| {
        order(&mut solo, &old);
        solo.pass(Span::milliseconds(450)).complaints()
    });
    assert_eq!(Vec::from_iter(complaints), [(1, ViewChangeReason::Starvation)]);
}

/// A repeated request causes no pause. So the guest sends a small request with the same number just
/// before each large one.
#[test]
fn client_cannot_pass_its_ledger_rate_by_requests_that_look_like_replays() {
    let mut world = world_with_guest(Rights { max_bytes: Some(1), ..Rights::default() });
    let operation = put("x", &"x".repeat(256 << 10));
    for process in 0..20 {
        world.submit(&request(&world, process, &[b""]), R0);
        world.submit(&request(&world, process, &[&operation]), R0);
        world.pass(Span::milliseconds(100));
    }
    assert!(ledger_bytes(&world) < 3 << 19, "{}", ledger_bytes(&world));
}

/// CL-14: the small request creates a later session of the same process, so the large ones expire
/// while they wait.
#[test]
fn requests_that_expire_while_they_are_held_back_are_dropped() {
    let mut world = world_with_guest(Rights { max_rate: Some(1), ..Rights::default() });
    flood(&mut world, Seq(1));
    for process in 0..20 {
        let mut body = request(&world, process, &[b""]).body;
        body.session.born = Seq(2);
        world.submit(&world.sign(body), R0);
    }
    world.pass(Span::seconds(10));
    assert!(ledger_bytes(&world) < 1 << 20, "{}", ledger_bytes(&world));
    assert!(!has_complaints(&world));
}
