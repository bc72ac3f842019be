//! Compares the encoding of each message with its fixture in `tests/fixtures`, so that it cannot
//! change.
//!
//! Each file has one value, in lines of 32 bytes. A version has files only for what it adds.

use crate::samples::{self, Samples};
use crate::{history_samples, packed_new_view};
use quorate_core::types::Span;
use quorate_core::types::{Epoch, Timestamp};
use quorate_core::wire::{self, Wire};
use quorate_kv::KvOperation;
use quorate_message::{Batch, DropReason, Parameters, PeerMessage, Signable, version};
use quorate_replica::{Record, VerifiedRecord};
use quorate_state::{Denial, KeyRange};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use world::Cluster;
use world::certificates::{CLIENTS, digest, parameters};

fn directory(version: u16) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("../fixtures/v{version}/wire"))
}

#[derive(Default)]
struct Vectors(BTreeMap<String, Vec<u8>>);

impl Vectors {
    /// Adds a value, and checks that it can be decoded again.
    fn add<T: Wire + PartialEq + Debug>(&mut self, name: &str, value: &T) {
        let bytes = wire::encode(value);
        let again: T = wire::decode(&bytes, wire::MAX_BYTES).expect(name);
        assert_eq!(again, *value, "{name}");
        assert_eq!(self.0.insert(name.to_owned(), bytes), None, "{name} is defined twice");
    }

    /// Adds one value for each variant of an enum.
    fn add_all<T: Wire + PartialEq + Debug>(
        &mut self,
        names: &[&str],
        name_of: fn(&T) -> &'static str,
        values: Vec<T>,
    ) {
        let named: Vec<&str> = values.iter().map(name_of).collect();
        assert_eq!(named, names, "one value for each variant, in order");
        for value in values {
            self.add(name_of(&value), &value);
        }
    }
}

fn vectors_added_by(version: u16) -> BTreeMap<String, Vec<u8>> {
    match version {
        3 => message_vectors(),
        4 => vectors_of_version_4(),
        _ => panic!("list the encodings that version {version} adds"),
    }
}

fn vectors_of_version_4() -> BTreeMap<String, Vec<u8>> {
    let mut vectors = Vectors::default();
    let marked = history_samples::operation().to_bytes();
    assert_eq!(KvOperation::from_bytes(&marked), Ok(history_samples::operation()));
    vectors.0.insert("operation-history".to_owned(), marked);
    vectors.add("result-history", &history_samples::result());

    let parameters = Parameters { protocol_version: 4, ..parameters() };
    let cluster = Cluster::new(4, CLIENTS, parameters);
    let new_view = PeerMessage::NewView(packed_new_view::sample(&cluster));
    let frame = new_view.to_packed_frame(&cluster.epoch);
    assert_eq!(PeerMessage::from_trusted_frame(&frame), Ok((Epoch::FIRST, new_view)));
    vectors.0.insert("frame-packed-new-view".to_owned(), frame);
    vectors.0
}

fn message_vectors() -> BTreeMap<String, Vec<u8>> {
    use samples::*;
    // Each signature covers the cluster's id, and so the version with which it was founded.
    let parameters = Parameters { protocol_version: 3, ..parameters() };
    let samples = Samples { cluster: Cluster::new(4, CLIENTS, parameters) };
    let mut vectors = Vectors::default();
    vectors.add_all(PEER, name_of_peer, samples.peer_messages());
    vectors.add_all(CLIENT, name_of_client, samples.client_messages());
    vectors.add_all(TO_CLIENT, name_of_to_client, samples.to_client());
    vectors.add_all(FETCH, name_of_fetch, samples.fetches());
    vectors.add_all(HELD, name_of_held, samples.held());
    vectors.add_all(SLOT, name_of_slot, samples.slots());
    vectors.add_all(OUTCOME, name_of_outcome, samples.outcomes());
    vectors.add_all(REFUSAL, name_of_refusal, samples.refusals());
    vectors.add_all(RECORD, name_of_record, samples.records());
    vectors.add_all(ITEM, name_of_item, samples.items());
    vectors.add_all(EVIDENCE, name_of_evidence, samples.evidence());
    let keys = KeyRange::prefix(b"a");
    for (name, denial) in [
        ("unlisted", Denial::Unlisted),
        ("forbidden", Denial::Forbidden { keys, is_write: true }),
        ("rate-limited", Denial::RateLimited { retry_after: Span(250) }),
        ("query-too-large", Denial::QueryTooLarge { bytes: 2, limit: 1 }),
        ("too-much-work", Denial::TooMuchWork { cap: Span::milliseconds(100) }),
        ("result-too-large", Denial::ResultTooLarge { bytes: 2, limit: 1 }),
    ] {
        vectors.add(&format!("denial-{name}"), &denial);
    }
    vectors.add("genesis", &samples.genesis());
    vectors.add("cluster-id", &samples.genesis().cluster());
    vectors.add("batch", &samples.batch());
    vectors.add("batch-digest", &samples.batch().digest());
    vectors.add("batch-empty", &Batch::new(Timestamp(77), vec![]));
    vectors.add("certificate-prepared", &samples.prepared());
    vectors.add("certificate-commit", &samples.cluster.any_committed(2, 9, digest("batch")));
    vectors.add("certificate-checkpoint", &samples.stable());
    vectors.add("certificate-receipt", &samples.cluster.any_receipted(9, digest("done")));
    vectors.add("part", &samples.part());
    vectors.add("proof", &samples.proof());
    vectors.add("small", &samples.small());
    vectors.0
}

