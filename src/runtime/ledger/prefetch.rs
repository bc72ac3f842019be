//! Reads records ahead on another thread, and verifies their signatures in large batches.
//!
//! This only saves time. [`Replay`](crate::Replay) still asks for every signature, and [`Cached`]
//! verifies those that it does not know. So a mistake here cannot make a forged record valid.

use crate::LedgerRecord;
use crate::directory::DirectoryReader;
use crate::file::{FileError, FileReader};
use crate::joined::Joined;
use quorate_core::crypto::{Check, Ed25519, Scheme};
use quorate_core::sync::Mutex;
use quorate_message::{ActiveEpoch, Proposed, Verifier};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};

/// The signatures above which a group is complete. Larger batches are hardly cheaper.
const GROUP_SIGNATURES: usize = 1_024;

/// The bytes above which a group is complete.
const GROUP_BYTES: u64 = 4 << 20;

/// Maximum groups that wait for their execution.
const WAITING_GROUPS: usize = 1;

/// Ed25519, with signatures that are already known to be valid.
#[derive(Clone, Default)]
pub struct Cached(Arc<Mutex<BTreeSet<Check>>>);

impl Cached {
    pub(crate) fn replace(&self, valid: BTreeSet<Check>) {
        *self.0.lock() = valid;
    }
}

impl Scheme for Cached {
    fn verify(&self, check: &Check) -> bool {
        self.verify_all(std::slice::from_ref(check))
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        let valid = self.0.lock();
        checks.iter().all(|check| valid.contains(check)) || Ed25519.verify_all(checks)
    }
}

/// Accepts all signatures, and keeps them for a later check.
#[derive(Default)]
struct Collector(Mutex<Vec<Check>>);

impl Scheme for Collector {
    fn verify(&self, check: &Check) -> bool {
        self.verify_all(std::slice::from_ref(check))
    }

    fn verify_all(&self, checks: &[Check]) -> bool {
        self.0.lock().extend_from_slice(checks);
        true
    }
}

pub(crate) enum Input {
    Snapshot(PathBuf, FileReader),
    Ledger(DirectoryReader),
    Joined(Joined),
}

impl Input {
    pub(crate) fn read(&mut self) -> Result<Option<LedgerRecord>, FileError> {
        match self {
            Input::Snapshot(path, reader) => {
                reader.read().map_err(|error| FileError::new(path, error))
            }
            Input::Ledger(reader) => reader.read(),
            Input::Joined(joined) => joined.read(),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Input::Snapshot(path, _) => path,
            Input::Ledger(reader) => reader.path(),
            Input::Joined(joined) => joined.path(),
        }
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        match self {
            Input::Snapshot(_, reader) => reader.offset(),
            Input::Ledger(reader) => reader.bytes_read(),
            Input::Joined(joined) => joined.bytes_read(),
        }
    }
}

/// The result of one read: a record, the current end, or an error.
pub(crate) struct Fetched {
    pub(crate) record: Result<Option<LedgerRecord>, FileError>,
    /// The file, if it is not that of the previous record.
    pub(crate) path: Option<PathBuf>,
    pub(crate) bytes_read: u64,
}

/// Consecutive reads, and valid signatures in them.
pub(crate) struct Group {
    pub(crate) fetched: Vec<Fetched>,
    pub(crate) valid: BTreeSet<Check>,
}

/// Starts the thread. It ends when the receiver is dropped.
pub(crate) fn start(mut input: Input, mut epoch: Arc<ActiveEpoch>) -> io::Result<Receiver<Group>> {
    let (sender, receiver) = sync_channel(WAITING_GROUPS);
    let work = move || while sender.send(read_group(&mut input, &mut epoch)).is_ok() {};
    std::thread::Builder::new().name("prefetch".to_owned()).spawn(work)?;
    Ok(receiver)
}

fn read_group(input: &mut Input, epoch: &mut Arc<ActiveEpoch>) -> Group {
    let collector = Collector::default();
    let start = input.bytes_read();
    let mut fetched = Vec::new();
    let mut current = PathBuf::new();
    loop {
        let record = input.read();
        let bytes_read = input.bytes_read();
        let has_more = matches!(record, Ok(Some(_)));
        if let Ok(Some(record)) = &record {
            collect(record, epoch, &collector);
        }
        let path = (current.as_os_str() != input.path()).then(|| input.path().to_owned());
        current = path.clone().unwrap_or(current);
        fetched.push(Fetched { record, path, bytes_read });
        let is_full =
            collector.0.lock().len() >= GROUP_SIGNATURES || bytes_read - start >= GROUP_BYTES;
        if is_full || !has_more {
            break;
        }
    }
    let checks = std::mem::take(&mut *collector.0.lock());
    let valid = Ed25519.verify_all(&checks).then(|| checks.into_iter().collect());
    Group { fetched, valid: valid.unwrap_or_default() }
}

/// Collects the signatures of a record. Invalid records are left to the replay, which explains
/// them.
fn collect(record: &LedgerRecord, epoch: &mut Arc<ActiveEpoch>, collector: &Collector) {
    let verifier = Verifier::for_epoch(Arc::clone(epoch), collector);
    match record {
        LedgerRecord::Decided(certificate, batch) => {
            drop(verifier.verify(certificate.clone()));
            if let Some(Proposed::Unverified(batch)) =
                batch.clone().map(|batch| verifier.proposed(batch))
            {
                drop(verifier.check(batch));
            }
        }
        LedgerRecord::Checkpoint(certificate) => drop(verifier.verify(certificate.clone())),
        LedgerRecord::Epoch(proof) => {
            if let Some(next) =
                verifier.chain(vec![proof.clone()]).ok().and_then(|mut proofs| proofs.pop())
            {
                *epoch = next.epoch;
            }
        }
        LedgerRecord::State(_) | LedgerRecord::Part(..) | LedgerRecord::Prepared(..) => {}
    }
}
