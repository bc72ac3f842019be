//! Receipts: proofs for others that an operation was executed (CL-11).
//!
//! A receipt has the client's signed request, the result, and the signatures of `Q` replicas. The
//! genesis is enough to verify it, offline and years later: at most `f` of the `Q` are faulty.
//! The replicas signed in one epoch. The epoch proofs from epoch 0 prove their keys (EP-9).
//!
//! It proves that the operation was executed as this client, under its session and number, at this
//! place in the order and this agreed time, with this result. It does not prove that nothing
//! changed later. The result may say that the service refused the operation.
//! `docs/spec/receipt-format.md` specifies the format.

use crate::epoch_proofs::{explain, verifier_after};
use bincode::{Decode, Encode};
use quorate_core::crypto::{Check, ClusterId, PublicKey, Scheme};
use quorate_core::format::{Format, VersionError};
use quorate_core::name::Name;
use quorate_core::types::{
    ClientId, Digest, Epoch, ReplicaId, RequestNumber, Seq, SessionId, Timestamp,
};
use quorate_core::wire::{self, Blob, List, Malformed};
use quorate_message::{
    DropReason, EpochProof, ReceiptCertificate, Request, Signable, Signed, Verifier,
};

/// The proof that an operation was executed, to be saved and shown to others.
///
/// Nothing in it has been verified yet.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Receipt {
    /// The cluster for which all have signed.
    pub cluster: ClusterId,
    /// The digest of the genesis without the replicas' voting keys and names. With it, a verifier
    /// derives the cluster id from the keys that it uses (ID-2).
    pub genesis_details: Digest,
    /// The client's request, with the operation among others.
    pub request: Signed<Request>,
    /// The result of the operation, in the service's encoding.
    pub result: Blob,
    /// The epoch proofs from epoch 0 to the epoch in which the replicas signed.
    pub epoch_proofs: List<EpochProof>,
    /// The signatures of the replicas.
    pub certificate: ReceiptCertificate,
}

impl Receipt {
    /// Encodes the receipt for a file or a message.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Format::Receipt.header().into_bytes();
        wire::encode_into(self, &mut bytes);
        bytes
    }

    /// Decodes a receipt. Does not verify it.
    pub fn from_bytes(bytes: &[u8]) -> Result<Receipt, ReceiptFormatError> {
        let content = Format::Receipt.strip_header(bytes)?.ok_or(ReceiptFormatError::NoHead)?;
        wire::decode(content, wire::MAX_BYTES).map_err(ReceiptFormatError::Malformed)
    }
}

/// The operation with this number in a request.
fn operation(request: &Request, number: RequestNumber) -> Option<&Blob> {
    let index = number.0.checked_sub(request.first.0)?;
    request.operations.get(usize::try_from(index).ok()?)
}

/// Why bytes cannot be decoded as a receipt.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReceiptFormatError {
    /// The bytes do not start like a receipt.
    #[error("this is no receipt; check the name of the file")]
    NoHead,
    /// The receipt has another protocol version. It may be valid.
    #[error(transparent)]
    OtherVersion(#[from] VersionError),
    /// The bytes after the head are damaged.
    #[error("this receipt is damaged: part of the file is missing or was changed ({0})")]
    Malformed(Malformed),
}

/// The facts that a receipt proves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProvedOperation {
    pub cluster: ClusterId,
    /// Whether the cluster began with a restore. Its first data, clients and recorded consents are
    /// then whatever its founders put into it.
    pub is_cluster_restored: bool,
    /// Whether the verifier knows that a restored cluster has replaced this one.
    pub is_cluster_replaced: bool,
    /// The epoch in which the replicas signed.
    pub epoch: Epoch,
    /// The last number of that epoch, if the cluster file proves that the epoch has ended.
    pub epoch_end: Option<Seq>,
    /// The client as which the operation was executed.
    pub client: ClientId,
    /// The name of that client, which no other one has or had.
    pub client_name: Name,
    /// The party that owns the client, and alone can give it keys (CM-6). None if it has no owner.
    pub party: Option<Name>,
    /// The key that signed the request. It was one of the client's then.
    pub key: PublicKey,
    /// The session of the process that sent the operation.
    pub session: SessionId,
    /// The process's number for the operation.
    pub number: RequestNumber,
    /// The sequence number of the batch that executed it.
    pub seq: Seq,
    /// The agreed time of that batch. It is near the replicas' clocks (NC-6).
    pub time: Timestamp,
    /// The operation, in the service's encoding.
    pub operation: Blob,
    /// The result, in the service's encoding.
    pub result: Blob,
    /// The replicas that signed.
    pub voters: Vec<ReplicaId>,
    /// Their names in that epoch.
    pub voter_names: Vec<Name>,
}

