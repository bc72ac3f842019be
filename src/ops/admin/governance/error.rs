//! Why a change was not proposed, approved or executed.

use super::{AdminKeyError, ProposalReport, QueryError};
use quorate_client::{ConnectError, Error};
use quorate_config::founding::FoundingError;
use quorate_config::{ConfigError, InitError};
use quorate_core::name::Name;
use quorate_core::types::{ReplicaId, Timestamp};
use quorate_core::wire::Blob;
use quorate_message::genesis::BadGenesis;
use quorate_message::proposal::{KEPT_PROPOSALS, MAX_CHANGES};
use quorate_message::{CommandRefusal, ProposalId};
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum GovernanceError {
    #[error(transparent)]
    Refused(#[from] RefusedError),
    #[error(transparent)]
    Argument(#[from] ArgumentError),
    #[error(transparent)]
    Client(#[from] Error),
    /// The cluster may have recorded the votes.
    #[error("{error}; check 'quorate proposal show {id}'")]
    Vote { id: ProposalId, error: Error },
    #[error(
        "{loss}. The command used those keys, so the cluster sends it no confirmation: run \
         'quorate proposal show {id}' with valid keys"
    )]
    Unconfirmed { id: ProposalId, loss: KeyLossError },
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Init(#[from] InitError),
    #[error(transparent)]
    Key(#[from] AdminKeyError),
}

impl GovernanceError {
    /// Whether the cluster has not executed the change, and has no open proposal with it.
    pub(super) fn is_final(&self) -> bool {
        match self {
            Self::Refused(RefusedError::NotExecuted(report)) => !report.is_open(),
            Self::Refused(_) | Self::Key(_) => true,
            Self::Client(error) | Self::Vote { error, .. } => {
                matches!(error, Error::Refused(_) | Error::InvalidRequest(_))
            }
            _ => false,
        }
    }
}

impl From<CommandRefusal> for GovernanceError {
    fn from(refusal: CommandRefusal) -> GovernanceError {
        RefusedError::Cluster(refusal).into()
    }
}

impl From<QueryError> for GovernanceError {
    fn from(error: QueryError) -> GovernanceError {
        match error {
            QueryError::Client(error) => error.into(),
            QueryError::Refused(refusal) => refusal.into(),
        }
    }
}

/// Why the keys of the client that carried a vote became invalid.
#[derive(Debug, thiserror::Error)]
pub enum KeyLossError {
    #[error("client {} is now revoked, as the proposal asks", .0.escape_ascii())]
    Revoked(Blob),
    #[error("the previous keys of client {0} are now invalid, as the proposal asks")]
    Rotated(Name),
    #[error("the outcome is unknown, because this client's keys became invalid")]
    Unexplained,
}

/// The cluster refuses a change, or would be harmed by it.
#[derive(Debug, thiserror::Error)]
pub enum RefusedError {
    #[error(transparent)]
    Cluster(CommandRefusal),
    #[error("{}", .0.outcome())]
    NotExecuted(Box<ProposalReport>),
    #[error(
        "{0} is not the admin key of any party: it may be a client's key, or one that has been \
         rotated; 'quorate party list' shows the current admin keys"
    )]
    UnknownKey(PathBuf),
    #[error("{0} is no party: 'quorate party list' shows the current ones")]
    NoSuchParty(Name),
    #[error("no client has the name {0}: see 'quorate client list'")]
    UnknownClient(Name),
    #[error(
        "{0} is already an administrator, and names are never reused: choose another one, or let it \
         replace its key with 'quorate party rotate'"
    )]
    AdminExists(Name),
    #[error("the request names {0} as the owner, so only {0} can propose it, with its --admin-key")]
    OtherOwner(Name),
    #[error(
        "only {0} can propose a replica with its name: let {0} propose it, or, if its admin key is \
         lost, use 'quorate party replace {0}'"
    )]
    OtherPartysName(Name),
    #[error("the prefix \"{}\" has no policy: see 'quorate policy list'", .0.escape_ascii())]
    NoPolicy(Blob),
    #[error(
        "all {0} administrators would have to approve each change, so one lost key blocks all \
         changes forever: require fewer approvals, or use --force"
    )]
    Unanimity(usize),
    #[error(
        "any {needed} of the {admins} administrators could take over the cluster: require {quorum} \
         approvals, or use --force"
    )]
    Takeover { needed: u16, admins: usize, quorum: usize },
    #[error(
        "by this host's clock, the proposal expires in more than 30 days: check the clocks with \
         'quorate status', or ask for one with a shorter --expires"
    )]
    Lifetime,
    #[error(
        "{size}, and {0} would be left: add another replica first, or replace this one with a party or \
         member that has a replica. To remove only a party's admin key, pass --keep-replicas",
        size = CommandRefusal::Size
    )]
    TooFewMembers(usize),
    #[error(
        "the change would break quorum: only {left} of the other members are healthy, and \
         {quorum} are needed; check 'quorate status' and repair them first, or use --force"
    )]
    BreaksQuorum { left: usize, quorum: usize },
    #[error(
        "not all members support protocol version {version}: upgrade and restart replica {} first; \
         with --force, a quorum is enough, and the others drop out",
        Vec::from_iter(outdated.iter().map(ToString::to_string)).join(", ")
    )]
    OutdatedMembers { version: u16, outdated: Vec<ReplicaId> },
    #[error(
        "replica {} did not say in time whether it supports protocol version {version}: check \
         'quorate status', or pass a longer --timeout; with --force, a quorum is enough",
        Vec::from_iter(silent.iter().map(ToString::to_string)).join(", ")
    )]
    SilentMembers { version: u16, silent: Vec<ReplicaId> },
    #[error(
        "this binary does not know protocol version {0}, and if no release has it, the switch would \
         stop the cluster for ever: use the binary of the release that the replicas run"
    )]
    UnknownVersion(u16),
    #[error(
        "the cluster keeps only your last {KEPT_PROPOSALS} proposals, and {0} is still open: \
         withdraw it, or use --force to drop it"
    )]
    DropsOpenProposal(ProposalId),
    #[error(
        "{0} has withdrawn from this proposal, and cannot approve it any more: ask the other \
         parties to approve it, or propose the change again"
    )]
    Withdrawn(Name),
    #[error(
        "the proposer has not signed this file yet, and until then you could not withdraw your \
         approval: let the proposer sign first"
    )]
    Unsigned,
    #[error(
        "it is too late to withdraw, because the proposal was already executed: to undo the \
         change, propose the opposite"
    )]
    AlreadyExecuted,
    #[error(
        "{}: {id} is not open yet, because its proposer's next serial number is {next}. It can \
         still be executed until {expires}, unless it becomes stale: submit this file again as \
         soon as 'quorate proposal list' shows it",
        if *is_withdrawal { "NOT withdrawn" } else { "no vote was recorded" }
    )]
    NotOpenYet { id: ProposalId, next: u64, expires: Timestamp, is_withdrawal: bool },
}

