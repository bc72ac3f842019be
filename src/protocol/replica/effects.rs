//! Inputs and outputs of the replica.
//!
//! The replica does no I/O. [`super::Replica::handle`] turns each [`Input`] into [`Effects`]:
//! records for the log, and [`Outputs`]. Effects of several inputs can be merged, so that they
//! share one sync.
//!
//! A replica counts its own vote as soon as it has signed it. So any output may contain that vote,
//! or follow from it, and must wait until the records are on disk (ST-1). All outputs are therefore
//! inside [`Unsynced`]. The only exceptions are listed in `Effects::send` and
//! `Effects::send_reserved`.

pub use super::outgoing::{Outgoing, To};

use crate::chore::Chore;
use crate::epoch::voting_keys::StoredKeys;
use crate::serve::deferred::DeferredAnswer;
use crate::serve::ledger::ArchiveRead;
use crate::serve::tentative::ShadowOutcome;
use bincode::{Decode, Encode};
use quorate_core::types::{
    ClientId, ClientProcess, Digest, Epoch, Instant, ReplicaId, Seq, Span, Timestamp, View,
};
use quorate_message::batch::NULL;
use quorate_message::{
    Batch, BatchVerdict, Checkpoint, CheckpointCertificate, CommitCertificate, EpochProof,
    Evidence, ItemKey, NewView, PeerMessage, PrePrepare, Prepare, PreparedCertificate, Reject,
    Signed, ToClient, UnverifiedBatch, Verified, VerifiedClientMessage, VerifiedPeerMessage,
    ViewChange,
};
use quorate_pbft::{self as pbft, ReservableVote};
use quorate_state::Tree;
use std::sync::Arc;

/// The time at which the replica handles an input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    /// Monotonic time, for timeouts.
    pub instant: Instant,
    /// Wall-clock time, used only to propose and to check the time of batches (NC-6).
    pub wall: Timestamp,
}

/// An event that the replica handles.
#[derive(Clone, Debug)]
pub enum Input {
    /// A verified message from another replica.
    Peer {
        /// The replica at the other end of the connection; it may forward others' messages.
        from: ReplicaId,
        /// The epoch that the message names, and for which it was verified.
        epoch: Epoch,
        message: Box<VerifiedPeerMessage>,
    },
    /// A verified message from a client.
    Client {
        /// The process at the other end of the connection.
        from: ClientProcess,
        message: VerifiedClientMessage,
    },
    /// The state with this sequence number and digest is on disk. The digest tells it from a
    /// wrong state with the same number that a state transfer has replaced.
    Saved(Seq, Digest),
    /// An attempt to save the waiting states has found the disk full. There will be another (SY-4).
    NoRoom,
    /// The log is damaged, and can do without its batches up to this stable checkpoint only when a
    /// saved state replaces them (ST-13).
    LogDamaged(Seq),
    /// A value of the state does not have the digest that was stored with it (ST-14). The states
    /// that waited for the disk are dropped.
    WrongValue,
    /// A [`Chore`] has hashed the state at this checkpoint, so its digest is cheap to get now.
    Hashed(Seq),
    /// A [`Chore`] has found that the old state at this checkpoint takes so many bytes of memory
    /// which later states do not share (SY-3).
    Measured(Seq, u64),
    /// A [`Chore`] has executed a batch that is not decided yet on a copy of the state (TE-1).
    Shadowed(Box<ShadowOutcome>),
    /// A vote reservation is on disk: in this view, votes up to this number need no sync of
    /// their own (OP-3).
    Reserved(View, Seq),
    /// The connection from a peer has closed (VC-21).
    Disconnected(ReplicaId),
    /// A part of a large message has arrived from a peer (TR-3).
    Sending(ReplicaId),
    /// The process will stop soon. From now on, the replica resigns whenever it is the primary
    /// (VC-21).
    HandOver,
    /// The process shuts down. This is the last input.
    Stops,
    /// The result of a signature check that [`Parts::checks`] asked for.
    BatchChecked(BatchVerdict),
    /// [`super::Replica::next_deadline`] has passed.
    Tick,
}

