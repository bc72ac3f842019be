//! Changes that the cluster would execute, but that could stop it. Each approver repeats these checks, because
//! a faulty proposer skips them.

use crate::Failure;
use crate::cluster::member::{address_of, admin_quorum};
use crate::globals::Globals;
use crate::output::now_us;
use quorate_admin::governance::admins_after;
use quorate_admin::health::Problem;
use quorate_client::Client;
use quorate_client::internal::Survey;
use quorate_config::ClusterFile;
use quorate_core::name::Name;
use quorate_core::types::{Committee, ReplicaId, Span};
use quorate_message::proposal::MAX_LIFETIME;
use quorate_message::{
    Change, CommandRefusal, Learner, NextMember, Overview, Parameters, Proposal,
};
use quorate_net::status::Status;
use std::time::{Duration, Instant};

/// Maximum time for which a command waits until enough members take part: after a change, they need a moment.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The checks that need no connection.
pub(super) fn offline(proposal: &Proposal, force: bool) -> Result<(), Failure> {
    for change in &proposal.changes {
        match change {
            Change::SetParameters { from, to } => require_safe_times(from, to)?,
            Change::Admit { replica, .. } => require_own_name(&replica.name, proposal)?,
            _ => {}
        }
    }
    let (admins, needed) = admins_after(proposal);
    let is_changed = (admins, needed) != (proposal.admins.names.len(), proposal.admins.needed);
    if !force && is_changed && admins > 1 && usize::from(needed) == admins {
        return Err(Failure::refused(format!(
            "all {admins} administrators would have to approve each change, so one lost key blocks all \
             changes forever: choose a lower --needed, or use --force"
        )));
    }
    let quorum = admin_quorum(admins);
    if !force && is_changed && usize::from(needed) < quorum {
        return Err(Failure::refused(format!(
            "any {needed} of the {admins} administrators could take over the cluster: choose --needed \
             {quorum}, or use --force"
        )));
    }
    // Its proposer could keep the approvals, and open it much later. A day allows for wrong clocks.
    if proposal.expires.0.saturating_sub(now_us()) > MAX_LIFETIME.plus(Span::seconds(86_400)).0 {
        return Err(Failure::refused(
            "the proposal expires in more than 30 days: ask for one with a shorter --expires",
        ));
    }
    Ok(())
}

/// Refuses a replica with the name of another party before it gathers approvals in vain (GV-5).
fn require_own_name(name: &Name, proposal: &Proposal) -> Result<(), Failure> {
    if *name == proposal.id.proposer || !proposal.admins.names.contains(name) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "only {name} can propose a replica with its name: let {name} propose it, or, if its admin key is \
         lost, use 'quorate party replace {name}'"
    )))
}

/// Refuses a removal that leaves too few members before it gathers approvals in vain (EP-10).
fn require_enough_members(overview: &Overview, proposal: &Proposal) -> Result<(), Failure> {
    let removes = |next: &&NextMember| {
        proposal
            .changes
            .iter()
            .any(|it| matches!(it, Change::Remove(old) if old.id == next.member.id))
    };
    let left = overview.next.len() - overview.next.iter().filter(removes).count();
    if u16::try_from(left).ok().and_then(Committee::new).is_some() {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "{}, and {left} would be left: add another one first, or use 'quorate party replace' or \
         'quorate member replace'",
        CommandRefusal::Size
    )))
}

/// Refuses times that could stop the cluster, or let one faulty replica end epoch after epoch.
fn require_safe_times(current: &Parameters, next: &Parameters) -> Result<(), Failure> {
    let (tolerance, spacing) = (next.time_tolerance, next.recovery_spacing);
    let is_safe = (Span::seconds(1)..=Span::seconds(60)).contains(&tolerance);
    if tolerance != current.time_tolerance && !is_safe {
        // No command could undo it: backups would accept no batch.
        let message = "time_tolerance must be from 1s to 60s: with a lower value, replicas could reject every batch";
        return Err(Failure::usage(message));
    }
    let is_safe = (Span::seconds(60)..=Span::seconds(86_400)).contains(&spacing);
    if spacing != current.recovery_spacing && !is_safe {
        return Err(Failure::usage(
            "recovery_spacing must be from 1m to 1d: with a lower value, one faulty replica could force constant epoch changes",
        ));
    }
    Ok(())
}

