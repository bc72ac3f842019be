//! The meter that counts the work of every service, and its prices (WK-1).
//!
//! Work is logical: a function of the operation and the agreed state. It never depends on caches,
//! digests or snapshots, because replicas would then refuse different operations. The prices are
//! part of the protocol version. `cargo bench -p quorate-benches --bench work` compares them with
//! CPU time.

use super::limits::{DEFAULT_RESULT_BYTES, RequestLimits};
use super::tree::Walk;
use quorate_core::Frozen;
use quorate_core::types::Span;
use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};

/// An amount of work, in nanoseconds of a nominal core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Work(pub u64);

/// The work at which a query is stopped, and an operation or timer expiry of a client without all
/// rights.
pub const CAP: Frozen<Work> = Work(100_000_000);

/// The work after which a batch skips its remaining requests. Its timer reports get as much again.
pub const BATCH_CAP: Frozen<Work> = CAP.times(2);

/// What a batch counts for each byte of a reply. So its replies take about 25 MB at most.
pub(super) const REPLY_BYTE: Frozen<Work> = Work(8);

/// What a batch counts for a command (GV-1), which runs without a meter.
pub(super) const COMMAND: Frozen<Work> = Work(1_000_000);

/// The work of an operation that causes no debt (WK-2). It covers a plain put.
pub const FREE_WORK: Frozen<Work> = Work(30_000);

/// How often a plain put counts a byte of its value: as operation, as new value, as replaced value,
/// and in the history. So many bytes cause no debt.
const FREE_BYTES_EACH: Frozen<u64> = 4;

/// A client may use one eighth of a replica's time.
pub const CLIENT_SHARE: Frozen<u64> = 8;

/// A client with all rights may use half of the time for its ordered operations.
pub(super) const ALL_RIGHTS_SHARE: Frozen<u64> = 2;

/// The base price of any operation, query or timer expiry.
pub const OPERATION: Frozen<Work> = Work(2_000);

/// The price of decoding and checking one part of an operation, or of keeping one item in memory.
pub const ITEM: Frozen<Work> = Work(500);

/// The price of looking up a key, or the start of a range.
pub const READ: Frozen<Work> = Work(250);

/// The price of reading from a value, besides its bytes. Values are scattered in memory.
pub(super) const FETCH: Frozen<Work> = Work(150);

/// The price of writing or removing a key.
pub const WRITE: Frozen<Work> = Work(1_000);

/// The price of passing a branch of the tree.
pub const BRANCH: Frozen<Work> = Work(50);

/// The price of changing a branch for the first time in a batch. The next checkpoint copies and
/// hashes it.
pub const STALE_BRANCH: Frozen<Work> = Work(1_000);

/// The price of a byte of a key that is looked up or written. The tree compares keys nibble by
/// nibble.
pub const KEY_BYTE: Frozen<Work> = Work(2);

/// The price of passing one key while iterating over a range.
pub fn step(key: &[u8]) -> Work {
    Work(50 + key.len() as u64 / 4)
}

/// The price of the branches of a walk that writes nothing.
pub(super) fn of_reading(walk: Walk) -> Work {
    BRANCH.times(walk.branches)
}

/// The price of the branches of a walk that counts keys, which reads half of each one's children on
/// average.
pub(super) fn of_counting(walk: Walk) -> Work {
    of_reading(walk).times(8)
}

/// The price of the branches of a walk that changes them.
pub(super) fn of_writing(walk: Walk) -> Work {
    of_reading(walk).plus(STALE_BRANCH.times(walk.stale_branches))
}

impl Work {
    pub const fn plus(self, other: Work) -> Work {
        Work(self.0.saturating_add(other.0))
    }

    pub const fn minus(self, other: Work) -> Work {
        Work(self.0.saturating_sub(other.0))
    }

    pub const fn times(self, factor: u64) -> Work {
        Work(self.0.saturating_mul(factor))
    }

    /// What the nominal core does in this time.
    pub const fn of_time(time: Span) -> Work {
        Work(time.0).times(1_000)
    }

