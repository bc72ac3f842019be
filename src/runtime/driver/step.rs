//! Carries out the effects of a replica, in the order that ST-1 requires.
//!
//! The node, the simulator and the tests of the protocol all use [`Step`].

use crate::Disk;
use quorate_replica::{DeferredAnswer, Effects, Notice, Outgoing, Outputs, Parts, Record};
use quorate_storage::StorageError;
use std::mem::take;

/// Where the effects of a step go.
pub trait Outlet {
    fn disk(&mut self) -> &mut dyn Disk;
    fn send(&mut self, outgoing: Outgoing);
    fn answer(&mut self, answer: DeferredAnswer);
    /// Reports what the step has done, just before its outputs leave.
    fn report(&mut self, records: &[Record], notices: &[Notice]);
}

/// How far a step has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// The replica has handled the inputs. Nothing is written or sent.
    Handled,
    /// The epoch proofs are on disk, and the records wait for a sync. The messages that need none
    /// are sent.
    Appended { has_sent: bool, will_sync: bool },
    /// The outputs may leave.
    Synced,
    /// The step is complete.
    Released,
}

/// The effects of some inputs. The next step must not begin before this one is released.
pub struct Step {
    stage: Stage,
    parts: Parts,
    /// None while the outputs wait for the sync.
    outputs: Option<Outputs>,
}

impl Step {
    /// The caller has taken the checks and chores of the effects.
    pub fn new(effects: Effects) -> Step {
        let mut step = Step::with_sync(effects);
        step.outputs = step.parts.after_sync.try_release();
        step
    }

    /// A step that syncs even if no output needs it.
    pub(crate) fn with_sync(effects: Effects) -> Step {
        Step { stage: Stage::Handled, parts: effects.into_parts(), outputs: None }
    }

    /// Reaches the next stage. If the disk is full, the call can be repeated; other errors are
    /// final.
    pub fn advance(&mut self, outlet: &mut dyn Outlet) -> Result<Stage, StorageError> {
        self.stage = match self.stage {
            Stage::Handled => self.append(outlet)?,
            Stage::Appended { .. } => self.sync(outlet.disk())?,
            Stage::Synced => self.release(outlet),
            Stage::Released => Stage::Released,
        };
        Ok(self.stage)
    }

    fn append(&mut self, outlet: &mut dyn Outlet) -> Result<Stage, StorageError> {
        let Parts { epoch_proofs, compaction, records, immediate, .. } = &mut self.parts;
        // A start cannot verify the log of an epoch without its proof.
        for (epoch, proof) in epoch_proofs {
            outlet.disk().add_epoch_proof(*epoch, proof)?;
        }
        if compaction.is_some() || !records.is_empty() {
            outlet.disk().append(compaction.clone(), records)?;
        }

        // These are queries, forwarded requests, and votes under a reservation that is on disk
        // already. Sending them now lets the peers work while we sync.
        let has_sent = !immediate.is_empty();
        for outgoing in immediate.drain(..) {
            outlet.send(outgoing);
        }
        Ok(Stage::Appended { has_sent, will_sync: self.outputs.is_none() })
    }

    fn sync(&mut self, disk: &mut dyn Disk) -> Result<Stage, StorageError> {
        // A step whose outputs need no sync has them from its beginning.
        if self.outputs.is_none() {
            let durable = disk.sync()?;

            // The keys of a new epoch are valid only with a log that has begun it (ST-8).
            if let Some(keys) = &self.parts.keys {
                disk.store_keys(keys)?;
            }
            self.outputs = Some(take(&mut self.parts.after_sync).release(&durable));
        }
        Ok(Stage::Synced)
    }

    fn release(&mut self, outlet: &mut dyn Outlet) -> Stage {
        let outputs = self.outputs.take().expect("the step is synced");
        let Outputs { messages, answers, archive_reads, saves, notices } = outputs;

        outlet.report(&self.parts.records, &notices);
        for outgoing in messages {
            outlet.send(outgoing);
        }
        for answer in answers {
            outlet.answer(answer);
        }
        for read in archive_reads {
            let answer = outlet.disk().read_archive(read);
            outlet.answer(answer);
        }
        for save in saves {
            outlet.disk().save(save);
        }
        Stage::Released
    }
}
