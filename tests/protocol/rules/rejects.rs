//! Provokes each cause for which a message is rejected. A new cause does not compile here until
//! it has an entry.

use crate::clients::without_client_three;
use crate::start_queries::starting;
use quorate_core::types::{Digest, Epoch, Nonce, ReplicaId, RequestNumber, Seq, Timestamp, View};
use quorate_core::wire::{Blob, List};
use quorate_message::batch::NULL;
use quorate_message::{
    Author, Batch, ClientMessage, DropReason, EpochProof, Evidence, Fetch, NextKey, Parameters,
    PeerMessage,
};
use quorate_replica::{Input, ReplicaSettings, To};
use world::parameters;
use world::solo::{Behind, Out, Solo, empty_start_answer, get, put};

/// For each cause, a function that provokes it. The match makes the list complete.
macro_rules! provoked {
    ($($variant:ident => $how:expr),* $(,)?) => {
        const ALL: &[DropReason] = &[$(DropReason::$variant),*];

        fn provoke(reject: DropReason) -> Option<DropReason> {
            match reject {
                $(DropReason::$variant => $how,)*
            }
        }
    };
}

provoked! {
    // Found by the verifier.
    Malformed => malformed_message(),
    UnknownAuthor => unknown_author(),
    BadSignature => bad_signature(),
    WrongRole => prepare_signed_by_primary(),
    OutOfRange => checkpoint_of_no_interval(),
    TooLarge => request_with_too_many_operations(),
    WrongDigest => proposal_with_other_batch(),
    RepeatedItem => batch_with_repeated_request(),
    BadCertificate => certificate_in_wrong_order(),
    BadViewChange => view_change_for_view_zero(),
    BadNewView => new_view_without_quorum(),
    NoConflict => evidence_without_conflict(),
    BadEpochProof => proof_of_epoch_after_next(),
    ContradictsClusterFile => second_end_of_an_epoch(),
    // Found by the replica.
    NotFromAuthor => request_sent_by_other_client(),
    FromSelf => own_vote(),
    NotAMember => vote_sent_by_replica_that_left(),
    OldView => vote_of_an_old_view(),
    FutureView => vote_of_a_future_view(),
    ChangingViews => proposal_during_view_change(),
    BelowWindow => vote_at_the_stable_checkpoint(),
    AboveWindow => vote_above_the_window(),
    Duplicate => repeated_vote(),
    Conflict => second_proposal(),
    NotChosen => null_batch(),
    ForgedRequest => forged_request(),
    BadTime => batch_with_bad_time(),
    EmptyBatchTooSoon => too_many_empty_batches(),
    OtherEpoch => message_of_next_epoch(),
    WrongNextKey => next_key_that_replaces_unlisted_one(),
    WrongTimer => report_of_unknown_timer(),
    Unrequested => unrequested_batch(),
    WrongPart => part_of_another_state(),
    NotHere => fetch_of_unknown_batch(),
    NotReady => read_before_start_answers(),
    UnknownClient => request_of_an_unlisted_client(),
    Acknowledged => request_executed_before(),
    WrongNonce => unrequested_start_answer(),
    OldCertificate => repeated_certificate(),
}

#[test]
fn each_cause_of_rejection_can_be_provoked() {
    for reject in ALL {
        assert_eq!(provoke(*reject), Some(*reject));
    }
}

#[test]
fn rejected_messages_have_no_effect() {
    let mut solo = Solo::new(1);
    let digest = solo.batch(1).digest();
    let held = solo.replica().memory_usage();
    let log = solo.disk.log.len();
    let outs: Vec<Out> = vec![
        solo.prepare_from(2, 0, 99, digest),
        solo.commit_from(2, 0, 99, digest),
        solo.checkpoint_from(2, 800, digest),
    ];
    for out in outs {
        assert!(out.reject().is_some());
        assert!(out.records.is_empty() && out.immediate.is_empty() && out.after_sync.is_empty());
    }
    assert_eq!(solo.replica().memory_usage(), held);
    assert_eq!(solo.disk.log.len(), log);
}

/// VC-13: the replica fetches the new-view, but not once for each message.
#[test]
fn votes_of_later_view_make_replica_fetch_new_view_once() {
    let mut solo = Solo::new(1);
    let digest = solo.batch(1).digest();
    let held = solo.replica().memory_usage();
    let out = solo.prepare_from(2, 1, 1, digest);
    assert_eq!(out.reject(), Some(DropReason::FutureView));
    let fetch = PeerMessage::Fetch(Fetch::NewView(View(1)));
    assert!(
        out.peers().iter().any(|(to, message)| *to == To::Peer(ReplicaId(2)) && **message == fetch)
    );
    let out = solo.commit_from(2, 3, 1, digest);
    assert_eq!(out.reject(), Some(DropReason::FutureView));
    assert!(out.peers().is_empty());
    assert_eq!(solo.replica().memory_usage(), held);
}

