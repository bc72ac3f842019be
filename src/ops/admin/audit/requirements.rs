//! What a reader expects of an input. A snapshot or ledger that was cut off is still valid.

use super::AuditError;
use quorate_core::types::{Seq, Span, Timestamp};
use quorate_ledger::format::LedgerFileKind;
use quorate_ledger::{LedgerAudit, Stretch};
use quorate_receipt::{OutdatedError, require_recent};
use std::ops::RangeInclusive;

#[derive(Default)]
pub struct Requirements {
    /// A ledger must have this batch, and no gap after it.
    pub from: Option<Seq>,
    /// The input must have this batch, or a later state.
    pub through: Option<Seq>,
    /// The last batch must be at most this old, and its epoch must not be known to have ended.
    pub max_age: Option<Span>,
    /// If a restored cluster has replaced this one, the last batch that the restore has kept.
    pub kept_by_restore: Option<Seq>,
    pub allow_empty: bool,
}

impl Requirements {
    /// Checks an input that was read to its current end. `run` is the time from the start of the
    /// command until now.
    pub fn check(
        &self,
        audit: &LedgerAudit,
        run: RangeInclusive<Timestamp>,
    ) -> Result<(), AuditError> {
        let is_ledger = audit.kind() == LedgerFileKind::Ledger;
        let input = if is_ledger { "ledger" } else { "snapshot" };
        if audit.is_empty() && !self.allow_empty {
            return Err(AuditError::Empty { input });
        }
        let from = self.from.map(|from| from.max(Seq(1)));
        let is_required = |gap: &&Stretch| from.is_some_and(|from| from <= gap.last);
        if is_ledger && let Some(gap) = audit.coverage().gaps().find(is_required) {
            return Err(AuditError::Gap {
                first: gap.first.max(from.unwrap_or_default()),
                last: gap.last,
            });
        }
        if from.is_some_and(|from| from <= audit.doubtful_through()) {
            return Err(AuditError::DoubtfulStart { through: audit.doubtful_through() });
        }
        let reached = audit.coverage().reached();
        if let Some(required) = from.max(self.through).filter(|required| reached < *required) {
            return Err(AuditError::EndsEarly { input, reached, required });
        }

        let Some(max_age) = self.max_age else { return Ok(()) };
        if self.kept_by_restore.is_some() {
            return Err(OutdatedError::Replaced.into());
        }
        let epoch_end = audit.replay().verifier().epoch().proven_end();

        // Our own computing time does not count, and a follower may have appended batches meanwhile.
        let time = audit.executor()?.agreed().time;
        let now = time.min(*run.end()).max(*run.start());
        Ok(require_recent(time, epoch_end, max_age, now)?)
    }

    /// Requires that no restore has undone the batches up to the last one that the reader is shown.
    pub fn require_kept(&self, shown: Seq) -> Result<(), AuditError> {
        match self.kept_by_restore {
            Some(kept) if shown > kept => Err(AuditError::Undone { kept }),
            _ => Ok(()),
        }
    }
}
