//! Which records each kind of file may have, and in which order. Audits and restores share these
//! rules.

use crate::format::LedgerFileKind;
use crate::{FileProblem, LedgerRecord};
use quorate_core::types::Seq;

/// The place in one snapshot or ledger. It checks no signatures.
pub(crate) struct RecordOrder {
    kind: LedgerFileKind,
    epoch_start: Seq,
    /// The number of the last state or batch.
    reached: Seq,
}

impl RecordOrder {
    pub(crate) fn new(kind: LedgerFileKind) -> RecordOrder {
        RecordOrder { kind, epoch_start: Seq::GENESIS, reached: Seq::GENESIS }
    }

    pub(crate) fn kind(&self) -> LedgerFileKind {
        self.kind
    }

    /// Whether there was no state or batch so far.
    pub(crate) fn is_empty(&self) -> bool {
        self.reached == Seq::GENESIS
    }

    /// Refuses a record that this kind of file cannot have here.
    pub(crate) fn advance(&mut self, record: &LedgerRecord) -> Result<(), FileProblem> {
        match record {
            LedgerRecord::Prepared(..) if self.kind != LedgerFileKind::Disk => {
                return Err(FileProblem::Undecided);
            }
            LedgerRecord::Prepared(certificate, _) => self.add_batch(certificate.seq())?,
            LedgerRecord::State(_) if self.kind == LedgerFileKind::Snapshot && !self.is_empty() => {
                return Err(FileProblem::Misplaced);
            }
            LedgerRecord::State(certificate) => {
                let seq =
                    certificate.as_ref().map_or(self.epoch_start, |certificate| certificate.seq());
                self.reached = self.reached.max(seq);
            }
            LedgerRecord::Decided(certificate, _) => self.add_batch(certificate.seq())?,
            LedgerRecord::Epoch(proof) => self.epoch_start = proof.certificate.seq(),
            LedgerRecord::Part(..) | LedgerRecord::Checkpoint(_) => {}
        }
        Ok(())
    }

    fn add_batch(&mut self, seq: Seq) -> Result<(), FileProblem> {
        let previous = std::mem::replace(&mut self.reached, seq);
        if seq > previous { Ok(()) } else { Err(FileProblem::Misplaced) }
    }
}
