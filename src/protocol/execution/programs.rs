//! Recognises what only release 0.7 can execute: its WebAssembly programs (PO-7).
//!
//! Such files are neither damaged nor forged. So they get an error of their own, instead of one
//! that would make an operator discard the data or accuse the sender.

use quorate_core::Frozen;
use quorate_message::{Batch, BatchItem, Change, Command};
use quorate_state::{Policy, RawService, RawSnapshot, State};

/// An upload to the key-value store begins with this number.
const UPLOAD_TAG: Frozen<u32> = 12;

const ADVICE: &str = "keep using that release for these files, and see \"Programs of release 0.7\" in \
    docs/reference/compatibility.md";

/// Release 0.7 has used its WebAssembly programs in a state, a log or a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsesProgramsError {
    #[error(
        "the state holds a WebAssembly module or the policy of a program, which only release 0.7 \
         supports: {ADVICE}"
    )]
    State,
    #[error(
        "the computed state differs from the signed one after an upload or a proposal of a \
         WebAssembly program, which only release 0.7 carries out: {ADVICE}"
    )]
    Execution,
}

pub(crate) fn require_none_in(
    state: &State,
    service: &dyn RawService,
) -> Result<(), UsesProgramsError> {
    let has_policy = state.policies().iter().any(|protection| protection.policy.is_program());
    if has_policy || service.has_modules(&RawSnapshot::new(state.tree())) {
        return Err(UsesProgramsError::State);
    }
    Ok(())
}

/// Whether release 0.7 might execute this batch differently, because it has an upload or a vote for
/// a program. A call cannot be the first difference, because it needs an installed program.
pub fn may_use_programs(batch: &Batch) -> bool {
    let mut requests = batch.items().iter().filter_map(|item| match item {
        BatchItem::Request(request) => Some(&request.body),
        BatchItem::NextKey(_) | BatchItem::TimerReport(_) => None,
    });
    let is_upload = |operation: &[u8]| operation.starts_with(&UPLOAD_TAG.to_le_bytes());
    requests.any(|request| {
        request
            .operations
            .iter()
            .any(|operation| is_upload(operation) || is_vote_on_program(operation))
    })
}

fn is_vote_on_program(operation: &[u8]) -> bool {
    let Some(Ok(Command::Vote(signed))) = Command::from_operation(operation) else { return false };
    let sets_program = |change: &Change| {
        matches!(change, Change::SetPolicy { to: Some(Policy::Program { .. }), .. })
    };
    signed.proposal.changes.iter().any(sets_program)
}
