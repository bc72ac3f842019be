//! Reads and writes frames: a length of four bytes, little-endian, and the payload.
//!
//! The length is checked against the limit but not allocated: the buffer grows with the received
//! data (fault D1).

use crate::admission::Permit;
use crate::alarm::Alarm;
use crate::limits::Limits;
use bytes::{Buf, Bytes, BytesMut};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::Instant;

/// The encrypted stream below the frames.
pub type Stream = tokio_rustls::TlsStream<tokio::net::TcpStream>;

/// Size of the length field, in bytes.
const LENGTH_BYTES: usize = 4;

/// Maximum bytes per read: the size of a TLS record.
const READ_BYTES: usize = 16 << 10;

/// Minimum average of the bytes that each read of a long frame returns. Other nodes send several kilobytes.
const MIN_READ_BYTES: usize = 256;

/// Reads of a frame that may be smaller.
const MAX_SMALL_READS: usize = 1_000;

/// Small frames are combined into writes of about this many bytes.
const WRITE_BYTES: usize = 64 << 10;

/// Why a connection can deliver no more frames.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// A frame exceeds the limit of its sender (fault D1).
    #[error("a frame of {claimed} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// The length field.
        claimed: usize,
        /// The sender's limit.
        limit: usize,
    },
    /// The stream ended in the middle of a frame.
    #[error("the connection ended in the middle of a frame")]
    Truncated,
    /// A frame did not arrive in full before its deadline.
    #[error("a frame did not arrive in time: the peer or the network is too slow")]
    TimedOut,
    /// Nothing arrived before the idle timeout.
    #[error("idle timeout: the peer is down, paused or disconnected")]
    Idle,
    /// A frame came in very small pieces, each of which costs time.
    #[error("a frame arrived in too many small pieces")]
    TooManyPieces,
    /// A newer connection has this one's place (fault X5), or the peer has lost its key.
    #[error("a newer connection has its place, or the peer's key is not listed any more")]
    Replaced,
    /// The connection failed.
    #[error("connection error: {0}")]
    Io(#[from] io::Error),
}

/// Reads frames from a stream.
pub struct FrameReader<R = ReadHalf<Stream>> {
    stream: R,
    /// Buffer of a single read, zeroed only once.
    read_buffer: Box<[u8]>,
    buffer: BytesMut,
    limit: usize,
    limits: Limits,
    idle_timeout: Option<Duration>,
    /// Reads since the last complete frame, and for that frame.
    reads: usize,
    reads_of_last: usize,
    /// When the first byte of an incomplete frame arrived.
    frame_start: Option<Instant>,
    /// Since when the stream is idle.
    idle_since: Option<Instant>,
    alarm: Alarm,
    permit: Option<Arc<Permit>>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader of frames with at most `limit` bytes.
    pub fn new(stream: R, limit: usize, limits: Limits) -> FrameReader<R> {
        FrameReader {
            stream,
            read_buffer: vec![0; READ_BYTES].into(),
            buffer: BytesMut::new(),
            limit,
            limits,
            idle_timeout: None,
            reads: 0,
            reads_of_last: 0,
            frame_start: None,
            idle_since: None,
            alarm: Alarm::default(),
            permit: None,
        }
    }

    /// Sets the limits that apply after the handshake.
    pub fn admit(
        &mut self,
        limit: usize,
        idle_timeout: Option<Duration>,
        permit: Option<Arc<Permit>>,
    ) {
        self.limit = limit;
        self.idle_timeout = idle_timeout;
        self.permit = permit;
        // The caller may continue on another runtime, to which the old timer does not belong.
        self.alarm = Alarm::default();
    }

