//! Model of proposals and of the commands of clients (GV). It predicts the result of each command.
//!
//! It keeps every proposal that was ever opened, so a replica that executes one twice, or counts a
//! vote that it should not, gives another result.

use super::Members;
use super::staleness::Event;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Seq, Span, Timestamp};
use quorate_core::wire;
use quorate_kv::model::Store;
use quorate_message::{
    AdminVerdict, AdminVote, Admins, Applied, Basis, Change, ChangeProposal, ClientChange, Command,
    CommandRefusal, CommandResult, Overview, ProposalId, ProposalStanding, ProposalStatus,
    Response, SignedProposal,
};
use quorate_state::{ClientRefusal, Owner, Policy, Protection};
use std::collections::{BTreeMap, BTreeSet};

const SECOND: u64 = 1_000_000;

/// Who sends a command, and in which batch.
#[derive(Clone, Copy)]
pub struct Occasion<'a> {
    pub client: ClientId,
    /// The key that signed the request.
    pub key: PublicKey,
    pub seq: u64,
    /// The agreed time.
    pub time: u64,
    pub store: &'a Store,
}

#[derive(Clone, Debug)]
struct Opened {
    proposal: ChangeProposal,
    /// The vote that counts for each administrator.
    votes: BTreeMap<u8, AdminVote>,
    /// The status after the last vote. It may have expired or become stale since.
    status: ProposalStatus,
}

impl Opened {
    fn approvers(&self) -> Vec<Name> {
        approvers(&self.proposal, self.votes.values())
    }
}

fn approvers<'a>(
    proposal: &ChangeProposal,
    votes: impl IntoIterator<Item = &'a AdminVote>,
) -> Vec<Name> {
    let approvals = votes.into_iter().filter(|vote| vote.verdict == AdminVerdict::Approve);
    approvals.map(|vote| proposal.admins.names[usize::from(vote.admin)].clone()).collect()
}

/// Whether a proposal only rotates and revokes clients of its proposer (CM-6).
pub(super) fn is_owners_decision(proposal: &ChangeProposal) -> bool {
    let proposer = Owner::Party(proposal.id.proposer.clone());
    proposal.changes.iter().all(|change| match change {
        Change::Client(ClientChange::Revoke { owner, .. }) => *owner == proposer,
        Change::Client(ClientChange::Rotate { request, .. }) => request.owner == proposer,
        _ => false,
    })
}

fn needed(proposal: &ChangeProposal) -> usize {
    if is_owners_decision(proposal) { 1 } else { usize::from(proposal.admins.needed) }
}

/// GV-4, PO-1
fn are_enough(proposal: &ChangeProposal, approvers: &[Name]) -> bool {
    let lacks_consent = |change: &Change| match change {
        Change::SetPolicy { from: Some(Policy::Consent { needed, parties }), .. } => {
            approvers.iter().filter(|name| parties.contains(name)).count() < usize::from(*needed)
        }
        Change::AmendKeys(amendments) => {
            let mut reassignments = amendments.iter().flat_map(|amendment| &amendment.reassignment);
            reassignments.any(|reassignment| !approvers.contains(&reassignment.party))
        }
        _ => false,
    };
    approvers.len() >= needed(proposal) && !proposal.changes.iter().any(lacks_consent)
}

fn is_open(status: &ProposalStatus) -> bool {
    matches!(status, ProposalStatus::Open | ProposalStatus::Blocked(_))
}

#[derive(Clone, Debug)]
pub(super) struct Governance {
    pub(super) admins: Admins,
    /// The names of all current and former administrators.
    pub(super) ever_admins: BTreeSet<Name>,
    /// In the order of their prefixes.
    pub(super) policies: Vec<Protection>,
    /// The number of executed changes.
    pub(super) executed: u64,
    /// The store after the latest command, if that has amended keys.
    pub(super) amended: Option<Store>,
    /// The proposals of each administrator, by their serial numbers.
    opened: BTreeMap<Name, BTreeMap<u64, Opened>>,
    /// The time that the changes of each administrator have used up (GV-6).
    paid: BTreeMap<Name, u64>,
}

impl Governance {
    pub(super) fn new(admins: &Admins) -> Governance {
        Governance {
            admins: admins.clone(),
            ever_admins: admins.names.iter().cloned().collect(),
            policies: Vec::new(),
            executed: 0,
            amended: None,
            opened: BTreeMap::new(),
            paid: BTreeMap::new(),
        }
    }

    fn next_serial(&self, name: &Name) -> u64 {
        let last = self.opened.get(name).and_then(|all| all.keys().next_back());
        last.map_or(1, |serial| serial + 1)
    }

