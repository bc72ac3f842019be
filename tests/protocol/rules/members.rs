//! Tests of changes of members, and of new members (EP-10 to EP-14).

use crate::commands::{administer, approved, approved_for, overview, send};
use crate::sessions::session_of;
use quorate_core::crypto::Ed25519;
use quorate_core::name::Name;
use quorate_core::types::{
    ClientId, Epoch, Instant, Nonce, ProcessId, ReplicaId, RequestNumber, Seq, SessionId, Span,
    View,
};
use quorate_core::wire::Blob;
use quorate_kv::{KvOperation, LeaseId, LeaseOperation};
use quorate_message::bodies::Confirmation;
use quorate_message::stream::{Page, StreamId};
use quorate_message::{
    ActiveEpoch, Change, ClientMessage, Command, Configuration, DropReason, EpochProof, Parameters,
    ReplicaRef, Reply, ReplyOutcome, ToClient,
};
use quorate_session as client;
use quorate_session::{Session, TicketOutcome};
use quorate_state::KeyRange;
use quorate_state::stream::{Position, Topic};
use std::sync::Arc;
use world::solo::{Solo, get, put};
use world::{Cluster, Node, World, client_key, parameters, replica_key};

/// A replica that has the key with its own number.
fn replica(id: u16) -> ReplicaRef {
    ReplicaRef {
        id: ReplicaId(id),
        name: Name::numbered("replica", id),
        identity: replica_key(id).public(),
    }
}

fn admit(id: u16, key_number: u16, replaces: Option<u16>) -> Change {
    let new = ReplicaRef { identity: replica_key(key_number).public(), ..replica(id) };
    Change::Admit { replica: new, address: Blob::from("host:1"), replaces: replaces.map(replica) }
}

/// All remaining members announce their keys, and the epoch ends.
fn finish_epoch(solo: &mut Solo, members: std::ops::Range<u16>) -> Vec<Arc<EpochProof>> {
    let keys = members.map(|id| solo.next_key(id, 0)).collect();
    solo.order_next_keys(solo.executed() + 1, keys);
    let end = solo.replica().agreed().next_epoch.end().expect("the epoch ends");
    solo.advance_to(end.0);
    solo.answer_start();
    solo.replica().epoch_proofs().to_vec()
}

/// An administrator's proposal was refused. In the next epoch, a client repeats it.
#[test]
fn refused_proposal_has_no_effect_later() {
    let mut solo = Solo::of(6, 1);
    administer(&mut solo, Change::Remove(replica(5))).expect("allowed");
    let basis = overview(&mut solo).basis;
    let second = approved_for(basis, &solo, 2, solo.wall(), Change::Remove(replica(4)));
    let refused = send(&mut solo, &second);
    finish_epoch(&mut solo, 0..5);
    assert_eq!(solo.epoch.number(), Epoch(1));
    assert_eq!(send(&mut solo, &second), refused);
    assert!(solo.replica().agreed().next_epoch.key_of(ReplicaId(4)).is_some(), "removed by replay");
}

#[test]
fn number_of_cancelled_admission_is_free_and_those_of_first_members_are_not() {
    let mut solo = Solo::of(5, 1);
    let mut learners_after = |change: Change| {
        let _ = administer(&mut solo, change);
        solo.replica().agreed().next_epoch.learners().to_vec()
    };
    assert_eq!(learners_after(admit(9, 9, Some(4))).len(), 1);
    assert_eq!(learners_after(admit(9, 61, None)).len(), 1, "refused");
    // Another replica could have the number 4 later, so the new one must not replace it then.
    assert_eq!(learners_after(Change::Remove(replica(4)))[0].replaces, None);
    assert_eq!(learners_after(Change::Remove(replica(9))), []);
    assert_eq!(learners_after(admit(9, 61, None)).len(), 1);
    assert_eq!(learners_after(admit(4, 62, None)).len(), 1, "refused");
}

const ME: ClientId = ClientId(0);

fn session(cluster: &Cluster) -> Session<Ed25519> {
    session_of(cluster, ProcessId(7))
}

