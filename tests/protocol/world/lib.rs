//! A cluster in memory, controlled step by step: the replicas of all tests outside `src`.
//!
//! Replicas, signatures and encoding are real. Network, disks and clocks are simulated. Nothing
//! happens by itself: a test delivers messages and lets time pass.

pub mod certificates;
pub mod cluster;
pub mod faulty;
pub mod ledger;
pub mod node;
pub mod show;
pub mod solo;

pub use cluster::*;
pub use node::*;

use quorate_core::types::{ClientId, Digest, Epoch, Instant, ReplicaId, Span, View};
use quorate_message::{
    Batch, ClientMessage, DropReason, Parameters, PeerMessage, Request, Signed, ToClient,
    VerifiedClientMessage,
};
use quorate_replica::{Input, Notice, Now, Outgoing, Participation, Replica, ReplicaSettings, To};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Deref, RangeInclusive};

pub const R0: ReplicaId = ReplicaId(0);
pub const R1: ReplicaId = ReplicaId(1);
pub const R2: ReplicaId = ReplicaId(2);
pub const R3: ReplicaId = ReplicaId(3);

/// A message between replicas.
#[derive(Clone, Debug)]
pub struct Flight {
    pub from: ReplicaId,
    pub to: ReplicaId,
    /// The epoch that the message names.
    pub epoch: Epoch,
    pub message: PeerMessage,
    /// Whether a test made up the message. Otherwise the replica sent it.
    pub crafted: bool,
}

/// Selects messages of the network.
type Selector = Box<dyn Fn(&Flight) -> bool>;

/// What the network does with the messages that a rule selects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Lost,
    Held,
}

/// How a faulty replica changes a message; false if it does not send the message.
pub type Behaviour = Box<dyn Fn(&mut Flight) -> bool>;

pub struct World {
    /// The cluster in the latest epoch that a replica has begun.
    pub cluster: Cluster,
    pub nodes: Vec<Node>,
    /// The messages that were sent, and not delivered yet.
    pub network: VecDeque<Flight>,
    rules: Vec<(Fate, Selector)>,
    /// The messages that the network holds.
    pub held: Vec<Flight>,
    pub behaviours: Vec<(ReplicaId, Behaviour)>,
    pub to_clients: Vec<(ReplicaId, ClientId, ToClient)>,
    /// All notices of all replicas, in order.
    pub notices: Vec<(ReplicaId, Notice)>,
    /// All messages that were ever sent.
    pub history: Vec<Flight>,
    /// All batches that were ever sent, by digest.
    pub batches: BTreeMap<Digest, Batch>,
    pub now: Instant,
}

/// A world signs messages of all members of its cluster.
impl Deref for World {
    type Target = Cluster;
    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

/// Parameters with which a session has room only for the result of its lowest open number (CL-8).
pub fn room_for_one_result() -> Parameters {
    let parameters = parameters();
    Parameters {
        client_kept_bytes: parameters.result_bytes + quorate_state::REPLY_OVERHEAD,
        ..parameters
    }
}

pub fn parameters() -> Parameters {
    Parameters { checkpoint_interval: 8, window: 32, ..Parameters::default() }
}

impl World {
    /// Starts a cluster. All replicas may vote.
    pub fn new(replicas: u16) -> World {
        World::with(replicas, parameters(), ReplicaSettings::default())
    }

    pub fn with(replicas: u16, parameters: Parameters, settings: ReplicaSettings) -> World {
        // All replicas vote and reply, so tests see every message.
        let settings = ReplicaSettings { eager_batches: u64::MAX, ..settings };
        World::of(Cluster::new(replicas, 4, parameters), settings)
    }

