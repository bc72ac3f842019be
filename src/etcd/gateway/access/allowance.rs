//! What a stranger may send and ask on one connection, until it has shown a token or a certificate.
//!
//! HTTP/2 turns a dozen bytes into a stream that takes kilobytes, and lets a client ask without
//! reading the answers. Limiting each such trick would be endless, so we limit what we read at all.

use futures_util::task::AtomicWaker;
use quorate_net::strangers::Stranger;
use std::task::{Context, Poll};
use tokio::sync::watch;

/// The longest login fits, also in JSON.
const MAX_BYTES: usize = 16 << 10;

/// Counts the streams of HTTP/2. With HTTP/1, a stranger's first response ends the connection.
const MAX_STREAMS: usize = 32;

/// Streams are counted after they were read, so one read must not bring many.
const MAX_READ_BYTES: usize = 128;

#[derive(Default)]
struct Spent {
    bytes: usize,
    streams: usize,
}

impl Spent {
    fn is_half(&self) -> bool {
        self.bytes > MAX_BYTES / 2 || self.streams > MAX_STREAMS / 2
    }

    fn is_all(&self) -> bool {
        self.bytes >= MAX_BYTES || self.streams > MAX_STREAMS
    }
}

pub(crate) struct Allowance {
    stranger: Stranger,
    spent: watch::Sender<Spent>,
    /// Waits while the allowance is used up.
    reader: AtomicWaker,
}

impl Allowance {
    pub(crate) fn new(stranger: Stranger) -> Allowance {
        Allowance { stranger, spent: watch::Sender::default(), reader: AtomicWaker::new() }
    }

    pub(crate) fn stranger(&self) -> &Stranger {
        &self.stranger
    }

    /// Lets the caller stay for as long as it likes, and ask as much.
    pub(super) fn lift(&self) {
        self.stranger.trust();
        self.reader.wake();
    }

    pub(crate) fn is_lifted(&self) -> bool {
        self.stranger.is_trusted()
    }

    /// How many bytes may be read now; none for any number.
    ///
    /// When the allowance is used up, reading pauses instead of failing. An honest client may have
    /// sent a large value right behind its token, which we have not looked at yet.
    pub(crate) fn poll_readable(&self, context: &Context<'_>) -> Poll<Option<usize>> {
        if self.is_lifted() {
            return Poll::Ready(None);
        }
        if !self.is_used_up() {
            return Poll::Ready(Some(MAX_READ_BYTES));
        }
        self.reader.register(context.waker());
        // Another thread may have lifted it before the waker was there.
        if self.is_lifted() { Poll::Ready(None) } else { Poll::Pending }
    }

    pub(crate) fn spend(&self, bytes: usize, streams: usize) {
        self.spent.send_modify(|spent| {
            spent.bytes += bytes;
            spent.streams += streams;
        });
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.spent.borrow().is_all()
    }

    /// Waits until half is spent. An honest client then has time to move to a new connection.
    pub(crate) async fn half_spent(&self) {
        // The sender is ours, so there is no error.
        let _ = self.spent.subscribe().wait_for(Spent::is_half).await;
    }
}
