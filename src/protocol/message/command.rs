//! Commands: they change the replicas, clients, policies, parameters and administrators of a
//! running cluster (GV-1).
//!
//! A command travels as an operation in an ordinary request, which any registered client may send.
//! The protocol executes the command itself, so the replicated service never sees it.

pub use super::admins::MAX_ADMINS;

use super::admins::Admins;
use super::basis::{Basis, Staleness};
use super::drop_reason::DropReason;
use super::epoch::{Configuration, Contact, Member};
use super::parameters::Parameters;
use super::proposal::{
    Applied, MAX_CHANGES, ProposalId, ProposalStanding, ProposalStatus, SignedProposal,
};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::{Check, ClusterId, PublicKey};
use quorate_core::name::Name;
use quorate_core::types::{ReplicaId, Seq, Span, Timestamp};
use quorate_core::wire::{self, Blob, List};
use quorate_state::{ClientRefusal, Owner, PolicyRefusal, Protection};

/// An operation that begins with these bytes is a command.
const PREFIX: Frozen<&[u8; 16]> = b"quorate1 command";

/// The maximum size of a command. It is large enough for a change of a client's rights, which
/// states both the previous and the new rights, even if both have the maximum size.
pub const MAX_COMMAND_BYTES: Frozen<usize> = 44 << 10;

/// The maximum number of signatures in a command: one vote for each administrator, and for each
/// change the five signatures with which a new party proves that it holds its keys.
pub(super) const MAX_COMMAND_SIGNATURES: Frozen<usize> = MAX_ADMINS + 5 * MAX_CHANGES;

/// A replica that was admitted, and is not a member yet.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Learner {
    /// The number of the replica.
    pub id: ReplicaId,
    /// The replica's name. It must be unique, except that it may be the name of the member that
    /// this replica replaces.
    pub name: Name,
    /// The party that owns the replica (GV-5).
    pub owner: Owner,
    /// Its identity key.
    pub identity: PublicKey,
    /// Its address: `host:port`.
    pub address: Blob,
    /// The member that leaves when this replica joins.
    pub replaces: Option<ReplicaId>,
}

impl Learner {
    /// How to reach the replica.
    pub fn contact(&self) -> Contact<'_> {
        Contact { id: self.id, identity: self.identity, address: &self.address }
    }
}

/// An operation that the protocol executes itself, instead of passing it to the service.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Command {
    /// Submits a new proposal to change the cluster, or adds votes to an existing one.
    /// Administrators sign the votes, so any client may submit them.
    Vote(SignedProposal),
    /// Revokes the sending client, which must have this name (CM-6).
    RevokeSelf(Name),
    /// Asks for the members and administrators.
    Overview,
    /// Asks for a proposal.
    Show(ProposalId),
    /// Asks for all policies.
    Policies,
}

/// The response to each kind of command.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Response {
    Voted(ProposalStanding),
    Changed(Applied),
    Overview(Box<Overview>),
    Proposal(SignedProposal, ProposalStatus),
    Policies(List<Protection>),
}

/// A member of the next epoch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct NextMember {
    /// The member, with the voting key that is planned for it so far.
    pub member: Member,
    /// The party that owns the replica (GV-5).
    pub owner: Owner,
    /// Whether the member has announced its voting key for the next epoch.
    pub has_announced: bool,
}

/// The current configuration, and the changes for the next one.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Overview {
    /// The configuration of this epoch.
    pub configuration: Configuration,
    /// The members of the next epoch, as planned so far.
    pub next: List<NextMember>,
    /// The replicas that were admitted but are not members yet.
    pub learners: List<Learner>,
    /// The parameters of the next epoch, as planned so far.
    pub next_parameters: Parameters,
    /// Whether the current epoch is going to end, because a change is pending that needs a new
    /// epoch.
    pub is_ending: bool,
    /// The last sequence number of this epoch, once it is known.
    pub end: Option<Seq>,
    /// The cluster's clock, which follows the timestamps of the executed batches.
    pub time: Timestamp,
    pub admins: Admins,
    /// The basis that a new proposal should name: the latest point in the history of changes
    /// (GV-8).
    pub basis: Basis,
    /// The serial number of each administrator's next proposal.
    pub next_serials: List<u64>,
}