/// An entry of the log.
///
/// Up to three records have the same batch. Clones of a batch share their memory, and the storage
/// writes it only once.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Record {
    /// This replica sent a pre-prepare. The batch is absent if a new-view chose it.
    PrePrepare(Signed<PrePrepare>, Option<Batch>),
    /// This replica sent a prepare.
    Prepare(Signed<Prepare>),
    /// The prepared certificate behind a commit of this replica. The null batch has no body.
    Prepared(PreparedCertificate, Option<Batch>),
    /// This replica executed a batch. Only a later checkpoint vote relies on this record, so no
    /// output waits for it (ST-7).
    Decided(CommitCertificate, Option<Batch>),
    /// This replica sent a checkpoint.
    Checkpoint(Signed<Checkpoint>),
    /// A checkpoint became stable. Votes on numbers up to it are obsolete.
    Stable(CheckpointCertificate),
    /// This replica sent a view-change.
    ViewChange(Signed<ViewChange>),
    /// This replica installed a new-view.
    NewView(Signed<NewView>),
    /// Proof that a replica signed two conflicting messages (EV-1).
    Evidence(Evidence),
    /// The epoch to which the log belongs, and the digest of the state with which that began. It
    /// covers the members and all earlier epochs (ST-12).
    Epoch(Epoch, Digest),
    /// Reserves the numbers up to this one for votes in this view (OP-3).
    Reserved(View, Seq),
    /// This replica complained for this view. Peers may have left their views because of it (ST-3).
    Complaint(View),
}

impl Record {
    /// Returns the epoch of a log with these records.
    pub fn epoch_of(log: &[Record]) -> Epoch {
        Record::beginning_of(log).0
    }

    /// Returns the same, with the digest of the epoch's first state. That of epoch 0 is zero.
    pub(crate) fn beginning_of(log: &[Record]) -> (Epoch, Digest) {
        let epoch = log.iter().rev().find_map(|record| match record {
            Record::Epoch(epoch, first_state) => Some((*epoch, *first_state)),
            _ => None,
        });
        epoch.unwrap_or_default()
    }

    /// Returns the sequence number of a record that a later checkpoint makes obsolete. None for
    /// records that each compaction writes again.
    pub fn seq(&self) -> Option<Seq> {
        match self {
            Record::PrePrepare(proposal, _) => Some(proposal.body.seq),
            Record::Prepare(vote) => Some(vote.body.seq),
            Record::Prepared(certificate, _) => Some(certificate.seq()),
            Record::Decided(certificate, _) => Some(certificate.seq()),
            Record::Checkpoint(vote) => Some(vote.body.seq),
            Record::Stable(_)
            | Record::ViewChange(_)
            | Record::NewView(_)
            | Record::Evidence(_)
            | Record::Epoch(..)
            | Record::Reserved(..)
            | Record::Complaint(_) => None,
        }
    }

    /// Whether the outputs of a step must wait until this record is on disk.
    pub fn is_awaited(&self) -> bool {
        !matches!(self, Record::Decided(..))
    }

    /// Whether the record needs no sync while nothing is sent. A reservation can stand in for these
    /// votes (OP-3). Without one, the vote's message causes the sync.
    fn can_sync_later(&self) -> bool {
        matches!(self, Record::PrePrepare(..) | Record::Prepare(_) | Record::Decided(..))
    }
}

/// A state to write to disk in the background, in the given order.
///
/// [`Input::Saved`] reports that it is there. The same write must delete saved states with
/// higher numbers: they descend from a state that was found to be wrong, and the next start
/// would continue from them.
#[derive(Clone)]
pub struct Save {
    /// The last executed sequence number.
    pub seq: Seq,
    pub digest: Digest,
    /// The state. It shares its nodes with the replica's own copy.
    pub tree: Tree,
    /// Whether a state transfer has brought it, or it replaces such a state. A quorum has certified
    /// it, and the replica has dropped its other unsaved states. So the states that still wait for
    /// the disk need not be written (SY-4).
    pub is_fetched: bool,
    /// Whether the log has its certificate, so that the same write deletes the earlier states
    /// (CP-8). As a write of its own, that would delay the last state of an epoch.
    pub is_stable: bool,
}

