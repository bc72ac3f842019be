//! Epochs: announcing voting keys, beginning the next epoch, and helping replicas that are still in
//! an earlier one (EP).
//!
//! A new epoch is like a restart without any votes, from the state at the last checkpoint. This
//! replica keeps its state, the waiting requests and its view-change timeout. Everything else
//! belongs to the epoch that ended.

use crate::agreement::entries::Entries;
use crate::agreement::views::Views;
use crate::agreement::vote_guard::VoteGuard;
use crate::agreement::vote_reservation::VoteReservation;
use crate::serve::deferred::DeferredAnswer;
use crate::sync::deliveries::Deliveries;
use crate::sync::fetches::Fetches;
use crate::sync::peers::Peers;
use crate::sync::sources::Sources;
use crate::{Compaction, Notice, Participation, Replica, To};
use quorate_core::crypto::PublicKey;
use quorate_core::types::{
    ClientProcess, Digest, Epoch, Instant, Nonce, ReplicaId, Seq, Span, Timestamp,
};
use quorate_execution::NextEpoch;
use quorate_message::epoch::CONFIGURATION;
use quorate_message::verify::MAX_EPOCH_PROOFS;
use quorate_message::{
    BatchItem, CheckpointCertificate, Confirmation, Contact, EpochProof, Learner, Member, NextKey,
    PeerMessage, Reject, Signed, ToClient, Verified, VerifiedEpochProof,
};
use quorate_state::KeyRange;
use quorate_state::state::system_key;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What this replica remembers about the announcements of its key.
#[derive(Clone, Copy, Default)]
pub(crate) struct Announcements {
    /// When this replica may repeat its own.
    due: Instant,
    /// The last key by which someone else has replaced this replica's voting key.
    foreign: Option<PublicKey>,
}

impl Replica {
    /// The last number of this epoch, once execution has fixed it (EP-16). The window ends there.
    pub(crate) fn epoch_end(&self) -> Option<Seq> {
        let configuration = self.executor.configuration();

        // We have executed the last number, so the state describes the next epoch already.
        if configuration.epoch > self.epoch.number() {
            return Some(configuration.start);
        }
        self.executor.plan_of(self.epoch.number())?.end()
    }

    /// Whether the saved state is later than the end of the log's epoch (ST-6).
    ///
    /// A state of the next epoch is saved only after the log of that epoch was synced. So this log
    /// is an old one, and lacks votes that we may have cast since.
    pub(crate) fn is_state_ahead_of_log(&self) -> bool {
        let configuration = self.executor.configuration();
        let next = self.epoch.number().next();
        configuration.epoch > next
            || (configuration.epoch == next && self.executed() > configuration.start)
    }

    /// Whether this replica has lost its voting key, and waits for the next epoch.
    pub(crate) fn awaits_next_epoch(&self) -> bool {
        self.participation == Participation::AwaitingNextEpoch
    }

    // Announcing the key of the next epoch.

    /// Returns the key that this replica must replace by an announcement now, if any (EP-3, EP-20).
    fn key_to_replace(&self) -> Option<PublicKey> {
        // An announcement names the key that it replaces, so that no peer can replay an old one.
        // While we fetch a state, we do not know that key.
        if self.transfer.is_some() {
            return None;
        }
        let plan = self.executor.plan_of(self.epoch.number())?;
        let planned = plan.key_of(self.id)?;
        if planned == self.voting_keys.next_key() {
            return None;
        }
        let is_owed = if self.awaits_next_epoch() {
            // A replica that joins first writes a state, which takes long. Its announcement ends
            // the epoch, and the next one may need its vote immediately.
            self.committee.has(self.id) || self.checkpoints.has_any_state_saved()
        } else {
            // We wait for the first checkpoint, so that an idle cluster stays idle.
            let interval = self.epoch.parameters.checkpoint_interval;
            let is_in_use = self.executed() >= self.epoch.start().plus(interval);
            !plan.has_announced(self.id) && (is_in_use || plan.is_ending())
        };
        is_owed.then_some(planned)
    }

