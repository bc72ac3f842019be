//! What a reader expects of a ledger. A ledger that was cut off is still valid.

use crate::Failure;
use crate::audit::offline::RestoredArgs;
use crate::globals::Globals;
use clap::Args;
use quorate_admin::audit::Requirements;
use quorate_client::verify::kept_by_restore;
use quorate_core::crypto::ClusterId;
use quorate_core::types::{Seq, Span};

#[derive(Args)]
pub struct RequirementArgs {
    /// Fail unless the ledger's last batch is at most this old, e.g. 10m, and is signed with the
    /// latest keys in the cluster file
    #[arg(long, value_name = "DURATION")]
    max_age: Option<Span>,
    /// Fail unless the ledger has the batch with this sequence number, and no gap after it
    #[arg(long, value_name = "SEQ")]
    require_from: Option<u64>,
    /// Accept an empty ledger, which proves nothing because anyone can create one
    #[arg(long)]
    allow_empty: bool,
    #[command(flatten)]
    restored: RestoredArgs,
}

impl RequirementArgs {
    pub fn to_requirements(
        &self,
        globals: &Globals,
        cluster: ClusterId,
    ) -> Result<Requirements, Failure> {
        let successor = self.restored.successor(globals, cluster)?;
        Ok(Requirements {
            from: self.require_from.map(Seq),
            through: None,
            max_age: self.max_age,
            kept_by_restore: successor.map(|path| kept_by_restore(cluster, &path)).transpose()?,
            allow_empty: self.allow_empty,
        })
    }
}
