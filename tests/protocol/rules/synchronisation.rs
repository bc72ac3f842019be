//! Synchronisation of replicas that are behind: rules SY-1 to SY-4.

use quorate_core::types::{Digest, Nonce, ReplicaId, Seq, Span};
use quorate_message::{
    Batch, ClientMessage, DropReason, Fetch, LedgerQuery, LedgerResponse, PeerMessage, ToClient,
};
use quorate_replica::{Input, Notice, Outgoing, To};
use quorate_state::tree::Path;
use world::solo::{Behind, Out, Solo, parts_asked};

/// SY-1.
#[test]
fn serves_decided_batches_with_commit_certificates() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(5);
    let out = solo.peer(2, PeerMessage::Fetch(Fetch::Decided(Seq(3))));
    let served = out.pick(|message| match message {
        PeerMessage::Decided(certificate, Some(_)) => Some(certificate.seq()),
        _ => None,
    });
    assert_eq!(served, [Seq(3), Seq(4), Seq(5)]);
    let out = solo.peer(2, PeerMessage::Fetch(Fetch::Decided(Seq(6))));
    assert_eq!(out.reject(), Some(DropReason::NotHere));
}

/// SY-1: the peer gets the certificate of the stable checkpoint, and then parts of its state.
#[test]
fn serves_checkpoint_and_state_if_batches_were_deleted() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let out = solo.peer(2, PeerMessage::Fetch(Fetch::Decided(Seq(3))));
    assert_eq!(out.count(|message| matches!(message, PeerMessage::Stable(_))), 1);
    let path = Path::root();
    let out = solo.peer(2, PeerMessage::Fetch(Fetch::Part(Seq(8), path.clone(), None, 1 << 18)));
    assert_eq!(out.count(|message| matches!(message, PeerMessage::Part(..))), 1);
    let out = solo.peer(2, PeerMessage::Fetch(Fetch::Part(Seq(16), path, None, 1 << 18)));
    assert_eq!(out.count(|message| matches!(message, PeerMessage::NoState(_))), 1);
}

/// SY-1.
#[test]
fn lagging_replica_fetches_decided_batches() {
    let mut solo = Solo::new(1);
    solo.status_from(2, 0, 0, 3);
    let out = solo.pass(Span::seconds(1));
    assert!(out.fetches().contains(&(To::Peer(ReplicaId(2)), Fetch::Decided(Seq(1)))));
    assert_eq!(solo.decide_up_to(3).executed(), [1, 2, 3]);
}

/// Otherwise each window of a long catch-up would cost a status interval.
#[test]
fn answer_that_fills_the_window_is_followed_by_the_next_fetch() {
    let mut solo = Solo::new(1);
    solo.status_from(0, 0, 0, 40);
    solo.pass(Span::seconds(1));
    let out = solo.decide_up_to(32);
    assert!(out.fetches().contains(&(To::Peer(ReplicaId(0)), Fetch::Decided(Seq(33)))));
}

/// SY-1.
#[test]
fn fetched_state_replaces_own_state() {
    let mut behind = Behind::new(1);
    let out = behind.finish();
    assert!(out.notices.contains(&Notice::TransferDone(Seq(40))));
    assert_eq!((behind.solo.executed(), behind.solo.stable()), (40, 40));
    assert_eq!(behind.solo.decide_write(41).executed(), [41]);
}

/// Replica 1 lacks two batches, and replica 0 claims that they are deleted.
fn pushed_into_a_transfer() -> (Solo, Solo, Vec<Batch>) {
    let mut solo = Solo::new(1);
    let mut donor = Solo::new(2);
    let batches = Vec::from_iter((1..=9).map(|number| donor.batch(number)));
    for (seq, batch) in (1..).zip(&batches) {
        donor.decide(0, seq, batch);
        if seq <= 6 {
            solo.decide(0, seq, batch);
        }
    }
    solo.status_from(0, 0, 8, 9);
    solo.pass(Span::seconds(1));
    let out = solo.stable_from(0, 8, donor.state_at(8).digest());
    assert_eq!(parts_asked(&out), [(0, Path::root())]);
    (solo, donor, batches)
}

