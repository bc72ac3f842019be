//! Lets the replica of a real node obey a test's [`Faults`], and above all its byzantine behaviour.
//!
//! Each incoming request and each outgoing message passes through a [`Behaviour`], the latter once
//! for each recipient. The log shows the first deviations from the protocol.

use crate::attack::{Attack, Audience, Faults};
use quorate_byzantine::{
    Behaviour, ByzantineReplica, ClientRequest, Collusion, Outbound, Postponed,
};
use quorate_config::ConfigError;
use quorate_core::crypto::Signer;
use quorate_core::random::Random;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientProcess, Digest, Epoch, Instant, ReplicaId, Seq, Span, View};
use quorate_kv::{KvOutcome, KvResult};
use quorate_message::{
    ActiveEpoch, Commit, LedgerResponse, NewView, PeerMessage, PrePrepare, Prepare, ReplyOutcome,
    Request, Signed, ToClient, Verified, VerifiedClientMessage, VerifiedPeerMessage, ViewChange,
};
use quorate_node::internal::{Interceptor, ReplicaConfig};
use quorate_replica::{Input, Outgoing, Replica, To};
use quorate_state::State;
use std::sync::{Arc, MutexGuard};

/// The prefix of each log message that reports a deviation from the protocol.
pub(crate) const DEVIATION: &str = "deviated from the protocol: ";

/// The log message for the first deviation of a process that the application has met.
pub(crate) const MET: &str = "the application has met this replica's attack";

/// Only this many deviations are logged. Later ones are just counted.
const MAX_LOGGED: usize = 64;

/// Passes a node's messages through a byzantine behaviour, which may drop, change, delay or add
/// messages. While the replica has no such behaviour, it changes none.
pub struct ByzantineInterceptor {
    faults: Arc<Faults>,
    sender: Mutex<Sender>,
}

struct Sender {
    replica: ByzantineReplica,
    /// The replica's epoch and its signer of votes there. Only a byzantine replica shares that key
    /// with the collusion.
    epoch: (Arc<ActiveEpoch>, Option<Arc<dyn Signer>>),
    role: Option<Role>,
    is_suspended: bool,
    was_corrupt: bool,
    /// The requests that the behaviour has released, which must not reach it a second time.
    released: Vec<Verified<Signed<Request>>>,
    /// What the behaviour has put off, with the time at which it is due.
    delayed: Vec<(Instant, Delayed)>,
    /// Number of deviations in the log.
    logged: usize,
}

struct Role {
    attack: Arc<Attack>,
    behaviour: Box<dyn Behaviour>,
    audience: Audience,
}

enum Delayed {
    Request(ClientRequest),
    Reply(ClientProcess, ToClient),
}

impl ByzantineInterceptor {
    /// Creates the interceptor of a replica. Replicas that share one `collusion` value coordinate
    /// their attacks.
    pub fn new(
        faults: Arc<Faults>,
        config: &ReplicaConfig,
        collusion: Arc<Mutex<Collusion>>,
    ) -> Result<ByzantineInterceptor, ConfigError> {
        let id = config.id;
        let identity: Arc<dyn Signer> = Arc::new(config.keys()?.identity_key);
        let epoch = ActiveEpoch::first(Arc::clone(config.directory.genesis()));
        let replica = ByzantineReplica {
            id,
            epoch: Arc::clone(&epoch),
            signer: Arc::clone(&identity),
            identity,
            random: Random::new(u64::from(id.0) + 1),
            sent: Vec::new(),
            received: Default::default(),
            collusion,
            view_change_timeout: config.settings.view_change_timeout,
            now: Instant(0),
            wakes_at: Instant(u64::MAX),
            postponed: Vec::new(),
        };
        let sender = Sender {
            replica,
            epoch: (epoch, None),
            role: None,
            is_suspended: false,
            was_corrupt: false,
            released: Vec::new(),
            delayed: Vec::new(),
            logged: 0,
        };
        Ok(ByzantineInterceptor { faults, sender: Mutex::new(sender) })
    }

    /// The sender, with the behaviour that the test wants it to have now.
    fn sender(&self) -> MutexGuard<'_, Sender> {
        let faults = self.faults.obey();
        let mut sender = self.sender.lock();
        sender.is_suspended = faults.suspensions > 0;
        sender.was_corrupt = faults.was_corrupt;
        let current = sender.role.as_ref().map(|role| Arc::as_ptr(&role.attack));
        if current != faults.attack.as_ref().map(Arc::as_ptr) {
            sender.role = faults.attack.clone().map(|attack| Role {
                behaviour: (attack.create)(),
                attack,
                audience: Audience::new(faults.has_gateways),
            });
            sender.follow_epoch();
        }
        sender
    }
}

