//! Finds inputs that are valid alone, but contradict each other (RS-2).

use super::RestoreError;
use quorate_core::types::{Digest, Seq};
use quorate_execution::{Executor, may_use_programs};
use quorate_message::Batch;

/// A digest that covers the whole history so far, and at a checkpoint also the state.
pub(super) fn history_digest(executor: &Executor) -> Digest {
    let seq = executor.executed();
    let configuration = executor.configuration();
    if seq == configuration.start || configuration.is_checkpoint(seq) {
        executor.state().tree().digest()
    } else {
        executor.agreed().chain
    }
}

/// The digests of one input, for consecutive numbers.
struct Run {
    input: String,
    first: Seq,
    digests: Vec<Digest>,
}

impl Run {
    fn digest_at(&self, seq: Seq) -> Option<Digest> {
        self.digests.get(usize::try_from(seq.0.checked_sub(self.first.0)?).ok()?).copied()
    }
}

/// What each input has proven about each number.
#[derive(Default)]
pub(super) struct ForkCheck {
    runs: Vec<Run>,
    /// The last batch that release 0.7 might have executed differently, unless a signed state has
    /// confirmed our results since (PO-7).
    unconfirmed_programs: Option<Seq>,
    /// The latest signed state that an input has reached.
    certified: Seq,
}

impl ForkCheck {
    /// The digest that is proven for a number, with its input.
    pub(super) fn proven_at(&self, seq: Seq) -> Option<(&str, Digest)> {
        self.runs.iter().find_map(|run| Some((&*run.input, run.digest_at(seq)?)))
    }

    pub(super) fn on_batch(&mut self, seq: Seq, batch: Option<&Batch>) {
        if batch.is_some_and(may_use_programs) {
            self.unconfirmed_programs = self.unconfirmed_programs.max(Some(seq));
        }
    }

    /// Notes that the input being read has reached the state that a quorum signed at `seq`.
    pub(super) fn on_certified(&mut self, seq: Seq) {
        self.unconfirmed_programs.take_if(|batch| *batch <= seq);
        self.certified = self.certified.max(seq);
    }

    /// The last batch that may have used programs, if it is later than every signed state.
    pub(super) fn unconfirmed_programs(&self) -> Option<Seq> {
        self.unconfirmed_programs.filter(|batch| *batch > self.certified)
    }

    /// The error for two inputs that have different digests at this number.
    pub(super) fn conflict(&self, one: &str, other: &str, seq: Seq) -> RestoreError {
        if self.unconfirmed_programs.is_some() {
            return RestoreError::OtherRelease { one: one.into(), other: other.into(), seq };
        }
        RestoreError::conflict(one, other, seq)
    }

    pub(super) fn add(
        &mut self,
        input: &str,
        seq: Seq,
        digest: Digest,
    ) -> Result<(), RestoreError> {
        if let Some((other, proven)) = self.proven_at(seq) {
            if proven != digest {
                return Err(self.conflict(other, input, seq));
            }
            return Ok(());
        }
        match self.runs.last_mut() {
            Some(run) if run.input == input && run.first.plus(run.digests.len() as u64) == seq => {
                run.digests.push(digest);
            }
            _ => self.runs.push(Run { input: input.into(), first: seq, digests: vec![digest] }),
        }
        Ok(())
    }
}
