//! Tests of log and states. Most use the simulator's disk, which can fail, lose data and fill up.

use super::*;
use crate::simulated::SimulatedFiles;
use quorate_core::crypto::{Signature, VotingSecret};
use quorate_core::random::Random;
use quorate_core::types::{Epoch, View};
use quorate_message::{Prepare, Signed};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use tempfile::TempDir;

mod damage;
mod directory;
mod epoch_proofs;
mod every_fault;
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
    Record::Epoch(Epoch(number))
}

/// The disk after a power failure, which loses some of the unsynced data.
fn after_power_failure(files: &SimulatedFiles, seed: u64) -> SimulatedFiles {
    let copy = files.copy(seed);
    copy.lose_power(500);
    copy
}

fn directory() -> TempDir {
    let private = fs::Permissions::from_mode(0o700);
    tempfile::Builder::new().permissions(private).tempdir().expect("a temporary directory")
}