impl Interceptor for ByzantineInterceptor {
    fn on_send(&self, message: Outgoing, send: &mut dyn FnMut(Outgoing)) {
        let mut sender = self.sender();
        if sender.role.is_none() || sender.is_suspended {
            return send(message);
        }
        match message {
            Outgoing::Peer(To::Peer(to), epoch, message) => {
                sender.send_to_peer(to, epoch, *message, send);
            }
            Outgoing::Peer(To::Everyone, epoch, message) => {
                let own = sender.replica.id;
                let peers = sender.replica.committee().replicas().filter(|peer| *peer != own);
                for peer in peers {
                    sender.send_to_peer(peer, epoch, PeerMessage::clone(&message), send);
                }
            }
            Outgoing::Client(to, message) => sender.send_to_client(to, message, send),
            Outgoing::Reserved(..) => send(message),
        }
    }

    fn on_input(&self, replica: &Replica, now: Instant, input: &mut Input) {
        let mut sender = self.sender();
        sender.replica.now = now;
        // Even an honest replica must not take its own earlier lies for signs of a rolled-back
        // disk.
        if let Input::Peer { message, .. } = input
            && sender.was_corrupt
        {
            sender.replica.hear(message);
        }
        sender.receive(replica, input);
    }

    fn on_epoch(&self, epoch: &Arc<ActiveEpoch>, signer: Option<Arc<dyn Signer>>) {
        let mut sender = self.sender();
        sender.epoch = (Arc::clone(epoch), signer);
        sender.follow_epoch();
    }

    fn on_tick(&self, now: Instant, send: &mut dyn FnMut(Outgoing)) -> Vec<Input> {
        let complaint = self.faults.obey().complaint.take();
        if let Some((epoch, view)) = complaint {
            send(Outgoing::Peer(To::Everyone, epoch, Box::new(PeerMessage::Complaint(view))));
        }
        let mut sender = self.sender();
        sender.replica.now = now;
        sender.wake_behaviour(send);
        let due = Vec::from_iter(sender.delayed.extract_if(.., |(due, _)| *due <= now));
        let mut inputs = Vec::new();
        for (_, delayed) in due {
            match delayed {
                Delayed::Reply(to, message) => send(Outgoing::Client(to, message)),
                Delayed::Request(request) => {
                    sender.released.push(request.signed);
                    inputs.push(*request.input);
                }
            }
        }
        inputs
    }

    fn next_deadline(&self) -> Option<Instant> {
        let sender = self.sender();
        let role = sender.role.as_ref().filter(|_| !sender.is_suspended);
        let delayed = sender.delayed.iter().map(|(due, _)| *due);
        delayed.chain(role.and_then(|role| role.behaviour.next())).min()
    }
}

/// The client's request in an input, whether it comes from the client or from a backup.
fn request_in(input: &Input) -> Option<&Verified<Signed<Request>>> {
    match input {
        Input::Client { message: VerifiedClientMessage::Request(request), .. } => Some(request),
        Input::Peer { message, .. } => match &**message {
            VerifiedPeerMessage::Relay(request) => Some(request),
            _ => None,
        },
        _ => None,
    }
}

impl Role {
    fn watch_audience(&mut self, input: &Input, state: &State) {
        self.audience.on_state(state);
        if let Some(request) = request_in(input) {
            self.audience.on_request(&request.body, state);
        }
        if let Input::Client { message: VerifiedClientMessage::Read(_, query), .. } = input {
            self.audience.on_read(query);
        }
        // A backup usually learns of a request from the primary's proposal.
        if let Input::Peer { message, .. } = input
            && let VerifiedPeerMessage::Propose(_, batch) = &**message
            && let Some(batch) = batch.clone().without_check()
        {
            self.audience.on_batch(&batch, state);
        }
        self.count_met();
    }

    fn count_met(&mut self) {
        let met = self.audience.take_met();
        if met > 0 && self.attack.met() == 0 {
            tracing::warn!("{MET}");
        }
        self.attack.add_met(met);
    }
}

