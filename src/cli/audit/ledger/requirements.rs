//! The batches that a reader expects of a ledger. A ledger that was cut off is still valid.

use super::offline::empty_input;
use crate::Failure;
use clap::Args;
use quorate_ledger::{Audit, Stretch};

#[derive(Args)]
pub struct Requirements {
    /// Fail unless the ledger has the batch with this sequence number, and no gap after it
    #[arg(long, value_name = "SEQ")]
    require_from: Option<u64>,
    /// Fail unless the ledger has the batch with this sequence number, e.g. that of a receipt
    #[arg(long, value_name = "SEQ")]
    require_through: Option<u64>,
    /// Accept a ledger without a certified state or batch, although anyone can write one
    #[arg(long)]
    allow_empty: bool,
}

impl Requirements {
    /// Checks a ledger that was read to its current end. If the reader waits for more, it may be empty.
    pub fn check(&self, audit: &Audit, is_following: bool) -> Result<(), Failure> {
        if audit.is_empty() && !self.allow_empty && !is_following {
            return Err(empty_input("the ledger is"));
        }
        let coverage = audit.coverage();
        let (from, through) = (self.require_from.map(|from| from.max(1)), self.require_through);
        let is_required = |gap: &&Stretch| {
            from.is_some_and(|from| from <= gap.last.0)
                || through.is_some_and(|seq| (gap.first.0..=gap.last.0).contains(&seq))
        };
        let reached = coverage.reached();
        let problem = match (coverage.gaps().find(is_required), from.max(through)) {
            (Some(gap), _) => format!("lacks the batches {} to {}", gap.first, gap.last),
            (None, Some(last)) if reached.0 < last => {
                format!("ends at batch {reached}, before {last}")
            }
            (None, _) => return Ok(()),
        };
        Err(Failure::not_verified(format!(
            "the ledger {problem}: its follower was offline, or batches were removed; use another copy"
        )))
    }
}
