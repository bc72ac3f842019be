//! Models what a disk must have, from what its storage has confirmed.

use quorate_core::types::Seq;
use quorate_replica::{Compaction, Record, StoredKeys};
use quorate_state::Tree;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone)]
pub(super) enum Appended {
    Record(Record),
    Compaction(Compaction),
}

impl Appended {
    /// Whether a sync must write it (ST-7).
    pub(super) fn is_awaited(&self) -> bool {
        !matches!(self, Appended::Record(Record::Decided(..)))
    }

    pub(super) fn begins_epoch(&self) -> bool {
        matches!(self, Appended::Compaction(compaction) if compaction.begins_epoch)
    }
}

/// The records that a start must get.
#[derive(Clone, Default)]
pub(super) struct DurableLog {
    /// All but the decided batches.
    pub(super) records: Vec<Record>,
    pub(super) decided: BTreeMap<Seq, Record>,
    /// The saved state after which the decided batches begin.
    pub(super) saved: Seq,
}

impl DurableLog {
    pub(super) fn of(records: &[Record], saved: Seq) -> DurableLog {
        let mut log = DurableLog { saved, ..DurableLog::default() };
        for record in records {
            log.add(Appended::Record(record.clone()));
        }
        log
    }

    fn add(&mut self, entry: Appended) {
        match entry {
            Appended::Record(Record::Decided(certificate, batch)) => {
                self.decided.insert(certificate.seq(), Record::Decided(certificate, batch));
            }
            Appended::Record(record) => self.records.push(record),
            Appended::Compaction(Compaction { below, saved, begins_epoch, head }) => {
                let is_kept = |seq| seq > below && !begins_epoch;
                self.records.retain(|record| record.seq().is_some_and(is_kept));
                self.records.splice(0..0, head);
                self.saved = self.saved.max(saved);
                self.decided = self.decided.split_off(&self.saved.next());
                if begins_epoch {
                    self.decided.clear();
                }
            }
        }
    }

    pub(super) fn equals(&self, found: &[Record]) -> bool {
        self.records.iter().chain(self.decided.values()).eq(found)
    }

    /// Like [`DurableLog::equals`], but the batches up to the stable checkpoint may be missing
    /// (ST-10).
    pub(super) fn has_promises_in(&self, found: &[Record]) -> bool {
        let found = DurableLog::of(found, Seq::GENESIS);
        let stable = self.records.iter().filter_map(|record| match record {
            Record::Stable(certificate) => Some(certificate.seq()),
            _ => None,
        });
        let mut open = self.decided.range(stable.max().unwrap_or_default().next()..);
        self.records == found.records
            && open.all(|(seq, record)| found.decided.get(seq) == Some(record))
    }

    /// Returns the saved state at which a found log begins.
    ///
    /// The log may hold some of the appended data, in order. Returns none if it holds anything
    /// else.
    pub(super) fn beginning_of(
        &self,
        appended: &[Appended],
        is_found: impl Fn(&DurableLog) -> bool,
    ) -> Option<Seq> {
        let mut log = self.clone();
        let mut saved = is_found(&log).then_some(log.saved);
        for entry in appended {
            log.add(entry.clone());
            if is_found(&log) {
                saved = Some(log.saved);
            }
        }
        saved
    }
}

#[derive(Clone, Default)]
pub(super) struct DurableData {
    pub(super) log: DurableLog,
    pub(super) states: BTreeMap<Seq, Tree>,
    /// The stable states whose saves have begun. Each may have replaced the earlier ones (CP-8).
    pub(super) stable_saves: BTreeSet<Seq>,
    pub(super) keys: Option<StoredKeys>,
    /// The synced batches that a log without a limit of size still has (LG-2).
    pub(super) archive: BTreeSet<Seq>,
}

impl DurableData {
    pub(super) fn apply(&mut self, appended: Vec<Appended>) {
        for entry in appended {
            if let Appended::Record(Record::Decided(certificate, _)) = &entry {
                self.archive.insert(certificate.seq());
            }
            self.log.add(entry);
        }
        self.states = self.states.split_off(&self.log.saved);
    }
}