/// Says which of the older records and states a start no longer needs (CP-2, CP-8).
///
/// It takes effect once `head` is on disk. The records of the same effects follow `head`, and are
/// all needed. What a start does not need may still serve as the archive (LG-2).
#[derive(Clone, Debug)]
pub struct Compaction {
    /// The stable checkpoint. Votes up to it are obsolete, and so are all records without a number.
    pub below: Seq,
    /// A saved state with a certificate. Decided batches up to it are obsolete, and so are earlier
    /// states. After a restart, it may be lower than in an earlier compaction, which still holds.
    pub saved: Seq,
    /// Whether the records begin an epoch. Then a start must get no older record, whatever its
    /// number.
    pub begins_epoch: bool,
    /// The first records of the new log: all that are still needed, and not above `below`.
    pub head: Vec<Record>,
}

/// An event to report to logs, metrics and the checks of the simulator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// A message was rejected for this reason.
    Rejected(Option<ReplicaId>, Reject),
    /// A client's query took this much more work in this step than a plain read (LI-2).
    Worked(ClientId, Span),
    /// A batch was decided in this view.
    Decided(Seq, Digest, View),
    /// A batch has reached its cap of work, and skips its requests from this one on (NC-9).
    Skipped(Seq, ItemKey),
    /// A batch was executed.
    Executed(Seq, Digest),
    /// A batch set the agreed time back by this much (TM-6).
    TimeSetBack(Span),
    /// A command made a change, in a batch that this replica executed or skipped (GV-7).
    Changed(Box<quorate_message::ChangeRecord>),
    /// A state transfer skipped this many changes that the state no longer describes.
    MissedChanges(u64),
    /// A checkpoint became stable at this replica.
    Stable(Seq, Digest),
    /// This replica wants another view, and keeps voting.
    Complains {
        /// The view that it is in, or has asked for.
        left: View,
        /// The lowest view that it wants.
        wanted: View,
        why: ViewChangeReason,
    },
    /// This replica has left its view and asks for another, because a quorum has complained.
    AsksForView {
        /// The view that it was in, or had asked for before.
        left: View,
        /// The view that it asks for now.
        asked: View,
        /// The reason for its own complaint.
        why: ViewChangeReason,
    },
    /// This replica installed a new-view.
    Entered(View),
    /// A replica signed two conflicting messages.
    Evidence(Evidence),
    /// This replica's state differs from a stable checkpoint. It stops executing and fetches
    /// the state (CP-5).
    Diverged {
        /// The sequence number of the checkpoint.
        seq: Seq,
        /// The digest that a quorum signed.
        certified: Digest,
        /// The digest of this replica.
        own: Digest,
    },
    /// A value did not match its stored digest, while this checkpoint was stable. That is a
    /// divergence, too (ST-14).
    WrongValue(Seq),
    /// A state transfer to this checkpoint began.
    TransferBegan(Seq),
    /// The state transfer to this checkpoint is done.
    TransferDone(Seq),
    /// The state transfer has ended, because this replica has executed the batches up to its
    /// checkpoint.
    TransferOvertaken(Seq),
    /// This replica may vote from now on.
    MayVote,
    /// The disk lost synced data: a peer showed a signature of this replica that its log must
    /// have and does not. The replica stops (ST-5).
    RolledBack,
    /// This replica began an epoch, which follows this checkpoint.
    BeganEpoch(Epoch, Seq),
    /// This replica lacks the listed voting key, usually because it lost its disk. It waits for the
    /// next epoch (EP-5).
    AwaitsNextEpoch,
    /// A start answer arrived. Holds the numbers of answers received and needed (ST-4).
    StartAnswers(usize, usize),
}

