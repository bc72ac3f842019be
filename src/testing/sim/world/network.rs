//! Simulates the network: loss, duplicates, delay, partitions and replays.

use super::{Host, Task, World};
use crate::plan::{Fate, MessageInfo, NetworkConditions, Plan};
use crate::recording::Tag;
use bytes::Bytes;
use quorate_byzantine::Outbound;
use quorate_byzantine::{MAX_RECEIVED_REMEMBERED, MAX_SENT_REMEMBERED};
use quorate_core::model::Signatures;
use quorate_core::random::Random;
use quorate_core::types::{ClientId, ClientProcess, Epoch, Instant, ReplicaId, Span};
use quorate_core::wire;
use quorate_message::batch::NULL;
use quorate_message::{ClientMessage, DropReason, PeerMessage, ToClient, Verifier};
use quorate_replica::{Notice, Remote};
use std::cell::OnceCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

/// Maximum earlier messages kept for replays.
const MAX_RECORDED: usize = 128;

/// A message on its way to one or more replicas.
pub(super) struct Packet {
    epoch: Epoch,
    pub(super) message: PeerMessage,
    pub(super) frame: Bytes,
    info: MessageInfo,
    origin: Origin,
    verdict: OnceCell<Result<(), DropReason>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Outbox,
    /// A byzantine behaviour.
    Behaviour,
    /// A fault that uses the connection of a correct replica.
    Replay,
}

impl Packet {
    fn new(epoch: Epoch, message: PeerMessage, frame: Bytes, origin: Origin) -> Rc<Packet> {
        let info = MessageInfo::from_peer(&message);
        Rc::new(Packet { epoch, message, frame, info, origin, verdict: OnceCell::new() })
    }

    fn decode(frame: Bytes) -> Rc<Packet> {
        let (epoch, message) = PeerMessage::from_trusted_frame(&frame).expect("a valid frame");
        Packet::new(epoch, message, frame, Origin::Outbox)
    }

    fn verify(&self, verifier: &Verifier<Signatures>) -> Result<(), DropReason> {
        *self.verdict.get_or_init(|| {
            let message = verifier.decode_peer(&self.frame)?;
            verifier.verify_messages(vec![((), message)]).remove(0).1.map(drop)
        })
    }
}

/// A message that a rule holds.
pub(super) enum Held {
    Peer(ReplicaId, ReplicaId, Rc<Packet>, Tag),
    Asked(ClientProcess, ReplicaId, Rc<ClientMessage>, Tag),
    Answered(ReplicaId, ClientProcess, Box<ToClient>, Tag),
}

/// The twin to which another participant is connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TwinLink {
    First,
    Second,
    Both,
}

/// State of the network.
pub(super) struct Links {
    pub(super) random: Random,
    pub(super) conditions: NetworkConditions,
    /// Directed links that drop all messages.
    pub(super) cut: BTreeSet<(ReplicaId, ReplicaId)>,
    /// Clients and replicas that are disconnected.
    pub(super) cut_clients: BTreeSet<(ClientId, ReplicaId)>,
    pub(super) holds_until: Instant,
    /// End of the current series of isolations. A task of another series has no effect.
    pub(super) isolates_until: Instant,
    recorded: Vec<(ReplicaId, ReplicaId, Rc<Packet>)>,
    /// Announcements of voting keys, the latest last.
    announced: VecDeque<Rc<Packet>>,
    twins: Option<ReplicaId>,
    twin_links: Vec<TwinLink>,
}

impl Links {
    pub(super) fn new(random: Random, plan: &Plan) -> Links {
        Links {
            random,
            conditions: plan.network,
            cut: BTreeSet::new(),
            cut_clients: BTreeSet::new(),
            holds_until: Instant(0),
            isolates_until: Instant(0),
            recorded: Vec::new(),
            announced: VecDeque::new(),
            twins: plan.twins,
            twin_links: vec![TwinLink::Both; usize::from(plan.replicas)],
        }
    }

    /// Restores all connections.
    pub(super) fn restore(&mut self) {
        self.cut.clear();
        self.cut_clients.clear();
        self.isolates_until = Instant(0);
    }

    /// Restores all connections, and sets the quality of the network.
    pub(super) fn heal(&mut self, conditions: NetworkConditions) {
        self.restore();
        self.conditions = conditions;
        self.holds_until = Instant(0);
    }