/// A session that has submitted the operation `a`.
fn session_with_request(cluster: &Cluster, now: Instant) -> Session<Ed25519> {
    let mut session = session(cluster);
    session.submit(now, vec![Blob::from("a")]).expect("accepted");
    session
}

fn confirm(session: &mut Session<Ed25519>, cluster: &Cluster, now: Instant, by: &[u16]) {
    session.on_tick(now);
    let out = session.take_outgoing();
    let nonce = out.iter().rev().find_map(|(_, message)| match message {
        ClientMessage::Confirm(nonce) => Some(*nonce),
        _ => None,
    });
    let nonce = nonce.expect("it asks");
    for by in by {
        let body = Confirmation { client: ME, nonce, by: ReplicaId(*by) };
        let message = ToClient::Confirmed(cluster.epoch.number(), cluster.sign(body));
        let _ = session.on_message(now, ReplicaId(*by), message);
    }
    report_born(session, cluster, now);
}

/// All members answer the latest query for `valid_from`, which is one of the first.
fn report_born(session: &mut Session<Ed25519>, cluster: &Cluster, now: Instant) {
    let epoch = cluster.epoch.number();
    let executed = Seq(0);
    let bound = Seq(0);
    for by in cluster.committee.replicas() {
        for nonce in (8..12).map(Nonce) {
            let view = cluster.committee.view_for_clients(View(0));
            let _ = session.on_message(
                now,
                by,
                ToClient::Session { nonce, epoch, executed, bound, view },
            );
        }
    }
}

fn reply(number: u64, view: u64, operation: &[u8]) -> ToClient {
    ToClient::Reply(Reply {
        client: ME,
        number: RequestNumber(number),
        view: View(view),
        seq: Seq(9),
        operation: SessionId::first(ProcessId(7)).digest_of(&client_key(0).public(), operation),
        outcome: ReplyOutcome::Executed("fine".into()),
    })
}

/// Each of these replicas sends the same message.
fn deliver(session: &mut Session<Ed25519>, now: Instant, by: &[u16], message: &ToClient) {
    for by in by {
        let _ = session.on_message(now, ReplicaId(*by), message.clone());
    }
}

/// The next epoch, with a change of its configuration, and the epoch proof to it.
fn next_with(cluster: &Cluster, change: impl Fn(&mut Configuration)) -> (Cluster, EpochProof) {
    let mut configuration = cluster.configuration(40, |id| cluster.next_key(id, 0).body.key);
    change(&mut configuration);
    let epoch_proof = cluster.epoch_proof_to(&configuration, 40);
    let next = cluster
        .epoch
        .followed_by(&quorate_core::wire::encode(&configuration))
        .expect("a valid configuration");
    (cluster.in_epoch(&next), epoch_proof)
}

/// A replica names an unknown epoch, and sends the epoch proof to it.
fn follow(session: &mut Session<Ed25519>, next: &Cluster, epoch_proof: EpochProof, now: Instant) {
    let body = Confirmation { client: ME, nonce: Nonce(7), by: ReplicaId(0) };
    let _ = session.on_message(now, ReplicaId(0), ToClient::Confirmed(Epoch(1), next.sign(body)));
    session.take_outgoing();
    let epoch_proofs = ToClient::EpochProofs(vec![epoch_proof].into());
    assert_eq!(session.on_message(now, ReplicaId(0), epoch_proofs), Ok(()));
}

#[test]
fn client_accepts_results_that_new_parameters_allow() {
    let cluster = Cluster::new(4, 4, Parameters { result_bytes: 3, ..parameters() });
    let (next, epoch_proof) = next_with(&cluster, |next| next.parameters.result_bytes = 4);
    let now = Instant(1);
    let mut session = session_with_request(&cluster, now);
    follow(&mut session, &next, epoch_proof, now);
    confirm(&mut session, &next, now, &[0, 1, 2]);
    deliver(&mut session, now, &[0, 1, 2], &reply(1, 1, b"a"));
    let outcomes = session.take_outcomes();
    assert!(matches!(outcomes[..], [(_, TicketOutcome::Done(_))]), "{outcomes:?}");
}

