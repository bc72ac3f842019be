//! Tests of log and states. Most use the simulator's disk, which can fail, lose data and fill up.

use super::*;
use crate::log::KEY_FILE;
use crate::simulated::SimulatedFiles;
use crate::states::Job;
use quorate_core::crypto::{Signature, VotingSecret};
use quorate_core::random::Random;
use quorate_core::types::{Epoch, View};
use quorate_message::{Batch, BatchItem, CommitCertificate, Prepare, Signed};
use quorate_replica::{Compaction, Save, StoredKeys};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tempfile::TempDir;

mod archive;
mod damage;
mod directory;
mod epoch_proofs;
mod every_fault;
mod keys;
mod repair;
mod room;
mod states;
mod writing;

fn identity() -> DiskOwner {
    DiskOwner { cluster: ClusterId(Digest([7; 32])), replica: ReplicaId(2) }
}

fn options(segment_bytes: u64) -> StorageOptions {
    StorageOptions { segment_bytes, cache_bytes: 1 << 20, ..StorageOptions::default() }
}

/// A record with a number.
fn vote(seq: u64) -> Record {
    let by = identity().replica;
    let body = Prepare { view: View(seq / 10), seq: Seq(seq), digest: Digest([seq as u8; 32]), by };
    Record::Prepare(Signed { body, signature: Signature([0xab; 64]) })
}

/// A record without a number.
fn note(number: u64) -> Record {
    Record::Epoch(Epoch(number), Digest::default())
}

/// A batch of about this many bytes, which no other number has.
fn batch(seq: u64, bytes: usize) -> Batch {
    use quorate_core::types::{ClientId, ProcessId, RequestNumber, SessionId, Timestamp};
    let body = quorate_message::Request {
        client: ClientId(0),
        key: quorate_core::crypto::PublicKey([1; 32]),
        session: SessionId::first(ProcessId(0)),
        first: RequestNumber(seq),
        acknowledged: RequestNumber(0),
        operations: vec![vec![seq as u8; bytes].into()].into(),
    };
    Batch::new(
        Timestamp(seq),
        vec![BatchItem::Request(Signed { body, signature: Signature([2; 64]) })],
    )
}

fn proposed(seq: u64, batch: &Batch) -> Record {
    let by = identity().replica;
    let body =
        quorate_message::PrePrepare { view: View(0), seq: Seq(seq), digest: batch.digest(), by };
    Record::PrePrepare(Signed { body, signature: Signature([3; 64]) }, Some(batch.clone()))
}

/// The storage verifies no signatures, so certificates need none.
fn decided(seq: u64, batch: &Batch) -> Record {
    let claim = (View(0), Seq(seq), batch.digest());
    Record::Decided(without_votes::<CommitCertificate>(&claim), Some(batch.clone()))
}

fn stable(seq: u64) -> Record {
    Record::Stable(without_votes(&(Seq(seq), Digest([4; 32]))))
}

fn without_votes<C: Decode<()>>(claim: &impl Encode) -> C {
    let bytes = quorate_core::wire::encode(&(claim, 0u64));
    quorate_core::wire::decode(&bytes, bytes.len()).expect("a claim and an empty list")
}

/// A compaction at a checkpoint whose state is saved.
fn compaction(seq: u64, head: Vec<Record>) -> Compaction {
    Compaction { below: Seq(seq), saved: Seq(seq), begins_epoch: false, head }
}

fn keys(epoch: u64) -> StoredKeys {
    let secret = |number: u64| VotingSecret::new(|| [0x50 + number as u8; 32]);
    StoredKeys { epoch: Epoch(epoch), current: Some(secret(epoch)), next: secret(epoch + 1) }
}

/// The disk after a power failure, which loses some of the unsynced data.
fn after_power_failure(files: &SimulatedFiles, seed: u64) -> SimulatedFiles {
    let copy = files.copy(seed);
    copy.lose_power(500);
    copy
}

/// What a start finds in the state database.
struct Loaded {
    states: BTreeMap<Seq, Tree>,
    is_damaged: bool,
}

fn open_states(
    files: Arc<dyn FileSystem>,
    path: &Path,
    needed: u64,
) -> Result<(States, Loaded), StorageError> {
    let shared = StateFiles::new(files, path, Default::default());
    let (store, states) =
        States::open(Arc::clone(&shared), identity(), &writing::without_threads(0), Seq(needed))?;
    Ok((store, Loaded { states, is_damaged: shared.is_damaged() }))
}

fn directory() -> TempDir {
    let private = fs::Permissions::from_mode(0o700);
    tempfile::Builder::new().permissions(private).tempdir().expect("a temporary directory")
}