    /// Disconnects the island from the other replicas. Only `bridge` reaches both sides.
    pub(super) fn partition(
        &mut self,
        plan: &Plan,
        island: &[ReplicaId],
        bridge: Option<ReplicaId>,
    ) {
        let all = || (0..plan.replicas).map(ReplicaId).filter(|id| Some(*id) != bridge);
        for inside in all().filter(|id| island.contains(id)) {
            for outside in all().filter(|id| !island.contains(id)) {
                self.cut.extend([(inside, outside), (outside, inside)]);
            }
        }
    }

    pub(super) fn arrival_time(&mut self, now: Instant) -> Instant {
        let delay = Span(self.random.between(100, self.conditions.max_delay.0.max(101)));
        now.plus(delay).max(self.holds_until)
    }

    fn drops_message(&mut self) -> bool {
        self.random.in_thousand(self.conditions.lost)
    }

    fn record(&mut self, from: ReplicaId, to: ReplicaId, packet: &Rc<Packet>) {
        if matches!(packet.message, PeerMessage::NextKey(_)) {
            push_bounded(&mut self.announced, MAX_RECORDED, packet);
        }
        let record = (from, to, Rc::clone(packet));
        if self.recorded.len() < MAX_RECORDED {
            return self.recorded.push(record);
        }
        // Replaces a random message now and then, so that old ones remain.
        let index = self.random.below(8 * MAX_RECORDED as u64);
        if let Some(place) = usize::try_from(index).ok().and_then(|at| self.recorded.get_mut(at)) {
            *place = record;
        }
    }

    /// Returns the hosts of a replica that another participant reaches.
    fn hosts_of(&self, id: ReplicaId, other: usize) -> impl Iterator<Item = Host> + use<> {
        let first = usize::from(id.0);
        let second = self.twin_links.len();
        let link = if self.twins == Some(id) {
            self.twin_links[other % self.twin_links.len()]
        } else {
            TwinLink::First
        };
        let hosts = match link {
            TwinLink::First => [Some(first), None],
            TwinLink::Second => [None, Some(second)],
            TwinLink::Both => [Some(first), Some(second)],
        };
        hosts.into_iter().flatten()
    }
}

impl World {
    /// Decodes a frame from an outbox, and records its message.
    pub(super) fn open_frame(&mut self, from: Host, frame: Bytes) -> Rc<Packet> {
        let packet = Packet::decode(frame);
        if let Some(proof) = name_of_proof(&packet.message) {
            self.coverage.count(proof);
        }
        if let PeerMessage::TimerReport(report) = &packet.message {
            self.renew_late(&report.body);
        }
        if self.turns_byzantine_later && self.nodes[from].byzantine.is_none() {
            push_bounded(&mut self.nodes[from].sent, MAX_SENT_REMEMBERED, &packet);
        }
        packet
    }

    pub(super) fn send_to_peer(&mut self, from: Host, to: ReplicaId, packet: &Rc<Packet>) {
        if self.is_player(from) {
            return self.play_outgoing(from, to, packet.message.clone());
        }
        if self.nodes[from].byzantine.is_some() {
            return self.send_byzantine(from, to, packet.epoch, packet.message.clone());
        }
        if self.plan.tcp.is_some() {
            self.count_traffic(from, to, packet);
        }
        self.transmit(from, to, packet);
    }

    fn send_byzantine(&mut self, from: Host, to: ReplicaId, epoch: Epoch, message: PeerMessage) {
        let Some((byzantine, behaviour)) = &mut self.nodes[from].byzantine else { return };
        byzantine.now = self.now;
        byzantine.remember(&message);
        for message in behaviour.on_send(Outbound { sender: byzantine, to, message }) {
            self.transmit_altered(from, to, epoch, message);
        }
        self.schedule_byzantine_tick(from);
    }

    pub(super) fn transmit_altered(
        &mut self,
        from: Host,
        to: ReplicaId,
        epoch: Epoch,
        message: PeerMessage,
    ) {
        self.checker.record_invented(&message);
        let frame = match &self.nodes[from].byzantine {
            Some((sender, _)) if sender.epoch.number() == epoch => {
                message.to_packed_frame(&sender.epoch)
            }
            _ => message.to_frame(epoch),
        };
        self.transmit(from, to, &Packet::new(epoch, message, frame.into(), Origin::Behaviour));
    }

