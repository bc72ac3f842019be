//! Reads: the rules RD.

use crate::epochs::without_disk;
use quorate_core::types::{ClientId, Digest, RequestNumber, Seq, Span};
use quorate_core::wire::Blob;
use quorate_kv::{Action, KvOperation, Range};
use quorate_message::{Batch, ClientMessage, DropReason, PeerMessage, StartAnswer, ToClient};
use quorate_replica::Participation;
use quorate_state::KeyRange;
use world::parameters;
use world::solo::{Behind, Out, Solo, empty_start_answer, get, put};

#[test]
fn quorum_read_sees_only_executed_batches() {
    let mut solo = Solo::new(1);
    let before = answer(&mut solo, &get("k0"));
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    assert_eq!(answer(&mut solo, &get("k0")), before);
    solo.decide(0, 1, &batch);
    assert_ne!(answer(&mut solo, &get("k0")), before);
}

/// K8, RD-3: the replica has sent commits for two batches. Other replicas may have answered
/// clients for them.
#[test]
fn quorum_read_waits_for_batches_with_sent_commits() {
    let mut solo = Solo::new(1);
    let batches = [solo.batch(1), solo.batch(2)];
    for (seq, batch) in (1..).zip(&batches) {
        solo.propose(0, seq, batch);
        solo.prepare_from(2, 0, seq, batch.digest());
        assert!(waits(&mut solo));
    }
    assert_eq!(answered(&solo.decide(0, 1, &batches[0])), 1, "only the first read");
    assert_eq!(answered(&solo.decide(0, 2, &batches[1])), 1);
    assert!(!waits(&mut solo));
}

/// K8, RD-3: if a read waited for later commits, too, it would wait for ever under steady load.
#[test]
fn quorum_read_does_not_wait_for_later_commits() {
    let (mut solo, mut last) = with_sent_commit();
    for seq in 2..20 {
        assert!(waits(&mut solo));
        let next = solo.batch(seq);
        solo.propose(0, seq, &next);
        solo.prepare_from(2, 0, seq, next.digest());
        let out = solo.decide(0, seq - 1, &last);
        assert_eq!(answered(&out), 1, "{seq}");
        if (seq - 1).is_multiple_of(8) {
            solo.stabilise(seq - 1);
        }
        last = next;
    }
}

/// LI-1: a step answers a limited number of reads, so that other work is not delayed.
#[test]
fn waiting_reads_are_answered_in_several_steps() {
    for (value, in_one_step) in [("x", 64), (&*"x".repeat(300_000), 32)] {
        let mut solo = Solo::new(1);
        write(&mut solo, 1, &put("a", value));
        let batch = solo.batch_of(&[&solo.request(1, 2, 1, &[&put("b", "y")])]);
        solo.propose(0, 2, &batch);
        solo.prepare_from(2, 0, 2, batch.digest());
        for client in [0, 2] {
            for number in 0..50 {
                let read = ClientMessage::Read(RequestNumber(number), Blob::from(get("a")));
                assert_eq!(solo.client(client, read).reject(), None);
            }
        }
        let mut answers = vec![answered(&solo.decide(0, 2, &batch))];
        while solo.replica().memory_usage().queries > 0 {
            let due = solo.replica().next_deadline();
            assert!(due <= solo.now, "the next step is due at once");
            answers.push(answered(&solo.tick()));
        }
        assert_eq!(answers.iter().sum::<usize>(), 100);
        assert_eq!(answers.iter().max(), Some(&in_one_step));
        assert!(solo.replica().next_deadline() > solo.now);
    }
}

/// After 10 seconds, the client has sent its read as an ordered one (RD-2).
#[test]
fn reads_that_waited_too_long_are_dropped() {
    let (mut solo, batch) = with_sent_commit();
    assert!(waits(&mut solo));
    solo.pass(Span::seconds(9));
    assert!(waits(&mut solo));
    solo.pass(Span::seconds(1));
    assert_eq!(answered(&solo.decide(0, 1, &batch)), 1);
    assert_eq!(solo.replica().memory_usage().queries, 0);
}

/// K8: a batch that the new-view left out was not decided.
#[test]
fn read_is_answered_if_new_view_leaves_out_awaited_batch() {
    let (mut solo, _) = with_sent_commit();
    assert!(waits(&mut solo));
    let out = solo.enter(2, vec![]);
    assert_eq!(answered(&out), 1);
}