fn malformed_message() -> Option<DropReason> {
    // Epoch 0, and an index that no variant has.
    let frame = [[0; 8], [255; 8]].concat();
    Solo::new(1).verifier.peer_frame(&frame).err()
}

fn unknown_author() -> Option<DropReason> {
    let solo = Solo::new(1);
    solo.verify(PeerMessage::Commit(solo.commit(4, 0, 1, solo.batch(1).digest())))
}

fn bad_signature() -> Option<DropReason> {
    let solo = Solo::new(1);
    let body = solo.commit(3, 0, 1, solo.batch(1).digest()).body;
    solo.verify(PeerMessage::Commit(solo.sign_as(Author::Replica(ReplicaId(2)), body)))
}

fn prepare_signed_by_primary() -> Option<DropReason> {
    let solo = Solo::new(1);
    solo.verify(PeerMessage::Prepare(solo.prepare(0, 0, 1, solo.batch(1).digest())))
}

fn checkpoint_of_no_interval() -> Option<DropReason> {
    let solo = Solo::new(1);
    solo.verify(PeerMessage::Checkpoint(solo.checkpoint(2, 9, Digest::of(b""))))
}

fn request_with_too_many_operations() -> Option<DropReason> {
    let parameters = Parameters { bundle_operations: 2, ..parameters() };
    let solo = Solo::with(4, 1, parameters, ReplicaSettings::default());
    let operation = put("a", "b");
    let request = solo.request(0, 1, 0, &[&operation, &operation, &operation]);
    solo.verify(PeerMessage::Relay(request))
}

fn proposal_with_other_batch() -> Option<DropReason> {
    let solo = Solo::new(1);
    let proposal = solo.pre_prepare(0, 1, solo.batch(1).digest());
    solo.verify(PeerMessage::Propose(proposal, Some(solo.batch(2))))
}

fn certificate_in_wrong_order() -> Option<DropReason> {
    let solo = Solo::new(1);
    let certificate = solo.certified(8, Digest::of(b""));
    let mut bytes = PeerMessage::Stable(certificate).to_frame(Epoch::FIRST);
    // The first voter becomes replica 3, so the order is wrong.
    let at = 8 + 4 + 8 + 32 + 8;
    bytes[at] = 3;
    solo.verifier.peer_frame(&bytes).err()
}

fn view_change_for_view_zero() -> Option<DropReason> {
    let solo = Solo::new(1);
    solo.verify(PeerMessage::ViewChange(solo.view_change(2, 0)))
}

fn new_view_without_quorum() -> Option<DropReason> {
    let solo = Solo::new(1);
    let new_view = solo.new_view(2, vec![solo.view_change(0, 2), solo.view_change(2, 2)]);
    solo.verify(PeerMessage::NewView(new_view))
}

fn evidence_without_conflict() -> Option<DropReason> {
    let solo = Solo::new(1);
    let proposal = solo.pre_prepare(0, 1, solo.batch(1).digest());
    solo.verify(PeerMessage::Evidence(Evidence::PrePrepare(proposal.clone(), proposal)))
}

fn request_sent_by_other_client() -> Option<DropReason> {
    let mut solo = Solo::new(1);
    let request = solo.write(0, 1);
    solo.client(1, ClientMessage::Request(request)).reject()
}

fn own_vote() -> Option<DropReason> {
    let mut solo = Solo::new(1);
    let vote = solo.prepare(1, 0, 1, solo.batch(1).digest());
    solo.peer(2, PeerMessage::Prepare(vote)).reject()
}

fn vote_sent_by_replica_that_left() -> Option<DropReason> {
    let mut solo = Solo::new(1);
    let vote = solo.prepare(2, 0, 1, solo.batch(1).digest());
    solo.peer(4, PeerMessage::Prepare(vote)).reject()
}

fn vote_of_an_old_view() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    solo.enter(1, Vec::new());
    let digest = solo.batch(1).digest();
    solo.prepare_from(2, 0, 1, digest).reject()
}

fn vote_of_a_future_view() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let digest = solo.batch(1).digest();
    solo.commit_from(2, 1, 1, digest).reject()
}

fn proposal_during_view_change() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    solo.view_change_from(1, 1);
    solo.view_change_from(2, 1);
    let batch = solo.batch(1);
    solo.propose(1, 1, &batch).reject()
}

