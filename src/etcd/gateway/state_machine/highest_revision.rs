//! The highest revision in any response of this gateway.
//!
//! An application that has seen a revision must never get an older state from the mirror. Plain
//! writes pass the machine by and must not wait for it, so the methods share this number with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Clone, Default)]
pub(crate) struct Answered(Arc<AtomicU64>);

impl Answered {
    /// Records the revision of a response, which must not have been sent yet. Responses can
    /// overtake each other, so we keep the maximum.
    pub(crate) fn note(&self, revision: u64) {
        self.0.fetch_max(revision, Ordering::Relaxed);
    }

    pub(crate) fn highest(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
