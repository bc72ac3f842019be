//! Byzantine replicas, for simulations and test clusters.
//!
//! A byzantine replica runs the code of a correct one, but its outgoing messages pass through a
//! [`Behaviour`]. The behaviour may drop, change, delay, repeat or invent messages, and sign them
//! with the replica's key. So it can do whatever a replica with changed code could do.
//!
//! The byzantine replicas of a cluster share a [`Collusion`] with their keys. So each can do
//! whatever they can do together.
//!
//! [`behaviours()`] lists those of this crate. `quorate-testkit` shows how to define another one.

mod behaviours;
mod catalogue;
pub mod signatures;

pub use behaviours::{AlternatingBehaviour, all_behaviours, behaviours};
pub use catalogue::{BehaviourKind, Target, Trigger, UnknownBehaviour, find_behaviour};

use quorate_core::crypto::{Signer, SigningDomain};
use quorate_core::random::Random;
use quorate_core::sync::Mutex;
use quorate_core::types::{ClientId, Committee, Digest, Instant, ReplicaId, Span};
use quorate_message::{
    ActiveEpoch, Body, PeerMessage, Request, Signed, ToClient, Verified, VerifiedPeerMessage,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, MutexGuard};

/// Shared by the byzantine replicas of a cluster.
#[derive(Default)]
pub struct Collusion {
    /// The voting keys of all members, each with the epoch for which it is.
    keys: BTreeMap<ReplicaId, (SigningDomain, Arc<dyn Signer>)>,
    /// Decides how the replicas are divided into two halves.
    salt: u16,
}

impl Collusion {
    /// Creates a collusion without members, with a random division into halves.
    pub fn new(random: &mut Random) -> Collusion {
        let salt = u16::try_from(random.below(2)).unwrap_or(0);
        Collusion { keys: BTreeMap::new(), salt }
    }

    /// Adds a replica with its voting key for an epoch, or replaces the key.
    pub fn join(&mut self, id: ReplicaId, epoch: SigningDomain, signer: Arc<dyn Signer>) {
        self.keys.insert(id, (epoch, signer));
    }

    /// Removes a repaired replica and its key.
    pub fn leave(&mut self, id: ReplicaId) {
        self.keys.remove(&id);
    }

    /// The replicas that take part.
    pub fn members(&self) -> impl Iterator<Item = ReplicaId> {
        self.keys.keys().copied()
    }

    /// Whether a replica is in the first half. The two halves may receive different messages.
    pub fn is_in_first_half(&self, other: ReplicaId) -> bool {
        (other.0 + self.salt).is_multiple_of(2)
    }

    /// The wrong digest that all members use in place of this one.
    pub fn false_digest(&self, digest: Digest) -> Digest {
        Digest::of(&digest.0)
    }
}

/// The state and abilities of a byzantine replica.
pub struct ByzantineReplica {
    /// Its id.
    pub id: ReplicaId,
    /// The epoch of its own replica.
    pub epoch: Arc<ActiveEpoch>,
    /// Signs votes of that epoch; the identity key if the epoch lists no key of the replica.
    pub signer: Arc<dyn Signer>,
    /// Signs with its identity key.
    pub identity: Arc<dyn Signer>,
    /// Its source of random decisions.
    pub random: Random,
    /// Messages that it sent, oldest first; at most [`MAX_SENT_REMEMBERED`].
    pub sent: Vec<PeerMessage>,
    /// Signed messages that it received, oldest first; at most [`MAX_RECEIVED_REMEMBERED`].
    pub received: VecDeque<PeerMessage>,
    /// The byzantine replicas that it colludes with.
    pub collusion: Arc<Mutex<Collusion>>,
    /// Its setting of that name, which it assumes that the others have, too.
    pub view_change_timeout: Span,
    /// The time by its own clock.
    pub now: Instant,
    /// Time of the next call of [`Behaviour::on_time`].
    pub wakes_at: Instant,
    /// What the behaviour has put off during its latest call, and for how long.
    #[doc(hidden)]
    pub postponed: Vec<(Span, Postponed)>,
}

#[doc(hidden)]
pub enum Postponed {
    Request(ClientRequest),
    Reply(ToClient),
}

/// Maximum number of sent messages that a byzantine replica remembers.
pub const MAX_SENT_REMEMBERED: usize = 64;

/// Maximum number of received messages that a byzantine replica remembers.
pub const MAX_RECEIVED_REMEMBERED: usize = 256;

