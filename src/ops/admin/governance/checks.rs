//! Changes that the cluster would execute, but that could stop it. Each approver repeats these
//! checks, because a faulty proposer skips them.

use super::members::address_of;
use super::{ArgumentError, GovernanceError, RefusedError, Submitter};
use crate::health::ReplicaProblem;
use quorate_client::internal::Survey;
use quorate_config::ClusterFile;
use quorate_core::name::Name;
use quorate_core::types::{Committee, ReplicaId, Span};
use quorate_kv::{LIMITED_VALUE_BYTES, RESULT_OVERHEAD_BYTES};
use quorate_message::command::MAX_COMMAND_BYTES;
use quorate_message::parameters::for_key_renewal;
use quorate_message::proposal::MAX_LIFETIME;
use quorate_message::{
    Admins, Change, ChangeProposal, Learner, NextMember, Overview, Parameters, version,
};
use quorate_net::node_status::NodeStatus;
use std::collections::BTreeSet;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// Any client may write a value of 1 MiB to the store, and must be able to read it again.
const MIN_RESULT_BYTES: u64 = LIMITED_VALUE_BYTES as u64 + RESULT_OVERHEAD_BYTES;

/// Every proposal must fit into a request, above all the one that would raise this limit.
const MIN_BUNDLE_BYTES: u64 = 2 * MAX_COMMAND_BYTES as u64;

/// Maximum time for which a command waits until enough members take part: after a change, they need
/// a moment.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The number of approvals that faulty administrators can neither give nor withhold.
pub(super) fn admin_quorum(count: usize) -> usize {
    u16::try_from(count).ok().and_then(Committee::new).map_or(count / 2 + 1, Committee::quorum)
}

/// The number of administrators after some changes, and how many of them must approve.
pub(super) fn admins_after(admins: &Admins, changes: &[Change]) -> (usize, u16) {
    let mut names = BTreeSet::from_iter(&admins.names);
    let mut needed = admins.needed;
    for change in changes {
        match change {
            Change::AddParty { party, .. } => _ = names.insert(&party.name),
            Change::SetAdmin(request) => _ = names.insert(&request.name),
            Change::RemoveAdmin(name) => _ = names.remove(name),
            Change::SetNeeded(count) => needed = *count,
            Change::Admit { .. }
            | Change::Remove(_)
            | Change::Move(..)
            | Change::SetParameters { .. }
            | Change::Client(_)
            | Change::AmendKeys(_)
            | Change::SetPolicy { .. } => {}
        }
    }
    (names.len(), needed)
}

/// The checks that need no connection.
pub(super) fn offline(proposal: &ChangeProposal, force: bool) -> Result<(), GovernanceError> {
    for change in &proposal.changes {
        match change {
            Change::SetParameters { from, to } => {
                require_sound_choice(from, to)?;
                require_known_version(from, to, force)?;
            }
            Change::Admit { replica, .. } => require_own_name(&replica.name, proposal)?,
            _ => {}
        }
    }
    let (admins, needed) = admins_after(&proposal.admins, &proposal.changes);
    let is_changed = (admins, needed) != (proposal.admins.names.len(), proposal.admins.needed);
    if !force && is_changed && admins > 1 && usize::from(needed) == admins {
        return Err(RefusedError::Unanimity(admins).into());
    }
    let quorum = admin_quorum(admins);
    if !force && is_changed && usize::from(needed) < quorum {
        return Err(RefusedError::Takeover { needed, admins, quorum }.into());
    }
    let now = Span::from(UNIX_EPOCH.elapsed().unwrap_or_default());
    // With a distant expiry, the proposer could collect approvals now, and open the proposal much
    // later. The extra day allows for wrong clocks.
    if proposal.expires.0.saturating_sub(now.0) > MAX_LIFETIME.plus(Span::seconds(86_400)).0 {
        return Err(RefusedError::Lifetime.into());
    }
    Ok(())
}

/// Refuses a replica with the name of another party before it gathers approvals in vain (GV-5).
fn require_own_name(name: &Name, proposal: &ChangeProposal) -> Result<(), GovernanceError> {
    if *name == proposal.id.proposer || !proposal.admins.names.contains(name) {
        return Ok(());
    }
    Err(RefusedError::OtherPartysName(name.clone()).into())
}