/// SY-1.
#[test]
fn batches_that_arrive_first_end_a_transfer() {
    let (mut solo, donor, batches) = pushed_into_a_transfer();
    solo.peer(2, PeerMessage::Status(solo.status(0, 0, 9)));
    let out = solo.pass(Span::milliseconds(200));
    assert!(out.fetches().contains(&(To::Peer(ReplicaId(2)), Fetch::Decided(Seq(7)))));
    for (seq, batch) in (1..).zip(&batches).skip(6) {
        assert_eq!(solo.decide(0, seq, batch).executed(), [seq]);
        assert_eq!(solo.replica().is_in_transfer(), seq < 8);
    }

    let whole = donor.state_at(8).part(&Path::root(), 1 << 20).expect("a root");
    solo.peer(0, PeerMessage::Part(Seq(8), Path::root(), whole));
    assert_eq!(solo.executed(), 9, "the late state does not set it back");
    assert_eq!(solo.stable(), 8);
}

/// SY-1, ST-14.
#[test]
fn replica_with_a_wrong_state_executes_nothing_during_its_transfer() {
    let (mut solo, _, batches) = pushed_into_a_transfer();
    solo.input(Input::WrongValue);
    assert!(solo.decide(0, 7, &batches[6]).executed().is_empty());
    assert!(solo.replica().is_in_transfer());
}

/// SY-1: only a faulty peer still has the batches, and could send each of them just in time.
#[test]
fn state_is_fetched_once_correct_peers_have_deleted_the_next_batch() {
    let mut solo = Solo::new(1);
    let decision = solo.committed(0, 1, solo.large_batch(1).digest(), &[0, 2, 3]);
    solo.peer(0, PeerMessage::Decided(decision, None));
    solo.stable_from(2, 8, Digest::of(b"state"));
    for (peer, is_enough) in [(2, false), (3, true)] {
        solo.peer(peer, PeerMessage::Status(solo.status(0, 8, 8)));
        solo.pass(Span::milliseconds(200));
        assert_eq!(solo.replica().is_in_transfer(), is_enough);
    }
}

/// SY-1: a faulty primary can keep us from ever asking for the next batch. It has that batch
/// decided for a later number, too, so that the fetches of all other batches go first.
#[test]
fn state_is_fetched_although_the_next_batch_was_never_asked_for() {
    let mut solo = Solo::new(1);
    for seq in (2..=32).chain([1]) {
        let batch = solo.large_batch(if seq == 32 { 1 } else { seq });
        let decision = solo.committed(0, seq, batch.digest(), &[0, 2, 3]);
        solo.peer(0, PeerMessage::Decided(decision, None));
    }
    expect_transfer_once_two_peers_have_deleted_the_window(&mut solo);
}

/// SY-1: a faulty peer holds our fetch of the decisions, so we do not even know the next batch.
#[test]
fn state_is_fetched_although_the_next_decision_is_unknown() {
    let mut solo = Solo::new(1);
    solo.peer(0, PeerMessage::Status(solo.status(0, 0, 32)));
    while solo.pass(Span::milliseconds(1)).fetches().is_empty() {}
    expect_transfer_once_two_peers_have_deleted_the_window(&mut solo);
}

fn expect_transfer_once_two_peers_have_deleted_the_window(solo: &mut Solo) {
    for peer in [2, 3] {
        solo.stable_from(peer, 32, Digest::of(b"state"));
        solo.peer(peer, PeerMessage::Status(solo.status(0, 32, 32)));
    }
    solo.pass(Span::milliseconds(200));
    assert!(solo.replica().is_in_transfer());
}

/// TR-5: replica 0 answers at once, but only with the last decision that was asked for.
#[test]
fn useless_decision_costs_its_source_the_turn() {
    let mut solo = Solo::new(1);
    for peer in [0, 2] {
        solo.peer(peer, PeerMessage::Status(solo.status(0, 0, 5)));
    }
    let mut asked = Vec::new();
    while asked.len() < 2 {
        for (to, _) in solo.pass(Span::milliseconds(1)).fetches() {
            asked.push(to);
            solo.peer(0, solo.decided(0, 5, &solo.batch(5)));
        }
    }
    assert_eq!(asked, [0, 2].map(|peer| To::Peer(ReplicaId(peer))));
}

