//! The signed bodies beside those of PBFT: requests, announcements, reports and receipts.

use super::drop_reason::DropReason;
use super::epoch::ActiveEpoch;
use super::verify::check_body;
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::crypto::{self, Check, PublicKey, SigningDomain, Tag};
use quorate_core::name::Name;
use quorate_core::operations::Operations;
use quorate_core::types::{
    ClientId, ClientProcess, Committee, Digest, Nonce, ReplicaId, RequestNumber, Seq, SessionId,
    Timestamp,
};
use quorate_core::wire::List;
use quorate_pbft::{
    Certificate, Checkpoint, Claim, Commit, NewView, PrePrepare, Prepare, Signable, Signed,
    Verified, ViewChange,
};
use quorate_state::Owner;
use std::ops::RangeInclusive;

/// The author of a signed body.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum Author {
    /// A replica of the cluster.
    Replica(ReplicaId),
    /// A registered client.
    Client(ClientId),
}

/// A body that a replica or a client signs.
pub trait Body: Signable {
    /// Whether a replica signs the body with its voting key. Other bodies are signed with identity
    /// keys.
    const IS_VOTE: bool;

    /// The replica or client whose key must have signed the body.
    fn author(&self) -> Author;

    /// The signing key, if the body names it itself. The verifier checks the signature against this
    /// key, but only the replicated state can tell whether the key belongs to the author.
    fn named_key(&self) -> Option<PublicKey> {
        None
    }
}

/// A client's request: one or more operations under one signature.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Request {
    pub client: ClientId,
    /// The key that signs the request. Only the replicated state can tell whether this key belongs
    /// to `client`.
    pub key: PublicKey,
    /// The session of the client process. Replies are bound to it, so that a process never mistakes
    /// another process's result for its own (CL-2).
    pub session: SessionId,
    /// The number of the first operation. The others have the numbers that follow.
    pub first: RequestNumber,
    /// The client process no longer needs the results of its operations up to this number, so
    /// replicas may discard them.
    pub acknowledged: RequestNumber,
    /// The operations, encoded as the service defines.
    pub operations: Operations,
}

impl Request {
    /// The number of the last operation. None if there are no operations, or if it would overflow.
    pub fn last(&self) -> Option<RequestNumber> {
        let count = u64::try_from(self.operations.len()).ok()?;
        self.first.checked_plus(count.checked_sub(1)?)
    }

    /// The numbers of the request's operations. The range can be empty only if the request has not
    /// been verified.
    pub fn numbers(&self) -> RangeInclusive<u64> {
        self.last().map_or(RangeInclusive::new(1, 0), |last| self.first.0..=last.0)
    }

    /// The digest by which replies and receipts identify one of this request's operations (CL-2).
    pub fn digest_of(&self, operation: &[u8]) -> Digest {
        self.session.digest_of(&self.key, operation)
    }

    /// The digests of all its operations.
    pub fn digests(&self) -> impl Iterator<Item = Digest> {
        let digest = |operation| self.session.digest_of_abridged(&self.key, operation);
        self.operations.abridged().map(digest)
    }

    /// Encodes the request for signing, and for computing the digest of its batch. Large operations
    /// are represented by their hashes (ID-8).
    pub(super) fn abridged(&self) -> impl Encode + '_ {
        let Request { client, key, session, first, acknowledged, operations } = self;
        (client, key, session, first, acknowledged, operations.abridged_encoding())
    }

    /// The process that gets the replies.
    pub fn process(&self) -> ClientProcess {
        ClientProcess { client: self.client, process: self.session.process }
    }
}

/// A replica announces its voting key for the next epoch (EP-3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct NextKey {
    /// The announcing replica, which is a member or has been admitted to join.
    pub replica: ReplicaId,
    /// The replica's identity key, which signs the announcement.
    pub identity: PublicKey,
    /// The key that the state currently lists for this replica in the next epoch. Naming it
    /// prevents a replayed old announcement from overwriting a newer key.
    pub replaces: PublicKey,
    /// The new key.
    pub key: PublicKey,
    /// Whether the replica has no voting key for the current epoch, because it has lost its disk or
    /// is new. Such an announcement ends the epoch, so that the replica can vote in the next
    /// (EP-5).
    pub disk_was_lost: bool,
}

/// Maximum timers in a report.
pub const MAX_REPORTED_TIMERS: Frozen<usize> = 256;

/// A report that a replica makes from its own clocks. It says that timers in the replicated state
/// have expired (TM-2), or that the cluster's agreed time is too far in the future (TM-6).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct TimerReport {
    pub replica: ReplicaId,
    /// The replica's identity key, which signs the report.
    pub identity: PublicKey,
    /// The IDs of the expired timers, each with the sequence number of the batch that started it.
    pub ended: List<(u64, Seq)>,
    pub future_time: Option<FutureTime>,
}

/// A replica's claim that the agreed time (the cluster's clock) has reached `time`, which is far
/// ahead of the replica's own clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct FutureTime {
    pub time: Timestamp,
    /// How often the agreed time had been set back before this report. A report with an outdated
    /// count is ignored. Otherwise it could be replayed after the correction, once the agreed time
    /// has legitimately reached `time`.
    pub corrections: u64,
}

