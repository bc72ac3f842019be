//! Tests of clients that are added, changed and revoked while the cluster serves (CM).

use crate::commands::{
    administer, approved, key, keys_for, limit, next_request, order, party, request, revoke,
    set_rights,
};
use quorate_core::types::{ClientId, ReplicaId, RequestNumber, Span, View};
use quorate_kv::{Action, Field, KvOperation, KvRefusal, KvResult, Range, Sort};
use quorate_message::{
    Applied, Change, ClientChange, ClientMessage, CommandRefusal, Reply, ReplyOutcome,
};
use quorate_state::{ClientRefusal, Denial, KeyRange, Right, Rights};
use world::solo::{SESSION, Solo, get, put};
use world::{Cluster, World, client_key};

const NEW: ClientId = ClientId(4);

fn add(solo: &mut Solo, name: &str, seed: u8) -> Result<Applied, CommandRefusal> {
    let request = keys_for(solo, name, party("admin-0"), seed);
    administer(solo, Change::Client(ClientChange::Add { request, rights: Rights::default() }))
}

/// Gives a client the signing key with the seed 70.
fn rotation(cluster: &Cluster, name: &str, overlap: Span) -> Change {
    Change::Client(ClientChange::Rotate {
        request: keys_for(cluster, name, party("admin-0"), 70),
        overlap,
    })
}

#[test]
fn new_client_is_served_until_it_is_revoked() {
    let mut solo = Solo::new(1);
    let operation = put("a", "1");
    let early = request(&solo, NEW, &key(60), 1, &operation);
    assert_eq!(order(&mut solo, &early).replies(), [], "it does not exist yet");
    assert_eq!(add(&mut solo, "new", 60).expect("allowed").clients[0], NEW);
    assert_eq!(order(&mut solo, &early).replies().len(), 1);
    let waiting = request(&solo, NEW, &key(60), 2, &operation);
    solo.submit(&waiting);
    assert_eq!(solo.replica().memory_usage().waiting, 1);
    administer(&mut solo, Change::Client(revoke("new", party("admin-0")))).expect("allowed");
    assert_eq!(solo.replica().memory_usage().waiting, 0, "nobody waits for it any more");
    assert_eq!(order(&mut solo, &waiting).replies(), []);
    assert_eq!(solo.replica().state().sessions(NEW), [], "no session");
    // Another client may get the key, but not the number.
    assert_eq!(add(&mut solo, "newer", 60).expect("allowed").clients[0], ClientId(5));
    assert_eq!(order(&mut solo, &waiting).replies(), []);
}

/// A faulty primary orders a request that another key signed in the name of client 2.
#[test]
fn request_with_another_key_does_not_displace_that_of_the_client() {
    let mut solo = Solo::new(1);
    let genuine = solo.write(2, 1);
    solo.submit(&genuine);
    let forged = request(&solo, ClientId(2), &key(60), 1, &put("a", "forged"));
    assert_eq!(order(&mut solo, &forged).replies(), []);
    assert_eq!(solo.replica().memory_usage().waiting, 1);
    assert_eq!(order(&mut solo, &genuine).replies().len(), 1);
}

#[test]
fn replaced_keys_are_valid_for_the_given_time() {
    let mut solo = Solo::new(1);
    add(&mut solo, "new", 60).expect("allowed");
    let replace = rotation(&solo, "new", Span::seconds(5));
    administer(&mut solo, replace).expect("allowed");
    let is_served = |solo: &mut Solo, number, seed| {
        let request = request(solo, NEW, &key(seed), number, &put("a", "1"));
        !order(solo, &request).replies().is_empty()
    };
    assert!(is_served(&mut solo, 1, 60) && is_served(&mut solo, 2, 70));
    solo.now = solo.now.plus(Span::seconds(6));
    assert!(!is_served(&mut solo, 3, 60) && is_served(&mut solo, 3, 70));
}

#[test]
fn client_with_maximum_rate_is_refused_and_told_when_to_try_again() {
    let mut solo = Solo::new(1);
    let slow = Rights { max_rate: Some(4), ..Rights::default() };
    limit(&mut solo, 2, slow);
    let mut number = 0;
    let mut put_at = |seconds| {
        number += 1;
        solo.now = solo.now.plus(Span::seconds(seconds));
        let request = solo.request(2, number, number - 1, &[&put("a", "1")]);
        result_in(order(&mut solo, &request).replies().pop().expect("a reply"))
    };
    let denial = Denial::RateLimited { retry_after: Span::milliseconds(250) };
    let refused = KvResult::Refused(KvRefusal::Denied(denial));
    let results: Vec<_> = (0..6).map(|_| put_at(0)).collect();
    assert_eq!(results.iter().filter(|result| **result == refused).count(), 1, "{results:?}");
    assert_eq!(results[5], refused, "four for this second, and one in advance");
    assert!(matches!(put_at(1), KvResult::Done { .. }));
}

