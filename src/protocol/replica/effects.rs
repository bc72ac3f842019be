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
use crate::deferred::DeferredAnswer;
use crate::epoch::voting_keys::StoredKeys;
use crate::serve::ledger::ArchiveRead;
use crate::serve::tentative::SpeculationOutcome;
use bincode::{Decode, Encode};
use quorate_core::types::{
    ClientId, ClientProcess, Digest, Epoch, Instant, ReplicaId, Seq, Span, Timestamp, View,
};
use quorate_message::batch::NULL;
use quorate_message::{
    Batch, BatchVerdict, Checkpoint, CheckpointCertificate, CommitCertificate, DropReason,
    EpochProof, Evidence, ItemKey, NewView, PeerMessage, PrePrepare, Prepare, PreparedCertificate,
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
    /// Wall-clock time, used only to set and to check the timestamps of batches (NC-6).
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
    /// The state with this sequence number and digest is on disk. The digest is needed because a
    /// state transfer may have replaced a wrong state by a correct one with the same number.
    Saved(Seq, Digest),
    /// The disk was too full to save the queued states. The host will try again (SY-4).
    NoRoom,
    /// The log is damaged at or below this stable checkpoint. The replica must save a state that
    /// covers the checkpoint, so that a restart no longer needs the damaged batches (ST-13).
    LogDamaged(Seq),
    /// A value in the state does not match the digest that was stored with it (ST-14). The states
    /// that were queued for saving have been dropped.
    WrongValue,
    /// A background task ([`Chore`]) has hashed the state at this checkpoint, so its digest is
    /// cheap to get now.
    Hashed(Seq),
    /// A background task ([`Chore`]) has measured how much memory an old state takes up. We keep
    /// that state only because somebody is downloading it. The fields are the state's checkpoint,
    /// and the bytes that it does not share with later states (SY-3).
    Measured(Seq, u64),
    /// A background task ([`Chore`]) has speculatively executed an undecided batch on a copy of the
    /// state (TE-1).
    Speculated(Box<SpeculationOutcome>),
    /// A vote reservation is on disk. This log record announces that the replica might vote in this
    /// view up to this sequence number. Prepares and pre-prepares in that range can now be sent
    /// without waiting for a sync of the log (OP-3).
    Reserved(View, Seq),
    /// The connection from a peer has closed (VC-21).
    Disconnected(ReplicaId),
    /// A part of a large message has arrived from a peer, which shows that the peer is alive
    /// although the message is not complete yet (TR-3).
    Sending(ReplicaId),
    /// The process will stop soon. From now on, the replica resigns whenever it is the primary
    /// (VC-21).
    HandOver,
    /// The process shuts down. This is the last input.
    Shutdown,
    /// The result of a signature check that [`Parts::checks`] asked for.
    BatchChecked(BatchVerdict),
    /// [`super::Replica::next_deadline`] has passed.
    Tick,
}

/// An entry of the log.
///
/// The same batch can appear in up to three records. That is cheap, because clones of a batch share
/// their memory, and the storage writes the batch only once.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Record {
    /// This replica sent a pre-prepare. The batch is absent if a new-view carried it over from an
    /// earlier view.
    PrePrepare(Signed<PrePrepare>, Option<Batch>),
    /// This replica sent a prepare.
    Prepare(Signed<Prepare>),
    /// The prepared certificate for which this replica sent a commit, with its batch. The batch is
    /// absent if it is the null batch, which a new-view uses to fill a gap.
    Prepared(PreparedCertificate, Option<Batch>),
    /// This replica executed a batch. A restart replays these records to rebuild the state. The
    /// replies to clients need not wait until this record is on disk, because the replica promises
    /// to be able to rebuild the state only later, when it signs a checkpoint (ST-7).
    Decided(CommitCertificate, Option<Batch>),
    /// This replica sent a checkpoint.
    Checkpoint(Signed<Checkpoint>),
    /// A checkpoint became stable. Votes on sequence numbers up to it are obsolete.
    Stable(CheckpointCertificate),
    /// This replica sent a view-change.
    ViewChange(Signed<ViewChange>),
    /// This replica installed a new-view.
    NewView(Signed<NewView>),
    /// Proof that a replica signed two conflicting messages (EV-1).
    Evidence(Evidence),
    /// The epoch to which the log belongs, and the digest of that epoch's first state. The digest
    /// covers the members and all earlier epochs, so lost epoch proofs can be fetched again and
    /// checked against it (ST-12).
    Epoch(Epoch, Digest),
    /// A vote reservation: a promise that, after a crash, this replica will send no new prepare or
    /// pre-prepare in this view up to this sequence number. It then cannot contradict a vote that
    /// the crash made it forget, so those votes can be sent before they are on disk (OP-3).
    Reserved(View, Seq),
    /// This replica sent a complaint, which says that it wants to move to this view. It must stand
    /// by the complaint after a restart, because peers may have left their view on account of it
    /// (ST-3).
    Complaint(View),
}

