//! Terms and hand-overs: rules VC-20 and VC-21.

use quorate_core::types::{ReplicaId, Span, View};
use quorate_message::{Batch, BatchItem, Fetch, FutureTime, Parameters, PeerMessage, TimerReport};
use quorate_replica::{Input, Notice, ReplicaSettings, ViewChangeReason};
use world::solo::{Behind, Out, Solo};
use world::{R0, R1, R2, R3, World, parameters, put};

const TERM: Span = Span::seconds(4);

/// VC-20: no time passes during a hand-over, and no timeout grows.
#[test]
fn each_replica_is_primary_in_turn() {
    let mut world = cluster(4);
    write_for(&mut world, Span::seconds(19));
    assert_eq!(entered(&world, R2), [1, 2, 3, 4]);
    let timeout = ReplicaSettings::default().view_change_timeout;
    assert!(world.running().all(|replica| replica.view_change_timeout() == timeout));
}

/// VC-20: three primaries miss the deadline. The fourth is in time with its new-view and all
/// batches, but only just.
#[test]
fn term_matches_the_shortened_ones_and_includes_the_wait_for_the_new_view() {
    let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
    solo.submit_write(1, 1);
    for (view, next) in [(0, 2), (2, 3), (3, 4)] {
        if view > 0 {
            solo.enter(view, Vec::new());
        }
        assert_eq!(tenths_until_complaint(&mut solo, view), (40, ViewChangeReason::Deadline));
        solo.others_complain(next);
    }
    for _ in 0..6 {
        solo.input(Input::Sending(R0));
        assert_eq!(solo.pass(Span::milliseconds(500)).complaints(), []);
    }
    solo.enter(4, Vec::new());
    solo.decide(4, solo.executed() + 1, &solo.batch_of(&[&solo.write(1, 1)]));
    let (tenths, why) = tenths_until_complaint(&mut solo, 4);
    assert!((20..=22).contains(&tenths) && why == ViewChangeReason::EndOfTerm, "{tenths}: {why:?}");
}

/// All peers are up to date, and the primary serves client 0 every tenth of a second.
fn tenths_until_complaint(solo: &mut Solo, view: u64) -> (u64, ViewChangeReason) {
    let complaint = (1..1_000).find_map(|tenths| {
        let seq = solo.executed() + 1;
        solo.decide(view, seq, &solo.batch(seq));
        solo.others_send_status(view, seq);
        let mut out = solo.pass(Span::milliseconds(100));
        out.extend(solo.tick());
        out.complaints().first().map(|(_, why)| (tenths, *why))
    });
    complaint.expect("every term ends")
}

/// VC-8: under each primary, a faulty replica shows this backup a report that the next batch makes
/// void. So the primary is right to order nothing.
#[test]
fn void_items_do_not_raise_the_timeout() {
    let mut solo = Solo::new(3);
    for view in 1..=2 {
        solo.enter(view, Vec::new());
        let seq = solo.executed() + 1;
        solo.decide(view, seq, &solo.batch(seq));
        let time = solo.replica().agreed().time.minus(Span::seconds(60));
        let future_time = Some(FutureTime { time, corrections: 0 });
        let report = solo.sign(TimerReport { future_time, ..solo.timer_report(0, &[]).body });
        assert_eq!(solo.peer(0, PeerMessage::TimerReport(report)).reject(), None);
        solo.pass(Span::milliseconds(1));
        solo.decide(view, seq + 1, &solo.batch(seq + 1));
        for _ in 0..10 {
            solo.input(Input::Sending(solo.committee.primary(View(view))));
            assert_eq!(solo.pass(Span::milliseconds(300)).complaints(), []);
        }
    }
    solo.others_complain(3);
    assert_eq!(solo.replica().view_change_timeout(), Span::seconds(1));
}

