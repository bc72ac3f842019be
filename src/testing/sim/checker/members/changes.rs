//! Model of approved changes: who may make each one, and its effect (GV-5, CM-6, CM-11, PO-1).

use super::governance::{Occasion, is_owners_decision};
use super::{Clients, Draft, Members};
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, ReplicaId, Seq};
use quorate_core::wire::Blob;
use quorate_kv::model::Store;
use quorate_message::{
    AdminRequest, Admins, Applied, Change, ChangeProposal, ClientChange, ClientRequest,
    CommandRefusal, Configuration, Learner, PartyRequest, ReplicaRef,
};
use quorate_state::{Amendment, ClientRefusal, Owner, Policy, PolicyRefusal, Protection};
use std::collections::BTreeSet;

type Outcome = Result<(), CommandRefusal>;

fn refuse_if(is_refused: bool, refusal: impl Into<CommandRefusal>) -> Outcome {
    if is_refused { Err(refusal.into()) } else { Ok(()) }
}

/// A copy of everything that changes can alter.
struct Attempt<'a> {
    at: Occasion<'a>,
    /// None if a client revokes itself.
    proposal: Option<&'a ChangeProposal>,
    present: &'a Configuration,
    /// The number that the changes get.
    number: u64,
    draft: Draft,
    clients: Clients,
    admins: Admins,
    ever_admins: BTreeSet<Name>,
    policies: Vec<Protection>,
    /// The store, if keys were amended.
    amended: Option<Store>,
    /// The clients that got keys.
    keyed: Vec<ClientId>,
}

impl Members {
    /// Makes all changes or none.
    pub(super) fn apply(
        &mut self,
        changes: &[Change],
        proposal: Option<&ChangeProposal>,
        at: Occasion,
    ) -> Result<Applied, CommandRefusal> {
        let mut attempt = Attempt {
            at,
            proposal,
            present: self.present(),
            number: self.governance.executed + 1,
            draft: self.draft.clone(),
            clients: self.clients.clone(),
            admins: self.governance.admins.clone(),
            ever_admins: self.governance.ever_admins.clone(),
            policies: self.governance.policies.clone(),
            amended: None,
            keyed: Vec::new(),
        };
        changes.iter().try_for_each(|change| attempt.change(change))?;
        let Attempt {
            number,
            mut draft,
            mut clients,
            admins,
            ever_admins,
            policies,
            amended,
            keyed,
            ..
        } = attempt;

        refuse_if(admins != self.governance.admins && !are_valid(&admins), CommandRefusal::Admins)?;
        for former in
            self.governance.admins.names.iter().filter(|name| !admins.names.contains(name))
        {
            draft.cancel_admissions(former);
        }
        draft.check(self.present())?;
        let also_revoked = clients.revoke_orphans(&admins.names);
        let are_all_revoked = clients.records().iter().all(|record| record.is_revoked);
        refuse_if(are_all_revoked, CommandRefusal::LastClient)?;

        if draft.members != self.draft.members || draft.parameters != self.draft.parameters {
            self.changed_at.get_or_insert(at.time);
        }
        self.draft = draft;
        self.clients = clients;
        self.governance.admins = admins;
        self.governance.ever_admins = ever_admins;
        self.governance.policies = policies;
        self.governance.amended = amended;
        self.governance.executed = number;
        Ok(Applied { number, seq: Seq(at.seq), clients: keyed.into(), also_revoked })
    }
}

fn are_valid(admins: &Admins) -> bool {
    let count = admins.keys.len();
    (1..=count).contains(&usize::from(admins.needed))
        && count <= 16
        && BTreeSet::from_iter(&admins.keys).len() == count
}

