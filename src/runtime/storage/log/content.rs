//! Collects from the entries of a log what a start needs (ST-10, ST-11).

use super::entry::{BatchId, CompactionEntry, Entry, Older, with_batch};
use quorate_core::types::{Digest, Seq};
use quorate_message::Batch;
use quorate_replica::Record;
use std::collections::BTreeMap;
use std::mem;

/// What the needed segments hold, without all that compactions have made obsolete.
pub(crate) struct Content {
    /// The head of the last compaction, the other records in their order, and last the decided
    /// batches by their numbers.
    pub(crate) records: Vec<Record>,
    /// The prepared batches of earlier epochs, until a state of the current one is saved. Only a
    /// rescue uses them (EP-8).
    pub(crate) earlier_prepared: Vec<Record>,
    /// The stable checkpoint of the last compaction.
    pub(super) below: Seq,
    pub(crate) saved: Seq,
    /// The same as `records`, but without the decided batches up to `below`.
    pub(super) promises: Vec<Promise>,
    /// The number of the next frame.
    pub(super) frames: u64,
}

/// A record that no peer can replace.
pub(super) struct Promise {
    pub(super) record: Record,
    /// The frame with the record, or the earlier one with its batch. Each process numbers the
    /// frames from the first one that it has read.
    pub(super) frame: u64,
}

/// A record without its batch.
struct Logged {
    record: Record,
    batch: Option<BatchId>,
    frame: u64,
}

/// Collects the [`Content`] from the intact frames.
///
/// Records in the first frames may refer to batches in archived segments, which a start does not
/// read. A later compaction makes all such records obsolete, so we resolve batches at the end.
#[derive(Default)]
pub(super) struct ContentBuilder {
    records: Vec<Logged>,
    /// Decided batches outlive many compactions. They are kept apart from `records`, so that each
    /// compaction does not have to visit them again.
    decided: BTreeMap<Seq, Logged>,
    earlier_prepared: Vec<Logged>,
    /// Records that count only if their compaction follows.
    head: Vec<Logged>,
    /// Each batch, with the number of the frame that holds it.
    batches: BTreeMap<BatchId, (Batch, u64)>,
    /// The last compaction, and its frame.
    compaction: Option<(CompactionEntry, u64)>,
    frames: u64,
    /// The first frame after the last break in the chain.
    after_break: Option<u64>,
}

impl ContentBuilder {
    /// Notes that frames are missing before the next one.
    ///
    /// The missing frames may have held a compaction that makes the records so far obsolete, such
    /// as the one that begins an epoch. So we keep only the decided batches, which have
    /// certificates.
    pub(super) fn add_break(&mut self) {
        self.records.clear();
        self.head.clear();
        self.after_break = Some(self.frames);
    }

    /// Whether no promise can be in a missing frame (ST-11).
    pub(super) fn has_all_promises(&self) -> bool {
        let Some(after_break) = self.after_break else { return true };
        let Some((compaction, frame)) = self.compaction else { return false };
        frame.checked_sub(compaction.promise_frames).is_some_and(|oldest| oldest >= after_break)
    }

    /// Adds the entries of one frame.
    pub(super) fn add(&mut self, entries: Vec<Entry<Batch>>) {
        let frame = self.frames;
        self.frames += 1;
        for entry in entries {
            match entry {
                Entry::Record(record, batch) => self.add_record(Logged { record, batch, frame }),
                Entry::InHead(record, batch) => self.head.push(Logged { record, batch, frame }),
                Entry::Batch(id, batch) => _ = self.batches.insert(id, (batch, frame)),
                Entry::Compaction(compaction) => {
                    self.compact(compaction);
                    self.compaction = Some((compaction, frame));
                }
            }
        }
    }

    fn add_record(&mut self, logged: Logged) {
        match &logged.record {
            Record::Decided(certificate, _) => _ = self.decided.insert(certificate.seq(), logged),
            _ => self.records.push(logged),
        }
    }

    fn compact(&mut self, compaction: CompactionEntry) {
        let older = mem::take(&mut self.records).into_iter();

        // The compaction's head is the last `head_records` records that we have collected. Any
        // earlier ones are left from a repair that a crash interrupted. If there are too few, the
        // head began before a break in the chain, and only a later compaction can make up for that.
        let left_over = self.head.len().saturating_sub(compaction.head_records as usize);
        for logged in mem::take(&mut self.head).into_iter().skip(left_over) {
            self.add_record(logged);
        }

        match compaction.older {
            Older::Copied => return,
            Older::KeptIfOpen => {
                let is_open = |logged: &Logged| logged.record.seq() > Some(compaction.below);
                self.records.extend(older.filter(is_open));
            }
            Older::OfEndedEpoch => {
                let is_prepared = |logged: &Logged| matches!(logged.record, Record::Prepared(..));
                self.earlier_prepared.extend(older.filter(is_prepared));
                self.decided.clear();
            }
        }
        let first = Seq(compaction.saved.0.saturating_add(1));
        self.earlier_prepared.retain(|logged| logged.record.seq() >= Some(first));
        self.decided = self.decided.split_off(&first);
        self.batches = self.batches.split_off(&(first, Digest([0; 32])));
    }

    /// Gives the records their batches. Fails with the number of a promise that lacks its batch.
    pub(super) fn finish(self) -> Result<Content, Seq> {
        let complete = |Logged { record, batch, frame }: Logged| -> Result<Promise, Seq> {
            let Some(id) = batch else { return Ok(Promise { record, frame }) };
            let (batch, batch_frame) = self.batches.get(&id).ok_or(id.0)?;
            let record = with_batch(record, Some(batch.clone()));
            Ok(Promise { record, frame: frame.min(*batch_frame) })
        };
        let if_complete = |logged| complete(logged).ok().map(|complete| complete.record);
        let below = self.compaction.map_or(Seq::GENESIS, |(compaction, _)| compaction.below);
        let saved = self.compaction.map_or(Seq::GENESIS, |(compaction, _)| compaction.saved);

        let mut records = Vec::new();
        let mut promises = Vec::new();
        for logged in self.records.into_iter().chain(self.decided.into_values()) {
            let is_decided = matches!(logged.record, Record::Decided(..));
            if is_decided && logged.record.seq() <= Some(below) {
                records.extend(if_complete(logged));
            } else {
                let promise = complete(logged)?;
                records.push(promise.record.clone());
                promises.push(promise);
            }
        }
        let earlier_prepared = self.earlier_prepared.into_iter().filter_map(if_complete).collect();
        Ok(Content { records, earlier_prepared, below, saved, promises, frames: self.frames })
    }
}
