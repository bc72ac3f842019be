//! Who may make each change, and its effect (GV-5, CM-6, CM-11, PO-1, PO-6).

use super::entries::{self, ProposerRecord};
use crate::next_epoch::NextEpoch;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, ReplicaId};
use quorate_core::wire::Blob;
use quorate_message::{
    Admins, Applied, Change, ChangeProposal, ClientChange, ClientRequest, CommandRefusal,
    Configuration, PartyRequest, ReplicaRef,
};
use quorate_state::{
    ClientRecord, ClientRefusal, Owner, Policy, PolicyRefusal, Protection, Registry, Rights,
};

type Outcome = Result<(), CommandRefusal>;

fn ensure(holds: bool, refusal: impl Into<CommandRefusal>) -> Outcome {
    if holds { Ok(()) } else { Err(refusal.into()) }
}

/// A copy of the state to which changes are applied. If one of the changes is refused, the copy is
/// dropped, so that none of them takes effect.
pub(super) struct Draft<'a, 'tree> {
    registry: Registry<'tree>,
    plan: NextEpoch,
    admins: Admins,
    current: &'a Configuration,
    /// The proposal with enough approvals. None if a client revokes itself.
    proposal: Option<&'a ChangeProposal>,
    /// The number under which these changes are recorded, if they succeed (GV-7).
    number: u64,
    /// The clients that these changes have added, or whose keys they have replaced.
    keyed: Vec<ClientId>,
    removed_parties: Vec<Name>,
}

impl<'a, 'tree> Draft<'a, 'tree> {
    pub(super) fn new(
        registry: Registry<'tree>,
        plan: NextEpoch,
        current: &'a Configuration,
        proposal: Option<&'a ChangeProposal>,
        number: u64,
    ) -> Self {
        let admins = entries::admins(&registry);
        Draft {
            registry,
            plan,
            admins,
            current,
            proposal,
            number,
            keyed: Vec::new(),
            removed_parties: Vec::new(),
        }
    }

    fn is_proposer(&self, name: &Name) -> bool {
        self.proposal.is_some_and(|proposal| proposal.id.proposer == *name)
    }

    /// Refuses the name of any current or former party other than the proposer, so that nobody can
    /// install a key under another party's name (GV-5).
    fn require_own_name(&self, name: &Name, refusal: impl Into<CommandRefusal>) -> Outcome {
        ensure(self.is_proposer(name) || !entries::was_admin(&self.registry, name), refusal)
    }

    pub(super) fn apply(&mut self, change: &Change) -> Outcome {
        match change {
            Change::Admit { replica, address, replaces } => {
                self.require_own_name(&replica.name, CommandRefusal::NotOwner)?;
                let owner =
                    self.proposal.map(|proposal| Owner::Party(proposal.id.proposer.clone()));
                self.plan.admit(
                    replica,
                    owner.unwrap_or_default(),
                    address,
                    replaces.as_ref().map(|old| old.id),
                    self.current,
                )
            }
            Change::Remove(replica) => self.plan.remove(replica.id, self.current),
            Change::Move(replica, address) => self.plan.move_member(replica.id, address),
            Change::SetParameters { to, .. } => {
                // A parameter of a later protocol version cannot be set yet. Older releases don't
                // know the parameter, and refuse the proposal at this point, so newer releases must
                // do the same. If they went on, they might return a different result, such as the
                // error of a later change in the proposal, and the replicas would diverge (EP-21).
                let version = self.current.parameters.protocol_version;
                ensure(to.exist_in(version), CommandRefusal::LaterParameter)?;
                self.plan.set_parameters(*to);
                Ok(())
            }
            Change::AddParty { party, replica, replaces } => {
                self.add_party(party, *replica, replaces.as_ref().map(|old| old.id))
            }
            Change::SetAdmin(request) => match self.admins.position(&request.name) {
                None => {
                    self.add_admin(&request.name, request.key)?;
                    self.plan.require_unused_name(&request.name, None)
                }
                Some(index) => {
                    self.admins.keys.0[index] = request.key;
                    ensure(self.is_proposer(&request.name), CommandRefusal::NotOwner)
                }
            },
            Change::RemoveAdmin(name) => {
                let index = self.admins.position(name).ok_or(CommandRefusal::NotAnAdmin)?;
                self.admins.names.0.remove(index);
                self.admins.keys.0.remove(index);
                self.removed_parties.push(name.clone());
                self.plan.cancel_admissions(name);
                Ok(())
            }
            Change::SetNeeded(needed) => {
                self.admins.needed = *needed;
                Ok(())
            }
            Change::Client(change) => self.change_client(change),
            Change::SetPolicy { prefix, to, .. } => self.set_policy(prefix, to.as_ref()),
            Change::AmendKeys(amendments) => Ok(self.registry.amend(amendments)?),
        }
    }

    fn set_policy(&mut self, prefix: &Blob, policy: Option<&Policy>) -> Outcome {
        let Some(policy) = policy.cloned() else {
            return Ok(self.registry.lift_policy(prefix)?);
        };
        let are_parties = policy.parties().iter().all(|party| self.admins.names.contains(party));
        ensure(are_parties, PolicyRefusal::Parties)?;
        let protection = Protection { prefix: prefix.clone(), policy, since: self.number };
        Ok(self.registry.set_policy(&protection)?)
    }