/// Refuses a removal that leaves too few members before it gathers approvals in vain (EP-10).
fn require_enough_members(
    overview: &Overview,
    proposal: &ChangeProposal,
) -> Result<(), GovernanceError> {
    let removes = |next: &&NextMember| {
        proposal
            .changes
            .iter()
            .any(|change| matches!(change, Change::Remove(old) if old.id == next.member.id))
    };
    let left = overview.next.len() - overview.next.iter().filter(removes).count();
    if u16::try_from(left).ok().and_then(Committee::new).is_some() {
        return Ok(());
    }
    Err(RefusedError::TooFewMembers(left).into())
}

/// Refuses a switch to a version that this binary does not know. The cluster would execute it, and
/// if no release has that version, no replica could ever start again.
fn require_known_version(
    current: &Parameters,
    next: &Parameters,
    force: bool,
) -> Result<(), RefusedError> {
    let is_switch = next.protocol_version != current.protocol_version;
    if is_switch && next.protocol_version > version::LATEST && !force {
        return Err(RefusedError::UnknownVersion(next.protocol_version));
    }
    Ok(())
}

/// Refuses values that are never right, although the protocol allows them. Only a value that
/// differs from the current one is judged, so a cluster that has such a value can still change
/// others, and can be restored.
pub fn require_sound_choice(current: &Parameters, next: &Parameters) -> Result<(), ArgumentError> {
    let tolerance = next.time_tolerance;
    let spacing = next.recovery_spacing;
    let is_safe = (Span::seconds(1)..=Span::seconds(60)).contains(&tolerance);
    if tolerance != current.time_tolerance && !is_safe {
        return Err(ArgumentError::TimeTolerance);
    }
    let is_safe = (Span::seconds(60)..=Span::seconds(86_400)).contains(&spacing);
    if spacing != current.recovery_spacing && !is_safe && *next != for_key_renewal(*current) {
        return Err(ArgumentError::RecoverySpacing);
    }

    // A step from one of these bad sizes towards a good one is allowed.
    if next.result_bytes < current.result_bytes.min(MIN_RESULT_BYTES) {
        return Err(ArgumentError::ResultBytes);
    }
    if next.bundle_bytes < current.bundle_bytes.min(MIN_BUNDLE_BYTES) {
        return Err(ArgumentError::BundleBytes);
    }
    if next.client_window > current.client_window.max(Parameters::recommended().client_window) {
        return Err(ArgumentError::ClientWindow);
    }
    Ok(())
}

