//! A file of the archive. It has consecutive batches, and the first one gives it its name.
//!
//! ```text
//! frame   is batch(1) number(8) length(4) CRC-32 of the record(4) record(length)
//! ```
//!
//! Unlike in a ledger, checksums are not chained. So a reader can skip frames.

use quorate_core::types::Seq;
use quorate_core::wire;
use quorate_message::LedgerRecord;
use quorate_replica::ArchiveRange;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".batches";
const HEADER_BYTES: usize = 17;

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
pub(super) fn list(directory: &Path) -> BTreeMap<Seq, u64> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let segments = files.filter_map(|file| {
        Some((first_of(file.file_name().to_str()?)?, file.metadata().ok()?.len()))
    });
    segments.collect()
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
pub(super) fn read(path: &Path, range: ArchiveRange) -> Vec<LedgerRecord> {
    let mut records = Vec::new();
    read_into(path, range, &mut records);
    records
}

fn read_into(path: &Path, range: ArchiveRange, records: &mut Vec<LedgerRecord>) -> Option<()> {
    let mut file = BufReader::new(File::open(path).ok()?);
    let (mut reached, mut bytes) = (range.after, 0);
    loop {
        let mut header = [0; HEADER_BYTES];
        file.read_exact(&mut header).ok()?;
        let (is_batch, seq, length, checksum): Header = wire::decode(&header, HEADER_BYTES).ok()?;
        let is_wanted =
            if is_batch { seq > reached } else { range.certified < seq && seq <= reached };
        if !is_wanted {
            file.seek_relative(length.into()).ok()?;
            continue;
        }
        if is_batch {
            if seq != reached.next() || seq > range.last || bytes >= range.bytes {
                return Some(());
            }
            reached = seq;
        }
        let mut body = Vec::with_capacity(range.bytes.min(length as usize).min(1 << 20));
        bytes += file.by_ref().take(length.into()).read_to_end(&mut body).ok()?;
        let is_intact = crc32fast::hash(&body) == checksum;
        records.push(is_intact.then(|| wire::decode(&body, wire::MAX_BYTES).ok()).flatten()?);
    }
}

/// The records of the segment that begins with `first`, up to the first damage.
pub(super) fn records(directory: &Path, first: Seq) -> Vec<LedgerRecord> {
    let (after, last) = (Seq(first.0.saturating_sub(1)), Seq(u64::MAX));
    let range = ArchiveRange { after, last, certified: Seq::GENESIS, bytes: usize::MAX };
    read(&path(directory, first), range)
}

/// The last intact batch of the segment that begins with `first`.
pub(super) fn last_batch(directory: &Path, first: Seq) -> Seq {
    let records = records(directory, first);
    let batches = records.iter().filter(|record| matches!(record, LedgerRecord::Decided(..)));
    Seq(first.0.saturating_sub(1)).plus(batches.count() as u64)
}