impl Sender {
    fn follow_epoch(&mut self) {
        let (epoch, signer) = &self.epoch;
        match self.role {
            Some(_) => self.replica.begin_epoch(epoch, signer.clone()),
            None => self.replica.collusion().leave(self.replica.id),
        }
    }

    fn receive(&mut self, replica: &Replica, input: &mut Input) {
        let signed = request_in(input).cloned();
        if let Some(index) = self.released.iter().position(|other| Some(other) == signed.as_ref()) {
            self.released.remove(index);
            return;
        }
        let Some(role) = &mut self.role else { return };
        role.watch_audience(input, replica.state());
        if self.is_suspended {
            return;
        }
        if let Input::Peer { message, .. } = input {
            role.behaviour.on_receive(&self.replica, message);
        }
        let Some(signed) = signed else { return };

        let client = signed.body.client;
        let party = replica.state().client(client).and_then(|record| record.owner.party().cloned());
        let own = replica.epoch().member(replica.id());
        let request = ClientRequest {
            is_from_own_party: party.is_some() && party.as_ref() == own.map(|own| &own.name),
            party: party.map(|party| party.to_string()),
            is_for_primary: replica.epoch().committee().primary(replica.view()) == replica.id(),
            is_of_application: role.audience.has_sent(&signed.body),
            signed: signed.clone(),
            // A tick does no harm, and stands in for the request if the behaviour keeps that.
            input: Box::new(std::mem::replace(input, Input::Tick)),
        };
        let earlier_successes = role.behaviour.successes();
        let mut handled = role.behaviour.on_request(&mut self.replica, request);
        let is_unchanged = matches!(&handled[..], [only] if only.signed == signed);
        let has_deviated = match role.behaviour.successes() {
            None => !is_unchanged,
            successes => successes > earlier_successes,
        };
        if has_deviated {
            self.deviate(
                None,
                format!("dropped, delayed or reordered a request of client {client}"),
            );
        }

        if !handled.is_empty() {
            *input = *handled.remove(0).input;
        }
        for request in handled {
            self.replica.handle_later(Span::ZERO, request);
        }
        self.take_postponed(None);
    }

    fn wake_behaviour(&mut self, send: &mut dyn FnMut(Outgoing)) {
        let now = self.replica.now;
        let Some(Role { behaviour, .. }) = &mut self.role else { return };
        if self.is_suspended || behaviour.next().is_none_or(|due| due > now) {
            return;
        }
        let epoch = self.replica.epoch.number();
        let delayed = behaviour.on_time(&mut self.replica, now);
        self.replica.wakes_at = behaviour.next().unwrap_or(Instant(u64::MAX));
        for (to, message) in delayed {
            let sent = [describe_message(&message)];
            self.deviate(None, describe_change(&format!("replica {to}"), "nothing", &sent));
            send(Outgoing::Peer(To::Peer(to), epoch, Box::new(message)));
        }
        self.take_postponed(None);
    }

    fn send_to_peer(
        &mut self,
        to: ReplicaId,
        epoch: Epoch,
        message: PeerMessage,
        send: &mut dyn FnMut(Outgoing),
    ) {
        self.replica.remember(&message);
        // A replica whose start query gets lost never votes, and so could not attack any request.
        if matches!(message, PeerMessage::StartQuery(_)) {
            return send(Outgoing::Peer(To::Peer(to), epoch, Box::new(message)));
        }
        let outbound = Outbound { sender: &mut self.replica, to, message: message.clone() };
        let sent = self.role.as_mut().expect("it is byzantine").behaviour.on_send(outbound);
        if sent.as_slice() != [message.clone()] {
            let sent: Vec<String> = sent.iter().map(describe_message).collect();
            let honest = describe_message(&message);
            let batch = match &message {
                PeerMessage::Propose(_, Some(batch)) => {
                    let role = self.role.as_mut().expect("it is byzantine");
                    role.audience.remember_batch(batch);
                    Some(batch.digest())
                }
                PeerMessage::Prepare(vote) => Some(vote.body.digest),
                PeerMessage::Commit(vote) => Some(vote.body.digest),
                _ => None,
            };
            self.deviate(batch, describe_change(&format!("replica {to}"), &honest, &sent));
        }
        for message in sent {
            send(Outgoing::Peer(To::Peer(to), epoch, Box::new(message)));
        }
        self.take_postponed(None);
    }

