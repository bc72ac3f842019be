//! Four replicas and a client in lockstep: each message arrives one step after it was sent.
//!
//! Unlike [`world::World`], this keeps no copies of messages, which would count as allocations.

use crate::counters::{Counter, CountingScheme, CountingSigner};
use bytes::Bytes;
use quorate_core::types::{
    ClientId, ClientProcess, Instant, Nonce, ProcessId, ReplicaId, Seq, Span, Timestamp,
};
use quorate_core::wire;
use quorate_kv::KeyValue;
use quorate_message::{Received, VerifiedGenesis, Verifier};
use quorate_replica::{
    DiskContents, Durable, Effects, Input, Now, Outgoing, Participation, Remote, Replica,
    StartOptions, To,
};
use quorate_session::{Recipient, Session, Setup, TicketOutcome};
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

const REPLICAS: u16 = 4;

const CLIENT: ClientProcess = ClientProcess { client: ClientId(0), process: ProcessId(1) };

/// The delay of a message. So short that no periodic message falls into a load.
const STEP: Span = Span::microseconds(100);

/// Maximum steps that the cluster waits for a condition.
const MAX_STEPS: usize = 10_000;

/// The frames that were sent in this step.
#[derive(Default)]
struct Network {
    to_replicas: [Vec<(Remote, Bytes)>; REPLICAS as usize],
    to_client: Vec<(ReplicaId, Bytes)>,
}

impl Network {
    fn send_to_replica(&mut self, from: Remote, to: ReplicaId, frame: &Bytes) {
        let (messages, bytes) = match from {
            Remote::Replica(_) => (Counter::PeerMessages, Counter::PeerBytes),
            Remote::Client(_) => (Counter::MessagesFromClient, Counter::BytesFromClient),
        };
        messages.add(1);
        bytes.add(frame.len());
        self.to_replicas[usize::from(to.0)].push((from, frame.clone()));
    }

    fn send_to_client(&mut self, from: ReplicaId, frame: Bytes) {
        Counter::MessagesToClient.add(1);
        Counter::BytesToClient.add(frame.len());
        self.to_client.push((from, frame));
    }
}

fn replica_ids() -> impl Iterator<Item = ReplicaId> {
    (0..REPLICAS).map(ReplicaId)
}

/// Drives a replica as the event loop of `quorate-node` does.
struct Node {
    replica: Replica,
    verifier: Verifier<CountingScheme>,
    /// What the disk reports in the next step.
    from_disk: Vec<Input>,
    /// The encoded records since the last sync.
    unsynced: Vec<u8>,
}

impl Node {
    fn start(id: ReplicaId, genesis: &Arc<VerifiedGenesis>, now: Now, out: &mut Network) -> Node {
        let verifier = |epoch: &_| Verifier::for_epoch(Arc::clone(epoch), CountingScheme);
        let disk =
            DiskContents::verify(Arc::clone(genesis), vec![], vec![], BTreeMap::new(), verifier);
        let options = StartOptions {
            id,
            settings: Default::default(),
            identity: CountingSigner::from_seed(&world::replica_key(id.0).seed()),
            create_signer: CountingSigner::from_seed,
            first_secret: Some(world::voting_secret(id, 0)),
            random: Box::new(|| world::RANDOM),
            service: Arc::new(KeyValue),
            nonce: Nonce(id.0.into()),
        };
        let (replica, effects) =
            Replica::start(now, options, disk.expect("an empty disk")).expect("a first start");
        let verifier = verifier(replica.epoch());
        let mut node = Node { replica, verifier, from_disk: Vec::new(), unsynced: Vec::new() };
        node.carry_out(now, effects, out);
        node
    }

    fn step(&mut self, now: Now, frames: Vec<(Remote, Bytes)>, out: &mut Network) {
        let mut inputs = take(&mut self.from_disk);
        inputs.extend(self.verify(frames));
        let mut effects = Effects::default();
        for input in inputs {
            effects.merge(self.replica.handle(now, input));
        }
        if self.replica.next_deadline() <= now.instant {
            effects.merge(self.replica.handle(now, Input::Tick));
        }
        self.carry_out(now, effects, out);
    }

