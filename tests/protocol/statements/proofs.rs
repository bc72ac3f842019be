//! Proofs. Their query is not signed, so some changed files are valid proofs of another range.

use crate::support::{Cluster, hex, judge_all_changes, proven_text};
use quorate_core::types::{ClientId, Digest, ProcessId, RequestNumber, Seq, SessionId, Timestamp};
use quorate_core::wire::{self, Blob};
use quorate_execution::Agreed;
use quorate_execution::NextEpoch;
use quorate_kv::{KeyValue, KvOperation};
use quorate_message::epoch::PROTOCOL;
use quorate_session::SavedProof;
use quorate_session::statement::{self, Report};
use quorate_state::state::system_key;
use quorate_state::{KeyRange, Moment, RequestLimits, RequestRef, State};
use serde_json::{Value, json};
use std::sync::Arc;

const CLIENT: ClientId = ClientId(0);
const CHECKPOINT: Seq = Seq(256);
const TIME: Timestamp = Timestamp(1_709_251_199_000_042);
const TIME_TEXT: &str = "2024-02-29T23:59:59.000042Z";

/// The keys at the checkpoint: key, value, create revision, mod revision and version.
const STORE: [(&str, &str, u64, u64, u64); 4] = [
    ("a/1", "refunded", 2, 4, 2),
    ("a/2", "", 3, 3, 1),
    ("a/4", "x", 7, 7, 1),
    ("b", "y", 8, 8, 1),
];

pub fn proof_file(cluster: &Cluster, query: &KvOperation) -> Vec<u8> {
    let history = [
        KvOperation::put(b"a/1", b"paid"),
        KvOperation::put(b"a/2", b""),
        KvOperation::put(b"a/1", b"refunded"),
        KvOperation::put(b"a/3", b"deleted"),
        KvOperation::delete(b"a/3"),
        KvOperation::put(b"a/4", b"x"),
        KvOperation::put(b"b", b"y"),
    ];
    let mut state = State::genesis(Arc::new(KeyValue), RequestLimits::default(), [CLIENT]);
    let request = RequestRef {
        client: CLIENT,
        key: crate::support::client_key(),
        session: SessionId::first(ProcessId(1)),
        first: RequestNumber(1),
        acknowledged: RequestNumber(0),
        operations: &history.iter().map(|operation| operation.to_bytes().into()).collect(),
    };
    state.execute(&Moment { seq: Seq(200), time: TIME }, request);
    let next_epoch = NextEpoch::new(&cluster.epoch, &Default::default());
    let agreed = Agreed {
        changes: 0,
        seq: CHECKPOINT,
        time: TIME,
        chain: Digest::default(),
        next_epoch,
        time_correction: Default::default(),
    };
    state.set_system(PROTOCOL, wire::encode(&agreed).into(), CHECKPOINT);
    let operation = Blob::from(query.to_bytes());
    let range = state.reader().proved_range(&operation).expect("a provable query");
    let tree = state.seal(CHECKPOINT);
    let proof = SavedProof {
        client: CLIENT,
        operation,
        epoch_proofs: cluster.epoch_proofs.clone(),
        certificate: cluster.certify(CHECKPOINT, tree.digest()),
        content: tree.prove(&range),
        protocol: tree.prove(&KeyRange::single(system_key(PROTOCOL))),
    };
    proof.to_bytes()
}

