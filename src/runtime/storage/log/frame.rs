//! Frames: what one sync appends to a segment (ST-2).
//!
//! ```text
//! length of the body (4), its CRC-32 (4), segment (8), chain (8), tag (8)
//! body: entries
//! zeros up to the next multiple of 32
//! ```
//!
//! A segment is reused without being erased, so behind the last frame lie the bytes of older ones.
//! Clients chose most of them, and may have made them look like frames. The **tag** tells the real
//! ones: it is a hash of the other fields, the frame's offset and the log's random id. A CRC would
//! not do, because a segment has room for half a million guesses at its 32 bits.
//!
//! The **chain** is the tag of the previous frame. It shows that none is missing, and that no frame
//! is left over from an earlier attempt to write at its place.
//!
//! Integers are little-endian. This module reads and writes no files.

use crate::DiskOwner;
use bincode::{Decode, Encode};
use quorate_core::types::Digest;

/// Bytes of a frame's head. Frames begin at multiples of this.
pub(crate) const HEAD_BYTES: usize = 32;

/// The bytes of the head that precede the tag.
const FIELD_BYTES: usize = 24;

/// The identity of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub(crate) struct LogId {
    pub(crate) owner: DiskOwner,
    /// Distinguishes this log from other logs of the same replica. It is never sent anywhere, so
    /// clients cannot forge the tag of a frame.
    pub(crate) random: [u8; 16],
}

/// A place in a log. The number of a segment is never used again, even if its file is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct Position {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// A frame with a valid head.
pub(super) struct Frame<'a> {
    pub(super) offset: u64,
    /// The offset of the next frame.
    pub(super) end: u64,
    pub(super) chain: u64,
    pub(super) tag: u64,
    /// None if it is incomplete or damaged.
    pub(super) body: Option<&'a [u8]>,
}

/// A hash of some bytes that is valid only at one position of one log.
pub(super) fn tag(id: &LogId, position: Position, bytes: &[u8]) -> u64 {
    let segment = position.segment.to_le_bytes();
    let offset = position.offset.to_le_bytes();
    let digest = Digest::of_parts(&[&id.random, &segment, &offset, bytes]);
    u64::from_le_bytes(*digest.0.first_chunk().expect("a digest is longer than a tag"))
}

/// Completes a frame whose body follows space for the head. Returns its tag.
pub(super) fn seal(frame: &mut Vec<u8>, id: &LogId, position: Position, chain: u64) -> u64 {
    let (head, body) = frame.split_at_mut(HEAD_BYTES);
    let length = u32::try_from(body.len()).expect("frames are closed long before 4 GiB");
    head[0..4].copy_from_slice(&length.to_le_bytes());
    head[4..8].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
    head[8..16].copy_from_slice(&position.segment.to_le_bytes());
    head[16..24].copy_from_slice(&chain.to_le_bytes());
    let tag = tag(id, position, &head[..FIELD_BYTES]);
    head[FIELD_BYTES..].copy_from_slice(&tag.to_le_bytes());
    frame.resize(frame.len().next_multiple_of(HEAD_BYTES), 0);
    tag
}

/// Finds all frames with a valid head in bytes that were read from `start` on, whatever lies
/// between them.
pub(super) fn find_all<'a>(
    id: &'a LogId,
    start: Position,
    bytes: &'a [u8],
) -> impl Iterator<Item = Frame<'a>> {
    let segment = start.segment.to_le_bytes();
    let mut at = 0;
    std::iter::from_fn(move || {
        while at + HEAD_BYTES <= bytes.len() {
            let here = at;
            at += HEAD_BYTES;

            // Comparing the segment number first avoids the hash for nearly all leftover bytes.
            if bytes[here + 8] != segment[0] || bytes[here + 8..here + 16] != segment {
                continue;
            }
            let position = Position { offset: start.offset + here as u64, ..start };
            let Some(frame) = read(id, position, &bytes[here..]) else { continue };

            // A shorter frame may have been written over a torn one, so only an intact body tells
            // us where to go on.
            if frame.body.is_some() {
                at = (frame.end - start.offset) as usize;
            }
            return Some(frame);
        }
        None
    })
}

/// Reads the frame with which these bytes begin.
fn read<'a>(id: &LogId, position: Position, bytes: &'a [u8]) -> Option<Frame<'a>> {
    let (head, rest) = bytes.split_at(HEAD_BYTES);
    let short = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("4 bytes"));
    let long = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("8 bytes"));
    if long(FIELD_BYTES) != tag(id, position, &head[..FIELD_BYTES]) {
        return None;
    }
    let length = short(0) as usize;
    Some(Frame {
        offset: position.offset,
        end: position.offset + (HEAD_BYTES + length).next_multiple_of(HEAD_BYTES) as u64,
        chain: long(16),
        tag: long(FIELD_BYTES),
        body: rest.get(..length).filter(|body| crc32fast::hash(body) == short(4)),
    })
}