/// The reason for which a replica complains.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ViewChangeReason {
    /// Something waited, and the primary has sent nothing for the view-change timeout (VC-1).
    Silence,
    /// A request, query, proposal or new-view has waited for four timeouts (VC-2).
    Deadline,
    /// The primary's term is over (VC-20).
    EndOfTerm,
    /// `W` other replicas have complained (VC-6).
    Joined,
    /// This replica is the primary, and a restart forbids it to propose the next number (OP-5).
    CannotPropose,
    /// This replica is the primary, and its process is about to stop (VC-21).
    Stopping,
    /// The primary has complained about its own view (VC-21).
    PrimaryResigned,
    /// The primary's connection has closed, or the next primary is down or far behind (VC-21).
    PrimaryUnavailable,
    /// Evidence proves the primary faulty (VC-21).
    ProvenFaulty,
}

/// The records, messages and other work that follow from inputs.
#[derive(Default)]
#[must_use = "records that are not written and messages that are not sent are lost"]
pub struct Effects {
    parts: Parts,
    /// Bytes of results in the messages to clients.
    answer_bytes: usize,
    /// The epoch of the messages.
    epoch: Epoch,
}

/// Proof that all [awaited](Record::is_awaited) records appended to the log so far are on disk.
#[derive(Debug)]
pub struct Durable(());

impl Durable {
    /// Call this only after a successful sync of all appended records.
    pub fn after_sync() -> Durable {
        Durable(())
    }
}

/// Everything that leaves the replica. A new kind of effect belongs here.
#[derive(Default)]
pub struct Outputs {
    pub messages: Vec<Outgoing>,
    /// Responses to compute on any thread, and to send.
    pub answers: Vec<DeferredAnswer>,
    /// Queries to answer from the log (LG-2).
    pub archive_reads: Vec<ArchiveRead>,
    /// States to write to disk in the background.
    pub saves: Vec<Save>,
    /// Events to report.
    pub notices: Vec<Notice>,
}

impl Outputs {
    fn merge(&mut self, later: Outputs) {
        let Outputs { messages, answers, archive_reads, saves, notices } = later;
        self.messages.extend(messages);
        self.answers.extend(answers);
        self.archive_reads.extend(archive_reads);
        self.saves.extend(saves);
        self.notices.extend(notices);
    }

    fn are_only_notices(&self) -> bool {
        let Outputs { messages, answers, archive_reads, saves, notices: _ } = self;
        messages.len() + answers.len() + archive_reads.len() + saves.len() == 0
    }
}

/// Outputs that wait for the sync of the log.
#[derive(Default)]
#[must_use = "these outputs must be released after the sync"]
pub struct Unsynced {
    outputs: Outputs,
    needs_sync: bool,
}

impl Unsynced {
    pub fn release(self, _: &Durable) -> Outputs {
        self.outputs
    }

    /// Releases the outputs of effects that need no sync: they have only notices and reserved
    /// votes. The outputs of all earlier effects must have been released.
    pub fn try_release(&mut self) -> Option<Outputs> {
        (!self.needs_sync).then(|| std::mem::take(&mut self.outputs))
    }
}

/// The parts of [`Effects`], in the order in which they are carried out.
#[derive(Default)]
pub struct Parts {
    /// Batches whose signatures are to be checked on any thread. Return the results as
    /// [`Input::BatchChecked`].
    pub checks: Vec<UnverifiedBatch>,
    /// Work for any other thread. Return the results as inputs.
    pub chores: Vec<Chore>,
    /// Epoch proofs to write to disk, each with the epoch that it begins.
    pub epoch_proofs: Vec<(Epoch, Arc<EpochProof>)>,
    /// Old records to delete.
    pub compaction: Option<Compaction>,
    /// Records to append to the log in this order.
    pub records: Vec<Record>,
    /// Messages that need not wait for the sync.
    pub immediate: Vec<Outgoing>,
    /// New voting keys. They replace those on disk after the sync, and before any output (ST-8).
    pub keys: Option<StoredKeys>,
    pub after_sync: Unsynced,
}

