//! Finds inputs that are valid alone, but contradict each other (RS-2).

use super::RestoreError;
use quorate_core::types::{Digest, Seq};
use quorate_execution::Executor;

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
}

impl ForkCheck {
    /// The digest that is proven for a number, with its input.
    pub(super) fn proven_at(&self, seq: Seq) -> Option<(&str, Digest)> {
        self.runs.iter().find_map(|run| Some((&*run.input, run.digest_at(seq)?)))
    }

    pub(super) fn add(
        &mut self,
        input: &str,
        seq: Seq,
        digest: Digest,
    ) -> Result<(), RestoreError> {
        if let Some((other, proven)) = self.proven_at(seq) {
            if proven != digest {
                return Err(RestoreError::conflict(other, input, seq));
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
