//! Pauses the reading of a connection whose [`Allowance`] is used up.

use crate::state_machine::access::Allowance;
use futures_util::task::AtomicWaker;
use quorate_net::strangers::Stranger;
use std::task::{Context, Poll};
use tokio::sync::watch;

pub(crate) struct ReadLimit {
    stranger: Stranger,
    spent: watch::Sender<Allowance>,
    /// Waits while the limit is reached.
    reader: AtomicWaker,
}

impl ReadLimit {
    pub(crate) fn new(stranger: Stranger) -> ReadLimit {
        ReadLimit { stranger, spent: watch::Sender::default(), reader: AtomicWaker::new() }
    }

    pub(crate) fn stranger(&self) -> &Stranger {
        &self.stranger
    }

    /// Lets the caller stay for as long as it likes, and ask as much.
    pub(super) fn lift(&self) {
        self.stranger.trust();
        self.reader.wake();
    }

    /// Notes an expired token.
    pub(super) fn extend(&self) {
        self.spent.send_modify(Allowance::extend);
        self.reader.wake();
    }

    pub(crate) fn is_lifted(&self) -> bool {
        self.stranger.is_trusted()
    }

    /// How many bytes may be read now; none for any number.
    ///
    /// When the limit is reached, reading pauses instead of failing. An honest client may have
    /// sent a large value right behind its token, which we have not looked at yet.
    pub(crate) fn poll_readable(&self, context: &Context<'_>) -> Poll<Option<usize>> {
        if self.is_lifted() {
            return Poll::Ready(None);
        }
        // The waker comes before the checks, because another thread may change their outcome.
        self.reader.register(context.waker());
        if self.is_used_up() && !self.is_lifted() {
            return Poll::Pending;
        }
        Poll::Ready(Some(self.spent.borrow().bytes_per_read()))
    }

    pub(crate) fn spend(&self, bytes: usize, streams: usize) {
        self.spent.send_modify(|spent| spent.spend(bytes, streams));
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