/// The primary proposed the request to this replica only, and the others decided another batch.
#[test]
fn request_in_skipped_batch_is_forwarded_again() {
    let mut behind = Behind::new(1);
    let request = behind.solo.write(1, 1);
    behind.solo.submit(&request);
    let batch = behind.solo.batch_of(&[&request]);
    behind.solo.propose(0, 1, &batch);
    behind.finish();
    behind.solo.status_from(0, 0, 0, 0);
    let out = behind.solo.pass_and_fetch_offers(Span::seconds(1));
    assert!(out.relays().contains(&(To::Peer(ReplicaId(0)), request)));
}

/// The others advance by more than a window during the transfer. If the fetched state were not
/// stable, the replica might fetch one state after another for ever.
#[test]
fn fetched_state_becomes_stable_despite_later_certificate() {
    let mut behind = Behind::new(1);
    let from = behind.solo.others()[0];
    behind.solo.stable_from(from, 80, Digest::of(b"later"));
    let mut out = Out::default();
    while !out.notices.contains(&Notice::TransferDone(Seq(40))) {
        let (from, path) = behind.asked.pop().expect("it still fetches parts");
        let part = behind.part(&path);
        let step = behind.solo.peer(from, part);
        behind.asked.extend(parts_asked(&step));
        out.extend(step);
    }
    assert_eq!((behind.solo.executed(), behind.solo.stable()), (40, 40));
}

/// SY-3. The remaining source may be faulty and answer as slowly as it can.
#[test]
fn state_that_others_deleted_is_given_up_for_a_later_one() {
    let mut behind = Behind::new(1);
    let (from, root) = behind.asked.remove(0);
    let part = behind.part(&root);
    let asked = parts_asked(&behind.solo.peer(from, part));
    let (source, path) = asked[0].clone();
    for other in behind.solo.others().into_iter().filter(|other| *other != source) {
        behind.solo.peer(other, PeerMessage::NoState(Seq(40)));
    }
    behind.solo.stable_from(source, 80, Digest::of(b"later"));
    let part = behind.part(&path);
    let out = behind.solo.peer(source, part);
    assert!(out.notices.contains(&Notice::TransferBegan(Seq(80))), "{:?}", out.notices);
}

/// SY-2, T1.
#[test]
fn wrong_state_part_is_fetched_from_other_replica() {
    let mut behind = Behind::new(1);
    let (from, path) = behind.asked.remove(0);
    let wrong = behind.solo.replica().state().tree().part(&path, 1 << 10).expect("a root");
    let out = behind.solo.peer(from, PeerMessage::Part(Seq(40), path.clone(), wrong));
    assert_eq!(out.reject(), Some(DropReason::WrongPart));
    let again = parts_asked(&out);
    assert!(again.iter().any(|(to, asked)| *asked == path && *to != from), "{again:?}");
    behind.asked.extend(again);
    behind.finish();
    assert_eq!(behind.solo.executed(), 40);
}

/// The part is of another checkpoint or from another replica, or arrives twice.
#[test]
fn rejects_unrequested_state_parts() {
    let mut behind = Behind::new(1);
    let (from, path) = behind.asked[0].clone();
    let PeerMessage::Part(_, path, part) = behind.part(&path) else { panic!("a part") };
    let other = behind.solo.others().into_iter().find(|id| *id != from).expect("two others");
    let hurried = PeerMessage::Part(Seq(40), path.clone(), part.clone());
    assert_eq!(behind.solo.peer(other, hurried).reject(), Some(DropReason::Unrequested));
    let older = PeerMessage::Part(Seq(32), path.clone(), part.clone());
    assert_eq!(behind.solo.peer(from, older).reject(), Some(DropReason::Unrequested));
    let right = PeerMessage::Part(Seq(40), path, part);
    assert_eq!(behind.solo.peer(from, right.clone()).reject(), None);
    assert_eq!(behind.solo.peer(from, right).reject(), Some(DropReason::Unrequested), "again");
}

