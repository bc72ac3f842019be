//! The batches that a reader expects. A snapshot or ledger that was cut off is still valid.

use super::AuditError;
use quorate_core::types::Seq;
use quorate_ledger::format::LedgerFileKind;
use quorate_ledger::{LedgerAudit, Stretch};

pub struct Requirements {
    /// A ledger must have this batch, and no gap after it.
    pub from: Option<Seq>,
    /// A ledger must have this batch. A snapshot must have it, or a later state.
    pub through: Option<Seq>,
    pub allow_empty: bool,
}

impl Requirements {
    /// Checks an input that was read to its current end.
    pub fn check(&self, audit: &LedgerAudit) -> Result<(), AuditError> {
        let is_ledger = audit.kind() == LedgerFileKind::Ledger;
        let input = if is_ledger { "ledger" } else { "snapshot" };
        if audit.is_empty() && !self.allow_empty {
            return Err(AuditError::Empty { input });
        }
        let from = self.from.map(|from| from.max(Seq(1)));
        let is_required = |gap: &&Stretch| {
            from.is_some_and(|from| from <= gap.last)
                || self.through.is_some_and(|seq| (gap.first..=gap.last).contains(&seq))
        };
        if is_ledger && let Some(gap) = audit.coverage().gaps().find(is_required) {
            return Err(AuditError::Gap { first: gap.first, last: gap.last });
        }
        let reached = audit.coverage().reached();
        match from.max(self.through) {
            Some(required) if reached < required => {
                Err(AuditError::EndsEarly { input, reached, required })
            }
            _ => Ok(()),
        }
    }
}
