//! Which records each kind of file may have, and in which order. Audits and restores share these rules.

use crate::format::Kind;
use crate::{LedgerRecord, Problem};
use quorate_core::types::Seq;

/// The place in one snapshot or ledger. It checks no signatures.
pub(crate) struct RecordOrder {
    kind: Kind,
    epoch_start: Seq,
    /// The number of the last state or batch.
    reached: Seq,
}

impl RecordOrder {
    pub(crate) fn new(kind: Kind) -> RecordOrder {
        RecordOrder { kind, epoch_start: Seq::GENESIS, reached: Seq::GENESIS }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    /// Whether there was no state or batch so far.
    pub(crate) fn is_empty(&self) -> bool {
        self.reached == Seq::GENESIS
    }

    /// Refuses a record that this kind of file cannot have here.
    pub(crate) fn advance(&mut self, record: &LedgerRecord) -> Result<(), Problem> {
        match record {
            LedgerRecord::Prepared(..) if self.kind != Kind::Disk => {
                return Err(Problem::Undecided);
            }
            LedgerRecord::Prepared(certificate, _) => self.add_batch(certificate.seq())?,
            LedgerRecord::State(_) if self.kind == Kind::Snapshot && !self.is_empty() => {
                return Err(Problem::Misplaced);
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

    fn add_batch(&mut self, seq: Seq) -> Result<(), Problem> {
        let previous = std::mem::replace(&mut self.reached, seq);
        if seq > previous { Ok(()) } else { Err(Problem::Misplaced) }
    }
}
