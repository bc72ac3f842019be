//! Votes that leave before their sync, and the price of that after a restart (OP-3 to OP-5).

use super::solo::Solo;
use super::{batch, epoch, options};
use crate::{AgreementOptions, Record};
use quorate_core::types::{ReplicaId, Seq, View};

/// A replica that reserves eight numbers at a time, in a window of 32.
fn reserving(id: u16) -> Solo {
    Solo::with(epoch(4), AgreementOptions { reservation: 8, ..options(ReplicaId(id)) })
}

fn count_reservations(log: &[Record]) -> usize {
    log.iter().filter(|record| matches!(record, Record::Reserved(..))).count()
}

#[test]
fn votes_leave_at_once_only_under_a_confirmed_reservation() {
    let mut solo = reserving(3);
    assert_eq!(solo.propose(0, 1, batch(1)).sent_now, 0);
    assert_eq!(solo.propose(0, 2, batch(2)).sent_now, 0);
    solo.agreement.on_reserved(View(0), Seq(9));
    assert_eq!(solo.propose(0, 9, batch(9)).sent_now, 1);
    assert_eq!(solo.propose(0, 10, batch(10)).sent_now, 0);

    // A confirmation that is overtaken by a later one takes nothing back.
    solo.agreement.on_reserved(View(0), Seq(17));
    solo.agreement.on_reserved(View(0), Seq(9));
    assert_eq!(solo.propose(0, 11, batch(11)).sent_now, 1);

    solo.enter(1, &[]);
    solo.propose(1, 1, batch(1));
    solo.agreement.on_reserved(View(0), Seq(17));
    assert_eq!(solo.propose(1, 2, batch(2)).sent_now, 0);
}

#[test]
fn reserves_again_when_half_is_used_but_never_beyond_the_window() {
    let mut solo = reserving(1);
    let reservations = (1..=32).flat_map(|seq| solo.propose(0, seq, batch(seq)).reservations);
    assert_eq!(Vec::from_iter(reservations.map(|(_, up_to)| up_to)), [9, 14, 19, 24, 29, 32]);

    assert!(Solo::new(1).propose(0, 1, batch(1)).reservations.is_empty());
}

/// OP-4
#[test]
fn abstains_from_the_reserved_numbers_after_a_crash_but_still_commits() {
    let mut solo = reserving(1);
    solo.propose(0, 1, batch(1));
    solo.restart();
    assert_eq!(solo.propose(0, 9, batch(9)).votes(), 0);
    assert_eq!(solo.propose(0, 10, batch(10)).votes(), 1);

    solo.prepare_from(2, 0, 9, batch(9));
    assert_eq!(solo.prepare_from(3, 0, 9, batch(9)).commits.len(), 1);
}

/// OP-4
#[test]
fn still_prepares_a_chosen_batch_after_a_crash() {
    let mut solo = reserving(3);
    let certificate = solo.prepared(1, batch(1));
    solo.enter(1, &[certificate]);
    solo.propose(1, 2, batch(2));
    solo.restart();
    solo.agreement.on_batch(batch(1));
    assert_eq!(solo.drain().sent_now, 1);
}

/// OP-5
#[test]
fn only_a_primary_must_resign_after_a_crash() {
    let mut primary = reserving(0);
    primary.agreement.propose(Seq(1), batch(1));
    primary.drain();
    primary.restart();
    assert!(primary.agreement.must_resign(Seq(0)));
    assert!(!primary.agreement.must_resign(Seq(9)));

    let mut backup = reserving(1);
    backup.propose(0, 1, batch(1));
    backup.restart();
    assert!(!backup.agreement.must_resign(Seq(0)));
}

#[test]
fn clean_stop_releases_the_numbers_above_its_highest_vote() {
    let mut solo = reserving(1);
    solo.propose(0, 3, batch(3));
    solo.propose(0, 1, batch(1));
    solo.agreement.stop();
    solo.drain();
    assert!(matches!(solo.agreement.log_head()[..], [Record::Reserved(View(0), Seq(3))]));
    solo.restart();
    assert_eq!(solo.propose(0, 2, batch(2)).votes(), 0);
    assert_eq!(solo.propose(0, 4, batch(4)).votes(), 1);
}

#[test]
fn clean_stop_logs_nothing_if_there_is_nothing_to_release() {
    let mut restarted = reserving(3);
    restarted.propose(0, 1, batch(1));
    restarted.restart();
    let mut moved_on = reserving(3);
    moved_on.propose(0, 1, batch(1));
    moved_on.enter(1, &[]);
    for mut solo in [restarted, moved_on] {
        solo.agreement.stop();
        solo.drain();
        assert_eq!(count_reservations(&solo.log), 1);
    }
}

#[test]
fn compacted_log_drops_a_reservation_that_the_checkpoint_covers() {
    let mut solo = reserving(1);
    solo.propose(0, 8, batch(8));
    solo.make_stable(8, None);
    assert_eq!(count_reservations(&solo.agreement.log_head()), 1);
    solo.make_stable(16, None);
    assert_eq!(count_reservations(&solo.agreement.log_head()), 0);
}
