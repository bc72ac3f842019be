//! Frames from a stream that arrives in pieces (D1). The frames must be those of a simple parser,
//! and a claimed length must not be allocated.
//!
//! The first two bytes are the sizes of the pieces.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_net::{ConnectionLimits, FrameError, FrameReader};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, ReadBuf};

const LIMIT: usize = 1_000;

/// A stream that returns a few bytes at a time.
struct Pieces<'a> {
    bytes: &'a [u8],
    sizes: [u8; 2],
}

impl AsyncRead for Pieces<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        self.sizes.swap(0, 1);
        let size = usize::from(self.sizes[0]).max(1);
        let (now, later) = self.bytes.split_at(size.min(self.bytes.len()).min(out.remaining()));
        self.bytes = later;
        out.put_slice(now);
        Poll::Ready(Ok(()))
    }
}

/// Flags in the length field of a piece of a large frame.
const IS_PIECE: u32 = 1 << 31;
const IS_LAST_PIECE: u32 = 1 << 30;

/// Minimum size of a piece that is not the last one.
const MIN_PIECE: usize = 256;

/// The reader may give up a frame that trickles in with more reads than this.
const MAX_SMALL_READS: usize = 1_000;

/// The frames in these bytes, and whether the stream ends after a whole frame.
fn parse_frames(mut bytes: &[u8]) -> (Vec<Vec<u8>>, bool) {
    let mut frames = Vec::new();
    let mut pieces = Vec::new();
    while let Some((head, rest)) = bytes.split_first_chunk::<4>() {
        let field = u32::from_le_bytes(*head);
        let is_piece = field & IS_PIECE != 0;
        let is_last_piece = is_piece && field & IS_LAST_PIECE != 0;
        let length = if is_piece { field & !(IS_PIECE | IS_LAST_PIECE) } else { field } as usize;
        let total = if is_piece { pieces.len() + length } else { length };
        let is_too_small = is_piece && !is_last_piece && length < MIN_PIECE;
        if total > LIMIT || is_too_small || length > rest.len() {
            return (frames, false);
        }
        let (payload, rest) = rest.split_at(length);
        if is_piece {
            pieces.extend_from_slice(payload);
        } else {
            frames.push(payload.to_vec());
        }
        if is_last_piece {
            frames.push(std::mem::take(&mut pieces));
        }
        bytes = rest;
    }
    (frames, bytes.is_empty() && pieces.is_empty())
}

fuzz_target!(|data: &[u8]| {
    let Some((sizes, bytes)) = data.split_first_chunk::<2>() else { return };
    let (frames, is_whole) = parse_frames(bytes);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime").block_on(async {
        let stream = Pieces { bytes, sizes: *sizes };
        let mut reader = FrameReader::new(stream, LIMIT, ConnectionLimits::default());
        for frame in frames {
            match reader.next().await {
                Err(FrameError::TooManyPieces) if bytes.len() > MAX_SMALL_READS => return,
                read => assert_eq!(read.expect("a whole frame").as_deref(), Some(&*frame)),
            }
        }
        match reader.next().await {
            Ok(None) => assert!(is_whole),
            Err(
                FrameError::Truncated | FrameError::TooLarge { .. } | FrameError::TooManyPieces,
            ) => assert!(!is_whole),
            other => panic!("{other:?}"),
        }
    });
});