/// SY-3: a slow peer can take as long as it likes, while little changes.
#[test]
fn state_is_kept_for_the_peer_that_fetches_it() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let asks = |solo: &mut Solo, peer: u16| {
        let fetch = Fetch::Part(Seq(8), Path::root(), None, 1 << 18);
        let out = solo.peer(peer, PeerMessage::Fetch(fetch));
        out.count(|message| matches!(message, PeerMessage::Part(..))) > 0
    };
    assert!(asks(&mut solo, 2) && asks(&mut solo, 3));
    for seq in 2..=40 {
        solo.pass(Span::seconds(20));
        solo.advance_to(8 * seq);
        assert!(asks(&mut solo, 2), "checkpoint {seq}");
        assert_eq!(seq == 2 && asks(&mut solo, 3), seq == 2, "replica 3 pauses for too long");
    }
    assert!(!asks(&mut solo, 3) && !asks(&mut solo, 0));
}

/// LG-3: a script saves one snapshot after another.
#[test]
fn finished_downloads_of_a_client_make_room_for_its_next_one() {
    let mut solo = Solo::new(1);
    let gets_part = |solo: &mut Solo, seq| {
        let query = LedgerQuery::Part(Seq(seq), Path::root());
        let out = solo.client(0, ClientMessage::Ledger(Nonce(0), query));
        matches!(out.to_clients()[..], [(_, ToClient::Ledger(_, LedgerResponse::Records(_)))])
    };
    for seq in [8, 40, 72] {
        solo.advance_to(seq);
        assert!(gets_part(&mut solo, seq));
        solo.advance_to(seq + 24);
        assert!(gets_part(&mut solo, seq), "the download outlasts the checkpoint {seq}");
        solo.pass(Span::milliseconds(10));
    }
}

/// SY-3, LG-3: they trickle for ever, while a client overwrites the state that they hold.
#[test]
fn state_is_given_up_when_it_holds_too_much_memory() {
    const VALUES: u64 = 40;
    let parameters = quorate_message::Parameters {
        history_bytes: 64 << 10,
        data_bytes: 512 << 10,
        ..world::parameters()
    };
    let mut solo = Solo::with(4, 1, parameters, Default::default());
    let mut number = 0;
    let mut overwrite = |solo: &mut Solo, keys: std::ops::Range<u64>| {
        for key in keys {
            number += 1;
            let operation = world::solo::put(&format!("{key}"), &format!("{number:08000}"));
            let request = solo.request(0, number, number - 1, &[&operation]);
            solo.decide_requests(number, &[&request]);
            if number % 8 == 0 {
                solo.stabilise(number);
            }
        }
    };
    let trickle = |solo: &mut Solo| {
        solo.pass(Span::seconds(6));
        let root = Path::root;
        let out = solo.peer(2, PeerMessage::Fetch(Fetch::Part(Seq(VALUES), root(), None, 1)));
        let has_peer_got = out.count(|message| matches!(message, PeerMessage::Part(..))) == 1;
        let query = LedgerQuery::Part(Seq(VALUES), root());
        let out = solo.client(0, ClientMessage::Ledger(Nonce(0), query));
        let has_client_got = out.after_sync.iter().any(|sent| {
            matches!(sent, Outgoing::Client(_, ToClient::Ledger(_, LedgerResponse::Records(_))))
        });
        [has_peer_got, has_client_got]
    };
    overwrite(&mut solo, 0..VALUES);
    for _ in 0..12 {
        assert_eq!(trickle(&mut solo), [true; 2], "a few keys change, however often");
        overwrite(&mut solo, 0..8);
    }
    overwrite(&mut solo, 0..VALUES);
    trickle(&mut solo);
    trickle(&mut solo);
    assert_eq!(trickle(&mut solo), [false; 2]);
}

/// SY-2, T4.
#[test]
fn state_part_is_fetched_elsewhere_after_timeout() {
    let mut behind = Behind::new(1);
    let (from, path) = behind.asked[0].clone();
    let out = behind.solo.pass(behind.solo.settings.fetch_timeout.times(2));
    assert!(parts_asked(&out).iter().any(|(to, asked)| *asked == path && *to != from));
}