/// VC-8, VC-2: the second primary that stalls gains nothing by that.
#[test]
fn doubled_timeout_begins_with_the_next_view() {
    let mut solo = Solo::new(3);
    solo.submit_write(0, 1);
    for (view, expected_tenths) in [(0, 40), (1, 40), (2, 80)] {
        let tenths = (1..200).find(|_| {
            solo.others_send_status(0, 0);
            !solo.pass(Span::milliseconds(100)).complaints().is_empty()
        });
        assert_eq!(tenths, Some(expected_tenths));
        solo.others_complain(view + 1);
    }
}

/// VC-20: a faulty primary may have kept its successor behind, so that it is passed over.
#[test]
fn lost_turn_of_a_living_replica_shortens_the_next_terms() {
    for (input, expected) in [(Input::Sending(R1), 25), (Input::Disconnected(R1), 50)] {
        let mut solo = Solo::new(3);
        solo.input(input);
        for view in 1..=2 {
            solo.peer(0, PeerMessage::Complaint(View(view)));
            solo.peer(2, PeerMessage::Complaint(View(view)));
        }
        let (term, _) = solo.replica().term();
        assert_eq!(term, Span::seconds(expected));
    }
}

/// VC-3: a faulty primary keeps this backup a second behind for ever, and ignores a request.
#[test]
fn lag_postpones_the_deadline_but_does_not_lift_it() {
    for is_censored in [true, false] {
        let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
        // The others execute number 49 just in time, and this backup a second later.
        solo.submit(&solo.write(is_censored.into(), if is_censored { 1 } else { 49 }));
        let tenths = (1..100).find(|seq| {
            solo.decide_write(*seq);
            solo.others_send_status(0, seq + 10);
            !solo.pass(Span::milliseconds(100)).complaints().is_empty()
        });
        assert_eq!(tenths.map(|tenths| (50..=62).contains(&tenths)), is_censored.then_some(true));
    }
}

/// NC-2, VC-3: a lagging backup would otherwise complain about a request that the primary never got.
#[test]
fn lagging_backup_repeats_a_lost_offer_before_the_deadline() {
    let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
    let mut out = solo.submit_write(1, 1);
    for seq in 1..40 {
        out.extend(solo.decide_write(seq));
        let markers = out.pick(|message| match message {
            PeerMessage::Marker(marker) => Some((R1, marker.sent)),
            _ => None,
        });
        for by in solo.others() {
            let mut status = solo.status(0, 0, seq + 10);
            status.markers = markers.last().copied().into_iter().collect();
            out.extend(solo.peer(by, PeerMessage::Status(status)));
        }
        out.extend(solo.pass(Span::milliseconds(100)));
    }
    let offers = out.count(|message| matches!(message, PeerMessage::Offer(_)));
    assert!(offers > 1, "only {offers} offers");
}

/// VC-10, SY-2: a faulty primary has hidden many batches from its successor. The others have deleted
/// them, so fetches of these must not take the place of those that the new view needs.
#[test]
fn successor_fetches_no_batch_that_its_fetched_state_has_passed() {
    let mut behind = Behind::new(1);
    for seq in 1..=30 {
        behind.solo.commits_from(&[0, 2, 3], 0, seq, behind.donor.large_batch(seq).digest());
    }
    behind.solo.others_complain(1);
    let mut out = behind.finish();
    out.extend(behind.solo.pass(Span::milliseconds(500)));
    assert!(!out.fetches().iter().any(|(_, fetch)| matches!(fetch, Fetch::Batch(_))));
}

/// NC-13: each of these batches might take 200 ms to execute.
#[test]
fn backup_votes_only_one_pipeline_ahead_unless_a_correct_replica_has() {
    let mut solo = Solo::new(1);
    let prepared = |out: Out| Vec::from_iter(out.prepares().iter().map(|vote| vote.seq.0));
    let at_once = (1..=12).flat_map(|seq| prepared(solo.propose(0, seq, &solo.batch(seq))));
    assert!(at_once.eq(1..=ReplicaSettings::default().pipeline));
    assert_eq!(prepared(solo.decide_write(1)), [9]);
    assert_eq!(prepared(solo.prepare_from(2, 0, 12, solo.batch(12).digest())), [12]);
}

