//! Checks the writes that take something back from a log: compactions, and lower reservations.
//!
//! A sent vote binds its replica until a stable checkpoint, a later view or a later epoch settles
//! it. Without these checks, a log that forgets one is noticed only if a crash and an attack
//! follow.

use super::{Checker, Invariant, OnDisk, Vote};
use quorate_core::types::ReplicaId;

/// What a replica's log must keep.
#[derive(Default)]
pub(super) struct Promises {
    /// Sent votes that may not be settled yet.
    pub(super) votes: Vec<Vote>,
    /// The view and last number of the reservation that the log had at the latest start.
    pub(super) inherited: Option<(u64, u64)>,
    /// Whether the next sync may take something back.
    is_weakened: bool,
    /// The most records that shared a step with a compaction. They stay until the next one, even if
    /// they are old.
    pub(super) spared_records: u64,
}

impl Checker {
    /// Records that a replica compacts its log, and appends this many records in the same step.
    pub fn record_compaction(&mut self, id: ReplicaId, records: usize) {
        let promises = self.durability.promises.entry(id).or_default();
        promises.is_weakened = true;
        promises.spared_records = promises.spared_records.max(records as u64);
    }

    /// Checks that a reservation still covers the votes that an earlier crash may have lost (OP-4).
    pub(super) fn check_reservation_kept(&mut self, id: ReplicaId, (view, up_to): (u64, u64)) {
        let promises = self.durability.promises.entry(id).or_default();
        promises.is_weakened |=
            self.durability.reserved.get(&id).is_some_and(|before| *before > (view, up_to));
        if let Some((_, before)) = promises.inherited.filter(|(of, to)| *of == view && *to > up_to)
        {
            let problem =
                format!("{id:?} started with v{view} reserved up to s{before}, and kept s{up_to}");
            self.fail(Invariant::Durability, problem);
        }
    }

    /// Checks after a sync that the log still accounts for all votes that the replica has sent
    /// (ST-3).
    pub fn check_promises<'a>(&mut self, id: ReplicaId, on_disk: impl Fn() -> OnDisk<'a>) {
        self.export_sync(id, &on_disk);
        let Some(promises) =
            self.durability.promises.get_mut(&id).filter(|known| known.is_weakened)
        else {
            return;
        };
        let on_disk = on_disk();
        promises.is_weakened = false;
        promises.votes.retain(|vote| !on_disk.has_settled(vote));
        if let Some(vote) = promises.votes.iter().find(|vote| !on_disk.knows_of(vote)) {
            let problem = format!("the log of {id:?} no longer accounts for {vote:?}");
            self.fail(Invariant::Durability, problem);
        }
    }
}