/// LI-1: the number of waiting reads and their bytes are limited for each client.
#[test]
fn waiting_reads_are_limited_for_each_client() {
    let (mut solo, batch) = with_sent_commit();
    let max = usize::try_from(parameters().bundle_bytes).expect("small") / get("a").len();
    let kept = (0..2_000).take_while(|_| waits(&mut solo)).count();
    assert_eq!(kept, max.min(1_024));
    assert!(is_not_ready(&mut solo));
    assert_eq!(solo.replica().memory_usage().queries, kept);
    let other = solo.client(1, ClientMessage::Read(RequestNumber(1), Blob::from(get("a"))));
    assert_eq!(other.reject(), None, "another client has its own limit");
    let mut answers = answered(&solo.decide(0, 1, &batch));
    while solo.replica().memory_usage().queries > 0 {
        answers += answered(&solo.tick());
    }
    assert_eq!(answers, kept + 1);
}

/// RD-2: the value is `x`, then `y`, then `x` again.
#[test]
fn read_answer_tells_when_value_last_changed() {
    let mut solo = Solo::new(1);
    let mut numbers = Vec::new();
    for (seq, value) in [(1, "x"), (2, "y"), (3, "x")] {
        write(&mut solo, seq, &put("a", value));
        numbers.push(answer(&mut solo, &get("a")).1);
    }
    assert_eq!(numbers, [Seq(1), Seq(2), Seq(3)]);
}

/// RD-2: the key is deleted twice.
#[test]
fn read_answer_tells_when_missing_key_last_changed() {
    let mut solo = Solo::new(1);
    let delete = KvOperation::delete(b"a").to_bytes();
    write(&mut solo, 1, &put("a", "x"));
    write(&mut solo, 2, &delete);
    let first = answer(&mut solo, &get("a"));
    write(&mut solo, 3, &put("a", "x"));
    write(&mut solo, 4, &delete);
    let second = answer(&mut solo, &get("a"));
    assert_eq!(first.0, second.0);
    assert!(first.1 < second.1);
}

/// RD-2.
#[test]
fn read_answer_tells_when_range_last_changed() {
    let mut solo = Solo::new(1);
    let list = KvOperation::list_prefix(b"a", 10).to_bytes();
    write(&mut solo, 1, &put("a1", "x"));
    let first = answer(&mut solo, &list);
    write(&mut solo, 2, &put("a1", "y"));
    let second = answer(&mut solo, &list);
    assert!(first.1 < second.1);
}

/// RD-2.
#[test]
fn two_replicas_give_matching_read_answers() {
    let mut first = Solo::new(1);
    let mut second = Solo::new(2);
    for solo in [&mut first, &mut second] {
        write(solo, 1, &put("a", "x"));
        write(solo, 2, &put("b", "y"));
    }
    for operation in [get("a"), get("b"), get("c"), KvOperation::list_prefix(b"", 9).to_bytes()] {
        assert_eq!(answer(&mut first, &operation), answer(&mut second, &operation));
    }
}

/// RD-4, ST-4.
#[test]
fn restarted_replica_answers_no_reads_before_start_answers() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(3);
    let _ = solo.start();
    assert!(is_not_ready(&mut solo));
    solo.answer_start_from(0, Vec::new());
    assert!(is_not_ready(&mut solo));
    solo.answer_start_from(2, Vec::new());
    assert!(!is_not_ready(&mut solo));
}

/// RD-4.
#[test]
fn restarted_replica_answers_no_reads_before_executing_its_log() {
    let (mut solo, batch) = with_sent_commit();
    solo.commits_from(&[2, 3], 0, 1, batch.digest());
    assert_eq!(solo.executed(), 1);
    solo.restart();
    assert_eq!(*solo.participation(), Participation::Voting);
    assert_eq!(solo.executed(), 0, "the commit certificate was not synced");
    assert!(waits(&mut solo));
    assert_eq!(answered(&solo.decide(0, 1, &batch)), 1);
    assert!(!waits(&mut solo));
}

/// RD-4: in an idle cluster, nothing else would ever be executed at that number.
#[test]
fn read_does_not_wait_for_batch_left_out_by_new_view_after_restart() {
    let (mut solo, _) = with_sent_commit();
    solo.restart();
    assert!(waits(&mut solo), "batch 1 is prepared");
    solo.enter(2, vec![]);
    assert!(!waits(&mut solo));
    solo.restart();
    assert_eq!(solo.view(), 2);
    assert!(!waits(&mut solo));
}

/// RD-4: start answers hold the highest prepared certificate.
#[test]
fn restarted_replica_answers_no_reads_before_executing_start_answers() {
    let mut solo = Solo::new(1);
    let _ = solo.start();
    let batches = [solo.batch(1), solo.batch(2)];
    let highest = solo.prepared(0, 2, batches[1].digest(), &[2, 3]);
    let answer = StartAnswer { highest: Some(highest), ..empty_start_answer(solo.nonce()) };
    solo.peer(0, PeerMessage::StartAnswer(Box::new(answer)));
    solo.answer_start_from(2, Vec::new());
    assert_eq!(*solo.participation(), Participation::Voting);
    assert!(waits(&mut solo));
    solo.decide(0, 1, &batches[0]);
    assert!(waits(&mut solo));
    assert_eq!(answered(&solo.decide(0, 2, &batches[1])), 2);
    assert!(!waits(&mut solo));
}

