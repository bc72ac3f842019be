//! Tests of watches, and of the revision checks that rely on them.

use super::*;
use crate::mirror::{MirrorVerdict, RecentCheck, RevisionCheck, Validity};
use quorate_kv::{KvOutcome, KvResult, Range};
use quorate_message::stream::{MAX_CREDIT, Page, StreamId, StreamedEvent, WatchCredit};
use quorate_state::KeyRange;
use quorate_state::stream::{Position, Topic};

const WATCH: WatchId = WatchId(READ);

/// The first carriers among four replicas, which follow from [`NONCE`].
const CARRIERS: [u16; 2] = [3, 0];

/// A client with a watch after revision 1.
pub(super) fn watching(credit: u64) -> TestClient {
    let mut client = TestClient::new();
    start_watch(&mut client, 1, credit);
    assert_eq!(client.grants().len(), 4);
    client
}

fn start_watch(client: &mut TestClient, after: u64, credit: u64) -> WatchId {
    let topic = Topic { keys: KeyRange::all(), previous: List::default(), reports_revisions: true };
    client.session.watch(client.now, topic, Position::after(after), credit).expect("few watches")
}

/// A page of a watch's first stream.
pub(super) fn page(after: u64, events: &[(u64, &str)], through: u64) -> Page {
    let full = |(revision, event): &(u64, &str)| (*revision, StreamedEvent::Full((*event).into()));
    let stream = StreamId { watch: READ, restarts: 1 };
    let events = events.iter().map(full).collect();
    let from = Position::after(after);
    Page { stream, epoch: Epoch::FIRST, spent: 0, from, events, through, is_refused: false }
}

pub(super) fn events(events: &[&str], through: u64) -> Option<WatchProgress> {
    let events = events.iter().map(|event| Blob::from(*event)).collect();
    Some(WatchProgress::Events(events, Position::after(through)))
}

impl TestClient {
    pub(super) fn stream(&mut self, replica: u16, page: Page) {
        assert_eq!(self.deliver(replica, ToClient::Page(page)), Ok(()));
    }

    pub(super) fn progress(&mut self) -> Option<WatchProgress> {
        self.session.take_progress(self.now, WATCH)
    }

    pub(super) fn grants(&mut self) -> Vec<(u16, WatchCredit)> {
        let grant = |outgoing| match outgoing {
            (Recipient::One(ReplicaId(to)), ClientMessage::Credit(grant)) => Some((to, grant)),
            _ => None,
        };
        self.outgoing().into_iter().filter_map(grant).collect()
    }
}

/// RD-8
#[test]
fn one_replica_can_neither_forge_omit_nor_end_events() {
    let lies = [
        page(1, &[(2, "forged")], 3),
        page(1, &[], 100),
        page(1, &[(3, "a")], 3),
        Page { is_refused: true, ..page(1, &[], 1) },
    ];
    for lie in lies {
        let mut client = watching(MAX_CREDIT);
        client.stream(0, lie);
        client.stream(1, page(1, &[(2, "a"), (3, "b")], 3));
        assert_eq!(client.progress(), None);
        client.stream(2, page(1, &[(2, "a")], 2));
        client.stream(2, page(2, &[(3, "b")], 3));
        assert_eq!(client.progress(), events(&["a", "b"], 3));
    }
}

/// RD-8
#[test]
fn faulty_replica_cannot_end_a_revision_that_a_correct_one_has_cut() {
    let mut client = watching(MAX_CREDIT);
    client.stream(0, page(1, &[(2, "a")], 100));
    client.stream(1, page(1, &[(2, "a")], 1));
    let within = Position { through: 1, events: 1 };
    assert_eq!(client.progress(), Some(WatchProgress::Events(vec!["a".into()], within)));
    client.stream(1, Page { from: within, ..page(1, &[(2, "b")], 2) });
    assert_eq!(client.progress(), None);
    client.stream(2, page(1, &[(2, "a"), (2, "b")], 2));
    assert_eq!(client.progress(), events(&["b"], 2));
}