impl Record {
    /// Returns the epoch of a log with these records.
    pub fn epoch_of(log: &[Record]) -> Epoch {
        Record::beginning_of(log).0
    }

    /// Returns the epoch of a log with these records, and the digest of that epoch's first state.
    /// For epoch 0, the digest is zero.
    pub(crate) fn beginning_of(log: &[Record]) -> (Epoch, Digest) {
        let epoch = log.iter().rev().find_map(|record| match record {
            Record::Epoch(epoch, first_state) => Some((*epoch, *first_state)),
            _ => None,
        });
        epoch.unwrap_or_default()
    }

    /// Returns the sequence number that a record is about. Such a record is obsolete once a stable
    /// checkpoint covers that number. Returns `None` for the other records, which each compaction
    /// copies into the new log.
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

    /// Whether the sync of this record can be put off for as long as no output waits for it.
    /// Pre-prepares and prepares qualify, because they can be sent before they are on disk if an
    /// earlier log record has reserved their sequence numbers (OP-3). Without such a reservation,
    /// the message with the vote waits for the disk like any other output, which forces the sync.
    fn can_sync_later(&self) -> bool {
        matches!(self, Record::PrePrepare(..) | Record::Prepare(_) | Record::Decided(..))
    }
}

/// A state to write to disk in the background, in the given order.
///
/// [`Input::Saved`] reports that the state is on disk. The same write must delete any saved states
/// with higher sequence numbers. Those were computed from a state that turned out to be wrong, and
/// a restart would otherwise continue from them.
#[derive(Clone)]
pub struct Save {
    /// The last executed sequence number.
    pub seq: Seq,
    pub digest: Digest,
    /// The state. It shares its nodes with the replica's own copy.
    pub tree: Tree,
    /// Whether this state came from a state transfer, or is saved in place of a transferred state.
    /// A quorum has certified this state, and the replica has dropped its other unsaved states, so
    /// the host can skip the earlier saves that are still queued (SY-4).
    pub is_fetched: bool,
    /// Whether the log has the checkpoint certificate of this state. If so, the write that saves it
    /// also deletes the earlier states (CP-8). A separate write for the deletion could delay the
    /// next save. That matters at the end of an epoch, when clients have to wait until its last
    /// state is saved.
    pub is_stable: bool,
}

/// Says which of the older records and states are no longer needed for a restart (CP-2, CP-8).
///
/// The compaction takes effect once `head` is on disk. The records in the same effects are written
/// after `head`, and are all still needed. Obsolete records may be kept as the archive, from which
/// clients download past batches (LG-2).
#[derive(Clone, Debug)]
pub struct Compaction {
    /// The stable checkpoint. Votes up to it are obsolete. So are the older records without a
    /// sequence number, because `head` has copies of those that are still needed.
    pub below: Seq,
    /// The sequence number of a saved state that has a checkpoint certificate. Decided batches up
    /// to that number are obsolete, and so are earlier states.
    ///
    /// After a restart, the replica might report a lower number here than in an earlier compaction.
    /// The earlier, higher number then still applies.
    pub saved: Seq,
    /// Whether this compaction begins a new epoch. If so, the storage must not return any older
    /// record at a restart, whatever its sequence number.
    pub begins_epoch: bool,
    /// The first records of the new log. They are copies of older records that a restart still
    /// needs, such as those of the current epoch and view. The originals become obsolete, because
    /// they have no sequence number above `below`.
    pub head: Vec<Record>,
}

