//! Restores from the disks of several replicas, and from decided batches: rules RS-1 to RS-3.

use quorate_core::types::{Seq, Timestamp};
use quorate_kv::{KeyValue, Summary};
use quorate_ledger::disk::DiskSnapshot;
use quorate_ledger::restore::{Input, Options, RestoreError, Restored, Until, restore};
use quorate_ledger::{LedgerRecord, ReplayError};
use quorate_message::{Batch, Item};
use quorate_state::{Base, RawService};
use std::sync::Arc;
use world::put;
use world::solo::Solo;

const MARGIN: u64 = 1_000;

/// A batch at this time that writes a key. Each has its own request number.
fn write(solo: &Solo, number: u64, key: &str) -> Batch {
    let request = solo.request(1, number, 0, &[&put(key, "value")]);
    Batch::new(Timestamp(solo.wall().0 + number), vec![Item::Request(request)])
}

fn disk(solo: &Solo) -> Vec<LedgerRecord> {
    let world::Disk { log, states, .. } = solo.disk.clone();
    DiskSnapshot::new(log, Vec::new(), states).expect("an intact disk").records().collect()
}

fn decided(solo: &Solo, seq: u64, key: &str) -> LedgerRecord {
    let batch = write(solo, seq, key);
    LedgerRecord::Decided(solo.any_committed(0, seq, batch.digest()), Some(batch))
}

fn combine(inputs: &[&[LedgerRecord]], until: Until) -> Result<Restored, RestoreError> {
    let (solo, service): (_, Arc<dyn RawService>) = (Solo::new(1), Arc::new(KeyValue));
    let inputs = inputs.iter().enumerate().map(|(index, records)| Input {
        name: index.to_string(),
        records: Box::new(records.iter().cloned().map(Ok)),
    });
    let options = Options { until, revision_margin: MARGIN };
    restore(Arc::clone(&solo.genesis), &service, solo.signatures.clone(), inputs.collect(), options)
}

/// Those of the keys `a` to `e` that were restored.
fn keys(restored: &Restored) -> String {
    let exists = |key: &char| {
        let entry = quorate_kv::entry_key(key.to_string().as_bytes());
        restored.base.data().get(&entry[1..]).is_some()
    };
    ('a'..='e').filter(exists).collect()
}

/// RS-2, VC-9
#[test]
fn higher_view_wins_and_gaps_stay_empty() {
    let (mut early, mut late) = (Solo::new(2), Solo::new(3));
    early.prepare_batch(0, 1, &write(&early, 1, "a"));
    early.prepare_batch(0, 4, &write(&early, 4, "d"));
    late.enter(1, Vec::new());
    late.prepare_batch(1, 1, &write(&late, 1, "b"));
    late.prepare_batch(1, 2, &write(&late, 2, "c"));
    // A proposal without a prepared certificate does not count.
    late.propose(1, 3, &write(&late, 3, "e"));
    let (early, late) = (disk(&early), disk(&late));
    let restored = combine(&[&early, &late], Until::End).expect("valid disks");
    assert_eq!(keys(&restored), "bcd");
    assert_eq!((restored.decided, restored.seq, restored.missing), (Seq(0), Seq(4), 1));
    let reversed = combine(&[&late, &early], Until::End).expect("valid disks");
    assert_eq!(reversed.base.digest(), restored.base.digest());
    assert_eq!(keys(&combine(&[&early], Until::End).expect("a valid disk")), "ad");
}

/// RS-2
#[test]
fn states_and_decided_batches_override_prepared_ones() {
    let (mut behind, mut ahead) = (Solo::new(2), Solo::new(3));
    behind.prepare_batch(0, 1, &write(&behind, 1, "a"));
    behind.prepare_batch(0, 9, &write(&behind, 9, "b"));
    behind.prepare_batch(0, 10, &write(&behind, 10, "d"));
    ahead.advance_to(8);
    let snapshot = [disk(&ahead), vec![decided(&ahead, 9, "c")]].concat();
    let restored = combine(&[&disk(&behind), &snapshot, &disk(&ahead)], Until::End);
    let restored = restored.expect("valid inputs");
    assert_eq!((keys(&restored), restored.decided, restored.seq), ("cd".into(), Seq(9), Seq(10)));
    let gap = combine(&[&snapshot], Until::Seq(Seq(3))).err();
    assert_eq!(gap, Some(RestoreError::Gap { after: Seq(0), next: Seq(8) }));
    let gap = combine(&[&snapshot], Until::Time(Timestamp(1))).err();
    assert_eq!(gap, Some(RestoreError::Gap { after: Seq(0), next: Seq(8) }));
}

/// RS-2, RS-3
#[test]
fn restore_stops_anywhere_but_revision_exceeds_that_of_all_inputs() {
    let solo = Solo::new(1);
    let ledger = [decided(&solo, 1, "a"), decided(&solo, 2, "b"), decided(&solo, 3, "c")];
    for until in [Until::Seq(Seq(2)), Until::Time(Timestamp(solo.wall().0 + 2))] {
        let restored = combine(&[&ledger[..1], &ledger], until).expect("a valid ledger");
        assert_eq!((keys(&restored), restored.seq, restored.end), ("ab".into(), Seq(2), Seq(3)));
        let Summary { revision, first, history_bytes, .. } = Summary::of(&restored.base.data());
        assert_eq!((revision, first, history_bytes), (4 + MARGIN, 4 + MARGIN, 0));
    }
    assert_eq!(
        combine(&[&ledger], Until::Seq(Seq(4))).err(),
        Some(RestoreError::BeyondEnd(Seq(3)))
    );
}

/// RS-2
#[test]
fn forks_and_forged_certificates_are_refused() {
    let solo = Solo::new(1);
    let fork = combine(&[&[decided(&solo, 1, "a")], &[decided(&solo, 1, "b")]], Until::End);
    assert_eq!(fork.err(), Some(RestoreError::Conflict { input: "1".into(), seq: Seq(1) }));
    let batch = write(&solo, 1, "a");
    let too_few = world::prepared_of(solo.pre_prepare(0, 1, batch.digest()), Vec::new());
    let forged = combine(&[&[LedgerRecord::Prepared(too_few, Some(batch))]], Until::End).err();
    assert!(matches!(
        forged,
        Some(RestoreError::Invalid { error: ReplayError::Certificate(..), .. })
    ));
}

/// RS-3
#[test]
fn base_with_any_changed_missing_or_added_byte_is_refused() {
    let ledger = [decided(&Solo::new(1), 1, "a")];
    let base = combine(&[&ledger], Until::End).expect("a valid ledger").base;
    let mut file = Vec::new();
    base.write(&mut file).expect("memory");
    let read = |file: &[u8]| Base::read(file, base.digest());
    assert_eq!(read(&file).expect("the same bytes").clients(), base.clients());
    for at in 0..file.len() {
        let (before, after) = (&file[..at], &file[at + 1..]);
        assert!(read(&[before, &[file[at] ^ 1], after].concat()).is_err(), "changed {at}");
        assert!(read(&[before, &[file[at], 0], after].concat()).is_err(), "added {at}");
        assert!(read(before).is_err(), "cut at {at}");
    }
}