    /// Schedules the next delayed message of a byzantine replica.
    fn schedule_byzantine_tick(&mut self, host: Host) {
        let now = self.now;
        let Some((byzantine, behaviour)) = &mut self.nodes[host].byzantine else { return };
        let Some(due) = behaviour.next().map(|due| due.max(Instant(now.0 + 1))) else { return };
        if due < byzantine.wakes_at || byzantine.wakes_at <= now {
            byzantine.wakes_at = due;
            self.schedule_at(due, Task::TickByzantine { host });
        }
    }

    /// Sends the due messages that a byzantine replica delayed.
    pub(super) fn tick_byzantine(&mut self, host: Host) {
        let now = self.now;
        let Some((byzantine, behaviour)) = &mut self.nodes[host].byzantine else { return };
        byzantine.now = now;
        let epoch = byzantine.epoch.number();
        for (to, message) in behaviour.on_time(byzantine, now) {
            self.transmit_altered(host, to, epoch, message);
        }
        self.schedule_byzantine_tick(host);
    }

    fn transmit(&mut self, host: Host, to: ReplicaId, packet: &Rc<Packet>) {
        let from = self.nodes[host].id;
        let tag = self.record_peer_message(from, to, packet.epoch, &packet.message);
        let is_connected =
            self.links.hosts_of(from, usize::from(to.0)).any(|connected| connected == host);
        let is_connected = is_connected && self.are_connected(host, to);
        if is_connected && self.plan.tcp.is_some() {
            let path = (Remote::Replica(from), Remote::Replica(to));
            let bytes = packet.frame.len();
            let to = usize::from(to.0);
            let packet = Rc::clone(packet);
            return self.write_frame(path, bytes, Task::DeliverToReplica { from, to, packet, tag });
        }
        if !is_connected || self.links.cut.contains(&(from, to)) || self.links.drops_message() {
            return;
        }
        self.links.record(from, to, packet);
        match self.phases.fate(Some(packet.info), Some(from), Some(to)) {
            None => {}
            Some((Fate::Dropped, _)) => return,
            Some((Fate::Held, last)) => {
                return self.phases.hold(last, Held::Peer(from, to, Rc::clone(packet), tag));
            }
        }
        let copies = 1 + u64::from(self.links.random.in_thousand(self.links.conditions.duplicated));
        for _ in 0..copies {
            let at = self.links.arrival_time(self.now);
            self.deliver_at(at, from, to, packet, tag);
        }
        if self.links.random.in_thousand(self.links.conditions.replayed) {
            let late = Span::milliseconds(self.links.random.between(500, 5_000));
            self.coverage.count("fault replayed message");
            self.deliver_at(self.now.plus(late), from, to, packet, tag);
        }
    }

    pub(super) fn deliver_at(
        &mut self,
        at: Instant,
        from: ReplicaId,
        to: ReplicaId,
        packet: &Rc<Packet>,
        tag: Tag,
    ) {
        if packet.info.is_ordering() && self.is_isolated(to) {
            return;
        }
        for host in self.links.hosts_of(to, usize::from(from.0)) {
            let packet = Rc::clone(packet);
            self.schedule_at(at, Task::DeliverToReplica { from, to: host, packet, tag });
        }
    }

    /// Delivers random earlier messages again.
    pub(super) fn replay(&mut self, count: u64) {
        for _ in 0..count {
            let Some((from, to, packet)) = self.links.random.pick(&self.links.recorded).cloned()
            else {
                return;
            };
            let at = self.links.arrival_time(self.now);
            let tag = self.record_peer_message(from, to, packet.epoch, &packet.message);
            self.deliver_at(at, from, to, &packet, tag);
        }
    }

    /// Delivers all earlier announcements of a replica's voting keys again, in the current epochs.
    pub(super) fn replay_keys(&mut self, id: ReplicaId) {
        let is_own = |message: &PeerMessage| match message {
            PeerMessage::NextKey(next) => next.body.replica == id,
            _ => false,
        };
        let announced: Vec<PeerMessage> = self
            .links
            .announced
            .iter()
            .map(|packet| packet.message.clone())
            .filter(is_own)
            .collect();
        for to in self.replicas() {
            let replica = self.nodes[usize::from(to.0)].replica.as_ref();
            let Some(epoch) = replica.map(|replica| replica.epoch().number()) else { continue };
            let from = ReplicaId((to.0 + 1) % self.plan.replicas);
            for message in &announced {
                let at = self.links.arrival_time(self.now);
                let frame = message.to_frame(epoch).into();
                let packet = Packet::new(epoch, message.clone(), frame, Origin::Replay);
                self.deliver_at(at, from, to, &packet, Tag::default());
            }
        }
    }