impl Attempt<'_> {
    fn proposer(&self) -> Owner {
        self.proposal.map_or(Owner::Nobody, |proposal| Owner::Party(proposal.id.proposer.clone()))
    }

    /// Whether this is or was the name of another party than the proposer.
    fn is_foreign(&self, name: &Name) -> bool {
        self.ever_admins.contains(name) && self.proposer() != Owner::Party(name.clone())
    }

    fn change(&mut self, change: &Change) -> Outcome {
        match change {
            Change::Admit { replica, address, replaces } => {
                refuse_if(self.is_foreign(&replica.name), CommandRefusal::NotOwner)?;
                self.admit(replica.clone(), self.proposer(), address, replaces)
            }
            Change::Remove(replica) => self.draft.remove(replica.id, self.present),
            Change::Move(replica, address) => self.draft.move_member(replica.id, address),
            Change::SetParameters { to, .. } => {
                // No simulated version adds a parameter.
                refuse_if(to.added.iter().any(|value| *value > 0), CommandRefusal::LaterParameter)?;
                self.draft.parameters = *to;
                Ok(())
            }
            Change::AddParty { party, replica, replaces } => {
                self.add_party(party, *replica, replaces)
            }
            Change::SetAdmin(request) => self.set_admin(request),
            Change::RemoveAdmin(name) => {
                let index = self
                    .admins
                    .names
                    .iter()
                    .position(|listed| listed == name)
                    .ok_or(CommandRefusal::NotAnAdmin)?;
                self.admins.names.0.remove(index);
                self.admins.keys.0.remove(index);
                self.draft.cancel_admissions(name);
                Ok(())
            }
            Change::SetNeeded(needed) => {
                self.admins.needed = *needed;
                Ok(())
            }
            Change::Client(change) => self.change_client(change),
            Change::AmendKeys(amendments) => self.amend(amendments),
            Change::SetPolicy { prefix, to: Some(policy), .. } => self.set_policy(prefix, policy),
            Change::SetPolicy { prefix, to: None, .. } => {
                self.policies.retain(|current| current.prefix != *prefix);
                Ok(())
            }
        }
    }

    fn admit(
        &mut self,
        ReplicaRef { id, name, identity }: ReplicaRef,
        owner: Owner,
        address: &Blob,
        replaces: &Option<ReplicaRef>,
    ) -> Outcome {
        let replaces = replaces.as_ref().map(|old| old.id);
        let learner = Learner { id, name, owner, identity, address: address.clone(), replaces };
        self.draft.admit(learner, self.present)
    }

    fn set_admin(&mut self, request: &AdminRequest) -> Outcome {
        match self.admins.names.iter().position(|name| *name == request.name) {
            Some(index) => {
                self.admins.keys.0[index] = request.key;
                refuse_if(self.is_foreign(&request.name), CommandRefusal::NotOwner)
            }
            None => {
                self.add_admin(&request.name, request.key)?;
                self.draft.require_unused(&request.name, None)
            }
        }
    }

    /// Owners and the parties of policies are or were administrators, so their names are covered.
    fn add_admin(&mut self, name: &Name, key: PublicKey) -> Outcome {
        let is_used = name.as_str() == "nobody"
            || self.clients.named(name).is_some()
            || !self.ever_admins.insert(name.clone());
        refuse_if(is_used, ClientRefusal::NameUsed)?;
        self.admins.names.0.push(name.clone());
        self.admins.keys.0.push(key);
        Ok(())
    }

    fn add_party(
        &mut self,
        PartyRequest { name, address, rights, keys, .. }: &PartyRequest,
        id: ReplicaId,
        replaces: &Option<ReplicaRef>,
    ) -> Outcome {
        let owner = Owner::Party(name.clone());
        self.add_admin(name, keys.admin)?;
        let client_keys = [keys.client_signing, keys.client_tls];
        self.keyed.push(self.clients.add(name, &owner, client_keys, rights)?);
        let replica = ReplicaRef { id, name: name.clone(), identity: keys.replica_tls };
        self.admit(replica, owner, address, replaces)
    }

    fn change_client(&mut self, change: &ClientChange) -> Outcome {
        match change {
            ClientChange::Add { request, rights } => {
                let ClientRequest { name, owner, keys, .. } = &**request;
                refuse_if(*owner != self.proposer(), CommandRefusal::NotOwner)?;
                refuse_if(self.is_foreign(name), ClientRefusal::NameUsed)?;
                self.keyed.push(self.clients.add(name, owner, *keys, rights)?);
            }
            ClientChange::Rotate { request, overlap } => {
                let ClientRequest { name, owner, keys, .. } = &**request;
                refuse_if(*owner != self.proposer(), CommandRefusal::NotOwner)?;
                let record = self.clients.named(name).ok_or(ClientRefusal::Unknown)?;
                let needs_others = !self.proposal.is_some_and(is_owners_decision);
                refuse_if(record.owner != *owner || needs_others, CommandRefusal::NotOwner)?;
                self.keyed.push(self.clients.rotate(name, *keys, self.at.time, *overlap)?);
            }
            ClientChange::SetRights { name, to, .. } => self.clients.set_rights(name, to)?,
            ClientChange::Revoke { name, .. } => {
                let record = self.clients.named(name).ok_or(ClientRefusal::Unknown)?;
                refuse_if(record.owner == Owner::Party(name.clone()), CommandRefusal::PartyClient)?;
                self.clients.revoke(name);
            }
        }
        Ok(())
    }

    fn amend(&mut self, amendments: &[Amendment]) -> Outcome {
        let keys = BTreeSet::from_iter(amendments.iter().map(|amendment| &amendment.key));
        let are_distinct = keys.len() == amendments.len();
        refuse_if(!are_distinct || keys.is_empty() || keys.len() > 32, PolicyRefusal::Amendments)?;

        let mut with_clients = Vec::new();
        for amendment in amendments {
            let party = amendment.reassignment.as_ref().map(|reassignment| &reassignment.party);
            with_clients
                .push((amendment, party.map(|party| self.first_client(party)).transpose()?));
        }

        for Amendment { key, holder, .. } in amendments {
            let is_amendable = self.policies.iter().any(|Protection { prefix, policy, .. }| {
                key.starts_with(prefix) && matches!(policy, Policy::Owned | Policy::WriteOnce)
            });
            refuse_if(!is_amendable, PolicyRefusal::NotAmendable(key.clone()))?;
            if let Some(client) = self.at.store.holder_of(key) {
                let current = self.clients.records()[client.0 as usize].owner.clone();
                let is_other = current != *holder;
                refuse_if(
                    is_other,
                    PolicyRefusal::OtherHolder { key: key.clone(), holder: current },
                )?;
            }
        }
        self.amended.insert(self.at.store.clone()).amend(&with_clients, self.at.seq);
        Ok(())
    }

    fn first_client(&self, party: &Name) -> Result<ClientId, PolicyRefusal> {
        let mut records = (0..).map(ClientId).zip(self.clients.records());
        let first =
            records.find(|(_, record)| !record.is_revoked && record.owner.party() == Some(party));
        first.map(|(client, _)| client).ok_or_else(|| PolicyRefusal::NoClient(party.clone()))
    }

    fn set_policy(&mut self, prefix: &Blob, policy: &Policy) -> Outcome {
        let are_parties = policy.parties().iter().all(|party| self.admins.names.contains(party));
        refuse_if(!are_parties, PolicyRefusal::Parties)?;
        let has_no_end = prefix.iter().all(|byte| *byte == 0xff);
        refuse_if(has_no_end || prefix.len() > 256, PolicyRefusal::Prefix)?;
        if let Policy::Consent { needed, parties } = policy {
            let is_ascending = parties.windows(2).all(|pair| pair[0] < pair[1]);
            let can_be_met = (1..=parties.len()).contains(&usize::from(*needed));
            refuse_if(!is_ascending || !can_be_met, PolicyRefusal::Parties)?;
        }
        let index = self.policies.iter().position(|current| current.prefix == *prefix);
        let replaced = index.map(|index| self.policies.remove(index).policy);
        let overlaps = |other: &&Protection| {
            other.prefix.starts_with(prefix) || prefix.starts_with(&other.prefix)
        };
        if let Some(other) = self.policies.iter().find(overlaps) {
            return Err(PolicyRefusal::Overlap(other.prefix.clone()).into());
        }
        let keeps_kind =
            matches!((replaced, policy), (Some(Policy::Consent { .. }), Policy::Consent { .. }));
        let store = self.amended.as_ref().unwrap_or(self.at.store);
        refuse_if(store.has_keys_under(prefix) && !keeps_kind, PolicyRefusal::NotEmpty)?;
        refuse_if(matches!(policy, Policy::Program { .. }), PolicyRefusal::NoModule)?;
        let since = self.number;
        self.policies.push(Protection { prefix: prefix.clone(), policy: policy.clone(), since });
        self.policies.sort_by(|one, other| one.prefix.cmp(&other.prefix));
        Ok(())
    }
}
