//! Makes up for three things that the `h2` crate does below the level of requests.
//!
//! - It resets each stream whose `:authority` is not that of a URI, and etcd accepts any. Clients on
//!   gRPC's C core send all their endpoints there. [`authority`] replaces such values.
//! - It tells nobody when it resets a stream. We find those frames in its output, for the log.
//! - It reads all that has arrived before it hands over the first request. So a stranger's
//!   [`ReadLimit`] must be enforced below it.
//!
//! We only look at the bytes on their way. `h2` still parses and checks everything.

mod authority;
mod frames;

pub(super) use authority::is_placeholder;

use super::access::ReadLimit;
use authority::{PREFACE, Repair};
use frames::{Frame, Scanner};
use h2::Reason;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The codes of a stream reset that show a mistake of the client, and that we therefore log. The
/// other codes end streams in normal operation, for example after a cancellation.
const MISTAKES: [Reason; 4] = [
    Reason::PROTOCOL_ERROR,
    Reason::FLOW_CONTROL_ERROR,
    Reason::FRAME_SIZE_ERROR,
    Reason::REFUSED_STREAM,
];

/// Bytes are counted after they were read, so one read must not bring many.
const STRANGER_READ_BYTES: usize = 4 << 10;

/// A connection of a server. One with HTTP/1 passes unchanged.
pub(super) struct Inspected<S, F> {
    stream: S,
    read_limit: Arc<ReadLimit>,
    repair: Repair,
    /// Counts the streams that the client opens, while the read limit applies. It also scans
    /// HTTP/1, which is harmless because that text never looks like a frame of headers.
    received: Scanner,
    sent: Scanner,
    on_reset: F,
}

impl<S, F: FnMut(u32)> Inspected<S, F> {
    /// `on_reset` gets the error code of each stream that the server resets for a client's mistake.
    pub(super) fn new(stream: S, read_limit: Arc<ReadLimit>, on_reset: F) -> Inspected<S, F> {
        Inspected {
            stream,
            read_limit,
            repair: Repair::default(),
            received: Scanner::after(PREFACE.len()),
            sent: Scanner::default(),
            on_reset,
        }
    }

    fn note_written<'a>(&mut self, parts: impl Iterator<Item = &'a [u8]>, mut written: usize) {
        if !self.repair.is_http2() {
            return;
        }
        for part in parts {
            let length = part.len().min(written);
            self.sent.scan(&part[..length], |frame| match frame {
                Frame::Reset { code } if MISTAKES.contains(&code.into()) => (self.on_reset)(code),
                Frame::Reset { .. } | Frame::Headers => {}
            });
            written -= length;
        }
    }
}

impl<S: AsyncRead + Unpin, F> Inspected<S, F> {
    fn poll_read_allowed(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = Pin::new(&mut self.stream);
        ready!(self.read_limit.poll_readable(context));
        if self.read_limit.is_lifted() {
            return stream.poll_read(context, buffer);
        }

        // We stop after the head of each frame, so a stream is paid for before it takes memory.
        let allowed = self.received.bytes_until_payload().min(STRANGER_READ_BYTES);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(allowed.min(buffer.remaining())));
        ready!(stream.poll_read(context, &mut part))?;
        let length = part.filled().len();
        let mut streams = 0;
        self.received.scan(part.filled(), |frame| streams += usize::from(frame == Frame::Headers));
        self.read_limit.spend(length, streams);
        buffer.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin, F: Unpin> AsyncRead for Inspected<S, F> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let output = self.repair.take_output(buffer.remaining());
            if !output.is_empty() {
                buffer.put_slice(&output);
                return Poll::Ready(Ok(()));
            }
            let start = buffer.filled().len();
            ready!(self.poll_read_allowed(context, buffer))?;
            let input = &buffer.filled()[start..];
            if input.is_empty() || self.repair.is_finished() {
                return Poll::Ready(Ok(()));
            }
            self.repair.push(input);
            buffer.set_filled(start);
        }
    }
}

impl<S: AsyncWrite + Unpin, F: FnMut(u32) + Unpin> AsyncWrite for Inspected<S, F> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.note_written([bytes].into_iter(), written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, parts))?;
        self.note_written(parts.iter().map(|part| &**part), written);
        Poll::Ready(Ok(written))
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
