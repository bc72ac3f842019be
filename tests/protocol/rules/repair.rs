//! A replica that has lost replaceable data: rules ST-10 to ST-14.

use quorate_core::types::{Digest, Epoch, Nonce, Seq, Span};
use quorate_core::wire;
use quorate_message::{ClientMessage, DropReason, PeerMessage};
use quorate_replica::{Input, LostProofs, Notice, Participation, RawDisk, Record};
use quorate_state::tree::{Entry, TreeValue};
use quorate_state::{KeyRange, Tree};
use world::solo::Solo;

/// A replica that is stable at 16, has signed 24, and has lost its saved state. Also returns the
/// stable state.
fn without_state() -> (Solo, Tree) {
    let mut solo = Solo::new(1);
    solo.advance_to(16);
    solo.decide_up_to(24);
    let stable = solo.state_at(16).clone();
    solo.disk.states.clear();
    (solo, stable)
}

/// ST-10, ST-12: no peer may have the batches above the stable checkpoint any more.
#[test]
fn replica_fetches_only_its_stable_state_and_keeps_its_votes() {
    let (mut solo, stable) = without_state();
    let [voted, other] = [25, 26].map(|number| solo.batch(number));
    solo.prepare_batch(0, 25, &voted);
    let out = solo.restart();
    assert_ne!(*solo.participation(), Participation::Voting);

    solo.serve_state(16, &stable, &out);
    assert_eq!(*solo.participation(), Participation::Voting);
    assert_eq!(solo.executed(), 24);
    assert_eq!(solo.replica().read_barrier(), Some(Seq(25)));
    assert_eq!(solo.propose(0, 25, &other).prepares(), []);
}

/// ST-12: the only intact copy may be that of 24, which needs this vote for its certificate.
#[test]
fn replica_without_state_repeats_its_logged_checkpoint_votes() {
    let (mut solo, _) = without_state();
    solo.restart();
    let repeated = solo.status_from(2, 0, 16, 24).checkpoints();
    assert_eq!(Vec::from_iter(repeated.iter().map(|vote| vote.seq)), [Seq(24)]);
}

/// ST-12, EP-14: the signed checkpoint may have ended the epoch.
#[test]
fn replica_confirms_no_epoch_while_it_is_below_a_checkpoint_that_it_has_signed() {
    let (mut solo, stable) = without_state();

    // So it is if the replica had fetched the state at 24.
    solo.disk.log.retain(|record| !matches!(record, Record::Decided(..)));
    let out = solo.restart();
    solo.serve_state(16, &stable, &out);
    assert_eq!(*solo.participation(), Participation::Voting);
    assert_eq!(
        solo.client(0, ClientMessage::Confirm(Nonce(1))).reject(),
        Some(DropReason::NotReady)
    );

    solo.decide_up_to(24);
    assert_eq!(solo.client(0, ClientMessage::Confirm(Nonce(2))).reject(), None);
}

/// ST-12
#[test]
fn lost_proof_is_replaced_only_by_one_for_the_same_state() {
    let mut solo = Solo::new(2);
    let [right, forged] = [40, 48].map(|end| {
        solo.verifier.chain(vec![solo.next_epoch(end).1]).expect("a quorum has signed it")
    });
    solo.peer(0, PeerMessage::EpochProofs(vec![solo.next_epoch(40).1].into()));

    let mut disk = RawDisk { epoch_proofs: Vec::new(), ..solo.disk.raw() };
    let lost = LostProofs::of(&disk, &solo.genesis).expect("no conflict").expect("one is missing");
    assert!(lost.clone().extend(forged).is_none());
    let added = lost.extend(right).expect("the log names it").put_back(&mut disk);
    assert_eq!(added[0].0, Epoch(1));
    assert_eq!(disk.epoch_proofs, solo.disk.raw().epoch_proofs);
}

/// ST-11
#[test]
fn batches_of_an_ended_epoch_are_ignored() {
    let mut solo = Solo::new(2);
    let old = solo.decide_up_to(2).records;
    solo.peer(0, PeerMessage::EpochProofs(vec![solo.next_epoch(40).1].into()));
    solo.disk.log.extend(old.into_iter().filter(|record| matches!(record, Record::Decided(..))));
    assert!(solo.try_start().is_ok());
}

/// ST-13
#[test]
fn damaged_log_makes_an_idle_replica_save_its_stable_state() {
    let mut solo = Solo::new(1);
    solo.advance_to(24);
    assert!(solo.pass(Span::seconds(5)).saves.is_empty());
    for saves in [1, 0] {
        let out = solo.input(Input::LogDamaged(Seq(24)));
        assert_eq!(out.saves.len(), saves);
        assert_eq!(out.compaction.map(|compaction| compaction.saved), Some(Seq(24)));
    }
}

/// The same digests, but other bytes in each large value.
fn with_wrong_values(tree: &Tree) -> Tree {
    let falsify =
        |digest: Digest| TreeValue::with_digest(wire::encode(&digest).repeat(40).into(), digest);
    let changes = tree.range(&KeyRange::all()).filter_map(|(key, entry)| {
        let wrong = Entry::new(falsify(entry.value.digest_if_large()?), entry.changed);
        Some((key.into(), Some(wrong)))
    });
    tree.with_changes(changes, &Default::default(), []).expect("the same keys")
}

/// ST-14: a usual transfer would keep each subtree that has the certified digest.
#[test]
fn replica_with_a_wrong_value_keeps_nothing_of_its_state() {
    let mut solo = Solo::new(1);
    solo.decide(0, 1, &solo.huge_batch(1));
    solo.advance_to(8);
    let right = solo.state_at(8).clone();
    solo.disk.states.insert(Seq(8), with_wrong_values(&right));
    solo.restart();
    assert!(!solo.state_at(8).matches_digests());

    let out = solo.input(Input::WrongValue);
    assert!(out.notices.contains(&Notice::WrongValue(Seq(8))));
    assert_eq!(solo.decide_up_to(9).executed(), [0; 0]);
    solo.serve_state(8, &right, &out);
    assert_eq!(solo.executed(), 9);
    assert!(solo.disk.states[&Seq(8)].matches_digests());
}