/// NC-13: the primary leaves a gap, so that all its batches would be executed at the deadline.
#[test]
fn backup_votes_ahead_only_for_a_limited_number_of_operations() {
    let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
    let is_prepared = [2, 3, 4, 1].map(|seq| {
        let firsts = (1..=16).map(|index| 10_000 * seq + 256 * index);
        let requests =
            Vec::from_iter(firsts.map(|first| solo.request(0, first, first - 1, &[&b""[..]; 256])));
        let batch = solo.batch_of(&Vec::from_iter(&requests));
        let mut out = solo.propose(0, seq, &batch);
        out.extend(solo.pass(Span::milliseconds(100)));
        !out.prepares().is_empty()
    });
    assert_eq!(is_prepared, [true, true, false, true]);
}

/// VC-12: the old primary stays silent, so a replica that is behind needs all others. It can fetch
/// nothing.
#[test]
fn view_change_repeats_only_the_votes_that_a_replica_needs() {
    for (behind, restarted) in [
        (None, None),
        (Some(R1), None),
        (Some(R3), None),
        (Some(R3), Some(R2)),
        (Some(R3), Some(R3)),
    ] {
        let mut world = World::new(4);
        world.order(1..=3);
        world.lose(move |flight| match &flight.message {
            PeerMessage::Commit(vote) => Some(flight.to) == behind && vote.body.view == View(0),
            message => matches!(message, PeerMessage::Decided(..)),
        });
        world.order(4..=5);
        if let Some(id) = restarted {
            world.crash(id);
            world.restart(id);
            world.deliver_all();
        }
        world.crash(R0);
        for id in [R1, R2, R3] {
            world.input(id, Input::Disconnected(R0));
        }
        world.pass(Span::milliseconds(1));
        assert!(world.running().all(|replica| replica.executed().0 == 5), "{behind:?}");

        let repeated = world.history.iter().filter_map(|flight| match &flight.message {
            PeerMessage::Prepare(vote) if vote.body.view == View(1) => Some(vote.body.seq.0),
            _ => None,
        });
        if restarted.is_none() {
            assert_eq!(repeated.min(), behind.map(|_| 4));
        }
    }
}

/// VC-20, P11: the primary executes a batch just before each timeout.
#[test]
fn term_of_a_slow_primary_ends() {
    let mut solo = Solo::with(4, 1, parameters(), settings());
    for seq in 1..=4 {
        assert!(solo.pass(Span::milliseconds(900)).complaints().is_empty());
        solo.decide_write(seq);
    }
    assert_eq!(solo.pass(Span::seconds(2)).complaints(), [(1, ViewChangeReason::EndOfTerm)]);
}

/// VC-20: the primary answers just before a timeout, which starts only when the clients ask the
/// backups.
#[test]
fn time_before_the_backups_hear_of_a_request_counts() {
    let mut solo = Solo::with(4, 1, parameters(), settings());
    for seq in 1..=2 {
        solo.pass(Span::milliseconds(2_900));
        solo.decide_write(seq);
    }
    assert_eq!(solo.pass(Span::seconds(2)).complaints(), [(1, ViewChangeReason::EndOfTerm)]);
}

/// VC-2: the faulty primary sends old decisions instead of its new-view.
#[test]
fn executions_do_not_extend_the_wait_for_a_new_view() {
    let mut solo = Solo::new(3);
    solo.others_complain(1);
    for seq in 1..=4 {
        assert_eq!(solo.pass(Span::milliseconds(900)).complaints(), []);
        solo.decide_up_to(seq);
    }
    let complaints = solo.pass(Span::milliseconds(400)).complaints();
    assert_eq!(complaints, [(2, ViewChangeReason::Deadline)]);
}

