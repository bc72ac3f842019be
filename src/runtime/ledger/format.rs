//! The file format: a header, a frame for each record, and an empty frame as the end.
//!
//! ```text
//! header  "quorate ledger" version(1) kind(1) cluster id(32)
//!         only for a disk: replica(2) condition(1)
//! frame   length(4) check(4) record(length) checksum(4)
//! ```
//!
//! The length is little-endian, and the check is its complement. A checksum is the CRC-32 of the
//! header and of all records so far. Checksums find damage. Only [`Replay`](crate::Replay) finds
//! forgeries, and hashes all values for that.

use quorate_core::crypto::ClusterId;
use quorate_core::format::{self, Format, VersionError};
use quorate_core::types::{Digest, ReplicaId};
use quorate_core::wire::{self, MAX_BYTES, Malformed};
use quorate_message::LedgerRecord;
use std::io::{self, Read, Seek, SeekFrom, Write};

const MAGIC: &[u8; 14] = b"quorate ledger";

/// The protocol version, as the header stores it.
const VERSION: u8 = format::VERSION as u8;

const HEADER_BYTES: usize = MAGIC.len() + 2 + size_of::<Digest>();
const LABEL_BYTES: usize = 3;
const CHECKSUM_BYTES: usize = 4;

fn extend_checksum(checksum: u32, record: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(checksum);
    hasher.update(record);
    hasher.finalize()
}

/// What a file is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LedgerFileKind {
    /// A state and the decided batches after it.
    Snapshot = 0,
    /// The state and the decided and prepared batches on one replica's disk.
    Disk = 1,
    /// One segment of a ledger.
    Ledger = 2,
}

/// The start of a file. Nobody signs it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    pub kind: LedgerFileKind,
    pub cluster: ClusterId,
}

impl Header {
    fn to_bytes(self) -> Vec<u8> {
        [&MAGIC[..], &[VERSION, self.kind as u8], &self.cluster.0.0].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Header, FormatError> {
        let rest = bytes.strip_prefix(MAGIC).ok_or(FormatError::NoHeader)?;
        let [version, kind, cluster @ ..] = rest else { return Err(FormatError::NoHeader) };
        Format::Ledger.require_version(u16::from(*version))?;
        let kinds = [LedgerFileKind::Snapshot, LedgerFileKind::Disk, LedgerFileKind::Ledger];
        let kind = *kinds.get(usize::from(*kind)).ok_or(FormatError::NoHeader)?;
        let cluster = cluster.try_into().map_err(|_| FormatError::Truncated { offset: 0 })?;
        Ok(Header { kind, cluster: ClusterId(Digest(cluster)) })
    }
}

/// Whose disk a file is. It follows the header, and nobody signs it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskLabel {
    pub replica: ReplicaId,
    pub condition: Condition,
}

/// Whether a disk has all votes of its replica, as far as the disk itself shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The replica had lost an earlier disk, or was joining (EP-5).
    NoVotingKey = 0,
    /// A start found that it is an old copy (ST-5).
    RolledBack = 1,
    Voting = 2,
    /// Its prepared batches cannot be read.
    DamagedLog = 3,
}

impl DiskLabel {
    fn to_bytes(self) -> [u8; LABEL_BYTES] {
        let [low, high] = self.replica.0.to_le_bytes();
        [low, high, self.condition as u8]
    }

    fn from_bytes(bytes: &[u8]) -> Result<DiskLabel, FormatError> {
        let &[low, high, condition] = bytes else {
            return Err(FormatError::Truncated { offset: 0 });
        };
        let conditions = [
            Condition::NoVotingKey,
            Condition::RolledBack,
            Condition::Voting,
            Condition::DamagedLog,
        ];
        let condition = *conditions.get(usize::from(condition)).ok_or(FormatError::NoHeader)?;
        Ok(DiskLabel { replica: ReplicaId(u16::from_le_bytes([low, high])), condition })
    }
}

