//! Model of proposals and of the commands of clients (GV). It predicts the result of each command.
//!
//! It keeps every proposal that was ever opened, so a replica that executes one twice, or counts a vote that
//! it should not, gives another result.

use super::Members;
use super::history::Event;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Seq, Span, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::model::Store;
use quorate_message::{
    Admins, Applied, Basis, Change, ChangeProposal, ClientChange, Command, CommandRefusal,
    CommandResult, Overview, ProposalStatus, Response, SignedProposal, Standing, Verdict,
};
use quorate_state::{ClientRecord, ClientRefusal, Owner, Policy, PolicyRefusal, Protection};
use std::collections::{BTreeMap, BTreeSet};

const SECOND: u64 = 1_000_000;

/// The number and the agreed time of a batch.
type At = (u64, u64);

#[derive(Clone, Debug)]
struct Opened {
    proposal: ChangeProposal,
    approved: BTreeSet<u8>,
    withdrawn: BTreeSet<u8>,
    status: ProposalStatus,
}

impl Opened {
    fn approvers(&self) -> Vec<Name> {
        let names = &self.proposal.admins.names;
        self.approved
            .difference(&self.withdrawn)
            .map(|index| names[usize::from(*index)].clone())
            .collect()
    }
}

#[derive(Debug)]
pub(super) struct Governance {
    admins: Admins,
    /// The proposals of each administrator, in order.
    opened: BTreeMap<Name, Vec<Opened>>,
    /// The time that the changes of each administrator have used up (GV-6).
    paid: BTreeMap<Name, u64>,
    executed: u64,
    /// Simulations protect one prefix.
    policy: Option<Protection>,
    has_had_policy: bool,
}

impl Governance {
    pub(super) fn new(admins: &Admins) -> Governance {
        let (opened, paid) = (BTreeMap::new(), BTreeMap::new());
        Governance {
            admins: admins.clone(),
            opened,
            paid,
            executed: 0,
            policy: None,
            has_had_policy: false,
        }
    }

    fn next_serial(&self, name: &Name) -> u64 {
        self.opened.get(name).and_then(|all| all.last()).map_or(0, |it| it.proposal.id.serial) + 1
    }

    fn pay(&mut self, author: &Name, time: u64) -> Result<(), CommandRefusal> {
        let paid = self.paid.entry(author.clone()).or_default();
        if *paid > time + 99 * SECOND {
            return Err(CommandRefusal::RateLimited {
                retry_after: Span(*paid - time - 99 * SECOND),
            });
        }
        *paid = time.max(*paid) + SECOND;
        Ok(())
    }
}

impl Members {
    /// Finds the proposal among the last 16 of its proposer, or opens it (GV-3). Returns its index.
    fn find_or_open(
        &mut self,
        signed: &SignedProposal,
        time: u64,
    ) -> Result<usize, CommandRefusal> {
        let (proposal, name) = (&signed.proposal, &signed.proposal.id.proposer);
        let next = self.governance.next_serial(name);
        let earlier = self.governance.opened.get(name);
        let known = earlier.and_then(|all| all.iter().position(|old| old.proposal == *proposal));
        if let Some(index) = known.filter(|_| proposal.id.serial + 16 >= next) {
            return Ok(index);
        }
        if let Some(staleness) = self.history.staleness(proposal) {
            return Err(CommandRefusal::Stale(staleness));
        } else if proposal.admins != self.governance.admins {
            return Err(CommandRefusal::Misstated);
        } else if proposal.id.serial < next {
            return Err(CommandRefusal::WrongSerial { next });
        } else if signed
            .votes
            .iter()
            .all(|vote| proposal.admins.names[usize::from(vote.admin)] != *name)
        {
            return Err(CommandRefusal::NotOpened);
        }
        proposal.changes.iter().try_for_each(|change| self.require_true(change))?;
        self.governance.pay(name, time)?;
        let is_timely = (time + 1..=time + 30 * 86_400 * SECOND).contains(&proposal.expires.0);
        let status = if is_timely {
            ProposalStatus::Open
        } else {
            ProposalStatus::Refused(CommandRefusal::Expiry)
        };
        let (approved, withdrawn) = (BTreeSet::new(), BTreeSet::new());
        let all = self.governance.opened.entry(name.clone()).or_default();
        all.push(Opened { proposal: proposal.clone(), approved, withdrawn, status });
        Ok(all.len() - 1)
    }

