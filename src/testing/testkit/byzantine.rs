//! Makes the replica of a real node byzantine.
//!
//! Each outgoing message passes through a [`Behaviour`], once for each recipient. The log shows the
//! first deviations from the protocol.

use quorate_byzantine::{Behaviour, ByzantineReplica, Collusion, Outbound};
use quorate_core::crypto::Signer;
use quorate_core::random::Random;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientProcess, Digest, Epoch, Instant, ReplicaId, Seq, View};
use quorate_kv::{KvOutcome, KvResult};
use quorate_message::{
    ActiveEpoch, Commit, LedgerResponse, NewView, PeerMessage, PrePrepare, Prepare, ReplyOutcome,
    ToClient, VerifiedPeerMessage, ViewChange,
};
use quorate_net::Directory;
use quorate_node::internal::Interceptor;
use quorate_replica::{Outgoing, To};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The prefix of each log message that reports a deviation from the protocol.
pub(crate) const DEVIATION: &str = "deviated from the protocol: ";

/// Only this many deviations are logged. Later ones are just counted.
const MAX_LOGGED: usize = 64;

/// Passes a node's messages through a byzantine behaviour, which may drop, change, delay or add
/// messages.
pub struct ByzantineInterceptor(Mutex<Sender>);

struct Sender {
    replica: ByzantineReplica,
    behaviour: Box<dyn Behaviour>,
    /// Number of deviations in the log.
    logged: usize,
    /// Number of all deviations.
    deviations: Arc<AtomicU64>,
}

impl ByzantineInterceptor {
    /// Creates the interceptor of a replica with this behaviour and identity key. Replicas that
    /// share one `collusion` value coordinate their attacks.
    pub fn new(
        behaviour: Box<dyn Behaviour>,
        id: ReplicaId,
        directory: &Directory,
        identity: Arc<dyn Signer>,
        collusion: Arc<Mutex<Collusion>>,
    ) -> ByzantineInterceptor {
        let replica = ByzantineReplica {
            id,
            epoch: ActiveEpoch::first(Arc::clone(directory.genesis())),
            signer: Arc::clone(&identity),
            identity,
            random: Random::new(u64::from(id.0) + 1),
            sent: Vec::new(),
            received: Default::default(),
            collusion,
            now: Instant(0),
            wakes_at: Instant(u64::MAX),
        };
        let deviations = Arc::default();
        ByzantineInterceptor(Mutex::new(Sender { replica, behaviour, logged: 0, deviations }))
    }

    /// Makes the interceptor count its deviations from the protocol in the given shared counter.
    pub(crate) fn count_in(&self, deviations: Arc<AtomicU64>) {
        self.0.lock().deviations = deviations;
    }
}

impl Interceptor for ByzantineInterceptor {
    fn on_send(&self, message: Outgoing, send: &mut dyn FnMut(Outgoing)) {
        let mut sender = self.0.lock();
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

    fn on_receive(&self, message: &mut VerifiedPeerMessage) {
        let Sender { replica, behaviour, .. } = &mut *self.0.lock();
        replica.hear(message);
        behaviour.on_receive(replica, message);
    }

    fn on_epoch(&self, epoch: &Arc<ActiveEpoch>, signer: Option<Arc<dyn Signer>>) {
        self.0.lock().replica.begin_epoch(epoch, signer);
    }

    fn on_tick(&self, now: Instant, send: &mut dyn FnMut(Outgoing)) {
        let mut sender = self.0.lock();
        let Sender { replica, behaviour, .. } = &mut *sender;
        replica.now = now;
        if behaviour.next().is_none_or(|due| due > now) {
            return;
        }
        let epoch = replica.epoch.number();
        let delayed = behaviour.on_time(replica, now);
        replica.wakes_at = behaviour.next().unwrap_or(Instant(u64::MAX));
        for (to, message) in delayed {
            sender.deviate(&format!("replica {to}"), "nothing", &[describe_message(&message)]);
            send(Outgoing::Peer(To::Peer(to), epoch, Box::new(message)));
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.0.lock().behaviour.next()
    }
}

impl Sender {
    fn send_to_peer(
        &mut self,
        to: ReplicaId,
        epoch: Epoch,
        message: PeerMessage,
        send: &mut dyn FnMut(Outgoing),
    ) {
        self.replica.remember(&message);
        let outbound = Outbound { sender: &mut self.replica, to, message: message.clone() };
        let sent = self.behaviour.on_send(outbound);
        if sent.as_slice() != [message.clone()] {
            let sent: Vec<String> = sent.iter().map(describe_message).collect();
            self.deviate(&format!("replica {to}"), &describe_message(&message), &sent);
        }
        for message in sent {
            send(Outgoing::Peer(To::Peer(to), epoch, Box::new(message)));
        }
    }

    fn send_to_client(
        &mut self,
        to: ClientProcess,
        message: ToClient,
        send: &mut dyn FnMut(Outgoing),
    ) {
        let outbound =
            Outbound { sender: &mut self.replica, to: to.client, message: message.clone() };
        let sent = self.behaviour.on_reply(outbound);
        if sent.as_slice() != [message.clone()] {
            let sent: Vec<String> = sent.iter().map(describe_reply).collect();
            self.deviate(&format!("client {}", to.client), &describe_reply(&message), &sent);
        }
        for message in sent {
            send(Outgoing::Client(to, message));
        }
    }

    /// Counts a deviation, and logs it if it is one of the first.
    fn deviate(&mut self, to: &str, honest: &str, sent: &[String]) {
        self.deviations.fetch_add(1, Ordering::Relaxed);
        if self.logged == MAX_LOGGED {
            return;
        }
        self.logged += 1;
        match sent {
            [] => tracing::warn!("{DEVIATION}sent nothing to {to}, instead of {honest}"),
            sent => {
                tracing::warn!("{DEVIATION}sent {to} {}, instead of {honest}", sent.join(" and "));
            }
        }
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

#[deny(clippy::wildcard_enum_match_arm)]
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
            _ => quorate_core::unknown_variant(),
        },
    }
}
