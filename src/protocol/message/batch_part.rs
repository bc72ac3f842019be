//! Splits the verification of a batch's signatures into parts that can run on different threads.
//!
//! The verdict is the same as that of [`Verifier::check`], in whichever order the parts finish. A
//! part cannot be cloned, and checking it consumes it, so no part can count twice. There is
//! therefore no [`VerifiedBatch`] before every item has been checked.

use super::drop_reason::DropReason;
use super::epoch::ActiveEpoch;
use super::verified_batch::{BatchVerdict, UnverifiedBatch, VerifiedBatch};
use super::verify::Verifier;
use quorate_core::crypto::Scheme;
use quorate_core::sync::Mutex;
use quorate_core::types::Digest;
use std::ops::Range;
use std::sync::Arc;

/// Some items of a batch whose signatures are not checked yet.
pub struct BatchPart {
    whole: Arc<Whole>,
    items: Range<usize>,
}

/// The batch and the progress of its verification, shared by all parts of the batch.
struct Whole {
    batch: UnverifiedBatch,
    /// All parts are checked for this epoch, even if the next epoch begins before the last part is
    /// checked.
    epoch: Arc<ActiveEpoch>,
    /// The number of unchecked items, or why the batch is invalid.
    unchecked: Mutex<Result<usize, DropReason>>,
}

impl<S: Scheme> Verifier<S> {
    /// Divides a batch into parts of this many items. An empty batch has one part.
    pub fn divide(&self, batch: UnverifiedBatch, size: usize) -> Vec<BatchPart> {
        let count = batch.items().len();
        let unchecked = Mutex::new(Ok(count));
        let whole = Arc::new(Whole { batch, epoch: Arc::clone(self.epoch()), unchecked });
        let part_at =
            |start| BatchPart { whole: Arc::clone(&whole), items: start..count.min(start + size) };
        (0..count.max(1)).step_by(size).map(part_at).collect()
    }
}

impl BatchPart {
    /// The digest of the whole batch.
    pub fn digest(&self) -> Digest {
        self.whole.batch.digest()
    }

    /// The number of items in this part.
    pub fn items(&self) -> usize {
        self.items.len()
    }

    /// Checks this part. Exactly one of a batch's parts returns the verdict on the batch: the first
    /// part that is found invalid or, if all are valid, the last part to finish.
    pub fn check(self, scheme: impl Scheme) -> Option<BatchVerdict> {
        let Whole { batch, epoch, unchecked } = &*self.whole;
        if unchecked.lock().is_err() {
            return None;
        }
        let items = &batch.items()[self.items];
        let checked = Verifier::for_epoch(Arc::clone(epoch), scheme).check_items(items);

        let mut unchecked = unchecked.lock();
        // Another part may have failed meanwhile.
        let before = unchecked.ok()?;
        *unchecked = checked.map(|()| before - items.len());
        let verdict = match *unchecked {
            Ok(0) => Ok(VerifiedBatch::checked(batch.clone())),
            Ok(_) => return None,
            Err(reject) => Err(reject),
        };
        Some(BatchVerdict { epoch: epoch.number(), digest: batch.digest(), verdict })
    }
}
