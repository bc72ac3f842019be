//! What a stranger may send and ask on one connection, until it has shown a token or a certificate.
//!
//! HTTP/2 turns a dozen bytes into a stream that takes kilobytes, and lets a client ask without
//! reading the answers. Limiting each such trick would be endless, so we limit what we read at all.

use futures_util::task::AtomicWaker;
use quorate_net::strangers::Stranger;
use std::task::{Context, Poll};
use tokio::sync::watch;

struct Limits {
    bytes: usize,
    /// Of HTTP/2. With HTTP/1, a stranger's first response ends the connection.
    streams: usize,
    /// Streams are counted after they were read, so one read must not bring many.
    read_bytes: usize,
}

/// The longest login fits, also in JSON.
const WITHOUT_TOKEN: Limits = Limits { bytes: 16 << 10, streams: 32, read_bytes: 128 };

/// A client may have sent many calls before it hears that it must log in again. The bytes are twice
/// the window of a connection.
const WITH_EXPIRED_TOKEN: Limits = Limits { bytes: 8 << 20, streams: 1_024, read_bytes: 4_096 };

#[derive(Default)]
struct Spent {
    bytes: usize,
    streams: usize,
    has_expired_token: bool,
}

impl Spent {
    fn limits(&self) -> Limits {
        if self.has_expired_token { WITH_EXPIRED_TOKEN } else { WITHOUT_TOKEN }
    }

    fn is_half(&self) -> bool {
        self.bytes > self.limits().bytes / 2 || self.streams > self.limits().streams / 2
    }

    fn is_all(&self) -> bool {
        self.bytes >= self.limits().bytes || self.streams > self.limits().streams
    }
}

pub(crate) struct ReadLimit {
    stranger: Stranger,
    spent: watch::Sender<Spent>,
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

    /// Notes an expired token. Its holder stays a stranger, because it may have been stolen.
    pub(super) fn extend(&self) {
        self.spent.send_modify(|spent| spent.has_expired_token = true);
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
        Poll::Ready(Some(self.spent.borrow().limits().read_bytes))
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