impl Effects {
    /// No effects yet. Messages are for replicas in this epoch.
    pub(super) fn in_epoch(epoch: Epoch) -> Effects {
        Effects { epoch, ..Effects::default() }
    }

    /// Begins an epoch without any votes. The records so far belong to the epoch before. This
    /// replica never signs for that epoch again, so they are not needed even if their votes were
    /// sent.
    pub(super) fn begin_epoch(&mut self, epoch: Epoch, compaction: Compaction) {
        self.drop_records();
        self.parts.compaction = Some(compaction);
        self.epoch = epoch;
    }

    /// Drops the records of an epoch that has ended. They may include the certificate of a state
    /// that is about to be saved, which then must not replace the earlier ones (CP-8).
    fn drop_records(&mut self) {
        self.parts.records.clear();
        for save in &mut self.outputs().saves {
            save.is_stable = false;
        }
    }

    /// Writes the epoch proof with which an epoch begins to disk.
    pub(super) fn add_epoch_proof(&mut self, epoch: Epoch, epoch_proof: Arc<EpochProof>) {
        self.parts.epoch_proofs.push((epoch, epoch_proof));
    }

    /// Adds the effects of a later input.
    ///
    /// A start reads the log in this order: the head of the latest compaction, the older records
    /// with numbers above its checkpoint, and then all records of its step. Of the older records
    /// without a number, only those in the head survive.
    pub fn merge(&mut self, later: Effects) {
        self.epoch = later.epoch;
        self.parts.epoch_proofs.extend(later.parts.epoch_proofs);
        match later.parts.compaction {
            // The later head was made after all earlier records, and so covers them.
            Some(compaction) => {
                // These records would end up in the log of an epoch to which they do not belong.
                if compaction.begins_epoch {
                    self.drop_records();
                }
                self.parts.records.extend(later.parts.records);
                self.compact(compaction);
            }
            // Our head, if there is one, was made before these records. `record` adds them to it.
            None => later.parts.records.into_iter().for_each(|record| self.record(record)),
        }
        self.parts.immediate.extend(later.parts.immediate);
        self.outputs().merge(later.parts.after_sync.outputs);
        self.parts.checks.extend(later.parts.checks);
        self.parts.chores.extend(later.parts.chores);
        self.parts.keys = later.parts.keys.or(self.parts.keys.take());
        self.answer_bytes += later.answer_bytes;
    }

    fn outputs(&mut self) -> &mut Outputs {
        &mut self.parts.after_sync.outputs
    }

    /// Returns the bytes of results in the messages to clients, without deferred answers.
    pub fn answer_bytes(&self) -> usize {
        self.answer_bytes
    }

    /// Computes the deferred answers, so that [`Effects::messages`] shows them. They still leave as
    /// answers.
    #[cfg(feature = "testing")]
    pub fn preview_answers(&mut self) {
        let answers = &mut self.outputs().answers;
        *answers = answers.drain(..).map(DeferredAnswer::made_early).collect();
    }

    pub fn into_parts(self) -> Parts {
        let mut parts = self.parts;

        // Any output may follow from a record, so we sync before each. We also sync for a record
        // that no reservation covers, even if nothing is sent now.
        parts.after_sync.needs_sync = parts.compaction.is_some()
            || parts.keys.is_some()
            || !parts.records.iter().all(Record::can_sync_later)
            || !parts.after_sync.outputs.are_only_notices();
        parts
    }

    /// Takes the batches to check, so that the caller can check them first.
    pub fn take_checks(&mut self) -> Vec<UnverifiedBatch> {
        std::mem::take(&mut self.parts.checks)
    }

    /// Takes the chores, which need not wait for the disk.
    pub fn take_chores(&mut self) -> Vec<Chore> {
        std::mem::take(&mut self.parts.chores)
    }

    /// Returns the notices for inspection only.
    #[cfg(feature = "testing")]
    pub fn notices(&self) -> &[Notice] {
        &self.parts.after_sync.outputs.notices
    }