    pub fn of(cluster: Cluster, settings: ReplicaSettings) -> World {
        let nodes = (0..cluster.size()).map(|id| Node::stopped(id, cluster.clone(), settings));
        let mut world = World {
            nodes: nodes.collect(),
            cluster,
            network: VecDeque::new(),
            rules: Vec::new(),
            held: Vec::new(),
            behaviours: Vec::new(),
            to_clients: Vec::new(),
            notices: Vec::new(),
            history: Vec::new(),
            batches: BTreeMap::new(),
            now: Instant(1_000_000),
        };
        for id in world.ids() {
            world.start(id);
        }
        world.deliver_all();
        world
    }

    // Replicas.

    pub fn ids(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        (0..self.nodes.len() as u16).map(ReplicaId)
    }

    pub fn node(&self, id: ReplicaId) -> &Node {
        &self.nodes[usize::from(id.0)]
    }

    /// A replica at the current time.
    pub fn node_mut(&mut self, id: ReplicaId) -> &mut Node {
        let node = &mut self.nodes[usize::from(id.0)];
        node.now = self.now;
        node
    }

    pub fn replica(&self, id: u16) -> &Replica {
        self.nodes[usize::from(id)].replica()
    }

    pub fn running(&self) -> impl Iterator<Item = &Replica> {
        self.nodes.iter().filter_map(|node| node.replica.as_ref())
    }

    pub fn now_at(&self, id: ReplicaId) -> Now {
        self.node(id).clock_at(self.now)
    }

    /// Starts a replica from its disk.
    pub fn start(&mut self, id: ReplicaId) {
        let out = self.node_mut(id).start();
        self.apply(id, out);
    }

    /// Stops a replica at once. Its disk stays as it is.
    pub fn crash(&mut self, id: ReplicaId) {
        self.node_mut(id).crash();
    }

    pub fn restart(&mut self, id: ReplicaId) {
        self.crash(id);
        self.start(id);
    }

    /// Restarts a replica with an empty disk and a new voting secret.
    pub fn lose_disk(&mut self, id: ReplicaId) {
        self.node_mut(id).lose_disk();
        self.start(id);
    }

    /// Passes an input to a replica, and sends its messages.
    pub fn input(&mut self, id: ReplicaId, input: Input) {
        let out = self.node_mut(id).input(input);
        self.apply(id, out);
    }

    /// Writes the states that a replica could not write because of [`Node::holds_saves`].
    pub fn release_saves(&mut self, id: ReplicaId) {
        self.node_mut(id).holds_saves = false;
        let out = self.node_mut(id).write_states();
        self.apply(id, out);
    }

    /// Records what a replica did, and sends its messages.
    pub fn apply(&mut self, id: ReplicaId, out: Out) {
        if self.node(id).epoch.number() > self.epoch.number() {
            self.cluster = self.node(id).cluster.clone();
        }
        self.notices.extend(out.notices.into_iter().map(|notice| (id, notice)));
        for outgoing in out.immediate.into_iter().chain(out.after_sync) {
            match outgoing {
                Outgoing::Peer(To::Everyone, epoch, message) => {
                    for to in self.ids().filter(|to| *to != id) {
                        self.send(id, to, epoch, (*message).clone());
                    }
                }
                Outgoing::Peer(To::Peer(to), epoch, message) => {
                    self.send(id, to, epoch, *message);
                }
                Outgoing::Client(to, message) => self.to_clients.push((id, to.client, message)),
                Outgoing::Reserved(view, up_to) => self.input(id, Input::Reserved(view, up_to)),
            }
        }
    }

    // Network.

    fn send(&mut self, from: ReplicaId, to: ReplicaId, epoch: Epoch, message: PeerMessage) {
        let mut flight = Flight { from, to, epoch, message, crafted: false };
        let mut behaviours = self.behaviours.iter().filter(|(id, _)| *id == from);
        if behaviours.all(|(_, behaviour)| behaviour(&mut flight)) {
            self.launch(flight);
        }
    }

