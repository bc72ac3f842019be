//! Replaces epoch proofs that the disk has lost, before the replica starts (ST-12).
//!
//! Without them, the replica does not know the keys of its epoch, and cannot even verify its log.
//! To start in an earlier epoch instead would be fatal: it would reach its own epoch again, with
//! the same key and without its votes.

use crate::{RawDisk, Record, StartError};
use quorate_core::types::{Digest, Epoch};
use quorate_message::{ActiveEpoch, EpochProof, VerifiedEpochProof, VerifiedGenesis};
use std::sync::Arc;

/// A chain of epoch proofs on its way to the epoch of the log.
///
/// Only its end shows whether a source has lied, so each source needs a clone of its own.
#[derive(Clone)]
pub struct LostProofs {
    chain: Vec<EpochProof>,
    reached: Arc<ActiveEpoch>,
    wanted: Epoch,
    first_state: Digest,
}

impl LostProofs {
    /// Begins with the proofs of the cluster file. None if the disk has all that its log needs.
    pub fn of(
        disk: &RawDisk,
        genesis: &Arc<VerifiedGenesis>,
    ) -> Result<Option<LostProofs>, StartError> {
        let (wanted, first_state) = Record::beginning_of(&disk.records);
        if disk.epoch_proofs.len() as u64 >= wanted.0 {
            return Ok(None);
        }
        let reached = ActiveEpoch::first(Arc::clone(genesis));
        let lost = LostProofs { chain: Vec::new(), reached, wanted, first_state };
        lost.extend(genesis.proven_epochs()).map(Some).ok_or(StartError::OtherEpochs)
    }

    /// The epoch whose successors are missing, if any are.
    pub fn missing_after(&self) -> Option<&Arc<ActiveEpoch>> {
        Some(&self.reached).filter(|reached| reached.number() < self.wanted)
    }

    /// Adds proofs that follow that epoch. Returns nothing if they lead to another state than the
    /// log names: former members may have kept their keys, and signed a second history.
    pub fn extend(mut self, proofs: Vec<VerifiedEpochProof>) -> Option<LostProofs> {
        // We begin any later epoch in the usual way, after the start.
        let missing = self.wanted.0 - self.reached.number().0;
        for VerifiedEpochProof { epoch_proof, epoch } in proofs.into_iter().take(missing as usize) {
            assert_eq!(epoch.previous, self.reached.id(), "the proofs were verified from here on");
            if epoch.number() == self.wanted && epoch_proof.certificate.digest() != self.first_state
            {
                return None;
            }
            self.chain.push(Arc::unwrap_or_clone(epoch_proof));
            self.reached = epoch;
        }
        Some(self)
    }

    /// Completes the contents of the disk. Returns the added proofs, which the caller writes.
    pub fn put_back(self, disk: &mut RawDisk) -> Vec<(Epoch, EpochProof)> {
        assert!(self.missing_after().is_none(), "only a complete chain can be trusted");
        let added = Vec::from_iter((1..).map(Epoch).zip(self.chain).skip(disk.epoch_proofs.len()));
        disk.epoch_proofs.extend(added.iter().map(|(_, proof)| proof.clone()));
        added
    }
}
