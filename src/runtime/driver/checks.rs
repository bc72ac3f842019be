//! The worker that checks clients' signatures in large batches. Meanwhile the event loop handles
//! other messages.

use crate::Server;
use crate::budget::cost_of_signatures;
use quorate_core::sync::Mutex;
use quorate_message::{BatchVerdict, UnverifiedBatch};
use quorate_replica::Input;
use std::collections::VecDeque;
use tokio::sync::Notify;

/// The queue is bounded, because the replica submits at most one batch for each number in its
/// window.
#[derive(Default)]
pub(crate) struct Checks {
    queue: Mutex<VecDeque<Vec<UnverifiedBatch>>>,
    filled: Notify,
}

fn count_signatures(batches: &[UnverifiedBatch]) -> usize {
    batches.iter().map(UnverifiedBatch::signatures).sum()
}

impl Server {
    /// Checks small batches immediately, and passes others to the worker.
    pub(crate) fn check_or_submit(&self, batches: Vec<UnverifiedBatch>) -> Vec<BatchVerdict> {
        if count_signatures(&batches) > self.limits.inline_batch_signatures {
            self.checks.queue.lock().push_back(batches);
            self.checks.filled.notify_one();
        } else if !batches.is_empty() {
            return self.verifier().check_all(batches);
        }
        Vec::new()
    }

    /// Runs the worker until the future is dropped. It needs a thread of its own.
    pub async fn run_checks(&self) {
        loop {
            let Some(batches) = self.checks.queue.lock().pop_front() else {
                self.checks.filled.notified().await;
                continue;
            };
            let work = cost_of_signatures(count_signatures(&batches));
            let verdicts = self.verifier().check_all(batches);
            self.platform.spend(work).await;
            for verdict in verdicts {
                self.put_input(Input::BatchChecked(verdict));
            }
        }
    }
}
