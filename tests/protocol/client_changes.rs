//! Tests of clients that are added, changed and revoked while the cluster serves (CM).

use quorate_core::crypto::{PublicKey, SecretKey};
use quorate_core::types::{ClientId, RequestNumber, Seq, Span, Timestamp};
use quorate_core::wire::{self, Blob, List};
use quorate_kv::{Action, Field, KeyValue, KvOperation, KvRefusal, KvResult, Range, Sort};
use quorate_message::{
    Change, Command, CommandRefusal, CommandResult, Reply, ReplyOutcome, Request, Signed,
    SignedCommand,
};
use quorate_state::{
    ClientChange, ClientKeys, ClientRecord, ClientRefusal, Denial, KeyRange, Limits, Moment,
    NumberStatus, RequestRef, Right, Rights, State,
};
use std::sync::Arc;
use world::client_key;
use world::solo::{Out, SESSION, Solo, get, put};

const NEW: ClientId = ClientId(4);

fn key(seed: u8) -> SecretKey {
    SecretKey::from_seed(&[seed; 32])
}

/// A client with the signing key of this seed.
fn client(name: &str, seed: u8) -> ClientRecord {
    let keys = ClientKeys { signing: key(seed).public(), tls: key(seed + 1).public(), until: None };
    ClientRecord { name: name.into(), keys: vec![keys].into(), ..ClientRecord::default() }
}

/// A request with one operation, signed by any key.
fn request(
    solo: &Solo,
    id: ClientId,
    key: &SecretKey,
    number: u64,
    operation: &[u8],
) -> Signed<Request> {
    let body = Request {
        client: id,
        key: key.public(),
        session: SESSION,
        first: RequestNumber(number),
        acknowledged: RequestNumber(number - 1),
        operations: vec![Blob::from(operation)].into(),
    };
    Signed::sign(body, &solo.genesis.cluster(), key)
}

fn next_number(solo: &Solo, client: ClientId) -> u64 {
    let status =
        |number: &u64| solo.replica().state().status(client, SESSION, RequestNumber(*number));
    (1..1_000_000).find(|number| status(number) == NumberStatus::Open).expect("a free number")
}

fn order(solo: &mut Solo, request: &Signed<Request>) -> Out {
    let batch = solo.batch_of(&[request]);
    solo.decide(0, solo.executed() + 1, &batch)
}

fn command(solo: &Solo, from: u32, is_signed: bool, change: ClientChange) -> Signed<Request> {
    let after = solo.replica().agreed().next_epoch.last_command();
    let command = Command { after, changes: vec![Change::Client(change)].into() };
    let admin = client_key(99);
    let signatures = match is_signed {
        true => vec![(admin.public(), command.sign(&solo.genesis.cluster(), &admin))].into(),
        false => List::default(),
    };
    let operation = SignedCommand { command, signatures }.to_operation();
    let number = next_number(solo, ClientId(from));
    request(solo, ClientId(from), &client_key(from), number, &operation)
}

/// Changes the clients. A command without an administrator's signature needs a manager.
fn change(solo: &mut Solo, from: u32, is_signed: bool, change: ClientChange) -> CommandResult {
    let request = command(solo, from, is_signed, change);
    let outcome = order(solo, &request).replies().pop().expect("a reply").outcome;
    let ReplyOutcome::Executed(result) = outcome else { panic!("{outcome:?}") };
    wire::decode(&result, wire::MAX_BYTES).expect("the result of a command")
}

fn add(solo: &mut Solo, name: &str, seed: u8) -> CommandResult {
    change(solo, 0, true, ClientChange::Add(client(name, seed)))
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
    change(&mut solo, 0, true, ClientChange::Revoke(NEW)).expect("allowed");
    assert_eq!(solo.replica().memory_usage().waiting, 0, "nobody waits for it any more");
    assert_eq!(order(&mut solo, &waiting).replies(), []);
    assert_eq!(solo.replica().state().sessions(NEW), [], "no session");
    // Another client may get the key, but not the number.
    assert_eq!(add(&mut solo, "newer", 60).expect("allowed").clients[0], ClientId(5));
    assert_eq!(order(&mut solo, &waiting).replies(), []);
}