    /// Counts the messages to peers, reads of the log, states and notices, none of which
    /// may get lost.
    #[cfg(feature = "testing")]
    pub fn count_outputs(&self) -> usize {
        let Outputs { messages, archive_reads, saves, notices, .. } =
            &self.parts.after_sync.outputs;
        let to_peers =
            messages.iter().filter(|message| matches!(message, Outgoing::Peer(..))).count();
        let for_disk = archive_reads.len() + saves.len();
        self.parts.immediate.len() + to_peers + for_disk + notices.len()
    }

    pub fn records(&self) -> &[Record] {
        &self.parts.records
    }

    /// Returns all messages for inspection only.
    #[cfg(feature = "testing")]
    pub fn messages(&self) -> impl Iterator<Item = &Outgoing> {
        let Outputs { messages, answers, .. } = &self.parts.after_sync.outputs;
        self.parts
            .immediate
            .iter()
            .chain(messages)
            .chain(answers.iter().flat_map(|answers| &answers.made))
    }

    /// Appends a record to the log. If a compaction replaces the log, a record without a number
    /// must also be in the head of the new one.
    pub(super) fn record(&mut self, record: Record) {
        if let Some(compaction) = &mut self.parts.compaction
            && record.seq().is_none()
        {
            compaction.head.push(record.clone());
        }
        self.parts.records.push(record);
    }

    /// Sends a message after the sync of all records so far. Queries and the requests of clients do
    /// not wait: in them, this replica signs and claims nothing.
    pub(super) fn send(&mut self, to: To, message: PeerMessage) {
        let epoch = self.epoch;
        let queue = match message {
            PeerMessage::Fetch(_) | PeerMessage::StartQuery(_) | PeerMessage::Relay(_) => {
                &mut self.parts.immediate
            }
            _ => &mut self.outputs().messages,
        };
        queue.push(Outgoing::Peer(to, epoch, Box::new(message)));
    }

    /// Sends a vote immediately, because a reservation of its number is on disk (OP-3).
    pub(super) fn send_reserved(&mut self, to: To, vote: ReservableVote, batch: Option<Batch>) {
        let message = match vote {
            ReservableVote::PrePrepare(proposal) => {
                PeerMessage::Propose(proposal.into_inner(), batch)
            }
            ReservableVote::Prepare(vote) => PeerMessage::Prepare(vote.into_inner()),
        };
        self.parts.immediate.push(Outgoing::Peer(to, self.epoch, Box::new(message)));
    }

    /// Sends epoch proofs to replicas that are still in an earlier epoch.
    pub(super) fn send_epoch_proofs(
        &mut self,
        to: To,
        epoch: Epoch,
        epoch_proofs: Vec<EpochProof>,
    ) {
        let message = PeerMessage::EpochProofs(epoch_proofs.into());
        self.outputs().messages.push(Outgoing::Peer(to, epoch, Box::new(message)));
    }

    /// Sends a message to a client after the sync.
    pub(super) fn reply(&mut self, to: ClientProcess, message: ToClient) {
        self.answer_bytes += message.result_bytes();
        self.outputs().messages.push(Outgoing::Client(to, message));
    }

    /// Sends messages that a peer fetched, or lacks according to its status.
    pub(super) fn answer(&mut self, to: ReplicaId, messages: Vec<PeerMessage>) {
        if !messages.is_empty() {
            self.defer_answer(DeferredAnswer::to_replica(to, self.epoch, move || messages));
        }
    }

    /// Adds an answer that the caller computes later.
    pub(super) fn defer_answer(&mut self, answer: DeferredAnswer) {
        self.outputs().answers.push(answer);
    }

    /// Returns a message to this replica itself after the sync.
    pub(super) fn send_to_self(&mut self, own: Outgoing) {
        self.outputs().messages.push(own);
    }

    pub(super) fn store_keys(&mut self, keys: StoredKeys) {
        self.parts.keys = Some(keys);
    }

