//! The agreed time with wrong clocks, and with a faulty primary (NC-9, TM-6).

use crate::commands::{approved, keys_for, party};
use quorate_core::types::{Span, Timestamp};
use quorate_kv::KvResult;
use quorate_message::{Batch, Change, ClientChange, ReplyOutcome, ToClient};
use quorate_state::Rights;
use world::solo::Solo;
use world::{R0, R2, World, put};

const YEAR: i64 = 365 * 86_400 * 1_000_000;

pub fn set_clocks(world: &mut World, offsets: [i64; 4]) {
    for (node, offset) in world.nodes.iter_mut().zip(offsets) {
        node.wall_offset = offset;
    }
}

fn agreed_time(world: &World) -> Timestamp {
    world.replica(2).agreed().time
}

/// Whether the client's put is executed and succeeds.
fn try_put(world: &mut World, client: u32, number: u64) -> bool {
    world.submit(&world.request(client, number, number - 1, &[&put("a", "")]), R0);
    world.pass(Span::milliseconds(20));
    let Some((_, ToClient::Reply(reply))) = world.replies(client, number).pop() else {
        return false;
    };
    let ReplyOutcome::Executed(result) = &reply.outcome else { return false };
    matches!(KvResult::from_bytes(result), Ok(KvResult::Done { .. }))
}

fn administer(world: &mut World, serial: u64, change: ClientChange) {
    let command = approved(world, serial, world.now_at(R0).wall, Change::Client(change));
    world.submit(&world.request(0, serial, serial - 1, &[&command.to_operation()]), R0);
    world.pass(Span::milliseconds(100));
    assert_eq!(world.replica(2).agreed().changes, serial, "the proposal is executed");
}

fn rotate(world: &mut World, serial: u64, client: u8, overlap: Span) {
    let request = keys_for(world, &format!("client-{client}"), party("admin-0"), 70 + 2 * client);
    administer(world, serial, ClientChange::Rotate { request, overlap });
}

#[test]
fn cluster_recovers_by_itself_after_wrong_clocks_are_corrected() {
    let mut world = World::new(4);
    let name = "client-1".parse().expect("a name");
    let from = Rights::default();
    let to = Rights { max_rate: Some(1), ..Rights::default() };
    administer(&mut world, 1, ClientChange::SetRights { name, from, to });
    rotate(&mut world, 2, 2, Span::seconds(3_600));
    assert!(try_put(&mut world, 2, 1));

    set_clocks(&mut world, [YEAR, YEAR, 0, 0]);
    assert_eq!([1, 2, 3].map(|number| try_put(&mut world, 1, number)), [true, true, false]);
    rotate(&mut world, 3, 3, Span::seconds(10));
    set_clocks(&mut world, [0; 4]);
    world.pass(Span::seconds(5));

    assert!(agreed_time(&world) <= world.now_at(R2).wall, "without any request");
    assert!(try_put(&mut world, 1, 4), "idle time has repaid the debt");
    assert!(!try_put(&mut world, 2, 2), "an expired key stays expired");
    assert!(try_put(&mut world, 3, 1), "a previous key keeps the rest of its overlap");
    world.pass(Span::seconds(10));
    assert!(!try_put(&mut world, 3, 2), "and no more");
}

/// Otherwise, the correction of these clocks would make a year pass.
#[test]
fn clocks_of_less_than_a_quorum_do_not_set_the_time_back() {
    let mut world = World::new(4);
    assert!(try_put(&mut world, 1, 1));
    let before = agreed_time(&world);
    set_clocks(&mut world, [-YEAR, -YEAR, 0, 0]);
    world.pass(Span::seconds(10));
    assert!(try_put(&mut world, 1, 2));
    assert_eq!(agreed_time(&world), before);
    assert!(world.executed()[2] <= 4, "each replica reports once");
}

/// A faulty primary can have high numbers accepted long before lower ones, so their times can be
/// any amount older.
#[test]
fn alternating_batch_times_do_not_move_agreed_time() {
    let mut solo = Solo::new(1);
    let now = solo.wall();
    for seq in 1..=6 {
        let age = Span::seconds(if seq % 2 == 0 { 3_600 } else { 0 });
        solo.decide(0, seq, &Batch::new(Timestamp(now.0 - age.0), Vec::new()));
        assert_eq!((solo.executed(), solo.replica().agreed().time), (seq, now));
    }
}
