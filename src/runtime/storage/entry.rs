//! The entries of a frame: records and compactions.

use quorate_core::types::Seq;
use quorate_core::wire::{self, MAX_BYTES};
use quorate_replica::{Compaction, Record};

/// One entry of the log.
#[expect(clippy::large_enum_variant, reason = "nearly all are records")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Entry {
    Record(Record),
    /// Deletes all earlier records, except those above this number. The given count of following
    /// records replaces them.
    Compaction(Seq, u32),
    /// Deletes all earlier records. The given count of following records replaces them. States from
    /// this number on are still needed.
    BeginEpoch(Seq, u32),
}

const RECORD: u8 = 1;
const COMPACTION: u8 = 2;
const BEGIN_EPOCH: u8 = 3;

/// A record larger than the limit for reading it.
#[derive(Debug)]
pub(super) struct TooLarge(pub(super) usize);

/// Appends a record to a frame.
pub(super) fn put_record(record: &Record, out: &mut Vec<u8>) -> Result<(), TooLarge> {
    let begin = out.len();
    out.extend_from_slice(&[0; 4]);
    out.push(RECORD);
    wire::encode_into(record, out);
    let bytes = out.len() - begin - 5;
    match u32::try_from(bytes).ok().filter(|_| bytes <= MAX_BYTES) {
        Some(length) => out[begin..begin + 4].copy_from_slice(&length.to_le_bytes()),
        None => {
            out.truncate(begin);
            return Err(TooLarge(bytes));
        }
    }
    Ok(())
}

/// Appends a compaction, and the records that replace the deleted ones.
pub(super) fn put_compaction(compaction: &Compaction, out: &mut Vec<u8>) -> Result<(), TooLarge> {
    let head = u32::try_from(compaction.head.len()).map_err(|_| TooLarge(usize::MAX))?;
    out.extend_from_slice(&12u32.to_le_bytes());
    out.push(if compaction.begins_epoch { BEGIN_EPOCH } else { COMPACTION });
    out.extend_from_slice(&compaction.below.0.to_le_bytes());
    out.extend_from_slice(&head.to_le_bytes());
    compaction.head.iter().try_for_each(|record| put_record(record, out))
}

/// Reads all entries of a frame.
pub(super) fn read_all(mut body: &[u8]) -> Result<Vec<Entry>, String> {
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

fn read(kind: u8, bytes: &[u8]) -> Result<Entry, String> {
    match kind {
        RECORD => wire::decode(bytes, MAX_BYTES)
            .map(Entry::Record)
            .map_err(|malformed| malformed.to_string()),
        COMPACTION | BEGIN_EPOCH => {
            let (below, rest) =
                bytes.split_first_chunk::<8>().ok_or("a compaction without a number")?;
            let head: [u8; 4] =
                rest.try_into().map_err(|_| "a compaction without a count of records")?;
            let below = Seq(u64::from_le_bytes(*below));
            let head = u32::from_le_bytes(head);
            let entry = if kind == BEGIN_EPOCH { Entry::BeginEpoch } else { Entry::Compaction };
            Ok(entry(below, head))
        }
        other => Err(format!("an entry of unknown kind {other}")),
    }
}

/// The records that result from the entries.
#[derive(Default)]
pub(super) struct Content {
    pub(super) records: Vec<Record>,
    /// The stable checkpoint at which the log begins.
    pub(super) below: Seq,
    /// Whether an entry deleted all records before it.
    pub(super) begins_epoch: bool,
}

impl Content {
    /// Applies the entries of one frame. A compaction and its records share a frame.
    pub(super) fn apply(&mut self, entries: Vec<Entry>) -> Result<(), String> {
        let mut entries = entries.into_iter();
        while let Some(entry) = entries.next() {
            match entry {
                Entry::Record(record) => self.records.push(record),
                Entry::Compaction(below, head) | Entry::BeginEpoch(below, head) => {
                    let begins_epoch = matches!(entry, Entry::BeginEpoch(..));
                    self.begins_epoch |= begins_epoch;
                    let kept_above = if begins_epoch { Seq(u64::MAX) } else { below };
                    let mut records = Vec::new();
                    for _ in 0..head {
                        match entries.next() {
                            Some(Entry::Record(record)) => records.push(record),
                            _ => return Err("a compaction without all of its records".to_owned()),
                        }
                    }
                    let kept = self.records.drain(..);
                    records.extend(
                        kept.filter(|record| record.seq().is_some_and(|seq| seq > kept_above)),
                    );
                    self.records = records;
                    self.below = below;
                }
            }
        }
        Ok(())
    }
}
