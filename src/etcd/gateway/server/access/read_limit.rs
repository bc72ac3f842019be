//! Pauses the reading of a connection whose [`Allowance`] is used up.

use crate::state_machine::access::Allowance;
use futures_util::task::AtomicWaker;
use quorate_core::sync::Mutex;
use quorate_net::strangers::Stranger;
use std::task::{Context, Poll};
use tokio::sync::{Semaphore, SemaphorePermit, watch};

/// The bytes that the strangers of this process share, beyond what each of them is guaranteed.
static SHARED_MEMORY: Semaphore = Semaphore::const_new(48 << 20);

pub(crate) struct ReadLimit {
    stranger: Stranger,
    spent: watch::Sender<Allowance>,
    reserved: Mutex<Option<SemaphorePermit<'static>>>,
    /// Waits while the limit is reached.
    reader: AtomicWaker,
}

impl ReadLimit {
    pub(crate) fn new(stranger: Stranger) -> ReadLimit {
        ReadLimit {
            stranger,
            spent: watch::Sender::default(),
            reserved: Mutex::default(),
            reader: AtomicWaker::new(),
        }
    }

    pub(crate) fn stranger(&self) -> &Stranger {
        &self.stranger
    }

    /// Removes the limits on time, bytes and streams, once the caller has proved who it is.
    pub(super) fn lift(&self) {
        self.stranger.trust();
        self.reserved.lock().take();
        self.reader.wake();
    }

    /// Raises the allowance of a caller that has shown a genuine but expired token.
    pub(super) fn extend(&self) {
        self.spent.send_modify(Allowance::extend);
        self.reader.wake();
    }

    pub(crate) fn is_lifted(&self) -> bool {
        self.stranger.is_trusted()
    }

    /// Waits until the connection may be read.
    ///
    /// When the limit is reached, reading pauses instead of failing. An honest client may have
    /// sent a large value right behind its token, which we have not looked at yet.
    pub(crate) fn poll_readable(&self, context: &Context<'_>) -> Poll<()> {
        if self.is_lifted() {
            return Poll::Ready(());
        }
        // The waker comes before the checks, because another thread may change their outcome.
        self.reader.register(context.waker());
        if self.is_used_up() && !self.is_lifted() {
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    pub(crate) fn spend(&self, bytes: usize, streams: usize) {
        self.spent.send_modify(|spent| {
            spent.spend(bytes, streams);
            if self.reserve(spent.shared_bytes()).is_none() {
                spent.note_lack_of_memory();
            }
        });
    }

    /// Raises this connection's part of the shared memory, if enough of that is free.
    fn reserve(&self, bytes: usize) -> Option<()> {
        let mut reserved = self.reserved.lock();
        // Another thread may just have lifted the limit, and then nobody would return the memory.
        if self.is_lifted() {
            return Some(());
        }
        let missing = bytes - reserved.as_ref().map_or(0, SemaphorePermit::num_permits);
        let more = SHARED_MEMORY.try_acquire_many(missing.try_into().ok()?).ok()?;
        match &mut *reserved {
            Some(reserved) => reserved.merge(more),
            None => *reserved = Some(more),
        }
        Some(())
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.spent.borrow().is_used_up()
    }

    /// Waits until half is spent. An honest client then has time to move to a new connection.
    pub(crate) async fn half_spent(&self) {
        // The sender is ours, so there is no error.
        let _ = self.spent.subscribe().wait_for(Allowance::is_half_spent).await;
    }
}