impl ByzantineReplica {
    /// Learns the epoch of its own replica, and the signer of votes there.
    ///
    /// Forgets the messages of the previous epoch: they are invalid now.
    #[doc(hidden)]
    pub fn begin_epoch(&mut self, epoch: &Arc<ActiveEpoch>, signer: Option<Arc<dyn Signer>>) {
        if let Some(signer) = &signer {
            self.collusion().join(self.id, epoch.id(), Arc::clone(signer));
        }
        self.signer = signer.unwrap_or_else(|| Arc::clone(&self.identity));
        if self.epoch.number() != epoch.number() {
            self.sent.clear();
            self.received.clear();
        }
        self.epoch = Arc::clone(epoch);
    }

    /// The replicas of the cluster.
    pub fn committee(&self) -> Committee {
        self.epoch.committee()
    }

    /// Signs a body with its own key.
    pub fn sign<T: Body>(&self, body: T) -> Signed<T> {
        let signer = if T::IS_VOTE { &self.signer } else { &self.identity };
        Signed::sign(body, self.epoch.id(), signer.as_ref())
    }

    /// Signs a body for another epoch or cluster.
    pub fn sign_for_another_cluster<T: Body>(&self, body: T) -> Signed<T> {
        let other = SigningDomain(Digest::of(&self.epoch.id().0.0));
        Signed::sign(body, other, self.signer.as_ref())
    }

    /// Signs a vote as another member of the collusion. None if that replica is no member, or is in
    /// another epoch.
    pub fn sign_as<T: Body>(&self, by: ReplicaId, body: T) -> Option<Signed<T>> {
        if by == self.id {
            return Some(self.sign(body));
        }
        let collusion = self.collusion();
        let (epoch, signer) = collusion.keys.get(&by)?;
        (*epoch == self.epoch.id()).then(|| Signed::sign(body, epoch, signer.as_ref()))
    }

    /// Lets this replica's correct code handle a request after a delay.
    pub fn handle_later(&mut self, delay: Span, request: ClientRequest) {
        self.postponed.push((delay, Postponed::Request(request)));
    }

    /// Sends a message after a delay, to the client for which [`Behaviour::on_reply`] was called.
    /// It has no effect in any other method.
    pub fn reply_later(&mut self, delay: Span, message: ToClient) {
        self.postponed.push((delay, Postponed::Reply(message)));
    }

    /// The shared keys and plan.
    pub fn collusion(&self) -> MutexGuard<'_, Collusion> {
        self.collusion.lock()
    }

    /// All byzantine replicas, itself included.
    pub fn colluders(&self) -> Vec<ReplicaId> {
        let mut all: Vec<ReplicaId> = self.collusion().members().collect();
        if !all.contains(&self.id) {
            all.push(self.id);
        }
        all
    }

    /// Remembers a sent message.
    #[doc(hidden)]
    pub fn remember(&mut self, message: &PeerMessage) {
        if self.sent.len() == MAX_SENT_REMEMBERED {
            self.sent.remove(0);
        }
        self.sent.push(message.clone());
    }

    /// Remembers a received message if it is signed.
    #[doc(hidden)]
    pub fn receive(&mut self, message: PeerMessage) {
        let is_signed = matches!(
            message,
            PeerMessage::Propose(..)
                | PeerMessage::Prepare(_)
                | PeerMessage::Commit(_)
                | PeerMessage::ViewChange(_)
                | PeerMessage::NewView(_)
                | PeerMessage::NextKey(_)
                | PeerMessage::TimerReport(_)
        );
        if is_signed {
            if self.received.len() == MAX_RECEIVED_REMEMBERED {
                self.received.pop_front();
            }
            self.received.push_back(message);
        }
    }

    /// Changes a message that its own correct code is about to receive.
    ///
    /// Start answers lose the signatures that this replica made before. Otherwise its code would
    /// take its false messages for signs of a rolled-back disk, and stop.
    #[doc(hidden)]
    pub fn hear(&mut self, message: &mut VerifiedPeerMessage) {
        if let VerifiedPeerMessage::StartAnswer(answer) = message {
            answer.highest = None;
            answer.stable = None;
            answer.held.clear();
        }
        if let Some(signed) = signed(message) {
            self.receive(signed);
        }
    }

    /// Whether a replica is in the first half. The two halves may receive different messages.
    pub fn is_in_first_half(&self, other: ReplicaId) -> bool {
        self.collusion().is_in_first_half(other)
    }

    /// The only replica that receives messages withheld from the others.
    pub fn only_recipient(&self) -> ReplicaId {
        let mut members = self.committee().replicas();
        let first = members.clone().next().unwrap_or(self.id);
        members.find(|id| *id > self.id).unwrap_or(first)
    }

    /// Whether a voter is this replica.
    pub fn is_me(&self, by: ReplicaId) -> bool {
        by == self.id
    }
}