#[test]
fn client_forgets_views_of_the_former_epoch() {
    let cluster = Cluster::new(4, 4, parameters());
    let (next, epoch_proof) = next_with(&cluster, |_| {});
    let now = Instant(1);
    let mut session = session_with_request(&cluster, now);
    confirm(&mut session, &cluster, now, &[0, 1, 2]);
    deliver(&mut session, now, &[0, 1, 2, 3], &reply(1, 11, b"a"));
    assert_eq!(session.primary(), ReplicaId(3));
    follow(&mut session, &next, epoch_proof, now);
    assert_eq!(session.primary(), next.epoch.committee().primary(View(0)));
}

/// Replica 0 was faulty in the previous epoch, and replica 1 is now.
#[test]
fn replies_of_two_epochs_do_not_count_together() {
    let cluster = Cluster::new(4, 4, parameters());
    let (next, epoch_proof) = next_with(&cluster, |_| {});
    let now = Instant(1);
    let mut session = session_with_request(&cluster, now);
    confirm(&mut session, &cluster, now, &[0, 1, 2]);
    let _ = session.on_message(now, ReplicaId(0), reply(1, 1, b"a"));
    follow(&mut session, &next, epoch_proof, now);
    confirm(&mut session, &next, now, &[0, 1, 2]);
    let _ = session.on_message(now, ReplicaId(1), reply(1, 1, b"a"));
    assert_eq!(session.take_outcomes(), []);
    let _ = session.on_message(now, ReplicaId(2), reply(1, 1, b"a"));
    assert_eq!(session.take_outcomes().len(), 1);
}

/// All members that it knows may have left, and turned faulty.
#[test]
fn client_believes_only_members_that_confirm_their_epoch() {
    let cluster = Cluster::new(4, 4, parameters());
    let now = Instant(1);
    let mut session = session_with_request(&cluster, now);
    confirm(&mut session, &cluster, now, &[0, 1]);
    assert_eq!(session.take_outgoing(), [], "the responses for `valid_from` do not count");
    confirm(&mut session, &cluster, now.plus(Span::seconds(1)), &[2]);
    assert!(matches!(session.take_outgoing()[..], [(_, ClientMessage::Request(_))]));
    let later = now.plus(Span::seconds(61));
    deliver(&mut session, later, &[0, 1, 2, 3], &reply(1, 1, b"a"));
    assert_eq!(session.take_outcomes(), [], "the confirmation has expired");
    confirm(&mut session, &cluster, later, &[0, 1, 2]);
    assert!(matches!(session.take_outcomes()[..], [.., (_, TicketOutcome::Done(_))]));
}

/// RD-8, EP-14: the confirmation must be valid when an event is believed.
#[test]
fn watch_believes_only_members_that_confirm_their_epoch() {
    let cluster = Cluster::new(4, 4, parameters());
    let mut session = session(&cluster);
    let now = Instant(1);
    let from = Position::after(1);
    let topic =
        Topic { keys: KeyRange::all(), previous: Default::default(), reports_revisions: true };
    let watch = session.watch(now, topic, from, 1_000).expect("accepted");
    let page = |through| {
        let stream = StreamId { watch: watch.0, restarts: 1 };
        let events = Default::default();
        let page =
            Page { stream, epoch: Epoch(0), spent: 0, from, events, through, is_refused: false };
        ToClient::Page(page)
    };
    for (now, through) in [(now, 2), (now.plus(Span::seconds(61)), 3)] {
        for by in (0..4).map(ReplicaId) {
            assert_eq!(session.on_message(now, by, page(through)), Ok(()));
        }
        assert_eq!(session.take_progress(now, watch), None);
        confirm(&mut session, &cluster, now, &[0, 1, 2]);
        assert!(session.take_progress(now, watch).is_some());
    }
}