/// An event to report to logs, metrics and the checks of the simulator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// A message was rejected for this reason.
    Rejected(Option<ReplicaId>, DropReason),
    /// Answering a client's query took this much more CPU time than a simple read. The excess is
    /// charged to the client's CPU budget (LI-2).
    Worked(ClientId, Span),
    /// A batch was decided in this view.
    Decided(Seq, Digest, View),
    /// Executing this batch has used up the work allowed for one batch, so this request and all
    /// later ones in the batch were skipped, and must be ordered again (NC-9).
    Skipped(Seq, ItemKey),
    /// A batch was executed.
    Executed(Seq, Digest),
    /// A batch has set the replicated clock back by this much. The replicated clock is the time
    /// that the replicas agree on, and follows the timestamps of batches (TM-6).
    TimeSetBack(Span),
    /// An administrative command made a change. This replica has either executed the command, or
    /// found the change in a state that it has fetched (GV-7).
    Changed(Box<quorate_message::ChangeRecord>),
    /// A state transfer skipped this many administrative changes that cannot be reported, because
    /// the state keeps a record of only the most recent ones.
    MissedChanges(u64),
    /// A checkpoint became stable at this replica.
    Stable(Seq, Digest),
    /// This replica has sent a complaint: it wants another view, but keeps voting in the current
    /// one until a quorum wants that, too.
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
    /// A value in this replica's state did not match its stored digest, so the replica has diverged
    /// and must fetch the state (ST-14). Holds the stable checkpoint at that time.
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
    /// The disk has lost data that was synced: for example, a peer showed us one of our own signed
    /// votes, which should be in our log but is missing. The replica stops (ST-5).
    RolledBack,
    /// This replica began an epoch, which follows this checkpoint.
    BeganEpoch(Epoch, Seq),
    /// This replica lacks the voting key that the epoch lists for it, usually because it lost its
    /// disk. It cannot vote until the next epoch (EP-5).
    AwaitsNextEpoch,
    /// A peer has answered the query that this replica sends before it begins to vote. Holds the
    /// number of answers so far, and the number needed (ST-4).
    StartAnswers(usize, usize),
}