    /// Returns when this replica announces its next key.
    pub(crate) fn announcement_deadline(&self) -> Option<Instant> {
        self.key_to_replace().map(|_| self.announcements.due)
    }

    /// Announces the next key to all replicas, until the announcement was executed.
    pub(crate) fn tick_announcement(&mut self) {
        let now = self.now.instant;
        if self.announcements.due > now {
            return;
        }
        let Some(replaces) = self.key_to_replace() else { return };
        self.announcements.due = now.plus(self.settings.status_interval);
        let key = self.voting_keys.next_key();
        let disk_was_lost = self.awaits_next_epoch();
        let identity = self.voting_keys.identity();
        let body = NextKey { replica: self.id, identity, replaces, key, disk_was_lost };
        let signed = self.voting_keys.sign_announcement(body, self.epoch.id());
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
        // A replica may report a lost disk only after a pause since its last one, and the primary's
        // clock judges that. A backup subtracts the clocks' tolerance. Otherwise it could wait for
        // an announcement that a correct primary cannot order yet, and depose it (EP-6).
        let tolerance =
            if self.views.is_primary() { Span::ZERO } else { self.epoch.parameters.time_tolerance };
        let now = Timestamp(self.now.wall.0.saturating_sub(tolerance.0));
        if !self.executor.accepts_next_key(&next.body, now) {
            return Err(Reject::WrongNextKey);
        }
        self.enqueue_item(BatchItem::NextKey(next.into_inner()), Some(from))
    }

    /// Returns a voting key that someone else has announced with this replica's permanent key. That
    /// shows that the permanent key was stolen.
    pub fn foreign_key(&self) -> Option<PublicKey> {
        self.foreign_announcement().or(self.announcements.foreign)
    }

    /// The key that the state plans for this replica, if this replica did not announce it.
    fn foreign_announcement(&self) -> Option<PublicKey> {
        // After a lost disk, the key may be one that we announced before. And a wrong state
        // proves nothing.
        if !self.voting_keys.has_current() || self.checkpoints.diverged {
            return None;
        }
        let plan = self.executor.plan_of(self.epoch.number())?;
        if !plan.has_announced(self.id) {
            return None;
        }
        plan.key_of(self.id).filter(|key| *key != self.voting_keys.next_key())
    }

    /// Remembers the key that a new epoch lists for this replica, which does not have its secret.
    fn note_foreign_key(&mut self) {
        let identity = self.voting_keys.identity();
        if let Some(own) = self.epoch.member(self.id).filter(|member| member.identity == identity) {
            self.announcements.foreign = Some(own.key);
        }
    }

    // Beginning an epoch.

    /// Begins the next epoch if the last checkpoint of this one became stable (EP-7).
    ///
    /// This runs after everything else, because the input still belongs to the epoch that ends.
    pub(crate) fn begin_due_epoch(&mut self) {
        let Some(certificate) = self.checkpoints.last_of_epoch.take() else { return };
        let tree = self.checkpoints.state(certificate.seq()).expect("a stable state is on disk");
        let configuration = tree.prove(&KeyRange::single(system_key(CONFIGURATION)));
        let epoch_proof =
            EpochProof { certificate: CheckpointCertificate::clone(&certificate), configuration };
        let Some(epoch) = self.epoch.followed_by(self.executor.configuration().clone()) else {
            // More than `f` replicas are faulty: they certified an invalid state, which we have
            // fetched.
            return;
        };
        let previous = self.epoch.number();
        self.begin_epoch(
            vec![VerifiedEpochProof { epoch_proof: Arc::new(epoch_proof.clone()), epoch }],
            certificate,
        );

        // We may be the only replica that has all votes for the last checkpoint, and we send
        // nothing more in the old epoch. So the others need this proof to follow us (EP-8).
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
            // We have computed this state, and it will be on disk soon. Then the checkpoint becomes
            // stable, and we begin the next epoch without fetching anything.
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
        let number = epoch.number();

        // A second beginning of the same epoch would give us an empty vote guard for the same key.
        assert!(number > self.epoch.number(), "each epoch begins once, and in order");
        assert_eq!(start.seq(), epoch.start(), "an epoch begins at its certified checkpoint");

        // Keep what outlives the old epoch.
        self.requeue_undecided_requests();
        for VerifiedEpochProof { epoch_proof, epoch } in epoch_proofs {
            self.out.add_epoch_proof(epoch.number(), Arc::clone(&epoch_proof));
            self.epoch_proofs.push(epoch_proof);
        }

        // If we lack the first state of the epoch, the log keeps what follows our last certified
        // one. So a rescue can use this disk while we fetch (EP-8).
        self.checkpoints.saved.on_certificate(&start);

        self.out.notice(Notice::BeganEpoch(number, epoch.start()));
        self.committee = epoch.committee();
        self.epoch = epoch;
        self.switch_voting_key();
        self.reset_for_epoch();

        self.out.begin_epoch(number, Compaction { begins_epoch: true, ..self.compaction() });

        // This erases all keys that are no longer listed (EP-2).
        self.out.store_keys(self.voting_keys.stored(number));

        self.mempool.on_new_epoch();
        self.agreed_timers.begin_epoch(self.executor.state());
        self.restart_view_timers();
        if self.executed() < start.seq() || self.checkpoints.diverged {
            self.begin_transfer(start);
        }
        self.tick_start();
    }

