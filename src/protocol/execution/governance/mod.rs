//! Executes commands: who may change replicas, clients, policies, parameters and administrators
//! (GV, CM-6).
//!
//! # Invariants
//!
//! - A proposal is executed at most once, and only with approvals of the current administrators.
//! - An approval counts only for the state that its approver saw (GV-8).
//! - Only its owner installs keys under a name, and no name is used twice.
//! - All clients of a removed party are revoked.
//!
//! | file | contents |
//! | --- | --- |
//! | `mod` | commands, and the life of a proposal |
//! | `claims` | whether a proposal describes the state correctly |
//! | `staleness` | whether the state has changed since a proposal was written |
//! | `changes` | who may make each change, and its effect |
//! | `entries` | the entries in the replicated state |

mod changes;
mod claims;
pub(crate) mod entries;
pub(crate) mod staleness;

use crate::next_epoch::NextEpoch;
use changes::Draft;
use entries::{Entries, ProposerRecord, StoredProposal};
use quorate_core::Frozen;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest, Timestamp};
use quorate_core::wire::{self, List};
use quorate_message::proposal::{KEPT_PROPOSALS, MAX_LIFETIME};
use quorate_message::{
    AdminVerdict, Applied, Approvers, Change, ChangeProposal, ChangeRecord, ClientChange, Command,
    CommandRefusal, CommandResult, Configuration, Overview, ProposalId, ProposalStanding,
    ProposalStatus, Response, SignedProposal,
};
use quorate_state::{ClientRecord, Owner, Registry, State};

/// How many serial numbers a proposal may skip (GV-3). Without a limit, a single proposal could use
/// up all serial numbers of its proposer.
const MAX_SKIPPED_SERIALS: Frozen<u64> = 1_000;

/// The proposals that wait for approvals at this time, with their votes.
pub fn open_proposals(state: &State, time: Timestamp) -> Vec<SignedProposal> {
    let mut open = Vec::new();
    for proposer in entries::admins(state).names {
        let next_serial = ProposerRecord::load(state, &proposer).next_serial;
        for serial in next_serial.saturating_sub(KEPT_PROPOSALS)..next_serial {
            let id = ProposalId { proposer: proposer.clone(), serial };
            if let Some(StoredProposal { signed, status: ProposalStatus::Open }) =
                find_proposal(state, &id, time)
            {
                open.push(signed);
            }
        }
    }
    open
}

/// A stored proposal with its status at this time (GV-3).
fn find_proposal(
    entries: &impl Entries,
    id: &ProposalId,
    time: Timestamp,
) -> Option<StoredProposal> {
    // The state keeps a proposer's latest proposals in a ring buffer, indexed by serial number. If
    // the proposer has skipped serial numbers, an old proposal can survive in a slot that was never
    // overwritten. We treat it as gone all the same.
    let next_serial = ProposerRecord::load(entries, &id.proposer).next_serial;
    if id.serial < next_serial.saturating_sub(KEPT_PROPOSALS) {
        return None;
    }
    let mut stored = StoredProposal::load(entries, id)?;
    let proposal = &stored.signed.proposal;
    if stored.status.is_open() {
        if proposal.expires <= time {
            stored.status = ProposalStatus::Expired;
        } else if let Err(staleness) = staleness::require_fresh(entries, proposal) {
            stored.status = ProposalStatus::Stale(staleness);
        }
    }
    Some(stored)
}

/// Everything that a command reads and changes.
pub(crate) struct Governance<'a, 'tree> {
    pub(crate) registry: &'a mut Registry<'tree>,
    pub(crate) plan: &'a mut NextEpoch,
    pub(crate) current: &'a Configuration,
    /// The hash chain up to the current batch.
    pub(crate) chain: Digest,
    /// The number of changes that were ever executed.
    pub(crate) count: &'a mut u64,
    /// Receives the executed changes.
    pub(crate) log: &'a mut Vec<ChangeRecord>,
}