/// Most clients were added before this one, so managers cannot add more.
#[test]
fn managers_leave_client_numbers_for_administrators() {
    let (service, limits) = (Arc::new(KeyValue), Limits::default());
    let mut state = State::genesis(service, limits, [ClientId(1), ClientId(98_998)]);
    let moment = Moment { seq: Seq(1), time: Timestamp(1) };
    let mut number = 0;
    let mut add = |seed: u8, by_admins: bool| {
        number += 1;
        let request = RequestRef {
            client: ClientId(1),
            key: client_key(1).public(),
            session: SESSION,
            first: RequestNumber(number),
            acknowledged: RequestNumber(0),
            operations: &[Blob::from("add")],
        };
        let (mut result, name) = (None, format!("new-{seed}"));
        state.execute_with(&moment, request, |_, clients| {
            result = Some(clients.apply(&ClientChange::Add(client(&name, seed)), by_admins));
            Some(Vec::new())
        });
        result.expect("executed")
    };
    assert_eq!(add(10, false), Ok(()));
    assert_eq!(add(20, false), Err(ClientRefusal::Full));
    assert_eq!(add(20, true), Ok(()));
    let ids: Vec<u32> = state.clients_since(Some(Seq(0))).map(|(id, _)| id.0).collect();
    assert_eq!(ids, [98_999, 99_000]);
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
    let (signing, tls) = (key(70).public(), key(71).public());
    let replace = ClientChange::ReplaceKeys(NEW, signing, tls, Span::seconds(5));
    change(&mut solo, 0, true, replace).expect("allowed");
    let mut is_served = |number, seed| {
        let request = request(&solo, NEW, &key(seed), number, &put("a", "1"));
        !order(&mut solo, &request).replies().is_empty()
    };
    assert!(is_served(1, 60) && is_served(2, 70));
    solo.now = solo.now.plus(Span::seconds(6));
    let mut is_served = |number, seed| {
        let request = request(&solo, NEW, &key(seed), number, &put("a", "1"));
        !order(&mut solo, &request).replies().is_empty()
    };
    assert!(!is_served(3, 60) && is_served(3, 70));
}

#[test]
fn client_with_maximum_rate_is_refused_and_told_when_to_try_again() {
    let mut solo = Solo::new(1);
    let slow = Rights { max_rate: Some(4), ..Rights::default() };
    change(&mut solo, 0, true, ClientChange::SetRights(ClientId(2), slow)).expect("allowed");
    let mut number = 0;
    let mut put_at = |seconds| {
        number += 1;
        solo.now = solo.now.plus(Span::seconds(seconds));
        let request = solo.request(2, number, number - 1, &[&put("a", "1")]);
        let outcome = order(&mut solo, &request).replies().pop().expect("a reply").outcome;
        let ReplyOutcome::Executed(result) = outcome else { panic!("{outcome:?}") };
        KvResult::from_bytes(&result).expect("a result")
    };
    let denial = Denial::RateLimited { retry_after: Span::milliseconds(250) };
    let refused = KvResult::Refused(KvRefusal::Denied(denial));
    let results: Vec<_> = (0..6).map(|_| put_at(0)).collect();
    assert_eq!(results.iter().filter(|result| **result == refused).count(), 1, "{results:?}");
    assert_eq!(results[5], refused, "four for this second, and one in advance");
    assert!(matches!(put_at(1), KvResult::Done { .. }));
}