/// Why a command has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
pub enum CommandRefusal {
    #[error(
        "the cluster has no such proposal, or has dropped it: see 'quorate proposal list --all'"
    )]
    NoProposal,
    #[error(
        "the proposal is not open: only a vote of its proposer opens it. It is NOT withdrawn, and can \
         still be executed later: vote on a file that its proposer has signed"
    )]
    NotOpened,
    #[error(
        "this id is used up, so the proposal can never be executed; the proposer's next serial number is \
         {next}: propose the change again"
    )]
    WrongSerial { next: u64 },
    #[error("the proposal is stale, because {0}. No vote was recorded: propose the change again")]
    Stale(Staleness),
    #[error("the proposal has expired, or expires in more than 30 days: propose the change again")]
    Expiry,
    #[error("rate limit for commands exceeded; retry in {} ms", retry_after.0.div_ceil(1_000))]
    RateLimited { retry_after: Span },
    #[error(
        "the proposal names administrators, a value, an owner or a key other than the current ones, so no \
         vote was recorded: propose the change again"
    )]
    Misstated,
    #[error(
        "only the owner may do this: a party installs its own keys and those of its clients, and a \
         client can only revoke itself. Administrators pass --admin-key"
    )]
    NotOwner,
    #[error(
        "this client signs with a previous key, which cannot make changes: use its current files"
    )]
    PreviousKey,
    #[error(
        "the change would leave no client, and every command needs one: add another client first"
    )]
    LastClient,
    #[error(
        "the client with a party's name is revoked only with the party: rotate its keys, or remove its rights"
    )]
    PartyClient,
    #[error("no administrator has this name: see 'quorate party list'")]
    NotAnAdmin,
    /// The replica is neither a member nor admitted.
    #[error("replica {0} is not a member")]
    NotAMember(ReplicaId),
    /// The replica ID is already taken.
    #[error(
        "the number {0} is in use, or was until this epoch. If the replica has not joined yet, \
         'member remove {0}' cancels its admission"
    )]
    InUse(ReplicaId),
    /// The identity key is invalid, or belongs to a current or previous member.
    #[error(
        "the TLS key of replica {0} is invalid or was used before: 'member new' creates another one"
    )]
    BadKey(ReplicaId),
    /// Another replica has already been admitted to replace this one.
    #[error("another replica may already replace replica {0}")]
    Replaced(ReplicaId),
    /// The replica cannot be removed now, because it is about to join with the next epoch. The
    /// member that it replaces might already be off the list of next members, so the cluster would
    /// lose both replicas.
    #[error("replica {0} joins with the next epoch: remove it when that has begun")]
    Joining(ReplicaId),
    /// Too many members would change at once.
    #[error("at most {0} members may change at once: wait until the next epoch has begun")]
    TooManyChanges(u16),
    /// The number of members would not be allowed.
    #[error("a cluster must have 4 to 100 replicas")]
    Size,
    /// An address is malformed.
    #[error(
        "an address needs the form host:port, with a host name or IP address, a port above 0, and at most 255 bytes"
    )]
    Address,
    /// The parameters contradict each other, or lower a limit on which clients rely.
    #[error(
        "these parameters are not allowed: the protocol version and the limits of requests, results \
         and the client window may only grow"
    )]
    Parameters,
    /// A change to the clients is not allowed.
    #[error(transparent)]
    Client(#[from] ClientRefusal),
    /// The list of administrators is invalid.
    #[error(
        "administrators need distinct names and valid keys, 1 to 16 of them, and 1 to that many approvals"
    )]
    Admins,
    /// Another replica has the name.
    #[error("replica {0} already has this name: choose another --name")]
    NameInUse(ReplicaId),
    /// A change to the policies is not allowed.
    #[error(transparent)]
    Policy(#[from] PolicyRefusal),
    /// The response to [`Command::Show`] would exceed `result_bytes`.
    #[error(
        "the proposal is too large to show: it has {bytes} bytes, and a result at most {limit}. Raise \
         the limit with 'quorate config set result_bytes=SIZE'"
    )]
    ProposalTooLarge { bytes: u64, limit: u64, is_open: bool },
    /// A parameter belongs to a later protocol version than that of the current epoch.
    #[error(
        "a parameter belongs to a later protocol version: switch to that first, and set the parameter \
         when the next epoch has begun"
    )]
    LaterParameter,
}

/// The result of a command.
pub type CommandResult = Result<Response, CommandRefusal>;

impl Command {
    /// Encodes the command as an operation.
    pub fn to_operation(&self) -> Blob {
        [&PREFIX[..], &wire::encode(self)].concat().into()
    }

    /// Whether an operation is a command.
    pub fn is_one(operation: &[u8]) -> bool {
        operation.starts_with(PREFIX)
    }

    /// Decodes an operation as a command. Returns `None` if it is an ordinary operation for the
    /// service.
    pub fn from_operation(operation: &[u8]) -> Option<Result<Command, wire::Malformed>> {
        let command = operation.strip_prefix(PREFIX)?;
        Some(wire::decode(command, wire::MAX_BYTES))
    }

    /// Checks that the command is well formed, and returns the signatures that the caller must
    /// still verify.
    pub(super) fn checks(&self, cluster: &ClusterId) -> Result<Vec<Check>, DropReason> {
        match self {
            Command::Vote(signed) => signed.checks(cluster),
            Command::RevokeSelf(_) | Command::Overview | Command::Show(_) | Command::Policies => {
                Ok(Vec::new())
            }
        }
    }
}