    fn send_to_client(
        &mut self,
        to: ClientProcess,
        message: ToClient,
        send: &mut dyn FnMut(Outgoing),
    ) {
        let outbound =
            Outbound { sender: &mut self.replica, to: to.client, message: message.clone() };
        let role = self.role.as_mut().expect("it is byzantine");
        let sent = role.behaviour.on_reply(outbound);
        let is_deviation = sent.as_slice() != [message.clone()];
        role.audience.on_answer(&message, is_deviation);
        role.count_met();
        if is_deviation {
            let sent: Vec<String> = sent.iter().map(describe_reply).collect();
            let honest = describe_reply(&message);
            self.report(describe_change(&format!("client {}", to.client), &honest, &sent));
        }
        for message in sent {
            send(Outgoing::Client(to, message));
        }
        self.take_postponed(Some(to));
    }

    /// Schedules what the behaviour has just put off. `client` is the one that it was answering.
    fn take_postponed(&mut self, client: Option<ClientProcess>) {
        let now = self.replica.now;
        for (delay, postponed) in self.replica.postponed.drain(..) {
            let delayed = match postponed {
                Postponed::Request(request) => Some(Delayed::Request(request)),
                Postponed::Reply(message) => client.map(|to| Delayed::Reply(to, message)),
            };
            self.delayed.extend(delayed.map(|delayed| (now.plus(delay), delayed)));
        }
    }

    /// Counts a deviation that no client sees directly.
    fn deviate(&mut self, batch: Option<Digest>, description: String) {
        let role = self.role.as_mut().expect("it is byzantine");
        role.audience.on_deviation(batch);
        role.count_met();
        self.report(description);
    }

    /// Logs a deviation if it is one of the first.
    fn report(&mut self, description: String) {
        if self.logged < MAX_LOGGED {
            self.logged += 1;
            tracing::warn!("{DEVIATION}{description}");
        }
    }
}

fn describe_change(to: &str, honest: &str, sent: &[String]) -> String {
    match sent {
        [] => format!("sent nothing to {to}, instead of {honest}"),
        sent => format!("sent {to} {}, instead of {honest}", sent.join(" and ")),
    }
}

/// Describes a message to a replica in one line.
fn describe_message(message: &PeerMessage) -> String {
    match message {
        PeerMessage::Propose(proposal, batch) => {
            let PrePrepare { digest, seq, view, .. } = &proposal.body;
            let with = if batch.is_some() { "with" } else { "without" };
            format!("{}, {with} the batch", describe_vote("pre-prepare", *digest, *seq, *view))
        }
        PeerMessage::Prepare(vote) => {
            let Prepare { digest, seq, view, .. } = vote.body;
            describe_vote("prepare", digest, seq, view)
        }
        PeerMessage::Commit(vote) => {
            let Commit { digest, seq, view, .. } = vote.body;
            describe_vote("commit", digest, seq, view)
        }
        PeerMessage::Checkpoint(vote) => {
            format!("a checkpoint of state {} at {}", vote.body.digest.short(), vote.body.seq)
        }
        PeerMessage::ViewChange(view_change) => {
            let ViewChange { view, prepared, .. } = &view_change.body;
            format!("a view-change for view {view} with {} certificates", prepared.len())
        }
        PeerMessage::NewView(new_view) => {
            let NewView { view, pre_prepares, .. } = &new_view.body;
            format!("a new-view for view {view} with {} pre-prepares", pre_prepares.len())
        }
        PeerMessage::Status(status) => {
            let view = status.view;
            let executed = status.executed;
            format!("a status with view {view} and executed number {executed}")
        }
        PeerMessage::Relay(_) => "a client's request".to_owned(),
        PeerMessage::NextKey(_) => "a voting key for the next epoch".to_owned(),
        PeerMessage::TimerReport(_) => "a report of ended timers".to_owned(),
        PeerMessage::EpochProofs(_) => "the proofs of later epochs".to_owned(),
        PeerMessage::Stable(certificate) => {
            format!("the certificate of checkpoint {}", certificate.seq())
        }
        PeerMessage::Fetch(_) => "a fetch".to_owned(),
        PeerMessage::Marker(_) => "a marker".to_owned(),
        PeerMessage::Offer(offer) => format!("an offer of {} requests", offer.items.len()),
        PeerMessage::Batch(batch) => format!("batch {}", batch.digest().short()),
        PeerMessage::Decided(certificate, _) => format!("the decided batch {}", certificate.seq()),
        PeerMessage::Part(seq, ..) => format!("a part of the state at {seq}"),
        PeerMessage::Complaint(view) => format!("a complaint for view {view}"),
        PeerMessage::NoState(seq) => format!("that it has no state at {seq}"),
        PeerMessage::StartQuery(_) => "a start query".to_owned(),
        PeerMessage::StartAnswer(_) => "a start answer".to_owned(),
        PeerMessage::Evidence(_) => "evidence".to_owned(),
    }
}

