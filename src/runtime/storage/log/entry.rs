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
use quorate_replica::{Compaction, Record};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

const RECORD: u8 = 1;
const RECORD_WITH_BATCH: u8 = 2;
const BATCH: u8 = 3;
const COMPACTION: u8 = 4;

/// Bytes of an encoded [`BatchId`].
const BATCH_ID_BYTES: usize = 8 + 32;

/// A batch at a number. A segment is kept for its numbers, so a batch that is proposed for another
/// one is stored again.
pub(super) type BatchId = (Seq, Digest);

#[expect(clippy::large_enum_variant, reason = "most entries are records")]
pub(super) enum Entry<'a> {
    /// A record without its batch, and which one that is.
    Record(Record, Option<BatchId>),
    /// An encoded batch. To decode it means to hash it, so that is left to those who need it.
    Batch(BatchId, &'a [u8]),
    Compaction(CompactionEntry),
}

/// A [`Compaction`]. The records of its head follow.
#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct CompactionEntry {
    below: Seq,
    saved: Seq,
    begins_epoch: bool,
    head_records: u64,
}

/// The lowest and the highest sequence number in a part of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub(super) struct Numbers {
    lowest: Seq,
    highest: Seq,
}

impl Numbers {
    pub(super) const NONE: Numbers = Numbers { lowest: Seq(u64::MAX), highest: Seq::GENESIS };

    pub(super) fn of(record: &Record) -> Numbers {
        let seq = match record {
            // A rescue needs the certificate of the saved state, and followers want them all.
            Record::Stable(certificate) => Some(certificate.seq()),
            other => other.seq(),
        };
        seq.map_or(Numbers::NONE, |seq| Numbers { lowest: seq, highest: seq })
    }

    pub(super) fn with(self, other: Numbers) -> Numbers {
        Numbers { lowest: self.lowest.min(other.lowest), highest: self.highest.max(other.highest) }
    }

    pub(super) fn overlap(self, first: Seq, last: Seq) -> bool {
        self != Numbers::NONE && self.lowest <= last && first <= self.highest
    }
}

