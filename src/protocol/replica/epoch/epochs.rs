//! Epochs: announcing voting keys, beginning the next epoch, and helping replicas that are still in
//! an earlier one (EP).
//!
//! A new epoch is like a restart with an empty log, from the state at the last checkpoint. This
//! replica keeps its state, the waiting requests and its view-change timeout. Everything else belongs
//! to the epoch that ended.

use crate::agreement::entries::Entries;
use crate::agreement::views::Views;
use crate::agreement::vote_guard::VoteGuard;
use crate::agreement::vote_reservation::VoteReservation;
use crate::serve::deferred::DeferredAnswer;
use crate::sync::deliveries::Deliveries;
use crate::sync::fetches::Fetches;
use crate::sync::peers::Peers;
use crate::sync::sources::Sources;
use crate::{Compaction, Notice, Participation, Record, Replica, To};
use quorate_core::crypto::{PublicKey, Signer, SignerFactory, SigningDomain, VotingSecret};
use quorate_core::types::{
    ClientProcess, Digest, Epoch, Instant, Nonce, ReplicaId, Seq, Span, Timestamp,
};
use quorate_execution::NextEpoch;
use quorate_message::epoch::CONFIGURATION;
use quorate_message::verify::MAX_EPOCH_PROOFS;
use quorate_message::{
    Body, CheckpointCertificate, Confirmation, Contact, EpochProof, Item, Learner, Member, NextKey,
    PeerMessage, Reject, Signed, ToClient, Verified, VerifiedEpochProof,
};
use quorate_state::KeyRange;
use quorate_state::state::system_key;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns new random bytes with each call.
pub type RandomBytes = Box<dyn FnMut() -> [u8; 32] + Send>;

pub(crate) struct VotingKeys {
    /// The secret of the key that the epoch lists. None if this replica lost it.
    current: Option<VotingSecret>,
    /// The key for the next epoch. Its secret is in the log from the beginning of this epoch on.
    next: (PublicKey, VotingSecret),
    random: RandomBytes,
    create: SignerFactory,
    /// The permanent key, and its signer. It signs announcements of keys.
    identity: (PublicKey, Arc<dyn Signer>),
    /// When this replica may repeat its announcement.
    announce_due: Instant,
    /// The last key by which someone else has replaced this replica's voting key.
    foreign: Option<PublicKey>,
}

impl VotingKeys {
    /// The keys of a replica whose log has these secrets, the oldest first.
    pub(crate) fn new(
        mut secrets: Vec<VotingSecret>,
        random: RandomBytes,
        create: SignerFactory,
        identity: (PublicKey, Arc<dyn Signer>),
    ) -> VotingKeys {
        let last = secrets.pop().expect("a log has a voting secret");
        let next = (last.signer(create).0, last);
        let current = secrets.pop();
        let announce_due = Instant(0);
        VotingKeys { current, next, random, create, identity, announce_due, foreign: None }
    }

    /// Begins an epoch with new random keys for the next one. See [`VotingKeys::start`].
    fn begin_epoch(&mut self, listed: Option<PublicKey>) -> Option<Arc<dyn Signer>> {
        // An unused key must not stay: an old copy of the disk may have it, too.
        if Some(self.next.0) != listed {
            self.next = self.draw_next();
        }
        self.start(listed)
    }

    fn draw_next(&mut self) -> (PublicKey, VotingSecret) {
        let secret = self.next.1.next(&(self.random)());
        (secret.signer(self.create).0, secret)
    }

    /// Starts in an epoch. Erases the secrets of earlier keys, and returns the signer of the listed
    /// one.
    ///
    /// None if this replica has lost the secret of the listed key.
    pub(crate) fn start(&mut self, listed: Option<PublicKey>) -> Option<Arc<dyn Signer>> {
        if Some(self.next.0) == listed {
            let next = self.draw_next();
            self.current = Some(std::mem::replace(&mut self.next, next).1);
        }
        let signer = self.current.as_ref().map(|secret| secret.signer(self.create));
        let signer = signer.filter(|(key, _)| Some(*key) == listed).map(|(_, signer)| signer);
        if signer.is_none() {
            self.current = None;
        }
        signer
    }

    pub(crate) fn next_secret(&self) -> &VotingSecret {
        &self.next.1
    }

    /// The permanent key.
    pub(crate) fn identity(&self) -> PublicKey {
        self.identity.0
    }

    /// Signs an announcement or a report with the permanent key.
    pub(crate) fn sign<T: Body>(&self, body: T, epoch: &SigningDomain) -> Verified<Signed<T>> {
        Verified::sign(body, epoch, self.identity.1.as_ref())
    }

    /// The records with which each log of an epoch begins. The oldest secret comes first.
    pub(crate) fn records(&self, epoch: Epoch) -> Vec<Record> {
        let secrets = self.current.iter().chain([&self.next.1]).cloned().map(Record::VotingSecret);
        std::iter::once(Record::Epoch(epoch)).chain(secrets).collect()
    }
}