/// The arguments of a change are invalid, or do not fit the cluster.
#[derive(Debug, thiserror::Error)]
pub enum ArgumentError {
    #[error("--proposer is no administrator: see 'quorate party list'")]
    UnknownProposer,
    #[error("{0} needs an owner: name its party with --owner")]
    NoOwner(Name),
    #[error("replica {0} already has this address: choose another one")]
    AddressInUse(ReplicaId),
    #[error("the prefix already has this policy")]
    SamePolicy,
    #[error(transparent)]
    Parameters(BadGenesis),
    #[error("the cluster already has these parameters")]
    SameParameters,
    #[error("the cluster already needs this many approvals")]
    SameApprovals,
    #[error("{0} is named twice: pass each party only once")]
    RepeatedParty(Name),
    #[error(
        "a proposal has at most {MAX_CHANGES} changes, and each party, each replica and the number of \
         approvals count as one: make several proposals"
    )]
    TooManyChanges,
    #[error(
        "the proposal is too large, because it lists all rights of each client that it changes: change \
         the rights in separate proposals, e.g. after 'quorate policy set --no-rights'"
    )]
    TooLarge,
    #[error(
        "the keys and values have more than {0} bytes, which is too much for a proposal: name fewer \
         keys, or pass a shorter --value"
    )]
    AmendmentsTooLarge(usize),
    #[error("{0} is no party: see 'quorate party list'")]
    UnknownParty(Name),
    #[error("the client already has these rights and limits")]
    SameRights,
    #[error(
        "time_tolerance must be from 1s to 60s: with a lower value, replicas could reject every batch, \
         and a higher one would delay each change while a replica is down"
    )]
    TimeTolerance,
    #[error(
        "recovery_spacing must be from 1m to 1d: with a lower value, one faulty replica could force \
         constant epoch changes"
    )]
    RecoverySpacing,
    #[error(
        "result_bytes must be at least 1088KiB, or clients could write values that nobody can read"
    )]
    ResultBytes,
    #[error(
        "bundle_bytes must be at least 88KiB, or the proposal that would raise it might not fit"
    )]
    BundleBytes,
    #[error(
        "client_window must be at most 2048, or a replica could not queue the replies to a process"
    )]
    ClientWindow,
    #[error(transparent)]
    FurtherClient(FoundingError),
    #[error("the cluster already has clients with all three names: see 'quorate client list'")]
    HasFurtherClients,
}
