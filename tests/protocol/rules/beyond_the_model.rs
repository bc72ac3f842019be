//! Damaged logs, and more than `f` faulty replicas. No guarantee holds then, but a replica must
//! still not panic: it would do so again after each restart.

use quorate_core::types::{Epoch, Seq, Span};
use quorate_core::wire;
use quorate_message::Command;
use quorate_message::epoch::CONFIGURATION;
use quorate_replica::{Participation, Record};
use quorate_state::state::system_key;
use world::solo::Solo;

/// ST-6: such a primary would not know that it has used the number.
#[test]
fn replica_halts_if_its_log_has_a_vote_before_the_new_view() {
    for is_moved_to_the_end in [false, true] {
        let mut solo = Solo::new(1);
        solo.others_complain(1);
        solo.view_change_from(2, 1);
        solo.view_change_from(3, 1);
        solo.submit_write(0, 1);

        let log = &mut solo.disk.log;
        let place = log.iter().position(|record| matches!(record, Record::NewView(_)));
        let new_view = log.remove(place.expect("the view was entered"));
        if is_moved_to_the_end {
            log.push(new_view);
        }
        let _ = solo.start();
        assert_eq!(*solo.participation(), Participation::Halted);
    }
}

#[test]
fn decided_batch_with_a_malformed_command_is_executed() {
    let mut solo = Solo::new(1);
    let mut operation = Command::Overview.to_operation().to_vec();
    operation.push(0xff);
    solo.decide_requests(1, &[&solo.request(0, 1, 0, &[&operation])]);
    assert_eq!(solo.replica().executed(), Seq(1));
}

#[test]
fn certified_state_with_an_invalid_configuration_begins_no_epoch() {
    let mut donor = Solo::new(2);
    donor.decide_up_to(8);
    let mut next = donor.configuration(8, |id| donor.next_key(id, 0).body.key);
    next.epoch = Epoch(7);
    let mut tree = donor.state_at(8).clone();
    tree.put(&system_key(CONFIGURATION), wire::encode(&next).into(), Seq(8));

    let mut solo = Solo::new(1);
    solo.status_from(0, 0, 8, 8);
    solo.pass(Span::seconds(2));
    let out = solo.stable_from(0, 8, tree.digest());
    solo.serve_state(8, &tree, &out);
    assert_eq!(solo.replica().executed(), Seq(8));
    assert_eq!(solo.replica().epoch().number(), Epoch::FIRST);
}