    pub(super) fn chore(&mut self, chore: Chore) {
        self.parts.chores.push(chore);
    }

    pub(super) fn read_archive(&mut self, read: ArchiveRead) {
        self.outputs().archive_reads.push(read);
    }

    pub(super) fn check(&mut self, batch: UnverifiedBatch) {
        self.parts.checks.push(batch);
    }

    pub(super) fn save(&mut self, save: Save) {
        self.outputs().saves.push(save);
    }

    /// Replaces an earlier compaction of the same step. If that began an epoch, the old records
    /// must still go.
    pub(super) fn compact(&mut self, mut compaction: Compaction) {
        compaction.begins_epoch |=
            self.parts.compaction.as_ref().is_some_and(|before| before.begins_epoch);
        self.parts.compaction = Some(compaction);
    }

    pub(super) fn notice(&mut self, notice: Notice) {
        self.outputs().notices.push(notice);
    }
}

/// A record that was read from the log and verified again.
#[derive(Clone, Debug)]
pub enum VerifiedRecord {
    /// A record of the agreement, and the batch that was logged with it.
    Agreement(pbft::Record, Option<Batch>),
    Decided(Verified<CommitCertificate>, Option<Batch>),
    Evidence(Verified<Evidence>),
    Epoch(Epoch),
    Complaint(View),
}

impl VerifiedRecord {
    /// Verifies the signatures and digests of a record from the log, with the verifier of the log's
    /// epoch. This finds damage that a checksum missed.
    pub fn verify<S: quorate_core::crypto::Scheme>(
        verifier: &quorate_message::Verifier<S>,
        record: Record,
    ) -> Result<VerifiedRecord, Reject> {
        let without_batch = |record| VerifiedRecord::Agreement(record, None);
        Ok(match record {
            Record::PrePrepare(proposal, batch) => {
                require_body(proposal.body.digest, batch.as_ref())?;
                VerifiedRecord::Agreement(
                    pbft::Record::PrePrepare(verifier.signed(proposal)?),
                    batch,
                )
            }
            Record::Prepare(vote) => without_batch(pbft::Record::Prepare(verifier.signed(vote)?)),
            Record::Prepared(certificate, batch) => {
                require_body(certificate.digest(), batch.as_ref())?;
                VerifiedRecord::Agreement(
                    pbft::Record::Prepared(verifier.certificate(certificate)?),
                    batch,
                )
            }
            Record::Decided(certificate, batch) => {
                if batch.as_ref().map_or(NULL, Batch::digest) != certificate.digest() {
                    return Err(Reject::WrongDigest);
                }
                VerifiedRecord::Decided(verifier.certificate(certificate)?, batch)
            }
            Record::Checkpoint(vote) => {
                without_batch(pbft::Record::Checkpoint(verifier.signed(vote)?))
            }
            Record::Stable(certificate) => {
                without_batch(pbft::Record::Stable(verifier.certificate(certificate)?))
            }
            Record::ViewChange(vote) => {
                without_batch(pbft::Record::ViewChange(verifier.signed(vote)?))
            }
            Record::NewView(new_view) => {
                without_batch(pbft::Record::NewView(verifier.signed(new_view)?))
            }
            Record::Evidence(evidence) => VerifiedRecord::Evidence(verifier.evidence(evidence)?),
            Record::Epoch(epoch, _) if epoch != verifier.epoch().number() => {
                return Err(Reject::OtherEpoch);
            }
            Record::Epoch(epoch, _) => VerifiedRecord::Epoch(epoch),
            Record::Reserved(view, up_to) => without_batch(pbft::Record::Reserved(view, up_to)),
            Record::Complaint(view) => VerifiedRecord::Complaint(view),
        })
    }
}

/// Requires that the batch in a record has the digest that the record names.
fn require_body(digest: Digest, batch: Option<&Batch>) -> Result<(), Reject> {
    if batch.is_none_or(|batch| batch.digest() == digest) {
        Ok(())
    } else {
        Err(Reject::WrongDigest)
    }
}