/// All checks. After an earlier change, they may take some seconds.
pub(super) async fn online(
    client: &Client,
    common: &Globals,
    proposal: &Proposal,
    force: bool,
) -> Result<(), Failure> {
    offline(proposal, force)?;
    if proposal.changes.iter().all(|change| matches!(change, Change::Client(_))) {
        return Ok(());
    }
    let timeout = common.timeout().unwrap_or(Duration::from_secs(2));
    let survey = Survey::new(common.client_builder()?, timeout).map_err(Failure::local)?;
    let due = Instant::now() + MAX_WAIT;
    let overview = loop {
        let overview = super::overview(client).await?;
        if force {
            break overview;
        }
        require_enough_members(&overview, proposal)?;
        let (left, quorum) = count_participants(&survey, &overview, proposal).await;
        if left >= quorum {
            break overview;
        }
        if Instant::now() >= due {
            return Err(Failure::refused(format!(
                "the change would break quorum: only {left} of the other members are healthy, and \
                 {quorum} are needed; check 'quorate status' and repair them first, or use --force"
            )));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    let file = common.config()?.cluster;
    for change in &proposal.changes {
        require_free_address(change, &overview, &file)?;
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
) -> Result<(), Failure> {
    let (id, address) = match change {
        Change::Admit { replica, address, .. } | Change::Move(replica, address) => {
            (replica.id, address)
        }
        Change::AddParty { party, replica, .. } => (*replica, &party.address),
        _ => return Ok(()),
    };
    let next = overview.next.iter().map(|next| next.member.contact());
    let mut contacts = next.chain(overview.learners.iter().map(Learner::contact));
    match contacts.find(|other| other.id != id && address_of(other, file).as_bytes() == &**address)
    {
        None => Ok(()),
        Some(other) => Err(Failure::usage(format!(
            "replica {} already has this address: choose another one",
            other.id
        ))),
    }
}

/// Refuses a protocol version that this binary or a member's does not support. With `force`, a quorum of members
/// is enough, so that a faulty member cannot prevent an upgrade.
async fn require_support(survey: &Survey, version: u16, force: bool) -> Result<(), Failure> {
    let statuses = survey.statuses().await;
    let supports = |status: &Status| status.protocol_version >= version;
    let others = statuses.iter().filter(|(_, status)| !status.as_ref().is_ok_and(supports));
    let others: Vec<String> = others.map(|(id, _)| id.to_string()).collect();
    let has_quorum = statuses.len() - others.len() >= survey.epoch().committee().quorum();
    if !(others.is_empty() || force && has_quorum) {
        return Err(Failure::refused(format!(
            "not all members support protocol version {version}: upgrade and restart replica {} first; \
             with --force, a quorum is enough, and the others drop out",
            others.join(", ")
        )));
    }
    if !quorate_message::version::is_supported(version) {
        return Err(Failure::refused(format!(
            "this binary does not support protocol version {version}, so the cluster would refuse it: \
             upgrade all clients and gateways first"
        )));
    }
    Ok(())
}

/// Returns how many of the planned members take part and stay, and the quorum after the changes.
async fn count_participants(
    survey: &Survey,
    overview: &Overview,
    proposal: &Proposal,
) -> (usize, usize) {
    let (mut absent, mut size): (Vec<ReplicaId>, _) = (Vec::new(), overview.next.len());
    for change in &proposal.changes {
        match change {
            Change::Remove(replica)
                if overview.next.iter().any(|it| it.member.id == replica.id) =>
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
    let (statuses, committee) = (survey.statuses().await, survey.epoch().committee());
    let takes_part = |next: &&NextMember| match statuses.get(&next.member.id) {
        Some(status) => Problem::reported(next.member.id, status, committee).is_none(),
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