/// VC-21, M-6: the statuses of the new primary wait behind its large new-view.
#[test]
fn new_primary_has_the_whole_timeout() {
    let settings = ReplicaSettings { view_change_timeout: Span::seconds(10), ..settings() };
    let mut solo = Solo::with(4, 3, parameters(), settings);
    solo.others_complain(1);
    assert_eq!(solo.pass(Span::seconds(9)).complaints(), []);
}

/// VC-20.
#[test]
fn idle_time_does_not_count() {
    let mut world = World::new(4);
    for number in 1..=3 {
        world.order(number..=number);
        world.pass(ReplicaSettings::default().term);
    }
    assert_eq!(world.views(), [View(0); 4]);
}

/// VC-21: these replicas cost no timeout, in any round.
#[test]
fn hand_over_passes_over_replicas_that_are_down_or_do_not_vote() {
    let mut world = cluster(7);
    world.crash(R1);
    world.lose(|flight| flight.to == R2 && matches!(flight.message, PeerMessage::StartAnswer(_)));
    world.restart(R2);
    write_for(&mut world, Span::seconds(6));
    assert!(!world.is_voting(R2));
    assert_eq!(entered(&world, R0), [3]);
}

/// VC-21: this is the price of passing over nobody who lags. Replica 1 never gets a batch.
#[test]
fn replica_that_is_far_behind_costs_one_deadline_in_its_turn() {
    let mut world = cluster(4);
    world.lose(|flight| {
        let is_kept = matches!(flight.message, PeerMessage::Status(_) | PeerMessage::Complaint(_));
        flight.to == R1 && !is_kept
    });
    let mut longest = Span::ZERO;
    for number in 1..=60 {
        let sent = world.now;
        world.submit_to_all(&world.request(0, number, number - 1, &[b""]));
        world.wait("the write is answered", |world| world.replies(0, number).len() >= 2);
        longest = longest.max(world.now.since(sent));
        world.pass(Span::milliseconds(100));
    }
    assert_eq!(entered(&world, R0), [2]);
    assert!(longest <= world.replica(0).deadline().plus(Span::milliseconds(100)), "{longest}");
}

/// VC-21: the faulty primary complains for a far view, and tells each replica something else.
#[test]
fn faulty_primary_cannot_choose_its_successor() {
    let mut world = cluster(4);
    world.crash(R0);
    for (to, view) in [(R1, 3), (R2, 3), (R3, 1_000)] {
        world.inject(R0, to, PeerMessage::Complaint(View(view)));
    }
    world.pass(Span::seconds(10));
    assert_eq!(entered(&world, R3), [1]);
}

/// NC-13, P16: the primary leaves number 1 out, so nothing is executed and its successor is up to
/// date.
#[test]
fn successor_fetches_few_of_the_batches_that_were_hidden_from_it() {
    for numbers in [(2..=30).collect::<Vec<u64>>(), (2..=30).rev().collect()] {
        // Only the limit of bytes applies here.
        let settings = ReplicaSettings { pipeline: 30, ..settings() };
        let mut world = World::with(4, small_batches(), settings);
        world.crash(R0);
        for seq in numbers {
            propose_large_batch(&mut world, seq, &[R2, R3]);
        }
        world.inject_each(R0, &[R1, R2, R3], &PeerMessage::Complaint(View(1)));
        world.pass(Span::milliseconds(500));
        assert_eq!(entered(&world, R3), [1]);
        let fetched = world
            .history
            .iter()
            .filter(|flight| flight.to == R1 && matches!(flight.message, PeerMessage::Batch(_)));
        assert_eq!(fetched.count(), 5);
    }
}

