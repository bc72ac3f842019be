use super::*;
use quorate_core::types::{Instant, View};

const NOW: u64 = 100_000_000;

fn peer(id: u16) -> Counterpart {
    Counterpart::Replica(ReplicaId(id))
}

fn commit(seq: u64) -> MessageSummary {
    let view = Some(View(0));
    let seq = Some(Seq(seq));
    MessageSummary { kind: MessageKind::Commit, view, seq, tag: Some([1; 4]), requests: None }
}

/// Merges a report of a replica whose clock equals the console's.
fn report(timeline: &mut Timeline, author: u16, steps: impl IntoIterator<Item = (u64, TraceStep)>) {
    let event = |(at, step)| TraceEvent { at: Instant(at), epoch: Epoch::FIRST, step };
    let events = steps.into_iter().map(event).collect();
    let report = TraceReport { now: Instant(NOW), events, is_cut: false };
    let members = Committee::new(4).expect("enough replicas");
    timeline.merge(ReplicaId(author), &report, RemoteClock::read(NOW, NOW, NOW), members, NOW);
}

/// The ends of all arrows, in microseconds before now.
fn ends(timeline: &mut Timeline) -> Vec<(Option<u64>, Option<u64>)> {
    let ago = |at: Option<u64>| at.map(|at| NOW - at);
    timeline
        .changes(0, NOW)
        .arrows
        .iter()
        .map(|arrow| (ago(arrow.sent_us), ago(arrow.received_us)))
        .collect()
}

#[test]
fn ends_join_in_either_order_and_keep_their_id() {
    let mut timeline = Timeline::new(0);
    report(&mut timeline, 1, [(NOW - 10, TraceStep::Received(peer(0), commit(1)))]);
    let id = timeline.changes(0, NOW).arrows[0].id.clone();
    report(&mut timeline, 0, [(NOW - 30, TraceStep::Broadcast(commit(1)))]);
    report(&mut timeline, 2, [(NOW - 20, TraceStep::Received(peer(0), commit(1)))]);
    assert_eq!(ends(&mut timeline), [(Some(30), Some(10)), (Some(30), Some(20)), (Some(30), None)]);
    assert_eq!(timeline.changes(0, NOW).arrows[0].id, id);
    assert!(timeline.changes(NOW + 1, NOW + 2).arrows.is_empty());
}

#[test]
fn replica_cannot_move_or_fill_the_other_end() {
    let mut timeline = Timeline::new(0);
    report(&mut timeline, 0, [(NOW - 30, TraceStep::Sent(peer(1), commit(1)))]);
    report(&mut timeline, 1, [(NOW - 1_000_000, TraceStep::Received(peer(0), commit(1)))]);
    report(&mut timeline, 2, [(NOW - 20, TraceStep::Received(peer(0), commit(1)))]);
    assert_eq!(ends(&mut timeline), [(None, Some(1_000_000)), (Some(30), None), (None, Some(20))]);
}

#[test]
fn clock_error_does_not_turn_an_arrow_back_in_time() {
    let mut timeline = Timeline::new(0);
    report(&mut timeline, 0, [(NOW - 30, TraceStep::Sent(peer(1), commit(1)))]);
    report(&mut timeline, 1, [(NOW - 40, TraceStep::Received(peer(0), commit(1)))]);
    assert_eq!(ends(&mut timeline), [(Some(40), Some(40))]);
}

#[test]
fn impossible_events_are_dropped() {
    let mut timeline = Timeline::new(0);
    let impossible = [
        (u64::MAX, TraceStep::Broadcast(commit(1))),
        (0, TraceStep::Executed(Seq(1))),
        (NOW, TraceStep::Sent(peer(3), commit(1))),
        (NOW, TraceStep::Received(peer(9), commit(1))),
        (NOW, TraceStep::Received(Counterpart::Clients, commit(1))),
        (NOW, TraceStep::Sent(Counterpart::Clients, commit(1))),
    ];
    report(&mut timeline, 3, impossible);
    let trace = timeline.changes(0, NOW);
    assert!(trace.arrows.is_empty() && trace.marks.is_empty(), "{trace:?}");
}

#[test]
fn flood_displaces_only_its_own_events_and_all_expire() {
    let mut timeline = Timeline::new(0);
    report(&mut timeline, 3, [(NOW - 9, TraceStep::Sent(peer(0), commit(1)))]);
    let honest = [TraceStep::Received(peer(3), commit(1)), TraceStep::Executed(Seq(1))];
    report(&mut timeline, 0, honest.map(|step| (NOW - 5, step)));
    let flood = (0..=MAX_PER_REPLICA as u64)
        .flat_map(|seq| [TraceStep::Sent(peer(1), commit(seq)), TraceStep::Executed(Seq(seq))]);
    report(&mut timeline, 3, flood.map(|step| (NOW, step)));
    let trace = timeline.changes(0, NOW);
    assert!(trace.is_cut);
    assert_eq!((trace.arrows.len(), trace.marks.len()), (MAX_PER_REPLICA + 1, MAX_PER_REPLICA + 1));
    assert_eq!((trace.arrows[0].received_us, trace.marks[0].at_us), (Some(NOW - 5), NOW - 5));
    let later = timeline.changes(0, NOW + MAX_AGE_US + 1);
    assert!(later.arrows.is_empty() && later.marks.is_empty());
}

#[test]
fn only_its_receiver_assigns_a_request_to_a_batch() {
    let mut timeline = Timeline::new(0);
    report(&mut timeline, 0, [(NOW, TraceStep::Received(Counterpart::Clients, request([7; 4])))]);
    report(&mut timeline, 3, [(NOW, TraceStep::Batched([7; 4], Seq(99)))]);
    report(&mut timeline, 0, [(NOW, TraceStep::Batched([7; 4], Seq(5)))]);
    assert_eq!(timeline.changes(0, NOW).arrows[0].seq, Some(5));
}
