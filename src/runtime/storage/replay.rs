//! Reads the log, and tells a torn end from damage.
//!
//! A frame is written at once into zeros. Nothing follows it before its sync succeeded. So a crash
//! leaves at most one incomplete frame, at the end of the last segment. Some of its sectors, or its
//! last byte, are still zero. This *torn end* is cut off.
//!
//! A synced frame that lost a sector looks the same. The position in [`synced`](super::synced)
//! tells them apart, unless a power failure destroyed that too.
//!
//! Everything else is *damage*:
//!
//! - an invalid frame with a valid frame or another segment behind it;
//! - an invalid last frame with all its sectors written;
//! - a valid frame that does not follow the previous one.
//!
//! A file that is too short is read as if it ended in zeros.

use super::DiskOwner;
use super::entry::{self, Content, Entry};
use super::error::StorageError;
use super::frame::{
    ALIGNMENT, BadHeader, HEAD_BYTES, HEADER_BYTES, Head, Header, Name, Place, SECTOR_BYTES,
    VERSION, frame_bytes, read_body, read_head,
};
use quorate_core::types::Seq;
use std::path::{Path, PathBuf};

/// A segment as read from disk.
pub(super) struct Segment<'a> {
    pub(super) path: &'a Path,
    pub(super) bytes: &'a [u8],
    pub(super) number: u64,
    /// Whether it is the last one, which may have a torn end.
    pub(super) is_last: bool,
}

/// The end of a segment's valid frames.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    /// Offset of the next frame.
    pub(super) offset: usize,
    /// Offset of the last frame, or of the first if there is none.
    pub(super) last: usize,
    /// The chain of the next frame.
    pub(super) chain: u32,
    /// The highest number in the segment's records.
    pub(super) highest: Seq,
    /// Bytes of a torn frame at `offset`.
    pub(super) torn: usize,
}

impl Segment<'_> {
    fn damaged(&self, offset: usize, what: impl Into<String>) -> StorageError {
        let path = self.path.to_owned();
        let offset = offset as u64;
        StorageError::Damaged { path, offset, what: what.into() }
    }

    /// Reads the header, and checks that it belongs to this segment and replica.
    pub(super) fn header(&self, identity: DiskOwner) -> Result<Header, StorageError> {
        let header = Header::decode(self.bytes).map_err(|bad| match bad {
            BadHeader::NotALog => self.damaged(0, "the file does not begin like a segment"),
            BadHeader::WrongChecksum => {
                self.damaged(0, "the segment's header has a wrong checksum")
            }
            BadHeader::OtherVersion(found) => {
                let path = self.path.to_owned();
                StorageError::OtherVersion { path, found, expected: VERSION }
            }
        })?;
        require_identity(self.path, &header.name, identity)?;
        if header.number == self.number {
            Ok(header)
        } else {
            let what = format!("this is segment {}, not {}", header.number, self.number);
            Err(self.damaged(0, what))
        }
    }

    /// Reads all frames. Returns their end, and whether they contain a compaction.
    pub(super) fn read(
        &self,
        header: &Header,
        content: &mut Content,
    ) -> Result<(End, bool), StorageError> {
        let mut offset = HEADER_BYTES;
        let mut chain = header.first_chain();
        let mut has_compaction = false;
        let mut highest = Seq::GENESIS;
        let mut last = offset;
        loop {
            let place = Place { name: &header.name, segment: self.number, offset };
            let head = read_head(self.bytes, place);
            let Some(body) = head.and_then(|head| read_body(self.bytes, offset, head)) else {
                let torn = self.tail(&header.name, offset, head)?;
                return Ok((End { offset, last, chain, highest, torn }, has_compaction));
            };
            let head = head.expect("a body has a head");
            if head.chain != chain {
                return Err(self.damaged(offset, "this record does not follow the previous one"));
            }
            let entries = entry::read_all(body).map_err(|what| self.damaged(offset, what))?;
            highest = highest.max(highest_of(&entries));
            has_compaction |= entries.iter().any(|entry| !matches!(entry, Entry::Record(_)));
            content.apply(entries).map_err(|what| self.damaged(offset, what))?;
            chain = head.checksum;
            last = offset;
            offset += frame_bytes(head.length);
        }
    }

    /// Checks the bytes behind the last valid frame. Returns the size of a torn frame, or 0.
    fn tail(&self, name: &Name, offset: usize, head: Option<Head>) -> Result<usize, StorageError> {
        let rest = self.bytes.get(offset..).unwrap_or_default();
        let used = length_without_zeros(rest);
        if used == 0 {
            return Ok(0);
        }
        if !self.is_last {
            return Err(self.damaged(offset, "a record is invalid, and others follow"));
        }
        let extent = head.map_or(0, |head| frame_bytes(head.length).min(rest.len()));
        let behind = offset + extent.max(ALIGNMENT);
        for later in (behind..offset + used).step_by(ALIGNMENT) {
            let place = Place { name, segment: self.number, offset: later };
            let head = read_head(self.bytes, place);
            if head.is_some_and(|head| read_body(self.bytes, later, head).is_some()) {
                let what = format!("a record is invalid, and a valid one is at byte {later}");
                return Err(self.damaged(offset, what));
            }
        }
        let is_torn = match head {
            Some(head) => used <= extent && is_partly_unwritten(rest, offset, head),
            None => is_torn_without_head(rest, offset, used),
        };
        if is_torn {
            Ok(used)
        } else {
            Err(self.damaged(offset, "the last record was written completely, but is invalid"))
        }
    }
}

/// Whether the last byte or a sector of a frame with a valid head is still unwritten.
fn is_partly_unwritten(rest: &[u8], offset: usize, head: Head) -> bool {
    let end = HEAD_BYTES + head.length;
    let is_zero = |from: usize, to: usize| {
        rest.get(from.min(rest.len())..to.min(rest.len()))
            .unwrap_or_default()
            .iter()
            .all(|byte| *byte == 0)
    };
    let first_sector = SECTOR_BYTES - offset % SECTOR_BYTES;
    is_zero(end - 1, end)
        || (first_sector..end)
            .step_by(SECTOR_BYTES)
            .any(|from| from + SECTOR_BYTES <= end && is_zero(from, from + SECTOR_BYTES))
}

/// Whether bytes without a valid head can be a torn frame: its first sector is unwritten, or the
/// write ended within the head.
fn is_torn_without_head(rest: &[u8], offset: usize, used: usize) -> bool {
    let first_sector = (SECTOR_BYTES - offset % SECTOR_BYTES).min(rest.len());
    let is_unwritten = rest[..first_sector].iter().all(|byte| *byte == 0);
    is_unwritten || used < HEAD_BYTES
}

fn highest_of(entries: &[Entry]) -> Seq {
    let seqs = entries.iter().filter_map(|entry| match entry {
        Entry::Record(record) => record.seq(),
        Entry::Compaction(..) | Entry::BeginEpoch(..) => None,
    });
    seqs.max().unwrap_or_default()
}

/// Refuses data of another replica or cluster.
pub(super) fn require_identity(
    path: &Path,
    name: &Name,
    identity: DiskOwner,
) -> Result<(), StorageError> {
    let found = name.identity;
    if found == identity {
        Ok(())
    } else {
        Err(StorageError::Foreign {
            path: PathBuf::from(path),
            replica: found.replica,
            cluster: found.cluster.0.short(),
        })
    }
}

/// The length without the zeros at the end. These are most of a new segment, so it compares whole
/// blocks first.
fn length_without_zeros(mut bytes: &[u8]) -> usize {
    while let Some(rest) = bytes.strip_suffix(&[0; 4096]) {
        bytes = rest;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}