impl Replica {
    /// The last number of this epoch, once it is known (EP-16).
    pub(crate) fn epoch_end(&self) -> Option<Seq> {
        let configuration = self.executor.configuration();
        if configuration.epoch > self.epoch.number() {
            return Some(configuration.start);
        }
        self.executor.plan_of(self.epoch.number())?.end()
    }

    /// Whether the state is later than the end of the log's epoch (ST-6).
    ///
    /// A state of the next epoch is saved only after the log of that epoch was synced.
    pub(crate) fn is_state_ahead_of_log(&self) -> bool {
        let configuration = self.executor.configuration();
        let next = self.epoch.number().next();
        configuration.epoch > next
            || configuration.epoch == next && self.executed() > configuration.start
    }

    /// Whether this replica has lost its voting key, and waits for the next epoch.
    pub(crate) fn awaits_next_epoch(&self) -> bool {
        self.participation == Participation::AwaitingNextEpoch
    }

    // Announcing the key of the next epoch.

    /// Returns the key that this replica must replace by an announcement now, if any (EP-3, EP-20).
    ///
    /// It announces its next key after the first checkpoint of an epoch, so that an idle cluster stays
    /// idle. If the epoch ends earlier, it does so then.
    fn key_to_replace(&self) -> Option<PublicKey> {
        let next_epoch = self.executor.plan_of(self.epoch.number())?;
        let listed = next_epoch.key_of(self.id)?;
        let interval = self.epoch.parameters.checkpoint_interval;
        let is_begun = self.executed() >= self.epoch.start().plus(interval);
        let is_owed = if self.awaits_next_epoch() {
            // A new replica first writes a state, which takes long: the next epoch may need its vote at once.
            self.committee.has(self.id) || self.checkpoints.has_any_state_saved()
        } else {
            !next_epoch.has_announced(self.id) && (is_begun || next_epoch.is_ending())
        };
        (is_owed && self.transfer.is_none() && self.voting_keys.next.0 != listed).then_some(listed)
    }

    /// Returns when this replica announces its next key.
    pub(crate) fn announcement_deadline(&self) -> Option<Instant> {
        self.key_to_replace().map(|_| self.voting_keys.announce_due)
    }

    /// Announces the next key to all replicas, until the announcement was executed.
    pub(crate) fn tick_announcement(&mut self) {
        let now = self.now.instant;
        let is_due = self.voting_keys.announce_due <= now;
        let Some(replaces) = self.key_to_replace().filter(|_| is_due) else { return };
        self.voting_keys.announce_due = now.plus(self.settings.status_interval);
        let key = self.voting_keys.next.0;
        let disk_was_lost = self.awaits_next_epoch();
        let identity = self.voting_keys.identity();
        let body = NextKey { replica: self.id, identity, replaces, key, disk_was_lost };
        let signed = self.voting_keys.sign(body, &self.epoch.id());
        self.out.send(To::Everyone, PeerMessage::NextKey(Signed::clone(&signed)));
        // The other replicas judge whether it may be ordered now.
        let _ = self.on_next_key(self.id, signed);
    }

    /// Handles the announcement of a key. It is ordered like a client's request.
    pub(crate) fn on_next_key(
        &mut self,
        from: ReplicaId,
        next: Verified<Signed<NextKey>>,
    ) -> Result<(), Reject> {
        // The minimum time between two lost disks is judged by the proposed time. A backup must not
        // wait for an announcement that its primary cannot order yet.
        let tolerance =
            if self.views.is_primary() { Span::ZERO } else { self.epoch.parameters.time_tolerance };
        let now = Timestamp(self.now.wall.0.saturating_sub(tolerance.0));
        if !self.executor.accepts_next_key(&next.body, now) {
            return Err(Reject::WrongNextKey);
        }
        self.enqueue_item(Item::NextKey(next.into_inner()), Some(from))
    }

    /// Returns a voting key that someone else has announced with this replica's permanent key.
    ///
    /// A replica without a voting key cannot tell: it may have announced the key before it lost its disk.
    pub fn foreign_key(&self) -> Option<PublicKey> {
        let keys = &self.voting_keys;
        let can_tell = keys.current.is_some() && !self.checkpoints.diverged;
        let plan = self.executor.plan_of(self.epoch.number());
        let plan = plan.filter(|plan| can_tell && plan.has_announced(self.id));
        let announced = plan.and_then(|plan| plan.key_of(self.id));
        announced.filter(|key| *key != keys.next.0).or(keys.foreign)
    }

    /// Remembers the key that a new epoch lists for this replica, which does not have its secret.
    fn note_foreign_key(&mut self) {
        let identity = self.voting_keys.identity();
        if let Some(own) = self.epoch.member(self.id).filter(|member| member.identity == identity) {
            self.voting_keys.foreign = Some(own.key);
        }
    }

