//! Refuses a proposal that misstates the state (GV-2).
//!
//! A proposal to change the cluster repeats the values that it replaces, so that an administrator
//! can see its effect even on a machine without access to the cluster. Some of these values also
//! decide who must approve. A faulty proposer may state anything, so we check the values when the
//! proposal is first submitted. Once is enough, because the proposal becomes stale if one of them
//! changes later (GV-8).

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
        // If two changes replaced the same value, the second would silently undo the first, and
        // approvers could be misled. So we refuse such a proposal.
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
        // Each `AmendKeys` creates a revision of the store, and one operation may create only one.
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

/// Whether the current values that a change states match the state. Fails if the change names a
/// replica or client that does not exist.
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
        // We derive whose consent the proposal needs from `from`, the policy that it claims to
        // replace. A false claim could therefore bypass that consent.
        Change::SetPolicy { prefix, from, .. } => registry.policy(prefix) == *from,
        Change::Client(ClientChange::SetRights { name, from, .. }) => {
            let record = find_client(registry, name)?;
            if record.is_revoked {
                return Err(ClientRefusal::Unknown.into());
            }
            record.rights == *from
        }
        // An owner may revoke its client without further approvals, so a proposer must not be able
        // to name itself as the owner falsely.
        Change::Client(ClientChange::Revoke { name, owner }) => {
            find_client(registry, name)?.owner == *owner
        }
        // An amendment states which party holds each key. Ordinary writes can change the holder
        // while the proposal waits for approvals, so a check here would not last. The holders are
        // checked when the proposal is executed instead.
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