/// WK-2: a client may be one second ahead, and pays twice its work if it has all rights.
#[test]
fn client_without_maximum_rate_is_refused_after_reading_many_entries() {
    let mut solo = Solo::new(1);
    let mut results_of = |client, first, operations: &[Vec<u8>]| {
        let operations: Vec<&[u8]> = operations.iter().map(Vec::as_slice).collect();
        let request = solo.request(client, first, first - 1, &operations);
        order(&mut solo, &request).replies().into_iter().map(result_in).collect::<Vec<_>>()
    };
    for first in (1..=4_200).step_by(210) {
        let puts: Vec<_> = (first..first + 210).map(|key| put(&key.to_string(), "x")).collect();
        results_of(0, first, &puts);
    }
    let sort = Some(Sort { by: Field::Modified, is_descending: true });
    let range = Range { limit: 1, sort, ..Range::of(KeyRange::prefix(b"")) };
    let scans = vec![KvOperation::Do(Action::Range(range)).to_bytes(); 256];
    let results = results_of(1, 1, &scans);
    assert_eq!(results.iter().position(is_refusal), Some(161), "each scan counts 3 ms");
    assert!(!is_refusal(&results_of(2, 1, &scans[..1])[0]), "other clients pay nothing");
}

#[test]
fn client_needs_an_unused_name_and_unused_keys() {
    let mut solo = Solo::new(1);
    add(&mut solo, "new", 60).expect("allowed");
    assert_eq!(add(&mut solo, "new", 70), Err(ClientRefusal::NameUsed.into()));
    assert_eq!(add(&mut solo, "other", 60), Err(ClientRefusal::Key.into()));
    let unknown = Change::Client(revoke("other", party("admin-0")));
    assert_eq!(administer(&mut solo, unknown), Err(ClientRefusal::Unknown.into()));
    assert!(!solo.replica().agreed().next_epoch.is_ending(), "no new epoch is needed");
}

/// A result of the key-value service for this operation of client 3.
fn result_of(solo: &mut Solo, number: u64, operation: &[u8]) -> KvResult {
    let request = request(solo, ClientId(3), &client_key(3), number, operation);
    result_in(order(solo, &request).replies().pop().expect("a reply"))
}

fn result_in(reply: Reply) -> KvResult {
    let ReplyOutcome::Executed(result) = reply.outcome else { panic!("{reply:?}") };
    KvResult::from_bytes(&result).expect("a result")
}

fn is_refusal(result: &KvResult) -> bool {
    matches!(result, KvResult::Refused(KvRefusal::Denied(_)))
}

#[test]
fn rights_are_judged_at_the_place_of_each_operation() {
    let mut solo = Solo::new(1);
    assert!(!is_refusal(&result_of(&mut solo, 1, &put("a/1", "x"))));
    let right = |prefix: &str, read, write| Right {
        keys: KeyRange::prefix(prefix.as_bytes()),
        read,
        write,
    };
    let keys = vec![right("a/", true, false), right("b/", true, true)].into();
    let rights = Rights { keys, ..Rights::default() };
    limit(&mut solo, 3, rights);
    assert!(is_refusal(&result_of(&mut solo, 2, &put("a/1", "y"))));
    assert!(!is_refusal(&result_of(&mut solo, 3, &put("b/1", "y"))));
    assert!(!is_refusal(&result_of(&mut solo, 4, &get("a/1"))));
    let list = |from: &str, until: &str| {
        let keys = KeyRange::between(from.as_bytes(), until.as_bytes());
        KvOperation::Do(Action::Range(Range::of(keys))).to_bytes()
    };
    assert!(!is_refusal(&result_of(&mut solo, 5, &list("a/", "a/5"))));
    assert!(is_refusal(&result_of(&mut solo, 6, &list("a/", "b/5"))), "the keys between");
    let forbidden = ClientMessage::Request(solo.request(3, 7, 6, &[&put("a/1", "y")]));
    assert_eq!(solo.client(3, forbidden).reject(), None, "rights may change before its execution");

    // Quorum reads obey the same rights. Replicas before and after the change give different
    // answers.
    let query = |solo: &Solo, key: &str| solo.replica().state().query(ClientId(3), &get(key));
    let allowed = query(&solo, "a/1");
    assert!(is_refusal(&KvResult::from_bytes(&query(&solo, "c").result).expect("a result")));
    let more = Rights::default();
    limit(&mut solo, 3, more);
    let later = query(&solo, "a/1");
    assert_eq!(later.result, allowed.result);
    assert!(later.changed > allowed.changed);
}

#[test]
fn new_rights_apply_within_their_batch() {
    let mut solo = Solo::new(1);
    assert!(!is_refusal(&result_of(&mut solo, 1, &put("a", "1"))));
    let keys = vec![Right { keys: KeyRange::all(), read: true, write: false }].into();
    let limit =
        approved(&solo, 1, solo.wall(), set_rights(&solo, 3, Rights { keys, ..Rights::default() }));
    let write = request(&solo, ClientId(3), &client_key(3), 2, &put("a", "2"));
    let batch =
        solo.batch_of(&[&next_request(&solo, 0, &client_key(0), &limit.to_operation()), &write]);
    solo.decide(0, 2, &batch);
    let kept = solo
        .replica()
        .state()
        .replies(ClientId(3), SESSION)
        .get(RequestNumber(2))
        .expect("executed");
    assert!(is_refusal(&KvResult::from_bytes(&kept.result).expect("a result")));
}