impl Entry<'_> {
    /// A batch shares its frame with a record of the same number, so it need not count.
    pub(super) fn numbers(&self) -> Numbers {
        match self {
            Entry::Record(record, _) => Numbers::of(record),
            Entry::Batch(..) | Entry::Compaction(_) => Numbers::NONE,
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

pub(super) fn put_record(record: &Record, out: &mut Vec<u8>) -> Result<(), StorageError> {
    match batch_of(record) {
        Some(_) => put(RECORD_WITH_BATCH, &with_batch(record.clone(), None), out),
        None => put(RECORD, record, out),
    }
}

pub(super) fn put_batch(id: BatchId, batch: &Batch, out: &mut Vec<u8>) -> Result<(), StorageError> {
    put(BATCH, &(id, batch), out)
}

pub(super) fn put_compaction(
    compaction: &Compaction,
    saved: Seq,
    out: &mut Vec<u8>,
) -> Result<(), StorageError> {
    let Compaction { below, begins_epoch, ref head, .. } = *compaction;
    let head_records = head.len() as u64;
    put(COMPACTION, &CompactionEntry { below, saved, begins_epoch, head_records }, out)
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

/// Reads all entries of a frame.
pub(super) fn read_all(mut body: &[u8]) -> Result<Vec<Entry<'_>>, String> {
    let mut entries = Vec::new();
    while !body.is_empty() {
        let (length, rest) = body.split_first_chunk::<4>().ok_or("an entry without a length")?;
        let (kind, rest) = rest.split_first().ok_or("an entry without a kind")?;
        let length = u32::from_le_bytes(*length) as usize;
        let (bytes, rest) = rest.split_at_checked(length).ok_or("an entry without an end")?;
        entries.push(read(*kind, bytes)?);
        body = rest;
    }
    Ok(entries)
}

fn read(kind: u8, bytes: &[u8]) -> Result<Entry<'_>, String> {
    match kind {
        RECORD => Ok(Entry::Record(decode(bytes)?, None)),
        RECORD_WITH_BATCH => {
            let record = decode(bytes)?;
            let id = batch_id(&record).ok_or("a record that cannot have a batch has one")?;
            Ok(Entry::Record(record, Some(id)))
        }
        BATCH => {
            let (id, batch) =
                bytes.split_at_checked(BATCH_ID_BYTES).ok_or("a batch without an id")?;
            Ok(Entry::Batch(decode(id)?, batch))
        }
        COMPACTION => Ok(Entry::Compaction(decode(bytes)?)),
        other => Err(format!("an entry of unknown kind {other}")),
    }
}

pub(super) fn decode<T: Decode<()>>(bytes: &[u8]) -> Result<T, String> {
    wire::decode(bytes, MAX_BYTES).map_err(|malformed| malformed.to_string())
}

/// What the needed segments hold, without all that compactions have made obsolete.
pub(crate) struct Content {
    /// The head of the last compaction, the other records in their order, and last the decided
    /// batches by their numbers.
    pub(crate) records: Vec<Record>,
    /// The prepared batches of earlier epochs, until the first compaction within the current one.
    /// Only a rescue uses them (EP-8).
    pub(crate) earlier_prepared: Vec<Record>,
    pub(crate) saved: Seq,
    pub(super) open_batches: BTreeSet<BatchId>,
}

/// Collects the [`Content`] from entries.
///
/// The first ones may refer to batches in archived segments. A later compaction makes all
/// such records obsolete, so we look for the batches only at the end.
#[derive(Default)]
pub(super) struct ContentBuilder {
    records: Vec<(Record, Option<BatchId>)>,
    /// They outlive many compactions, which therefore must not visit them.
    decided: BTreeMap<Seq, (Record, Option<BatchId>)>,
    earlier_prepared: Vec<(Record, Option<BatchId>)>,
    batches: BTreeMap<BatchId, Batch>,
    compaction: Option<CompactionEntry>,
}

impl ContentBuilder {
    pub(super) fn has_compaction(&self) -> bool {
        self.compaction.is_some()
    }

    /// Adds the entries of one frame.
    pub(super) fn add(&mut self, entries: Vec<Entry>) -> Result<(), String> {
        let mut entries = entries.into_iter();
        while let Some(entry) = entries.next() {
            match entry {
                Entry::Record(Record::Decided(certificate, _), batch) => {
                    self.decided
                        .insert(certificate.seq(), (Record::Decided(certificate, None), batch));
                }
                Entry::Record(record, batch) => self.records.push((record, batch)),
                Entry::Batch(id, bytes) => _ = self.batches.insert(id, decode(bytes)?),
                Entry::Compaction(compaction) => {
                    let mut head = Vec::new();
                    for _ in 0..compaction.head_records {
                        let Some(Entry::Record(record, None)) = entries.next() else {
                            return Err("a compaction without all of its records".to_owned());
                        };
                        head.push((record, None));
                    }
                    self.compact(compaction, head);
                }
            }
        }
        Ok(())
    }

    fn compact(&mut self, compaction: CompactionEntry, head: Vec<(Record, Option<BatchId>)>) {
        let older = mem::replace(&mut self.records, head).into_iter();
        if compaction.begins_epoch {
            let is_prepared = |(record, _): &(Record, _)| matches!(record, Record::Prepared(..));
            self.earlier_prepared.extend(older.filter(is_prepared));
            self.decided.clear();
        } else {
            let is_open = |(record, _): &(Record, _)| record.seq() > Some(compaction.below);
            self.records.extend(older.filter(is_open));
            self.earlier_prepared.clear();
        }
        let first = Seq(compaction.saved.0.saturating_add(1));
        self.earlier_prepared.retain(|(record, _)| record.seq() >= Some(first));
        self.decided = self.decided.split_off(&first);
        self.batches = self.batches.split_off(&(first, Digest([0; 32])));
        self.compaction = Some(compaction);
    }

    /// Gives the records their batches. Fails with the number of a missing one.
    pub(super) fn finish(self) -> Result<Content, Seq> {
        let complete = |(record, id): (Record, Option<BatchId>)| match id {
            Some(id) => Ok(with_batch(record, Some(self.batches.get(&id).ok_or(id.0)?.clone()))),
            None => Ok(record),
        };
        let below = self.compaction.map_or(Seq::GENESIS, |compaction| compaction.below);
        let records = self.records.into_iter().chain(self.decided.into_values());
        Ok(Content {
            records: records.map(complete).collect::<Result<_, Seq>>()?,
            earlier_prepared: self.earlier_prepared.into_iter().flat_map(complete).collect(),
            saved: self.compaction.map_or(Seq::GENESIS, |compaction| compaction.saved),
            open_batches: self.batches.keys().copied().filter(|(seq, _)| *seq > below).collect(),
        })
    }
}