fn vote_at_the_stable_checkpoint() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    solo.advance_to(8);
    let digest = solo.batch(1).digest();
    solo.commit_from(2, 0, 8, digest).reject()
}

fn vote_above_the_window() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let digest = solo.batch(1).digest();
    solo.commit_from(2, 0, 33, digest).reject()
}

fn repeated_vote() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let digest = solo.batch(1).digest();
    solo.commit_from(2, 0, 32, digest);
    solo.commit_from(2, 0, 32, digest).reject()
}

fn second_proposal() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let first = solo.batch(1);
    let second = solo.batch(2);
    solo.propose(0, 1, &first);
    solo.propose(0, 1, &second).reject()
}

fn null_batch() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let proposal = solo.pre_prepare(0, 1, NULL);
    solo.peer(0, PeerMessage::Propose(proposal, None)).reject()
}

fn forged_request() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let mut request = solo.write(0, 1);
    request.signature.0[0] ^= 1;
    let batch = solo.batch_of(&[&request]);
    solo.propose(0, 1, &batch).reject()
}

fn batch_with_repeated_request() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let request = solo.write(0, 1);
    let batch = solo.batch_of(&[&request, &request]);
    solo.propose(0, 1, &batch).reject()
}

fn batch_with_bad_time() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let batch = Batch::new(Timestamp(1), solo.batch(1).items().to_vec());
    solo.propose(0, 1, &batch).reject()
}

fn too_many_empty_batches() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    (1..=32).find_map(|seq| {
        let batch = Batch::new(Timestamp(solo.wall().0 + seq), Vec::new());
        solo.propose(0, seq, &batch).reject()
    })
}

fn proof_of_epoch_after_next() -> Option<DropReason> {
    let solo = Solo::new(3);
    let (next, _) = solo.next_epoch(40);
    let (_, epoch_proof) = next.next_epoch(80);
    let (_, first) = solo.next_epoch(40);
    let skipping = EpochProof { configuration: epoch_proof.configuration, ..first };
    solo.verify(PeerMessage::EpochProofs(List(vec![skipping])))
}

fn second_end_of_an_epoch() -> Option<DropReason> {
    let solo = Solo::new(3);
    let known = solo.with_file(vec![solo.next_epoch(80).1]);
    known.verifier.chain(vec![solo.next_epoch(40).1]).err()
}

fn message_of_next_epoch() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let frame = solo.status_message().to_frame(Epoch(1));
    let (epoch, message) = solo.verifier.peer_frame(&frame).ok()?;
    solo.input(Input::Peer { from: ReplicaId(2), epoch, message: Box::new(message) }).reject()
}

fn report_of_unknown_timer() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let report = solo.timer_report(2, &[(7, Seq(1))]);
    solo.peer(2, PeerMessage::TimerReport(report)).reject()
}

fn next_key_that_replaces_unlisted_one() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let next = solo.next_key(2, 1).body;
    let next = solo.sign(NextKey { replaces: next.key, ..next });
    solo.peer(2, PeerMessage::NextKey(next)).reject()
}

fn unrequested_batch() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let batch = solo.batch(1);
    solo.peer(2, PeerMessage::Batch(batch)).reject()
}

fn part_of_another_state() -> Option<DropReason> {
    let mut behind = Behind::new(3);
    let (from, path) = behind.asked[0].clone();
    let genesis = behind.solo.replica().state().tree().clone();
    let part = genesis.part(&path, 1 << 10).expect("every tree has a root");
    behind.solo.peer(from, PeerMessage::Part(Seq(behind.target), path, part)).reject()
}

fn fetch_of_unknown_batch() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    solo.peer(2, PeerMessage::Fetch(Fetch::Batch(Digest::of(b"?")))).reject()
}

fn read_before_start_answers() -> Option<DropReason> {
    let mut solo = starting(3);
    solo.client(0, ClientMessage::Read(RequestNumber(1), Blob::from(get("a")))).reject()
}

fn request_of_an_unlisted_client() -> Option<DropReason> {
    let mut solo = without_client_three(1);
    solo.submit_write(3, 1).reject()
}

fn request_executed_before() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let request = solo.write(0, 1);
    solo.decide_requests(1, &[&request]);
    solo.submit(&request).reject()
}

fn unrequested_start_answer() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    let answer = empty_start_answer(Nonce(1));
    solo.peer(2, PeerMessage::StartAnswer(Box::new(answer))).reject()
}

fn repeated_certificate() -> Option<DropReason> {
    let mut solo = Solo::new(3);
    solo.advance_to(8);
    solo.stabilise(8).reject()
}
