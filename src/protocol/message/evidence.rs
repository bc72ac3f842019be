//! Evidence: two conflicting bodies signed by the same replica (EV-1).
//!
//! Anybody who has the configuration of the epoch can verify it.

use super::epoch::EpochProof;
use bincode::{Decode, Encode};
use quorate_core::format::{DecodeError, Format};
use quorate_core::wire::{self, List};
use quorate_pbft::Evidence;

/// Evidence together with the epoch proofs that lead to its epoch, so that anyone who has only the
/// genesis can verify it (EP-9).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct SavedEvidence {
    /// The epoch proofs from epoch 0 to the epoch of the evidence.
    pub epoch_proofs: List<EpochProof>,
    pub evidence: Evidence,
}

impl SavedEvidence {
    /// Encodes the record for a file.
    pub fn to_bytes(&self) -> Vec<u8> {
        [Format::Evidence.header().into_bytes(), wire::encode(self)].concat()
    }

    /// Decodes a file without verifying it; `None` if it does not start like an evidence file.
    pub fn from_bytes(bytes: &[u8]) -> Option<Result<SavedEvidence, DecodeError>> {
        Format::Evidence.decode(bytes)
    }
}
