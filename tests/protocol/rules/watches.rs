//! The streams of one replica: rules RD-8, RD-12 and RD-13.

use crate::commands::{limit, next_request, order};
use quorate_core::types::{Digest, RequestNumber, Span};
use quorate_core::wire::List;
use quorate_message::stream::{
    MAX_CREDIT, Page, STREAM_LIFETIME, StreamId, StreamedEvent, WatchCredit,
};
use quorate_message::{ClientMessage, ToClient};
use quorate_replica::Notice;
use quorate_state::stream::{Position, Topic};
use quorate_state::{KeyRange, Right, Rights};
use world::client_key;
use world::solo::{Out, Solo, put};

const WATCHER: u32 = 3;

/// The first grant for a watch of a prefix, after revision 1.
fn grant(prefix: &str) -> WatchCredit {
    let keys = KeyRange::prefix(prefix.as_bytes());
    WatchCredit {
        stream: StreamId { watch: RequestNumber(1), restarts: 1 },
        topic: Topic { keys, previous: List::default(), reports_revisions: false },
        from: Position::after(1),
        spent: 0,
        credit: MAX_CREDIT,
        is_carrier: true,
    }
}

fn pages(out: &Out) -> Vec<Page> {
    let page = |(_, message)| if let ToClient::Page(page) = message { Some(page) } else { None };
    out.to_clients().into_iter().filter_map(page).collect()
}

/// Sends a grant, and returns the one page that answers it.
fn send(solo: &mut Solo, grant: WatchCredit) -> Page {
    let pages = pages(&solo.client(WATCHER, ClientMessage::Credit(grant)));
    let [page] = pages.try_into().expect("one page");
    page
}

fn write(solo: &mut Solo, key: &str, value: &str) -> Out {
    let request = next_request(solo, 1, &client_key(1), &put(key, value));
    order(solo, &request)
}

/// The revision that a page continues, those of its events, and the last one that it covers.
fn revisions(page: &Page) -> (u64, Vec<u64>, u64) {
    (page.from.through, page.events.iter().map(|event| event.0).collect(), page.through)
}

fn streamed(solo: &mut Solo, key: &str) -> Vec<(u64, Vec<u64>, u64)> {
    pages(&write(solo, key, "")).iter().map(revisions).collect()
}

/// RD-12: each write wakes all streams of a client, which has as many as it may.
#[test]
fn client_gets_a_limited_number_of_pages_per_second_and_all_events() {
    let mut solo = Solo::new(1);
    let nth = |watch| WatchCredit {
        stream: StreamId { watch: RequestNumber(watch), restarts: 1 },
        ..grant("a")
    };
    assert!((0..1_024).all(|watch| !send(&mut solo, nth(watch)).is_refused));
    assert!(send(&mut solo, nth(1_024)).is_refused, "the client must learn that there is no room");
    let mut all = Vec::new();
    for _ in 0..6 {
        all.extend(pages(&write(&mut solo, "a", "")));
        all.extend(pages(&solo.pass(Span::milliseconds(10))));
    }
    assert!(all.len() < 1_300, "{}", all.len());
    all.extend(pages(&solo.pass(Span::milliseconds(300))));
    assert_eq!(all.iter().map(|page| page.events.len()).sum::<usize>(), 6 * 1_024);
}

#[test]
fn stream_sends_each_event_once_without_further_grants() {
    let mut solo = Solo::new(1);
    write(&mut solo, "a", "");
    assert_eq!(revisions(&send(&mut solo, grant("a"))), (1, vec![2], 2));
    assert_eq!(streamed(&mut solo, "b"), []);
    assert_eq!(streamed(&mut solo, "a"), [(2, vec![4], 4)]);
    assert_eq!(revisions(&send(&mut solo, grant("a"))), (4, vec![], 4), "the pages are late");
    let restarted =
        WatchCredit { stream: StreamId { restarts: 2, ..grant("a").stream }, ..grant("a") };
    assert_eq!(revisions(&send(&mut solo, restarted)), (1, vec![2, 4], 4));
}

#[test]
fn stream_reports_revisions_of_other_keys_if_the_watch_asks_for_that() {
    let mut solo = Solo::new(1);
    let mut grant = grant("a");
    grant.topic.reports_revisions = true;
    send(&mut solo, grant);
    assert_eq!(streamed(&mut solo, "b"), [(1, vec![], 2)]);
}

#[test]
fn stream_without_credit_pauses_and_then_skips_what_the_client_has() {
    let mut solo = Solo::new(1);
    let small = WatchCredit { credit: 1, ..grant("a") };
    assert_eq!(send(&mut solo, small.clone()).spent, 0);
    let [first] = &pages(&write(&mut solo, "a", ""))[..] else { panic!("one page") };
    for _ in 0..3 {
        assert_eq!(streamed(&mut solo, "a"), []);
    }
    assert_eq!(revisions(&send(&mut solo, small.clone())), (2, vec![], 2));
    let renewed = WatchCredit { spent: first.spent, from: Position::after(3), ..small };
    assert_eq!(revisions(&send(&mut solo, renewed)), (3, vec![4], 4));
}

/// The replica does not know where a deferred page ends, or whether the worker has dropped it.
#[test]
fn expensive_page_is_repeated_only_if_the_client_has_seen_that_it_is_lost() {
    let mut solo = Solo::new(1);
    let large = "x".repeat(900_000);
    send(&mut solo, grant("a"));
    let [deferred] = &pages(&write(&mut solo, "a", &large))[..] else { panic!("one page") };
    assert_eq!(streamed(&mut solo, "a"), []);
    let answer = send(&mut solo, grant("a"));
    assert_eq!((revisions(&answer), answer.spent), ((1, vec![], 1), deferred.spent));
    let again = send(&mut solo, WatchCredit { spent: answer.spent, ..grant("a") });
    assert_eq!(revisions(&again), (1, vec![2, 3], 3));
    let next = WatchCredit { spent: again.spent, from: Position::after(3), ..grant("a") };
    assert_eq!(revisions(&send(&mut solo, next)), (3, vec![], 3));
    assert_eq!(streamed(&mut solo, "a"), [(3, vec![4], 4)]);
}

