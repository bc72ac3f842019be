//! Sessions (rules CL-13 to CL-16): client processes and replicas of the production code.

use quorate_core::crypto::Ed25519;
use quorate_core::types::{ClientId, ProcessId, Seq, SessionId, Span, View};
use quorate_kv::KvResult;
use quorate_message::{ClientMessage, Parameters, Request, Signed};
use quorate_replica::ReplicaSettings;
use quorate_session as client;
use quorate_session::{ReadSource, Recipient, Session, Setup, TicketOutcome};
use quorate_state::SessionRefusal;
use std::sync::Arc;
use world::solo::{Solo, get, put};
use world::{Cluster, R0, R1, World, client_key, parameters};

fn world_with_one_session() -> World {
    World::with(4, Parameters { client_sessions: 1, ..parameters() }, ReplicaSettings::default())
}

/// CL-13, K2: the operation is executed, its replies are lost, and a sibling evicts the session.
#[test]
fn evicted_process_continues_without_executing_its_operation_twice() {
    let mut world = world_with_one_session();
    let mut evicted = Caller::new(&world, 1);
    let mut sibling = Caller::new(&world, 2);
    evicted.put(&mut world, "first");
    let request = evicted.sign(&world, "old");
    evicted.send(&mut world, request);
    world.deliver_all();
    sibling.put(&mut world, "new");
    let unknown = TicketOutcome::Unknown { declined: Some(SessionRefusal::Expired) };
    assert_eq!(evicted.outcome(&mut world), unknown);
    assert_eq!(evicted.read(&mut world), "new");
    evicted.put(&mut world, "next");
    assert_eq!(sibling.read(&mut world), "next");
}

/// CL-16
#[test]
fn idle_process_does_not_notice_its_eviction() {
    let mut world = world_with_one_session();
    let mut idle = Caller::new(&world, 1);
    let mut sibling = Caller::new(&world, 2);
    assert_eq!(idle.put(&mut world, "first"), Seq(1), "no extra ordered round");
    sibling.put(&mut world, "second");
    world.pass(Span::seconds(2));
    assert_eq!(idle.put(&mut world, "third"), Seq(3));
}

/// CL-14, K9: the later operation belongs to the same session, or to a new one.
#[test]
fn later_operation_fences_an_abandoned_one() {
    for pause in [0, 3] {
        let mut world = World::new(4);
        let mut caller = Caller::new(&world, 1);
        caller.put(&mut world, "first");
        let ticket = caller.session.submit(world.now, vec![put("k", "late").into()]);
        let delayed = caller.session.take_outgoing();
        assert!(caller.session.abandon(world.now, ticket.expect("within the limits")));
        world.pass(Span::seconds(pause));
        caller.put(&mut world, "last");
        caller.send(&mut world, delayed);
        world.deliver_all();
        assert_eq!(caller.read(&mut world), "last");
    }
}

fn request(cluster: &Cluster, process: u128, valid_from: u64) -> Signed<Request> {
    let session = SessionId { process: ProcessId(process), valid_from: Seq(valid_from) };
    cluster.sign(Request { session, ..cluster.write(0, 1).body })
}

/// CL-14: the primary drops the request, or orders it without effect. The backups must not wait for
/// it.
#[test]
fn expired_and_future_requests_leave_the_pool() {
    let mut world = world_with_one_session();
    world.submit(&request(&world, 1, 1), R0);
    world.deliver_all();
    world.lose(|flight| matches!(flight.message, quorate_message::PeerMessage::Relay(_)));
    world.submit(&request(&world, 2, 1), R1);
    world.submit(&request(&world, 3, 2), R0);
    world.submit_to_all(&request(&world, 4, 1_000));
    world.pass(Span::seconds(30));
    assert!(world.running().all(|replica| replica.memory_usage().waiting == 0));
    assert_eq!((world.views(), world.replies(0, 1).len()), (vec![View(0); 4], 8));
}

/// CL-14: no batch has a request of the waiting session, so only the eviction can remove it.
#[test]
fn eviction_removes_waiting_requests_of_other_sessions_immediately() {
    let parameters = Parameters { client_sessions: 1, ..parameters() };
    let mut solo = Solo::with(4, 1, parameters, ReplicaSettings::default());
    solo.decide_requests(1, &[&request(&solo, 1, 1)]);
    let waiting = request(&solo, 2, 1);
    solo.submit(&waiting);
    assert_ne!(solo.replica().memory_usage().waiting, 0);

    solo.decide_requests(2, &[&request(&solo, 3, 2)]);
    assert_eq!(solo.replica().memory_usage().waiting, 0);
}

/// The session of a process of client 0.
pub fn session_of(cluster: &Cluster, process: ProcessId) -> Session<Ed25519> {
    let setup = Setup {
        client: ClientId(0),
        signer: Box::new(client_key(0)),
        genesis: Arc::clone(&cluster.genesis),
        scheme: Ed25519,
    };
    Session::new(setup, client::ClientSettings::default(), process)
}

/// A process of client 0. It also receives the messages for its siblings.
struct Caller {
    session: Session<Ed25519>,
}

impl Caller {
    fn new(world: &World, process: u128) -> Caller {
        Caller { session: session_of(world, ProcessId(process)) }
    }

    fn send(&self, world: &mut World, messages: Vec<(Recipient, ClientMessage)>) {
        for (to, message) in messages {
            for id in world.ids().filter(|id| to == Recipient::All || to == Recipient::One(*id)) {
                let checked = world.verifier.client(message.clone()).expect("well signed");
                world.client_input(ClientId(0), id, checked);
            }
        }
    }

    /// Delivers all messages between the client and the replicas.
    fn exchange_messages(&mut self, world: &mut World) {
        self.session.on_tick(world.now);
        let outgoing = self.session.take_outgoing();
        self.send(world, outgoing);
        world.deliver_all();
        for (from, _, message) in std::mem::take(&mut world.to_clients) {
            let _ = self.session.on_message(world.now, from, message);
        }
    }

    /// Submits a write in the current session, and returns its messages.
    fn sign(&mut self, world: &World, value: &str) -> Vec<(Recipient, ClientMessage)> {
        self.session.submit(world.now, vec![put("k", value).into()]).expect("within the limits");
        self.session.take_outgoing()
    }

    /// Runs until the last operation has an outcome.
    fn outcome(&mut self, world: &mut World) -> TicketOutcome {
        for _ in 0..1_000 {
            self.exchange_messages(world);
            if let Some((_, outcome)) = self.session.take_outcomes().pop() {
                return outcome;
            }
            world.pass(Span::milliseconds(20));
            self.session.on_tick(world.now);
        }
        panic!("the operation has no outcome")
    }

    /// Writes a value, and returns the number at which it was executed.
    fn put(&mut self, world: &mut World, value: &str) -> Seq {
        self.session.submit(world.now, vec![put("k", value).into()]).expect("within the limits");
        match self.outcome(world) {
            TicketOutcome::Done(done) => done[0].seq,
            other => panic!("{other:?}"),
        }
    }

    /// Reads the value by a quorum read.
    fn read(&mut self, world: &mut World) -> String {
        self.session.read(world.now, get("k").into()).expect("within the limits");
        let TicketOutcome::Read(answer) = self.outcome(world) else { panic!("not a read") };
        assert!(matches!(answer.how, ReadSource::Quorum { .. }));
        let found = KvResult::from_bytes(&answer.result).expect("a result");
        String::from_utf8_lossy(&found.items()[0].value).into_owned()
    }
}
