//! Shows the checker everything that passes the event loop, at the moment in which it does.

use super::arrivals::Arrivals;
use super::replicas::Byzantine;
use crate::checker::{Checker, Vote};
use crate::disk::Disk;
use quorate_core::types::{Epoch, ReplicaId, Seq, Span};
use quorate_driver::{Host, QueueLimits};
use quorate_message::{EpochProof, PeerMessage, VerifiedPeerMessage, VerifiedStartAnswer};
use quorate_replica::{
    ArchiveRead, Compaction, DeferredAnswer, Durable, Effects, Input, Notice, Now, Outgoing,
    Participation, Record, Replica, Save, StoredKeys,
};
use quorate_storage::StorageError;

/// Simulated CPU time for an input, a record or a message: about that of a signature.
const ITEM_WORK: Span = Span::microseconds(20);

/// Bytes of batches and results that take a microsecond.
const BYTES_PER_MICROSECOND: usize = 500;

/// What the current step has done so far.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) notices: Vec<Notice>,
    /// CPU time that has not passed yet.
    pub(super) work: Span,
    pub(super) inputs: usize,
    pub(super) sent: usize,
    pub(super) has_records: bool,
    pub(super) compacts: bool,
    pub(super) has_synced: bool,
    /// Whether it has given work to the state writer.
    pub(super) has_writes: bool,
    pub(super) is_state_delayed: bool,
    /// Outputs of the replica, minus those that the driver has passed on.
    pub(super) withheld: isize,
    result_bytes: usize,
    /// A vote that the current input shows, and that the disk lacks.
    forgotten: Option<Vote>,
    /// The stable checkpoint, if the replica has begun to vote. The batches that lead to it may be
    /// among the records of this step, so it is judged after their sync.
    stable_at_first_vote: Option<Seq>,
}

pub(super) struct Observer<'a> {
    pub(super) id: ReplicaId,
    pub(super) checker: &'a mut Checker,
    pub(super) disk: &'a mut Disk,
    pub(super) byzantine: Option<&'a mut Byzantine>,
    pub(super) limits: &'a QueueLimits,
    pub(super) observed: &'a mut Observed,
    pub(super) arrivals: &'a mut Arrivals,
}

impl Observer<'_> {
    fn on_start_answer(
        &mut self,
        replica: &Replica,
        from: ReplicaId,
        answer: &VerifiedStartAnswer,
    ) {
        if matches!(replica.participation(), Participation::Starting { nonce, .. } if *nonce == answer.nonce)
        {
            self.checker.record_start_answer(self.id, from);
            if !self.observed.has_records && !self.disk.has_unsynced() {
                let on_disk = self.disk.durable_data();
                self.observed.forgotten =
                    self.checker.vote_missing_on_disk(self.id, from, answer, &on_disk);
            }
        }
    }
}