/// Why a file cannot be read. An offset is that of the frame with the problem.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error("not a snapshot or ledger, or its first bytes are damaged: check the file name")]
    NoHeader,
    #[error(transparent)]
    Version(#[from] VersionError),
    #[error("the file is incomplete after byte {offset}: it was cut off, so use another copy")]
    Truncated { offset: u64 },
    #[error(
        "the record at byte {offset} has a wrong checksum: the file was changed, so use another copy"
    )]
    Checksum { offset: u64 },
    #[error(
        "the record at byte {offset} is invalid ({error}): the file was changed, so use another copy"
    )]
    Malformed { offset: u64, error: Malformed },
    #[error(
        "the file continues after its end at byte {offset}: it was changed, so use another copy"
    )]
    Trailing { offset: u64 },
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Writes a file. It is complete only after [`Writer::finish`].
pub struct Writer<W> {
    out: W,
    checksum: u32,
    bytes: u64,
}

impl<W: Write> Writer<W> {
    /// Writes the header. A disk gets a label that claims no votes: see [`Writer::for_disk`].
    pub fn new(out: W, header: Header) -> io::Result<Writer<W>> {
        if header.kind == LedgerFileKind::Disk {
            let label = DiskLabel { replica: ReplicaId(0), condition: Condition::NoVotingKey };
            return Writer::for_disk(out, header.cluster, label);
        }
        Writer::begin(out, &header.to_bytes())
    }

    /// Writes the header and the label of a disk.
    pub fn for_disk(out: W, cluster: ClusterId, label: DiskLabel) -> io::Result<Writer<W>> {
        let header = Header { kind: LedgerFileKind::Disk, cluster }.to_bytes();
        Writer::begin(out, &[&header[..], &label.to_bytes()].concat())
    }

    fn begin(mut out: W, header: &[u8]) -> io::Result<Writer<W>> {
        out.write_all(header)?;
        Ok(Writer { out, checksum: crc32fast::hash(header), bytes: header.len() as u64 })
    }

    pub fn write(&mut self, record: &LedgerRecord) -> io::Result<()> {
        self.write_frame(&wire::encode(record))
    }

    /// Writes the end, and flushes the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_frame(&[])?;
        self.out.flush()?;
        Ok(self.out)
    }

    /// The bytes written so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The output, to flush or sync it.
    pub fn output(&mut self) -> &mut W {
        &mut self.out
    }

    fn write_frame(&mut self, record: &[u8]) -> io::Result<()> {
        let length = u32::try_from(record.len())
            .ok()
            .filter(|_| record.len() <= MAX_BYTES)
            .ok_or_else(|| io::Error::other("a record exceeds 64 MiB"))?;
        self.checksum = extend_checksum(self.checksum, record);
        for bytes in
            [&length.to_le_bytes(), &(!length).to_le_bytes(), record, &self.checksum.to_le_bytes()]
        {
            self.out.write_all(bytes)?;
            self.bytes += bytes.len() as u64;
        }
        Ok(())
    }
}

/// Reads the records of a file, without verifying their signatures.
pub struct RecordReader<R> {
    input: R,
    header: Header,
    label: Option<DiskLabel>,
    checksum: u32,
    offset: u64,
    /// The bytes read of the next frame. They stay after an error, because the file may still grow.
    frame: Vec<u8>,
    has_ended: bool,
}

impl<R: Read> RecordReader<R> {
    /// Reads the header.
    pub fn new(mut input: R) -> Result<RecordReader<R>, FormatError> {
        let mut bytes = Vec::new();
        input.by_ref().take(HEADER_BYTES as u64).read_to_end(&mut bytes)?;
        let header = Header::from_bytes(&bytes)?;
        let mut label = None;
        if header.kind == LedgerFileKind::Disk {
            input.by_ref().take(LABEL_BYTES as u64).read_to_end(&mut bytes)?;
            label = Some(DiskLabel::from_bytes(&bytes[HEADER_BYTES..])?);
        }
        let checksum = crc32fast::hash(&bytes);
        let offset = bytes.len() as u64;
        Ok(RecordReader {
            input,
            header,
            label,
            checksum,
            offset,
            frame: Vec::new(),
            has_ended: false,
        })
    }