    /// Returns the next frame, or `None` if the peer closed the connection. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(frame) = self.buffered()? {
                return Ok(Some(frame));
            }
            if self.read().await? == 0 {
                return if self.buffer.is_empty() { Ok(None) } else { Err(FrameError::Truncated) };
            }
        }
    }

    /// Returns a frame that is already complete, without waiting.
    pub fn buffered(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let claimed = u32::from_le_bytes(*length);
        let claimed = usize::try_from(claimed).unwrap_or(usize::MAX);
        if claimed > self.limit {
            return Err(FrameError::TooLarge { claimed, limit: self.limit });
        }
        if self.buffer.len() - LENGTH_BYTES < claimed {
            return Ok(None);
        }
        self.frame_start = None;
        self.reads_of_last = std::mem::take(&mut self.reads);
        self.buffer.advance(LENGTH_BYTES);
        Ok(Some(self.buffer.split_to(claimed).freeze()))
    }

    /// The number of reads for the last frame. Each costs time, however few bytes it returned.
    pub fn reads_of_last(&self) -> usize {
        self.reads_of_last
    }

    /// Waits for the end of the connection. Returns false if the peer sends anything.
    pub async fn closed(&mut self) -> Result<bool, FrameError> {
        Ok(self.buffer.is_empty() && self.read().await? == 0)
    }

    /// Allocated bytes.
    #[cfg(test)]
    pub fn capacity(&self) -> usize {
        self.read_buffer.len() + self.buffer.capacity()
    }

    /// Reads once, with the idle timeout or the deadline of the incomplete frame.
    async fn read(&mut self) -> Result<usize, FrameError> {
        let now = Instant::now();
        let (deadline, timeout_error) = if self.buffer.is_empty() {
            let since = *self.idle_since.get_or_insert(now);
            (self.idle_timeout.map(|timeout| since + timeout), FrameError::Idle)
        } else {
            let since = *self.frame_start.get_or_insert(now);
            let deadline = since + self.limits.transfer_timeout(self.buffer.len());
            (Some(deadline), FrameError::TimedOut)
        };
        let permit = self.permit.clone();
        let replaced = async {
            match &permit {
                Some(permit) => permit.replaced().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = replaced => Err(FrameError::Replaced),
            read = self.stream.read(&mut self.read_buffer) => {
                self.idle_since = None;
                let bytes = match read {
                    // The end needs no TLS close message: an incomplete frame is detected anyway.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
                    other => other?,
                };
                self.buffer.extend_from_slice(&self.read_buffer[..bytes]);
                self.reads += 1;
                if self.reads > MAX_SMALL_READS + self.buffer.len() / MIN_READ_BYTES {
                    return Err(FrameError::TooManyPieces);
                }
                Ok(bytes)
            }
            () = self.alarm.until(deadline) => Err(timeout_error),
        }
    }
}

/// Writes frames to a stream.
pub struct FrameWriter<W = WriteHalf<Stream>> {
    stream: W,
    buffer: Vec<u8>,
    limits: Limits,
    is_broken: bool,
    _permit: Option<Arc<Permit>>,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    pub fn new(stream: W, limits: Limits) -> FrameWriter<W> {
        FrameWriter { stream, buffer: Vec::new(), limits, is_broken: false, _permit: None }
    }

    pub fn admit(&mut self, permit: Option<Arc<Permit>>) {
        self._permit = permit;
    }

    /// Writes frames, combined into few writes, before a deadline that depends on their size.
    ///
    /// After an error or a cancelled call, the stream may end in the middle of a frame. Then every
    /// further write fails.
    pub async fn write(&mut self, frames: &[Bytes]) -> io::Result<()> {
        if self.is_broken {
            return Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "an earlier write to this connection was incomplete",
            ));
        }
        let bytes = frames.iter().map(|frame| frame.len() + LENGTH_BYTES).sum();
        self.is_broken = true;
        match tokio::time::timeout(self.limits.transfer_timeout(bytes), self.write_all(frames))
            .await
        {
            Ok(written) => written?,
            Err(_) => {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the peer did not read in time",
                ));
            }
        }
        self.is_broken = false;
        Ok(())
    }

    async fn write_all(&mut self, frames: &[Bytes]) -> io::Result<()> {
        self.buffer.clear();
        for frame in frames {
            let length = u32::try_from(frame.len()).map_err(|_| {
                io::Error::new(io::ErrorKind::InvalidInput, "a frame exceeds 4 GiB")
            })?;
            self.buffer.extend_from_slice(&length.to_le_bytes());
            if frame.len() >= WRITE_BYTES {
                self.stream.write_all(&self.buffer).await?;
                self.buffer.clear();
                self.stream.write_all(frame).await?;
                continue;
            }
            self.buffer.extend_from_slice(frame);
            if self.buffer.len() >= WRITE_BYTES {
                self.stream.write_all(&self.buffer).await?;
                self.buffer.clear();
            }
        }
        self.stream.write_all(&self.buffer).await?;
        self.stream.flush().await
    }

    /// Closes the connection, before the message timeout.
    pub async fn close(&mut self) -> io::Result<()> {
        match tokio::time::timeout(self.limits.message_timeout, self.stream.shutdown()).await {
            Ok(result) => result,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}
