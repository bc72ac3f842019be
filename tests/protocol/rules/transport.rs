//! Late is not lost (TR-2, TR-3), and what follows for offers, proposals and turns.

use quorate_core::types::{Digest, Instant, ReplicaId, Seq, Span};
use quorate_core::wire::List;
use quorate_message::{BatchItem, Fetch, Marker, Offer, Parameters, PeerMessage, StatusMessage};
use quorate_replica::{Input, ReplicaSettings, To, ViewChangeReason};
use world::solo::{Solo, parts_asked};
use world::{R0, R3, put};

/// TR-2
#[test]
fn proposal_is_repeated_once_for_each_marker_that_has_overtaken_it() {
    let mut solo = Solo::new(0);
    let before = solo.next_marker();
    solo.submit_write(0, 1);
    let copies = |solo: &mut Solo, marker| {
        let status = StatusMessage { markers: List(vec![(R0, marker)]), ..solo.status(0, 0, 0) };
        solo.hear_status(2, status).proposals().len()
    };
    let after = solo.next_marker();
    assert_eq!(
        [before, before, after, after].map(|marker| copies(&mut solo, marker)),
        [0, 0, 1, 0]
    );
    let invented = solo.now;
    assert_eq!(copies(&mut solo, invented.plus(Span(1))), 0);
    let next = solo.next_marker();
    assert_eq!(copies(&mut solo, next), 1);
}

/// VC-1, VC-2: pieces of a large message arrive for some tenths of a second.
#[test]
fn primary_that_is_heard_has_time_until_the_deadline() {
    use ViewChangeReason::{Deadline, Silence};
    for (heard_for, expected) in [(0, (10, Silence)), (5, (15, Silence)), (600, (40, Deadline))] {
        let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
        solo.submit_write(0, 1);
        let complaint = (1..600).find_map(|tenths| {
            let complaints = solo.pass(Span::milliseconds(100)).complaints();
            if tenths <= heard_for {
                solo.input(Input::Sending(R0));
            }
            complaints.first().map(|(_, why)| (tenths, *why))
        });
        assert_eq!(complaint, Some(expected));
    }
}

/// NC-11: the commits overtake the proposal.
#[test]
fn batch_is_not_fetched_while_the_primarys_copy_may_be_arriving() {
    let marker = PeerMessage::Marker(Marker { proposed: Seq(1), ..Marker::default() });
    for (marker_at, expected) in [(7, 7), (1_000, 10)] {
        let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
        solo.input(Input::Sending(R0));
        solo.commits_from(&[0, 2, 3], 0, 1, solo.batch(1).digest());
        let tenths = (1..600).find(|tenths| {
            solo.input(Input::Sending(R0));
            if *tenths == marker_at {
                solo.peer(0, marker.clone());
            }
            !solo.pass(Span::milliseconds(100)).fetches().is_empty()
        });
        assert_eq!(tenths, Some(expected));
    }
}

/// NC-2: a faulty backup that offers a request first, and never sends it, delays nothing.
#[test]
fn primary_fetches_a_request_from_each_backup_that_offers_it() {
    let mut solo = Solo::new(0);
    let request = solo.write(0, 1);
    let key = BatchItem::Request(request.clone()).key();
    let fetches = |solo: &mut Solo, by, is_open| {
        let offer = Offer { sent: Instant(1), items: List(vec![(key, is_open)]) };
        solo.peer(by, PeerMessage::Offer(offer)).fetches().len()
    };
    assert_eq!([1, 2, 3].map(|by| fetches(&mut solo, by, true)), [1, 1, 1]);
    let (_, batch) = solo.peer(2, PeerMessage::Relay(request)).proposals().remove(0);
    assert_eq!(fetches(&mut solo, 3, true), 0, "it is proposed");
    solo.decide(0, 1, &batch);
    assert_eq!(fetches(&mut solo, 3, true), 0, "the backup will execute it");
    assert_eq!(fetches(&mut solo, 3, false), 1, "the request may have further open numbers");
}