    /// GV-2. No simulated operator misstates the name or key of a replica.
    fn require_true(&self, change: &Change) -> Result<(), CommandRefusal> {
        let is_true = match change {
            Change::Remove(old) | Change::Admit { replaces: Some(old), .. } => {
                let is_admitted = self.draft.learners.iter().any(|learner| learner.id == old.id);
                if !is_admitted && !self.draft.members.contains_key(&old.id) {
                    return Err(CommandRefusal::NotAMember(old.id));
                }
                true
            }
            Change::SetParameters { from, .. } => *from == self.draft.parameters,
            Change::SetPolicy { from, .. } => {
                from.as_ref() == self.policy().as_ref().map(|current| &current.policy)
            }
            Change::Client(ClientChange::SetRights { name, from, .. }) => {
                let record = self.client_named(name).filter(|record| !record.is_revoked);
                record.ok_or(ClientRefusal::Unknown)?.rights == *from
            }
            Change::Client(ClientChange::Revoke { name, owner }) => {
                self.client_named(name).ok_or(ClientRefusal::Unknown)?.owner == *owner
            }
            _ => true,
        };
        if is_true { Ok(()) } else { Err(CommandRefusal::Misstated) }
    }

    fn client_named(&self, name: &Name) -> Option<&ClientRecord> {
        self.clients.records().iter().find(|record| record.name == name.to_blob())
    }

    pub fn basis(&self) -> Basis {
        self.history.latest()
    }

    /// Executes a command in a request that this client signed with this key.
    pub fn execute(
        &mut self,
        command: &Command,
        from: (ClientId, PublicKey),
        at: At,
        store: &Store,
    ) -> CommandResult {
        match command {
            Command::Vote(signed) => self.vote(signed, at, store).map(Response::Voted),
            Command::RevokeSelf(name) => {
                self.revoke_sender(name, from, at, store).map(Response::Changed)
            }
            Command::Overview => Ok(Response::Overview(Box::new(self.overview(at.1)))),
            Command::Show(_) | Command::Policies => {
                unreachable!("no simulated operator asks for these")
            }
        }
    }

    pub fn policy(&self) -> &Option<Protection> {
        &self.governance.policy
    }

    pub fn has_had_policy(&self) -> bool {
        self.governance.has_had_policy
    }

    /// PO-1. Returns the new policy.
    fn change_policy(
        &self,
        prefix: &Blob,
        from: &Option<Policy>,
        to: &Option<Policy>,
        store: &Store,
    ) -> Result<Option<Protection>, CommandRefusal> {
        let current = self.policy().as_ref().map(|current| &current.policy);
        assert_eq!(current, from.as_ref(), "a proposal is stale once its policy has changed");
        let Some(policy) = to.clone() else { return Ok(None) };
        let stays_consent =
            matches!((from, &policy), (Some(Policy::Consent { .. }), Policy::Consent { .. }));
        if store.has_keys_under(prefix) && !stays_consent {
            return Err(PolicyRefusal::NotEmpty.into());
        }
        Ok(Some(Protection { prefix: prefix.clone(), policy, since: self.governance.executed + 1 }))
    }

    /// TM-6
    pub fn set_time_back(&mut self, from: u64, to: u64) {
        self.clients.set_time_back(from - to);
        let losses = self.draft.members.values_mut().filter_map(|next| next.last_loss.as_mut());
        let times = losses.map(|(at, _)| at).chain(&mut self.changed_at);
        for time in times.chain(self.governance.paid.values_mut()) {
            *time = time.saturating_sub(from - to);
        }
        self.history.push(Event::TimeSetBack);
    }

    fn overview(&self, time: u64) -> Overview {
        let admins = &self.governance.admins;
        Overview {
            configuration: self.present().clone(),
            next: self.draft.members.iter().map(|(id, next)| next.summary(*id)).collect(),
            learners: self.draft.learners.clone().into(),
            next_parameters: self.draft.parameters,
            is_ending: self.changed_at.is_some(),
            end: self.end.map(Seq),
            time: Timestamp(time),
            admins: admins.clone(),
            basis: self.history.latest(),
            next_serials: admins
                .names
                .iter()
                .map(|name| self.governance.next_serial(name))
                .collect(),
        }
    }

    /// GV-4. No simulated client has the name of a party, so only a new approval executes a proposal.
    fn vote(
        &mut self,
        signed: &SignedProposal,
        at: At,
        store: &Store,
    ) -> Result<Standing, CommandRefusal> {
        let (proposal, proposer) = (&signed.proposal, &signed.proposal.id.proposer);
        let index = self.find_or_open(signed, at.1)?;
        let mut opened = self.governance.opened[proposer][index].clone();
        if matches!(opened.status, ProposalStatus::Open | ProposalStatus::Blocked(_)) {
            if proposal.expires.0 <= at.1 {
                opened.status = ProposalStatus::Expired;
            } else if let Some(staleness) = self.history.staleness(proposal) {
                opened.status = ProposalStatus::Stale(staleness);
            } else {
                self.count_votes(&mut opened, signed, at, store);
            }
        }
        let standing =
            Standing { status: opened.status.clone(), approvers: opened.approvers().into() };
        self.governance.opened.entry(proposer.clone()).or_default()[index] = opened;
        Ok(standing)
    }

