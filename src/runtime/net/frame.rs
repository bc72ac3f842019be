//! Reads and writes frames: a length of four bytes, little-endian, and the payload.
//!
//! A large bulk frame is sent in pieces, with whole frames between them (TR-1). The two highest
//! bits of the length mark a piece, and the last piece.
//!
//! The length is checked against the limit but not allocated: the buffer grows with the received
//! data (fault D1).

use crate::admission::Permit;
use crate::alarm::Alarm;
use crate::limits::ConnectionLimits;
use crate::meter::MeteredTls;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_link::Piece;
use quorate_link::limits::SENDING_INTERVAL;
use quorate_message::transport::SMALL_BYTES;
use smallvec::SmallVec;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::Instant;

/// Size of the length field, in bytes.
const LENGTH_BYTES: usize = 4;

/// Flags in the length field.
const IS_PIECE: u32 = 1 << 31;
const IS_LAST_PIECE: u32 = 1 << 30;

/// Maximum bytes per read: the size of a TLS record.
const READ_BYTES: usize = 16 << 10;

/// Smaller frames are copied out of the read buffer. If they shared it while their receiver still has
/// them, the next read would need a new one.
const MIN_SHARED_FRAME_BYTES: usize = 1 << 10;

/// Minimum average of the bytes that each read of a long frame returns. Other nodes send several
/// kilobytes.
const MIN_READ_BYTES: usize = 256;

/// How many reads a frame may take beyond those that `MIN_READ_BYTES` allows for its size.
const MAX_SMALL_READS: usize = 1_000;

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
pub struct FrameReader<R = ReadHalf<MeteredTls>> {
    stream: R,
    buffer: BytesMut,
    /// The pieces of an incomplete bulk frame.
    pieces: Vec<u8>,
    /// The size of the previous such frame. The next one is usually as large, and a growing buffer
    /// would copy it twice more.
    expected_bytes: usize,
    limit: usize,
    limits: ConnectionLimits,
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
    observer: Option<Observer>,
}

/// Is told when a large frame is arriving (TR-3).
struct Observer {
    due: Instant,
    report: Box<dyn Fn() + Send + Sync>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader of frames with at most `limit` bytes.
    pub fn new(stream: R, limit: usize, limits: ConnectionLimits) -> FrameReader<R> {
        FrameReader {
            stream,
            buffer: BytesMut::new(),
            pieces: Vec::new(),
            expected_bytes: 0,
            limit,
            limits,
            idle_timeout: None,
            reads: 0,
            reads_of_last: 0,
            frame_start: None,
            idle_since: None,
            alarm: Alarm::default(),
            permit: None,
            observer: None,
        }
    }

    /// Calls `report` again and again while parts of a large frame arrive (TR-3).
    pub fn observe_arrivals(&mut self, report: impl Fn() + Send + Sync + 'static) {
        self.observer = Some(Observer { due: Instant::now(), report: Box::new(report) });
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

    /// Changes the maximum bytes of a frame. After [`FrameError::TooLarge`], a higher limit lets
    /// that frame pass.
    pub fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Returns the next frame, or `None` if the peer closed the connection. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(frame) = self.buffered()? {
                return Ok(Some(frame));
            }
            if self.read_more().await?.is_none() {
                return Ok(None);
            }
        }
    }

    /// Reads once, for a caller that has found nothing [buffered](FrameReader::buffered). Returns
    /// the number of bytes, or `None` if the peer closed the connection. Cancel-safe.
    pub async fn read_more(&mut self) -> Result<Option<usize>, FrameError> {
        match self.read().await? {
            0 if self.is_between_frames() => Ok(None),
            0 => Err(FrameError::Truncated),
            bytes => Ok(Some(bytes)),
        }
    }

    /// Gives the incomplete frame more time, after a pause in which the caller did not read.
    pub fn extend_deadline(&mut self, pause: Duration) {
        self.frame_start = self.frame_start.map(|start| start + pause);
    }

    /// Returns a frame that is already complete, without waiting.
    pub fn buffered(&mut self) -> Result<Option<Bytes>, FrameError> {
        while let Some(field) = self.buffer.first_chunk::<LENGTH_BYTES>() {
            let field = u32::from_le_bytes(*field);
            let is_piece = field & IS_PIECE != 0;
            let length = if is_piece { field & !(IS_PIECE | IS_LAST_PIECE) } else { field };
            let length = usize::try_from(length).unwrap_or(usize::MAX);
            let claimed = length.saturating_add(if is_piece { self.pieces.len() } else { 0 });
            if claimed > self.limit {
                return Err(FrameError::TooLarge { claimed, limit: self.limit });
            }
            let is_complete = !is_piece || field & IS_LAST_PIECE != 0;
            // We refuse tiny pieces, because they cost their sender nothing until the frame is
            // complete.
            if !is_complete && length < MIN_READ_BYTES {
                return Err(FrameError::TooManyPieces);
            }
            if self.buffer.len() - LENGTH_BYTES < length {
                break;
            }
            self.frame_start = None;
            self.buffer.advance(LENGTH_BYTES);
            if !is_piece {
                self.reads_of_last = std::mem::take(&mut self.reads);
                return Ok(Some(self.take_frame(length)));
            }
            if self.pieces.is_empty() {
                self.pieces.reserve(self.expected_bytes);
            }
            self.pieces.extend_from_slice(&self.buffer[..length]);
            self.buffer.advance(length);
            if is_complete {
                self.reads_of_last = std::mem::take(&mut self.reads);
                self.expected_bytes = self.pieces.len();
                return Ok(Some(std::mem::take(&mut self.pieces).into()));
            }
        }
        Ok(None)
    }

    fn take_frame(&mut self, length: usize) -> Bytes {
        let frame = self.buffer.split_to(length);
        if length < MIN_SHARED_FRAME_BYTES {
            Bytes::copy_from_slice(&frame)
        } else {
            frame.freeze()
        }
    }

    fn is_between_frames(&self) -> bool {
        self.buffer.is_empty() && self.pieces.is_empty()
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
        self.buffer.capacity() + self.pieces.capacity()
    }

    /// Reads once, with the idle timeout or the deadline of the incomplete frame.
    async fn read(&mut self) -> Result<usize, FrameError> {
        let now = Instant::now();
        let (deadline, timeout_error) = if self.is_between_frames() {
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
        self.buffer.reserve(READ_BYTES);
        let mut room = (&mut self.buffer).limit(READ_BYTES);
        tokio::select! {
            biased;
            () = replaced => Err(FrameError::Replaced),
            read = self.stream.read_buf(&mut room) => {
                self.idle_since = None;
                let bytes = match read {
                    // The end needs no TLS close message: an incomplete frame is detected anyway.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
                    other => other?,
                };
                self.reads += 1;
                let incomplete = self.buffer.len() + self.pieces.len();
                if self.reads > MAX_SMALL_READS + incomplete / MIN_READ_BYTES {
                    return Err(FrameError::TooManyPieces);
                }
                if incomplete > SMALL_BYTES && let Some(observer) = &mut self.observer {
                    observer.report_if_due();
                }
                Ok(bytes)
            }
            () = self.alarm.until(deadline) => Err(timeout_error),
        }
    }
}