/// NC-11, SY-1: replica 0 claims to be ahead, and trickles.
#[test]
fn slow_source_of_certificates_is_avoided() {
    let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
    for _ in 0..100 {
        solo.input(Input::Sending(R0));
        for (by, executed) in [(0, 1_000), (2, solo.executed() + 1)] {
            solo.peer(by, PeerMessage::Status(solo.status(0, 0, executed)));
        }
        let out = solo.pass(Span::milliseconds(200));
        if out.fetches().iter().any(|(to, _)| *to != To::Peer(R0)) {
            let seq = solo.executed() + 1;
            solo.peer(2, solo.decided(0, seq, &solo.batch(seq)));
        }
    }
    assert!(solo.executed() > 50, "{}", solo.executed());
}

/// NC-3
#[test]
fn backup_that_takes_no_proposals_is_left_out_until_it_has() {
    let parameters =
        Parameters { batch_bytes: 9_000, bundle_bytes: 2_000, ..Parameters::default() };
    let mut solo = Solo::with(4, 0, parameters, ReplicaSettings::default());
    let reaches_r3 = |solo: &mut Solo| {
        let seq = solo.executed() + 1;
        let out = solo.submit(&solo.request(0, seq, seq - 1, &[&put("a", &"b".repeat(1_900))]));
        let (_, batch) = out.proposals().remove(0);
        for by in 1..=2 {
            _ = solo.prepare_from(by, 0, seq, batch.digest());
        }
        solo.decide(0, seq, &batch);
        out.peers().iter().any(|(to, _)| [To::Everyone, To::Peer(R3)].contains(to))
    };
    assert_eq!((0..20).filter(|_| reaches_r3(&mut solo)).count(), 13);
    solo.pass(Span(1));
    solo.status_from(3, 0, 0, 20);
    assert!(reaches_r3(&mut solo));
}

/// Returns how many of 400 batches a replica executes in 20 seconds. The correct peers answer their
/// first fetch after this delay, and replica 0 answers each one just in time.
fn catch_up(first_delay: Span, is_attacked: bool) -> u64 {
    let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
    let just_in_time = solo.settings.fetch_timeout.minus(Span::milliseconds(100));
    let mut due = Vec::<(Instant, u16, u64)>::new();
    let mut was_asked = [false; 4];
    for _ in 0..400 {
        let mut out = solo.pass(Span::milliseconds(50));
        if is_attacked {
            out.extend(solo.peer(0, PeerMessage::Status(solo.status(0, 0, 400))));
        }
        for by in [2, 3] {
            out.extend(solo.peer(by, PeerMessage::Status(solo.status(0, 0, 400))));
        }
        let now = solo.now;
        for (_, by, start) in due.extract_if(.., |entry| entry.0 <= now).collect::<Vec<_>>() {
            let last = (start + 31).min(400);
            // Replica 0 sends only the last certificate, which closes the download.
            for seq in if by == 0 { last } else { start }..=last {
                out.extend(solo.peer(by, solo.decided(0, seq, &solo.batch(seq))));
            }
        }
        for (to, fetch) in out.fetches() {
            if let (To::Peer(ReplicaId(by)), Fetch::Decided(start)) = (to, fetch) {
                let is_first = !std::mem::replace(&mut was_asked[usize::from(by)], true);
                let delay = if by == 0 {
                    just_in_time
                } else if is_first {
                    first_delay
                } else {
                    Span(0)
                };
                due.push((now.plus(delay), by, start.0));
            }
        }
    }
    solo.executed()
}

/// SY-1: peers that were slow once keep their turn.
#[test]
fn barely_prompt_peer_does_not_get_all_fetches_of_certificates() {
    let slow = Span::seconds(3);
    assert_eq!([catch_up(Span(0), true), catch_up(slow, false), catch_up(slow, true)], [400; 3]);
}

/// NC-11, SY-2: the peers have moved on, so they never send these batches.
#[test]
fn fetches_of_deleted_batches_leave_room_for_a_state_transfer() {
    let mut solo = Solo::with(4, 1, Parameters::default(), ReplicaSettings::default());
    for seq in 129..200 {
        let digest = solo.batch(seq).digest();
        solo.commits_from(&[0, 2, 3], 0, seq, digest);
    }
    solo.pass(Span::milliseconds(200));
    solo.status_from(2, 0, 128, 199);
    let stable = PeerMessage::Stable(solo.certified(128, Digest::of(b"state")));
    let mut out = solo.pass(Span::milliseconds(200));
    out.extend(solo.peer(2, stable));
    assert_eq!(parts_asked(&out).len(), 1, "{:?}", out.fetches());
}