    /// Finds a proposal among the last 16 serial numbers of its proposer (GV-3).
    fn find(&self, id: &ProposalId) -> Option<&Opened> {
        let found = self.opened.get(&id.proposer)?.get(&id.serial)?;
        (id.serial + 16 >= self.next_serial(&id.proposer)).then_some(found)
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
    pub fn basis(&self) -> Basis {
        self.change_log.latest()
    }

    /// The store after the latest command, if that has changed it.
    pub fn take_amended_store(&mut self) -> Option<Store> {
        self.governance.amended.take()
    }

    pub fn policies(&self) -> &[Protection] {
        &self.governance.policies
    }

    pub fn execute(&mut self, command: &Command, at: Occasion) -> CommandResult {
        match command {
            Command::Vote(signed) => self.vote(signed, at).map(Response::Voted),
            Command::RevokeSelf(name) => self.revoke_sender(name, at).map(Response::Changed),
            Command::Overview => Ok(Response::Overview(Box::new(self.overview(at.time)))),
            Command::Show(id) => self.show(id, at.time),
            Command::Policies => Ok(Response::Policies(self.policies().to_vec().into())),
        }
    }

    /// TM-6
    pub fn set_time_back(&mut self, from: u64, to: u64) {
        self.clients.set_time_back(from - to);
        let losses = self.draft.members.values_mut().filter_map(|next| next.last_loss.as_mut());
        let times = losses.map(|(at, _)| at).chain(&mut self.changed_at);
        for time in times.chain(self.governance.paid.values_mut()) {
            *time = time.saturating_sub(from - to);
        }
        self.change_log.push(Event::TimeSetBack);
    }

    pub fn overview(&self, time: u64) -> Overview {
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
            basis: self.change_log.latest(),
            next_serials: admins
                .names
                .iter()
                .map(|name| self.governance.next_serial(name))
                .collect(),
        }
    }

    fn show(&self, id: &ProposalId, time: u64) -> CommandResult {
        let opened = self.governance.find(id).ok_or(CommandRefusal::NoProposal)?;
        let status = self.status(opened, time);
        let is_open = is_open(&status);
        let votes = opened.votes.values().copied().collect();
        let signed = SignedProposal { proposal: opened.proposal.clone(), votes };
        let result = Ok(Response::Proposal(signed, status));
        let bytes = wire::encode(&result).len() as u64;
        let limit = self.present().parameters.result_bytes;
        if bytes > limit {
            return Err(CommandRefusal::ProposalTooLarge { bytes, limit, is_open });
        }
        result
    }

    fn status(&self, opened: &Opened, time: u64) -> ProposalStatus {
        if !is_open(&opened.status) {
            return opened.status.clone();
        }
        if opened.proposal.expires.0 <= time {
            return ProposalStatus::Expired;
        }
        self.change_log
            .staleness(&opened.proposal)
            .map_or(opened.status.clone(), ProposalStatus::Stale)
    }

    /// GV-4
    fn vote(
        &mut self,
        signed: &SignedProposal,
        at: Occasion,
    ) -> Result<ProposalStanding, CommandRefusal> {
        let id = &signed.proposal.id;
        let known = self.governance.find(id).filter(|known| known.proposal == signed.proposal);
        let mut opened = match known {
            Some(known) => known.clone(),
            None => self.open(signed, at.time)?,
        };
        let mut status = self.status(&opened, at.time);
        if is_open(&status) {
            self.count_votes(&mut opened, signed, at);
            status = opened.status.clone();
        }
        let approvers = opened.approvers().into();
        self.governance.opened.entry(id.proposer.clone()).or_default().insert(id.serial, opened);
        Ok(ProposalStanding { status, approvers })
    }

    /// GV-3
    fn open(&mut self, signed: &SignedProposal, time: u64) -> Result<Opened, CommandRefusal> {
        let proposal = &signed.proposal;
        let ProposalId { proposer, serial } = &proposal.id;
        if let Some(staleness) = self.change_log.staleness(proposal) {
            return Err(CommandRefusal::Stale(staleness));
        }
        if proposal.admins != self.governance.admins {
            return Err(CommandRefusal::Misstated);
        }
        let next = self.governance.next_serial(proposer);
        if !(next..=next + 1_000).contains(serial) {
            return Err(CommandRefusal::WrongSerial { next });
        }
        let voter = |vote: &AdminVote| &proposal.admins.names[usize::from(vote.admin)];
        if signed.votes.iter().all(|vote| voter(vote) != proposer) {
            return Err(CommandRefusal::NotOpened);
        }
        self.require_true(&proposal.changes)?;
        self.governance.pay(proposer, time)?;
        let is_timely = (time + 1..=time + 30 * 86_400 * SECOND).contains(&proposal.expires.0);
        let status = if is_timely {
            ProposalStatus::Open
        } else {
            ProposalStatus::Refused(CommandRefusal::Expiry)
        };
        Ok(Opened { proposal: proposal.clone(), votes: BTreeMap::new(), status })
    }