impl Observer {
    fn report_if_due(&mut self) {
        let now = Instant::now();
        if self.due <= now {
            self.due = now + SENDING_INTERVAL;
            (self.report)();
        }
    }
}

/// Writes frames to a stream.
pub struct FrameWriter<W = WriteHalf<MeteredTls>> {
    stream: W,
    limits: ConnectionLimits,
    is_broken: bool,
    _permit: Option<Arc<Permit>>,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    pub fn new(stream: W, limits: ConnectionLimits) -> FrameWriter<W> {
        FrameWriter { stream, limits, is_broken: false, _permit: None }
    }

    pub fn admit(&mut self, permit: Option<Arc<Permit>>) {
        self._permit = permit;
    }

    /// Writes whole frames.
    pub async fn write(&mut self, frames: &[Bytes]) -> io::Result<()> {
        self.write_pieces(&Vec::from_iter(frames.iter().cloned().map(Piece::from))).await
    }

    /// Writes pieces, combined into few writes, before a deadline that depends on their size.
    ///
    /// After an error or a cancelled call, the stream may end in the middle of a frame. Then every
    /// further write fails.
    pub async fn write_pieces(&mut self, pieces: &[Piece]) -> io::Result<()> {
        if self.is_broken {
            return Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "an earlier write to this connection was incomplete",
            ));
        }
        let bytes = pieces.iter().map(|piece| piece.range.len() + LENGTH_BYTES).sum();
        self.is_broken = true;
        match tokio::time::timeout(self.limits.transfer_timeout(bytes), self.write_all(pieces))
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

    async fn write_all(&mut self, pieces: &[Piece]) -> io::Result<()> {
        let lengths = pieces.iter().map(|piece| length_field(piece).map(u32::to_le_bytes));
        let lengths = lengths.collect::<io::Result<SmallVec<[_; 4]>>>()?;
        let mut slices = SmallVec::<[_; 8]>::with_capacity(2 * pieces.len());
        for (length, piece) in lengths.iter().zip(pieces) {
            slices.push(IoSlice::new(length));
            slices.push(IoSlice::new(piece.bytes()));
        }

        // TLS joins the slices in its records, so we need not copy them first.
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            match self.stream.write_vectored(rest).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut rest, written),
            }
        }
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

fn length_field(piece: &Piece) -> io::Result<u32> {
    let length = u32::try_from(piece.range.len())
        .ok()
        .filter(|length| *length < IS_LAST_PIECE)
        .ok_or_else(|| io::Error::other("a frame exceeds 1 GiB"))?;
    Ok(match (piece.range.start, piece.is_last()) {
        (0, true) => length,
        (_, true) => length | IS_PIECE | IS_LAST_PIECE,
        (_, false) => length | IS_PIECE,
    })
}
