//! The bodies that replicas and clients sign.
//!
//! Each body names its author. Votes are signed for their epoch, so they are invalid in all others
//! (MS-1).

use super::certificate::{CheckpointCertificate, PreparedCertificate};
use bincode::{Decode, Encode};
use quorate_core::crypto::{self, PublicKey, Signature, Signer, SigningDomain, Tag};
use quorate_core::name::Name;
use quorate_core::operations::Operations;
use quorate_core::types::{
    ClientId, ClientProcess, Digest, Nonce, ReplicaId, RequestNumber, Seq, SessionId, Timestamp,
    View,
};
use quorate_core::wire::{List, Wire};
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

/// A body that can be signed.
pub trait Body: Wire + Clone {
    /// The domain tag, which the signature covers (ID-2).
    const TAG: Tag;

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

    /// The bytes that the signature covers (ID-2).
    fn statement(&self, domain: SigningDomain) -> Vec<u8> {
        crypto::statement(&Self::TAG, domain, self)
    }
}

/// A body and its signature, not verified yet. See [`super::Verified`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Signed<T> {
    /// The signed body.
    pub body: T,
    /// The author's signature.
    pub signature: Signature,
}

impl<T: Body> Signed<T> {
    /// Signs a body. The signature also covers `domain`, so that it is invalid elsewhere. Replicas
    /// pass the id of their epoch, and clients pass the id of the cluster.
    pub fn sign(body: T, domain: impl Into<SigningDomain>, signer: &dyn Signer) -> Signed<T> {
        let signature = signer.sign(&body.statement(domain.into()));
        Signed { body, signature }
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
pub const MAX_REPORTED_TIMERS: usize = 256;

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

/// The primary proposes a batch for a sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct PrePrepare {
    /// The primary's view.
    pub view: View,
    /// The sequence number of the batch.
    pub seq: Seq,
    /// The digest of the batch, or [`super::batch::NULL`].
    pub digest: Digest,
    /// The primary.
    pub by: ReplicaId,
}

/// A backup accepts a pre-prepare.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Prepare {
    /// The view of the pre-prepare.
    pub view: View,
    pub seq: Seq,
    /// The digest of the batch.
    pub digest: Digest,
    /// The backup.
    pub by: ReplicaId,
}

/// A replica's commit vote, which states that it has a prepared certificate for the batch on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Commit {
    /// The view of the prepared certificate.
    pub view: View,
    pub seq: Seq,
    /// The digest of the batch.
    pub digest: Digest,
    pub by: ReplicaId,
}

/// A replica's state digest after executing all batches up to `seq`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Checkpoint {
    /// The last executed sequence number.
    pub seq: Seq,
    /// The digest of the state.
    pub digest: Digest,
    pub by: ReplicaId,
}

/// A replica asks for a new view, and reports its certificates (VC-5).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct ViewChange {
    /// The requested view.
    pub view: View,
    pub by: ReplicaId,
    /// The latest stable checkpoint; none for the start of the epoch.
    pub stable: Option<CheckpointCertificate>,
    /// The prepared certificate of the highest view for each sequence number above the stable
    /// checkpoint, in ascending order.
    pub prepared: List<PreparedCertificate>,
}

impl ViewChange {
    /// The sequence number of the stable checkpoint, in an epoch that began at `start`.
    pub fn stable_seq(&self, start: Seq) -> Seq {
        self.stable.as_ref().map_or(start, CheckpointCertificate::seq)
    }
}

/// The message with which a primary starts its view. It contains the view-changes that prove which
/// batches the view must start with.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct NewView {
    /// The new view.
    pub view: View,
    /// The primary.
    pub by: ReplicaId,
    /// View-changes of a quorum, in ascending order of replicas.
    pub view_changes: List<Signed<ViewChange>>,
    /// The pre-prepares that follow from the view-changes, in ascending order (VC-9).
    pub pre_prepares: List<Signed<PrePrepare>>,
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

impl ReceiptBody {
    /// Whether both receipts agree in everything but the signer.
    pub fn has_equal_content(&self, other: &ReceiptBody) -> bool {
        ReceiptBody { by: self.by, ..*other } == *self
    }
}

macro_rules! body {
    ($type:ty, $tag:literal, $is_vote:literal, $self:ident => $author:expr $(, $key:expr)?) => {
        impl Body for $type {
            const TAG: Tag = *$tag;
            const IS_VOTE: bool = $is_vote;

            fn author(&$self) -> Author {
                $author
            }
            $(
                fn named_key(&$self) -> Option<PublicKey> {
                    Some($key)
                }
            )?
        }
    };
}

impl Body for Request {
    const TAG: Tag = *b"quorate1 request";
    const IS_VOTE: bool = false;

    fn author(&self) -> Author {
        Author::Client(self.client)
    }

    fn named_key(&self) -> Option<PublicKey> {
        Some(self.key)
    }

    fn statement(&self, domain: SigningDomain) -> Vec<u8> {
        crypto::statement(&Self::TAG, domain, &self.abridged())
    }
}

body!(NextKey, b"quorate1 new key", false, self => Author::Replica(self.replica), self.identity);
body!(TimerReport, b"quorate1 timers_", false, self => Author::Replica(self.replica), self.identity);
body!(PrePrepare, b"quorate1 propose", true, self => Author::Replica(self.by));
body!(Prepare, b"quorate1 prepare", true, self => Author::Replica(self.by));
body!(Commit, b"quorate1 commit_", true, self => Author::Replica(self.by));
body!(Checkpoint, b"quorate1 checkpt", true, self => Author::Replica(self.by));
body!(ViewChange, b"quorate1 viewchg", true, self => Author::Replica(self.by));
body!(NewView, b"quorate1 newview", true, self => Author::Replica(self.by));
body!(ReceiptBody, b"quorate1 receipt", true, self => Author::Replica(self.by));
body!(Confirmation, b"quorate1 confirm", true, self => Author::Replica(self.by));