impl Host for Observer<'_> {
    fn disk(&mut self) -> &mut dyn quorate_driver::Disk {
        self
    }

    fn on_input(&mut self, replica: &Replica, _: Now, input: &mut Input) {
        match input {
            Input::Peer { from, epoch, message } => {
                if let Some((byzantine, behaviour)) = &mut self.byzantine {
                    byzantine.hear(message);
                    behaviour.on_receive(byzantine, message);
                }
                if let VerifiedPeerMessage::Propose(proposal, _) = &**message {
                    self.checker.find_cases_in_proposal(self.id, *epoch, &proposal.body);
                }
                if let VerifiedPeerMessage::StartAnswer(answer) = &**message
                    && *epoch == replica.epoch().number()
                {
                    self.on_start_answer(replica, *from, answer);
                }
            }
            Input::Client { from, message } => {
                if !self.arrivals.take(*from, message) {
                    let id = self.id;
                    self.checker.fail_progress(format!("{id:?} has reordered {from:?} (TR-2)"));
                }
                self.checker.record_client_query(self.id, *from, message)
            }
            // The result of a batch's check may belong to the previous input, so we do not count
            // it.
            Input::BatchChecked(_) => return,
            _ => {}
        }
        self.observed.inputs += 1;
        let bytes = self.observed.result_bytes;
        let limit = self.limits.step_result_bytes;
        self.checker.check_bound(self.id, "bytes of results before a further input", bytes, limit);
    }

    fn on_effects(&mut self, replica: &Replica, now: Now, effects: &mut Effects) {
        let result_bytes = self.checker.check_results(self.id, replica, effects);
        effects.preview_answers();
        self.checker.check_step(self.id, replica, effects);
        self.checker.inspect(self.id, replica, now);
        if effects.notices().contains(&Notice::MayVote) {
            self.observed.stable_at_first_vote = Some(replica.stable());
        }
        if let Some(vote) = self.observed.forgotten.take()
            && *replica.participation() != Participation::Halted
        {
            self.checker.fail_ignored_rollback(self.id, &vote);
        }
        let batch_bytes = effects.records().iter().map(|record| match record {
            Record::PrePrepare(_, Some(batch)) | Record::Prepared(_, Some(batch)) => batch.size(),
            _ => 0,
        });
        let of_bytes = (result_bytes + batch_bytes.sum::<usize>()) / BYTES_PER_MICROSECOND;
        let items = 1 + effects.records().len() + effects.messages().count();
        self.observed.work.0 += ITEM_WORK.times(items as u64).0 + of_bytes as u64;
        self.observed.withheld += effects.count_outputs() as isize;
        self.observed.result_bytes += result_bytes;
        self.observed.has_records |= !effects.records().is_empty();
        self.observed.notices.extend_from_slice(effects.notices());
    }

    fn on_release(&mut self, replica: &Replica, _: &[Record], notices: &[Notice]) {
        self.disk.check_keys(replica.epoch().number());

        // If the same step has begun a later epoch, the log that led to that state is gone (EP-8).
        if let Some(stable) = self.observed.stable_at_first_vote.take()
            && stable >= replica.epoch().start()
        {
            self.checker.check_stable_state(self.id, stable, &self.disk.durable_data());
        }
        if self.observed.compacts {
            self.checker.check_replay_is_bounded(self.id, replica, &self.disk.durable_data());
        }
        self.observed.withheld -= notices.len() as isize;
    }

    fn on_send(&mut self, outgoing: Outgoing, send: &mut dyn FnMut(Outgoing)) {
        let on_disk = || self.disk.durable_data();
        self.checker.check_output(self.id, &outgoing, on_disk);
        if !matches!(&outgoing, Outgoing::Peer(.., sent) if !matches!(**sent, PeerMessage::Status(_)))
        {
            self.checker.check_consequence(self.id, "a result or status", on_disk);
        }
        self.observed.withheld -= isize::from(matches!(outgoing, Outgoing::Peer(..)));
        self.observed.sent += 1;
        send(outgoing);
    }

    fn on_state_delayed(&mut self, _: &StorageError) {
        self.observed.is_state_delayed = true;
    }
}

impl quorate_driver::Disk for Observer<'_> {
    fn add_epoch_proof(&mut self, epoch: Epoch, proof: &EpochProof) -> Result<(), StorageError> {
        self.disk.add_epoch_proof(epoch, proof)
    }

    fn append(
        &mut self,
        compaction: Option<Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError> {
        if compaction.is_some() {
            self.checker.record_compaction(self.id, records.len());
            self.observed.compacts = true;
        }
        self.disk.append(compaction, records)
    }

    fn sync(&mut self) -> Result<Durable, StorageError> {
        self.observed.has_synced |= self.disk.has_unsynced();
        self.disk.sync()
    }

    fn save(&mut self, save: Save) {
        self.checker.check_consequence(self.id, "a state", || self.disk.durable_data());
        self.observed.withheld -= 1;
        self.observed.has_writes = true;
        self.disk.save(save);
    }

    fn store_keys(&mut self, keys: &StoredKeys) -> Result<(), StorageError> {
        self.disk.store_keys(keys)
    }

    fn read_archive(&mut self, read: ArchiveRead) -> DeferredAnswer {
        self.observed.withheld -= 1;
        self.disk.read_archive(read)
    }

    fn mark_rolled_back(&mut self) -> Result<(), StorageError> {
        self.disk.mark_rolled_back()
    }

    fn poll_repair(&mut self) -> Result<Option<Seq>, StorageError> {
        self.disk.poll_repair()
    }
}
