//! Sessions of clients (rules CL-2, CL-9): client sessions and replicas of the production code.

use quorate_core::crypto::Ed25519;
use quorate_core::types::{ClientId, Nonce, RequestNumber, Seq, Span};
use quorate_kv::{KeyValue, KvResult};
use quorate_message::{ClientMessage, Parameters};
use quorate_replica::Settings;
use quorate_session as client;
use quorate_session::{ReadSource, Recipient, Session, Setup, Start, TicketOutcome};
use std::sync::Arc;
use world::solo::{get, put};
use world::{World, client_key, parameters};

/// K2, CL-2: a client's last request is delayed, and its process ends. The next process has an older
/// session file, uses the number of that request again, and sends the same operation.
/// Meanwhile the old request was executed, and another client wrote a different value. The second
/// process must not take the old result for its own.
#[test]
fn result_of_earlier_session_is_not_taken_for_new_request() {
    let parameters = Parameters { client_window: 8, bundle_operations: 4, ..parameters() };
    let mut world = World::with(4, parameters, Settings::default());
    let mut first = Caller::new(&world, 0, Start::New, 1);
    for number in 1..=8 {
        first.put(&mut world, &number.to_string());
    }
    first.session.submit(world.now, vec![put("k", "old").into()]).expect("the session is ready");
    let delayed = first.session.take_outgoing();

    let known = RequestNumber(8);
    let mut second = Caller::new(&world, 0, Start::Continue { used: known, executed: known }, 2);
    first.send(&mut world, delayed);
    world.deliver_all();
    world.to_clients.clear();
    let mut other = Caller::new(&world, 1, Start::New, 3);
    let new = other.put(&mut world, "new");
    let old = second.put(&mut world, "old");
    assert!(old > new, "{old} is before {new}, which was finished first");
    assert_eq!(other.read(&mut world), "old");
}

/// CL-9: a request with a high number is delayed. The next process has lost its numbers, learns new ones, and
/// ends before it has skipped the former ones. A third process continues, and sends two operations.
/// After them, the delayed request must have no effect.
#[test]
fn second_operation_voids_former_request_across_two_restarts() {
    let parameters = Parameters { client_window: 8, bundle_operations: 4, ..parameters() };
    let mut world = World::with(4, parameters, Settings::default());
    let start = Start::Continue { used: RequestNumber(13), executed: RequestNumber(0) };
    let mut first = Caller::new(&world, 0, start, 1);
    first.session.submit(world.now, vec![put("k", "late").into()]).expect("the session is ready");
    let delayed = first.session.take_outgoing();

    let mut second = Caller::new(&world, 0, Start::Lost, 2);
    second.await_numbers(&mut world);
    let mut third = Caller::new(&world, 0, second.session.resume_point(), 3);
    third.await_numbers(&mut world);
    third.put(&mut world, "one");
    third.put(&mut world, "two");

    first.send(&mut world, delayed);
    world.deliver_all();
    assert_eq!(third.read(&mut world), "two");
}

/// A client process.
struct Caller {
    id: ClientId,
    session: Session<Ed25519>,
}

impl Caller {
    fn new(world: &World, id: u32, start: Start, nonce: u64) -> Caller {
        let setup = Setup {
            client: ClientId(id),
            signer: Box::new(client_key(id)),
            genesis: Arc::clone(&world.genesis),
            service: Arc::new(KeyValue),
            scheme: Ed25519,
        };
        let settings = client::Settings::default();
        let session = Session::new(world.now, setup, settings, start, Nonce(nonce));
        Caller { id: ClientId(id), session }
    }

    fn send(&self, world: &mut World, messages: Vec<(Recipient, ClientMessage)>) {
        for (to, message) in messages {
            for id in world.ids().filter(|id| to == Recipient::All || to == Recipient::One(*id)) {
                let checked = world.verifier.client(message.clone()).expect("well signed");
                world.client_input(self.id, id, checked);
            }
        }
    }

    /// Delivers all messages between the client and the replicas.
    fn exchange_messages(&mut self, world: &mut World) {
        self.session.on_tick(world.now);
        let outgoing = self.session.take_outgoing();
        self.send(world, outgoing);
        world.deliver_all();
        for (from, to, message) in std::mem::take(&mut world.to_clients) {
            if to == self.id {
                let _ = self.session.on_message(world.now, from, message);
            }
        }
    }

    /// Runs until the session accepts operations.
    fn await_numbers(&mut self, world: &mut World) {
        for _ in 0..1_000 {
            if self.session.is_ready() {
                return;
            }
            self.exchange_messages(world);
            world.pass(Span::milliseconds(20));
        }
        panic!("the session learns no numbers")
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
        self.session.submit(world.now, vec![put("k", value).into()]).expect("the session is ready");
        match self.outcome(world) {
            TicketOutcome::Done(done) => done[0].seq,
            other => panic!("{other:?}"),
        }
    }

    /// Reads the value by a quorum read.
    fn read(&mut self, world: &mut World) -> String {
        self.session.read(world.now, get("k").into()).expect("the session is ready");
        let TicketOutcome::Read(answer) = self.outcome(world) else { panic!("not a read") };
        assert!(matches!(answer.how, ReadSource::Quorum { .. }));
        let found = KvResult::from_bytes(&answer.result).expect("a result");
        String::from_utf8_lossy(&found.items()[0].value).into_owned()
    }
}