/// Why a receipt proves nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidReceipt {
    /// The receipt names another cluster.
    #[error("the receipt belongs to another cluster, {}, or was changed: check the cluster file and its id", .0.0)]
    OtherCluster(ClusterId),
    /// The receipt's digest of the genesis does not lead to its cluster id.
    #[error("the digest of the genesis is wrong: the receipt was changed")]
    OtherGenesis,
    /// The key that the request names did not sign it.
    #[error("the client's signature is invalid: the receipt was changed")]
    Request,
    /// The epoch proofs do not prove the keys of an epoch.
    #[error("the epoch proofs are invalid ({0:?}): the receipt {cause}", cause = explain(*.0))]
    EpochProofs(DropReason),
    /// The certificate of the replicas is invalid.
    #[error("the replicas' signatures are invalid ({0:?}): the receipt {cause}", cause = explain(*.0))]
    Certificate(DropReason),
    /// The replicas certified an operation of another client.
    #[error(
        "client {requested_by} signed the request, but the replicas signed for client {certified_for}"
    )]
    OtherClient {
        /// The client that signed the request.
        requested_by: ClientId,
        /// The client that the replicas signed for.
        certified_for: ClientId,
    },
    /// The replicas certified a number that the request does not have.
    #[error("the replicas signed for number {0}, but the request has no operation with it")]
    OtherNumber(RequestNumber),
    /// The replicas certified another operation, session or key.
    #[error("another operation than the one in the request was executed under number {0}")]
    OtherOperation(RequestNumber),
    /// The replicas certified another result.
    #[error("the replicas signed another result: the receipt was changed")]
    OtherResult,
}

/// Checks the signatures of a receipt, and returns what they cover. The verifier is that of epoch
/// 0.
///
/// This is only the first step of [`verify`](crate::verify), because a genuine receipt may be about
/// something else than its sender claims.
pub fn authenticate<S: Scheme>(
    verifier: &Verifier<S>,
    receipt: &Receipt,
) -> Result<ProvedOperation, InvalidReceipt> {
    let Receipt { cluster, genesis_details, request, result, epoch_proofs, certificate } = receipt;
    if *cluster != verifier.epoch().cluster() {
        return Err(InvalidReceipt::OtherCluster(*cluster));
    }
    if *genesis_details != verifier.epoch().genesis().details() {
        return Err(InvalidReceipt::OtherGenesis);
    }
    let verifier = verifier_after(verifier, epoch_proofs).map_err(InvalidReceipt::EpochProofs)?;
    let key = require_signature(&verifier, request)?;
    let certificate = verifier.verify(certificate.clone()).map_err(InvalidReceipt::Certificate)?;
    let requested_by = request.body.client;
    let certified_for = certificate.claim().client;
    if requested_by != certified_for {
        return Err(InvalidReceipt::OtherClient { requested_by, certified_for });
    }
    let number = certificate.claim().number;
    let operation = operation(&request.body, number).ok_or(InvalidReceipt::OtherNumber(number))?;
    if request.body.digest_of(operation) != certificate.claim().operation {
        return Err(InvalidReceipt::OtherOperation(number));
    }
    if Digest::of(result) != certificate.claim().result {
        return Err(InvalidReceipt::OtherResult);
    }
    let epoch = verifier.epoch();
    let names = certificate.claim().names;
    let client_name = names.client().ok_or(InvalidReceipt::Certificate(DropReason::Malformed))?;
    Ok(ProvedOperation {
        cluster: epoch.cluster(),
        // The cluster id covers the origin. The store's own mark of a restore depends on the
        // restored data, so the author of that data could remove it (HI-5).
        is_cluster_restored: epoch.genesis().origin.is_some(),
        is_cluster_replaced: false,
        epoch: epoch.number(),
        epoch_end: epoch.proven_end(),
        client: certified_for,
        key,
        client_name,
        party: names.party(),
        session: request.body.session,
        number,
        seq: certificate.claim().seq,
        time: certificate.claim().time,
        operation: operation.clone(),
        result: result.clone(),
        voters: certificate.voters().collect(),
        voter_names: epoch.names_of(certificate.voters()),
    })
}

/// Returns the key that signed the request.
///
/// The limits of requests are not checked. They protect the replicas, whose certificate already
/// proves that they executed the operation.
fn require_signature<S: Scheme>(
    verifier: &Verifier<S>,
    request: &Signed<Request>,
) -> Result<PublicKey, InvalidReceipt> {
    // Anybody can sign for a weak key, and no client has one.
    let key = request.body.key.listed().map_err(|_| InvalidReceipt::Request)?;
    let statement = request.body.statement(verifier.epoch().cluster().domain());
    let check = Check { key, statement, signature: request.signature };
    if verifier.scheme().verify(&check) { Ok(key) } else { Err(InvalidReceipt::Request) }
}
