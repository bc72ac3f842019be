//! Verifies saved epoch proofs, which lead from the genesis to an epoch (EP-9).

use quorate_core::crypto::Scheme;
use quorate_message::{DropReason, EpochProof, Verifier};
use std::sync::Arc;

/// Verifies the epoch proofs from epoch 0 on. Returns the verifier of the epoch to which they lead.
///
/// `first` is the verifier of epoch 0.
pub fn verifier_after<'a, S: Scheme>(
    first: &'a Verifier<S>,
    epoch_proofs: &[EpochProof],
) -> Result<Verifier<&'a S>, DropReason> {
    let last = first.chain(epoch_proofs.to_vec())?.pop();
    let epoch = last.map_or_else(|| Arc::clone(first.epoch()), |last| last.epoch);
    Ok(Verifier::for_epoch(epoch, first.scheme()))
}

/// The likely cause of a rejected receipt or proof, as the end of a sentence about it.
pub(crate) fn explain(reject: DropReason) -> &'static str {
    if reject == DropReason::ContradictsClusterFile {
        "contradicts the end of an epoch that the cluster file proves, so it is forged"
    } else {
        "belongs to another cluster, or was changed"
    }
}