    /// Whether a name is taken. A new party with a taken name would inherit the clients or policy
    /// rights of an earlier party, or be confused with another name in output. We also search
    /// owners and policies, because a cluster that was restored from a backup has no other record
    /// of the old cluster's parties.
    fn is_name_used(&self, name: &Name) -> bool {
        entries::was_admin(&self.registry, name)
            || name.as_str() == Owner::Nobody.to_string()
            || self.registry.find(name.as_str().as_bytes()).is_some()
            || !self.registry.owned_by(&Owner::Party(name.clone())).is_empty()
            || self.registry.policies().any(|protection| protection.policy.parties().contains(name))
    }

    fn add_admin(&mut self, name: &Name, key: PublicKey) -> Outcome {
        ensure(!self.is_name_used(name), ClientRefusal::NameUsed)?;
        ProposerRecord::NEW.store(&mut self.registry, name);
        self.admins.names.0.push(name.clone());
        self.admins.keys.0.push(key);
        Ok(())
    }

    fn add_party(
        &mut self,
        party: &PartyRequest,
        id: ReplicaId,
        replaces: Option<ReplicaId>,
    ) -> Outcome {
        let PartyRequest { name, address, rights, keys, .. } = party;
        self.add_admin(name, keys.admin)?;
        let owner = Owner::Party(name.clone());
        self.keyed.push(self.registry.add(
            name.as_str().into(),
            owner.clone(),
            [keys.client_signing, keys.client_tls],
            rights.clone(),
        )?);
        self.plan.admit(
            &ReplicaRef { id, name: name.clone(), identity: keys.replica_tls },
            owner,
            address,
            replaces,
            self.current,
        )
    }

    fn find(&self, name: &Name) -> Result<(ClientId, ClientRecord), ClientRefusal> {
        self.registry.find(&name.to_blob()).ok_or(ClientRefusal::Unknown)
    }

    /// Requires that the proposer owns the client, because only its owner may set a client's keys.
    fn require_owner(&self, request: &ClientRequest) -> Outcome {
        let is_owner = matches!(&request.owner, Owner::Party(party) if self.is_proposer(party));
        ensure(is_owner, CommandRefusal::NotOwner)
    }

    fn change_client(&mut self, change: &ClientChange) -> Outcome {
        match change {
            ClientChange::Add { request, rights } => self.add_client(request, rights)?,
            ClientChange::Rotate { request, overlap } => {
                self.require_owner(request)?;
                let (client, record) = self.find(&request.name)?;
                // We accept a key rotation only if its proposal needs just the owner's approval,
                // and therefore takes effect at once. A proposal that waited for approvals could be
                // executed after a newer rotation, and would then replace the newer keys with older
                // ones.
                let waits = !self.proposal.is_some_and(ChangeProposal::is_owners_decision);
                ensure(record.owner == request.owner && !waits, CommandRefusal::NotOwner)?;
                self.keyed.push(client);
                self.registry.replace_keys(client, request.keys, *overlap)?;
            }
            ClientChange::SetRights { name, to, .. } => {
                let (client, record) = self.find(name)?;
                ensure(!record.is_revoked, ClientRefusal::Unknown)?;
                self.registry.set_rights(client, to.clone())?;
            }
            ClientChange::Revoke { name, .. } => {
                let (client, record) = self.find(name)?;
                ensure(!record.is_party_client(), CommandRefusal::PartyClient)?;
                self.registry.revoke(client);
            }
        }
        Ok(())
    }

    fn add_client(&mut self, request: &ClientRequest, rights: &Rights) -> Outcome {
        self.require_owner(request)?;
        let ClientRequest { name, owner, keys, .. } = request;
        self.require_own_name(name, ClientRefusal::NameUsed)?;
        self.keyed.push(self.registry.add(name.to_blob(), owner.clone(), *keys, rights.clone())?);
        Ok(())
    }

    /// Checks the combined result of all changes, and applies their side effects, such as revoking
    /// the clients of removed parties. `plan` holds the next epoch's members and parameters as they
    /// were before the changes.
    pub(super) fn finish(
        mut self,
        mut plan: NextEpoch,
    ) -> Result<(Registry<'tree>, NextEpoch, Applied), CommandRefusal> {
        let before = entries::admins(&self.registry);
        if self.admins != before {
            ensure(self.admins.are_valid() && self.admins.needed > 0, CommandRefusal::Admins)?;
            entries::set_admins(&mut self.registry, &self.admins);
        }
        // Removing a party has already cancelled the admission of its new replicas. We do that
        // again here, because a later change in the same proposal may have admitted another one.
        for name in before.names.iter().filter(|name| !self.admins.names.contains(name)) {
            self.plan.cancel_admissions(name);
        }
        let at = self.registry.moment();
        plan.adopt(self.plan.clone(), self.current, at.time)?;
        // We revoke the clients of removed parties last, so that this includes clients that the
        // same proposal has added, and because it is the expensive step.
        let also_revoked = self.revoke_orphans();
        ensure(self.registry.has_clients(), CommandRefusal::LastClient)?;
        let applied =
            Applied { number: self.number, seq: at.seq, clients: self.keyed.into(), also_revoked };
        Ok((self.registry, plan, applied))
    }

    /// Revokes the clients of the removed parties (CM-11). Returns their number.
    fn revoke_orphans(&mut self) -> u32 {
        let mut count = 0;
        for party in self.removed_parties.drain(..) {
            for client in self.registry.owned_by(&Owner::Party(party)) {
                count += u32::from(self.registry.client(client).is_ok());
                self.registry.revoke(client);
            }
        }
        count
    }
}