/// One faulty replica sends rubbish to an idle client.
#[test]
fn idle_client_drops_unrequested_replies() {
    let cluster = Cluster::new(4, 4, parameters());
    let mut session = session(&cluster);
    let now = Instant(1);
    // Each could have as many bytes as a frame: 4,096 times 4.4 MiB.
    for _ in 0..4_096 {
        let _ = session.on_message(now, ReplicaId(3), reply(1, 0, b"rubbish"));
    }
    session.submit(now, vec![Blob::from("a")]).expect("accepted");
    report_born(&mut session, &cluster, now);
    deliver(&mut session, now, &[2, 3], &reply(1, 0, b"a"));
    session.on_tick(now);
    let nonce = Nonce(7);
    for by in [0, 1, 2] {
        let body = Confirmation { client: ME, nonce, by: ReplicaId(by) };
        let message = ToClient::Confirmed(Epoch(0), cluster.sign(body));
        assert_eq!(session.on_message(now, ReplicaId(by), message), Ok(()));
    }
    let outcomes = session.take_outcomes();
    assert!(matches!(outcomes[..], [(_, TicketOutcome::Done(_))]), "{outcomes:?}");
}

/// Otherwise, all members that it knows could be replaced before it learns of the first change.
#[test]
fn busy_client_often_asks_whether_members_changed() {
    let cluster = Cluster::new(4, 4, parameters());
    let mut session = session_with_request(&cluster, Instant(1));
    for seconds in [0, 5, 10] {
        confirm(&mut session, &cluster, Instant(1).plus(Span::seconds(seconds)), &[0, 1, 2]);
    }
}

#[test]
fn client_finds_primary_of_next_epoch() {
    let cluster = Cluster::new(4, 4, parameters());
    let (next, epoch_proof) = cluster.next_epoch(40);
    let now = Instant(1);
    let mut session = session_with_request(&cluster, now);
    follow(&mut session, &next, epoch_proof, now);
    confirm(&mut session, &next, now, &[0, 1, 2]);
    // `view_for_clients` of view 0 in epoch 1.
    deliver(&mut session, now, &[0, 1, 2], &reply(1, 1, b"a"));
    assert_eq!(session.primary(), next.epoch.committee().primary(View(0)));
}

/// GV-1: a listed client may send any commands. They must not cost much more than other requests.
#[test]
fn request_has_one_command_with_valid_and_distinct_votes() {
    let cluster = Cluster::new(4, 4, parameters());
    let verdict = |commands: &[Command]| {
        let operations: Vec<Blob> = commands.iter().map(Command::to_operation).collect();
        let operations: Vec<&[u8]> = operations.iter().map(|operation| &operation[..]).collect();
        cluster.verifier.verify(cluster.request(1, 1, 0, &operations)).err()
    };
    let changed = |change: fn(&mut quorate_message::SignedProposal)| {
        let mut command = approved(&cluster, 1, Default::default(), Change::Remove(replica(3)));
        let Command::Vote(signed) = &mut command else { panic!("{command:?}") };
        change(signed);
        verdict(&[command])
    };
    assert_eq!(changed(|_| {}), None);
    assert_eq!(verdict(&[Command::Overview, Command::Overview]), Some(DropReason::TooLarge));
    assert_eq!(
        changed(|command| command.votes = vec![command.votes[0]; 2].into()),
        Some(DropReason::Malformed)
    );
    assert_eq!(changed(|command| command.votes.0[0].admin = 1), Some(DropReason::Malformed));
    assert_eq!(changed(|command| command.proposal.id.serial = 2), Some(DropReason::BadSignature));
    assert_eq!(
        changed(|command| command.votes.0[0].verdict = quorate_message::AdminVerdict::Withdraw),
        Some(DropReason::BadSignature)
    );
    assert_eq!(
        changed(|command| command.proposal.changes = vec![Change::SetNeeded(1); 5].into()),
        Some(DropReason::TooLarge)
    );
    let huge = changed(|command| {
        command.proposal.changes.0[0] = Change::Move(replica(3), vec![0; 50_000].into())
    });
    assert_eq!(huge, Some(DropReason::TooLarge));
}

