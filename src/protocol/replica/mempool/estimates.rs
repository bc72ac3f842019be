//! How much work a request will probably be, before it is executed (SC-3).
//!
//! The size tells that for plain puts. But a short transaction may sort a thousand values, and only
//! its execution shows that. So we expect a queue's next operations to be like its last ones.

use super::pool::{Requester, requester_of};
use quorate_execution::ExecutedItem;
use quorate_state::work::{FREE_WORK, Work};
use std::collections::BTreeMap;

/// What a byte costs a replica, from its socket to its disk.
const BYTE: Work = Work(6);

/// The size of one request, or of several together.
#[derive(Clone, Copy, Default)]
pub(super) struct RequestSize {
    pub(super) operations: u64,
    pub(super) bytes: usize,
}

impl RequestSize {
    fn of_executed(request: &ExecutedItem) -> RequestSize {
        RequestSize { operations: request.operations, bytes: request.bytes }
    }

    fn plain_work(self) -> Work {
        FREE_WORK.times(self.operations).plus(BYTE.times(self.bytes as u64))
    }
}

/// For each queue whose operations were lately more work than plain puts: by how much each.
#[derive(Default)]
pub(super) struct Estimates(BTreeMap<Requester, Work>);

impl Estimates {
    pub(super) fn work(&self, requester: Requester, size: RequestSize) -> Work {
        let extra = self.0.get(&requester).copied().unwrap_or_default();
        size.plain_work().plus(extra.times(size.operations))
    }

    /// Learns from a request that was newly executed.
    pub(super) fn learn(&mut self, request: &ExecutedItem) {
        let requester = requester_of(request.key);
        let extra = request.work.minus(RequestSize::of_executed(request).plain_work());
        let extra_each = Work(extra.0 / request.operations.max(1));

        // One cheap request must not clear the way for a window full of expensive ones.
        let earlier = self.0.remove(&requester).unwrap_or_default();
        let expected = extra_each.max(Work(earlier.0 / 2));
        if expected > Work(0) {
            self.0.insert(requester, expected);
        }
    }
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::invariants::{Inspection, Invariants};
    use quorate_message::batch::Lane;

    impl Invariants for Estimates {
        fn check_invariants(&self, inspection: &mut Inspection) {
            let Estimates(extra) = self;
            inspection.at_most(
                "estimates of work",
                extra.len(),
                Lane::ALL.len() * inspection.scale.clients,
            );
        }
    }
}