/// T2: the replica never goes back to a state below its last executed number.
#[test]
fn certificate_of_older_checkpoint_starts_no_state_transfer() {
    let mut solo = Solo::new(1);
    solo.advance_to(16);
    let out = solo.stable_from(2, 8, Digest::of(b"old"));
    assert_eq!(out.reject(), Some(DropReason::OldCertificate));
    assert!(!solo.replica().is_in_transfer());
    assert_eq!(solo.executed(), 16);
}

/// SY-2.
#[test]
fn state_parts_are_fetched_from_several_replicas() {
    let mut behind = Behind::new(1);
    let (from, root) = behind.asked.remove(0);
    let part = behind.part(&root);
    let asked = parts_asked(&behind.solo.peer(from, part));
    let sources: std::collections::BTreeSet<u16> = asked.iter().map(|(to, _)| *to).collect();
    assert!(sources.len() > 1, "{asked:?}");
}

/// SY-2.
#[test]
fn only_differing_state_parts_are_fetched() {
    let mut whole = Behind::new(1);
    let all = whole.finish();
    let mut part = Behind::with_executed(1, 32);
    let some = part.finish();
    assert!(parts_asked(&some).len() < parts_asked(&all).len());
}

/// Lets the other replicas go on to a later checkpoint, and tells the replica that is behind.
/// Returns whether it begins to fetch that state.
fn others_advance(behind: &mut Behind, seq: u64) -> bool {
    behind.donor.advance_to(seq);
    behind.target = seq;
    let digest = behind.donor.state_at(seq).digest();
    let from = behind.solo.others()[0];
    behind.solo.status_from(from, 0, seq, seq);
    behind.solo.pass(Span::seconds(2));
    behind.asked = parts_asked(&behind.solo.stable_from(from, seq, digest));
    behind.solo.replica().is_in_transfer()
}

/// A replica that has fetched a state, which its disk has not saved yet.
fn with_unsaved_fetched_state() -> Behind {
    let mut behind = Behind::new(1);
    behind.solo.holds_saves = true;
    behind.finish();
    behind
}

/// SY-4, S7: each fetched state would stay in memory.
#[test]
fn no_state_is_fetched_until_the_previous_one_is_saved() {
    let mut behind = with_unsaved_fetched_state();
    assert!(!others_advance(&mut behind, 80));
    assert!(!others_advance(&mut behind, 120));

    behind.solo.write_states();
    assert!(others_advance(&mut behind, 160));
    behind.finish();
    behind.solo.write_states();
    assert_eq!(behind.solo.stable(), 160);
}

/// SY-4: the data may have shrunk since.
#[test]
fn each_state_that_does_not_fit_allows_one_further_fetch() {
    let mut behind = with_unsaved_fetched_state();
    behind.solo.input(Input::NoRoom);
    assert!(others_advance(&mut behind, 80));
    let save = behind.finish().saves.remove(0);
    assert!(!others_advance(&mut behind, 120));

    behind.solo.saved(save);
    assert_eq!(behind.solo.stable(), 80);
}

/// SY-4, S7: on a full disk, no checkpoint becomes stable, and so none drops the earlier ones.
#[test]
fn transfers_to_a_full_disk_leave_nothing_behind() {
    let mut behind = with_unsaved_fetched_state();
    let held = behind.solo.replica().memory_usage().checkpoints;

    for seq in [80, 120, 160] {
        behind.solo.input(Input::NoRoom);
        assert!(others_advance(&mut behind, seq));
        behind.finish();
        assert_eq!(behind.solo.replica().memory_usage().checkpoints, held, "at {seq}");
    }
    behind.solo.write_states();
    assert_eq!(behind.solo.stable(), 160);
}

