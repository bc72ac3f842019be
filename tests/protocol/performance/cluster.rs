//! Four replicas and a client in lockstep: each message arrives one step after it was sent.
//!
//! Unlike [`world::World`], this keeps no copies of messages, which would count as allocations.

use crate::counters::{Counter, CountingScheme, CountingSigner};
use crate::node::Node;
use bytes::Bytes;
use quorate_core::types::{
    ClientId, ClientProcess, Instant, ProcessId, ReplicaId, Seq, Span, Timestamp,
};
use quorate_core::wire;
use quorate_replica::{Now, Participation, Remote};
use quorate_session::{Recipient, Session, Setup, TicketOutcome};
use std::mem::take;

const REPLICAS: u16 = 4;

pub const CLIENT: ClientProcess = ClientProcess { client: ClientId(0), process: ProcessId(1) };

/// The delay of a message. So short that no periodic message falls into a load.
const STEP: Span = Span::microseconds(100);

/// Maximum steps that the cluster waits for a condition.
const MAX_STEPS: usize = 10_000;

/// The frames that were sent in this step.
#[derive(Default)]
pub struct Network {
    to_replicas: [Vec<(Remote, Bytes)>; REPLICAS as usize],
    to_client: Vec<(ReplicaId, Bytes)>,
}

impl Network {
    pub fn send_to_replica(&mut self, from: Remote, to: ReplicaId, frame: &Bytes) {
        let (messages, bytes) = match from {
            Remote::Replica(_) => (Counter::PeerMessages, Counter::PeerBytes),
            Remote::Client(_) => (Counter::MessagesFromClient, Counter::BytesFromClient),
        };
        messages.add(1);
        bytes.add(frame.len());
        self.to_replicas[usize::from(to.0)].push((from, frame.clone()));
    }

    pub fn send_to_client(&mut self, from: ReplicaId, frame: Bytes) {
        Counter::MessagesToClient.add(1);
        Counter::BytesToClient.add(frame.len());
        self.to_client.push((from, frame));
    }
}

pub fn replica_ids() -> impl Iterator<Item = ReplicaId> {
    (0..REPLICAS).map(ReplicaId)
}

pub struct Cluster {
    nodes: Vec<Node>,
    pub session: Session<CountingScheme>,
    network: Network,
    pub now: Instant,
}

pub fn clocks(instant: Instant) -> Now {
    Now { instant, wall: Timestamp(world::START_TIME.0 + instant.0) }
}

impl Cluster {
    /// Starts a cluster with the default settings, and waits until all replicas vote.
    pub fn start() -> Cluster {
        let genesis = world::Cluster::new(REPLICAS, 1, world::parameters()).genesis;
        let now = Instant(1_000_000);
        let mut network = Network::default();
        let start = |id| Node::start(id, &genesis, clocks(now), &mut network);
        let nodes = replica_ids().map(start).collect();
        let setup = Setup {
            client: CLIENT.client,
            signer: Box::new(CountingSigner(world::client_key(CLIENT.client.0))),
            genesis,
            scheme: CountingScheme,
        };
        let session = Session::new(setup, Default::default(), CLIENT.process);
        let mut cluster = Cluster { nodes, session, network, now };
        cluster.step_until("all replicas vote", |cluster| {
            cluster.nodes.iter().all(|node| *node.replica.participation() == Participation::Voting)
        });
        cluster
    }

    /// The checkpoint that is stable at all replicas.
    pub fn stable(&self) -> Seq {
        self.nodes.iter().map(|node| node.replica.stable()).min().expect("replicas")
    }

    /// Runs until the session's only request has an outcome, and all messages have arrived.
    pub fn complete_request(&mut self) -> TicketOutcome {
        self.send_requests();
        let mut outcome = None;
        let steps = self.step_until("an outcome", |cluster| {
            outcome = cluster.session.take_outcomes().pop();
            outcome.is_some()
        });
        Counter::MessageDelays.add(steps);
        self.step_until("silence", |Cluster { nodes, network, .. }| {
            network.to_client.is_empty()
                && network.to_replicas.iter().all(Vec::is_empty)
                && nodes.iter().all(Node::is_idle)
        });
        outcome.expect("awaited above").1
    }

    /// Returns the number of steps.
    fn step_until(&mut self, condition: &str, mut holds: impl FnMut(&mut Self) -> bool) -> usize {
        for steps in 0..MAX_STEPS {
            if holds(self) {
                return steps;
            }
            self.step();
        }
        panic!("not within {MAX_STEPS} steps: {condition}");
    }

    fn step(&mut self) {
        self.now = self.now.plus(STEP);
        let Network { to_replicas, to_client } = take(&mut self.network);
        for (node, frames) in self.nodes.iter_mut().zip(to_replicas) {
            node.step(clocks(self.now), frames, &mut self.network);
        }
        for (from, frame) in to_client {
            let message = wire::decode(&frame, wire::MAX_BYTES).expect("a valid message");
            // The session rejects the answers that arrive after it has enough.
            let _ = self.session.on_message(self.now, from, message);
        }
        if self.session.next_deadline().is_some_and(|due| due <= self.now) {
            self.session.on_tick(self.now);
        }
        self.send_requests();
    }

    fn send_requests(&mut self) {
        for (to, message) in self.session.take_outgoing() {
            let frame = wire::encode(&message).into();
            for id in replica_ids().filter(|id| to == Recipient::All || to == Recipient::One(*id)) {
                self.network.send_to_replica(Remote::Client(CLIENT), id, &frame);
            }
        }
    }
}
