//! The largest operation of a client with all rights ends no view and no lease (TR-3, TM-4).

use quorate_core::types::{Span, View};
use quorate_kv::{
    Action, Block, Content, Field, KvOperation, LeaseId, LeaseOperation, Range, Sort,
};
use quorate_message::{Parameters, PeerMessage};
use quorate_replica::ReplicaSettings;
use quorate_state::KeyRange;
use world::solo::Solo;
use world::{R0, R1, R2, R3, World, put};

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

/// The backups execute the batch immediately. The primary is not heard for 3 s, as if it were a
/// slower machine.
#[test]
fn slow_primary_keeps_its_view_and_waiting_renewal_keeps_its_lease() {
    let mut world = World::with(4, Parameters::default(), ReplicaSettings::default());
    let lease = |operation| KvOperation::Lease(operation).to_bytes();
    let grant = lease(LeaseOperation::Grant(LeaseId(7), Span::seconds(2)));
    for (number, operation) in (1..).zip([large_put(1), large_put(2), large_put(3), grant]) {
        world.submit(&world.request(0, number, number - 1, &[&operation]), R0);
        world.pass(Span::milliseconds(100));
    }
    world.submit(&world.request(1, 1, 0, &[&scans()]), R0);
    world.deliver_all();
    assert_eq!(world.executed(), [5; 4]);
    world.hold(|flight| flight.from == R0 || flight.to == R0);
    let renewal = world.request(0, 5, 4, &[&lease(LeaseOperation::KeepAlive(LeaseId(7)))]);
    for backup in [R1, R2, R3] {
        world.submit(&renewal, backup);
    }
    world.pass(Span::seconds(3));
    assert!(!world.held.iter().any(|held| matches!(held.message, PeerMessage::TimerReport(_))));
    world.release();
    world.pass(Span::milliseconds(500));
    assert_eq!((world.views(), world.executed()), (vec![View(0); 4], vec![6; 4]));
    assert_eq!(world.replica(1).state().timers_since(None).count(), 1);
}

/// Returns after how many tenths of a second a backup complains about a request that follows a
/// heavy batch.
fn patience(primary_has_executed: bool) -> Option<u64> {
    let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
    for (seq, operation) in (1..).zip([large_put(1), large_put(2), scans()]) {
        solo.decide(0, seq, &solo.batch_of(&[&solo.request(0, seq, seq - 1, &[&operation])]));
    }
    solo.submit(&solo.write(1, 1));
    for by in [0, 2, 3].into_iter().filter(|by| *by != 0 || primary_has_executed) {
        solo.peer(by, PeerMessage::Status(solo.status(0, 0, 3)));
    }
    (1..200).find(|_| !solo.pass(Span::milliseconds(100)).complaints().is_empty())
}

/// The batch counts 512 ms of work.
#[test]
fn backup_waits_for_the_primary_only_while_it_may_still_be_executing() {
    assert!(patience(true).is_some_and(|tenths| tenths <= 12));
    assert!(patience(false).is_some_and(|tenths| (40..=44).contains(&tenths)));
}

/// The first batch counts 1,024 ms of work, and the second one 512 ms.
#[test]
fn lighter_batch_does_not_shorten_the_wait() {
    let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
    let deletes = [3, 4].map(|key| KvOperation::delete(key.to_string().as_bytes()).to_bytes());
    let operations = (1..=4)
        .map(large_put)
        .map(|put| (0, put))
        .chain([(1, scans())])
        .chain(deletes.map(|delete| (0, delete)));
    let mut numbers = [0; 2];
    for (seq, (client, operation)) in (1..).zip(operations.chain([(0, scans())])) {
        let number = &mut numbers[client as usize];
        *number += 1;
        let request = solo.request(client, *number, *number - 1, &[&operation]);
        solo.decide(0, seq, &solo.batch_of(&[&request]));
    }
    solo.submit(&solo.write(1, 2));
    assert!(solo.pass(Span::seconds(6)).complaints().is_empty());
}