/// The reason for which a replica complains.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ViewChangeReason {
    /// This replica was waiting for progress, and the primary has sent nothing for a whole
    /// view-change timeout (VC-1).
    Silence,
    /// A request, query, proposal or new-view has waited for four timeouts (VC-2).
    Deadline,
    /// The primary has used up its term, the time after which every primary is replaced (VC-20).
    EndOfTerm,
    /// `f + 1` other replicas have complained, so at least one correct replica has (VC-6).
    Joined,
    /// This replica is the primary, but may not propose the next sequence number, because it may
    /// have proposed another batch for that number before it crashed (OP-5).
    CannotPropose,
    /// This replica is the primary, and its process is about to stop (VC-21).
    Stopping,
    /// The primary has complained about its own view (VC-21).
    PrimaryResigned,
    /// The primary's connection has closed, or the next primary is down or does not vote (VC-21).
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

    /// Releases the outputs without a sync of the log, or returns `None` if a sync is needed. The
    /// caller must already have released the outputs of all earlier effects.
    ///
    /// No sync is needed if the effects contain only notices, and messages that need not wait for
    /// the disk. An example is a prepare whose sequence number an earlier log record has reserved
    /// (OP-3).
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
    /// Returns empty effects, whose messages to peers will be tagged with this epoch.
    pub(super) fn in_epoch(epoch: Epoch) -> Effects {
        Effects { epoch, ..Effects::default() }
    }

    /// Begins a new epoch, and discards the records collected so far, which belong to the previous
    /// one. This replica never signs anything for that epoch again, so it cannot contradict those
    /// votes even if they have been sent.
    pub(super) fn begin_epoch(&mut self, epoch: Epoch, compaction: Compaction) {
        self.drop_records();
        self.parts.compaction = Some(compaction);
        self.epoch = epoch;
    }

    /// Drops the records of an epoch that has ended. One of these records might be the certificate
    /// of a state that is about to be saved. A save is allowed to delete the earlier states only if
    /// its certificate is in the log, so we clear `is_stable` (CP-8).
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
    /// A restart reads the log in this order: the head of the latest compaction, then the older
    /// records with numbers above its checkpoint, and then all records that were written with it.
    /// An older record without a sequence number survives only if the head has a copy of it.
    pub fn merge(&mut self, later: Effects) {
        self.epoch = later.epoch;
        self.parts.epoch_proofs.extend(later.parts.epoch_proofs);
        match later.parts.compaction {
            // The later compaction's head (its copies of the records that are still needed) was
            // made after all of our records were added, so nothing needs to be added to it.
            Some(compaction) => {
                // The records collected so far belong to the old epoch, and must not end up in the
                // log of the new one.
                if compaction.begins_epoch {
                    self.drop_records();
                }
                self.parts.records.extend(later.parts.records);
                self.compact(compaction);
            }
            // If we already have a compaction, its head lacks these later records. The method
            // `record` therefore copies those without a sequence number into the head.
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

    /// Computes the deferred answers now, so that [`Effects::messages`] shows them to a test. They
    /// remain in the list of answers, and are sent from there.
    #[cfg(feature = "testing")]
    pub fn preview_answers(&mut self) {
        let answers = &mut self.outputs().answers;
        *answers = answers.drain(..).map(DeferredAnswer::made_early).collect();
    }

    pub fn into_parts(self) -> Parts {
        let mut parts = self.parts;

        // Any message or other output may rely on one of the records, so the log must be synced
        // before outputs are released. Most kinds of record, and a compaction or new keys, need a
        // sync even if nothing is sent now.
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

    /// Takes the background tasks (chores), which need not wait for the disk.
    pub fn take_chores(&mut self) -> Vec<Chore> {
        std::mem::take(&mut self.parts.chores)
    }

    /// Returns the notices for inspection only.
    #[cfg(feature = "testing")]
    pub fn notices(&self) -> &[Notice] {
        &self.parts.after_sync.outputs.notices
    }

    /// Counts the outputs that the host must not drop: messages to peers, reads of the archive,
    /// states to save, and notices.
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

    /// Appends a record to the log. If these effects also compact the log, a record without a
    /// sequence number is copied into the compaction's head, because the head must have all such
    /// records that are still needed.
    pub(super) fn record(&mut self, record: Record) {
        if let Some(compaction) = &mut self.parts.compaction
            && record.seq().is_none()
        {
            compaction.head.push(record.clone());
        }
        self.parts.records.push(record);
    }

    /// Sends a message once all records so far are on disk. Three kinds of message leave
    /// immediately instead: fetches, forwarded client requests, and the query that a restarted
    /// replica sends before it votes. They need not wait, because they contain no vote or claim
    /// that a crash could make this replica forget.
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

    /// Sends a vote without waiting for the sync. That is safe because the log already has a
    /// reservation for the vote's sequence number: a record that forbids this replica to cast a new
    /// vote for that number in this view after a crash (OP-3).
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

    /// Sends a peer messages that it has asked for, or that its status message shows it to lack.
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

    /// Sets the compaction, replacing any earlier one in these effects. If the earlier one began an
    /// epoch, the new one inherits that flag, so that the old epoch's records are still discarded.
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
    ) -> Result<VerifiedRecord, DropReason> {
        let without_batch = |record| VerifiedRecord::Agreement(record, None);
        Ok(match record {
            Record::PrePrepare(proposal, batch) => {
                require_body(proposal.body.digest, batch.as_ref())?;
                VerifiedRecord::Agreement(
                    pbft::Record::PrePrepare(verifier.verify(proposal)?),
                    batch,
                )
            }
            Record::Prepare(vote) => without_batch(pbft::Record::Prepare(verifier.verify(vote)?)),
            Record::Prepared(certificate, batch) => {
                require_body(certificate.digest(), batch.as_ref())?;
                VerifiedRecord::Agreement(
                    pbft::Record::Prepared(verifier.verify(certificate)?),
                    batch,
                )
            }
            Record::Decided(certificate, batch) => {
                if batch.as_ref().map_or(NULL, Batch::digest) != certificate.digest() {
                    return Err(DropReason::WrongDigest);
                }
                VerifiedRecord::Decided(verifier.verify(certificate)?, batch)
            }
            Record::Checkpoint(vote) => {
                without_batch(pbft::Record::Checkpoint(verifier.verify(vote)?))
            }
            Record::Stable(certificate) => {
                without_batch(pbft::Record::Stable(verifier.verify(certificate)?))
            }
            Record::ViewChange(vote) => {
                without_batch(pbft::Record::ViewChange(verifier.verify(vote)?))
            }
            Record::NewView(new_view) => {
                without_batch(pbft::Record::NewView(verifier.verify(new_view)?))
            }
            Record::Evidence(evidence) => VerifiedRecord::Evidence(verifier.verify(evidence)?),
            Record::Epoch(epoch, _) if epoch != verifier.epoch().number() => {
                return Err(DropReason::OtherEpoch);
            }
            Record::Epoch(epoch, _) => VerifiedRecord::Epoch(epoch),
            Record::Reserved(view, up_to) => without_batch(pbft::Record::Reserved(view, up_to)),
            Record::Complaint(view) => VerifiedRecord::Complaint(view),
        })
    }
}

/// Requires that the batch in a record has the digest that the record names.
fn require_body(digest: Digest, batch: Option<&Batch>) -> Result<(), DropReason> {
    if batch.is_none_or(|batch| batch.digest() == digest) {
        Ok(())
    } else {
        Err(DropReason::WrongDigest)
    }
}
