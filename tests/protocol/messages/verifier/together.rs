//! Tests that messages get the same verdict alone and together (`P6`; ID-3).

use crate::samples::Samples;
use bytes::Bytes;
use quorate_core::types::{ClientId, Epoch, Timestamp};
use quorate_core::wire;
use quorate_message::{
    Author, Batch, BatchItem, DropReason, PeerMessage, ReceivedMessage, UnverifiedMessage, Verifier,
};
use world::certificates::request_body;

/// The sender of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum From {
    Peer,
    Client,
}

fn frames(samples: &Samples) -> Vec<(From, Bytes)> {
    let peers = samples.peer_messages().into_iter();
    let clients = samples.client_messages().into_iter();
    let peers = peers.map(|message| (From::Peer, Bytes::from(message.to_frame(Epoch::FIRST))));
    let clients = clients.map(|message| (From::Client, Bytes::from(wire::encode(&message))));
    peers.chain(clients).collect()
}

/// A verdict as text, to compare it.
fn text(verdict: Result<ReceivedMessage, DropReason>) -> String {
    format!("{verdict:?}")
}

fn alone<S: quorate_core::crypto::Scheme>(
    verifier: &Verifier<S>,
    from: From,
    frame: &[u8],
) -> String {
    text(match from {
        From::Peer => verifier
            .peer_frame(frame)
            .map(|(epoch, peer)| ReceivedMessage::Peer(epoch, Box::new(peer))),
        From::Client => verifier.client_bytes(frame).map(ReceivedMessage::Client),
    })
}

/// Verifies all messages together. Messages that fail earlier checks are refused at once.
fn together<S: quorate_core::crypto::Scheme>(
    verifier: &Verifier<S>,
    frames: &[(From, Bytes)],
) -> Vec<String> {
    let unjudged = |(from, frame): &(From, Bytes)| match from {
        From::Peer => verifier.decode_peer(frame),
        From::Client => verifier.decode_client(frame),
    };
    let mut verdicts = Vec::new();
    let mut waiting = Vec::new();
    for (place, result) in frames.iter().map(unjudged).enumerate() {
        match result {
            Ok(message) => {
                verdicts.push(String::new());
                waiting.push((place, message));
            }
            Err(reject) => verdicts.push(text(Err(reject))),
        }
    }
    for (place, verdict) in verifier.verify_messages(waiting) {
        verdicts[place] = text(verdict);
    }
    verdicts
}

#[test]
fn valid_messages_are_accepted_together() {
    let samples = Samples::new();
    let verifier = &samples.cluster.verifier;
    let frames = frames(&samples);
    let expected: Vec<String> =
        frames.iter().map(|(from, frame)| alone(verifier, *from, frame)).collect();
    assert!(expected.iter().all(|verdict| verdict.starts_with("Ok")), "{expected:?}");
    assert_eq!(together(verifier, &frames), expected);
}

/// Most messages end with a signature, so the test changes the last byte.
#[test]
fn invalid_message_does_not_change_other_verdicts() {
    let samples = Samples::new();
    let verifier = &samples.cluster.verifier;
    let good = frames(&samples);
    let mut refused = 0;
    for changed in 0..good.len() {
        let mut frames = good.clone();
        let mut bytes = frames[changed].1.to_vec();
        *bytes.last_mut().expect("no message is empty") ^= 1;
        frames[changed].1 = Bytes::from(bytes);
        let expected: Vec<String> =
            frames.iter().map(|(from, frame)| alone(verifier, *from, frame)).collect();
        assert_eq!(together(verifier, &frames), expected, "message {changed} was changed");
        refused += usize::from(expected[changed].contains("BadSignature"));
    }
    assert!(refused > 5, "only {refused} signatures were changed");
}

/// The signature of the proposal is valid. Those in its batch are checked later.
#[test]
fn proposal_with_forged_request_passes_until_its_batch_is_checked() {
    let samples = Samples::new();
    let verifier = &samples.cluster.verifier;
    let body = request_body(0, 1, 0, &["a"]);
    let forged = samples.cluster.sign_as(Author::Client(ClientId(1)), body);
    let batch = Batch::new(Timestamp(1), vec![BatchItem::Request(forged)]);
    let proposal = samples.cluster.pre_prepare(0, 1, batch.digest());
    let message = PeerMessage::Propose(proposal, Some(batch));
    let frame = Bytes::from(message.to_frame(Epoch::FIRST));
    let unjudged: UnverifiedMessage =
        verifier.decode_peer(&frame).expect("only the signatures are unchecked");
    let verdicts: Vec<String> = verifier
        .verify_messages(vec![((), unjudged)])
        .into_iter()
        .map(|(_, verdict)| text(verdict))
        .collect();
    assert_eq!(verdicts, [alone(verifier, From::Peer, &frame)]);
    assert!(verdicts[0].contains("Unverified"), "{verdicts:?}");
}

#[test]
fn bad_signature_refuses_all_messages_of_its_sender_only() {
    let samples = Samples::new();
    let verifier = &samples.cluster.verifier;
    let mut messages = Vec::new();
    for sender in 0..3 {
        for message in samples.peer_messages() {
            let mut bytes = message.to_frame(Epoch::FIRST);
            if sender == 1 && matches!(message, PeerMessage::Commit(_)) {
                *bytes.last_mut().expect("no message is empty") ^= 1;
            }
            messages.push((
                sender,
                verifier.decode_peer(&bytes).expect("only the signatures are unchecked"),
            ));
        }
    }
    let verdicts = verifier.verify_messages(messages);
    for (sender, verdict) in &verdicts {
        assert_eq!(verdict.is_ok(), *sender != 1, "{sender}: {verdict:?}");
    }
}