#[test]
fn revoked_client_gets_no_stored_reply() {
    let mut solo = Solo::new(1);
    let write = solo.write(3, 1);
    order(&mut solo, &write);
    assert_eq!(solo.submit(&write).replies().len(), 1);
    administer(&mut solo, Change::Client(revoke("client-3", party("admin-0")))).expect("allowed");
    assert_eq!(solo.submit(&write).replies(), []);
}

/// Client 3 has got new keys. The previous ones expire while the cluster is idle.
fn world_after_expiry() -> World {
    let mut world = World::new(4);
    // After the first checkpoint, the replicas announce their next keys. That cleans the pools
    // once.
    world.order(1..=20);
    world.pass(Span::seconds(5));
    let before = world.executed()[0];
    let change = rotation(&world, "client-3", Span::seconds(5));
    let operation = approved(&world, 1, world.replica(0).agreed().time, change).to_operation();
    let request = request(&world, ClientId(0), &client_key(0), 21, &operation);
    world.submit_to_all(&request);
    world.deliver_all();
    assert_eq!(world.executed(), [before + 1; 4]);
    world.pass(Span::seconds(6));
    world
}

/// One request with an expired key. It must not cost the primary its view, nor block its number.
#[test]
fn request_with_expired_key_costs_no_view() {
    let mut world = world_after_expiry();
    let late = request(&world, ClientId(3), &client_key(3), 1, &put("a", "late"));
    world.submit_to_all(&late);
    world.deliver_all();
    let genuine = request(&world, ClientId(3), &key(70), 1, &put("a", "genuine"));
    for _ in 0..24 {
        world.submit_to_all(&genuine);
        world.pass(Span::seconds(5));
    }
    assert_eq!(world.views(), [View(0); 4]);
    assert!(!world.replies(3, 1).is_empty(), "the number is blocked for the new key");
}

/// Client 0 writes for ten seconds. The view stays.
fn require_same_view_under_load(world: &mut World) {
    for number in 22..=122 {
        let request = world.write(0, number);
        world.submit_to_all(&request);
        world.pass(Span::milliseconds(100));
    }
    assert_eq!(world.views(), [View(0); 4]);
}

/// The same while another client is served all the time.
#[test]
fn request_with_expired_key_makes_no_primary_unfair() {
    let mut world = world_after_expiry();
    let late = request(&world, ClientId(3), &client_key(3), 1, &put("a", "late"));
    world.submit_to_all(&late);
    require_same_view_under_load(&mut world);
}

/// Only the backups got the request before the key expired. The primary refuses it from then on.
#[test]
fn expired_request_in_the_pools_of_backups_costs_no_view() {
    let mut world = world_after_expiry();
    world.lose(|flight| flight.to == ReplicaId(0));
    let late = request(&world, ClientId(3), &client_key(3), 1, &put("a", "late"));
    for id in 1..4 {
        world.submit(&late, ReplicaId(id));
    }
    world.deliver_all();
    world.heal();
    require_same_view_under_load(&mut world);
}

/// Any client can list the clients, so their records must stay small.
#[test]
fn rights_are_limited_in_bytes() {
    let mut solo = Solo::new(1);
    let long = KeyRange { from: vec![7; 17_000].into(), until: None };
    let keys = vec![Right { keys: long, read: true, write: true }].into();
    let change = set_rights(&solo, 3, Rights { keys, ..Rights::default() });
    assert_eq!(administer(&mut solo, change), Err(ClientRefusal::Rights.into()));
}

/// `--overlap 0s` is for stolen keys.
#[test]
fn stolen_key_is_invalid_at_once() {
    let mut solo = Solo::new(1);
    let replace = rotation(&solo, "client-3", Span(0));
    administer(&mut solo, replace).expect("allowed");
    // A faulty primary proposes times that lie behind by less than the tolerance, which is 10 s.
    solo.now = solo.now.plus(Span::seconds(9));
    let stolen = request(&solo, ClientId(3), &client_key(3), 1, &put("a", "stolen"));
    let item = quorate_message::BatchItem::Request(stolen);
    let early = quorate_core::types::Timestamp(solo.wall().0 - 9_500_000);
    let batch = quorate_message::Batch::new(early, vec![item]);
    let next = solo.executed() + 1;
    assert_eq!(solo.decide(0, next, &batch).replies(), []);
}

/// Client 3 copies the votes that revoke it, and its own request is ordered first.
#[test]
fn client_that_carries_its_own_revocation_is_revoked_and_leaves_no_session() {
    let mut solo = Solo::new(1);
    let write = solo.write(3, 1);
    order(&mut solo, &write);
    solo.advance_to(8);
    let command =
        approved(&solo, 1, solo.wall(), Change::Client(revoke("client-3", party("admin-0"))));
    let request = next_request(&solo, 3, &client_key(3), &command.to_operation());
    order(&mut solo, &request);
    solo.advance_to(16);
    assert!(solo.replica().state().client(ClientId(3)).is_none());
    assert_eq!(solo.replica().state().sessions(ClientId(3)), []);
}
