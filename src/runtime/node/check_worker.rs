//! The worker thread that checks clients' signatures in large batches. Meanwhile the event loop
//! handles other messages.

use super::current_verifier::CurrentVerifier;
use super::event::Event;
use super::inbox::Inbox;
use quorate_message::UnverifiedBatch;
use std::sync::{Arc, mpsc};

/// Maximum signatures that the event loop checks itself. For so few, waking the thread would take
/// as long.
const MAX_CHECKED_IN_LOOP: usize = 16;

/// The event loop's handle. The queue is bounded, because the replica submits at most one batch for
/// each number in its window.
pub(super) struct CheckWorker {
    queue: mpsc::Sender<Vec<UnverifiedBatch>>,
}

impl CheckWorker {
    /// Starts the thread. It ends when the handle is dropped.
    pub(super) fn start(
        name: String,
        verifier: Arc<CurrentVerifier>,
        inbox: Arc<Inbox<Event>>,
    ) -> std::io::Result<CheckWorker> {
        let (queue, submitted) = mpsc::channel::<Vec<UnverifiedBatch>>();
        let run = move || {
            for batches in submitted {
                let checked = verifier.get().check_all(batches);
                checked.into_iter().for_each(|batch| inbox.put_urgent(Event::BatchChecked(batch)));
            }
        };
        std::thread::Builder::new().name(name).spawn(run)?;
        Ok(CheckWorker { queue })
    }

    /// Passes the batches to the thread. Returns them if the event loop should check them itself.
    pub(super) fn submit(&self, batches: Vec<UnverifiedBatch>) -> Vec<UnverifiedBatch> {
        let signatures: usize = batches.iter().map(UnverifiedBatch::signatures).sum();
        if signatures <= MAX_CHECKED_IN_LOOP {
            return batches;
        }
        self.queue.send(batches).map_or_else(|unsent| unsent.0, |()| Vec::new())
    }
}