/// EP-7: five members have a quorum of four, and four members have one of three.
#[test]
fn epoch_proof_has_quorum_of_the_epoch_that_ends() {
    let mut world = World::new(5);
    change(&mut world, 1, Change::Remove(replica(4)));
    pass(&mut world, 10);
    assert_eq!(world.replica(0).epoch_proofs()[0].certificate.voters().count(), 4);
}

fn change(world: &mut World, number: u64, change: Change) {
    let basis = quorate_execution::basis_of(world.replica(1).state());
    let command = approved_for(basis, &world.cluster, number, world::START_TIME, change);
    let request = world.request(3, number, number - 1, &[&command.to_operation()]);
    world.submit_to_all(&request);
    world.pass(Span::seconds(1));
}

/// Admits a new replica in the place of a member, and starts it.
fn replace(world: &mut World, number: u64, old: u16, new: u16) {
    change(world, number, admit(new, new, Some(old)));
    let settings = world.nodes[0].settings;
    let first = world.cluster.in_epoch(&ActiveEpoch::first(Arc::clone(&world.genesis)));
    assert_eq!(world.nodes.len(), usize::from(new));
    world.nodes.push(Node::stopped(new, first, settings));
    world.lose_disk(ReplicaId(new));
}

/// Passes some time. Replicas that left stop, as their processes do.
fn pass(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        world.pass(Span::seconds(1));
        for id in world.ids() {
            if world.node(id).replica.as_ref().is_some_and(|replica| replica.is_removed()) {
                world.crash(id);
            }
        }
    }
}

/// Whether the cluster executes a new request within half a minute.
fn serves(world: &mut World) -> bool {
    let executed = |world: &World| world.running().map(|replica| replica.executed()).max();
    let before = executed(world);
    let request = world.write(0, 1);
    world.submit_to_all(&request);
    pass(world, 30);
    executed(world) > before
}

/// EP-11: the next epoch may need the votes of the new replica at once.
#[test]
fn new_replica_writes_a_state_before_it_announces_its_key() {
    let mut world = World::new(4);
    world.order(1..=10);
    replace(&mut world, 1, 3, 4);
    world.node_mut(ReplicaId(4)).holds_saves = true;
    pass(&mut world, 10);
    let epoch = |world: &World| world.node(ReplicaId(0)).replica().epoch().number();
    assert_eq!(epoch(&world), Epoch(0));
    world.release_saves(ReplicaId(4));
    pass(&mut world, 10);
    assert_eq!(epoch(&world), Epoch(1));
}

#[test]
fn new_replica_takes_the_place_of_another() {
    let mut world = World::new(4);
    replace(&mut world, 1, 3, 4);
    pass(&mut world, 10);
    assert!(world.is_voting(ReplicaId(4)));
    assert!(world.nodes[3].replica.is_none());
}

/// The replica that left still has the lease in its state, but must not report its end.
#[test]
fn lease_keeps_no_timer_running_on_replica_that_left() {
    let mut world = World::new(4);
    let grant = KvOperation::Lease(LeaseOperation::Grant(LeaseId(7), Span::seconds(1_000)));
    let request = world.request(0, 1, 0, &[&grant.to_bytes()]);
    world.submit_to_all(&request);
    replace(&mut world, 1, 3, 4);
    pass(&mut world, 10);
    assert!(world.is_voting(ReplicaId(4)));
}

/// The members delete a state soon after the next one. Replica 0 has stopped, and answers no fetch.
#[test]
#[ignore = "slow without optimization"]
fn new_replica_joins_while_clients_write() {
    let mut world = World::new(4);
    replace(&mut world, 1, 0, 4);
    pass(&mut world, 10);
    assert_eq!(world.replica(2).epoch().number(), Epoch(1));
    assert!(world.nodes[0].replica.is_none());
    let writes = |world: &mut World, numbers: std::ops::Range<u64>| {
        for number in numbers {
            let request = world.request(0, number, number - 1, &[&put("a", "x")]);
            world.submit_to_all(&request);
            world.pass(Span::milliseconds(10));
        }
    };
    writes(&mut world, 1..100);
    replace(&mut world, 2, 1, 5);
    writes(&mut world, 100..600);
    assert_eq!(world.replica(2).epoch().number(), Epoch(2));
}

