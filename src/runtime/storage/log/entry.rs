//! The entries of a frame: records, their batches, and compactions.
//!
//! Each is its length (4), its kind (1) and its content. A batch is an entry of its own, before the
//! first record that has it. The records are stored without it, so a batch that is proposed,
//! prepared and decided is written once.

use crate::StorageError;
use bincode::{Decode, Encode};
use quorate_core::types::{Digest, Seq};
use quorate_core::wire::{self, MAX_BYTES};
use quorate_message::Batch;
use quorate_replica::Record;

const RECORD: u8 = 1;
const RECORD_WITH_BATCH: u8 = 2;
const BATCH: u8 = 3;
const COMPACTION: u8 = 4;

/// Marks the kind of a record that belongs to the head of the next compaction.
const IN_HEAD: u8 = 0x10;

/// Bytes of an encoded [`BatchId`].
const BATCH_ID_BYTES: usize = 8 + 32;

/// Identifies a stored batch. The sequence numbers in a segment decide how long it is kept, so a
/// batch that is proposed again under another number must be stored again.
pub(super) type BatchId = (Seq, Digest);

/// An entry whose batch has the type `B`. To decode a batch means to hash it, so that is left to
/// those who need it.
pub(super) enum Entry<B> {
    /// A record without its batch, and the ID of that batch.
    Record(Record, Option<BatchId>),
    /// Like `Record`, for a record in the head of a compaction.
    InHead(Record, Option<BatchId>),
    Batch(BatchId, B),
    Compaction(CompactionEntry),
}

/// A [`Compaction`](quorate_replica::Compaction). The records of its head precede it, so a crash
/// cannot leave it without them, even if they take several frames.
#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct CompactionEntry {
    pub(super) below: Seq,
    pub(super) saved: Seq,
    pub(super) older: Older,
    pub(super) head_records: u64,
    /// How many frames before this one the oldest promise is. A start can tolerate damage that lies
    /// further back (ST-11).
    pub(super) promise_frames: u64,
}

/// What a compaction says about the records before its head.
#[derive(Clone, Copy, Encode, Decode)]
pub(super) enum Older {
    /// The records for numbers above the stable checkpoint still count.
    KeptIfOpen,
    OfEndedEpoch,
    /// A repair has copied all promises into the head (ST-13).
    Copied,
}

/// Whether a record counts immediately, or only with the next compaction.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Plain,
    InHead,
}

/// The lowest and the highest sequence number in a part of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub(super) struct SeqRange {
    lowest: Seq,
    highest: Seq,
}

impl SeqRange {
    pub(super) const NONE: SeqRange = SeqRange { lowest: Seq(u64::MAX), highest: Seq::GENESIS };

    pub(super) fn of(record: &Record) -> SeqRange {
        let seq = match record {
            // A rescue needs the certificate of the saved state, and followers want them all.
            Record::Stable(certificate) => Some(certificate.seq()),
            other => other.seq(),
        };
        seq.map_or(SeqRange::NONE, |seq| SeqRange { lowest: seq, highest: seq })
    }

    pub(super) fn with(self, other: SeqRange) -> SeqRange {
        SeqRange { lowest: self.lowest.min(other.lowest), highest: self.highest.max(other.highest) }
    }

    pub(super) fn overlap(self, first: Seq, last: Seq) -> bool {
        self != SeqRange::NONE && self.lowest <= last && first <= self.highest
    }
}

impl<B> Entry<B> {
    /// The sequence numbers in this entry. A batch reports none, because its frame always has a
    /// record with the same number.
    pub(super) fn numbers(&self) -> SeqRange {
        match self {
            Entry::Record(record, _) | Entry::InHead(record, _) => SeqRange::of(record),
            Entry::Batch(..) | Entry::Compaction(_) => SeqRange::NONE,
        }
    }
}

// Writing.

/// The batch in a record.
pub(super) fn batch_of(record: &Record) -> Option<(BatchId, &Batch)> {
    let (Record::PrePrepare(_, batch) | Record::Prepared(_, batch) | Record::Decided(_, batch)) =
        record
    else {
        return None;
    };
    Some((batch_id(record)?, batch.as_ref()?))
}

