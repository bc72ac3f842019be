//! A file of the archive. It has consecutive batches, and the first one gives it its name.
//!
//! ```text
//! frame   is batch(1) number(8) length(4) CRC-32 of the record(4) record(length)
//! ```
//!
//! Unlike in a ledger, checksums are not chained. So a reader can skip frames.

use crate::file_system::{FileSystem, Handle};
use quorate_core::types::Seq;
use quorate_core::wire;
use quorate_message::LedgerRecord;
use quorate_replica::ArchiveRange;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".batches";
const HEADER_BYTES: usize = 17;

/// Minimum bytes of a read, so that skipping small frames takes few system calls.
const READ_BYTES: u64 = 8 << 10;

/// Whether the record is a batch, its number, its length and its checksum.
type Header = (bool, Seq, u32, u32);

pub(super) fn path(directory: &Path, first: Seq) -> PathBuf {
    directory.join(format!("{:020}{SUFFIX}", first.0))
}

/// The first batch of the segment with this file name.
fn first_of(name: &str) -> Option<Seq> {
    name.strip_suffix(SUFFIX)?.parse().ok().map(Seq)
}

/// The size of each segment, by its first batch.
pub(super) fn list(files: &dyn FileSystem, directory: &Path) -> BTreeMap<Seq, u64> {
    let segments = files.names(directory).into_iter().flatten().filter_map(|name| {
        let first = first_of(&name)?;
        // An unreadable segment must still be deleted in its turn.
        let length = files.open_to_read(&directory.join(name)).and_then(|file| file.length());
        Some((first, length.unwrap_or(1)))
    });
    segments.collect()
}

/// Whether a record is a batch, and its number. None if the archive keeps no such records.
fn position_of(record: &LedgerRecord) -> Option<(bool, Seq)> {
    match record {
        LedgerRecord::Decided(certificate, _) => Some((true, certificate.seq())),
        LedgerRecord::Checkpoint(certificate) => Some((false, certificate.seq())),
        _ => None,
    }
}

/// Replaces the content of `frame` by the frame of a record.
pub(super) fn encode(record: &LedgerRecord, is_batch: bool, seq: Seq, frame: &mut Vec<u8>) {
    frame.clear();
    frame.resize(HEADER_BYTES, 0);
    wire::encode_into(record, frame);
    let (start, body) = frame.split_at_mut(HEADER_BYTES);
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let header: Header = (is_batch, seq, length, crc32fast::hash(body));
    start.copy_from_slice(&wire::encode(&header));
}

/// Reads the records of a range, up to the end of the file or the first damage.
pub(super) fn read(files: &dyn FileSystem, path: &Path, range: ArchiveRange) -> Vec<LedgerRecord> {
    let mut records = Vec::new();
    read_into(files, path, range, &mut records);
    records
}

fn read_into(
    files: &dyn FileSystem,
    path: &Path,
    range: ArchiveRange,
    records: &mut Vec<LedgerRecord>,
) -> Option<()> {
    let file = files.open_to_read(path).ok()?;
    let mut file = BufferedFile { length: file.length().ok()?, file, start: 0, buffer: Vec::new() };
    let mut reached = range.after;
    let mut bytes = 0;
    let mut next = 0;
    loop {
        let body = next + HEADER_BYTES as u64;
        let header = file.read(next, body)?;
        let (is_batch, seq, length, checksum): Header = wire::decode(header, HEADER_BYTES).ok()?;
        next = body + u64::from(length);
        let is_wanted =
            if is_batch { seq > reached } else { range.certified < seq && seq <= reached };
        if !is_wanted {
            continue;
        }
        if is_batch {
            if seq != reached.next() || seq > range.last || bytes >= range.bytes {
                return Some(());
            }
            reached = seq;
        }
        let body = file.read(body, next)?;
        bytes += body.len();
        let is_intact = crc32fast::hash(body) == checksum;
        let record = is_intact.then(|| wire::decode(body, wire::MAX_BYTES).ok()).flatten()?;
        // The checksum does not cover the header.
        records.push((position_of(&record) == Some((is_batch, seq))).then_some(record)?);
    }
}

/// A file that is read in ascending order.
struct BufferedFile {
    file: Box<dyn Handle>,
    length: u64,
    /// The offset of the buffer.
    start: u64,
    buffer: Vec<u8>,
}

impl BufferedFile {
    fn read(&mut self, from: u64, to: u64) -> Option<&[u8]> {
        if to > self.length {
            return None;
        }
        if to > self.start + self.buffer.len() as u64 {
            let end = to.max(from + READ_BYTES).min(self.length);
            self.start = from;
            self.buffer = vec![0; (end - from) as usize];
            self.file.read_at(from, &mut self.buffer).ok()?;
        }
        self.buffer.get((from - self.start) as usize..(to - self.start) as usize)
    }
}

/// The records of the segment that begins with `first`, up to the first damage.
pub(super) fn records(files: &dyn FileSystem, directory: &Path, first: Seq) -> Vec<LedgerRecord> {
    let after = Seq(first.0.saturating_sub(1));
    let last = Seq(u64::MAX);
    let range = ArchiveRange { after, last, certified: Seq::GENESIS, bytes: usize::MAX };
    read(files, &path(directory, first), range)
}

/// The last intact batch of the segment that begins with `first`.
pub(super) fn last_batch(files: &dyn FileSystem, directory: &Path, first: Seq) -> Seq {
    let records = records(files, directory, first);
    let batches = records.iter().filter(|record| matches!(record, LedgerRecord::Decided(..)));
    Seq(first.0.saturating_sub(1)).plus(batches.count() as u64)
}
