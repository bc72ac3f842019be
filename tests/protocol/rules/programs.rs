//! States that differ because release 0.7 has executed its programs: rule PO-7.

use crate::restore::{combine, decided, disk};
use quorate_core::types::{Digest, Seq, Span};
use quorate_execution::UsesProgramsError;
use quorate_kv::KvOperation;
use quorate_ledger::restore::{RestoreError, Until};
use quorate_ledger::{LedgerRecord, ReplayError};
use quorate_message::Batch;
use quorate_state::data::data_key;
use world::solo::Solo;

fn upload(solo: &Solo) -> Batch {
    let operation = KvOperation::Upload("module".into()).to_bytes();
    solo.batch_of(&[&solo.request(2, 1, 0, &[&operation])])
}

/// Eight batches, of which the first is an upload.
fn batches_with_upload(solo: &Solo) -> Vec<LedgerRecord> {
    let batch = upload(solo);
    let first = LedgerRecord::Decided(solo.any_committed(0, 1, batch.digest()), Some(batch));
    std::iter::once(first).chain((2..=8).map(|seq| decided(solo, seq, "a"))).collect()
}

/// The same, followed by the checkpoint of a cluster that has refused the upload.
fn confirmed_upload() -> Vec<LedgerRecord> {
    let mut solo = Solo::new(1);
    let mut ledger = batches_with_upload(&solo);
    for (seq, record) in (1..).zip(&ledger) {
        let LedgerRecord::Decided(_, Some(batch)) = record else { panic!("it has only batches") };
        solo.decide(0, seq, batch);
    }
    ledger.push(LedgerRecord::Checkpoint(solo.certified(8, solo.state_at(8).digest())));
    ledger
}

fn only_state_of(solo: &Solo) -> Vec<LedgerRecord> {
    disk(solo).into_iter().filter(|record| !matches!(record, LedgerRecord::Decided(..))).collect()
}

#[test]
fn replica_does_not_continue_from_a_fetched_state_with_a_module() {
    let mut donor = Solo::new(2);
    donor.decide_up_to(8);
    let mut tree = donor.state_at(8).clone();
    tree.put(&data_key(b"\x0ddigest"), "module".into(), Seq(8));

    let mut solo = Solo::new(1);
    solo.status_from(0, 0, 8, 8);
    solo.pass(Span::seconds(2));
    let out = solo.stable_from(0, 8, tree.digest());
    solo.serve_state(8, &tree, &out);
    assert!(solo.replica().has_fetched_programs());
    assert_eq!(solo.executed(), 0);
}

/// Otherwise, one upload would let a party disguise every later divergence.
#[test]
fn upload_explains_a_different_state_only_until_a_checkpoint_has_matched() {
    let solo = Solo::new(1);
    let other_state =
        |solo: &Solo, seq| LedgerRecord::Checkpoint(solo.certified(seq, Digest::of(b"?")));
    let error_of = |ledger: &[LedgerRecord]| match combine(&[ledger], Until::End) {
        Err(RestoreError::Invalid { error, .. }) => error,
        other => panic!("{:?}", other.err()),
    };
    let at_once = [batches_with_upload(&solo), vec![other_state(&solo, 8)]].concat();
    assert_eq!(error_of(&at_once), ReplayError::Programs(UsesProgramsError::Execution));

    let mut ledger = confirmed_upload();
    ledger.extend((9..=16).map(|seq| decided(&solo, seq, "a")));
    ledger.push(other_state(&solo, 16));
    assert_eq!(error_of(&ledger), ReplayError::Diverged(Seq(16)));
}

/// Here, the signed state is in another input than the upload.
#[test]
fn restore_does_not_call_a_different_state_after_an_upload_a_fork() {
    let mut other = Solo::new(1);
    other.advance_to(8);
    let state = only_state_of(&other);
    let ledger = batches_with_upload(&other);
    for inputs in [[&state[..], &ledger], [&ledger, &state]] {
        let refusal = combine(&inputs, Until::End).err();
        assert!(matches!(refusal, Some(RestoreError::OtherRelease { seq: Seq(8), .. })));
    }
}

#[test]
fn restore_reports_a_fork_although_an_upload_was_refused_earlier() {
    let mut other = Solo::new(1);
    other.advance_to(16);
    other.disk.states = [(Seq(16), other.state_at(16).clone())].into();
    let state = only_state_of(&other);
    let mut ledger = confirmed_upload();
    ledger.extend((9..=16).map(|seq| decided(&other, seq, "a")));
    for inputs in [[&state[..], &ledger], [&ledger, &state]] {
        let refusal = combine(&inputs, Until::End).err();
        assert!(matches!(refusal, Some(RestoreError::Conflict { .. })), "{refusal:?}");
    }
}

/// Release 0.7 may have installed a program there, and acknowledged its writes.
#[test]
fn restore_names_an_upload_that_no_signed_state_covers() {
    let unconfirmed = batches_with_upload(&Solo::new(1));
    let confirmed = confirmed_upload();
    let named = |inputs: &[&[LedgerRecord]]| {
        combine(inputs, Until::End).expect("valid inputs").unconfirmed_programs
    };
    assert_eq!(named(&[&unconfirmed]), Some(Seq(1)));
    assert_eq!(named(&[&unconfirmed, &confirmed]), None);
    assert_eq!(named(&[&confirmed, &unconfirmed]), None);
}