/// SY-4, CP-1: within its window, a replica fetches no state, because it can execute.
#[test]
fn own_certified_state_replaces_a_fetched_one_that_does_not_fit() {
    let mut solo = Solo::new(1);
    solo.advance_to(8);
    let root = Path::root();
    let part = solo.state_at(8).part(&root, 256 << 10).expect("it has a root");
    solo.disk.states.clear();
    solo.holds_saves = true;
    let (from, _) = parts_asked(&solo.restart())[0];
    solo.peer(from, PeerMessage::Part(Seq(8), root, part));
    solo.decide_up_to(24);
    solo.stabilise(24);

    let save = solo.input(Input::NoRoom).saves.remove(0);
    assert!(save.seq == Seq(24) && save.is_fetched);
    let signed = solo.saved(save).checkpoints();
    assert!(signed.iter().all(|vote| vote.seq == Seq(24)), "the state at 16 was never durable");
    assert_eq!(solo.stable(), 24);
}

/// SY-4, CP-2: otherwise, a replica whose disk is slower than its peers would never delete a state.
#[test]
fn fetched_state_becomes_stable_although_a_later_one_is_certified_while_it_is_saved() {
    let mut behind = with_unsaved_fetched_state();
    behind.solo.stable_from(2, 80, Digest::of(b"later"));

    behind.solo.write_states();
    assert_eq!(behind.solo.stable(), 40);
}

/// SY-4, CP-1: the disk may have been writing a state when the replica dropped it.
#[test]
fn fetched_state_replaces_only_unsaved_states() {
    let mut behind = Behind::new(1);
    behind.finish();
    behind.solo.settings.replay_bytes = 1;
    behind.solo.restart();
    behind.solo.holds_saves = true;
    let mut saves = Vec::new();
    for seq in 41..=56 {
        let batch = behind.donor.batch(seq);
        behind.donor.decide(0, seq, &batch);
        behind.solo.decide(0, seq, &batch);
        if seq == 48 {
            saves.extend(behind.solo.stabilise(48).saves);
        }
    }
    assert!(others_advance(&mut behind, 120));
    behind.finish();
    assert_eq!(behind.solo.replica().memory_usage().unsaved_states, 1);

    let out = behind.solo.saved(saves[0].clone());
    assert_eq!(out.checkpoints(), [], "no vote for a state that it has dropped");
    let fetch = Fetch::Part(Seq(48), Path::root(), None, 1 << 18);
    let out = behind.solo.peer(2, PeerMessage::Fetch(fetch));
    let parts = out.count(|message| matches!(message, PeerMessage::Part(..)));
    assert_eq!(parts, 1, "it still serves its stable state");
}

#[test]
fn rejects_decided_batches_outside_window() {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    assert_eq!(solo.decide(0, 33, &batch).reject(), Some(DropReason::AboveWindow));
    solo.decide(0, 1, &batch);
    assert_eq!(solo.decide(0, 1, &batch).reject(), Some(DropReason::Duplicate));
}

/// VC-12: the new-view chose batches up to 36. This replica's window ended at 32 when it entered
/// the view, because its checkpoint 8 was not on disk yet.
#[test]
fn batches_chosen_above_window_are_voted_on_when_window_moves() {
    let mut solo = Solo::new(3);
    solo.decide_up_to(8);
    let digest = solo.state_at(8).digest();
    let certificate = solo.certified(8, digest);
    solo.holds_saves = true;
    let batch = solo.batch(36);
    let prepared = solo.prepared(0, 36, batch.digest(), &[1, 2]);
    let mut behind = Solo::new(3);
    behind.holds_saves = true;
    let saves = behind.decide_up_to(8).saves;
    let first = behind.view_change_with(ReplicaId(0), 1, Some(certificate.clone()), vec![prepared]);
    let mut view_changes = vec![first];
    view_changes
        .extend([1, 2].map(|by| {
            behind.view_change_with(ReplicaId(by), 1, Some(certificate.clone()), vec![])
        }));
    let new_view = behind.new_view(1, view_changes);
    let mut out = behind.peer(1, PeerMessage::NewView(new_view));
    assert_eq!(behind.stable(), 0);
    out.extend(behind.saved(saves[0].clone()));
    assert_eq!(behind.stable(), 8);
    out.extend(behind.peer(0, PeerMessage::Batch(batch)));
    let voted: Vec<u64> = out.prepares().iter().map(|vote| vote.seq.0).collect();
    assert!(voted.contains(&33) && voted.contains(&36), "{voted:?}");
}