/// Replica 0 of seven has crashed, and answers no fetch.
#[test]
#[ignore = "slow without optimization"]
fn replica_returns_while_clients_write() {
    let mut world = World::new(7);
    world.isolate(ReplicaId(2));
    world.crash(ReplicaId(0));
    for number in 1..400 {
        let request = world.request(0, number, number - 1, &[&put("a", "x")]);
        world.submit_to_all(&request);
        world.pass(Span::milliseconds(20));
        if number == 200 {
            assert!(world.replica(1).executed() > Seq(50));
            world.heal();
        }
    }
    assert!(world.replica(2).executed().plus(8) > world.replica(1).executed());
}

/// Otherwise, old messages could tell the replica that it has left, and it would stop.
#[test]
fn member_that_left_cannot_return_with_its_key() {
    let mut solo = Solo::of(5, 1);
    administer(&mut solo, Change::Remove(replica(4))).expect("allowed");
    finish_epoch(&mut solo, 0..4);
    for (key, joins) in [(4, 0), (60, 1)] {
        let _ = administer(&mut solo, admit(5, key, None));
        assert_eq!(solo.replica().agreed().next_epoch.learners().len(), joins);
    }
}

/// Replica 2 misses the change. Afterwards, the only one with the first state must help two others.
#[test]
#[ignore = "slow without optimization"]
fn one_replica_with_the_state_is_enough_to_start_an_epoch() {
    let mut world = World::new(4);
    world.isolate(ReplicaId(2));
    replace(&mut world, 1, 3, 4);
    for _ in 0..2_000 {
        world.pass(Span::milliseconds(100));
        if world.replica(1).epoch().number() == Epoch(1) {
            break;
        }
    }
    world.crash(ReplicaId(0));
    world.heal();
    pass(&mut world, 30);
    assert!(serves(&mut world));
}

/// The file takes effect at the next start.
fn copy_cluster_file(world: &mut World, from: u16, to: u16) {
    let epoch_proofs =
        world.replica(from).epoch_proofs().iter().map(|proof| EpochProof::clone(proof));
    world.node_mut(ReplicaId(to)).cluster = world.cluster.with_file(epoch_proofs.collect());
}

/// EP-9, EP-13: removed founders neither feed it nor get its data.
#[test]
fn replica_with_empty_disk_starts_in_the_latest_epoch_of_its_file() {
    let mut world = World::new(4);
    for (number, old, new) in [(1, 3, 4), (2, 0, 5)] {
        replace(&mut world, number, old, new);
        pass(&mut world, 10);
    }
    world.isolate(ReplicaId(2));
    copy_cluster_file(&mut world, 4, 2);
    world.lose_disk(ReplicaId(2));
    let contacts: Vec<u16> = world.replica(2).contacts().map(|contact| contact.id.0).collect();
    assert_eq!(contacts, [0, 1, 2, 4, 5]);
    assert!(world.replica(2).departed().eq([ReplicaId(0)]));
    world.restart(ReplicaId(2));
    world.heal();
    pass(&mut world, 30);
    assert!(world.is_voting(ReplicaId(2)));
}

/// Replica 2 misses two changes. Then the only member that it knows crashes. It finds the others by
/// the epoch proofs in a current cluster file.
#[test]
#[ignore = "slow without optimization"]
fn replica_that_missed_two_changes_returns() {
    let mut world = World::new(4);
    world.isolate(ReplicaId(2));
    replace(&mut world, 1, 3, 4);
    pass(&mut world, 160);
    assert_eq!(world.replica(1).epoch().number(), Epoch(1));
    replace(&mut world, 2, 0, 5);
    pass(&mut world, 160);
    assert_eq!(world.replica(1).epoch().number(), Epoch(2));
    world.crash(ReplicaId(1));
    copy_cluster_file(&mut world, 4, 2);
    world.restart(ReplicaId(2));
    world.heal();
    pass(&mut world, 60);
    assert!(serves(&mut world), "2, 4 and 5 are correct, and a quorum");
}

