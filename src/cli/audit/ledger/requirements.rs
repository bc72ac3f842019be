//! The batches that a reader expects of a ledger. A ledger that was cut off is still valid.

use clap::Args;
use quorate_admin::audit::Requirements;
use quorate_core::types::Seq;

#[derive(Args)]
pub struct RequirementArgs {
    /// Fail unless the ledger has the batch with this sequence number, and no gap after it
    #[arg(long, value_name = "SEQ")]
    require_from: Option<u64>,
    /// Fail unless the ledger has the batch with this sequence number, e.g. that of a receipt
    #[arg(long, value_name = "SEQ")]
    require_through: Option<u64>,
    /// Accept an empty ledger, which proves nothing because anyone can create one
    #[arg(long)]
    allow_empty: bool,
}

impl RequirementArgs {
    /// If the reader waits for more, the ledger may be empty.
    pub fn of_reader(&self, is_following: bool) -> Requirements {
        let from = self.require_from.map(Seq);
        let through = self.require_through.map(Seq);
        Requirements { from, through, allow_empty: self.allow_empty || is_following }
    }
}