    /// Gives a new vote guard the key that the new epoch lists, if this replica has it.
    fn switch_voting_key(&mut self) {
        let had_key = self.voting_keys.has_current();
        let signer = self.voting_keys.begin_epoch(self.epoch.voting_key(self.id));
        if had_key && signer.is_none() {
            self.note_foreign_key();
        }

        // An old copy of our disk can reach this epoch with the same key, by the epoch proofs. So
        // we send a start query here, too, in case we have voted in this epoch before (ST-4).
        self.start_nonce = derive_nonce(self.start_nonce, self.epoch.number());
        self.participation = self.first_participation(signer.is_some());
        self.vote_guard = VoteGuard::new(self.epoch.id(), signer);
    }

    /// Drops everything that belongs to the epoch that has ended.
    fn reset_for_epoch(&mut self) {
        let start = self.epoch.start();
        self.views = Views::new(self.id, self.committee, start);
        self.entries = Entries::new(start);
        if self.checkpoints.diverged {
            self.lent_states.end_all();
            self.free_returned_states();
        }
        self.checkpoints.begin_epoch(start);
        self.peers = Peers::new(self.now.instant);
        self.deliveries = Deliveries::new(self.id);
        self.sources = Sources::new(&self.settings, &self.epoch);
        self.fetches = Fetches::default();
        self.vote_reservation = VoteReservation::default();
        self.watchdog.complaints.begin_epoch();
        self.watchdog.accusations.begin_epoch(Arc::clone(&self.epoch));
        self.checkers = Default::default();
        self.reads.reset_barrier(start);
        self.is_compaction_due = false;
    }

    /// The participation at the beginning of an epoch, or of this process.
    pub(super) fn first_participation(&mut self, has_key: bool) -> Participation {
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

    /// Whether this replica has left, and may stop.
    ///
    /// It stays until a quorum of the new members has signed a checkpoint. Before that, they may
    /// still need the state or the epoch proof from it (EP-13).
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

    /// The replicas that may connect: those that have just left, the members, and those that may
    /// join.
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

    /// Confirms to a client that this replica's epoch is still the current one (EP-14).
    ///
    /// A client that was away may know only members that have long been replaced. Those have erased
    /// their voting keys, so they cannot confirm, even if they have turned faulty since.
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
                signer.confirmation(Confirmation { client: from.client, nonce, by }),
            )]
        }));
        Ok(())
    }

    /// Whether this replica has executed the last number of the epoch. Then it must not answer for
    /// the epoch any more: the next one may have begun.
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

/// The nonce for the start query of a new epoch. It is as unpredictable as the previous one.
fn derive_nonce(previous: Nonce, epoch: Epoch) -> Nonce {
    let digest = Digest::of_parts(&[&previous.0.to_le_bytes(), &epoch.0.to_le_bytes()]);
    let bytes = digest.0.first_chunk().expect("a digest is longer than a nonce");
    Nonce(u64::from_be_bytes(*bytes))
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
