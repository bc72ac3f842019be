//! Plans the changes with which a party joins or leaves: its administrator, its replica and its clients.

use super::planner::Planned;
use super::{ArgumentError, GovernanceError, Planner, RefusedError};
use quorate_core::name::Name;
use quorate_core::types::ReplicaId;
use quorate_message::{Change, CommandRefusal, PartyRequest, ReplicaRef};

/// A party that leaves.
pub struct Departure {
    pub name: Name,
    pub replica: OldReplica,
}

/// The replica of a party that leaves.
#[derive(Clone, Copy)]
pub enum OldReplica {
    /// The one with the party's name.
    Named,
    Id(ReplicaId),
    None,
}

impl Planner<'_> {
    /// Adds a party. By default, its replica's ID is one above the highest in use.
    pub fn add_party(
        &self,
        party: PartyRequest,
        replica: Option<ReplicaId>,
        replaces: Option<&Departure>,
        approvals: Option<u16>,
    ) -> Planned {
        let departure = replaces.map(|old| self.plan_departure(old)).transpose()?;
        let (mut changes, replaces) = departure.unwrap_or_default();
        let replica = replica.unwrap_or_else(|| self.unused_id());
        changes.push(Change::AddParty { party: Box::new(party), replica, replaces });
        Ok(self.with_approvals(changes, approvals))
    }

    pub fn remove_party(&self, party: &Departure, approvals: Option<u16>) -> Planned {
        let (mut changes, member) = self.plan_departure(party)?;
        changes.extend(member.map(Change::Remove));
        Ok(self.with_approvals(changes, approvals))
    }

    fn unused_id(&self) -> ReplicaId {
        let current = self.overview.configuration.members.iter().map(|member| member.id);
        let used = self.replicas().map(|replica| replica.id).chain(current);
        let founders = u16::try_from(self.file.replicas.len()).unwrap_or(u16::MAX);
        ReplicaId(used.map(|id| id.0.saturating_add(1)).fold(founders, u16::max))
    }

    /// The changes with which a party leaves, except that of its member; and that member.
    fn plan_departure(
        &self,
        party: &Departure,
    ) -> Result<(Vec<Change>, Option<ReplicaRef>), GovernanceError> {
        if !self.overview.admins.names.contains(&party.name) {
            return Err(CommandRefusal::NotAnAdmin.into());
        }
        let replica = self.replica_of(party)?;
        let id = replica.as_ref().map(|replica| replica.id);
        // An admitted successor of its replica could still join, under any name.
        let mut changes = Vec::new();
        for learner in &*self.overview.learners {
            if id.is_some() && (Some(learner.id) == id || learner.replaces == id) {
                changes.push(Change::Remove(self.replica(learner.id)?));
            }
        }
        changes.push(Change::RemoveAdmin(party.name.clone()));
        let is_member = self.overview.next.iter().any(|next| Some(next.member.id) == id);
        Ok((changes, replica.filter(|_| is_member)))
    }

    /// Only its name ties a replica to a party, so a missing one is never ignored.
    fn replica_of(&self, party: &Departure) -> Result<Option<ReplicaRef>, GovernanceError> {
        match (party.replica, self.replicas().find(|replica| replica.name == party.name)) {
            (OldReplica::Id(id), None) => Ok(Some(self.replica(id)?)),
            (OldReplica::None, None) => Ok(None),
            (OldReplica::Named, None) => {
                Err(RefusedError::NoPartyReplica(party.name.clone()).into())
            }
            (OldReplica::Named, Some(named)) => Ok(Some(named)),
            (OldReplica::Id(id), Some(named)) if named.id == id => Ok(Some(named)),
            (_, Some(named)) => Err(ArgumentError::OtherPartyReplica(named.id, named.name).into()),
        }
    }
}
