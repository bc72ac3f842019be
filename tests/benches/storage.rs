//! Cost of the disk: syncing records, writing a state of a million keys and changes to it, and
//! starting from it.
//!
//! Keys have 32 bytes and values 100. An optional argument names a directory on the disk to
//! measure.
#![allow(missing_docs)]

use hdrhistogram::Histogram;
use quorate_core::crypto::{ClusterId, Signature};
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_core::wire::Blob;
use quorate_message::{Prepare, Signed};
use quorate_replica::{Compaction, Record, Save};
use quorate_state::Tree;
use quorate_storage::{Disk, DiskOwner, Found, Storage, StorageOptions};
use std::path::Path;
use std::sync::mpsc::{self, Receiver};
use std::time::Instant;

const KEYS: u64 = 1_000_000;
const CHANGES: u64 = 10_000;
const SYNCS: u64 = 2_000;

fn vote(seq: u64) -> Record {
    let by = ReplicaId(0);
    let body = Prepare { view: View(0), seq: Seq(seq), digest: Digest::default(), by };
    Record::Prepare(Signed { body, signature: Signature([1; 64]) })
}

fn open(directory: &Path) -> (Storage, Found, Receiver<(Seq, Digest)>) {
    let identity = DiskOwner { cluster: ClusterId(Digest::default()), replica: ReplicaId(0) };
    let (tell, reports) = mpsc::channel();
    let on_saved = move |saved: Result<_, _>| {
        tell.send(saved.expect("the disk works")).expect("the benchmark waits for it");
    };
    let (storage, found) = Storage::open(directory, identity, StorageOptions::default(), on_saved)
        .unwrap_or_else(|error| panic!("{error}"));
    (storage, found, reports)
}

fn put(tree: &mut Tree, number: u64, seq: u64) {
    let value = Blob::from(vec![(number + seq) as u8; 100]);
    tree.put(&Digest::of(&number.to_le_bytes()).0, value, Seq(seq));
}

fn syncs(storage: &mut Storage, name: &str, records: u64) {
    let mut times = Histogram::<u64>::new(3).expect("a valid precision");
    for seq in 0..SYNCS {
        let batch: Vec<Record> = (0..records).map(|_| vote(seq)).collect();
        let began = Instant::now();
        storage.append(None, &batch).expect("the log accepts records");
        storage.sync().expect("the disk works");
        times.record(began.elapsed().as_micros() as u64).expect("a short time");
    }
    let at = |quantile| times.value_at_quantile(quantile);
    println!("{name}: median {} us, p99 {} us, max {} us", at(0.5), at(0.99), times.max());
}

fn save(
    storage: &mut Storage,
    reports: &Receiver<(Seq, Digest)>,
    name: &str,
    seq: u64,
    tree: &Tree,
) {
    let digest = tree.digest();
    let tree = tree.clone();
    let began = Instant::now();
    storage.save(Save { seq: Seq(seq), digest, tree, is_fetched: false, is_stable: false });
    assert_eq!(reports.recv().expect("it is saved"), (Seq(seq), digest));
    println!("{name}: {:?}", began.elapsed());
}

fn main() {
    let given = std::env::args().skip(1).find(|argument| !argument.starts_with('-'));
    let temporary = match given {
        Some(directory) => tempfile::tempdir_in(directory),
        None => tempfile::tempdir(),
    };
    let directory = temporary.expect("a writable directory");
    let (mut storage, _, reports) = open(directory.path());
    syncs(&mut storage, "one record a sync", 1);
    syncs(&mut storage, "a hundred records a sync", 100);
    let mut tree = Tree::new();
    for number in 0..KEYS {
        put(&mut tree, number, 1);
    }
    save(&mut storage, &reports, "a state of a million keys", 100, &tree);
    for number in 0..CHANGES {
        put(&mut tree, number * 97 % KEYS, 101);
    }
    save(&mut storage, &reports, "ten thousand changes to it", 200, &tree);
    let compaction =
        Compaction { below: Seq(100), saved: Seq(100), begins_epoch: false, head: Vec::new() };
    storage.append(Some(compaction), &[]).expect("the log accepts records");
    storage.sync().expect("the disk works");
    drop(storage);
    let (_, found, _) = open(directory.path());
    assert_eq!(found.disk.states[&Seq(200)].digest(), tree.digest());
    println!("opening with both states: {:?}", found.took);
}