/// WK-2: a client may be one second ahead, and pays eight times its work.
#[test]
fn client_without_maximum_rate_is_refused_after_reading_many_entries() {
    let mut solo = Solo::new(1);
    let mut results_of = |client, first, operations: &[Vec<u8>]| {
        let operations: Vec<&[u8]> = operations.iter().map(Vec::as_slice).collect();
        let request = solo.request(client, first, first - 1, &operations);
        let result = |reply: Reply| match reply.outcome {
            ReplyOutcome::Executed(result) => KvResult::from_bytes(&result).expect("a result"),
            outcome => panic!("{outcome:?}"),
        };
        order(&mut solo, &request).replies().into_iter().map(result).collect::<Vec<_>>()
    };
    for first in (1..=1_050).step_by(210) {
        let puts: Vec<_> = (first..first + 210).map(|key| put(&key.to_string(), "x")).collect();
        results_of(0, first, &puts);
    }
    let sort = Some(Sort { by: Field::Modified, is_descending: true });
    let range = Range { limit: 1, sort, ..Range::of(KeyRange::prefix(b"")) };
    let scans = vec![KvOperation::Do(Action::Range(range)).to_bytes(); 256];
    let results = results_of(1, 1, &scans);
    assert_eq!(results.iter().position(is_refusal), Some(165), "each scan counts 0.8 ms");
    assert!(!is_refusal(&results_of(2, 1, &scans[..1])[0]), "other clients pay nothing");
}

#[test]
fn only_managers_and_administrators_change_clients() {
    let mut solo = Solo::new(1);
    let add = || ClientChange::Add(client("new", 60));
    let refused = CommandRefusal::Signatures { needed: 1, found: 0 };
    assert_eq!(change(&mut solo, 3, false, add()), Err(refused));
    let manager = Rights { is_manager: true, ..Rights::default() };
    change(&mut solo, 0, true, ClientChange::SetRights(ClientId(3), manager)).expect("allowed");
    change(&mut solo, 3, false, add()).expect("a manager");
    let taken = |refusal| Err(CommandRefusal::Client(refusal));
    assert_eq!(change(&mut solo, 3, false, add()), taken(ClientRefusal::Name));
    let same_key = ClientChange::Add(client("other", 60));
    assert_eq!(change(&mut solo, 3, false, same_key), taken(ClientRefusal::Key));
    let weak = ClientKeys { signing: PublicKey([0; 32]), tls: key(80).public(), until: None };
    let weak = ClientRecord { keys: vec![weak].into(), ..client("other", 80) };
    assert_eq!(change(&mut solo, 3, false, ClientChange::Add(weak)), taken(ClientRefusal::Key));
    let revoke = || ClientChange::Revoke(ClientId(9));
    assert_eq!(change(&mut solo, 3, false, revoke()), taken(ClientRefusal::Unknown(ClientId(9))));
    assert_eq!(solo.replica().agreed().next_epoch.end(), None, "no new epoch is needed");
}

/// A result of the key-value service for this operation of client 3.
fn result_of(solo: &mut Solo, number: u64, operation: &[u8]) -> KvResult {
    let request = request(solo, ClientId(3), &client_key(3), number, operation);
    let outcome = order(solo, &request).replies().pop().expect("a reply").outcome;
    let ReplyOutcome::Executed(result) = outcome else { panic!("{outcome:?}") };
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
    change(&mut solo, 0, true, ClientChange::SetRights(ClientId(3), rights)).expect("allowed");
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

    // Quorum reads obey the same rights. Replicas before and after the change give different answers.
    let query = |solo: &Solo, key: &str| solo.replica().state().query(ClientId(3), &get(key));
    let allowed = query(&solo, "a/1");
    assert!(is_refusal(&KvResult::from_bytes(&query(&solo, "c").result).expect("a result")));
    let more = Rights::default();
    change(&mut solo, 0, true, ClientChange::SetRights(ClientId(3), more)).expect("allowed");
    let later = query(&solo, "a/1");
    assert_eq!(later.result, allowed.result);
    assert!(later.changed > allowed.changed);
}

#[test]
fn new_rights_apply_within_their_batch() {
    let mut solo = Solo::new(1);
    assert!(!is_refusal(&result_of(&mut solo, 1, &put("a", "1"))));
    let keys = vec![Right { keys: KeyRange::all(), read: true, write: false }].into();
    let limit = ClientChange::SetRights(ClientId(3), Rights { keys, ..Rights::default() });
    let write = request(&solo, ClientId(3), &client_key(3), 2, &put("a", "2"));
    let batch = solo.batch_of(&[&command(&solo, 0, true, limit), &write]);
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
    change(&mut solo, 0, true, ClientChange::Revoke(ClientId(3))).expect("allowed");
    assert_eq!(solo.submit(&write).replies(), []);
}

