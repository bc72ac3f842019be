//! Evidence. Every byte of it is signed, or leads to a signing key.

use crate::support::{Cluster, hex, judge_all_changes, key, proven_text};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_core::wire::{self, List};
use quorate_message::{
    Body, Checkpoint, Commit, Evidence, NewView, PrePrepare, Prepare, SavedEvidence, Signed,
    ViewChange,
};

const BY: ReplicaId = ReplicaId(1);
const VIEW: View = View(5);
const SEQ: Seq = Seq(256);

/// Replica 1 signs the two messages that `message` builds and describes for two digests.
fn check<T: Body>(
    cluster: &Cluster,
    evidence: impl Fn(Signed<T>, Signed<T>) -> Evidence,
    message: impl Fn(Digest, String) -> (T, String),
) {
    let [(first, first_text), (second, second_text)] = [b"a", b"b"].map(|content| {
        let digest = Digest::of(content);
        let (body, text) = message(digest, hex(&digest.0));
        let signed = cluster.sign(BY, body).into_inner();
        let text = format!("- {text} signature: {}", hex(&signed.signature.0));
        (signed, text)
    });
    let epoch = cluster.epoch_proofs.len();
    let expected = format!(
        "cluster: {} epoch: {epoch} replica: 1 replica name: \"replica-1\" voting key: {} \
         signed conflicting messages: {first_text} {second_text}",
        cluster.id(),
        key([1, 9][epoch]),
    );
    let file = SavedEvidence {
        epoch_proofs: cluster.epoch_proofs.clone(),
        evidence: evidence(first, second),
    };
    let verify = |file: &[u8]| {
        Some(quorate_receipt::verify_evidence(&cluster.verifier, file).ok()?.report())
    };
    judge_all_changes(&file.to_bytes(), verify, |report| assert_eq!(proven_text(report), expected));
}

fn vote(kind: &str, batch: &str) -> String {
    format!("type: {kind} replica: 1 view: 5 sequence number: 256 batch: {batch}")
}

fn digest_of(body: &impl Body) -> String {
    hex(&Digest::of(&wire::encode(body)).0)
}

#[test]
fn changed_evidence_of_votes_is_invalid_or_true() {
    let cluster = &Cluster::new();
    let view = VIEW;
    let seq = SEQ;
    let by = BY;
    check(cluster, Evidence::PrePrepare, |digest, text| {
        (PrePrepare { view, seq, digest, by }, vote("pre-prepare", &text))
    });
    check(cluster, Evidence::Commit, |digest, text| {
        (Commit { view, seq, digest, by }, vote("commit", &text))
    });
    check(cluster, Evidence::Checkpoint, |digest, text| {
        let text = format!("type: checkpoint replica: 1 sequence number: 256 state: {text}");
        (Checkpoint { seq, digest, by }, text)
    });
    for cluster in [cluster, &Cluster::in_second_epoch()] {
        check(cluster, Evidence::Prepare, |digest, text| {
            (Prepare { view, seq, digest, by }, vote("prepare", &text))
        });
    }
}

#[test]
fn changed_evidence_of_view_changes_is_invalid_or_true() {
    let cluster = &Cluster::new();
    let view = VIEW;
    let seq = SEQ;
    let by = BY;
    let view_changes = |first, second| Evidence::ViewChange(Box::new(first), Box::new(second));
    check(cluster, view_changes, |digest, text| {
        let stable = Some(cluster.certify(seq, digest));
        let body = ViewChange { view, by, stable, prepared: List::default() };
        let text = format!(
            "type: view-change replica: 1 view: 5 claimed checkpoint: sequence number: 256 state: \
             {text} claimed prepared: none message digest: {}",
            digest_of(&body)
        );
        (body, text)
    });
    let new_views = |first, second| Evidence::NewView(Box::new(first), Box::new(second));
    check(cluster, new_views, |digest, text| {
        let pre_prepares =
            vec![cluster.sign(by, PrePrepare { view, seq, digest, by }).into_inner()];
        let body =
            NewView { view, by, view_changes: List::default(), pre_prepares: pre_prepares.into() };
        let text = format!(
            "type: new-view replica: 1 view: 5 claimed view changes: none claimed pre prepares: - {} \
             message digest: {}",
            vote("pre-prepare", &text),
            digest_of(&body)
        );
        (body, text)
    });
}