/// RD-5.
#[test]
fn replica_without_disk_answers_no_reads() {
    let mut solo = without_disk(3);
    assert!(is_not_ready(&mut solo));
    solo.order_lost_disk(1);
    solo.advance_to(40);
    assert!(is_not_ready(&mut solo), "it waits for the start answers");
    solo.answer_start();
    assert_eq!(*solo.participation(), Participation::Voting);
    assert!(!is_not_ready(&mut solo));
}

/// RD-5.
#[test]
fn replica_answers_no_reads_during_state_transfer() {
    let mut behind = Behind::new(1);
    assert!(is_not_ready(&mut behind.solo));
    behind.finish();
    assert!(!is_not_ready(&mut behind.solo));
}

/// RD-5.
#[test]
fn diverged_replica_answers_no_reads() {
    let mut solo = Solo::new(1);
    solo.decide_up_to(8);
    solo.stable_from(2, 8, Digest::of(b"another state"));
    assert!(solo.replica().is_diverged());
    assert!(is_not_ready(&mut solo));
}

/// RD-2: a client sends a write as a quorum read.
#[test]
fn write_sent_as_read_changes_nothing() {
    let mut solo = Solo::new(1);
    let before = solo.replica().state().digest();
    answer(&mut solo, &put("a", "x"));
    assert_eq!(solo.replica().state().digest(), before);
}

#[test]
fn read_at_future_revision_delays_no_other_read() {
    let mut solo = Solo::new(1);
    let range = Range { revision: 9, ..Range::of(KeyRange::all()) };
    let out = read(&mut solo, &KvOperation::Do(Action::Range(range)).to_bytes());
    assert!(out.to_clients().is_empty());
    assert_eq!(answered(&read(&mut solo, &get("a"))), 1);
}

/// RD-9
#[test]
fn read_at_a_later_revision_is_answered_when_the_store_reaches_it() {
    let mut solo = Solo::new(1);
    let range = Range { revision: 3, ..Range::of(KeyRange::single(b"a")) };
    assert_eq!(answered(&read(&mut solo, &KvOperation::Do(Action::Range(range)).to_bytes())), 0);
    let waiting = [1, 2].map(|seq| {
        write(&mut solo, seq, &put("a", "1"));
        solo.replica().waiting_queries()
    });
    assert_eq!(waiting, [1, 0]);
}

/// A replica that has sent its commit for this batch at number 1.
fn with_sent_commit() -> (Solo, Batch) {
    let mut solo = Solo::new(1);
    let batch = solo.batch(1);
    solo.propose(0, 1, &batch);
    solo.prepare_from(2, 0, 1, batch.digest());
    (solo, batch)
}

/// Client 0 sends a quorum read.
fn read(solo: &mut Solo, operation: &[u8]) -> Out {
    solo.client(0, ClientMessage::Read(RequestNumber(1), Blob::from(operation)))
}

/// The answer to a quorum read, and the number at which the data last changed.
fn answer(solo: &mut Solo, operation: &[u8]) -> (Blob, Seq) {
    let out = read(solo, operation);
    match &out.to_clients()[..] {
        [(ClientId(0), ToClient::ReadAnswer { result, changed, operation: digest, .. })] => {
            assert_eq!(*digest, Digest::of(operation));
            (result.clone(), *changed)
        }
        other => panic!("{other:?}"),
    }
}

/// Whether the replica refuses a quorum read, because it may answer none yet.
fn is_not_ready(solo: &mut Solo) -> bool {
    let out = read(solo, &get("a"));
    out.reject() == Some(DropReason::NotReady)
        && out.to_clients() == [(ClientId(0), ToClient::NotReady(RequestNumber(1)))]
}

/// Whether a quorum read waits for batches that are not executed yet.
fn waits(solo: &mut Solo) -> bool {
    let out = read(solo, &get("a"));
    out.reject().is_none() && out.to_clients().is_empty()
}

/// Number of reads that were answered.
fn answered(out: &Out) -> usize {
    let is_answer =
        |(_, message): &&(ClientId, ToClient)| matches!(message, ToClient::ReadAnswer { .. });
    out.to_clients().iter().filter(is_answer).count()
}

fn write(solo: &mut Solo, seq: u64, operation: &[u8]) {
    solo.decide_requests(seq, &[&solo.request(1, seq, seq - 1, &[operation])]);
}
