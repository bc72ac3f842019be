//! Which states are saved, and how the log reproduces the others: rules CP-6 to CP-8 and ST-7.

use quorate_core::types::{Digest, Epoch, Nonce, Seq};
use quorate_message::PeerMessage;
use quorate_message::{ClientMessage, LedgerQuery};
use quorate_replica::{Input, Participation, Record, ReplicaSettings};
use world::parameters;
use world::solo::{Behind, Out, Solo};

/// Two intervals of small batches amount to this, and one does not.
const TWO_INTERVALS: u64 = 64 << 10;

fn with_replay_bytes(replay_bytes: u64) -> Solo {
    Solo::with(4, 1, parameters(), ReplicaSettings { replay_bytes, ..ReplicaSettings::default() })
}

fn saved(out: &Out) -> Vec<u64> {
    out.saves.iter().map(|save| save.seq.0).collect()
}

pub fn signed(out: &Out) -> Vec<u64> {
    out.checkpoints().iter().map(|checkpoint| checkpoint.seq.0).collect()
}

/// CP-1, CP-6
#[test]
fn only_the_first_checkpoint_waits_for_its_state_to_be_saved() {
    let mut solo = Solo::new(1);
    solo.holds_saves = true;
    let out = solo.decide_up_to(16);
    assert_eq!((saved(&out), signed(&out)), (vec![8], vec![]));
    assert_eq!(signed(&solo.write_states()), [8]);

    assert_eq!(signed(&solo.stabilise(8)), [16]);
    solo.stabilise(16);
    let out = solo.advance_to(32);
    assert_eq!((saved(&out), signed(&out)), (vec![], vec![24, 32]));
}

/// ST-7: the replica has voted for none of these batches.
#[test]
fn restart_reproduces_each_signed_state_from_the_log() {
    let mut solo = Solo::new(1);
    solo.advance_to(24);
    solo.decide_up_to(35);
    let digests = |solo: &Solo| [24, 32].map(|seq| solo.state_at(seq).digest());
    let before = digests(&solo);
    assert_eq!(Vec::from_iter(solo.disk.states.keys()), [&Seq(8)]);

    let _ = solo.start();
    assert!(!solo.replica().is_in_transfer());
    assert_eq!((solo.stable(), solo.executed(), digests(&solo)), (24, 32, before));
    solo.answer_start();
    assert_eq!(signed(&solo.status_from(2, 0, 24, 32)), [32]);
}

/// ST-7
#[test]
fn restart_with_a_gap_in_the_batches_fetches_the_state() {
    let mut solo = Solo::new(1);
    solo.advance_to(24);
    solo.disk.log.retain(|record| record.seq() != Some(Seq(20)));
    solo.restart();
    assert!(solo.replica().is_in_transfer());
    assert_ne!(*solo.participation(), Participation::Voting);
}

/// ST-7, CP-5: the log stays, so the release that wrote it can still reproduce the state.
#[test]
fn restart_that_computes_another_stable_state_saves_and_deletes_nothing() {
    let mut solo = Solo::new(1);
    solo.advance_to(24);
    let other = Record::Stable(solo.certified(24, Digest::of(b"other")));
    solo.disk.log.push(other);
    let mut out = solo.restart();
    out.extend(solo.input(Input::Shutdown));
    assert!(solo.replica().is_diverged());
    assert!(out.saves.is_empty() && out.compaction.is_none());
}

/// CP-7, CP-8
#[test]
fn stable_state_is_saved_at_the_limit_and_then_replaces_the_batches() {
    let mut solo = with_replay_bytes(TWO_INTERVALS);
    assert_eq!(saved(&solo.advance_to(32)), [8, 24]);

    solo.holds_saves = true;
    let out = solo.advance_to(40);
    assert_eq!(saved(&out), [40]);
    assert_eq!(out.compaction.expect("a stable checkpoint").saved, Seq(24));
    assert_eq!(solo.write_states().compaction.expect("a saved state").saved, Seq(40));
}

/// CP-7
#[test]
fn replicas_save_at_different_checkpoints() {
    let saves = |id| {
        let settings = ReplicaSettings { replay_bytes: 3 * TWO_INTERVALS, ..Default::default() };
        saved(&Solo::with(4, id, parameters(), settings).advance_to(56))
    };
    assert_eq!([1, 2, 3].map(saves), [vec![8, 48], vec![8, 40], vec![8, 32, 56]]);
}

/// CP-7
#[test]
fn replica_whose_disk_lags_stops_signing_until_it_has_caught_up() {
    let mut solo = with_replay_bytes(TWO_INTERVALS);
    solo.advance_to(8);
    solo.holds_saves = true;
    assert_eq!(signed(&solo.advance_to(40)), [16, 24, 32, 40]);
    assert_eq!(signed(&solo.decide_up_to(48)), [0_u64; 0]);
    assert_eq!(signed(&solo.write_states()), [48]);
}