impl Governance<'_, '_> {
    /// Executes a verified command in a request that this client signed with this key.
    pub(crate) fn execute(
        &mut self,
        command: Command,
        from: ClientId,
        key: PublicKey,
    ) -> CommandResult {
        let sender = self.registry.client(from)?;
        Ok(match command {
            Command::Vote(signed) => Response::Voted(self.vote(signed, &sender, key)?),
            Command::RevokeSelf(name) => Response::Changed(self.revoke_sender(name, &sender, key)?),
            Command::Overview => Response::Overview(Box::new(self.overview())),
            Command::Show(id) => {
                self.charge_sender()?;
                self.show(&id)?
            }
            Command::Policies => {
                self.charge_sender()?;
                Response::Policies(self.registry.policies().collect())
            }
        })
    }

    fn charge_sender(&mut self) -> Result<(), CommandRefusal> {
        self.registry
            .charge_sender()
            .map_err(|retry_after| CommandRefusal::RateLimited { retry_after })
    }

    fn show(&self, id: &ProposalId) -> CommandResult {
        let stored = self.find(id).ok_or(CommandRefusal::NoProposal)?;
        let is_open = stored.status.is_open();
        let result = Ok(Response::Proposal(stored.signed, stored.status));
        // A proposer can make its proposal too large for a result, so we return a specific error.
        // Otherwise the result would be replaced by a generic refusal, which the client cannot tell
        // from a broken cluster.
        let bytes = wire::encode(&result).len() as u64;
        let limit = self.current.parameters.result_bytes;
        if bytes > limit {
            return Err(CommandRefusal::ProposalTooLarge { bytes, limit, is_open });
        }
        result
    }

    fn overview(&self) -> Overview {
        let admins = entries::admins(self.registry);
        let next_serial = |name| ProposerRecord::load(self.registry, name).next_serial;
        Overview {
            configuration: self.current.clone(),
            next: self.plan.members(),
            learners: self.plan.learners().to_vec().into(),
            next_parameters: self.plan.parameters(),
            is_ending: self.plan.is_ending(),
            end: self.plan.end(),
            time: self.registry.moment().time,
            next_serials: admins.names.iter().map(next_serial).collect(),
            admins,
            basis: staleness::latest(self.registry),
        }
    }

    fn find(&self, id: &ProposalId) -> Option<StoredProposal> {
        find_proposal(self.registry, id, self.registry.moment().time)
    }

    /// Checks and stores a new proposal. This uses up its serial number, and all lower ones of its
    /// proposer, so that the proposal cannot be replayed (GV-3).
    fn open(&mut self, signed: &SignedProposal) -> Result<StoredProposal, CommandRefusal> {
        let proposal = &signed.proposal;
        let time = self.registry.moment().time;
        staleness::require_fresh(self.registry, proposal).map_err(CommandRefusal::Stale)?;
        // The votes were only verified against the keys that the proposal itself lists, so we must
        // check that those are the keys of the current administrators.
        let admins = entries::admins(self.registry);
        if proposal.admins != admins {
            return Err(CommandRefusal::Misstated);
        }
        let ProposalId { proposer, serial } = &proposal.id;
        let mut author = ProposerRecord::load(self.registry, proposer);
        if serial
            .checked_sub(author.next_serial)
            .is_none_or(|skipped| skipped > MAX_SKIPPED_SERIALS)
        {
            return Err(CommandRefusal::WrongSerial { next: author.next_serial });
        }
        if !signed
            .votes
            .iter()
            .any(|vote| Some(usize::from(vote.admin)) == admins.position(proposer))
        {
            return Err(CommandRefusal::NotOpened);
        }
        claims::require_true(&proposal.changes, self.registry, self.plan)?;
        author.pay(time)?;
        author.next_serial = serial + 1;
        author.store(self.registry, proposer);
        let status = if proposal.expires > time && proposal.expires.distance(time) <= MAX_LIFETIME {
            ProposalStatus::Open
        } else {
            ProposalStatus::Refused(CommandRefusal::Expiry)
        };
        let stored = StoredProposal { signed: SignedProposal::new(proposal.clone()), status };
        stored.store(self.registry);
        Ok(stored)
    }

