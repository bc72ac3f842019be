//! Turns what an operator asks for into changes, which name the current values that they depend on
//! (GV-2).

use super::checks::{admin_quorum, admins_after};
use super::{ArgumentError, GovernanceError, RefusedError};
use quorate_config::ClusterFile;
use quorate_core::name::Name;
use quorate_core::types::ReplicaId;
use quorate_message::parameters::{Assignment, for_key_renewal};
use quorate_message::{
    AdminRequest, Change, ClientChange, CommandRefusal, Contact, Overview, ReplicaRef,
    ReplicaRequest,
};
use quorate_state::Owner;

pub(super) type Planned = Result<Vec<Change>, GovernanceError>;

/// The cluster as a proposer finds it.
pub struct Planner<'a> {
    pub(super) overview: &'a Overview,
    pub(super) file: &'a ClusterFile,
    pub(super) proposer: &'a Name,
}

impl Planner<'_> {
    /// Admits a replica. By default, it inherits the name of the one that it replaces.
    pub fn admit_replica(
        &self,
        request: ReplicaRequest,
        name: Option<Name>,
        replaces: Option<ReplicaId>,
    ) -> Planned {
        let ReplicaRequest { id, address, identity, .. } = request;
        self.require_unused(id)?;
        let replaces = replaces.map(|old| self.replica(old)).transpose()?;
        let inherited = replaces.as_ref().map(|replaced| replaced.name.clone());
        // Nobody may propose the name of a removed party (GV-5).
        let inherited = inherited.filter(|name| !self.is_removed_party(name));
        let name = name.or(inherited).unwrap_or_else(|| Name::numbered("replica", id.0));
        Ok(vec![Change::Admit { replica: ReplicaRef { id, name, identity }, address, replaces }])
    }

    /// Refuses the ID of a member, before the proposal gathers approvals in vain.
    pub(super) fn require_unused(&self, id: ReplicaId) -> Result<(), CommandRefusal> {
        match self.overview.configuration.member(id) {
            Some(_) => Err(CommandRefusal::InUse(id)),
            None => Ok(()),
        }
    }

    /// Whether this is the owner of a member, but no administrator any more.
    fn is_removed_party(&self, name: &Name) -> bool {
        let Overview { next, admins, .. } = self.overview;
        !admins.names.contains(name) && next.iter().any(|next| next.owner.party() == Some(name))
    }

    pub fn remove_replica(&self, id: ReplicaId) -> Planned {
        Ok(vec![Change::Remove(self.replica(id)?)])
    }

    pub fn move_replica(&self, id: ReplicaId, address: &str) -> Planned {
        Ok(vec![Change::Move(self.replica(id)?, address.into())])
    }

    pub fn set_parameters(&self, assignments: &[Assignment]) -> Planned {
        let from = self.overview.next_parameters;
        let to = from.with(assignments);
        if to == from {
            return Err(ArgumentError::SameParameters.into());
        }
        let changes = vec![Change::SetParameters { from, to }];

        // Only the replicas know the parameters and limits of a later version (EP-22).
        if self.overview.configuration.has_later_version() {
            return Ok(changes);
        }
        if !to.exist_in(self.overview.configuration.parameters.protocol_version) {
            return Err(CommandRefusal::LaterParameter.into());
        }
        if let Some(committee) = self.overview.configuration.committee() {
            to.check_for(committee).map_err(ArgumentError::Parameters)?;
        }
        Ok(changes)
    }

    /// Ends the epoch, so that every replica gets a new voting key.
    pub fn renew_voting_keys(&self) -> Planned {
        let from = self.overview.next_parameters;
        Ok(vec![Change::SetParameters { from, to: for_key_renewal(from) }])
    }

    /// Replaces the proposer's own admin key.
    pub fn rotate_admin(&self, request: AdminRequest) -> Planned {
        self.require_proposer(&request.name)?;
        Ok(vec![Change::SetAdmin(request)])
    }

    pub fn change_client(&self, change: ClientChange) -> Planned {
        if let ClientChange::Add { request, .. } | ClientChange::Rotate { request, .. } = &change
            && let Owner::Party(owner) = &request.owner
        {
            self.require_proposer(owner)?;
        }
        if matches!(&change, ClientChange::SetRights { from, to, .. } if from == to) {
            return Err(ArgumentError::SameRights.into());
        }
        Ok(vec![Change::Client(change)])
    }

    /// Only a party itself installs keys that act in its name (GV-5).
    fn require_proposer(&self, owner: &Name) -> Result<(), RefusedError> {
        if owner == self.proposer { Ok(()) } else { Err(RefusedError::OtherOwner(owner.clone())) }
    }

    /// Also sets the number of approvals: by default to a quorum, if the number of administrators
    /// changes.
    pub(super) fn with_approvals(
        &self,
        mut changes: Vec<Change>,
        approvals: Option<u16>,
    ) -> Vec<Change> {
        let admins = &self.overview.admins;
        let (count, _) = admins_after(admins, &changes);
        let default =
            u16::try_from(admin_quorum(count)).ok().filter(|_| count != admins.names.len());
        let needed = approvals.or(default).filter(|needed| *needed != admins.needed);
        changes.extend(needed.map(Change::SetNeeded));
        changes
    }

    /// The members of the next epoch, and the replicas that may join.
    pub(super) fn replicas(&self) -> impl Iterator<Item = ReplicaRef> {
        let Overview { next, learners, .. } = self.overview;
        let members = next.iter().map(|next| (next.member.contact(), &next.member.name));
        let all = members.chain(learners.iter().map(|learner| (learner.contact(), &learner.name)));
        all.map(|(Contact { id, identity, .. }, name)| ReplicaRef {
            id,
            name: name.clone(),
            identity,
        })
    }

    pub(super) fn replica(&self, id: ReplicaId) -> Result<ReplicaRef, CommandRefusal> {
        self.replicas().find(|replica| replica.id == id).ok_or(CommandRefusal::NotAMember(id))
    }
}