/// CP-7: the replica signs nothing until it has saved, and its window may be full.
#[test]
fn restart_repeats_a_save_that_is_overdue() {
    let mut solo = with_replay_bytes(TWO_INTERVALS);
    solo.advance_to(8);
    solo.holds_saves = true;
    solo.advance_to(40);
    assert_eq!(saved(&solo.start()), [40]);
}

/// CP-7: a client must not be able to stop all replicas with heavy batches.
#[test]
fn interval_above_twice_the_limit_is_still_signed() {
    let mut solo = with_replay_bytes(1);
    assert_eq!(signed(&solo.advance_to(32)), [8, 16, 24, 32]);
}

/// CP-7
#[test]
fn stop_saves_the_stable_state() {
    let mut solo = Solo::new(1);
    solo.advance_to(16);
    solo.decide_up_to(24);
    assert_eq!(saved(&solo.input(Input::Shutdown)), [16]);
}

/// CP-8: a rescue can use only a state with a certificate.
#[test]
fn saved_state_without_a_certificate_replaces_nothing() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(16);
    solo.holds_saves = true;
    let out = solo.stabilise(16);
    assert_eq!(saved(&out), [16]);
    assert_eq!(out.compaction.expect("a stable checkpoint").saved, Seq::GENESIS);
}

/// CP-6: a start executes no batches of an earlier epoch.
#[test]
fn last_state_of_an_epoch_is_saved_before_it_is_signed_and_stays() {
    let mut solo = Solo::before_end_of_epoch(1);
    solo.advance_to(32);
    solo.holds_saves = true;
    let out = solo.decide_up_to(40);
    assert_eq!((saved(&out), signed(&out)), (vec![40], vec![]));
    assert_eq!(signed(&solo.write_states()), [40]);

    // To save the stable state now would delete the one that it has signed.
    assert_eq!(saved(&solo.input(Input::Shutdown)), [0_u64; 0]);
}

/// LG-1: by the time of the read, the log may have the next epoch's certificate for that number.
#[test]
fn read_of_the_archive_knows_the_end_of_an_epoch_that_still_runs() {
    let mut solo = Solo::before_last_checkpoint(1);
    let query = LedgerQuery::Batches { epoch: Epoch::FIRST, after: Seq(0), certified: Seq(0) };
    let out = solo.client(0, ClientMessage::Ledger(Nonce(0), query));
    assert_eq!(out.archive_reads[0].epoch_end, Some(Seq(40)));
}

/// CP-6: the log has no batches that lead to a fetched state.
#[test]
fn checkpoints_after_a_transfer_wait_for_the_fetched_state() {
    let mut behind = Behind::with_executed(1, 16);
    behind.solo.holds_saves = true;
    assert_eq!(saved(&behind.finish()), [40]);
    let out = behind.solo.decide_up_to(48);
    assert_eq!(signed(&out), [0_u64; 0]);
    assert!(signed(&behind.solo.write_states()).contains(&40));
}

/// CP-1
#[test]
fn replica_goes_on_while_a_checkpoint_is_hashed() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    solo.decide_up_to(15);
    let mut chores = Vec::new();
    for seq in 16..=17 {
        let message: PeerMessage = solo.decided(0, seq, &solo.batch(seq));
        let message = Box::new(solo.verifier.peer(message).expect("a valid message"));
        let input = Input::Peer { from: world::R0, epoch: solo.epoch.number(), message };
        let now = solo.clock_at(solo.now);
        let mut effects = solo.replica.as_mut().expect("it runs").handle(now, input);
        chores.extend(effects.take_chores());
        assert_eq!(signed(&solo.apply(effects)), [0_u64; 0]);
    }
    assert_eq!(solo.executed(), 17);
    let hashed = chores.pop().and_then(|chore| chore.run()).expect("a result");
    assert_eq!(signed(&solo.input(hashed)), [16]);
}

/// CP-8: the new epoch drops the records of its step, and so the certificate of this state.
#[test]
fn state_replaces_no_other_if_an_epoch_begins_before_its_certificate_is_logged() {
    for begins_epoch in [false, true] {
        let mut solo = Solo::new(1);
        solo.settings.replay_bytes = 1;
        solo.restart();
        solo.advance_to(8);
        solo.decide_up_to(16);
        let mut messages =
            vec![PeerMessage::Stable(solo.certified(16, solo.state_at(16).digest()))];
        messages.extend(
            begins_epoch.then(|| PeerMessage::EpochProofs(vec![solo.next_epoch(40).1].into())),
        );

        let now = solo.clock_at(solo.now);
        let mut step = quorate_replica::Effects::default();
        for message in messages {
            let message = Box::new(solo.verifier.peer(message).expect("it is valid"));
            let input = Input::Peer { from: world::R0, epoch: Default::default(), message };
            step.merge(solo.replica.as_mut().expect("it runs").handle(now, input));
        }
        assert_eq!(solo.apply(step).saves[0].is_stable, !begins_epoch);
    }
}