    pub fn header(&self) -> Header {
        self.header
    }

    /// None unless the file is a disk.
    pub fn label(&self) -> Option<DiskLabel> {
        self.label
    }

    /// The end of the last complete frame.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next record; none at the end. After [`FormatError::Truncated`], it may be called
    /// again.
    pub fn read(&mut self) -> Result<Option<LedgerRecord>, FormatError> {
        if self.has_ended {
            return Ok(None);
        }
        let offset = self.offset;
        self.fill(8)?;
        let word = |at| u32::from_le_bytes(std::array::from_fn(|index| self.frame[at + index]));
        let length = word(0) as usize;
        if word(0) != !word(4) || length > MAX_BYTES {
            return Err(FormatError::Checksum { offset });
        }
        self.fill(8 + length + CHECKSUM_BYTES)?;
        let (record, stored) = self.frame[8..].split_at(length);
        let checksum = extend_checksum(self.checksum, record);
        if stored != checksum.to_le_bytes() {
            return Err(FormatError::Checksum { offset });
        }
        let record = (length > 0)
            .then(|| wire::decode(record, MAX_BYTES))
            .transpose()
            .map_err(|error| FormatError::Malformed { offset, error })?;
        let end = offset + self.frame.len() as u64;
        if record.is_none() && self.input.by_ref().take(1).read_to_end(&mut Vec::new())? > 0 {
            return Err(FormatError::Trailing { offset: end });
        }
        self.checksum = checksum;
        self.offset = end;
        self.has_ended = record.is_none();
        self.frame.clear();
        Ok(record)
    }

    /// Continues a file without an end. The output must append at [`RecordReader::offset`].
    pub fn into_writer<W: Write>(self, out: W) -> Writer<W> {
        Writer { out, checksum: self.checksum, bytes: self.offset }
    }

    /// Reads until the frame has this many bytes.
    fn fill(&mut self, bytes: usize) -> Result<(), FormatError> {
        let missing = bytes.saturating_sub(self.frame.len());
        let read = self.input.by_ref().take(missing as u64).read_to_end(&mut self.frame)?;
        if read < missing { Err(FormatError::Truncated { offset: self.offset }) } else { Ok(()) }
    }
}

impl<R: Read + Seek> RecordReader<R> {
    /// Forgets the bytes of an incomplete frame, so that the next call reads them again.
    pub fn rewind(&mut self) -> Result<(), FormatError> {
        self.frame.clear();
        self.input.seek(SeekFrom::Start(self.offset))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(file: &[u8]) -> Result<usize, FormatError> {
        let mut reader = RecordReader::new(file)?;
        let mut count = 0;
        while reader.read()?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    #[test]
    fn any_changed_missing_or_added_byte_is_an_error() {
        let header =
            Header { kind: LedgerFileKind::Disk, cluster: ClusterId(Digest::of(b"cluster")) };
        let mut writer = Writer::new(Vec::new(), header).expect("memory");
        for _ in 0..2 {
            writer.write(&LedgerRecord::State(None)).expect("memory");
        }
        let file = writer.finish().expect("memory");
        assert_eq!(read_all(&file).ok(), Some(2));
        for at in 0..file.len() {
            let before = &file[..at];
            let after = &file[at + 1..];
            assert!(read_all(&[before, &[file[at] ^ 1], after].concat()).is_err(), "changed {at}");
            assert!(read_all(&[before, after].concat()).is_err(), "removed {at}");
            assert!(read_all(&[before, &[file[at], 0], after].concat()).is_err(), "added {at}");
            assert!(read_all(before).is_err(), "cut at {at}");
        }
    }
}