    /// Records votes, and executes their proposal if it has enough approvals (GV-4).
    fn vote(
        &mut self,
        signed: SignedProposal,
        submitter: &ClientRecord,
        key: PublicKey,
    ) -> Result<ProposalStanding, CommandRefusal> {
        // A different proposal with the id of a stored one is treated as new. `open` then refuses
        // it, because its serial number is used up.
        let known =
            self.find(&signed.proposal.id).filter(|known| known.signed.proposal == signed.proposal);
        let mut stored = known.map_or_else(|| self.open(&signed), Ok)?;
        if stored.status.is_open() {
            let repeats_enough = signed.proposal.has_enough(&signed.voters(AdminVerdict::Approve));
            let recorded: Vec<_> =
                signed.votes.into_iter().filter(|vote| stored.signed.record(*vote)).collect();
            let approvers = stored.signed.voters(AdminVerdict::Approve);
            // If a proposal had enough approvals but could not be applied, resubmitting its votes
            // retries it. Votes are public, however, so anybody could do that and choose when the
            // proposal takes effect. We therefore retry only if the sender is an approver's own
            // client, and signs with its current key (GV-4).
            let is_retry = repeats_enough
                && submitter.is_party_client()
                && submitter.is_current_key(&key)
                && approvers.iter().any(|name| submitter.owner == Owner::Party(name.clone()));
            let may_execute =
                is_retry || recorded.iter().any(|vote| vote.verdict == AdminVerdict::Approve);
            let proposal = &stored.signed.proposal;
            if !approvers.contains(&proposal.id.proposer) {
                stored.status = ProposalStatus::Withdrawn;
            } else if !proposal.has_enough(&approvers) {
                stored.status = ProposalStatus::Open;
            } else if may_execute {
                stored.status = self.decide(&stored.signed, approvers);
            }
            if may_execute || !recorded.is_empty() {
                stored.store(self.registry);
            }
        }
        Ok(ProposalStanding {
            status: stored.status,
            approvers: stored.signed.voters(AdminVerdict::Approve),
        })
    }

    /// Tries to execute a proposal that has enough approvals.
    fn decide(&mut self, signed: &SignedProposal, approvers: List<Name>) -> ProposalStatus {
        let proposal = &signed.proposal;
        let by = Approvers::Admins(proposal.id.clone(), approvers);
        match self.apply(proposal.changes.clone(), Some(proposal), by) {
            Ok(record) => {
                // A party can rotate the keys of its own clients, or revoke them, without approval
                // and so as often as it likes. We keep such changes out of the short list of recent
                // changes, where they could push out all others (GV-7). We also don't let them
                // invalidate pending proposals, or a party could defeat every proposal to revoke
                // its client by rotating that client's key (GV-8).
                if !proposal.is_owners_decision() {
                    entries::keep_change(self.registry, &record);
                    let changed = proposal.changes.iter().flat_map(Change::subjects);
                    staleness::record(self.registry, self.chain, changed.collect());
                }
                ProposalStatus::Executed(record.applied)
            }
            Err(refusal) if proposal.needed() == 1 => ProposalStatus::Refused(refusal),
            Err(refusal) => ProposalStatus::Blocked(refusal),
        }
    }

    /// Lets a client revoke itself, which is the only change that needs no proposal (CM-6).
    fn revoke_sender(
        &mut self,
        name: Name,
        sender: &ClientRecord,
        key: PublicKey,
    ) -> Result<Applied, CommandRefusal> {
        if !sender.is_current_key(&key) {
            return Err(CommandRefusal::PreviousKey);
        }
        if name.to_blob() != sender.name {
            return Err(CommandRefusal::NotOwner);
        }
        let change = ClientChange::Revoke { name, owner: sender.owner.clone() };
        let changes = vec![Change::Client(change)].into();
        let by = Approvers::Client(sender.name.clone());
        Ok(self.apply(changes, None, by)?.applied)
    }

    /// Executes all changes or none.
    fn apply(
        &mut self,
        changes: List<Change>,
        proposal: Option<&ChangeProposal>,
        by: Approvers,
    ) -> Result<ChangeRecord, CommandRefusal> {
        let mut draft = Draft::new(
            self.registry.clone(),
            self.plan.clone(),
            self.current,
            proposal,
            *self.count + 1,
        );
        changes.iter().try_for_each(|change| draft.apply(change))?;
        let (registry, plan, applied) = draft.finish(self.plan.clone())?;
        *self.registry = registry;
        *self.plan = plan;
        *self.count = applied.number;
        let record = ChangeRecord { applied, changes, by };
        self.log.push(record.clone());
        Ok(record)
    }
}
