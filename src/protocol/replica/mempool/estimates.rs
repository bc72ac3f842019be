//! Estimates the cost of a request before it is executed (SC-3).
//!
//! For plain puts, the work follows from the request's size. But a short transaction may sort a
//! thousand values, and only its execution shows that. So we expect the next operations in a
//! client's queue to cost as much as its last ones.

use super::pool::{Requester, requester_of};
use quorate_execution::ExecutedItem;
use quorate_state::work::{FREE_WORK, Work};
use std::collections::BTreeMap;

/// The work that one byte of a request causes at a replica, from receiving it to writing it to
/// disk.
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

/// The extra work to expect for each operation, beyond that of a plain put. Only queues whose
/// recent operations were more expensive than plain puts have an entry.
#[derive(Default)]
pub(super) struct Estimates(BTreeMap<Requester, Work>);

impl Estimates {
    pub(super) fn work(&self, requester: Requester, size: RequestSize) -> Work {
        let extra = self.0.get(&requester).copied().unwrap_or_default();
        size.plain_work().plus(extra.times(size.operations))
    }

    /// Updates the estimate for a request's queue with the work that executing the request really
    /// took.
    pub(super) fn learn(&mut self, request: &ExecutedItem) {
        let requester = requester_of(request.key);
        let extra = request.work.minus(RequestSize::of_executed(request).plain_work());
        let extra_each = Work(extra.0 / request.operations.max(1));

        // The estimate falls by at most half with each request. Otherwise a client could reset it
        // with one cheap request, and then get many expensive ones proposed at once.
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