// Attacks of review 4. Each test states the rule that should hold.

use quorate_core::types::{Digest, ReplicaId, View};
use quorate_message::{ClientMessage, ToClient};
use quorate_state::clients as service_clients;
use world::World;

fn world_request(
    world: &World,
    id: u32,
    key: &SecretKey,
    number: u64,
    operation: &[u8],
) -> Signed<Request> {
    let body = Request {
        client: ClientId(id),
        key: key.public(),
        session: SESSION,
        first: RequestNumber(number),
        acknowledged: RequestNumber(number - 1),
        operations: vec![Blob::from(operation)].into(),
    };
    Signed::sign(body, &world.genesis.cluster(), key)
}

/// Client 3 has got new keys. The former ones expire while the cluster is idle.
fn world_after_expiry() -> World {
    let mut world = World::new(4);
    // After the first checkpoint, the replicas announce their next keys. That cleans the pools once.
    world.order(1..=20);
    world.pass(Span::seconds(5));
    let before = world.executed()[0];
    let change = ClientChange::ReplaceKeys(
        ClientId(3),
        key(70).public(),
        key(71).public(),
        Span::seconds(5),
    );
    let command =
        Command { after: Digest::default(), changes: vec![Change::Client(change)].into() };
    let after = world.replica(0).agreed().next_epoch.last_command();
    let command = Command { after, ..command };
    let admin = client_key(99);
    let signature = command.sign(&world.genesis.cluster(), &admin);
    let signatures = vec![(admin.public(), signature)].into();
    let operation = SignedCommand { command, signatures }.to_operation();
    let request = world_request(&world, 0, &client_key(0), 21, &operation);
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
    let late = world_request(&world, 3, &client_key(3), 1, &put("a", "late"));
    world.submit_to_all(&late);
    world.deliver_all();
    let genuine = world_request(&world, 3, &key(70), 1, &put("a", "genuine"));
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
    let late = world_request(&world, 3, &client_key(3), 1, &put("a", "late"));
    world.submit_to_all(&late);
    require_same_view_under_load(&mut world);
}

/// Only the backups got the request before the key expired. The primary refuses it from then on.
#[test]
fn expired_request_in_the_pools_of_backups_costs_no_view() {
    let mut world = world_after_expiry();
    world.lose(|flight| flight.to == ReplicaId(0));
    let late = world_request(&world, 3, &client_key(3), 1, &put("a", "late"));
    (1..4).for_each(|id| world.submit(&late, ReplicaId(id)));
    world.deliver_all();
    world.heal();
    require_same_view_under_load(&mut world);
}

/// An administrator signs a command, and the client that submits it is a manager.
#[test]
fn command_of_a_manager_cannot_be_repeated_by_others() {
    let mut solo = Solo::new(1);
    let manager = Rights { is_manager: true, ..Rights::default() };
    change(&mut solo, 0, true, ClientChange::SetRights(ClientId(3), manager.clone())).expect("ok");
    let after = solo.replica().agreed().next_epoch.last_command();
    let promote = ClientChange::SetRights(ClientId(2), manager);
    let command = Command { after, changes: vec![Change::Client(promote)].into() };
    let admin = client_key(99);
    let signature = command.sign(&solo.genesis.cluster(), &admin);
    let signatures = vec![(admin.public(), signature)].into();
    let operation = SignedCommand { command, signatures }.to_operation();
    let number = next_number(&solo, ClientId(3));
    let first = request(&solo, ClientId(3), &client_key(3), number, &operation);
    assert_eq!(order(&mut solo, &first).replies().len(), 1);
    // The manager takes the rights away again.
    let none = Rights { keys: List::default(), ..Rights::default() };
    change(&mut solo, 3, false, ClientChange::SetRights(ClientId(2), none)).expect("ok");
    let rights =
        |solo: &Solo| solo.replica().state().client(ClientId(2)).expect("it").rights.clone();
    assert!(!rights(&solo).is_manager);
    // Client 2 saw the command, and repeats it.
    let again = request(&solo, ClientId(2), &client_key(2), 1, &operation);
    order(&mut solo, &again);
    assert!(!rights(&solo).is_manager, "client 2 has made itself a manager");
}