    /// Requires that the changes describe the state as it is, and replace no value twice (GV-2).
    fn require_true(&self, changes: &[Change]) -> Result<(), CommandRefusal> {
        let mut replaced = BTreeSet::new();
        for change in changes {
            let value = match change {
                Change::SetParameters { .. } => Some(("parameters", Default::default())),
                Change::AmendKeys(_) => Some(("keys", Default::default())),
                Change::SetPolicy { prefix, .. } => Some(("policy", prefix.clone())),
                Change::Client(ClientChange::SetRights { name, .. }) => {
                    Some(("rights", name.to_blob()))
                }
                _ => None,
            };
            if value.is_some_and(|value| !replaced.insert(value)) || !self.is_true(change)? {
                return Err(CommandRefusal::Misstated);
            }
        }
        Ok(())
    }

    fn is_true(&self, change: &Change) -> Result<bool, CommandRefusal> {
        Ok(match change {
            Change::Remove(old)
            | Change::Move(old, _)
            | Change::Admit { replaces: Some(old), .. }
            | Change::AddParty { replaces: Some(old), .. } => self.draft.find(old.id)? == *old,
            Change::SetParameters { from, .. } => *from == self.draft.parameters,
            Change::SetPolicy { prefix, from, .. } => {
                let current = self.policies().iter().find(|current| current.prefix == *prefix);
                from.as_ref() == current.map(|current| &current.policy)
            }
            Change::Client(ClientChange::SetRights { name, from, .. }) => {
                let record = self.clients.named(name).filter(|record| !record.is_revoked);
                record.ok_or(ClientRefusal::Unknown)?.rights == *from
            }
            Change::Client(ClientChange::Revoke { name, owner }) => {
                self.clients.named(name).ok_or(ClientRefusal::Unknown)?.owner == *owner
            }
            _ => true,
        })
    }

    fn count_votes(&mut self, opened: &mut Opened, signed: &SignedProposal, at: Occasion) {
        let proposal = &signed.proposal;
        let mut has_new_approval = false;
        for vote in &signed.votes {
            let earlier = opened.votes.get(&vote.admin).map(|earlier| earlier.verdict);
            if let (None, _) | (Some(AdminVerdict::Approve), AdminVerdict::Withdraw) =
                (earlier, vote.verdict)
            {
                opened.votes.insert(vote.admin, *vote);
                has_new_approval |= vote.verdict == AdminVerdict::Approve;
            }
        }
        let approvers = opened.approvers();
        if !approvers.contains(&proposal.id.proposer) {
            opened.status = ProposalStatus::Withdrawn;
        } else if !are_enough(proposal, &approvers) {
            opened.status = ProposalStatus::Open;
        } else if has_new_approval || self.is_retry(signed, &approvers, at) {
            opened.status = self.decide(proposal, at);
        }
    }

    /// Whether an approver's own client repeats enough approvals, with its current key.
    fn is_retry(&self, signed: &SignedProposal, approving: &[Name], at: Occasion) -> bool {
        let submitter = &self.clients.records()[at.client.0 as usize];
        let is_submitter = |party: &Name| {
            submitter.name == party.to_blob() && submitter.owner == Owner::Party(party.clone())
        };
        approving.iter().any(is_submitter)
            && submitter.keys[0].signing == at.key
            && are_enough(&signed.proposal, &approvers(&signed.proposal, &signed.votes))
    }

    fn decide(&mut self, proposal: &ChangeProposal, at: Occasion) -> ProposalStatus {
        match self.apply(&proposal.changes, Some(proposal), at) {
            Ok(applied) => {
                if !is_owners_decision(proposal) {
                    self.change_log.push(Event::Approved(proposal.changes.to_vec()));
                }
                ProposalStatus::Executed(applied)
            }
            Err(refusal) if needed(proposal) == 1 => ProposalStatus::Refused(refusal),
            Err(refusal) => ProposalStatus::Blocked(refusal),
        }
    }

    /// CM-6
    fn revoke_sender(&mut self, name: &Name, at: Occasion) -> Result<Applied, CommandRefusal> {
        let sender = &self.clients.records()[at.client.0 as usize];
        if sender.keys[0].signing != at.key {
            return Err(CommandRefusal::PreviousKey);
        }
        if name.to_blob() != sender.name {
            return Err(CommandRefusal::NotOwner);
        }
        let change = ClientChange::Revoke { name: name.clone(), owner: sender.owner.clone() };
        self.apply(&[Change::Client(change)], None, at)
    }
}
