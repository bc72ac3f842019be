//! A lock that goes to the oldest connection, and not to the one that has asked first.

use quorate_core::sync::Mutex;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Instant;

/// When the connection arrived, and a number that tells equal times apart.
type Rank = (Instant, u64);

#[derive(Default)]
pub(super) struct Queue(Mutex<State>);

#[derive(Default)]
struct State {
    next_number: u64,
    holder: Option<Rank>,
    waiting: BTreeMap<Rank, Waker>,
}

/// A place in the queue, which is given up when this is dropped.
pub(super) struct QueueEntry<'a> {
    queue: &'a Queue,
    rank: Rank,
}

impl Queue {
    /// Waits until the connection that `arrived` at this time has the lock.
    pub(super) async fn wait(&self, arrived: Instant) -> QueueEntry<'_> {
        let place = self.new_place(arrived);
        poll_fn(|context| {
            let mut state = self.0.lock();
            if *state.holder.get_or_insert(place.rank) == place.rank {
                return Poll::Ready(());
            }
            state.waiting.insert(place.rank, context.waker().clone());
            Poll::Pending
        })
        .await;
        place
    }

    pub(super) fn is_taken(&self) -> bool {
        self.0.lock().holder.is_some()
    }

    fn new_place(&self, arrived: Instant) -> QueueEntry<'_> {
        let mut state = self.0.lock();
        state.next_number += 1;
        QueueEntry { queue: self, rank: (arrived, state.next_number) }
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.0.lock();
        state.waiting.remove(&self.rank);
        if state.holder.take_if(|holder| *holder == self.rank).is_some()
            && let Some((oldest, waker)) = state.waiting.pop_first()
        {
            state.holder = Some(oldest);
            drop(state);
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Context;
    use std::time::Duration;

    #[test]
    fn lock_goes_to_the_oldest_connection_that_still_waits() {
        let queue = Queue::default();
        let context = &mut Context::from_waker(Waker::noop());
        let start = Instant::now();
        let wait = |second| Box::pin(queue.wait(start + Duration::from_secs(second)));
        let holder = wait(9).as_mut().poll(context);
        assert!(holder.is_ready());
        let mut waiting = [3, 2, 1].map(wait);
        assert!(waiting.iter_mut().all(|wait| wait.as_mut().poll(context).is_pending()));

        let [mut newest, mut older, evicted] = waiting;
        drop(holder);
        drop(evicted);
        assert!(newest.as_mut().poll(context).is_pending());
        assert!(older.as_mut().poll(context).is_ready());
        assert!(newest.as_mut().poll(context).is_ready());
    }
}
