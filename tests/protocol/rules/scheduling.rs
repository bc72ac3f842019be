//! Whose requests a correct primary proposes, and what its backups accept as a reason to wait.

use crate::commands::{approved, limit, name, order};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, ProcessId, Seq, SessionId, Span};
use quorate_kv::{Action, Delete, KvOperation, KvResult, LeaseId, LeaseOperation};
use quorate_message::{
    Batch, BatchItem, Change, ClientChange, Command, Parameters, PeerMessage, Reply, ReplyOutcome,
    Request, Signed,
};
use quorate_replica::{Notice, ReplicaSettings, ViewChangeReason};
use quorate_state::Rights;
use quorate_state::tree::KeyRange;
use world::solo::Solo;
use world::{Cluster, R0, World, put};

const GUEST: u32 = 2;

/// The guest's first request in a session of its own.
fn request(cluster: &Cluster, process: u128, operations: &[&[u8]]) -> Signed<Request> {
    let body = cluster.request(GUEST, 1, 0, operations).body;
    cluster.sign(Request { session: SessionId::first(ProcessId(1_000 + process)), ..body })
}

fn has_complaints(world: &World) -> bool {
    world.notices.iter().any(|(_, notice)| matches!(notice, Notice::Complains { .. }))
}

/// The clients below this number belong to one party.
const PARTY_SIZE: u32 = 12;

/// Two clients that belong to other parties.
const BOLT: u32 = PARTY_SIZE;
const CORA: u32 = PARTY_SIZE + 1;

/// One value of this size fills a window.
const LARGE: usize = 700_000;

/// A replica that proposes without a batching delay.
fn among_parties(id: u16) -> Solo {
    let settings = ReplicaSettings {
        eager_batches: u64::MAX,
        batching_delay: Span(0),
        ..ReplicaSettings::default()
    };
    let parameters = Parameters { checkpoint_interval: 256, window: 512, ..Parameters::default() };
    let mut solo = Solo::stopped(id, Cluster::with_party(PARTY_SIZE, 2, parameters), settings);
    solo.restart();
    solo
}

/// The primary, after it has seen that its links are fast (NC-3).
fn primary() -> Solo {
    let mut primary = among_parties(0);
    for process in 0..5 {
        let request = puts(&primary, (CORA, process), 1, 1, 2_000_000);
        let proposed = primary.submit(&request).proposals();
        execute(&mut primary, proposed);
    }
    let mut proposed = Vec::new();
    for process in 5..7 {
        let request = puts(&primary, (CORA, process), 1, 1, 2_000_000);
        proposed.extend(primary.submit(&request).proposals());
    }
    execute(&mut primary, proposed);
    primary.pass(Span::seconds(1));
    primary
}

/// A request with puts of this size, from a process of a client.
fn puts(
    cluster: &Cluster,
    (client, process): (u32, u128),
    first: u64,
    count: usize,
    bytes: usize,
) -> Signed<Request> {
    let operation = put("a key for tests", &"x".repeat(bytes));
    let body = cluster.request(client, first, 0, &vec![&operation[..]; count]).body;
    cluster.sign(Request { session: SessionId::first(ProcessId(process)), ..body })
}

fn renewal(cluster: &Cluster, client: u32, number: u64) -> Signed<Request> {
    let operation = KvOperation::Lease(LeaseOperation::KeepAlive(LeaseId(7))).to_bytes();
    cluster.request(client, number, 0, &[&operation])
}

type Proposals = Vec<(Seq, Batch)>;

fn submit_all(primary: &mut Solo, requests: &[Signed<Request>]) -> Proposals {
    requests.iter().flat_map(|request| primary.submit(request).proposals()).collect()
}

/// Decides these proposals. Returns those that the primary makes meanwhile.
fn execute(primary: &mut Solo, proposed: Proposals) -> Proposals {
    proposed.iter().flat_map(|(seq, batch)| primary.decide(0, seq.0, batch).proposals()).collect()
}

fn requests_in(proposed: &Proposals) -> impl Iterator<Item = &Request> {
    proposed.iter().flat_map(|(_, batch)| batch.items()).filter_map(|item| match item {
        BatchItem::Request(request) => Some(&request.body),
        _ => None,
    })
}

fn clients_in(proposed: &Proposals) -> Vec<u32> {
    requests_in(proposed).map(|request| request.client.0).collect()
}

/// Lets a client write once, so that it counts as active.
fn write_once(primary: &mut Solo, client: u32) {
    let request = primary.write(client, 1);
    let proposed = primary.submit(&request).proposals();
    execute(primary, proposed);
}

