//! The clocks, threads and counters that a server gets from its caller.

use quorate_core::types::{Principal, Span};
use quorate_message::DropReason;
use quorate_replica::Now;
use std::pin::Pin;

pub type Sleep = Pin<Box<dyn Future<Output = ()> + Send>>;

pub trait Platform: Send + Sync {
    fn now(&self) -> Now;

    /// CPU time used by the calling thread. It includes neither pauses nor the time of other
    /// processes.
    fn cpu_time(&self) -> Span;

    fn sleep(&self, span: Span) -> Sleep;

    /// Follows each piece of a worker's work. The simulator lets its estimated time pass here.
    fn spend(&self, _work: Span) -> Sleep {
        Box::pin(async {})
    }

    /// Runs work on another thread.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);

    /// Runs work on a thread that yields to all others (LI-2). It gets one piece at a time.
    fn spawn_spare(&self, work: Box<dyn FnOnce() + Send>) {
        self.spawn_blocking(work);
    }

    /// Counts a message that was rejected before it reached the replica.
    fn count_rejected(&self, _from: Principal, _reject: DropReason) {}

    /// Counts a message that has waited, because its sender was beyond its budget.
    fn count_throttled(&self, _from: Principal) {}

    /// Counts a relayed request that exceeded its budget or queue.
    fn count_dropped_relay(&self) {}
}
