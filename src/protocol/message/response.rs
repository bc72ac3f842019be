//! Size limits and header checks that a client applies to a replica's message before decoding it
//! (LI-7).

use crate::stream::{MAX_CREDIT, StreamId};
use crate::verify::MAX_EPOCH_PROOFS;
use crate::{DropReason, Parameters};
use bincode::Decode;
use quorate_core::Frozen;
use quorate_core::types::{ClientId, Committee, Nonce, RequestNumber};
use quorate_core::wire::{self, Malformed};

/// A replica stops adding batches to its response to a ledger query once the response has this many
/// bytes.
pub const LEDGER_BATCHES_BYTES: Frozen<usize> = 1 << 20;

/// Bytes reserved for the small fields of a response, such as certificates.
const SLACK_BYTES: Frozen<u64> = 128 << 10;

/// An upper bound for the bytes that each member adds to an epoch proof with its name, keys,
/// address and signature.
const EPOCH_PROOF_BYTES_PER_MEMBER: Frozen<u64> = 1 << 10;

/// The maximum number of bytes that later protocol versions may append to the configuration in an
/// epoch proof (EP-22).
const MAX_FURTHER_BYTES: Frozen<usize> = 4 << 10;

/// The kind of a [`ToClient`](crate::ToClient), and the fields that say what it responds to.
///
/// The variants are in the same order as those of `ToClient`, and begin with the same fields. A
/// `ResponseHead` can therefore be decoded from the first bytes of a message, which lets a client
/// drop a large response that it has not asked for at almost no cost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Decode)]
pub enum ResponseHead {
    Reply(ClientId, RequestNumber),
    ReadAnswer(RequestNumber),
    NotReady,
    Refused,
    Session,
    Receipt,
    EpochProofs,
    Confirmed,
    Marker,
    Ledger(Nonce),
    Page(StreamId),
    Tentative(ClientId, RequestNumber),
}

impl ResponseHead {
    /// Decodes the beginning of a frame.
    pub fn of(frame: &[u8]) -> Result<ResponseHead, Malformed> {
        wire::decode_beginning(frame)
    }
}

impl DropReason {
    /// Whether this reason means that a response contained a forged signature, certificate or
    /// proof. A correct replica may be late, behind or in another epoch, but it never sends a
    /// forgery.
    pub fn is_forgery(self) -> bool {
        matches!(
            self,
            DropReason::BadSignature | DropReason::BadCertificate | DropReason::BadEpochProof
        )
    }
}

impl Parameters {
    /// Maximum bytes of a message from a correct replica to a client.
    pub fn max_response_bytes(&self, committee: Committee) -> usize {
        // A watch event that includes the key's previous value may be twice as large as a result.
        let data = self.result_bytes.saturating_mul(2);
        // A replica adds entries to a page of watch events or a ledger response until it reaches a
        // target size, so the message can exceed that target by one entry of the maximum size.
        let filled = MAX_CREDIT.max(LEDGER_BATCHES_BYTES as u64);
        let largest = data.max(self.batch_bytes).saturating_add(filled);
        let epoch_proofs = (MAX_EPOCH_PROOFS * max_epoch_proof_bytes(committee)) as u64;
        let bytes = largest.max(epoch_proofs).saturating_add(SLACK_BYTES);
        usize::try_from(bytes).unwrap_or(usize::MAX).min(wire::MAX_BYTES)
    }
}

/// An upper bound for the bytes of the proof of an epoch with these members.
pub fn max_epoch_proof_bytes(committee: Committee) -> usize {
    committee.size() * EPOCH_PROOF_BYTES_PER_MEMBER as usize + MAX_FURTHER_BYTES
}