    // Beginning an epoch.

    /// Begins the next epoch if the last checkpoint of this one became stable (EP-7).
    ///
    /// This runs after everything else, because the input still belongs to the epoch that ends.
    pub(crate) fn begin_due_epoch(&mut self) {
        let Some(certificate) = self.checkpoints.last_of_epoch.take() else { return };
        let tree = self.checkpoints.state(certificate.seq()).expect("a stable state is on disk");
        let configuration = tree.prove(&KeyRange::single(&system_key(CONFIGURATION)));
        let epoch_proof =
            EpochProof { certificate: CheckpointCertificate::clone(&certificate), configuration };
        let epoch = self
            .epoch
            .followed_by(self.executor.configuration().clone())
            .expect("the state has a valid configuration");
        let previous = self.epoch.number();
        self.begin_epoch(
            vec![VerifiedEpochProof { epoch_proof: Arc::new(epoch_proof.clone()), epoch }],
            certificate,
        );
        self.out.send_epoch_proofs(To::Everyone, previous, vec![epoch_proof]);
    }

    /// Handles the proofs of later epochs. The verifier has checked that they follow this epoch.
    pub(crate) fn on_epoch_proofs(
        &mut self,
        epoch_proofs: Vec<VerifiedEpochProof>,
    ) -> Result<(), Reject> {
        let (Some(first), Some(last)) = (epoch_proofs.first(), epoch_proofs.last()) else {
            return Err(Reject::BadEpochProof);
        };
        let end = first.certificate();
        if end.seq() == self.executed() && !self.checkpoints.diverged {
            // The state will be on disk soon. Then this replica begins the next epoch with it.
            self.learn_certificate(end);
            return Ok(());
        }
        let start = last.certificate();
        self.begin_epoch(epoch_proofs, start);
        Ok(())
    }