/// RD-8, RD-12: with the page of revision 2 lost, a correct stream would confirm the liar.
#[test]
fn page_after_a_gap_does_not_count_and_restarts_its_stream() {
    let mut client = watching(MAX_CREDIT);
    client.stream(0, page(1, &[], 3));
    client.stream(1, page(2, &[], 3));
    assert_eq!(client.progress(), None);
    let [(1, grant)] = &client.grants()[..] else { panic!("one stream restarts") };
    assert!(grant.from == Position::after(1) && grant.stream.restarts > 1);
    assert_eq!(client.deliver(1, ToClient::Page(page(3, &[], 4))), Err(DropReason::Unrequested));
}

/// RD-12
#[test]
fn stream_holds_no_more_than_its_credit() {
    let mut client = watching(200);
    client.stream(0, page(1, &[(2, "a"), (2, "b")], 1));
    let more = Page { from: Position { through: 1, events: 2 }, ..page(1, &[(2, "c")], 1) };
    assert_eq!(client.deliver(0, ToClient::Page(more)), Err(DropReason::TooLarge));
    let long = page(1, &[(2, "a"); 5], 1);
    assert_eq!(client.deliver(1, ToClient::Page(long)), Err(DropReason::TooLarge));
}

/// RD-12
#[test]
fn credit_returns_within_a_revision_and_only_while_the_caller_takes_events() {
    let mut client = watching(100);
    let send = |client: &mut TestClient, known: u32| {
        let from = Position { through: 1, events: known };
        let spent = 129 * u64::from(known + 1);
        for by in 0..2 {
            client.stream(by, Page { from, spent, ..page(1, &[(2, "a")], 1) });
        }
        client.grants().iter().filter(|(_, grant)| grant.credit == 100).count()
    };
    assert_eq!(send(&mut client, 0), 2);
    assert_eq!(send(&mut client, 1), 0);
    assert!(client.progress().is_some());
    let grants = client.grants();
    assert!(grants.len() == 2 && grants.iter().all(|(_, grant)| grant.from.events == 2));
}

/// RD-12
#[test]
fn periodic_grant_lets_a_slow_stream_skip_what_is_accepted() {
    let mut client = watching(MAX_CREDIT);
    for by in 0..2 {
        client.stream(by, page(1, &[(2, "a")], 9));
    }
    assert_eq!(client.wait_for_deadline(), Span::seconds(3));
    let places =
        client.grants().into_iter().map(|(_, grant)| (grant.stream.restarts, grant.from.through));
    assert_eq!(places.collect::<Vec<_>>(), [(1, 9); 4]);
}

fn large_event() -> String {
    "x".repeat(1_000)
}

/// The page with which a replica that is no carrier reports [`large_event`] in revision 2.
fn digest_page() -> Page {
    let digest = StreamedEvent::abridged(&large_event().as_str().into());
    Page { events: vec![(2, digest)].into(), ..page(1, &[], 2) }
}

impl TestClient {
    /// Waits until a replica that was no carrier at first becomes one. Returns its grant, and how
    /// long that took.
    fn wait_for_new_carrier(&mut self, sending: &[u16]) -> (Span, u16, WatchCredit) {
        let began = self.now;
        for _ in 0..1_000 {
            for by in sending {
                self.note_sending(*by);
            }
            self.wait_for_deadline();
            let is_new =
                |(to, grant): &(u16, WatchCredit)| grant.is_carrier && !CARRIERS.contains(to);
            if let Some((to, grant)) = self.grants().into_iter().find(is_new) {
                return (self.now.since(began), to, grant);
            }
        }
        panic!("no carrier was replaced");
    }
}

/// RD-13
#[test]
fn weak_quorum_of_replicas_carries_large_events() {
    for (replicas, expected) in [(4, 2), (7, 3)] {
        let mut client = TestClient::with_replicas(replicas);
        start_watch(&mut client, 1, MAX_CREDIT);
        let carriers = client.grants().into_iter().filter(|(_, grant)| grant.is_carrier);
        assert_eq!(carriers.count(), expected);
    }
}