/// All checks. After an earlier change, they may take some seconds.
pub(super) async fn online(
    submitter: &Submitter<'_>,
    proposal: &ChangeProposal,
    force: bool,
) -> Result<(), GovernanceError> {
    offline(proposal, force)?;
    if proposal.changes.iter().all(|change| {
        matches!(change, Change::Client(_) | Change::SetPolicy { .. } | Change::AmendKeys(_))
    }) {
        return Ok(());
    }
    let survey = submitter.survey()?;
    let due = Instant::now() + MAX_WAIT;
    let overview = loop {
        let overview = super::overview(submitter.client).await?;
        if force {
            break overview;
        }
        require_enough_members(&overview, proposal)?;
        let (left, quorum) = count_participants(&survey, &overview, proposal).await;
        if left >= quorum {
            break overview;
        }
        if Instant::now() >= due {
            return Err(RefusedError::BreaksQuorum { left, quorum }.into());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    for change in &proposal.changes {
        require_free_address(change, &overview, &submitter.config.cluster)?;
        if let Change::SetParameters { from, to } = change
            && from.protocol_version != to.protocol_version
        {
            require_support(&survey, to.protocol_version, force).await?;
        }
    }
    Ok(())
}

/// Refuses an address that another replica has.
fn require_free_address(
    change: &Change,
    overview: &Overview,
    file: &ClusterFile,
) -> Result<(), GovernanceError> {
    let (id, address) = match change {
        Change::Admit { replica, address, .. } | Change::Move(replica, address) => {
            (replica.id, address)
        }
        Change::AddParty { party, replica, .. } => (*replica, &party.address),
        _ => return Ok(()),
    };
    let mut contacts = overview
        .next
        .iter()
        .map(|next| next.member.contact())
        .chain(overview.learners.iter().map(Learner::contact));
    match contacts.find(|other| other.id != id && address_of(other, file).as_bytes() == &**address)
    {
        None => Ok(()),
        Some(other) => Err(ArgumentError::AddressInUse(other.id).into()),
    }
}

/// Refuses a protocol version that a member's binary does not support. With `force`, a quorum
/// of members is enough, so that a faulty member cannot prevent an upgrade.
async fn require_support(
    survey: &Survey,
    version: u16,
    force: bool,
) -> Result<(), GovernanceError> {
    let statuses = survey.statuses().await;
    let supports = |status: &NodeStatus| status.protocol_version >= version;
    let outdated: Vec<ReplicaId> = statuses
        .iter()
        .filter(|(_, status)| !status.as_ref().is_ok_and(supports))
        .map(|(id, _)| *id)
        .collect();
    let has_quorum = statuses.len() - outdated.len() >= survey.epoch().committee().quorum();
    if outdated.is_empty() || (force && has_quorum) {
        return Ok(());
    }
    let (outdated, silent): (Vec<_>, Vec<_>) = outdated.iter().partition(|id| statuses[id].is_ok());
    if outdated.is_empty() {
        return Err(RefusedError::SilentMembers { version, silent }.into());
    }
    Err(RefusedError::OutdatedMembers { version, outdated }.into())
}

/// Returns how many of the planned members take part and stay, and the quorum after the changes.
async fn count_participants(
    survey: &Survey,
    overview: &Overview,
    proposal: &ChangeProposal,
) -> (usize, usize) {
    let mut absent: Vec<ReplicaId> = Vec::new();
    let mut size = overview.next.len();
    for change in &proposal.changes {
        match change {
            Change::Remove(replica)
                if overview.next.iter().any(|planned| planned.member.id == replica.id) =>
            {
                absent.push(replica.id);
                size = size.saturating_sub(1);
            }
            Change::Move(replica, _) => absent.push(replica.id),
            Change::Admit { replaces, .. } | Change::AddParty { replaces, .. } => {
                absent.extend(replaces.as_ref().map(|replaced| replaced.id));
                size += usize::from(replaces.is_none());
            }
            _ => {}
        }
    }
    if absent.is_empty() && size == overview.next.len() {
        return (0, 0);
    }
    let statuses = survey.statuses().await;
    let committee = survey.epoch().committee();
    let takes_part = |next: &&NextMember| match statuses.get(&next.member.id) {
        Some(status) => ReplicaProblem::reported(next.member.id, status, committee).is_none(),
        None => next.has_announced,
    };
    // A member that moves may be on its way when the next epoch begins.
    let moves = |next: &NextMember| {
        let before = overview.configuration.member(next.member.id);
        before.is_some_and(|before| before.address != next.member.address)
    };
    let staying =
        overview.next.iter().filter(|next| !absent.contains(&next.member.id) && !moves(next));
    let quorum = u16::try_from(size).ok().and_then(Committee::new).map_or(0, Committee::quorum);
    (staying.filter(takes_part).count(), quorum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::{Digest, Timestamp};
    use quorate_message::{Basis, ProposalId};

    fn change_of_version(from: u16, to: u16) -> ChangeProposal {
        let with = |protocol_version| Parameters { protocol_version, ..Parameters::default() };
        ChangeProposal {
            id: ProposalId { proposer: "dune".parse().expect("a name"), serial: 1 },
            expires: Timestamp(0),
            admins: Admins::default(),
            basis: Basis { position: 0, chain: Digest::of(b"") },
            changes: vec![Change::SetParameters { from: with(from), to: with(to) }].into(),
        }
    }

    #[test]
    fn approver_without_a_connection_refuses_a_version_that_its_binary_lacks() {
        let latest = version::LATEST;
        assert!(offline(&change_of_version(latest - 1, latest), false).is_ok());
        let refusal = offline(&change_of_version(latest, latest + 1), false);
        assert!(matches!(refusal, Err(GovernanceError::Refused(RefusedError::UnknownVersion(_)))));
        // An old binary may still approve other parameters after a switch (EP-22).
        assert!(offline(&change_of_version(latest + 1, latest + 1), false).is_ok());
    }
}