fn describe_vote(kind: &str, digest: Digest, seq: Seq, view: View) -> String {
    format!("a {kind} of batch {} at {seq} in view {view}", digest.short())
}

/// Describes an answer to a client in one line.
fn describe_reply(message: &ToClient) -> String {
    match message {
        ToClient::Reply(reply) => match &reply.outcome {
            ReplyOutcome::Executed(result) => {
                format!("{} at {}", describe_result(result), reply.seq)
            }
            ReplyOutcome::Refused(refusal) => format!("refused at {}: {refusal}", reply.seq),
        },
        ToClient::Tentative(reply, _) => {
            format!("tentatively {}", describe_reply(&ToClient::Reply(reply.clone())))
        }
        ToClient::ReadAnswer { result, changed, .. } => {
            format!("{}, last changed at {changed}", describe_result(result))
        }
        ToClient::Ledger(_, LedgerResponse::Records(records)) => {
            format!("{} ledger records", records.len())
        }
        ToClient::Marker(..) => "a marker".to_owned(),
        ToClient::Ledger(_, LedgerResponse::Gone) => "that the ledger records are gone".to_owned(),
        ToClient::Ledger(_, LedgerResponse::Forbidden) => {
            "that it may not read the ledger".to_owned()
        }
        ToClient::Page(page) if page.is_refused => "that it cannot continue the watch".to_owned(),
        ToClient::Page(page) => {
            format!("{} changes up to revision {}", page.events.len(), page.through)
        }
        ToClient::NotReady(_) => "not ready".to_owned(),
        ToClient::Refused(_, _, refusal) => format!("not accepted: {refusal}"),
        ToClient::Session { executed, .. } => format!("executed batches up to {executed}"),
        ToClient::EpochProofs(_) => "the proofs of later epochs".to_owned(),
        ToClient::Confirmed(epoch, _) => format!("a member of epoch {epoch}"),
        ToClient::Receipt(_, receipt) => format!("a receipt for a result at {}", receipt.body.seq),
    }
}

fn describe_result(result: &[u8]) -> String {
    let shortened = |bytes: &[u8]| -> String {
        let text = String::from_utf8_lossy(bytes);
        text.chars().take(40).flat_map(char::escape_debug).collect()
    };
    let Ok(result) = KvResult::from_bytes(result) else {
        return format!("the bytes \"{}\"", shortened(result));
    };
    match result {
        KvResult::Refused(refusal) => format!("refused: {refusal}"),
        KvResult::Done { outcome, .. } => match outcome {
            KvOutcome::Range { items, .. } => match &items[..] {
                [] => "not found".to_owned(),
                [item] => format!("the value \"{}\"", shortened(&item.value)),
                items => format!("a list of {} entries", items.len()),
            },
            KvOutcome::Put { .. } => "written".to_owned(),
            KvOutcome::Deleted { .. } => "deleted".to_owned(),
            KvOutcome::Txn(blocks) if blocks.first().is_some_and(|block| block.has_matched) => {
                "compared and executed".to_owned()
            }
            KvOutcome::Txn(_) => "compared and not executed".to_owned(),
            KvOutcome::Request(request, _) => {
                format!("a change request that is {}", request.status.name())
            }
            KvOutcome::History(page) => {
                let lines = page
                    .lines
                    .iter()
                    .map(|line| line.change().map_or("gap", |change| change.cause.name()));
                format!("the history [{}]", Vec::from_iter(lines).join(", "))
            }
            KvOutcome::Nested(_)
            | KvOutcome::Requests(_)
            | KvOutcome::Called
            | KvOutcome::Usage { .. }
            | KvOutcome::Revision
            | KvOutcome::Size { .. }
            | KvOutcome::Lease { .. }
            | KvOutcome::Leases(_)
            | KvOutcome::Events { .. } => "done".to_owned(),
        },
    }
}