/// Reads the range that a report names, and requires both outputs to say exactly what the store
/// held.
fn judge(cluster: &Cluster, report: &Report) {
    let proven = &json!(report)["proven"];
    let bound = |name: &str| {
        let digits = proven["range"][format!("{name}_hex")].as_str()?;
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal");
        Some((0..digits.len()).step_by(2).map(byte).collect::<Vec<u8>>())
    };
    let key = bound("key");
    let from = bound("from");
    let until = bound("until_excluding");
    let is_in_range = |stored: &[u8]| match (&key, &from) {
        (Some(key), _) => key == stored,
        (None, from) => {
            from.as_deref().expect("a start") <= stored
                && until.as_deref().is_none_or(|until| stored < until)
        }
    };
    let stored = STORE.iter().filter(|item| is_in_range(item.0.as_bytes()));
    let (items, texts): (Vec<Value>, Vec<String>) = stored
        .map(|(key, value, created, modified, version)| {
            let json = json!({
                "key": key, "key_hex": hex(key.as_bytes()),
                "value": value, "value_hex": hex(value.as_bytes()),
                "created": created, "modified": modified, "version": version, "lease": null,
                "writer_id": CLIENT.0,
            });
            let text = format!(
                "- key: {key:?} value: {value:?} create revision: {created} mod revision: {modified} \
                 version: {version} lease: none written by client: {}",
                CLIENT.0
            );
            (json, text)
        })
        .unzip();
    let id = cluster.id();
    let epoch = cluster.epoch_proofs.len();
    let mut expected = json!({
        "cluster": id, "checkpoint": 256, "time": TIME, "range": proven["range"],
        "all_items_in_range": items, "signed_by_replicas": [0, 1, 3], "signed_in_epoch": epoch,
        "signed_by": ["replica-0", "replica-1", "replica-3"],
    });
    let quote = |bytes: &Vec<u8>| format!("\"{}\"", bytes.escape_ascii());
    let range = match &key {
        Some(key) => {
            expected["key_exists"] = (!items.is_empty()).into();
            format!(
                "key: {} key exists: {}",
                quote(key),
                if items.is_empty() { "no" } else { "yes" }
            )
        }
        None => {
            let [from, until] =
                [&from, &until].map(|at| at.as_ref().map_or("no end".into(), quote));
            format!("from: {from} until excluding: {until}")
        }
    };
    assert_eq!(*proven, expected);
    let items = if texts.is_empty() { "none".to_owned() } else { texts.join(" ") };
    let expected = format!(
        "cluster: {id} checkpoint: 256 agreed time: {TIME_TEXT} range: {range} all items in range: \
         {items} signed by replicas: 0, 1, 3 \
         signed by: - \"replica-0\" - \"replica-1\" - \"replica-3\" signed in epoch: {epoch}"
    );
    assert_eq!(proven_text(report), expected);
}

fn check(cluster: &Cluster, query: &KvOperation, genuine_range: &str) {
    let file = proof_file(cluster, query);
    let verify = |file: &[u8]| Some(statement::verify(&cluster.verifier, file).ok()?.report());
    let genuine = proven_text(&verify(&file).expect("a valid proof"));
    assert!(genuine.contains(genuine_range), "{genuine}");
    let accepted = judge_all_changes(&file, verify, |report| judge(cluster, report));
    assert!(accepted > 0, "the unsigned bytes of a proof were not reached");
}

#[test]
#[ignore = "slow without optimization"]
fn changed_proof_of_present_key_is_invalid_or_true() {
    check(&Cluster::new(), &KvOperation::get(b"a/1"), r#"key: "a/1" key exists: yes"#);
}

#[test]
fn changed_proof_of_absent_key_is_invalid_or_true() {
    check(&Cluster::new(), &KvOperation::get(b"a/3"), r#"key: "a/3" key exists: no"#);
}

#[test]
#[ignore = "slow without optimization"]
fn changed_proof_of_list_is_invalid_or_true() {
    check(&Cluster::new(), &KvOperation::list_prefix(b"a/", 0), r#"until excluding: "a0""#);
}

/// The proof ends with the first key that the limit left out, and says nothing about later ones.
#[test]
#[ignore = "slow without optimization"]
fn changed_proof_of_truncated_list_with_epoch_proof_is_invalid_or_true() {
    let query = KvOperation::list_prefix(b"a/", 1);
    check(&Cluster::in_second_epoch(), &query, r#"until excluding: "a/2\x00""#);
}
