//! The socket below rustls.

use super::Account;
use super::records::{Cursor, Record};
use bytes::{Buf, Bytes};
use rustls::PeerMisbehaved;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::coop;

/// Completes at most one record with each read, and charges for it at the next read. rustls reads
/// again only after it has accepted that record, and all its data has been taken.
pub(super) struct MeteredSocket {
    stream: TcpStream,
    cursor: Cursor,
    /// Bytes that have arrived together with an earlier record.
    held_back: Bytes,
    /// The latest record, until it is charged.
    latest: Option<Record>,
    account: Account,
    has_failed: bool,
}

impl MeteredSocket {
    pub(super) fn new(stream: TcpStream) -> MeteredSocket {
        MeteredSocket {
            stream,
            cursor: Cursor::default(),
            held_back: Bytes::new(),
            latest: None,
            account: Account::default(),
            has_failed: false,
        }
    }

    pub(super) fn into_stream(self) -> TcpStream {
        self.stream
    }

    pub(super) fn charge_to(&mut self, account: Account) {
        self.account = account;
    }

    pub(super) fn on_data(&mut self, bytes: usize) {
        if let Some(record) = &mut self.latest {
            record.data_bytes += bytes;
        }
    }

    /// Ends all reading and charging, because anybody may have sent a record that rustls has
    /// refused. Returns the error for the caller.
    pub(super) fn on_error(&mut self, error: io::Error) -> io::Error {
        self.has_failed = true;
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            // rustls ends the plainest floods by itself, before any account is overdrawn. It has
            // authenticated the records that it has counted.
            Some(rustls::Error::PeerMisbehaved(
                PeerMisbehaved::TooManyEmptyFragments
                | PeerMisbehaved::TooManyKeyUpdateRequests
                | PeerMisbehaved::TooManyWarningAlertsReceived,
            )) => io::Error::other(self.account.report_flood()),
            _ => error,
        }
    }

    /// Returns how many of these bytes rustls may have now.
    fn pass(&mut self, bytes: &[u8]) -> usize {
        let (passed, record) = self.cursor.pass_one_record(bytes);
        self.latest = record;
        passed
    }
}

impl AsyncRead for MeteredSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.has_failed {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        }
        if let Some(record) = self.latest.take()
            && let Some(waste) = record.waste()
        {
            self.account.charge(waste).map_err(io::Error::other)?;
            // Without data, rustls would read on, and keep the thread. It would also read beyond
            // the end of a handshake, before the caller has said whose account pays for that.
            if record.data_bytes == 0 {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
        }

        if self.held_back.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            let arrived = &buffer.filled()[start..];
            let passed = self.pass(arrived);
            self.held_back = Bytes::copy_from_slice(&arrived[passed..]);
            buffer.set_filled(start + passed);
        } else {
            // Counts as a read, so that tokio lets other tasks run between many small records.
            ready!(coop::poll_proceed(context)).made_progress();
            let mut held_back = std::mem::take(&mut self.held_back);
            let passed = self.pass(&held_back[..held_back.len().min(buffer.remaining())]);
            buffer.put_slice(&held_back[..passed]);
            held_back.advance(passed);
            self.held_back = held_back;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MeteredSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