/// SC-1, SC-2
#[test]
fn party_has_one_window_in_progress_however_many_keys_it_uses() {
    for is_relayed in [false, true] {
        let mut primary = primary();
        write_once(&mut primary, BOLT);
        let mut proposed = Vec::new();
        for client in 0..8 {
            let request = puts(&primary, (client, 0), 1, 1, LARGE);
            let out = match is_relayed {
                true => primary.peer(3, PeerMessage::Relay(request)),
                false => primary.submit(&request),
            };
            proposed.extend(out.proposals());
        }
        assert_eq!(clients_in(&proposed), [0]);

        let small = primary.write(BOLT, 2);
        assert_eq!(clients_in(&primary.submit(&small).proposals()), [BOLT]);
        assert_eq!(clients_in(&execute(&mut primary, proposed)), [1]);
    }
}

/// SC-2
#[test]
fn client_has_one_window_in_progress_beside_another_of_its_party() {
    let mut primary = primary();
    write_once(&mut primary, 1);
    let flood = Vec::from_iter((1..=4).map(|first| puts(&primary, (0, 0), first, 1, LARGE)));
    assert_eq!(clients_in(&submit_all(&mut primary, &flood)), [0]);
    let small = primary.write(1, 2);
    assert_eq!(clients_in(&primary.submit(&small).proposals()), [1]);
}

/// SC-2
#[test]
fn party_gets_more_once_the_others_have_fallen_silent() {
    let mut primary = primary();
    write_once(&mut primary, BOLT);
    primary.pass(Span::milliseconds(300));
    let flood = Vec::from_iter((0..8).map(|process| puts(&primary, (0, process), 1, 256, 1)));
    assert_eq!(clients_in(&submit_all(&mut primary, &flood)), [0; 5]);
}

/// SC-2
#[test]
fn window_grows_with_the_distance() {
    let mut primary = among_parties(0);
    let request = primary.write(BOLT, 1);
    let proposed = primary.submit(&request).proposals();
    primary.pass(Span::milliseconds(100));
    execute(&mut primary, proposed);
    let flood = Vec::from_iter((0..8).map(|process| puts(&primary, (0, process), 1, 256, 1)));
    assert_eq!(clients_in(&submit_all(&mut primary, &flood)), [0; 4]);
}

/// SC-1
#[test]
fn clients_lanes_and_sessions_take_turns() {
    let mut primary = primary();
    write_once(&mut primary, BOLT);
    let large = |sender, first| puts(&primary, sender, first, 1, LARGE);
    let requests = [
        large((0, 1), 1),
        large((0, 1), 3),
        large((0, 1), 2),
        large((0, 2), 4),
        large((1, 1), 5),
        large((1, 1), 6),
        renewal(&primary, 0, 7),
    ];
    let mut proposed = submit_all(&mut primary, &requests);
    let mut order = Vec::new();
    while !proposed.is_empty() {
        order.extend(requests_in(&proposed).map(|request| request.first.0));
        proposed = execute(&mut primary, proposed);
    }
    assert_eq!(order, [1, 5, 7, 6, 4, 2, 3]);
}

/// SC-1: a turn of one request would give bolt 1 operation for each 256 of the others.
#[test]
fn party_with_tiny_requests_gets_a_whole_turn() {
    let mut primary = among_parties(0);
    let pipeline = Vec::from_iter((1..=8).map(|number| primary.write(CORA, number)));
    let mut proposed = submit_all(&mut primary, &pipeline);
    let tiny = Vec::from_iter((1..=40).map(|first| puts(&primary, (BOLT, 0), first, 1, 1)));
    let others = Vec::from_iter((0..4).map(|first| puts(&primary, (0, first), 1, 40, 1)));
    assert!(submit_all(&mut primary, &[tiny, others].concat()).is_empty());

    proposed.truncate(1);
    let order = clients_in(&execute(&mut primary, proposed));
    let turns = order.chunk_by(|one, other| one == other).filter(|turn| turn[0] == BOLT);
    assert_eq!(turns.count(), 2, "{order:?}");
}

/// SC-1, NC-3
#[test]
fn large_request_begins_the_next_batch_and_delays_no_small_one() {
    let mut primary = among_parties(0);
    let pipeline = Vec::from_iter((1..=8).map(|number| primary.write(CORA, number)));
    let mut proposed = submit_all(&mut primary, &pipeline);
    let waiting =
        [primary.write(0, 1), puts(&primary, (BOLT, 0), 1, 1, 200_000), primary.write(CORA, 9)];
    assert!(submit_all(&mut primary, &waiting).is_empty());

    proposed.truncate(2);
    let next = execute(&mut primary, proposed);
    let mut small = clients_in(&next[..1].to_vec());
    small.sort();
    assert_eq!(small, [0, CORA]);
    assert_eq!(clients_in(&next[1..].to_vec()), [BOLT]);
}

