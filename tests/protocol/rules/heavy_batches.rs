//! The largest operation of a client with all rights ends no view and no lease (VC-1, TM-4).

use quorate_core::types::Span;
use quorate_kv::{
    Action, Block, Content, Field, KvOperation, LeaseId, LeaseOperation, Range, Sort,
};
use quorate_message::{Parameters, PeerMessage};
use quorate_replica::ReplicaSettings;
use quorate_state::KeyRange;
use world::put;
use world::solo::Solo;

/// Counts 256 ms of work for each stored value of 1 MB, and takes no time.
fn scans() -> Vec<u8> {
    let sort = Some(Sort { by: Field::Value, is_descending: false });
    let scan = Action::Range(Range { sort, content: Content::Keys, ..Range::of(KeyRange::all()) });
    let scans = Block { then: vec![scan; 128].into(), ..Block::default() };
    let then = (1..=2).map(Action::Nested).collect();
    KvOperation::Txn(vec![Block { then, ..Block::default() }, scans.clone(), scans].into())
        .to_bytes()
}

fn large_put(key: u64) -> Vec<u8> {
    put(&key.to_string(), &"x".repeat(1_000_000))
}

/// A backup that has just executed these operations, each in a batch of its own.
fn backup_after(operations: &[Vec<u8>]) -> Solo {
    let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
    for (seq, operation) in (1..).zip(operations) {
        solo.decide_requests(seq, &[&solo.request(0, seq, seq - 1, &[operation])]);
    }
    solo
}

/// VC-1, VC-2: the primary may need six times the work, also if a lighter batch follows.
#[test]
fn primary_may_be_silent_while_it_executes_but_not_beyond_the_deadline() {
    for (values, expected_tenths) in [(1, 26), (4, 40)] {
        let operations = (1..=values).map(large_put).chain([scans(), put("a", "1")]);
        let mut solo = backup_after(&Vec::from_iter(operations));
        solo.submit_write(1, 1);
        let tenths = (1..200).find(|_| !solo.pass(Span::milliseconds(100)).complaints().is_empty());
        assert_eq!(tenths, Some(expected_tenths));
    }
}

/// TM-4: the last batch takes this replica 1.5 s, and the lease has 2 s.
#[test]
fn leases_do_not_age_during_a_heavy_batch() {
    let grant = KvOperation::Lease(LeaseOperation::Grant(LeaseId(7), Span::seconds(2))).to_bytes();
    for (last, expected_tenths) in [(put("a", "1"), 6), (scans(), 21)] {
        let mut solo =
            backup_after(&[large_put(1), large_put(2), large_put(3), grant.clone(), last]);
        solo.now = solo.now.plus(Span::milliseconds(1_500));
        let is_report = |message: &_| matches!(message, PeerMessage::TimerReport(_));
        let tenths = (1..200).find(|_| {
            solo.others_send_status(0, 0);
            solo.pass(Span::milliseconds(100)).count(is_report) > 0
        });
        assert_eq!(tenths, Some(expected_tenths));
    }
}
