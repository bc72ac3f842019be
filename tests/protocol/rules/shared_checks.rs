//! Shared signature checks: rules OP-1 and OP-2. Unless a test says otherwise, it is not the turn
//! of replica 1 to check a batch at once.

use quorate_core::types::{Digest, Span};
use quorate_message::{Batch, BatchItem, DropReason};
use quorate_replica::{Record, ReplicaSettings};
use world::parameters;
use world::solo::{Out, Solo};

/// OP-2, P5: the replica rejects the forged batch, and still accepts a valid one at that number.
#[test]
fn backup_checks_batch_at_once_in_its_turn() {
    for (id, seq) in [(1, 3), (2, 1), (3, 2), (1, 6)] {
        let mut solo = solo(4, id);
        let bad = forged(&solo);
        let out = solo.propose(0, seq, &bad);
        assert_eq!((out.reject(), prepared(&out)), (Some(DropReason::ForgedRequest), 0));
        let batch = solo.batch(1);
        assert_eq!(prepared(&solo.propose(0, seq, &batch)), 1, "{id} at {seq}");
    }
}

/// OP-2.
#[test]
fn all_backups_check_small_batches_at_once() {
    let settings = ReplicaSettings { shared_checks_min_requests: 2, ..settings() };
    let mut solo = Solo::with(4, 1, parameters(), settings);
    let small = solo.batch(1);
    let large = solo.batch_of(&[&solo.write(0, 2), &solo.write(1, 2)]);
    assert_eq!(prepared(&solo.propose(0, 1, &small)), 1);
    assert_eq!(prepared(&solo.propose(0, 2, &large)), 0);
}

/// OP-1: two votes and the pre-prepare are `W`. So even a forged batch is accepted, which takes
/// more than `f` faulty replicas.
#[test]
fn backup_accepts_unchecked_batch_after_weak_quorum_of_votes() {
    let mut solo = solo(7, 1);
    let batch = forged(&solo);
    assert_eq!(prepared(&solo.propose(0, 1, &batch)), 0);
    assert_eq!(prepared(&solo.prepare_from(2, 0, 1, batch.digest())), 0);
    assert_eq!(prepared(&solo.prepare_from(5, 0, 1, batch.digest())), 1);
}

/// OP-1.
#[test]
fn votes_before_proposal_count_for_shared_check() {
    let mut solo = solo(4, 1);
    let batch = forged(&solo);
    assert_eq!(prepared(&solo.prepare_from(3, 0, 1, batch.digest())), 0);
    assert_eq!(prepared(&solo.propose(0, 1, &batch)), 1);
}

/// OP-1: repeated votes count once. Votes for another digest or number do not count.
#[test]
fn backup_accepts_no_unchecked_batch_below_weak_quorum() {
    let mut solo = solo(7, 1);
    let batch = forged(&solo);
    let other = solo.batch(5);
    solo.propose(0, 1, &batch);
    for _ in 0..2 {
        assert_eq!(prepared(&solo.prepare_from(2, 0, 1, batch.digest())), 0);
        assert_eq!(prepared(&solo.propose(0, 1, &batch)), 0);
    }
    for (by, seq, digest) in [(3, 1, other.digest()), (4, 2, batch.digest())] {
        assert_eq!(prepared(&solo.prepare_from(by, 0, seq, digest)), 0);
    }
    assert_eq!(prepared(&solo.prepare_from(6, 0, 1, batch.digest())), 1);
}

/// OP-2: if votes do not come, the replica checks the batch itself.
#[test]
fn backup_checks_batch_itself_after_timeout() {
    let mut solo = solo(4, 1);
    let batch = solo.batch(1);
    assert_eq!(prepared(&solo.propose(0, 1, &batch)), 0);
    assert_eq!(prepared(&solo.pass(Span(checks_timeout().0 - 1))), 0);
    assert_eq!(prepared(&solo.pass(Span(1))), 1);
}

/// OP-2, P5.
#[test]
fn forged_batch_is_rejected_by_check_after_timeout() {
    let mut solo = solo(4, 1);
    let batch = forged(&solo);
    solo.propose(0, 1, &batch);
    let out = solo.pass(checks_timeout());
    assert_eq!((out.rejects(), prepared(&out)), (vec![DropReason::ForgedRequest], 0));
    let good = solo.batch(1);
    // Replica 2 has not voted in time, so this replica no longer waits for it.
    assert_eq!(prepared(&solo.propose(0, 1, &good)), 1);
}

/// B5.
#[test]
fn backup_does_not_wait_again_for_silent_checker() {
    let mut solo = solo(4, 1);
    let batches: Vec<Batch> = (1..=4).map(|number| solo.batch(number)).collect();
    solo.propose(0, 1, &batches[0]);
    solo.pass(checks_timeout());
    // Replica 2 has to check numbers 1, 4 and 7, and replica 3 number 2.
    assert_eq!(prepared(&solo.propose(0, 2, &batches[1])), 0);
    assert_eq!(prepared(&solo.propose(0, 4, &batches[2])), 1);
    solo.pass(checks_timeout().times(70));
    assert_eq!(prepared(&solo.propose(0, 7, &batches[3])), 0);
}

/// OP-2: replicas 2 and 3 check number 1; 1 and 2 check number 6; 3 and 4 check number 2.
#[test]
fn backup_still_waits_for_the_checker_that_voted() {
    let mut solo = solo(7, 6);
    let batches: Vec<Batch> = (1..=3).map(|number| solo.batch(number)).collect();
    solo.propose(0, 1, &batches[0]);
    solo.prepare_from(2, 0, 1, batches[0].digest());
    assert_eq!(prepared(&solo.pass(checks_timeout())), 1);
    assert_eq!(prepared(&solo.propose(0, 6, &batches[1])), 0);
    assert_eq!(prepared(&solo.propose(0, 2, &batches[2])), 1);
}

