//! Plans the changes with which a party joins or leaves: its administrator, its replicas and its
//! clients.

use super::planner::Planned;
use super::{GovernanceError, Planner};
use quorate_core::name::Name;
use quorate_core::types::ReplicaId;
use quorate_message::{Change, CommandRefusal, PartyRequest, ReplicaRef};

impl Planner<'_> {
    /// Adds a party. By default, its replica's ID is one above the highest in use.
    pub fn add_party(
        &self,
        party: PartyRequest,
        replica: Option<ReplicaId>,
        replaces: Option<&Name>,
        approvals: Option<u16>,
    ) -> Planned {
        let departure = replaces.map(|old| self.plan_departure(old)).transpose()?;
        let (mut changes, members) = departure.unwrap_or_default();
        let mut members = members.into_iter();
        let replaces = members.next();
        changes.extend(members.map(Change::Remove));
        let replica = replica.unwrap_or_else(|| self.unused_id());
        changes.push(Change::AddParty { party: Box::new(party), replica, replaces });
        Ok(self.with_approvals(changes, approvals))
    }

    pub fn remove_party(&self, party: &Name, approvals: Option<u16>) -> Planned {
        let (mut changes, members) = self.plan_departure(party)?;
        changes.extend(members.into_iter().map(Change::Remove));
        Ok(self.with_approvals(changes, approvals))
    }

    fn unused_id(&self) -> ReplicaId {
        let current = self.overview.configuration.members.iter().map(|member| member.id);
        let used = self.replicas().map(|replica| replica.id).chain(current);
        let founders = u16::try_from(self.file.replicas.len()).unwrap_or(u16::MAX);
        ReplicaId(used.map(|id| id.0.saturating_add(1)).fold(founders, u16::max))
    }

    /// The changes with which a party leaves, except those of its members; and those members.
    fn plan_departure(
        &self,
        party: &Name,
    ) -> Result<(Vec<Change>, Vec<ReplicaRef>), GovernanceError> {
        if !self.overview.admins.names.contains(party) {
            return Err(CommandRefusal::NotAnAdmin.into());
        }
        let owned = self.overview.next.iter().filter(|next| next.owner.party() == Some(party));
        let members =
            owned.map(|next| self.replica(next.member.id)).collect::<Result<Vec<_>, _>>()?;
        // The party's own admissions end with it. Another party's successor would join in addition.
        let mut changes = Vec::new();
        for learner in
            self.overview.learners.iter().filter(|learner| learner.owner.party() != Some(party))
        {
            if members.iter().any(|member| learner.replaces == Some(member.id)) {
                changes.push(Change::Remove(self.replica(learner.id)?));
            }
        }
        changes.push(Change::RemoveAdmin(party.clone()));
        Ok((changes, members))
    }
}
