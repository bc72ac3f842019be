//! Models which batches an archive must have (LG-2).
//!
//! On a healthy disk, a batch is durable once the writer has run after a checkpoint. It stays until later
//! records take about half of `ledger_bytes`.

use quorate_core::types::Seq;
use quorate_core::wire;
use quorate_message::{LedgerRecord, LedgerResponse};
use quorate_replica::ArchiveRange;
use quorate_storage::ArchiveReader;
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

    /// The writer sleeps, so it claims to have written all that was due.
    pub(super) fn on_idle(&mut self) {
        if self.is_due {
            self.write(true, false);
        }
    }

    /// Describes a batch that a start does not find. There is no reader if reads may fail.
    pub(super) fn adopt(&mut self, reader: Option<ArchiveReader>) -> Option<String> {
        (self.queued, self.is_due) = Default::default();
        self.durable
            .retain(|_, before| reader.is_some() && self.appended - *before < self.max_bytes / 3);
        let (reader, mut found) = (reader?, BTreeSet::new());
        for seq in self.durable.keys() {
            let (after, last) = (seq.previous(), Seq(u64::MAX));
            if !found.contains(seq)
                && let LedgerResponse::Records(records) =
                    reader.read(ArchiveRange { after, last, certified: last, bytes: usize::MAX })
            {
                found.extend((seq.0..).map(Seq).take(records.len()));
            }
        }
        let lost = self.durable.keys().copied().find(|seq| !found.contains(seq));
        self.durable.retain(|seq, _| found.contains(seq));
        lost.map(|seq| format!("the archived batch {seq:?}"))
    }
}
