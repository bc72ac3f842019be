//! Agreed timers (TM). A service starts them; the replicas measure them and report their ends.
//!
//! The state has an entry for each running timer. When enough replicas have reported its end, the
//! timer is removed, and the service acts on it.

use super::namespace::{SYSTEM, key_in};
use super::tree::{KeyRange, Tree};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{ClientId, Epoch, ReplicaId, Seq, Span};
use quorate_core::wire::{self, List, MAX_BYTES};

/// The prefix of the timers' entries.
pub(crate) const TIMERS: Frozen<&[u8]> = b"service/timer/";

/// A running timer.
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct Timer {
    /// The client that pays for its expiry (WK-3).
    pub owner: ClientId,
    /// How long it runs.
    pub span: Span,
    /// The batch that started it last.
    pub started: Seq,
    /// The epoch of the reports.
    pub epoch: Epoch,
    /// The replicas that have reported its end.
    pub reports: List<ReplicaId>,
}

impl Timer {
    pub(super) fn new(owner: ClientId, span: Span, started: Seq) -> Timer {
        Timer { owner, span, started, epoch: Epoch::FIRST, reports: List::default() }
    }

    /// Whether a replica's report about this start would count.
    pub fn lacks_report(&self, replica: ReplicaId, epoch: Epoch, started: Seq) -> bool {
        self.started == started && (self.epoch != epoch || !self.reports.contains(&replica))
    }

    /// Counts a report. Returns the number of reports in this epoch.
    pub(super) fn report(&mut self, replica: ReplicaId, epoch: Epoch) -> usize {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.reports = List::default();
        }
        self.reports.0.push(replica);
        self.reports.len()
    }
}

pub(super) fn put(tree: &mut Tree, id: u64, timer: &Timer, seq: Seq) {
    tree.put(&key_of(id), wire::encode(timer).into(), seq);
}

pub(super) fn stop(tree: &mut Tree, id: u64, seq: Seq) {
    tree.remove(&key_of(id), seq);
}

/// A running timer.
pub(super) fn get(tree: &Tree, id: u64) -> Option<Timer> {
    tree.get(&key_of(id)).map(|entry| decode(&entry.value.whole()))
}

/// The running timers that were started or reported after a number.
pub(super) fn changed_since(
    tree: &Tree,
    seq: Option<Seq>,
) -> impl Iterator<Item = (u64, Timer)> + use<'_> {
    let entries = tree.range(&KeyRange::prefix(key_in(SYSTEM, &[TIMERS])));
    let entries = if let Some(seq) = seq { entries.changed_after(seq) } else { entries };
    entries.map(|(key, entry)| {
        let id = key.last_chunk().expect("a timer's entry ends with its number");
        (u64::from_be_bytes(*id), decode(&entry.value.whole()))
    })
}

/// When a timer was last started, stopped or reported.
pub(super) fn last_change(tree: &Tree) -> Seq {
    tree.last_change(&KeyRange::prefix(key_in(SYSTEM, &[TIMERS])))
}

pub(super) fn key_of(id: u64) -> Vec<u8> {
    key_in(SYSTEM, &[TIMERS, &id.to_be_bytes()])
}

fn decode(value: &[u8]) -> Timer {
    wire::decode(value, MAX_BYTES).expect("only this module writes timers")
}