    /// Puts a message into the network.
    pub fn launch(&mut self, flight: Flight) {
        let batch = match &flight.message {
            PeerMessage::Propose(_, batch) | PeerMessage::Decided(_, batch) => batch.as_ref(),
            PeerMessage::Batch(batch) => Some(batch),
            _ => None,
        };
        if let Some(batch) = batch {
            self.batches.insert(batch.digest(), batch.clone());
        }
        self.history.push(flight.clone());
        self.network.push_back(flight);
    }

    /// Loses all messages that a rule selects, until [`World::heal`].
    pub fn lose(&mut self, rule: impl Fn(&Flight) -> bool + 'static) {
        self.rules.push((Fate::Lost, Box::new(rule)));
    }

    /// Loses all messages from and to a replica, until [`World::heal`].
    pub fn isolate(&mut self, id: ReplicaId) {
        self.lose(move |flight| flight.from == id || flight.to == id);
    }

    /// Loses no more messages.
    pub fn heal(&mut self) {
        self.rules.retain(|(fate, _)| *fate != Fate::Lost);
    }

    /// Holds all messages that a rule selects, until [`World::release`].
    pub fn hold(&mut self, rule: impl Fn(&Flight) -> bool + 'static) {
        self.rules.push((Fate::Held, Box::new(rule)));
    }

    /// Holds no more messages, and sends the held ones on.
    pub fn release(&mut self) {
        self.rules.retain(|(fate, _)| *fate != Fate::Held);
        self.network.extend(self.held.drain(..));
    }

    /// Delivers a message, if the network's rules allow it.
    pub fn deliver(&mut self, flight: Flight) {
        // Both must list each other. Otherwise, TLS refuses the connection.
        let lists = |by: ReplicaId, other: ReplicaId| {
            let replica = self.node(by).replica.as_ref();
            replica.is_none_or(|replica| replica.contacts().any(|contact| contact.id == other))
        };
        if !lists(flight.from, flight.to) || !lists(flight.to, flight.from) {
            return;
        }
        match self.rules.iter().find(|(_, selects)| selects(&flight)) {
            None => self.arrive(flight),
            Some((Fate::Held, _)) => self.held.push(flight),
            Some((Fate::Lost, _)) => {}
        }
    }

    /// Encodes a message of the latest epoch, verifies it, and passes it to its recipient, without
    /// the network.
    pub fn inject(&mut self, from: ReplicaId, to: ReplicaId, message: PeerMessage) {
        self.inject_frame(from, to, &message.to_frame(self.epoch.number()));
    }

    /// Injects the same message at each of these replicas, one after the other.
    pub fn inject_each(&mut self, from: ReplicaId, to: &[ReplicaId], message: &PeerMessage) {
        for to in to {
            self.inject(from, *to, message.clone());
        }
    }

    /// Passes a message to its recipient, whatever the network's rules.
    pub fn arrive(&mut self, flight: Flight) {
        self.inject_frame(flight.from, flight.to, &flight.message.to_frame(flight.epoch));
    }

    pub fn inject_frame(&mut self, from: ReplicaId, to: ReplicaId, frame: &[u8]) {
        match self.node(to).verifier.peer_frame(frame) {
            Ok((epoch, message)) => {
                self.input(to, Input::Peer { from, epoch, message: Box::new(message) });
            }
            Err(reject) => self.reject(to, Some(from), reject),
        }
    }

    fn reject(&mut self, by: ReplicaId, from: Option<ReplicaId>, reject: DropReason) {
        if self.node(by).replica.is_some() {
            self.notices.push((by, Notice::Rejected(from, reject)));
        }
    }

    /// Delivers all messages in the network, and those that they cause.
    pub fn deliver_all(&mut self) {
        let mut steps = 0;
        while let Some(flight) = self.network.pop_front() {
            self.deliver(flight);
            steps += 1;
            assert!(steps < 200_000, "the replicas never stop sending messages");
        }
    }

    // Time.