    /// Isolates one replica, and schedules the isolation of the next.
    pub(super) fn isolate_next(&mut self, island: u16, every: Span, until: Instant) {
        if self.links.isolates_until != until || self.now >= until {
            return;
        }
        self.links.cut.clear();
        let alone = ReplicaId(island % self.plan.replicas);
        self.links.partition(&self.plan, &[alone], None);
        let next = island.wrapping_add(1);
        self.schedule_after(every, Task::IsolateNext { island: next, every, until });
    }

    /// Chooses again which twin each participant reaches.
    pub(super) fn switch_twins(&mut self) {
        for other in 0..self.links.twin_links.len() {
            let link = match self.links.random.below(5) {
                0 | 1 => TwinLink::First,
                2 | 3 => TwinLink::Second,
                _ => TwinLink::Both,
            };
            self.links.twin_links[other] = link;
        }
        let pause = Span::milliseconds(self.links.random.between(100, 2_000));
        self.schedule_after(pause, Task::SwitchTwins);
    }

    pub(super) fn deliver_to_replica(
        &mut self,
        from: ReplicaId,
        to: Host,
        packet: Rc<Packet>,
        tag: Tag,
    ) {
        let node = &mut self.nodes[to];
        if node.running.is_none() {
            return;
        }
        if self.turns_byzantine_later && packet.info.is_signed() {
            push_bounded(&mut node.received, MAX_RECEIVED_REMEMBERED, &packet);
        }
        if self.plan.has_party
            && node.byzantine.is_some()
            && packet.origin == Origin::Outbox
            && self.healed.is_none()
        {
            self.party.learn(packet.epoch, &packet.message);
        }
        self.record_arrival(tag);
        if self.is_player(to) {
            if let Some(frame) = self.play_incoming(from, &packet.message) {
                self.receive_frame(Remote::Replica(from), to, frame.into());
            }
        } else if packet.origin == Origin::Outbox || self.is_worth_sending(to, &packet) {
            self.receive_frame(Remote::Replica(from), to, packet.frame.clone());
        }
    }

    /// A bad signature silences its sender for seconds (LI-4). So in most runs, the attacker first
    /// tries each message on its own copy of the verifier.
    fn is_worth_sending(&mut self, to: Host, packet: &Packet) -> bool {
        let verifier =
            self.verifier_of(to).filter(|verifier| verifier.epoch().number() == packet.epoch);
        match verifier.map(|verifier| packet.verify(&verifier)) {
            None => return packet.origin == Origin::Behaviour,
            Some(Ok(())) => {
                self.checker.check_verified(self.nodes[to].id, packet.epoch, &packet.message)
            }
            Some(Err(_))
                if self.plan.sends_bad_signatures && packet.origin == Origin::Behaviour => {}
            Some(Err(reject)) => {
                self.record_notice(to, &Notice::Rejected(None, reject));
                return false;
            }
        }
        true
    }

    /// Sends a client's message to a replica.
    pub(super) fn send_to_replica(
        &mut self,
        client: ClientProcess,
        to: ReplicaId,
        message: &Rc<ClientMessage>,
    ) {
        let tag = self.record_request(client.client, to, message);
        if self.plan.tcp.is_some() {
            let path = (Remote::Client(client), Remote::Replica(to));
            let bytes = wire::size(&**message);
            let to = usize::from(to.0);
            let priority = message.priority(bytes);
            let message = Rc::clone(message);
            let delivery = Task::DeliverFromClient { client, to, message, tag };
            return self.write_client_frame(path, bytes, priority, delivery);
        }
        if self.links.cut_clients.contains(&(client.client, to)) || self.links.drops_message() {
            return;
        }
        match self.phases.fate(MessageInfo::from_client(message), None, Some(to)) {
            None => {}
            Some((Fate::Dropped, _)) => return,
            Some((Fate::Held, last)) => {
                return self.phases.hold(last, Held::Asked(client, to, Rc::clone(message), tag));
            }
        }
        let copies = 1 + u64::from(self.links.random.in_thousand(self.links.conditions.duplicated));
        for _ in 0..copies {
            let at = self.links.arrival_time(self.now);
            self.deliver_from_client_at(at, client, to, message, tag);
        }
        let is_request = matches!(**message, ClientMessage::Request(_));
        if is_request && self.links.random.in_thousand(self.links.conditions.replayed) {
            let late = Span::milliseconds(self.links.random.between(500, 5_000));
            self.coverage.count("fault replayed request");
            self.deliver_from_client_at(self.now.plus(late), client, to, message, tag);
        }
    }