    fn count_votes(&mut self, opened: &mut Opened, signed: &SignedProposal, at: At, store: &Store) {
        let (ChangeProposal { id, admins, changes, .. }, mut has_new_approval) =
            (&signed.proposal, false);
        for vote in &signed.votes {
            if vote.verdict == Verdict::Withdraw {
                opened.withdrawn.insert(vote.admin);
            } else if !opened.withdrawn.contains(&vote.admin) {
                has_new_approval |= opened.approved.insert(vote.admin);
            }
        }
        let (approvers, party) = (opened.approvers(), Owner::Party(id.proposer.clone()));
        let is_own = |change: &Change| match change {
            Change::Client(ClientChange::Revoke { owner, .. }) => *owner == party,
            Change::Client(ClientChange::Rotate { request, .. }) => request.owner == party,
            _ => false,
        };
        let needed = if changes.iter().all(is_own) { 1 } else { usize::from(admins.needed) };
        let lacks_consent = |change: &Change| match change {
            Change::SetPolicy { from: Some(Policy::Consent { needed, parties }), .. } => {
                approvers.iter().filter(|it| parties.contains(it)).count() < usize::from(*needed)
            }
            _ => false,
        };
        if !approvers.contains(&id.proposer) {
            opened.status = ProposalStatus::Withdrawn;
        } else if approvers.len() < needed || changes.iter().any(lacks_consent) {
            opened.status = ProposalStatus::Open;
        } else if has_new_approval {
            opened.status = match self.apply(changes, &party, at, store) {
                Ok(applied) => {
                    if !changes.iter().all(is_own) {
                        self.history.push(Event::Approved(changes.to_vec()));
                    }
                    ProposalStatus::Executed(applied)
                }
                Err(refusal) if needed == 1 => ProposalStatus::Refused(refusal),
                Err(refusal) => ProposalStatus::Blocked(refusal),
            };
        }
    }

    /// CM-6
    fn revoke_sender(
        &mut self,
        name: &Name,
        (client, key): (ClientId, PublicKey),
        at: At,
        store: &Store,
    ) -> Result<Applied, CommandRefusal> {
        let sender = &self.clients.records()[client.0 as usize];
        if sender.keys[0].signing != key {
            return Err(CommandRefusal::PreviousKey);
        }
        if name.to_blob() != sender.name {
            return Err(CommandRefusal::NotOwner);
        }
        let change = ClientChange::Revoke { name: name.clone(), owner: sender.owner.clone() };
        self.apply(&[Change::Client(change)], &Owner::Nobody, at, store)
    }

    /// Makes all changes or none.
    fn apply(
        &mut self,
        changes: &[Change],
        by: &Owner,
        (seq, time): At,
        store: &Store,
    ) -> Result<Applied, CommandRefusal> {
        let (mut draft, mut clients) = (self.draft.clone(), self.clients.clone());
        let (mut admins, mut keyed) = (self.governance.admins.clone(), Vec::new());
        let mut policy = self.policy().clone();
        for change in changes {
            match change {
                Change::SetPolicy { prefix, from, to } => {
                    policy = self.change_policy(prefix, from, to, store)?
                }
                Change::Client(change) => keyed.extend(clients.change(change, by, time)?),
                Change::SetNeeded(needed) => admins.needed = *needed,
                Change::RemoveAdmin(name) => {
                    let index = admins
                        .names
                        .iter()
                        .position(|it| it == name)
                        .ok_or(CommandRefusal::NotAnAdmin)?;
                    admins.names.0.remove(index);
                    admins.keys.0.remove(index);
                }
                Change::SetAdmin(new) if admins.names.contains(&new.name) => {
                    return Err(ClientRefusal::NameUsed.into());
                }
                Change::SetAdmin(new) => {
                    admins.names.0.push(new.name.clone());
                    admins.keys.0.push(new.key);
                }
                change => draft.change(change, by, self.present())?,
            }
        }
        draft.check(self.present())?;
        let also_revoked = clients.revoke_orphans(&admins.names);
        if (&draft.members, draft.parameters) != (&self.draft.members, self.draft.parameters) {
            self.changed_at.get_or_insert(time);
        }
        let governance = &mut self.governance;
        governance.executed += 1;
        governance.has_had_policy |= policy.is_some();
        governance.policy = policy;
        (self.draft, self.clients, governance.admins) = (draft, clients, admins);
        Ok(Applied {
            number: governance.executed,
            seq: Seq(seq),
            clients: keyed.into(),
            also_revoked,
        })
    }
}
