//! Gives the server real clocks and threads.

use super::NodeError;
use super::clock::Clock;
use super::metrics::Metrics;
use super::start::thread_error;
use quorate_core::types::{Principal, Span};
use quorate_driver::{Platform, Sleep};
use quorate_message::DropReason;
use quorate_net::strangers::thread_cpu_time;
use quorate_replica::Now;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;

pub(super) struct System {
    pub(super) clock: Clock,
    pub(super) metrics: Arc<Metrics>,
    pub(super) spare_thread: SpareThread,
}

/// The niceness of the spare thread. Beside a busy thread, it gets a tenth of a core. With much
/// less, a sender would wait longer for work that it has begun there than for its budget.
const SPARE_NICENESS: i32 = 10;

/// The thread for the work of senders beyond their budgets (LI-2). It ends when this is dropped.
pub(super) struct SpareThread(mpsc::Sender<Box<dyn FnOnce() + Send>>);

impl SpareThread {
    pub(super) fn start(name: String) -> Result<SpareThread, NodeError> {
        let (sender, pieces) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        let run = move || {
            // If this fails, the work is still limited to one thread.
            quorate_os::lower_priority_of_thread(SPARE_NICENESS);
            for work in pieces {
                // Whoever waits for the result notices a panic, as with any other thread's work.
                let _ = catch_unwind(AssertUnwindSafe(work));
            }
        };
        std::thread::Builder::new().name(name).spawn(run).map_err(thread_error)?;
        Ok(SpareThread(sender))
    }
}

impl Platform for System {
    fn now(&self) -> Now {
        self.clock.now()
    }

    fn cpu_time(&self) -> Span {
        thread_cpu_time()
    }

    fn sleep(&self, span: Span) -> Sleep {
        Box::pin(tokio::time::sleep(span.into()))
    }

    /// Lets a busy worker notice that the node stops.
    fn spend(&self, _: Span) -> Sleep {
        Box::pin(tokio::task::consume_budget())
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }

    fn spawn_spare(&self, work: Box<dyn FnOnce() + Send>) {
        self.spare_thread.0.send(work).expect("the thread runs while it has a sender");
    }

    fn count_rejected(&self, from: Principal, reject: DropReason) {
        self.metrics.count_rejected(from.into(), reject);
    }

    fn count_throttled(&self, from: Principal) {
        self.metrics.count_throttled(from.into());
    }

    fn count_dropped_relay(&self) {
        self.metrics.dropped_relayed_requests.inc();
    }
}

/// Runs a worker on a thread of its own. The returned future ends if the worker panics, and stops
/// the worker when it is dropped.
pub(super) fn start_worker(
    name: String,
    work: impl Future<Output = ()> + Send + 'static,
) -> Result<impl Future<Output = ()>, NodeError> {
    let (mut running, ended) = oneshot::channel::<()>();
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("timers need no resources").block_on(async {
            tokio::select! {
                () = work => {}
                () = running.closed() => {}
            }
        });
    };
    std::thread::Builder::new().name(name).spawn(run).map_err(thread_error)?;
    Ok(async { _ = ended.await })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// The node fails when this future ends.
    #[tokio::test]
    async fn panic_of_a_worker_is_noticed() {
        let (trigger, triggered) = oneshot::channel::<()>();
        let work = async { triggered.await.expect("on purpose") };
        let mut ended = Box::pin(start_worker("worker".into(), work).expect("a thread"));
        assert!(tokio::time::timeout(Duration::ZERO, &mut ended).await.is_err());
        drop(trigger);
        ended.await;
    }

    /// A sender pays nothing while the machine is paused or runs other processes.
    #[test]
    fn pause_takes_no_cpu_time() {
        let before = thread_cpu_time();
        let pause = Span::milliseconds(200);
        std::thread::sleep(pause.into());
        assert!(thread_cpu_time().minus(before) < pause);
    }
}