#[test]
fn later_grant_makes_a_running_stream_a_carrier() {
    let mut solo = Solo::new(1);
    send(&mut solo, WatchCredit { is_carrier: false, ..grant("a") });
    send(&mut solo, WatchCredit { is_carrier: true, ..grant("a") });

    let sent = pages(&write(&mut solo, "a", &"x".repeat(300)));

    assert!(matches!(sent[0].events[0].1, StreamedEvent::Full(_)), "{sent:?}");
}

#[test]
fn only_carriers_send_large_events() {
    let mut solo = Solo::new(1);
    write(&mut solo, "a", "small");
    write(&mut solo, "a", &"x".repeat(300));
    let full = send(&mut solo, grant("a")).events;
    let stream = StreamId { watch: RequestNumber(2), restarts: 1 };
    let other = send(&mut solo, WatchCredit { stream, is_carrier: false, ..grant("a") }).events;
    let StreamedEvent::Full(large) = &full[1].1 else { panic!("{full:?}") };
    let digest = StreamedEvent::Digest(Digest::of(large), large.len() as u32);
    assert_eq!(*other, [full[0].clone(), (3, digest)]);
}

#[test]
fn open_stream_sends_no_event_after_its_right_was_removed() {
    let mut solo = Solo::new(1);
    send(&mut solo, grant("a"));
    let keys = vec![Right { keys: KeyRange::prefix(b"b"), read: true, write: false }].into();
    limit(&mut solo, WATCHER, Rights { keys, ..Rights::default() });
    let [page] = &pages(&write(&mut solo, "a", "secret"))[..] else { panic!("one page") };
    assert!(page.is_refused && revisions(page) == (1, vec![], 1));
}

/// RD-5
#[test]
fn diverged_replica_sends_no_pages() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    solo.stable_from(2, 8, Digest::of(b"another state"));
    assert_eq!(pages(&solo.client(WATCHER, ClientMessage::Credit(grant("")))), []);
}

#[test]
fn stream_ends_when_it_is_cancelled_or_gets_no_grants() {
    let mut solo = Solo::new(1);
    send(&mut solo, grant("a"));
    solo.client(WATCHER, ClientMessage::CancelWatch(RequestNumber(1)));
    assert_eq!(solo.replica().streams(), 0);
    for _ in 0..3 {
        send(&mut solo, grant("a"));
        solo.pass(STREAM_LIFETIME.minus(Span::seconds(1)));
        assert_eq!(solo.replica().streams(), 1);
    }
    solo.pass(Span::seconds(2));
    assert_eq!(solo.replica().streams(), 0);
}

/// LI-2: each byte of the watched key has a neighbour. So each examination of its streams is
/// expensive.
#[test]
fn streams_are_examined_only_when_their_keys_change() {
    let mut solo = Solo::new(1);
    let key = "k".repeat(250);
    let neighbours: Vec<_> = (0..250).map(|at| put(&format!("{}j", &key[..at]), "")).collect();
    let operations: Vec<&[u8]> = neighbours.iter().map(Vec::as_slice).collect();
    solo.decide_requests(1, &[&solo.request(2, 1, 0, &operations)]);
    for watch in (0..200).map(RequestNumber) {
        let stream = StreamId { watch, restarts: 1 };
        let from = Position::after(251);
        send(&mut solo, WatchCredit { stream, from, ..grant(&key) });
    }
    let mut examine = |key: &str| {
        // The grants have used up the client's share of the event loop.
        solo.pass(Span::seconds(1));
        let mut out = write(&mut solo, key, "");
        let in_first_step = pages(&out).len();
        out.extend(solo.pass(Span::milliseconds(1)));
        (pages(&out).len(), in_first_step)
    };
    assert_eq!(examine(&format!("{}j", &key[..249])), (0, 0));
    let (sent, in_first_step) = examine(&key);
    assert!(sent == 200 && in_first_step < 50, "{sent} {in_first_step}");
}

/// LI-2: 500 watches catch up on 128 changes each. If the budget for the client's requests paid for
/// that, its lease renewals would wait.
#[test]
fn watches_that_catch_up_leave_the_budget_for_requests_alone() {
    let mut solo = Solo::new(1);
    let puts: Vec<_> = (0..128).map(|key| put(&format!("a{key}"), "")).collect();
    let operations: Vec<&[u8]> = puts.iter().map(Vec::as_slice).collect();
    solo.decide_requests(1, &[&solo.request(2, 1, 0, &operations)]);
    let mut inline = 0;
    for watch in (0..500).map(RequestNumber) {
        let grant = WatchCredit { stream: StreamId { watch, restarts: 1 }, ..grant("a") };
        let out = solo.client(WATCHER, ClientMessage::Credit(grant));
        assert!(!out.notices.iter().any(|notice| matches!(notice, Notice::Worked(..))));
        let [page] = &pages(&out)[..] else { panic!("one page") };
        assert_eq!(page.events.len(), 128);
        // A page of the worker uses up all credit.
        inline += usize::from(page.spent < MAX_CREDIT);
    }
    assert!((1..150).contains(&inline), "the event loop has made {inline} pages");
}
