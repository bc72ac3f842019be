//! Proposals, and the votes of administrators (GV-2).
//!
//! A proposal to change the cluster contains everything that it depends on: the administrators, the
//! names, and the values that it replaces. An approver can therefore review it offline, and the
//! cluster refuses to open a proposal that misstates any of them. A proposal also names its
//! [`Basis`], the state for which it was written, so that its approvals stop counting as soon as
//! something that it depends on changes.

use super::admins::{Admins, MAX_ADMINS};
use super::basis::{Basis, Staleness};
use super::command::CommandRefusal;
use super::drop_reason::DropReason;
use super::key_requests::{AdminRequest, ClientRequest, PartyRequest};
use super::parameters::Parameters;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::{Check, ClusterId, PublicKey, Signature, Signer, statement};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest, ReplicaId, Seq, Span, Timestamp};
use quorate_core::wire::{self, Blob, List};
use quorate_state::{Amendment, Owner, Policy, Rights};
use std::collections::BTreeSet;
use std::fmt;

/// The maximum number of changes in a proposal, not counting changes of a client's rights. The
/// limit is low because each change may contain signatures that every replica must verify.
pub const MAX_CHANGES: Frozen<usize> = 4;

/// The maximum number of changes to clients' rights in a proposal. The limit allows one proposal to
/// set a policy and also grant rights to every party that the policy names.
pub const MAX_RIGHTS_CHANGES: Frozen<usize> = MAX_ADMINS;

/// How many of each proposer's latest proposals the replicated state keeps (GV-3).
pub const KEPT_PROPOSALS: Frozen<u64> = 16;

/// Maximum time from the submission of a proposal to its expiry.
pub const MAX_LIFETIME: Frozen<Span> = Span::seconds(30 * 24 * 3600);

/// Names a proposal, as in `acme/7`.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ProposalId {
    pub proposer: Name,
    /// The number of this proposal among those of its proposer, starting at 1.
    pub serial: u64,
}

impl fmt::Display for ProposalId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.proposer, self.serial)
    }
}

/// Identifies a member or a learner (a replica that was admitted but has not joined yet). All
/// fields must match what the replicated state has planned for the next epoch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ReplicaRef {
    pub id: ReplicaId,
    pub name: Name,
    /// The replica's identity key.
    pub identity: PublicKey,
}

/// A change that administrators approve.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
#[allow(clippy::large_enum_variant, reason = "a proposal has only a few")]
pub enum Change {
    /// Admits a new replica, which the proposer owns. The replica first copies the state, and
    /// becomes a member once it has done so (EP-11).
    Admit {
        replica: ReplicaRef,
        address: Blob,
        replaces: Option<ReplicaRef>,
    },
    /// Removes a member, or a replica that was admitted but has not joined yet.
    Remove(ReplicaRef),
    /// Changes the address of a member.
    Move(ReplicaRef, Blob),
    /// Changes the parameters. `from` must equal the parameters that are currently planned for the
    /// next epoch.
    SetParameters {
        from: Parameters,
        to: Parameters,
    },
    /// Adds an administrator and its first client, and admits its replica.
    AddParty {
        party: Box<PartyRequest>,
        replica: ReplicaId,
        replaces: Option<ReplicaRef>,
    },
    /// Adds an administrator, or replaces the proposer's own key.
    SetAdmin(AdminRequest),
    /// Removes an administrator, revokes its clients, and cancels the admissions of its replicas.
    RemoveAdmin(Name),
    /// Sets how many administrators must approve a change.
    SetNeeded(u16),
    Client(ClientChange),
    /// Sets, replaces or removes the policy that restricts writes to the keys with a prefix (PO-1).
    /// `from` must be the current policy.
    SetPolicy {
        prefix: Blob,
        from: Option<Policy>,
        to: Option<Policy>,
    },
    /// Deletes keys that an "owned" or "write-once" policy protects, or gives them to another party
    /// (PO-6).
    AmendKeys(List<Amendment>),
}

impl Change {
    /// The parties to which this change reassigns protected keys. Each of them must approve the
    /// change, because that party will appear as the writer of the keys' values.
    pub fn new_holders(&self) -> BTreeSet<&Name> {
        let Change::AmendKeys(amendments) = self else { return BTreeSet::new() };
        let reassignments = amendments.iter().flat_map(|amendment| &amendment.reassignment);
        reassignments.map(|reassignment| &reassignment.party).collect()
    }
}

/// A change to a client. It takes effect from the next operation on, without waiting for a new
/// epoch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ClientChange {
    Add {
        request: Box<ClientRequest>,
        rights: Rights,
    },
    /// Replaces the client's keys. The previous keys remain valid for the duration `overlap`.
    Rotate {
        request: Box<ClientRequest>,
        overlap: Span,
    },
    SetRights {
        name: Name,
        from: Rights,
        to: Rights,
    },
    /// Revokes a client forever.
    Revoke {
        name: Name,
        owner: Owner,
    },
}