/// A proof shows the neighbours of a missing key, and digests from which short values can be guessed.
#[test]
fn only_clients_that_may_read_everything_get_proofs() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    solo.stabilise(8);
    let prove = |solo: &mut Solo| {
        let out = solo.client(3, ClientMessage::Prove(RequestNumber(5), Blob::from(get("b/x"))));
        matches!(out.to_clients()[..], [(_, ToClient::Proved { .. })])
    };
    assert!(prove(&mut solo));
    let keys = vec![Right { keys: KeyRange::prefix(b"b/"), read: true, write: true }].into();
    let rights = Rights { keys, ..Rights::default() };
    change(&mut solo, 0, true, ClientChange::SetRights(ClientId(3), rights)).expect("allowed");
    assert!(!prove(&mut solo));
}

/// Rights may name bounds of any length. Any client can ask for the records of 256 clients at once.
#[test]
fn list_of_clients_is_limited_in_bytes() {
    let mut solo = Solo::new(1);
    for id in 0..4 {
        let long = KeyRange { from: vec![7; 2_000_000].into(), until: None };
        let all = Right { keys: KeyRange::all(), read: true, write: true };
        let keys = vec![all, Right { keys: long, read: true, write: true }];
        let rights = Rights { keys: keys.into(), is_manager: true, ..Rights::default() };
        let after = solo.replica().agreed().next_epoch.last_command();
        let changes = vec![Change::Client(ClientChange::SetRights(ClientId(id), rights))].into();
        let command = Command { after, changes };
        let admin = client_key(99);
        let signature = command.sign(&solo.genesis.cluster(), &admin);
        let signatures = vec![(admin.public(), signature)].into();
        let operation = SignedCommand { command, signatures }.to_operation();
        let number = next_number(&solo, ClientId(0));
        let huge = request(&solo, ClientId(0), &client_key(0), number, &operation);
        order(&mut solo, &huge);
    }
    let question = service_clients::question(ClientId(0));
    let answer = solo.replica().state().query(ClientId(0), &question);
    let limit = solo.genesis.parameters.result_bytes;
    let bytes = answer.result.len() as u64;
    assert!(bytes <= limit, "a question of {} bytes has an answer of {bytes}", question.len());
}

/// `--overlap 0s` is for stolen keys.
#[test]
fn stolen_key_is_invalid_at_once() {
    let mut solo = Solo::new(1);
    let replace =
        ClientChange::ReplaceKeys(ClientId(3), key(70).public(), key(71).public(), Span(0));
    change(&mut solo, 0, true, replace).expect("ok");
    // A faulty primary proposes times that lie behind by less than the tolerance, which is 10 s.
    solo.now = solo.now.plus(Span::seconds(9));
    let stolen = request(&solo, ClientId(3), &client_key(3), 1, &put("a", "stolen"));
    let item = quorate_message::Item::Request(stolen);
    let early = quorate_core::types::Timestamp(solo.wall().0 - 9_500_000);
    let batch = quorate_message::Batch::new(early, vec![item]);
    let next = solo.executed() + 1;
    assert_eq!(solo.decide(0, next, &batch).replies(), []);
}

/// Client 3 copies the command that revokes it, and its own request is ordered first.
#[test]
fn client_cannot_use_up_the_command_that_revokes_it() {
    let mut solo = Solo::new(1);
    let revoke = Change::Client(ClientChange::Revoke(ClientId(3)));
    let command = Command { after: Digest::default(), changes: vec![revoke].into() };
    let admin = client_key(99);
    let signature = command.sign(&solo.genesis.cluster(), &admin);
    let signatures = vec![(admin.public(), signature)].into();
    let operation = SignedCommand { command, signatures }.to_operation();
    for (client, is_revoked) in [(3, false), (0, true)] {
        let request = request(&solo, ClientId(client), &client_key(client), 1, &operation);
        order(&mut solo, &request);
        assert_eq!(solo.replica().state().client(ClientId(3)).is_none(), is_revoked);
    }
}