/// SC-3
#[test]
fn short_request_fills_a_window_if_the_last_one_was_expensive() {
    let mut primary = primary();
    for key in 0..4 {
        let operation = put(&format!("large/{key}"), &"x".repeat(1_000_000));
        let request = primary.request(CORA, key + 1, key, &[&operation]);
        let proposed = primary.submit(&request).proposals();
        execute(&mut primary, proposed);
    }
    let all = KeyRange::prefix(b"large/");
    let delete = Action::Delete(Delete { keys: all, returns_previous: false });
    let delete = KvOperation::Do(delete).to_bytes();
    let request = primary.request(0, 1, 0, &[&delete]);
    let proposed = primary.submit(&request).proposals();
    execute(&mut primary, proposed);

    let again = Vec::from_iter((2..=5).map(|number| primary.request(0, number, 1, &[&delete])));
    assert_eq!(clients_in(&submit_all(&mut primary, &again)), [0]);
}

/// The complaints of a backup at which one request waits, while the primary orders another one
/// every half second, for ten seconds.
fn complaints_while(
    waiting: impl Fn(&Cluster) -> Signed<Request>,
    served: impl Fn(&Cluster, u64) -> Signed<Request>,
) -> Vec<ViewChangeReason> {
    let mut backup = among_parties(1);
    let waiting = waiting(&backup);
    backup.submit(&waiting);
    let mut reasons = Vec::new();
    for round in 0..20 {
        let request = served(&backup, round);
        order(&mut backup, &request);
        let complaints = backup.pass(Span::milliseconds(500)).complaints();
        reasons.extend(complaints.into_iter().map(|(_, reason)| reason));
    }
    reasons.dedup();
    reasons
}

/// VC-2
#[test]
fn serving_others_of_the_same_party_does_not_hide_censorship() {
    let waiting = |cluster: &Cluster| puts(cluster, (0, 99), 1, 1, 1);
    let other_party = (BOLT, 0);
    let other_client = (1, 0);
    let other_session = (0, 0);
    let higher_numbers = (0, 99);
    for sender in [other_party, other_client, other_session, higher_numbers] {
        let served = |cluster: &Cluster, round| puts(cluster, sender, round + 2, 1, 1);
        assert_eq!(complaints_while(waiting, served), [ViewChangeReason::Deadline], "{sender:?}");
    }

    let ever_new_sessions = |cluster: &Cluster, round| puts(cluster, (0, round as u128), 1, 1, 1);
    assert_eq!(complaints_while(waiting, ever_new_sessions), [ViewChangeReason::Deadline]);

    let other_lane = |cluster: &Cluster, round| puts(cluster, (0, round as u128), 2, 1, 1);
    let complaints = complaints_while(|cluster| renewal(cluster, 0, 1), other_lane);
    assert_eq!(complaints, [ViewChangeReason::Deadline]);
}

/// VC-2
#[test]
fn replays_do_not_excuse_a_primary() {
    let waiting = |cluster: &Cluster| puts(cluster, (0, 0), 100, 1, 1);
    let replays = |cluster: &Cluster, _| puts(cluster, (0, 0), 1, 1, 1);
    assert_eq!(complaints_while(waiting, replays), [ViewChangeReason::Deadline]);
}