/// The batch that a record is about, if it can have one.
fn batch_id(record: &Record) -> Option<BatchId> {
    match record {
        Record::PrePrepare(proposal, _) => Some((proposal.body.seq, proposal.body.digest)),
        Record::Prepared(certificate, _) => Some((certificate.seq(), certificate.digest())),
        Record::Decided(certificate, _) => Some((certificate.seq(), certificate.digest())),
        _ => None,
    }
}

/// The same record with or without its batch.
pub(super) fn with_batch(record: Record, batch: Option<Batch>) -> Record {
    match record {
        Record::PrePrepare(proposal, _) => Record::PrePrepare(proposal, batch),
        Record::Prepared(certificate, _) => Record::Prepared(certificate, batch),
        Record::Decided(certificate, _) => Record::Decided(certificate, batch),
        other => other,
    }
}

pub(super) fn put_record(
    record: &Record,
    role: Role,
    out: &mut Vec<u8>,
) -> Result<(), StorageError> {
    let mark = match role {
        Role::Plain => 0,
        Role::InHead => IN_HEAD,
    };
    match batch_of(record) {
        Some(_) => put(RECORD_WITH_BATCH | mark, &with_batch(record.clone(), None), out),
        None => put(RECORD | mark, record, out),
    }
}

pub(super) fn put_batch(id: BatchId, batch: &Batch, out: &mut Vec<u8>) -> Result<(), StorageError> {
    put(BATCH, &(id, batch), out)
}

pub(super) fn put_compaction(
    compaction: &CompactionEntry,
    out: &mut Vec<u8>,
) -> Result<(), StorageError> {
    put(COMPACTION, compaction, out)
}

fn put(kind: u8, content: &impl Encode, out: &mut Vec<u8>) -> Result<(), StorageError> {
    let bytes = wire::size(content);
    if bytes > MAX_BYTES {
        return Err(StorageError::TooLarge { bytes, limit: MAX_BYTES });
    }
    out.extend_from_slice(&(bytes as u32).to_le_bytes());
    out.push(kind);
    wire::encode_into(content, out);
    Ok(())
}

// Reading.

type ReadBatch<B> = fn(&[u8]) -> Result<B, String>;

/// Reads all entries of a frame. `read_batch` gets the bytes of each batch.
pub(super) fn read_all<B>(
    mut body: &[u8],
    read_batch: ReadBatch<B>,
) -> Result<Vec<Entry<B>>, String> {
    let mut entries = Vec::new();
    while !body.is_empty() {
        let (length, rest) = body.split_first_chunk::<4>().ok_or("an entry without a length")?;
        let (kind, rest) = rest.split_first().ok_or("an entry without a kind")?;
        let length = u32::from_le_bytes(*length) as usize;
        let (bytes, rest) = rest.split_at_checked(length).ok_or("an entry without an end")?;
        entries.push(read(*kind, bytes, read_batch)?);
        body = rest;
    }
    Ok(entries)
}

fn read<B>(kind: u8, bytes: &[u8], read_batch: ReadBatch<B>) -> Result<Entry<B>, String> {
    let entry_of = if kind & IN_HEAD == 0 { Entry::Record } else { Entry::InHead };
    match kind & !IN_HEAD {
        RECORD => Ok(entry_of(decode(bytes)?, None)),
        RECORD_WITH_BATCH => {
            let record = decode(bytes)?;
            let id = batch_id(&record).ok_or("a record that cannot have a batch has one")?;
            Ok(entry_of(record, Some(id)))
        }
        BATCH => {
            let (id, batch) =
                bytes.split_at_checked(BATCH_ID_BYTES).ok_or("a batch without an id")?;
            Ok(Entry::Batch(decode(id)?, read_batch(batch)?))
        }
        COMPACTION => Ok(Entry::Compaction(decode(bytes)?)),
        other => Err(format!("an entry of unknown kind {other}")),
    }
}

pub(super) fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, String> {
    wire::decode(bytes, MAX_BYTES).map_err(|malformed| malformed.to_string())
}
