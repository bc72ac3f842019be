//! A connection in memory for the targets `http2` and `hpack`.

use futures_util::FutureExt;
use quorate_gateway::fuzzing::inspected;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub const HEADERS: u8 = 1;

/// A size of pieces that splits no input.
pub const WHOLE: usize = 1 << 16;

/// Reads and writes at most `piece_bytes` at a time, and discards what is written.
pub struct Socket<'a> {
    pub unread: &'a [u8],
    pub piece_bytes: usize,
}

/// Returns what the gateway passes on to its HTTP server, until the input ends or reading pauses.
pub fn receive(socket: &mut Socket, is_trusted: bool, buffer_bytes: usize) -> Vec<u8> {
    let mut connection = inspected(socket, is_trusted, |_| {});
    let mut buffer = vec![0; buffer_bytes];
    let mut received = Vec::new();
    while let Some(read) = connection.read(&mut buffer).now_or_never() {
        match read.expect("the socket never fails") {
            0 => break,
            length => received.extend_from_slice(&buffer[..length]),
        }
    }
    received
}

impl AsyncRead for Socket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = self.piece_bytes.min(self.unread.len()).min(out.remaining());
        out.put_slice(&self.unread[..length]);
        self.unread = &self.unread[length..];
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket<'_> {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(self.piece_bytes.min(bytes.len())))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(self.piece_bytes.min(parts.iter().map(|part| part.len()).sum())))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
