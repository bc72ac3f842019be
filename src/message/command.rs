//! Commands of administrators: they change the members and parameters of a running cluster (EP-10).
//!
//! A command is an operation in the request of any listed client. The service never sees it.

pub use super::admins::MAX_ADMINS;

use super::admins::Admins;
use super::bodies::Request;
use super::epoch::{Configuration, Contact, Member};
use super::genesis::Parameters;
use bincode::{Decode, Encode};
use quorate_core::crypto::{
    Check, ClusterId, PublicKey, Scheme, Signature, Signer, Tag, statement,
};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest, ReplicaId, Seq};
use quorate_core::wire::{self, Blob, List};
use quorate_state::{ClientChange, ClientRefusal};

/// An operation that begins with these bytes is a command.
const PREFIX: &[u8; 16] = b"quorate1 command";

/// The domain tag of an administrator's signature.
const TAG: Tag = *b"quorate1 admin__";

/// Maximum changes in a request.
pub const MAX_CHANGES: usize = 16;

/// Maximum bytes of a replica's address.
pub const MAX_ADDRESS_BYTES: usize = 255;

/// A change of the next epoch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub enum Change {
    /// A new replica may copy the state. It becomes a member when it has done so.
    Admit(Learner),
    /// A replica leaves: a member, or one that was admitted.
    Remove(ReplicaId),
    /// A member has another address.
    Move(ReplicaId, Blob),
    /// The cluster has other parameters.
    SetParameters(Parameters),
    /// Other administrators sign the next commands.
    SetAdmins(Admins),
    /// A client is added, changed or revoked. That takes effect at once.
    Client(ClientChange),
}

/// A replica that was admitted, and is not a member yet.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Learner {
    /// The number of the replica.
    pub id: ReplicaId,
    /// Its name. Only the member that it replaces may have the same one.
    pub name: Name,
    /// Its permanent key.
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

/// Changes that take effect together. Without changes, it only asks for the [`Overview`].
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Command {
    /// The digest of the last executed command. So no command is executed twice, or on members that
    /// its administrators did not see.
    pub after: Digest,
    /// The changes in order.
    pub changes: List<Change>,
}

/// A command with the signatures of administrators.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct SignedCommand {
    pub command: Command,
    /// The administrators' keys in ascending order, with their signatures.
    pub signatures: List<(PublicKey, Signature)>,
}

/// A member of the next epoch.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct NextMember {
    /// The member, with its key as announced so far.
    pub member: Member,
    /// Whether it has announced a key for that epoch.
    pub has_announced: bool,
}

/// The current configuration, and the changes for the next one.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Overview {
    /// The configuration of this epoch.
    pub configuration: Configuration,
    /// The members of the next epoch, as planned so far.
    pub next: List<NextMember>,
    /// The replicas that may join.
    pub learners: List<Learner>,
    /// The digest of the last executed command, which the next one must name.
    pub last_command: Digest,
    /// Whether a change waits for the next epoch.
    pub is_ending: bool,
    /// The last number of this epoch, once it is known.
    pub end: Option<Seq>,
    /// The clients that the command has changed.
    pub clients: List<ClientId>,
}

