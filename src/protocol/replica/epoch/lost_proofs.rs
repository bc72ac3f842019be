//! Replaces epoch proofs that the disk has lost, before the replica starts (ST-12).
//!
//! Without the proofs, the replica does not know the keys of its epoch, and cannot even verify its
//! log. Starting in an earlier epoch instead would be unsafe: the replica would reach its own epoch
//! again with the same key but without its votes, and could then contradict them.

use crate::{RawDisk, Record, StartError};
use quorate_core::types::{Digest, Epoch};
use quorate_message::{ActiveEpoch, EpochProof, VerifiedEpochProof, VerifiedGenesis};
use std::sync::Arc;

/// A chain of epoch proofs that is being rebuilt, from the first epoch up to the epoch of the log.
///
/// The log records only the digest of its own epoch's first state, so a forged chain is detected
/// only at its last proof. The caller must therefore keep a separate clone of the chain for each
/// source of proofs. Otherwise one lying source would spoil the proofs from all others.
#[derive(Clone)]
pub struct LostProofs {
    chain: Vec<EpochProof>,
    reached: Arc<ActiveEpoch>,
    wanted: Epoch,
    first_state: Digest,
}

impl LostProofs {
    /// Starts a chain with the proofs in the cluster file. Returns `None` if the disk already has
    /// all the proofs that its log needs.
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

    /// Returns the last epoch that the chain has reached, or `None` if the chain is complete.
    pub fn missing_after(&self) -> Option<&Arc<ActiveEpoch>> {
        Some(&self.reached).filter(|reached| reached.number() < self.wanted)
    }

    /// Appends proofs to the chain. Returns `None` if they reach the log's epoch with a different
    /// first state than the log has recorded. That can happen if former members have kept their
    /// keys, and signed a second history.
    pub fn extend(mut self, proofs: Vec<VerifiedEpochProof>) -> Option<LostProofs> {
        // We ignore proofs beyond the epoch of the log. The replica will begin those epochs in the
        // usual way once it has started.
        let missing = self.wanted.0 - self.reached.number().0;
        for VerifiedEpochProof { epoch_proof, epoch, .. } in
            proofs.into_iter().take(missing as usize)
        {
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

    /// Adds the missing proofs to `disk`, and returns them so that the caller can write them.
    pub fn put_back(self, disk: &mut RawDisk) -> Vec<(Epoch, EpochProof)> {
        assert!(self.missing_after().is_none(), "only a complete chain can be trusted");
        let added = Vec::from_iter((1..).map(Epoch).zip(self.chain).skip(disk.epoch_proofs.len()));
        disk.epoch_proofs.extend(added.iter().map(|(_, proof)| proof.clone()));
        added
    }
}