/// NC-6: a check of the signatures would not make the time acceptable.
#[test]
fn batch_with_bad_time_waits_for_votes_after_timeout() {
    let mut solo = solo(4, 1);
    solo.wall_offset = 3_600_000_000;
    let batch = solo.batch(1);
    solo.wall_offset = 0;
    let out = solo.propose(0, 1, &batch);
    assert_eq!((out.reject(), prepared(&out)), (Some(DropReason::BadTime), 0));
    let out = solo.pass(checks_timeout());
    assert_eq!((out.rejects(), prepared(&out)), (vec![], 0), "it does not check the signatures");
    assert_eq!(prepared(&solo.prepare_from(3, 0, 1, batch.digest())), 1);
}

/// A correct replica has checked a decided batch.
#[test]
fn decided_batch_executes_unchecked() {
    let mut solo = solo(4, 1);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    solo.commits_from(&[0, 2, 3], 0, 1, batch.digest());
    assert_eq!(solo.executed(), 1);
}

/// OP-2: in the view before, replica 1 was a backup and had not checked the batch.
#[test]
fn new_primary_does_not_propose_unchecked_requests() {
    let mut solo = solo(4, 1);
    let batch = forged(&solo);
    solo.propose(0, 1, &batch);
    let mut out = Out::default();
    for by in [2, 3] {
        out.extend(solo.view_change_from(by, 1));
    }
    out.extend(solo.pass(Span::seconds(1)));
    assert_eq!((solo.view(), solo.replica().is_active()), (1, true), "it is the primary");
    let items = out.proposals().into_iter().flat_map(|(_, batch)| batch.items().to_vec());
    assert_eq!(items.collect::<Vec<BatchItem>>(), []);
    assert_eq!(solo.replica().memory_usage().waiting, 0);
}

/// NC-7: the exemption holds for chosen batches, and not for later ones.
#[test]
fn batch_chosen_by_new_view_is_prepared_unchecked() {
    let mut solo = solo(4, 1);
    let chosen = solo.batch(1);
    let later = solo.batch(2);
    let certificate = solo.prepared(0, 1, chosen.digest(), &[2, 3]);
    solo.enter(2, vec![certificate]);
    assert_eq!(prepared(&solo.propose(2, 1, &chosen)), 1);
    // Of the backups 0, 1 and 3 of this view, replica 3 has to check number 2.
    assert_eq!(prepared(&solo.propose(2, 2, &later)), 0);
    assert_eq!(prepared(&solo.prepare_from(3, 2, 2, later.digest())), 1);
}

#[test]
fn unchecked_batch_stays_unchecked_after_restart() {
    let mut solo = solo(7, 1);
    let batch = forged(&solo);
    solo.propose(0, 1, &batch);
    solo.prepare_from(2, 0, 1, batch.digest());
    let out = solo.restart();
    assert_eq!(prepared(&out), 0);
    assert_eq!(prepared(&solo.propose(0, 1, &batch)), 0);
    assert_eq!(prepared(&solo.prepare_from(2, 0, 1, batch.digest())), 0);
    let out = solo.pass(checks_timeout());
    assert_eq!((out.reject(), prepared(&out)), (Some(DropReason::ForgedRequest), 0));
}

/// OP-1: the replica reads its own prepare from its log.
#[test]
fn own_prepare_does_not_count_for_shared_check_after_restart() {
    let timeout = Span::seconds(5);
    let settings = ReplicaSettings { shared_checks_timeout: timeout, ..settings() };
    let mut solo = Solo::with(7, 1, parameters(), settings);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    solo.pass(timeout);
    assert!(solo.disk.log.iter().any(|record| matches!(record, Record::Prepare(_))));
    solo.restart();
    solo.propose(0, 1, &batch);
    solo.prepare_from(2, 0, 1, batch.digest());
    let is_accepted = |solo: &Solo| solo.replica().memory_usage().batches == 1;
    assert!(!is_accepted(&solo));
    solo.prepare_from(3, 0, 1, batch.digest());
    assert!(is_accepted(&solo));
}

/// P1, P5: the primary proposes two batches for one number. Votes for one do not count for the
/// other.
#[test]
fn votes_for_one_batch_do_not_count_for_another() {
    let mut solo = solo(4, 1);
    let forged = forged(&solo);
    let good = solo.batch(1);
    solo.propose(0, 1, &forged);
    let out = solo.prepare_from(2, 0, 1, good.digest());
    assert_eq!(prepared(&out), 0);
    let out = solo.propose(0, 1, &good);
    assert_eq!(out.evidence().len(), 1);
    let digests: Vec<Digest> = out.prepares().iter().map(|vote| vote.digest).collect();
    assert_eq!(digests, [good.digest()]);
}

/// Shared checks for batches of any size. The view-change timeout is too long to matter.
fn settings() -> ReplicaSettings {
    ReplicaSettings {
        shared_checks_min_requests: 1,
        view_change_timeout: Span::seconds(60),
        max_view_change_timeout: Some(Span::seconds(60)),
        ..ReplicaSettings::default()
    }
}

fn solo(replicas: u16, id: u16) -> Solo {
    Solo::with(replicas, id, parameters(), settings())
}

/// A batch with a request that no client signed.
fn forged(solo: &Solo) -> Batch {
    let mut request = solo.write(0, 1);
    request.signature.0[3] ^= 1;
    solo.batch_of(&[&solo.write(1, 1), &request])
}

fn prepared(out: &Out) -> usize {
    out.prepares().len()
}

/// The time after which a replica checks a batch itself.
fn checks_timeout() -> Span {
    settings().shared_checks_timeout
}