fn to_text(bytes: &[u8]) -> String {
    let line = |chunk: &[u8]| -> String {
        chunk.iter().map(|byte| format!("{byte:02x}")).chain(["\n".to_owned()]).collect()
    };
    bytes.chunks(32).map(line).collect()
}

/// D2, S17
#[test]
fn encodings_match_the_fixtures_of_each_version() {
    let latest = directory(version::LATEST);
    if std::env::var_os("QUORATE_CREATE_FIXTURES").is_some() && !latest.exists() {
        create(&latest, &vectors_added_by(version::LATEST));
    }
    for version in version::SUPPORTED {
        let differences = differences(&directory(version), &vectors_added_by(version));
        assert!(
            differences.is_empty(),
            "{}\nThe wire format of protocol version {version} has changed, which breaks existing logs and peers. \
             See tests/fixtures/README.md for what to do.",
            differences.join("\n")
        );
    }
}

fn differences(directory: &Path, vectors: &BTreeMap<String, Vec<u8>>) -> Vec<String> {
    let mut differences = Vec::new();
    for (name, bytes) in vectors {
        match fs::read_to_string(directory.join(format!("{name}.hex"))) {
            Err(error) => differences.push(format!("{name}.hex: {error}")),
            Ok(text) if text != to_text(bytes) => differences.push(format!("{name}.hex differs")),
            Ok(_) => {}
        }
    }
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let file = entry.expect("a readable directory").file_name().to_string_lossy().into_owned();
        if !file.strip_suffix(".hex").is_some_and(|name| vectors.contains_key(name)) {
            differences.push(format!("{file} has no message"));
        }
    }
    differences
}

fn create(directory: &Path, vectors: &BTreeMap<String, Vec<u8>>) {
    fs::create_dir_all(directory).expect("a writable directory");
    for (name, bytes) in vectors {
        fs::write(directory.join(format!("{name}.hex")), to_text(bytes)).expect("a new file");
    }
}

#[test]
fn verifier_accepts_all_golden_messages() {
    let samples = Samples::new();
    let verifier = &samples.cluster.verifier;
    for message in samples.peer_messages() {
        let name = samples::name_of_peer(&message);
        if let Err(reject) = verifier.peer_frame(&message.to_frame(Epoch::FIRST)) {
            panic!("{name}: {reject:?}");
        }
    }
    for message in samples.client_messages() {
        let name = samples::name_of_client(&message);
        if let Err(reject) = verifier.client_bytes(&wire::encode(&message)) {
            panic!("{name}: {reject:?}");
        }
    }
    for evidence in samples.evidence() {
        let name = samples::name_of_evidence(&evidence);
        assert!(verifier.verify(evidence).is_ok(), "{name}");
    }
    for record in samples.records() {
        let name = samples::name_of_record(&record);
        let recalled = VerifiedRecord::verify(verifier, record);
        assert!(recalled.is_ok(), "{name}: {recalled:?}");
    }
}

/// No signature covers the batch of a record. Only its digest ties it to the votes beside it.
#[test]
fn record_from_the_log_is_refused_with_another_batch() {
    let samples = Samples::new();
    let other = || Some(Batch::new(Timestamp(1), Vec::new()));
    let swap_batch = |record| match record {
        Record::PrePrepare(proposal, _) => Some(Record::PrePrepare(proposal, other())),
        Record::Prepared(certificate, _) => Some(Record::Prepared(certificate, other())),
        Record::Decided(certificate, _) => Some(Record::Decided(certificate, other())),
        _ => None,
    };

    let damaged = samples.records().into_iter().filter_map(swap_batch);
    let refusals: Vec<_> = damaged
        .map(|record| VerifiedRecord::verify(&samples.cluster.verifier, record).err())
        .collect();

    assert_eq!(refusals, [Some(DropReason::WrongDigest); 3]);
}

/// The tags are part of each signed statement.
#[test]
fn domain_tags_are_unchanged() {
    use quorate_message::{
        Checkpoint, Commit, NewView, NextKey, PrePrepare, Prepare, ReceiptBody, Request,
        TimerReport, ViewChange,
    };
    assert_eq!(&Request::TAG, b"quorate1 request");
    assert_eq!(&NextKey::TAG, b"quorate1 new key");
    assert_eq!(&TimerReport::TAG, b"quorate1 timers_");
    assert_eq!(&PrePrepare::TAG, b"quorate1 propose");
    assert_eq!(&Prepare::TAG, b"quorate1 prepare");
    assert_eq!(&Commit::TAG, b"quorate1 commit_");
    assert_eq!(&Checkpoint::TAG, b"quorate1 checkpt");
    assert_eq!(&ViewChange::TAG, b"quorate1 viewchg");
    assert_eq!(&NewView::TAG, b"quorate1 newview");
    assert_eq!(&ReceiptBody::TAG, b"quorate1 receipt");
}