/// RD-13
#[test]
fn faulty_carrier_does_not_delay_an_event() {
    let mut false_length = digest_page();
    false_length.events.0.push((2, StreamedEvent::Digest(Digest::default(), u32::MAX)));
    let forged = page(1, &[(2, &"y".repeat(1_000))], 2);
    for lie in [false_length, forged, digest_page()] {
        let mut client = watching(MAX_CREDIT);
        client.stream(CARRIERS[0], lie);
        client.stream(1, digest_page());
        client.stream(CARRIERS[1], page(1, &[(2, &large_event())], 2));
        assert_eq!(client.progress(), events(&[&large_event()], 2));
    }
}

/// RD-13: one carrier has only claimed a huge event, or is silent. The other one is correct, but
/// far behind.
#[test]
fn silent_and_lagging_carriers_together_delay_an_event_by_a_second() {
    let mut false_length = digest_page();
    false_length.events.0.push((2, StreamedEvent::Digest(Digest::default(), u32::MAX)));
    for lie in [None, Some(false_length)] {
        let mut client = watching(MAX_CREDIT);
        if let Some(lie) = lie {
            client.stream(CARRIERS[0], lie);
        }
        client.stream(CARRIERS[1], page(1, &[], 1));
        client.stream(1, digest_page());
        client.stream(2, digest_page());
        assert_eq!(client.progress(), None);

        // A trickle of the faulty carrier buys it no time.
        let (waited, carrier, grant) = client.wait_for_new_carrier(&CARRIERS[..1]);
        assert_eq!(waited, Span::seconds(1));
        assert_eq!(grant.from, Position::after(1));
        client.stream(carrier, Page { stream: grant.stream, ..page(1, &[(2, &large_event())], 2) });
        assert_eq!(client.progress(), events(&[&large_event()], 2));
    }
}

/// RD-13
#[test]
fn carriers_that_fill_a_slow_link_get_ten_seconds_and_their_events_still_count() {
    let mut client = watching(MAX_CREDIT);
    client.stream(1, digest_page());
    client.stream(2, digest_page());
    let (waited, ..) = client.wait_for_new_carrier(&CARRIERS);
    assert_eq!(waited, Span::seconds(10));
    client.stream(CARRIERS[0], page(1, &[(2, &large_event())], 2));
    assert_eq!(client.progress(), events(&[&large_event()], 2));
}

/// RD-13: the carriers deliver each event, but too slowly for the watch to keep up.
#[test]
fn short_delays_of_the_carriers_add_up() {
    let mut client = watching(MAX_CREDIT);
    let large = large_event();
    let mut is_replaced_after = |revision| {
        let whole = page(revision - 1, &[(revision, &large)], revision);
        let digest = vec![(revision, StreamedEvent::abridged(&large.as_str().into()))];
        let abridged = Page { events: digest.into(), ..whole.clone() };
        client.stream(1, abridged.clone());
        client.stream(2, abridged);
        client.wait(Span::milliseconds(50));
        client.stream(CARRIERS[0], whole);
        assert_eq!(client.progress(), events(&[&large], revision));
        client.grants().iter().any(|(to, grant)| *to == CARRIERS[0] && !grant.is_carrier)
    };
    assert_eq!((2..100).find(|revision| is_replaced_after(*revision)), Some(21));
}

/// Starts watches, in each of which these replicas claim an event of 1 MiB that is not the next
/// one. Returns how many of those events the session keeps for the first of the replicas.
fn count_kept_events(client: &mut TestClient, replicas: &[u16]) -> usize {
    let event = StreamedEvent::Digest(Digest::default(), 1 << 20);
    let mut kept = 0;
    for _ in 0..100 {
        let WatchId(watch) = start_watch(client, 1, MAX_CREDIT);
        let stream = StreamId { watch, restarts: 1 };
        let claim = Page { stream, events: vec![(9, event.clone())].into(), ..page(1, &[], 1) };
        let deliver = |by: &u16| client.deliver(*by, ToClient::Page(claim.clone()));
        let verdicts: Vec<_> = replicas.iter().map(deliver).collect();
        kept += usize::from(verdicts[0].is_ok());
    }
    kept
}