impl ClientChange {
    /// The name of the changed client.
    pub fn name(&self) -> &Name {
        match self {
            ClientChange::Add { request, .. } | ClientChange::Rotate { request, .. } => {
                &request.name
            }
            ClientChange::SetRights { name, .. } | ClientChange::Revoke { name, .. } => name,
        }
    }

    pub(super) fn checks(&self, cluster: &ClusterId) -> Vec<Check> {
        match self {
            ClientChange::Add { request, .. } | ClientChange::Rotate { request, .. } => {
                request.checks(cluster)
            }
            ClientChange::SetRights { .. } | ClientChange::Revoke { .. } => Vec::new(),
        }
    }
}

/// Changes that take effect together, once enough administrators approve them.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ChangeProposal {
    pub id: ProposalId,
    pub expires: Timestamp,
    /// The administrators who vote on the proposal.
    pub admins: Admins,
    /// The point in the cluster's history of changes at which the proposal was written (GV-8).
    pub basis: Basis,
    pub changes: List<Change>,
}

impl ChangeProposal {
    /// Whether the proposal exceeds [`MAX_CHANGES`] or [`MAX_RIGHTS_CHANGES`].
    pub fn has_too_many_changes(&self) -> bool {
        let changes_rights =
            |change: &&Change| matches!(change, Change::Client(ClientChange::SetRights { .. }));
        let of_rights = self.changes.iter().filter(changes_rights).count();
        of_rights > MAX_RIGHTS_CHANGES || self.changes.len() - of_rights > MAX_CHANGES
    }

    /// The digest that administrators sign when they vote on the proposal.
    pub fn digest(&self) -> Digest {
        Digest::of_parts(&[b"quorate1 propose", &wire::encode(self)])
    }

    /// Whether the proposal only rotates the keys of, or revokes, clients that its proposer owns.
    /// An owner may do that without the approval of other administrators (CM-6).
    pub fn is_owners_decision(&self) -> bool {
        let own = Owner::Party(self.id.proposer.clone());
        self.changes.iter().all(|change| match change {
            Change::Client(ClientChange::Rotate { request, .. }) => request.owner == own,
            Change::Client(ClientChange::Revoke { owner, .. }) => *owner == own,
            _ => false,
        })
    }

    /// How many administrators must approve the proposal.
    pub fn needed(&self) -> u16 {
        if self.is_owners_decision() { 1 } else { self.admins.needed }
    }