/// All replicas restart while the new one waits for the epoch.
#[test]
#[ignore = "slow without optimization"]
fn all_replicas_restart_before_the_epoch_of_a_new_one() {
    let mut world = World::new(4);
    world.isolate(ReplicaId(2));
    replace(&mut world, 1, 3, 4);
    pass(&mut world, 5);
    change(&mut world, 2, Change::Move(replica(0), Blob::from("host:2")));
    for id in [0, 1, 3, 4] {
        world.restart(ReplicaId(id));
        world.pass(Span::seconds(2));
    }
    pass(&mut world, 140);
    assert!(world.is_voting(ReplicaId(4)));
    world.heal();
    world.crash(ReplicaId(0));
    pass(&mut world, 40);
    assert!(serves(&mut world));
}

/// Exchanges messages between a client and these replicas until both are silent.
fn talk(world: &mut World, session: &mut Session<Ed25519>, with: &[u16]) {
    for _ in 0..20 {
        session.on_tick(world.now);
        world.to_clients.clear();
        for (to, message) in session.take_outgoing() {
            for id in with.iter().copied().map(ReplicaId) {
                let is_addressed = match to {
                    client::Recipient::All => true,
                    client::Recipient::One(one) => one == id,
                };
                if is_addressed {
                    let checked = world.node(id).verifier.client(message.clone());
                    world.client_input(ME, id, checked.expect("a valid message"));
                }
            }
        }
        let answers = std::mem::take(&mut world.to_clients);
        if answers.is_empty() {
            return;
        }
        for (from, client, message) in answers {
            if client == ME {
                let _ = session.on_message(world.now, from, message);
            }
        }
    }
}

/// A new replica takes the place of 3. A client that still knows epoch 0 must not read a value that
/// was overwritten in epoch 1.
#[test]
fn client_of_former_epoch_reads_no_old_value() {
    let mut world = World::new(4);
    let old = world.request(1, 1, 0, &[&put("k", "old")]);
    world.submit_to_all(&old);
    world.pass(Span::milliseconds(500));
    let mut session = session(&world.cluster);
    session.read(world.now, Blob::from(get("k"))).expect("accepted");
    talk(&mut world, &mut session, &[0, 1, 2, 3]);
    assert_eq!(session.take_outcomes().len(), 1, "and epoch 0 is confirmed");

    // Replica 3 is correct, and only slow.
    world.isolate(ReplicaId(3));
    replace(&mut world, 1, 3, 4);
    world.wait("epoch 1", |world| {
        [0, 1, 2, 4]
            .map(ReplicaId)
            .iter()
            .all(|id| world.node(*id).epoch.number() == Epoch(1) && world.is_voting(*id))
    });
    // Replica 2 is correct, and slow from now on.
    world.isolate(ReplicaId(2));
    world.to_clients.clear();
    let new = world.request(1, 2, 1, &[&put("k", "new")]);
    for id in [0, 1, 4] {
        world.submit(&new, ReplicaId(id));
    }
    world.wait("the write is accepted", |world| world.replies(1, 2).len() >= 3);

    // Replica 1 is faulty: it repeats the answer of 2.
    session.read(world.now, Blob::from(get("k"))).expect("accepted");
    let out = session.take_outgoing();
    world.to_clients.clear();
    for (_, message) in out {
        for id in [2, 3].map(ReplicaId) {
            let checked = world.node(id).verifier.client(message.clone()).expect("valid");
            world.client_input(ME, id, checked);
        }
    }
    for (from, _, message) in std::mem::take(&mut world.to_clients) {
        let _ = session.on_message(world.now, from, message.clone());
        if from == ReplicaId(2) {
            let _ = session.on_message(world.now, ReplicaId(1), message);
        }
    }
    let outcomes = session.take_outcomes();
    assert!(outcomes.is_empty(), "read an old value: {outcomes:?}");
}