/// Converts a received message back to its signed form, if it has one.
fn signed(message: &VerifiedPeerMessage) -> Option<PeerMessage> {
    Some(match message {
        VerifiedPeerMessage::Propose(proposal, batch) => {
            PeerMessage::Propose(Signed::clone(proposal), batch.clone().without_check())
        }
        VerifiedPeerMessage::Prepare(vote) => PeerMessage::Prepare(Signed::clone(vote)),
        VerifiedPeerMessage::Commit(vote) => PeerMessage::Commit(Signed::clone(vote)),
        VerifiedPeerMessage::ViewChange(view_change) => {
            PeerMessage::ViewChange(Signed::clone(view_change))
        }
        VerifiedPeerMessage::NewView(new_view) => PeerMessage::NewView(Signed::clone(new_view)),
        VerifiedPeerMessage::NextKey(next) => PeerMessage::NextKey(Signed::clone(next)),
        VerifiedPeerMessage::TimerReport(report) => PeerMessage::TimerReport(Signed::clone(report)),
        _ => return None,
    })
}

/// A message that a correct replica would send now.
pub struct Outbound<'a, To = ReplicaId, Message = PeerMessage> {
    /// The byzantine replica, with its keys and the messages that it has seen.
    pub sender: &'a mut ByzantineReplica,
    /// The recipient. A broadcast is one `Outbound` for each recipient.
    pub to: To,
    /// The correct message.
    pub message: Message,
}

/// An [`Outbound`] message to a client.
pub type OutboundReply<'a> = Outbound<'a, ClientId, ToClient>;

/// A client's signed request, on its way to a byzantine replica's correct code. You cannot change
/// it, because the other replicas would notice that its client never signed it.
#[derive(Clone, Debug)]
pub struct ClientRequest {
    /// The party of its client, if that has one.
    pub party: Option<String>,
    /// Whether that is the party which runs this replica.
    pub is_from_own_party: bool,
    /// Whether this replica is the primary, and so decides when the request is ordered.
    pub is_for_primary: bool,
    /// Whether it is the application's, as opposed to an administrator's command or a health check.
    pub is_of_application: bool,
    #[doc(hidden)]
    pub signed: Verified<Signed<Request>>,
    /// The input that has carried it, from its client or from a backup.
    #[doc(hidden)]
    pub input: Box<quorate_replica::Input>,
}

impl ClientRequest {
    /// The request, with its client and its operations.
    pub fn body(&self) -> &Request {
        &self.signed.body
    }
}

/// A way to deviate from the protocol.
pub trait Behaviour: Send {
    /// Returns the requests that this replica's correct code is to handle in place of one that has
    /// arrived. To drop the request, return none. To reorder it, keep it and return it from a later
    /// call. To delay it, pass it to [`ByzantineReplica::handle_later`].
    ///
    /// The same request may arrive several times, because its client repeats it, and the backups
    /// forward it to the primary.
    fn on_request(
        &mut self,
        _: &mut ByzantineReplica,
        request: ClientRequest,
    ) -> Vec<ClientRequest> {
        vec![request]
    }

    /// How often the attack has achieved its aim, if holding back a request is only its
    /// preparation. A test's verdict then counts these in place of the requests that were dropped
    /// or delayed.
    fn successes(&self) -> Option<u64> {
        None
    }

    /// Returns the messages to send to one replica in place of a correct one.
    fn on_send(&mut self, Outbound { message, .. }: Outbound) -> Vec<PeerMessage> {
        vec![message]
    }

    /// Returns the messages to send to a client in place of a correct one. To delay one, pass it to
    /// [`ByzantineReplica::reply_later`].
    fn on_reply(&mut self, Outbound { message, .. }: OutboundReply) -> Vec<ToClient> {
        vec![message]
    }

    /// Changes a peer's message before this replica's correct code handles it.
    fn on_receive(&mut self, _: &ByzantineReplica, _: &mut VerifiedPeerMessage) {}

    /// Returns delayed messages that are due.
    fn on_time(&mut self, _: &mut ByzantineReplica, _: Instant) -> Vec<(ReplicaId, PeerMessage)> {
        vec![]
    }

    /// Time of the next call of [`Behaviour::on_time`].
    fn next(&self) -> Option<Instant> {
        None
    }
}
