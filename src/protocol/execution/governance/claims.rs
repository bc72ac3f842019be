//! Refuses a proposal that misstates the state (GV-2).
//!
//! A proposal repeats the values that it replaces, so that an administrator without a connection
//! can read it. Some of them also decide who must approve. A faulty proposer may state anything, so
//! they are checked when the proposal is opened. Once is enough: if one of them changes later, the
//! proposal is stale (GV-8).

use crate::next_epoch::NextEpoch;
use quorate_core::name::Name;
use quorate_message::{Change, ClientChange, CommandRefusal};
use quorate_state::{ClientRecord, ClientRefusal, Registry};

/// Requires that all changes describe the current state correctly.
pub(super) fn require_true(
    changes: &[Change],
    registry: &Registry<'_>,
    plan: &NextEpoch,
) -> Result<(), CommandRefusal> {
    for (index, change) in changes.iter().enumerate() {
        // The second of two such changes would undo the first one, and not show that.
        let is_repeated = changes[..index].iter().any(|earlier| replace_one_value(earlier, change));
        if is_repeated || !is_true(change, registry, plan)? {
            return Err(CommandRefusal::Misstated);
        }
    }
    Ok(())
}

fn replace_one_value(first: &Change, second: &Change) -> bool {
    match (first, second) {
        (Change::SetParameters { .. }, Change::SetParameters { .. }) => true,
        // An operation makes at most one revision of the store.
        (Change::AmendKeys(_), Change::AmendKeys(_)) => true,
        (Change::SetPolicy { prefix, .. }, Change::SetPolicy { prefix: other, .. }) => {
            prefix == other
        }
        (
            Change::Client(ClientChange::SetRights { name, .. }),
            Change::Client(ClientChange::SetRights { name: other, .. }),
        ) => name == other,
        _ => false,
    }
}

/// Fails if the change names a replica or client that does not exist.
fn is_true(
    change: &Change,
    registry: &Registry<'_>,
    plan: &NextEpoch,
) -> Result<bool, CommandRefusal> {
    Ok(match change {
        Change::Remove(replica)
        | Change::Move(replica, _)
        | Change::Admit { replaces: Some(replica), .. }
        | Change::AddParty { replaces: Some(replica), .. } => plan.find(replica.id)? == *replica,
        Change::SetParameters { from, .. } => plan.parameters() == *from,
        // The stated policy decides whose consent is needed.
        Change::SetPolicy { prefix, from, .. } => registry.policy(prefix) == *from,
        Change::Client(ClientChange::SetRights { name, from, .. }) => {
            let record = find_client(registry, name)?;
            if record.is_revoked {
                return Err(ClientRefusal::Unknown.into());
            }
            record.rights == *from
        }
        // The stated owner decides how many must approve.
        Change::Client(ClientChange::Revoke { name, owner }) => {
            find_client(registry, name)?.owner == *owner
        }
        // Keys change without proposals, so their holders are checked when it is executed.
        Change::AmendKeys(_) => true,
        Change::Admit { replaces: None, .. }
        | Change::AddParty { replaces: None, .. }
        | Change::SetAdmin(_)
        | Change::RemoveAdmin(_)
        | Change::SetNeeded(_)
        | Change::Client(ClientChange::Add { .. } | ClientChange::Rotate { .. }) => true,
    })
}

fn find_client(registry: &Registry<'_>, name: &Name) -> Result<ClientRecord, ClientRefusal> {
    let (_, record) = registry.find(&name.to_blob()).ok_or(ClientRefusal::Unknown)?;
    Ok(record)
}