/// Why a command has no effect.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode, thiserror::Error)]
pub enum CommandRefusal {
    /// The signatures are not those of enough administrators.
    #[error("the command needs the signatures of {needed} administrators, and has {found}")]
    Signatures {
        /// The number of administrators that must sign.
        needed: u16,
        /// The number that signed.
        found: u16,
    },
    /// Another command was executed in the meantime.
    #[error("another command was executed in the meantime: look at the members and try again")]
    Outdated,
    /// The replica is neither a member nor admitted.
    #[error("replica {0} is not a member")]
    NotAMember(ReplicaId),
    /// The new administrators have not signed their list.
    #[error(
        "{needed} of the new administrators must sign this change, too, and {found} have: so a wrong \
         key cannot lock out all"
    )]
    NewAdmins {
        /// The number of new administrators that must sign.
        needed: u16,
        /// The number that signed.
        found: u16,
    },
    /// The number is in use.
    #[error(
        "the number {0} is in use, or was until this epoch. If the replica has not joined yet, \
         'member remove {0}' cancels its admission"
    )]
    InUse(ReplicaId),
    /// The permanent key is invalid, or belongs to a current or previous member.
    #[error(
        "the TLS key of replica {0} is invalid or was used before: 'member new' creates another one"
    )]
    BadKey(ReplicaId),
    /// Another replica was admitted in the place of this one.
    #[error("another replica may already replace replica {0}")]
    Replaced(ReplicaId),
    /// The replica has copied the state, and another one may have lost its place to it.
    #[error("replica {0} joins with the next epoch: remove it when that has begun")]
    Joining(ReplicaId),
    /// Too many members would change at once.
    #[error("at most {0} members may change at once: wait until the next epoch has begun")]
    TooManyChanges(u16),
    /// The number of members would not be allowed.
    #[error("a cluster must have 4 to 100 replicas")]
    Size,
    /// An address is malformed.
    #[error("an address needs the form host:port, and at most 255 bytes")]
    Address,
    /// The parameters contradict each other, or lower a limit on which clients rely.
    #[error(
        "these parameters are not allowed: the protocol version and the limits of requests, results \
         and the client window may only grow"
    )]
    Parameters,
    /// The clients cannot be changed like this.
    #[error(transparent)]
    Client(#[from] ClientRefusal),
    /// The list of administrators is invalid.
    #[error(
        "administrators need distinct names and valid keys, at most 16, and not more signatures than keys"
    )]
    Admins,
    /// Another replica has the name.
    #[error("replica {0} already has this name: choose another --name")]
    NameInUse(ReplicaId),
}

/// The result of a command.
pub type CommandResult = Result<Overview, CommandRefusal>;

impl Command {
    /// The digest that the next command must name.
    pub fn digest(&self) -> Digest {
        Digest::of_parts(&[&TAG, &wire::encode(self)])
    }

    /// Signs the command as an administrator of a cluster.
    pub fn sign(&self, cluster: &ClusterId, signer: &dyn Signer) -> Signature {
        signer.sign(&self.statement(cluster))
    }

    /// The text that an administrator's signature covers.
    pub(super) fn statement(&self, cluster: &ClusterId) -> Vec<u8> {
        // The digest, because up to 16 signatures cover it.
        statement(&TAG, cluster, &self.digest())
    }
}

impl SignedCommand {
    /// Encodes the command as an operation.
    pub fn to_operation(&self) -> Blob {
        let mut bytes = PREFIX.to_vec();
        bytes.extend(wire::encode(self));
        bytes.into()
    }

    /// Whether the command has a valid signature of this key.
    pub fn is_signed_by(&self, key: PublicKey, cluster: &ClusterId, scheme: &impl Scheme) -> bool {
        let found = self.signatures.iter().find(|(signer, _)| *signer == key);
        found.is_some_and(|&(_, signature)| {
            scheme.verify(&Check { key, statement: self.command.statement(cluster), signature })
        })
    }

    /// Whether an operation is a command.
    pub(super) fn is_one(operation: &[u8]) -> bool {
        operation.starts_with(PREFIX)
    }

    /// Decodes an operation. None if it is for the service.
    pub fn from_operation(operation: &[u8]) -> Option<Result<SignedCommand, wire::Malformed>> {
        let command = operation.strip_prefix(PREFIX)?;
        Some(wire::decode(command, wire::MAX_BYTES))
    }

    /// Decodes the commands in a request.
    pub(super) fn all_in(
        request: &Request,
    ) -> impl Iterator<Item = Result<SignedCommand, wire::Malformed>> {
        request.operations.iter().filter_map(|operation| SignedCommand::from_operation(operation))
    }
}