    pub(super) fn deliver_from_client_at(
        &mut self,
        at: Instant,
        client: ClientProcess,
        to: ReplicaId,
        message: &Rc<ClientMessage>,
        tag: Tag,
    ) {
        for to in self.links.hosts_of(to, client.client.0 as usize) {
            let message = Rc::clone(message);
            self.schedule_at(at, Task::DeliverFromClient { client, to, message, tag });
        }
    }

    pub(super) fn deliver_from_client(
        &mut self,
        from: ClientProcess,
        to: Host,
        message: Rc<ClientMessage>,
        tag: Tag,
    ) {
        if self.is_running(to) && !self.ignores_client(to, from.client, &message) {
            self.record_arrival(tag);
            self.receive_frame(Remote::Client(from), to, wire::encode(&*message).into());
        }
    }

    pub(super) fn send_to_client(&mut self, from: Host, to: ClientProcess, message: ToClient) {
        let node = &mut self.nodes[from];
        let id = node.id;
        let messages = match &mut node.byzantine {
            None => vec![message],
            Some((byzantine, behaviour)) => {
                behaviour.on_reply(Outbound { sender: byzantine, to: to.client, message })
            }
        };
        for message in messages {
            let tag = self.record_reply(id, to.client, &message);
            if self.plan.tcp.is_some() {
                let bytes = wire::size(&message);
                let message = Box::new(message);
                let delivery = Task::DeliverToClient { from: id, client: to, message, tag };
                self.write_frame((Remote::Replica(id), Remote::Client(to)), bytes, delivery);
                continue;
            }
            if self.links.cut_clients.contains(&(to.client, id)) || self.links.drops_message() {
                continue;
            }
            let message = Box::new(message);
            match self.phases.fate(MessageInfo::to_client(&message), Some(id), None) {
                Some((Fate::Dropped, _)) => {}
                Some((Fate::Held, last)) => {
                    self.phases.hold(last, Held::Answered(id, to, message, tag));
                }
                None => {
                    let at = self.links.arrival_time(self.now);
                    self.deliver_to_client_at(at, id, to, message, tag);
                }
            }
        }
    }

    pub(super) fn deliver_to_client_at(
        &mut self,
        at: Instant,
        from: ReplicaId,
        to: ClientProcess,
        message: Box<ToClient>,
        tag: Tag,
    ) {
        self.schedule_at(at, Task::DeliverToClient { from, client: to, message, tag });
    }
}

/// Keeps the latest messages, at most `max`.
fn push_bounded(messages: &mut VecDeque<Rc<Packet>>, max: usize, packet: &Rc<Packet>) {
    if messages.len() == max {
        messages.pop_front();
    }
    messages.push_back(Rc::clone(packet));
}

/// Names the proof that a message carries, for the coverage.
fn name_of_proof(message: &PeerMessage) -> Option<&'static str> {
    match message {
        PeerMessage::Decided(..) => Some("shown commit certificate"),
        PeerMessage::Stable(_) => Some("shown checkpoint certificate"),
        PeerMessage::ViewChange(view_change) if !view_change.body.prepared.is_empty() => {
            Some("shown prepared certificates")
        }
        PeerMessage::NewView(new_view) => {
            let has_null =
                new_view.body.pre_prepares.iter().any(|proposal| proposal.body.digest == NULL);
            has_null.then_some("shown new view with nulls")
        }
        PeerMessage::Part(..) => Some("shown part of a state"),
        PeerMessage::Evidence(_) => Some("shown evidence"),
        PeerMessage::EpochProofs(_) => Some("shown links"),
        _ => None,
    }
}
