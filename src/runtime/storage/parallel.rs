//! Spreads the work of a start over all cores.
//!
//! A pool of threads would stay for the life of the process, although only its start needs one.
//! And the simulator needs the same work on one thread, in order.

use quorate_core::sync::Mutex;
use std::panic::resume_unwind;
use std::thread;

/// How many threads may work at once.
#[derive(Clone, Copy, Debug)]
pub struct Cores(usize);

impl Cores {
    pub const ONE: Cores = Cores(1);

    pub fn all() -> Cores {
        Cores(thread::available_parallelism().map_or(1, usize::from))
    }

    /// Applies `work` to each item, and returns the results in the order of the items.
    pub fn map<T: Send, R: Send>(self, items: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
        let threads = self.0.min(items.len());
        let waiting = Mutex::new(items.into_iter().enumerate());
        let take_next = || waiting.lock().next();
        let work_off = || -> Vec<(usize, R)> {
            std::iter::from_fn(take_next).map(|(index, item)| (index, work(item))).collect()
        };
        let mut results = thread::scope(|scope| {
            let helpers = Vec::from_iter((1..threads).map(|_| scope.spawn(work_off)));
            let mut results = work_off();
            for helper in helpers {
                results.extend(helper.join().unwrap_or_else(|panic| resume_unwind(panic)));
            }
            results
        });
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }
}
