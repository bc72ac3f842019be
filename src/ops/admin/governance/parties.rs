//! Plans the changes with which a party joins or leaves: its administrator, its replicas and its
//! clients.

use super::planner::Planned;
use super::{ArgumentError, GovernanceError, Planner, RefusedError};
use quorate_core::name::Name;
use quorate_core::types::ReplicaId;
use quorate_message::{AdminRequest, Change, PartyRequest, ReplicaRef};
use quorate_state::Owner;
use std::collections::BTreeSet;

/// The parties that leave with a proposal.
#[derive(Default)]
pub struct Departure {
    pub parties: Vec<Name>,
    pub keeps_replicas: bool,
}

/// The parties that join with a proposal.
#[derive(Default)]
pub struct Arrival {
    pub with_replica: Option<PartyRequest>,
    /// The ID of that party's replica. By default, it is one above the highest in use.
    pub replica: Option<ReplicaId>,
    pub without_replica: Vec<AdminRequest>,
}

impl Planner<'_> {
    /// Removes some parties and adds others. A new replica takes the place of one that leaves.
    pub fn change_parties(
        &self,
        departure: &Departure,
        arrival: Arrival,
        approvals: Option<u16>,
    ) -> Planned {
        self.require_valid_names(departure, &arrival)?;
        arrival.replica.map(|id| self.require_unused(id)).transpose()?;
        let members = self.leaving_members(departure)?;
        let mut changes = self.cancel_successors(departure, &members)?;
        changes.extend(departure.parties.iter().cloned().map(Change::RemoveAdmin));

        let predecessor = self.predecessor_of_learner(departure)?;
        let mut members = members.into_iter();
        let new_party = arrival.with_replica.map(|party| Change::AddParty {
            party: Box::new(party),
            replica: arrival.replica.unwrap_or_else(|| self.unused_id()),
            replaces: members.next().or(predecessor),
        });
        changes.extend(members.map(Change::Remove));
        changes.extend(new_party);
        changes.extend(arrival.without_replica.into_iter().map(Change::SetAdmin));

        let changes = self.with_approvals(changes, approvals);
        if changes.is_empty() { Err(ArgumentError::SameApprovals.into()) } else { Ok(changes) }
    }

    fn require_valid_names(
        &self,
        departure: &Departure,
        arrival: &Arrival,
    ) -> Result<(), GovernanceError> {
        let listed = &self.overview.admins.names;
        if let Some(name) = departure.parties.iter().find(|name| !listed.contains(name)) {
            return Err(RefusedError::NoSuchParty(name.clone()).into());
        }
        let with_replica = arrival.with_replica.iter().map(|party| &party.name);
        let without_replica = arrival.without_replica.iter().map(|request| &request.name);
        let arriving = Vec::from_iter(with_replica.chain(without_replica));
        if let Some(&name) = arriving.iter().find(|name| listed.contains(name)) {
            return Err(RefusedError::AdminExists(name.clone()).into());
        }
        let mut seen = BTreeSet::new();
        match departure.parties.iter().chain(arriving).find(|&name| !seen.insert(name)) {
            Some(name) => Err(ArgumentError::RepeatedParty(name.clone()).into()),
            None => Ok(()),
        }
    }

    fn unused_id(&self) -> ReplicaId {
        let current = self.overview.configuration.members.iter().map(|member| member.id);
        let used = self.replicas().map(|replica| replica.id).chain(current);
        let founders = u16::try_from(self.file.replicas.len()).unwrap_or(u16::MAX);
        ReplicaId(used.map(|id| id.0.saturating_add(1)).fold(founders, u16::max))
    }

    fn leaving_members(&self, departure: &Departure) -> Result<Vec<ReplicaRef>, GovernanceError> {
        if departure.keeps_replicas {
            return Ok(Vec::new());
        }
        let owned = self.overview.next.iter().filter(|next| departure.includes(&next.owner));
        owned.map(|next| Ok(self.replica(next.member.id)?)).collect()
    }

    /// If a leaving party's replica has never joined, the member whose place it was to take is still
    /// there.
    fn predecessor_of_learner(
        &self,
        departure: &Departure,
    ) -> Result<Option<ReplicaRef>, GovernanceError> {
        let is_orphan = |id: &ReplicaId| {
            let member = self.overview.next.iter().find(|next| next.member.id == *id);
            let party = member.and_then(|next| next.owner.party());
            party.is_some_and(|party| !self.overview.admins.names.contains(party))
        };
        let own =
            self.overview.learners.iter().filter(|learner| departure.includes(&learner.owner));
        let id = own.filter_map(|learner| learner.replaces).find(is_orphan);
        Ok(id.map(|id| self.replica(id)).transpose()?)
    }

    /// A party's own admissions end with it. But a learner that another party has admitted in the
    /// place of a leaving member would join in addition, so it must be removed.
    fn cancel_successors(&self, departure: &Departure, members: &[ReplicaRef]) -> Planned {
        let mut changes = Vec::new();
        for learner in &self.overview.learners {
            let is_successor = members.iter().any(|member| learner.replaces == Some(member.id));
            if is_successor && !departure.includes(&learner.owner) {
                changes.push(Change::Remove(self.replica(learner.id)?));
            }
        }
        Ok(changes)
    }
}

impl Departure {
    fn includes(&self, owner: &Owner) -> bool {
        owner.party().is_some_and(|party| self.parties.contains(party))
    }
}