    fn verify(&self, frames: Vec<(Remote, Bytes)>) -> impl Iterator<Item = Input> + use<> {
        let decode = |(from, frame): (Remote, Bytes)| {
            let message = match from {
                Remote::Replica(_) => self.verifier.decode_peer(&frame),
                Remote::Client(_) => self.verifier.decode_client(&frame),
            };
            (from, message.expect("a valid message"))
        };
        let verdicts = self.verifier.verify_messages(frames.into_iter().map(decode).collect());
        verdicts.into_iter().map(|(from, verdict)| {
            match (from, verdict.expect("valid signatures")) {
                (Remote::Replica(from), Received::Peer(epoch, message)) => {
                    Input::Peer { from, epoch, message }
                }
                (Remote::Client(from), Received::Client(message)) => {
                    Input::Client { from, message }
                }
                _ => unreachable!("frames are decoded by the kind of their sender"),
            }
        })
    }

    fn carry_out(&mut self, now: Now, mut effects: Effects, out: &mut Network) {
        while let checks = effects.take_checks()
            && !checks.is_empty()
        {
            for checked in self.verifier.check_all(checks) {
                effects.merge(self.replica.handle(now, Input::BatchChecked(checked)));
            }
        }
        effects.make_deferred_answers();
        let mut parts = effects.into_parts();
        let head = parts.compaction.iter().flat_map(|compaction| &compaction.head);
        let before = self.unsynced.len();
        head.chain(&parts.records).for_each(|it| wire::encode_into(it, &mut self.unsynced));
        Counter::LogBytes.add(self.unsynced.len() - before);
        let outputs = parts.after_sync.try_release().unwrap_or_else(|| {
            Counter::Syncs.add(usize::from(!self.unsynced.is_empty()));
            self.unsynced.clear();
            parts.after_sync.release(&Durable::after_sync())
        });
        Counter::LedgerBytes.add(outputs.archive.iter().map(wire::size).sum());
        parts.immediate.into_iter().chain(outputs.messages).for_each(|it| self.send(it, out));
        self.from_disk.extend(outputs.saves.iter().map(|save| Input::Saved(save.seq, save.digest)));
    }

    fn send(&mut self, outgoing: Outgoing, out: &mut Network) {
        let own = self.replica.id();
        match outgoing {
            Outgoing::Peer(to, epoch, message) => {
                let frame = message.to_frame(epoch).into();
                let is_recipient =
                    |id: &ReplicaId| to == To::Peer(*id) || to == To::Everyone && *id != own;
                for id in replica_ids().filter(is_recipient) {
                    out.send_to_replica(Remote::Replica(own), id, &frame);
                }
            }
            Outgoing::Client(_, message) => out.send_to_client(own, wire::encode(&message).into()),
            Outgoing::Reserved(view, up_to) => self.from_disk.push(Input::Reserved(view, up_to)),
        }
    }
}

pub struct Cluster {
    nodes: Vec<Node>,
    pub session: Session<CountingScheme>,
    network: Network,
    pub now: Instant,
}

fn clocks(instant: Instant) -> Now {
    Now { instant, wall: Timestamp(world::START_TIME.0 + instant.0) }
}

impl Cluster {
    /// Starts a cluster with the default settings, and waits until all replicas vote.
    pub fn start() -> Cluster {
        let genesis = world::Cluster::new(REPLICAS, 1, world::parameters()).genesis;
        let (now, mut network) = (Instant(1_000_000), Network::default());
        let start = |id| Node::start(id, &genesis, clocks(now), &mut network);
        let nodes = replica_ids().map(start).collect();
        let setup = Setup {
            client: CLIENT.client,
            signer: Box::new(CountingSigner(world::client_key(CLIENT.client.0))),
            genesis,
            service: Arc::new(KeyValue),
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
                && nodes.iter().all(|node| node.from_disk.is_empty())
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