    /// Whether these approvers suffice to execute the proposal. Besides the required number of
    /// approvals, two changes need particular approvers:
    ///
    /// - Changing a consent policy needs as many of the policy's named parties as a write under
    ///   that policy does (PO-1).
    /// - Reassigning keys to a party needs that party's approval (PO-6).
    pub fn has_enough(&self, approvers: &[Name]) -> bool {
        let has_consent = |change: &Change| match change {
            Change::SetPolicy { from: Some(policy), .. } => policy.is_met_by(approvers),
            _ => change.new_holders().into_iter().all(|party| approvers.contains(party)),
        };
        approvers.len() >= usize::from(self.needed()) && self.changes.iter().all(has_consent)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub enum AdminVerdict {
    Approve,
    /// Overrides any approval by the same administrator, and cannot be undone.
    Withdraw,
}

impl AdminVerdict {
    /// The bytes that an administrator signs for the proposal with this digest.
    pub fn statement(self, cluster: &ClusterId, proposal: Digest) -> Vec<u8> {
        let tag = match self {
            AdminVerdict::Approve => b"quorate1 approve",
            AdminVerdict::Withdraw => b"quorate1 withdrw",
        };
        statement(tag, cluster, &proposal)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct AdminVote {
    /// The index of the voter in the proposal's list of administrators.
    pub admin: u8,
    pub verdict: AdminVerdict,
    pub signature: Signature,
}

/// A proposal with votes.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct SignedProposal {
    pub proposal: ChangeProposal,
    /// At most one vote for each administrator, in the order of the proposal's administrators.
    pub votes: List<AdminVote>,
}

impl SignedProposal {
    /// A proposal without votes.
    pub fn new(proposal: ChangeProposal) -> SignedProposal {
        SignedProposal { proposal, votes: List::default() }
    }

    /// Signs and adds a vote. Returns the voter's name, or `None` if the signer's key is not that
    /// of one of the proposal's administrators.
    pub fn vote(
        &mut self,
        verdict: AdminVerdict,
        cluster: &ClusterId,
        signer: &dyn Signer,
    ) -> Option<Name> {
        let admins = &self.proposal.admins;
        let index = admins.keys.iter().position(|key| *key == signer.key())?;
        let admin = u8::try_from(index).ok()?;
        let name = admins.names.get(index)?.clone();
        let signature = signer.sign(&verdict.statement(cluster, self.proposal.digest()));
        self.record(AdminVote { admin, verdict, signature });
        Some(name)
    }

    /// Records a vote, unless the administrator has already cast the same vote or has withdrawn.
    /// Returns whether the vote was recorded.
    pub fn record(&mut self, vote: AdminVote) -> bool {
        let votes = &mut self.votes.0;
        match votes.binary_search_by_key(&vote.admin, |known| known.admin) {
            Err(index) => votes.insert(index, vote),
            Ok(index)
                if (votes[index].verdict, vote.verdict)
                    == (AdminVerdict::Approve, AdminVerdict::Withdraw) =>
            {
                votes[index] = vote;
            }
            Ok(_) => return false,
        }
        true
    }

    /// The administrators who have voted with this verdict.
    pub fn voters(&self, verdict: AdminVerdict) -> List<Name> {
        let votes = self.votes.iter().filter(|vote| vote.verdict == verdict);
        votes
            .filter_map(|vote| self.proposal.admins.names.get(usize::from(vote.admin)).cloned())
            .collect()
    }

    /// Checks that the proposal is well formed, and returns the signatures that the caller must
    /// still verify.
    pub fn checks(&self, cluster: &ClusterId) -> Result<Vec<Check>, DropReason> {
        let SignedProposal { proposal, votes } = self;
        let ChangeProposal { id, admins, changes, .. } = proposal;
        if admins.keys.len() > MAX_ADMINS || proposal.has_too_many_changes() {
            return Err(DropReason::TooLarge);
        }
        let is_well_formed = !changes.is_empty()
            && admins.names.len() == admins.keys.len()
            && admins.position(&id.proposer).is_some()
            && votes.windows(2).all(|pair| pair[0].admin < pair[1].admin);
        if !is_well_formed {
            return Err(DropReason::Malformed);
        }
        let digest = proposal.digest();
        let mut checks = Vec::new();
        for AdminVote { admin, verdict, signature } in votes {
            let key = *admins.keys.get(usize::from(*admin)).ok_or(DropReason::Malformed)?;
            checks.push(Check {
                key,
                statement: verdict.statement(cluster, digest),
                signature: *signature,
            });
        }
        checks.extend(changes.iter().flat_map(|change| match change {
            Change::AddParty { party, .. } => party.checks(),
            Change::SetAdmin(request) => request.checks(),
            Change::Client(change) => change.checks(cluster),
            Change::Admit { .. }
            | Change::Remove(_)
            | Change::Move(..)
            | Change::SetParameters { .. }
            | Change::RemoveAdmin(_)
            | Change::SetNeeded(_)
            | Change::AmendKeys(_)
            | Change::SetPolicy { .. } => Vec::new(),
        }));
        Ok(checks)
    }
}

/// What has become of a proposal (GV-3).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum ProposalStatus {
    /// The proposal is waiting for approvals.
    Open,
    /// The proposal has had enough approvals, but its changes could not be applied at that time. It
    /// stays open so that an approver can retry (GV-4).
    Blocked(CommandRefusal),
    Executed(Applied),
    Refused(CommandRefusal),
    /// The proposer has withdrawn the proposal.
    Withdrawn,
    Expired,
    /// Something that the proposal depends on has changed since it was written, so its approvals no
    /// longer count (GV-8).
    Stale(Staleness),
}

impl ProposalStatus {
    pub fn is_open(&self) -> bool {
        matches!(self, ProposalStatus::Open | ProposalStatus::Blocked(_))
    }
}

/// The status of a proposal, and who approves it.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ProposalStanding {
    pub status: ProposalStatus,
    pub approvers: List<Name>,
}

/// The effect of executed changes.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Applied {
    /// The position of this entry among all changes that the cluster has executed, starting at 1
    /// (GV-7).
    pub number: u64,
    pub seq: Seq,
    /// The clients that these changes have given new keys.
    pub clients: List<ClientId>,
    /// The number of clients that were revoked because the party that owned them was removed
    /// (CM-11).
    pub also_revoked: u32,
}

/// Who decided a change.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Approvers {
    Admins(ProposalId, List<Name>),
    /// A client that revoked itself.
    Client(Blob),
}

/// Executed changes, as replicas log them (GV-7).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct ChangeRecord {
    pub applied: Applied,
    pub changes: List<Change>,
    pub by: Approvers,
}