/// SC-4, VC-2
#[test]
fn deadline_begins_when_a_hold_for_debt_ends() {
    let mut backup = among_parties(1);
    limit(&mut backup, 11, Rights { max_rate: Some(1), ..Rights::default() });
    let eight_seconds_of_debt = puts(&backup, (11, 0), 1, 1, 600_000);
    order(&mut backup, &eight_seconds_of_debt);
    let waiting = puts(&backup, (11, 0), 2, 1, 1);
    backup.submit(&waiting);
    let half_seconds = (1..40).find(|number| {
        let request = puts(&backup, (1, 0), *number, 1, 1);
        order(&mut backup, &request);
        !backup.pass(Span::milliseconds(500)).complaints().is_empty()
    });
    assert_eq!(half_seconds, Some(25));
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
fn flood(world: &mut World, valid_from: Seq) {
    let operation = put("x", &"x".repeat(256 << 10));
    for process in 0..20 {
        let mut body = request(world, process, &[&operation]).body;
        body.session.valid_from = valid_from;
        world.submit_to_all(&world.sign(body));
    }
}

fn ledger_bytes(world: &World) -> usize {
    world.batches.values().map(Batch::size).sum()
}

/// SC-4, WK-2: refused operations count, and so do requests without any effect (CL-14).
#[test]
fn rate_limits_what_a_client_adds_to_the_ledger() {
    let slow = Rights { keys: Default::default(), max_rate: Some(1), max_bytes: None };
    for valid_from in [Seq(1), Seq(u64::MAX)] {
        let mut world = world_with_guest(slow.clone());
        flood(&mut world, valid_from);
        world.pass(Span::seconds(20));
        // 64 KiB for each second, one second in advance, and one request.
        assert!((20..=25).contains(&(ledger_bytes(&world) >> 16)), "{}", ledger_bytes(&world));
        assert!(!has_complaints(&world));
    }
}

#[test]
fn client_with_only_a_quota_is_not_held_back() {
    let mut world = world_with_guest(Rights { max_bytes: Some(1), ..Rights::default() });
    flood(&mut world, Seq(1));
    world.pass(Span::milliseconds(50));
    assert!(ledger_bytes(&world) > 5 << 20);
}

#[test]
fn client_that_is_held_back_renews_leases_and_revokes_itself() {
    let mut world = world_with_guest(Rights { max_rate: Some(1), ..Rights::default() });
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
    let mut world = world_with_guest(Rights { max_rate: Some(1), ..Rights::default() });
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
    limit(&mut solo, GUEST, Rights { max_rate: Some(1), ..Rights::default() });
    let [old, next] = [1, 2].map(|number| renewal(&solo, GUEST, number));
    order(&mut solo, &old);
    solo.submit(&next);
    let complaints = (0..10).flat_map(|_| {
        order(&mut solo, &old);
        solo.pass(Span::milliseconds(450)).complaints()
    });
    assert_eq!(Vec::from_iter(complaints), [(1, ViewChangeReason::Deadline)]);
}

/// A repeated request causes no debt. So the guest sends a small request with the same number just
/// before each large one.
#[test]
fn client_cannot_escape_its_debt_by_requests_that_look_like_replays() {
    let mut world = world_with_guest(Rights { max_rate: Some(1), ..Rights::default() });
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
        body.session.valid_from = Seq(2);
        world.submit(&world.sign(body), R0);
    }
    world.pass(Span::seconds(10));
    assert!(ledger_bytes(&world) < 1 << 20, "{}", ledger_bytes(&world));
    assert!(!has_complaints(&world));
}

/// SC-4: the large request may only be in progress alone. If further renewals went ahead of it, that
/// would never happen.
#[test]
fn renewals_do_not_starve_a_large_request_of_a_limited_client() {
    let mut world = world_with_guest(Rights { max_rate: Some(1), ..Rights::default() });
    world.hold(|_| true);
    world.submit(&renewal(&world, GUEST, 1), R0);
    world.submit(&puts(&world, (GUEST, 0), 1, 1, 100_000), R0);
    for number in 2..=10 {
        world.submit(&renewal(&world, GUEST, number), R0);
        for flight in std::mem::take(&mut world.held) {
            world.arrive(flight);
        }
        world.pass(Span::milliseconds(10));
    }
    assert!(ledger_bytes(&world) > 100_000, "{}", ledger_bytes(&world));
}

/// WK-2: a request for a session that is not born yet stays open, like one that found no room.
#[test]
fn faulty_primary_cannot_raise_a_debt_by_ordering_an_open_request_again_and_again() {
    let mut solo = Solo::new(1);
    limit(&mut solo, GUEST, Rights { max_rate: Some(1), ..Rights::default() });
    let mut body = puts(&solo, (GUEST, 0), 1, 1, 128 << 10).body;
    body.session.valid_from = Seq(u64::MAX);
    let request = solo.sign(body);
    for _ in 0..10 {
        order(&mut solo, &request);
    }
    let debt = solo.replica().state().debt_if_limited(ClientId(GUEST), solo.wall());
    let wait = debt.expect("it has a rate").wait();
    assert!(wait > Span::ZERO && wait < Span::seconds(2), "{wait:?}");
}

/// WK-2: the request pays three seconds for its size. If it were refused after one, its sender
/// would pay for the same bytes again.
#[test]
fn operations_are_not_refused_for_a_debt_that_their_request_pays_anyway() {
    let executed_of = |count: usize, bytes: usize| {
        let mut solo = Solo::new(1);
        limit(&mut solo, GUEST, Rights { max_rate: Some(10), ..Rights::default() });
        let request = puts(&solo, (GUEST, 0), 1, count, bytes);
        let is_done = |reply: &Reply| match &reply.outcome {
            ReplyOutcome::Executed(result) => {
                matches!(KvResult::from_bytes(result), Ok(KvResult::Done { .. }))
            }
            ReplyOutcome::Refused(_) => false,
        };
        order(&mut solo, &request).replies().into_iter().filter(is_done).count()
    };
    assert_eq!(executed_of(20, 100_000), 20);
    assert_eq!(executed_of(20, 1), 11);
}