    /// Lets time pass. Runs all timers on the way, and delivers all messages.
    pub fn pass(&mut self, span: Span) {
        let end = self.now.plus(span);
        self.deliver_all();
        let mut steps = 0;
        while let Some(next) = self.running().map(Replica::next_deadline).min()
            && next <= end
        {
            steps += 1;
            assert!(steps < 20_000, "a timer expires again and again");
            // A timer that stays expired must not stop the clock.
            self.now = Instant(next.0.max(self.now.0 + 1));
            for id in self.ids() {
                let due = self.node(id).replica.as_ref().map(Replica::next_deadline);
                if due.is_some_and(|due| due <= self.now) {
                    self.input(id, Input::Tick);
                }
            }
            self.deliver_all();
        }
        self.now = end.max(self.now);
    }

    /// Lets time pass until a condition holds.
    pub fn wait(&mut self, condition: &str, holds: impl Fn(&World) -> bool) {
        for _ in 0..40_000 {
            if holds(self) {
                return;
            }
            self.pass(Span::milliseconds(1));
        }
        let executed = self.executed();
        let views = self.views();
        panic!("not within 40 s: {condition}; executed {executed:?}, views {views:?}");
    }

    // Clients.

    pub fn submit(&mut self, request: &Signed<Request>, to: ReplicaId) {
        match self.verifier.client(ClientMessage::Request(request.clone())) {
            Ok(message) => self.client_input(request.body.client, to, message),
            Err(reject) => self.reject(to, None, reject),
        }
    }

    pub fn submit_to_all(&mut self, request: &Signed<Request>) {
        for id in self.ids() {
            self.submit(request, id);
        }
    }

    pub fn client_input(&mut self, from: ClientId, to: ReplicaId, message: VerifiedClientMessage) {
        self.input(to, Input::Client { from: process_of(from), message });
    }

    /// Client 0 writes once for each number, through the primary.
    pub fn order(&mut self, numbers: RangeInclusive<u64>) {
        for number in numbers {
            let request = self.write(0, number);
            self.submit(&request, ReplicaId(self.primary(self.views()[0].0)));
            self.deliver_all();
        }
    }

    /// Replies of all replicas to a request number.
    pub fn replies(&self, client: u32, number: u64) -> Vec<(ReplicaId, &ToClient)> {
        let is_reply = |message: &ToClient| matches!(message, ToClient::Reply(reply) if reply.number.0 == number);
        let replies =
            self.to_clients.iter().filter(|(_, to, message)| to.0 == client && is_reply(message));
        replies.map(|(from, _, message)| (*from, message)).collect()
    }

    // Observations.

    pub fn notices_of(&self, id: ReplicaId) -> impl DoubleEndedIterator<Item = &Notice> {
        self.notices.iter().filter(move |(by, _)| *by == id).map(|(_, notice)| notice)
    }

    pub fn is_voting(&self, id: ReplicaId) -> bool {
        *self.node(id).replica().participation() == Participation::Voting
    }

    /// The last executed number of each replica; 0 if it does not run.
    pub fn executed(&self) -> Vec<u64> {
        let executed =
            |node: &Node| node.replica.as_ref().map_or(0, |replica| replica.executed().0);
        self.nodes.iter().map(executed).collect()
    }

    /// Whether all running replicas have executed the same batches, at least up to this number.
    ///
    /// Tests with more than a checkpoint interval cannot know the last number: the replicas also
    /// order their next keys.
    pub fn have_all_executed(&self, seq: u64) -> bool {
        let executed: BTreeSet<u64> = self.running().map(|replica| replica.executed().0).collect();
        executed.len() == 1 && executed.iter().all(|last| *last >= seq)
    }

    /// The digests of the running replicas' states.
    pub fn digests(&self) -> Vec<Digest> {
        self.running().map(|replica| replica.state().digest()).collect()
    }

    /// The views of the running replicas.
    pub fn views(&self) -> Vec<View> {
        self.running().map(Replica::view).collect()
    }
}