/// VC-10: all faulty replicas have voted for the batch, and none of them sends it.
#[test]
fn successor_asks_a_correct_voter_within_half_of_the_timeout() {
    let mut solo = Solo::of(13, 1);
    let hidden = solo.prepared(0, 1, solo.batch(1).digest(), &[2, 3, 4, 5, 6, 7, 8, 9]);
    let mut out = Out::default();
    for by in 2..10 {
        let view_change = solo.view_change_with(ReplicaId(by), 1, None, vec![hidden.clone()]);
        out.extend(solo.peer(by, PeerMessage::ViewChange(view_change)));
    }
    out.extend(solo.pass(Span::milliseconds(450)));
    assert_eq!(out.fetches().len(), solo.committee.weak_quorum());
}

/// NC-13: the primary fills the backups from the end of the window, and then closes the gap.
#[test]
fn backup_keeps_few_proposals_behind_a_gap_and_still_takes_the_next() {
    let mut world = World::with(4, small_batches(), settings());
    world.crash(R0);
    for seq in (1..=30).rev() {
        propose_large_batch(&mut world, seq, &[R1, R2, R3]);
    }
    assert!(world.running().all(|replica| replica.executed().0 == 1));
    for seq in 2..=25 {
        propose_large_batch(&mut world, seq, &[R1, R2, R3]);
    }
    assert!(world.running().all(|replica| replica.executed().0 == 30));
}

/// VC-21.
#[test]
fn stopping_primary_hands_over_immediately() {
    let mut world = cluster(4);
    world.input(R0, Input::HandOver);
    world.pass(Span::milliseconds(1));
    assert!(world.ids().all(|id| entered(&world, id) == [1]));
}

/// VC-21: the next primary is gone, too.
#[test]
fn closed_connections_end_a_view_immediately() {
    let mut world = cluster(7);
    for gone in [R1, R0] {
        world.crash(gone);
        for id in 2..7 {
            world.input(ReplicaId(id), Input::Disconnected(gone));
        }
    }
    world.pass(Span::milliseconds(1));
    assert_eq!(entered(&world, R3), [2]);
}

/// VC-21: the replica is back before its turn.
#[test]
fn reconnected_replica_gets_its_turn() {
    let mut world = cluster(4);
    for id in [R0, R2, R3] {
        world.input(id, Input::Disconnected(R1));
    }
    write_for(&mut world, Span::seconds(6));
    assert_eq!(entered(&world, R3), [1]);
}

/// Parameters with which five large batches exceed the limit of NC-13.
fn small_batches() -> Parameters {
    Parameters { batch_bytes: 50_000, bundle_bytes: 45_000, ..parameters() }
}

/// Replica 0 proposes a batch of 40 kB to these replicas.
fn propose_large_batch(world: &mut World, seq: u64, to: &[ReplicaId]) {
    let request = world.request(0, seq, seq - 1, &[&put("large", &"x".repeat(40_000))]);
    let batch = Batch::new(world.now_at(R1).wall, vec![BatchItem::Request(request)]);
    let message = PeerMessage::Propose(world.pre_prepare(0, seq, batch.digest()), Some(batch));
    world.inject_each(R0, to, &message);
    world.deliver_all();
}

fn settings() -> ReplicaSettings {
    ReplicaSettings { term: TERM, ..ReplicaSettings::default() }
}

fn cluster(replicas: u16) -> World {
    World::with(replicas, parameters(), settings())
}

/// Writes every 100 ms, and requires each write to succeed within a millisecond.
fn write_for(world: &mut World, span: Span) {
    for number in 1..=span.0 / 100_000 {
        world.submit_to_all(&world.request(0, number, number - 1, &[b""]));
        world.pass(Span::milliseconds(1));
        assert!(world.replies(0, number).len() >= 3, "write {number}: {:?}", world.views());
        world.pass(Span::milliseconds(99));
    }
}

fn entered(world: &World, id: ReplicaId) -> Vec<u64> {
    let view = |notice: &Notice| match notice {
        Notice::Entered(view) => Some(view.0),
        _ => None,
    };
    world.notices_of(id).filter_map(view).collect()
}