    /// The time that the nominal core needs.
    pub fn time(self) -> Span {
        Span::microseconds(self.0 / 1_000)
    }
}

/// Counts the work of one operation, query or timer expiry, and stops it at a cap.
///
/// It stops the service by unwinding. So services need no checks, and never see an
/// access fail or return false data.
#[derive(Debug)]
pub struct Meter {
    cap: Cell<Work>,
    spent: Cell<Work>,
    /// The part of `spent` that is bytes of operations, values and results.
    bytes: Cell<u64>,
    /// Further work, which counts only for the batch.
    upkeep: Cell<Work>,
    /// Lets a service stop before it builds a result that would be refused.
    pub(super) max_result_bytes: u64,
}

/// The payload with which a meter unwinds.
struct Exhausted;

impl Meter {
    pub fn new(cap: Work) -> Meter {
        let cap = Cell::new(cap);
        let spent = Cell::new(OPERATION);
        Meter {
            cap,
            spent,
            bytes: Default::default(),
            upkeep: Default::default(),
            max_result_bytes: DEFAULT_RESULT_BYTES,
        }
    }

    pub(super) fn with_limits(cap: Work, limits: &RequestLimits) -> Meter {
        Meter { max_result_bytes: limits.result_bytes, ..Meter::new(cap) }
    }

    /// A meter that never stops the work.
    pub fn without_cap() -> Meter {
        Meter::new(Work(u64::MAX))
    }

    pub fn spent(&self) -> Work {
        self.spent.get()
    }

    pub(super) fn spent_with_upkeep(&self) -> Work {
        self.spent().plus(self.upkeep.get())
    }

    pub(super) fn count_upkeep(&self, work: Work) {
        self.upkeep.set(self.upkeep.get().plus(work));
    }

    /// Runs code that counts on this meter. None if it was stopped at the cap. Later work is not
    /// stopped.
    pub(super) fn run<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let outcome = panic::catch_unwind(AssertUnwindSafe(work));
        self.lift_cap();
        match outcome {
            Ok(result) => Some(result),
            Err(payload) if payload.is::<Exhausted>() => None,
            Err(payload) => panic::resume_unwind(payload),
        }
    }

    /// Counts work. Never call it during a change of the tree, or from a destructor.
    #[inline]
    pub(super) fn count(&self, work: Work) {
        self.spent.set(self.spent().plus(work));
        if self.spent() > self.cap.get() {
            // Unlike a panic, this runs no hook and prints nothing.
            panic::resume_unwind(Box::new(Exhausted));
        }
    }

    #[inline]
    pub(super) fn count_bytes(&self, bytes: usize) {
        self.bytes.set(self.bytes.get().saturating_add(bytes as u64));
        self.count(Work(bytes as u64));
    }

    pub(super) fn lift_cap(&self) {
        self.cap.set(Work(u64::MAX));
    }

    /// The work beyond what is free for an operation of this size (WK-2).
    ///
    /// The size offsets only bytes. Otherwise, padding would buy any other work.
    pub(super) fn excess(&self, operation_bytes: usize) -> Work {
        let free_bytes = self.bytes.get().min(FREE_BYTES_EACH * operation_bytes as u64);
        self.spent().minus(FREE_WORK).minus(Work(free_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meter_stops_only_above_its_cap() {
        for (work, expected) in [(Work(7), Some(())), (Work(8), None)] {
            let meter = Meter::new(OPERATION.plus(Work(7)));
            assert_eq!(meter.run(|| meter.count(work)), expected);
        }
    }

    #[test]
    #[should_panic(expected = "a bug")]
    fn panic_of_a_service_is_not_a_refusal() {
        Meter::new(CAP).run(|| panic!("a bug"));
    }

    #[test]
    fn padding_an_operation_does_not_make_accesses_free() {
        let meter = Meter::new(CAP);
        meter.count_bytes(1 << 20);
        meter.count(FREE_WORK);
        assert_eq!(meter.excess(1 << 20), OPERATION);
    }
}
