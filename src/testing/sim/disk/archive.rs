//! Models which batches an archive must have (LG-2).
//!
//! On a healthy disk, a batch is durable once the writer has run after a checkpoint. It stays until
//! later records take about half of `ledger_bytes`.

use super::DIRECTORY;
use quorate_core::types::Seq;
use quorate_core::wire;
use quorate_message::{LedgerRecord, LedgerResponse};
use quorate_replica::ArchiveRange;
use quorate_storage::simulated::SimulatedFiles;
use quorate_storage::{Archive, ArchiveReader};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

/// More than the header of a frame.
const FRAME_BYTES: u64 = 32;

#[derive(Clone, Default)]
pub(super) struct Archived {
    max_bytes: u64,
    /// Bytes of all appended records.
    appended: u64,
    /// Batches with the value of `appended` before them.
    queued: BTreeMap<Seq, u64>,
    durable: BTreeMap<Seq, u64>,
    /// Whether the writer must run.
    is_due: bool,
    /// The archive may ignore batches up to this one, which it may have written before.
    highest: Seq,
}

impl Archived {
    pub(super) fn new(max_bytes: u64) -> Archived {
        Archived { max_bytes, ..Archived::default() }
    }

    pub(super) fn append(&mut self, record: &LedgerRecord) {
        match record {
            LedgerRecord::Decided(certificate, _) if certificate.seq() > self.highest => {
                self.queued.insert(certificate.seq(), self.appended);
            }
            LedgerRecord::Checkpoint(_) => self.expect_write(),
            _ => {}
        }
        self.appended += FRAME_BYTES + wire::size(record) as u64;
    }

    pub(super) fn expect_write(&mut self) {
        self.is_due = true;
    }

    /// The writer has run.
    pub(super) fn write(&mut self, is_healthy: bool, was_interrupted: bool) {
        self.highest = self.queued.keys().copied().fold(self.highest, Seq::max);
        self.durable.extend(take(&mut self.queued).into_iter().filter(|_| !was_interrupted));
        self.durable.retain(|_, _| is_healthy);
        self.is_due = false;
    }

    pub(super) fn forget(&mut self) {
        self.durable.clear();
    }

    pub(super) fn must_have(&self, seq: Seq) -> bool {
        self.durable.get(&seq).is_some_and(|before| self.appended - before < self.max_bytes / 3)
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due && self.max_bytes > 0
    }

    /// Whether a follower would be told to ask again for the last queued batch.
    pub(super) fn is_pending(&self, reader: &ArchiveReader) -> bool {
        self.queued.keys().next_back().is_some_and(|seq| count_served(reader, *seq) == Some(0))
    }

    /// Describes a batch that a start does not find. There is no reader if reads may fail.
    pub(super) fn adopt(
        &mut self,
        reader: Option<ArchiveReader>,
        files: &SimulatedFiles,
    ) -> Option<String> {
        self.queued = Default::default();
        self.is_due = Default::default();
        let kept = self
            .durable
            .clone()
            .into_iter()
            .filter(|(seq, _)| reader.is_some() && self.must_have(*seq));
        self.durable = kept.collect();
        let reader = reader?;
        let mut found = BTreeSet::new();
        for seq in self.durable.keys() {
            if !found.contains(seq) {
                found.extend((seq.0..).map(Seq).take(count_served(&reader, *seq).unwrap_or(0)));
            }
        }
        // A rescue must find them, too (RS-1).
        let rescued =
            Archive::inspect_on(files, DIRECTORY.as_ref()).into_iter().filter_map(|record| {
                match record {
                    LedgerRecord::Decided(certificate, _) => Some(certificate.seq()),
                    _ => None,
                }
            });
        let found = BTreeSet::from_iter(rescued.filter(|seq| found.contains(seq)));
        let lost = self.durable.keys().copied().find(|seq| !found.contains(seq));
        self.durable.retain(|seq, _| found.contains(seq));
        lost.map(|seq| format!("the archived batch {seq:?}"))
    }
}

/// How many batches a follower gets from this one on. None if it is gone.
fn count_served(reader: &ArchiveReader, first: Seq) -> Option<usize> {
    let after = first.previous();
    let last = Seq(u64::MAX);
    match reader.read(ArchiveRange { after, last, certified: last, bytes: usize::MAX }) {
        LedgerResponse::Records(records) => Some(records.len()),
        _ => None,
    }
}