    /// Begins the last of these epochs. Fetches the state at its start if this replica lacks it.
    pub(super) fn begin_epoch(
        &mut self,
        epoch_proofs: Vec<VerifiedEpochProof>,
        start: Verified<CheckpointCertificate>,
    ) {
        let Some(epoch) = epoch_proofs.last().map(|last| Arc::clone(&last.epoch)) else { return };
        self.requeue_undecided_requests();
        for VerifiedEpochProof { epoch_proof, epoch } in epoch_proofs {
            self.out.add_epoch_proof(epoch.number(), Arc::clone(&epoch_proof));
            self.epoch_proofs.push(epoch_proof);
        }
        let below = self.retain_for_restore();
        let number = epoch.number();
        let seq = epoch.start();
        self.out.notice(Notice::BeganEpoch(number, seq));
        self.committee = epoch.committee();
        self.epoch = epoch;
        let had_key = self.voting_keys.current.is_some();
        let signer = self.voting_keys.begin_epoch(self.epoch.voting_key(self.id));
        if had_key && signer.is_none() {
            self.note_foreign_key();
        }
        let nonce = Digest::of_parts(&[&self.start_nonce.0.to_le_bytes(), &number.0.to_le_bytes()]);
        self.start_nonce =
            Nonce(nonce.0[..8].iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)));
        self.participation = self.first_participation(signer.is_some());
        self.vote_guard = VoteGuard::new(self.epoch.id(), signer);
        self.views = Views::new(self.id, self.committee, seq);
        self.entries = Entries::new(seq);
        self.checkpoints.begin_epoch(seq);
        self.peers = Peers::new(self.now.instant);
        self.deliveries = Deliveries::new(self.id);
        self.sources = Sources::new(&self.settings, &self.epoch);
        self.fetches = Fetches::default();
        self.vote_reservation = VoteReservation::default();
        self.watchdog.complaints.begin_epoch();
        self.watchdog.accusations.begin_epoch(Arc::clone(&self.epoch));
        self.checkers = Default::default();
        self.reads.reset_barrier(seq);
        self.compact_below = None;
        let mut head = self.compacted_head();
        head.extend(self.retained.iter().cloned().map(Record::Retained));
        self.out.begin_epoch(number, Compaction { below, begins_epoch: true, head });
        self.mempool.on_new_epoch();
        self.agreed_timers.begin_epoch(self.executor.state());
        self.restart_view_timers();
        if self.executed() < seq || self.checkpoints.diverged {
            self.begin_transfer(start);
        }
        self.tick_start();
    }

    /// The participation at the beginning of an epoch, or of this process.
    pub(crate) fn first_participation(&mut self, has_key: bool) -> Participation {
        if !has_key {
            self.out.notice(Notice::AwaitsNextEpoch);
            return Participation::AwaitingNextEpoch;
        }
        Participation::Starting {
            nonce: self.start_nonce,
            answered: BTreeSet::from([self.id]),
            retry_at: self.now.instant,
            asked_again: BTreeSet::new(),
        }
    }

    /// Whether this replica has left, and a quorum of the current members has the state.
    pub fn is_removed(&self) -> bool {
        let identity = self.voting_keys.identity();
        let mut former = self.epoch.former_members().iter();
        let checkpoints = &self.checkpoints;
        let others_have_state = checkpoints.certificate.is_some() || checkpoints.best().is_some();
        others_have_state && former.any(|member| member.identity == identity)
    }

    /// Whether a replica may have the data: it is a member, or may join (EP-13).
    pub(crate) fn may_have_data(&self, replica: ReplicaId) -> bool {
        let is_joining = |next_epoch: &NextEpoch| next_epoch.key_of(replica).is_some();
        self.committee.has(replica)
            || self.executor.present_plan(self.epoch.number()).is_some_and(is_joining)
    }

    /// The replicas that have left. They get epoch proofs and certificates, but no data.
    pub fn departed(&self) -> impl Iterator<Item = ReplicaId> {
        self.epoch
            .former_members()
            .iter()
            .map(|member| member.id)
            .filter(|replica| !self.may_have_data(*replica))
    }

    /// The replicas that may connect: those that have just left, the members, and those that may join.
    pub fn contacts(&self) -> impl Iterator<Item = Contact<'_>> {
        let former = self.epoch.former_members();
        let members = &*self.epoch.members;
        let next_epoch = self.executor.present_plan(self.epoch.number());
        let joining = next_epoch.into_iter().flat_map(|next_epoch| {
            let learners = next_epoch.learners().iter().map(Learner::contact);
            next_epoch.joined().map(Member::contact).chain(learners)
        });
        former.iter().chain(members).map(Member::contact).chain(joining)
    }

    /// The signer of this replica's votes, if it has the listed key.
    pub fn vote_signer(&self) -> Option<Arc<dyn Signer>> {
        self.vote_guard.vote_signer()
    }

    // Helping others.

    /// Handles a message of another epoch. A replica in an earlier one gets the epoch proofs
    /// (EP-8).
    pub(crate) fn on_other_epoch(&mut self, from: ReplicaId, epoch: Epoch) -> Result<(), Reject> {
        let pause = self.settings.status_interval.halved();
        if epoch < self.epoch.number()
            && self.peers.try_send_epoch_proofs(from, self.now.instant, pause)
        {
            self.out.send_epoch_proofs(
                To::Peer(from),
                epoch,
                epoch_proofs_after(&self.epoch_proofs, epoch),
            );
        }
        Err(Reject::OtherEpoch)
    }

    /// Confirms to a client that this replica is a member of the current epoch (EP-14).
    pub(crate) fn on_confirm(&mut self, from: ClientProcess, nonce: Nonce) -> Result<(), Reject> {
        if !self.may_vote() || self.has_executed_epoch() {
            return Err(Reject::NotReady);
        }
        let by = self.id;
        let epoch = self.epoch.number();
        let signer = self.vote_guard.receipt_signer();
        self.out.defer_answer(DeferredAnswer::to_client(from, move || {
            vec![ToClient::Confirmed(
                epoch,
                signer.sign(Confirmation { client: from.client, nonce, by }),
            )]
        }));
        Ok(())
    }

    /// Whether this replica has executed the last number of the epoch. Then it must not answer for the
    /// epoch any more: the next one may have begun.
    pub(crate) fn has_executed_epoch(&self) -> bool {
        self.executor.configuration().epoch > self.epoch.number()
    }

    /// Sends a client the epoch proofs that follow an epoch.
    pub(crate) fn on_client_epoch_proofs(
        &mut self,
        from: ClientProcess,
        epoch: Epoch,
    ) -> Result<(), Reject> {
        let epoch_proofs = epoch_proofs_after(&self.epoch_proofs, epoch);
        if epoch_proofs.is_empty() {
            return Err(Reject::NotHere);
        }
        self.out.reply(from, ToClient::EpochProofs(epoch_proofs.into()));
        Ok(())
    }

    /// Returns the epoch proofs from epoch 0 to the current one.
    pub fn epoch_proofs(&self) -> &[Arc<EpochProof>] {
        &self.epoch_proofs
    }
}

/// Returns the epoch proofs that follow an epoch, as many as fit into a message.
pub(crate) fn epoch_proofs_after(
    epoch_proofs: &[Arc<EpochProof>],
    epoch: Epoch,
) -> Vec<EpochProof> {
    let index = usize::try_from(epoch.0).unwrap_or(usize::MAX);
    epoch_proofs
        .iter()
        .skip(index)
        .take(MAX_EPOCH_PROOFS)
        .map(|epoch_proof| EpochProof::clone(epoch_proof))
        .collect()
}