/// RD-12
#[test]
fn one_replica_holds_little_more_memory_than_the_others_in_all_watches() {
    assert_eq!(count_kept_events(&mut TestClient::new(), &[0, 1]), 100);

    let mut client = TestClient::new();
    assert_eq!(count_kept_events(&mut client, &[0]), 16);
    let credits = |client: &mut TestClient| {
        client.grants();
        start_watch(client, 1, MAX_CREDIT);
        Vec::from_iter(client.grants().into_iter().map(|(_, grant)| grant.credit))
    };
    assert_eq!(credits(&mut client), [0, MAX_CREDIT, MAX_CREDIT, MAX_CREDIT]);
    client.session.cancel_watch(WATCH);
    assert_eq!(credits(&mut client), [MAX_CREDIT; 4]);
}

/// RD-8
#[test]
fn refusals_are_reported_after_the_events_before_them() {
    let mut client = watching(MAX_CREDIT);
    for by in 0..2 {
        client.stream(by, page(1, &[(2, "a")], 2));
        client.stream(by, Page { is_refused: true, ..page(2, &[], 2) });
    }
    assert_eq!(
        [client.progress(), client.progress()],
        [events(&["a"], 2), Some(WatchProgress::Refused)]
    );
}

/// Starts a revision check, and delivers these responses.
fn check(client: &mut TestClient, revisions: &[u64]) {
    client
        .session
        .ask(client.now, Query::Revision, "check".into(), client.session.deadline_from(client.now))
        .expect("within the limits");
    for (by, revision) in (0..).zip(revisions) {
        respond(client, by, *revision);
    }
}

fn respond(client: &mut TestClient, by: u16, revision: u64) {
    let result = KvResult::Done { revision, outcome: KvOutcome::Revision }.to_bytes().into();
    assert_eq!(client.deliver(by, read_answer("check", result, 0)), Ok(()));
}

fn checked_revision(client: &mut TestClient) -> Option<u64> {
    let (_, TicketOutcome::Each(responses)) = client.outcomes().pop()? else { panic!("responses") };
    Some(responses.latest_revision().expect("the responses tell"))
}

/// RD-10
#[test]
fn check_with_different_responses_ends_when_a_watch_accepts_the_highest() {
    let mut client = watching(MAX_CREDIT);
    check(&mut client, &[5, 7, 6]);
    client.stream(1, page(1, &[], 7));
    client.stream(2, page(1, &[], 6));
    assert_eq!(checked_revision(&mut client), None);
    client.stream(2, page(6, &[], 7));
    assert_eq!(checked_revision(&mut client), Some(7));
}

/// RD-10
#[test]
fn revision_that_does_not_exist_is_replaced_by_the_next_response() {
    let mut client = TestClient::new();
    // Correct replicas repeat the start of a watch, even if that is in the future.
    start_watch(&mut client, 900, MAX_CREDIT);
    for by in 0..3 {
        client.stream(by, page(900, &[], 900));
    }
    check(&mut client, &[900, 5, 6]);
    assert_eq!(checked_revision(&mut client), None);
    respond(&mut client, 3, 7);
    assert_eq!(checked_revision(&mut client), Some(7));
}

/// RD-11
#[test]
fn serializable_read_needs_a_recently_sent_check_and_the_own_writes() {
    let check = |latest| RevisionCheck { latest, first: Some(0), readable: Some(KeyRange::all()) };
    let mut recent = RecentCheck::new(Span(100));
    recent.record(Instant(20), &check(5));
    recent.record(Instant(10), &check(4));
    let judge = |now, answered, through| {
        let check = recent.for_read(Instant(now), answered)?;
        Some(check.judge(&Range::of(KeyRange::all()), Validity { since: 1, through }))
    };
    assert_eq!(judge(119, 0, 5), Some(MirrorVerdict::Hit));
    assert_eq!(judge(119, 0, 4), Some(MirrorVerdict::Behind));
    assert_eq!(judge(119, 6, 5), Some(MirrorVerdict::Behind));
    assert_eq!(judge(120, 0, 9), None);
    assert_eq!([69, 70, 71].map(|now| recent.start_renewal(Instant(now))), [false, true, false]);
}
