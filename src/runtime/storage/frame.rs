//! The format of the log: segments, and frames in them.
//!
//! A segment is a file of zeros with a header of [`HEADER_BYTES`]. Behind it stand frames, at
//! multiples of [`ALIGNMENT`]. A sync writes one frame, or several if it has much data:
//!
//! ```text
//! length of the body, chain, checksum of the body, checksum of the head    four times u32
//! body: entries, each with length and kind; then the byte END
//! zeros up to the next multiple of ALIGNMENT
//! ```
//!
//! The checksum of the head also covers cluster, replica, a random id of the log, the segment's
//! number and the frame's offset. So a frame is valid only at its own position. The chain is the
//! head's checksum of the previous frame. For a segment's first frame, it is in the segment's
//! header.
//!
//! Integers are little-endian. This module reads and writes no files.

use super::DiskOwner;
use quorate_core::crypto::ClusterId;
use quorate_core::types::{Digest, ReplicaId};

/// Bytes of a segment's header. It fills a whole sector.
pub(super) const HEADER_BYTES: usize = 512;

/// Bytes of a frame's head.
pub(super) const HEAD_BYTES: usize = 16;

/// Frames begin at multiples of this, so no head crosses a sector boundary.
pub(super) const ALIGNMENT: usize = 16;

/// Bytes that a disk writes completely or not at all.
pub(super) const SECTOR_BYTES: usize = 512;

/// The last byte of a body. A frame that ends in zeros was written in part.
pub(super) const END: u8 = 0xa5;

/// Version of this format. The manifest has it too, where it stands for the whole data directory.
pub(super) const VERSION: u32 = 3;

const MAGIC: &[u8; 8] = b"QUORLOG\0";
const HEADER_FIELDS: usize = 8 + 4 + 4 + 32 + 16 + 8 + 4;

/// The identity of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Name {
    pub(super) identity: DiskOwner,
    /// A random id. It excludes segments of an earlier log of the same replica.
    pub(super) random: [u8; 16],
}

/// The header of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) name: Name,
    pub(super) number: u64,
    /// The chain of its first frame.
    pub(super) chain: u32,
}

/// A problem with a segment's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BadHeader {
    NotALog,
    WrongChecksum,
    OtherVersion(u32),
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"))
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}

/// Checks the version with which a [`Name`] begins.
pub(super) fn require_version(name: &[u8]) -> Result<(), BadHeader> {
    let version = name.first_chunk().ok_or(BadHeader::NotALog)?;
    match u32::from_le_bytes(*version) {
        VERSION => Ok(()),
        other => Err(BadHeader::OtherVersion(other)),
    }
}

impl Name {
    /// Appends the fields that begin a segment's header and the manifest.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&u32::from(self.identity.replica.0).to_le_bytes());
        out.extend_from_slice(&self.identity.cluster.0.0);
        out.extend_from_slice(&self.random);
    }

    /// Reads the 56 bytes that [`Name::encode`] wrote.
    pub(super) fn decode(bytes: &[u8]) -> Result<Name, BadHeader> {
        require_version(bytes)?;
        let replica = u16::try_from(read_u32(bytes, 4)).map_err(|_| BadHeader::NotALog)?;
        let cluster = bytes[8..40].try_into().expect("32 bytes");
        let random = bytes[40..56].try_into().expect("16 bytes");
        let identity =
            DiskOwner { cluster: ClusterId(Digest(cluster)), replica: ReplicaId(replica) };
        Ok(Name { identity, random })
    }
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.extend_from_slice(MAGIC);
        self.name.encode(&mut bytes);
        bytes.extend_from_slice(&self.number.to_le_bytes());
        bytes.extend_from_slice(&self.chain.to_le_bytes());
        let checksum = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes.resize(HEADER_BYTES, 0);
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Header, BadHeader> {
        if bytes.len() < HEADER_BYTES || &bytes[..8] != MAGIC {
            return Err(BadHeader::NotALog);
        }
        if crc32fast::hash(&bytes[..HEADER_FIELDS]) != read_u32(bytes, HEADER_FIELDS)
            || bytes[HEADER_FIELDS + 4..HEADER_BYTES].iter().any(|byte| *byte != 0)
        {
            return Err(BadHeader::WrongChecksum);
        }
        let name = Name::decode(&bytes[8..])?;
        Ok(Header { name, number: read_u64(bytes, 64), chain: read_u32(bytes, 72) })
    }

    /// The chain that the segment's first frame must have.
    pub(super) fn first_chain(&self) -> u32 {
        crc32fast::hash(&self.encode())
    }
}

/// The position of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place<'a> {
    pub(super) name: &'a Name,
    pub(super) segment: u64,
    pub(super) offset: usize,
}

impl Place<'_> {
    fn checksum(&self, fields: [u32; 3]) -> u32 {
        checksum(self.name, self.segment, self.offset as u64, fields)
    }
}

/// The head of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Head {
    pub(super) length: usize,
    pub(super) chain: u32,
    body: u32,
    /// The checksum of the head at its position. The next frame's chain must equal it.
    pub(super) checksum: u32,
}

/// Bytes of a frame with a body of this size.
pub(super) fn frame_bytes(body: usize) -> usize {
    (HEAD_BYTES + body).next_multiple_of(ALIGNMENT)
}

/// The checksum of these fields at a position of the log.
pub(super) fn checksum(name: &Name, segment: u64, offset: u64, fields: [u32; 3]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&name.identity.cluster.0.0);
    hasher.update(&name.identity.replica.0.to_le_bytes());
    hasher.update(&name.random);
    hasher.update(&segment.to_le_bytes());
    hasher.update(&offset.to_le_bytes());
    for field in fields {
        hasher.update(&field.to_le_bytes());
    }
    hasher.finalize()
}

/// Completes a frame with its body written behind space for the head. Returns the chain of the next
/// frame.
pub(super) fn seal(frame: &mut Vec<u8>, place: Place, chain: u32) -> u32 {
    frame.push(END);
    let body = &frame[HEAD_BYTES..];
    let length = u32::try_from(body.len()).expect("a frame is smaller than 4 GiB");
    let body = crc32fast::hash(body);
    let checksum = place.checksum([length, chain, body]);
    for (at, field) in [length, chain, body, checksum].into_iter().enumerate() {
        frame[4 * at..4 * at + 4].copy_from_slice(&field.to_le_bytes());
    }
    frame.resize(frame.len().next_multiple_of(ALIGNMENT), 0);
    checksum
}

/// Reads the head at a position, if it is valid. The body may be incomplete.
pub(super) fn read_head(segment: &[u8], place: Place) -> Option<Head> {
    let bytes = segment.get(place.offset..place.offset.checked_add(HEAD_BYTES)?)?;
    let [length, chain, body, checksum] = [0, 4, 8, 12].map(|at| read_u32(bytes, at));
    let is_head = length > 0 && place.checksum([length, chain, body]) == checksum;
    is_head.then_some(Head { length: length as usize, chain, body, checksum })
}

/// Reads a body without its END byte, if it is complete.
pub(super) fn read_body(segment: &[u8], offset: usize, head: Head) -> Option<&[u8]> {
    let begin = offset + HEAD_BYTES;
    let body = segment.get(begin..begin.checked_add(head.length)?)?;
    let padding = segment.get(begin + head.length..offset + frame_bytes(head.length));
    let is_whole = crc32fast::hash(body) == head.body
        && padding.unwrap_or_default().iter().all(|byte| *byte == 0);
    if is_whole { body.strip_suffix(&[END]) } else { None }
}