/// A replica certifies the result of an executed operation (CL-11).
///
/// Third parties can verify a receipt. It plays no part in consensus, and it never becomes invalid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct ReceiptBody {
    /// The client of the operation.
    pub client: ClientId,
    /// The names of that client and of its party. Neither ever changes.
    pub names: ClientNames,
    /// The number of the operation.
    pub number: RequestNumber,
    /// The sequence number of the batch that contained the operation.
    pub seq: Seq,
    /// The cluster's clock when that batch was executed.
    pub time: Timestamp,
    /// One digest that covers the operation, its session, and the key that signed its request
    /// (CL-2).
    pub operation: Digest,
    /// The digest of the result.
    pub result: Digest,
    pub by: ReplicaId,
}

/// The names of a client and of the party that owns it, each padded with zero bytes. If the client
/// has no owner, `party` is all zeros.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct ClientNames {
    client: [u8; 32],
    party: [u8; 32],
}

impl ClientNames {
    pub fn new(client: &[u8], owner: &Owner) -> ClientNames {
        let pad = |name: &[u8]| std::array::from_fn(|index| name.get(index).copied().unwrap_or(0));
        let party = owner.party().map_or("", Name::as_str);
        ClientNames { client: pad(client), party: pad(party.as_bytes()) }
    }

    /// The name of the client. None if the bytes are not a name.
    pub fn client(&self) -> Option<Name> {
        unpad(&self.client)
    }

    /// The name of its party. None if it has none.
    pub fn party(&self) -> Option<Name> {
        unpad(&self.party)
    }
}

fn unpad(padded: &[u8]) -> Option<Name> {
    str::from_utf8(padded).ok()?.trim_end_matches('\0').parse().ok()
}

/// A member confirms to a client that its epoch has not ended, so that former members cannot
/// mislead a client that has missed a change of epoch (EP-14).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Confirmation {
    pub client: ClientId,
    /// The nonce of the query.
    pub nonce: Nonce,
    pub by: ReplicaId,
}

/// A [`ReceiptBody`] without its author.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct ReceiptClaim {
    pub client: ClientId,
    pub names: ClientNames,
    pub number: RequestNumber,
    pub seq: Seq,
    pub time: Timestamp,
    pub operation: Digest,
    pub result: Digest,
}

/// Matching receipts of a quorum of replicas, which prove the result of an operation.
pub type ReceiptCertificate = Certificate<ReceiptClaim>;

impl Claim for ReceiptClaim {
    type Body = ReceiptBody;

    fn body_of(self, by: ReplicaId) -> ReceiptBody {
        let ReceiptClaim { client, names, number, seq, time, operation, result } = self;
        ReceiptBody { client, names, number, seq, time, operation, result, by }
    }

    fn author_of(body: &ReceiptBody) -> ReplicaId {
        body.by
    }
}

impl ReceiptBody {
    /// Whether both receipts agree in everything but the signer.
    pub fn has_equal_content(&self, other: &ReceiptBody) -> bool {
        ReceiptBody { by: self.by, ..*other } == *self
    }

    /// Builds a certificate from the receipts that match this one. None if there are too few.
    pub fn certify<'a>(
        &self,
        committee: Committee,
        receipts: impl IntoIterator<Item = &'a Verified<Signed<ReceiptBody>>>,
    ) -> Option<Verified<ReceiptCertificate>> {
        let ReceiptBody { client, names, number, seq, time, operation, result, by: _ } = *self;
        let claim = ReceiptClaim { client, names, number, seq, time, operation, result };
        Certificate::from_matching(committee, claim, receipts)
    }
}

/// Gives each body its domain tag. `verify.rs` has their rules.
macro_rules! signable {
    ($($type:ty: $tag:literal $(, $signed_part:path)?;)*) => {$(
        impl Signable for $type {
            const TAG: Tag = *$tag;

            type Context = ActiveEpoch;
            type Error = DropReason;

            fn check(
                signed: &Signed<$type>,
                epoch: &ActiveEpoch,
                signatures: &mut Vec<Check>,
            ) -> Result<(), DropReason> {
                check_body(signed, epoch, signatures)
            }
            $(
                fn statement(&self, domain: SigningDomain) -> Vec<u8> {
                    crypto::statement(&Self::TAG, domain, &$signed_part(self))
                }
            )?
        }
    )*};
}

signable! {
    Request: b"quorate1 request", Request::abridged;
    NextKey: b"quorate1 new key";
    TimerReport: b"quorate1 timers_";
    ReceiptBody: b"quorate1 receipt";
    Confirmation: b"quorate1 confirm";
}

/// Declares the bodies that a replica signs with its voting key.
macro_rules! with_voting_key {
    ($($type:ty),*) => {$(
        impl Body for $type {
            const IS_VOTE: bool = true;

            fn author(&self) -> Author {
                Author::Replica(self.by)
            }
        }
    )*};
}

with_voting_key!(PrePrepare, Prepare, Commit, Checkpoint, ViewChange, NewView);
with_voting_key!(ReceiptBody, Confirmation);

/// Declares the bodies that name their key, by the fields that hold their author and that key.
macro_rules! with_named_key {
    ($($type:ty: $role:ident($author:ident), $key:ident;)*) => {$(
        impl Body for $type {
            const IS_VOTE: bool = false;

            fn author(&self) -> Author {
                Author::$role(self.$author)
            }

            fn named_key(&self) -> Option<PublicKey> {
                Some(self.$key)
            }
        }
    )*};
}

with_named_key! {
    Request: Client(client), key;
    NextKey: Replica(replica), identity;
    TimerReport: Replica(replica), identity;
}
