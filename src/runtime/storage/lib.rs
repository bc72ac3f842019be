//! Stores a replica's log and states on disk, and reads them back (rules ST-1 to ST-14).
//!
//! The [`log`] has each vote and each batch. A **saved state** lets a start skip the batches
//! before it. Together they reproduce all that the replica has promised. One process at a time uses
//! a data directory:
//!
//! | path | content | written |
//! | --- | --- | --- |
//! | `log/` | votes and batches; the older ones are the archive for followers | by each [`Disk::sync`] |
//! | `states.redb` | the saved state, as differences to earlier ones | rarely, by a thread |
//! | `values/` | its large values | with it |
//! | `voting-keys` | the secrets of this epoch and the next, bound to the log | for each epoch |
//! | `links/` | the epoch proofs | for each epoch |
//!
//! [`Disk::append`] collects records. [`Disk::sync`] makes them durable with one write and
//! one sync, and returns the `Durable` that the messages depending on them need.
//!
//! A start refuses damage that may hide a promise, with an error that names the file, the position
//! and the fix. It leaves out all other damaged data, which the replica then fetches. An open
//! storage checks its files in the background, and repairs them from memory.
//!
//! This crate must not decide which data is obsolete, retry a failed sync, or delete data that an
//! operator may need.
//!
//! | module | content |
//! | --- | --- |
//! | `disk` | the operations that a running replica uses |
//! | `log` | the write-ahead log and the voting keys |
//! | `states`, `state_writer` | the saved states, and the thread that writes them |
//! | `store` | the database file that holds them |
//! | `chain` | the epoch proofs |
//! | `scrub`, `health` | the thread that looks for damage, and what is known to be damaged |
//! | `reading`, `parallel` | reading around bad sectors, and on all cores |
//! | `small_file` | files that are replaced as a whole |
//! | `file_system` | the file operations that all of these need |
//! | `read_only` | the same operations without any effect on the disk, for [`inspect`] |

mod chain;
mod disk;
mod error;
pub mod file_system;
mod health;
mod lock;
pub mod log;
mod parallel;
mod read_only;
mod reading;
mod scrub;
#[cfg(any(test, feature = "testing"))]
pub mod simulated;
mod small_file;
mod state_writer;
mod states;
mod store;

#[cfg(test)]
mod tests;

pub use chain::has_epoch_ended;
pub use disk::Disk;
pub use error::StorageError;
pub use health::{DiskHealth, FileKind};
pub use log::ArchiveReader;
pub use log::KEY_FILE;
pub use parallel::Cores;
pub use state_writer::OnSaved;

use crate::error::IoResult;
use bincode::{Decode, Encode};
use chain::Chain;
use file_system::{FileSystem, OsFileSystem};
use lock::Lock;
use log::{Log, Manifest};
use quorate_core::crypto::ClusterId;
use quorate_core::types::{Digest, Epoch, ReplicaId, Seq};
use quorate_message::EpochProof;
use quorate_replica::{RawDisk, Record};
use quorate_state::Tree;
use scrub::{Scrubber, Targets};
use state_writer::{StateStore, StateWriter};
use states::{StateFiles, States};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The empty file that marks a data directory as an old copy.
const ROLLED_BACK: &str = "rolled-back";

const STATES: &str = "states.redb";

/// The owner of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Encode, Decode)]
pub struct DiskOwner {
    pub cluster: ClusterId,
    /// The replica in it.
    pub replica: ReplicaId,
}

/// Settings of the storage.
#[derive(Clone, Debug)]
pub struct StorageOptions {
    /// Bytes of a log segment.
    pub segment_bytes: u64,
    /// Frames of the log with at least this many bytes take no further record.
    pub frame_bytes: usize,
    /// Maximum bytes of the state database's cache.
    pub cache_bytes: usize,
    /// The size up to which the log keeps an archive. What a start needs is kept in any case.
    pub ledger_bytes: u64,
    /// The pause between two passes of the scrub.
    pub scrub_interval: Duration,
    /// Whether each [`Worker`] has a thread. If not, the caller runs them by [`Storage::work`].
    pub has_threads: bool,
}

impl Default for StorageOptions {
    fn default() -> StorageOptions {
        StorageOptions {
            segment_bytes: 16 << 20,
            frame_bytes: 64 << 20,
            cache_bytes: 8 << 20,
            ledger_bytes: u64::MAX,
            scrub_interval: Duration::from_secs(60 * 60),
            has_threads: true,
        }
    }
}

impl StorageOptions {
    fn cores(&self) -> Cores {
        if self.has_threads { Cores::all() } else { Cores::ONE }
    }
}

/// Does file operations in the background.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Worker {
    States,
    /// Prepares, reuses and deletes segments of the log.
    Housekeeping,
    /// Reads all files to find damage.
    Scrub,
}

impl Worker {
    pub const ALL: [Worker; 3] = [Worker::States, Worker::Housekeeping, Worker::Scrub];
}

/// Content of a data directory at start.
pub struct Found {
    /// What the replica starts from. Each state has the digest with which it was saved.
    pub disk: RawDisk,
    /// Whether the directory was empty: the replica is new, or its data was lost.
    pub is_new: bool,
    /// Bytes of a frame of the log that a crash has torn.
    pub cut_bytes: u64,
    /// Duration of opening.
    pub took: Duration,
}

/// An open data directory of a replica.
pub struct Storage {
    /// The scrubber uses the other fields, so it is declared first in order to be dropped first.
    scrubber: Scrubber,
    has_begun_checks: bool,
    log: Log,
    state_writer: StateWriter,
    chain: Arc<Chain>,
    /// States below this one are deleted, or will be.
    forgotten: Seq,
    files: Arc<dyn FileSystem>,
    directory: PathBuf,
    /// Only for a directory of the real file system. It is released last.
    _lock: Option<Lock>,
}

/// The store of the states, and the states that it holds.
type OpenStates = (Box<dyn StateStore>, BTreeMap<Seq, Tree>);

impl Storage {
    /// Opens or creates the directory, and reads log and states.
    ///
    /// A background thread calls `on_saved` for each state that was saved, and for errors. After
    /// a full disk, it retries until there is room. Any other error is final, except for
    /// [`StorageError::WrongValue`].
    pub fn open(
        directory: &Path,
        identity: DiskOwner,
        options: StorageOptions,
        on_saved: impl Fn(Result<(Seq, Digest), StorageError>) + Send + 'static,
    ) -> Result<(Storage, Found), StorageError> {
        if directory.exists() && !directory.is_dir() {
            return Err(StorageError::NotADirectory { path: directory.to_owned() });
        }
        // We check the version first, because taking the lock already writes to the directory.
        require_version(directory)?;
        ensure_directory(&OsFileSystem, directory)?;
        lock::require_private(directory)?;
        let lock = Lock::take(directory)?;
        let files = Arc::new(OsFileSystem);
        let opened = Storage::open_on(files, directory, identity, options, Box::new(on_saved));
        let (storage, found) = opened?;
        Ok((Storage { _lock: Some(lock), ..storage }, found))
    }

    /// Opens a directory of any file system. The caller excludes use by other processes.
    pub fn open_on(
        files: Arc<dyn FileSystem>,
        directory: &Path,
        identity: DiskOwner,
        options: StorageOptions,
        on_saved: OnSaved,
    ) -> Result<(Storage, Found), StorageError> {
        Storage::open_with(files, directory, identity, &options, on_saved, |shared, needed| {
            let (states, loaded) = States::open(shared, identity, &options, needed)?;
            Ok((Box::new(states), loaded))
        })
    }

    fn open_with(
        files: Arc<dyn FileSystem>,
        directory: &Path,
        identity: DiskOwner,
        options: &StorageOptions,
        on_saved: OnSaved,
        open_states: impl FnOnce(Arc<StateFiles>, Seq) -> Result<OpenStates, StorageError>,
    ) -> Result<(Storage, Found), StorageError> {
        let began = Instant::now();
        ensure_directory(&*files, directory)?;
        if exists(&*files, &directory.join(ROLLED_BACK))? {
            return Err(StorageError::RolledBack { path: directory.to_owned() });
        }
        let states_path = directory.join(STATES);
        check_log_exists(&*files, &states_path, &Manifest::path(directory))?;
        let (log, replayed) = Log::open(files.clone(), directory, identity, options)?;
        let health = log.health().clone();
        let state_files = StateFiles::new(files.clone(), &states_path, health.clone());
        let (states, loaded) = open_states(Arc::clone(&state_files), replayed.saved)?;
        let (chain, epoch_proofs) =
            Chain::open(files.clone(), directory.join(chain::EPOCH_PROOFS), health.clone())?;
        let proven = Epoch(epoch_proofs.len() as u64);
        if proven < Record::epoch_of(&replayed.records) {
            health.report_damage(FileKind::EpochProofs, &chain.path(proven.next()));
        }
        files.sync_directory(directory).or_fatal("syncing", directory)?;
        let found = Found {
            disk: RawDisk {
                records: replayed.records,
                keys: replayed.keys,
                epoch_proofs,
                states: loaded,
            },
            is_new: replayed.is_new,
            cut_bytes: replayed.cut_bytes,
            took: began.elapsed(),
        };
        let state_writer = StateWriter::new(states, on_saved, options.has_threads);
        let chain = Arc::new(chain);
        let targets = Targets {
            log: log.files(),
            chain: Arc::clone(&chain),
            states: state_files,
            state_jobs: Arc::clone(state_writer.queue()),
            health,
        };
        let storage = Storage {
            scrubber: Scrubber::new(targets, options),
            has_begun_checks: false,
            log,
            state_writer,
            chain,
            forgotten: Seq::GENESIS,
            files,
            directory: directory.to_owned(),
            _lock: None,
        };
        Ok((storage, found))
    }

    pub fn health(&self) -> DiskHealth {
        DiskHealth { archive_gaps: self.log.archive_gaps(), ..self.log.health().get() }
    }

    /// Whether records are queued for a sync.
    pub fn has_waiting(&self) -> bool {
        self.log.has_waiting()
    }

    pub fn archive_reader(&self) -> ArchiveReader {
        self.log.reader()
    }

    /// Whether the thread of a worker would be awake.
    pub fn has_work(&self, worker: Worker) -> bool {
        match worker {
            Worker::States => self.state_writer.has_work(),
            Worker::Housekeeping => self.log.has_housekeeping(),
            Worker::Scrub => self.scrubber.has_work(),
        }
    }

    /// Does the next piece of work of a worker without a thread.
    pub fn work(&mut self, worker: Worker) {
        match worker {
            Worker::States => self.state_writer.work(),
            Worker::Housekeeping => self.log.do_housekeeping(),
            Worker::Scrub => self.scrubber.work(),
        }
    }

    /// Number of states that are queued for writing.
    pub fn states_waiting(&self) -> usize {
        self.state_writer.waiting()
    }
}

/// Refuses a data directory of another protocol version, and changes nothing in it.
pub fn require_version(directory: &Path) -> Result<(), StorageError> {
    match Manifest::read(&OsFileSystem, directory) {
        Err(error @ StorageError::OtherVersion { .. }) => Err(error),
        // Opening the directory reports all other problems, in the order that helps an operator
        // most.
        _ => Ok(()),
    }
}

/// The content of a stopped replica's data directory.
pub struct Inspected {
    pub identity: DiskOwner,
    /// The records of the log, or its damage.
    pub log: Result<Vec<Record>, StorageError>,
    /// The decided batches and checkpoint certificates in all intact frames, and prepared batches
    /// of earlier epochs.
    pub archive: Vec<Record>,
    /// Whether the replica had the voting key of its epoch (EP-5).
    pub has_voting_key: bool,
    pub states: BTreeMap<Seq, Tree>,
    pub epoch_proofs: Vec<EpochProof>,
    /// Whether a start has found that the directory is an old copy (ST-5).
    pub is_rolled_back: bool,
}

/// Reads the data directory of a stopped replica without changing it. None if it has no log.
pub fn inspect(directory: &Path) -> Result<Option<Inspected>, StorageError> {
    let _lock = Lock::share(directory)?;
    let files = Arc::new(read_only::ReadOnly);
    let Some(manifest) = Manifest::read(&*files, directory)? else { return Ok(None) };
    let identity = manifest.id.owner;
    let mut archive = log::read_archive(&*files, directory, &manifest.id);
    let mut has_voting_key = false;
    let mut saved = Seq::GENESIS;
    let log = match log::scan(&*files, directory, identity, Cores::all()) {
        Ok(scan) => {
            has_voting_key = scan.keys.ok().flatten().is_some_and(|keys| keys.current.is_some());
            saved = scan.content.saved;
            archive.extend(scan.content.earlier_prepared);
            Ok(scan.content.records)
        }
        Err(damage @ (StorageError::Damaged { .. } | StorageError::Missing { .. })) => Err(damage),
        Err(error) => return Err(error),
    };
    let health = health::Health::default();
    let state_files = StateFiles::new(files.clone(), &directory.join(STATES), health.clone());
    let (_, mut states) = States::open(state_files, identity, &StorageOptions::default(), saved)?;

    // The directory may be another party's, so its stored digests prove nothing (ST-14).
    states.retain(|_, tree| tree.matches_digests());
    let (_, epoch_proofs) = Chain::open(files, directory.join(chain::EPOCH_PROOFS), health)?;
    Ok(Some(Inspected {
        identity,
        log,
        archive,
        has_voting_key,
        states,
        epoch_proofs,
        is_rolled_back: directory.join(ROLLED_BACK).exists(),
    }))
}

/// Creates a directory and its parents, durably.
fn ensure_directory(files: &dyn FileSystem, directory: &Path) -> Result<(), StorageError> {
    let parent = match directory.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    };
    if matches!(files.exists(directory), Ok(true)) {
        // The process that created it may have ended before syncing its name.
        return match files.sync_directory(parent) {
            // The parent belongs to another user, who created this directory too.
            Err(error) if cannot_sync(&error) => Ok(()),
            named => named.or_fatal("syncing", parent),
        };
    }
    ensure_directory(files, parent)?;
    let is_new = match files.create_directory(directory) {
        Ok(()) => true,
        // Another process may have created it in the meantime.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
        // The parents exist, so this place cannot hold files, like /proc.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Err(StorageError::NoPlace { path: directory.to_owned(), error });
        }
        Err(error) => return Err(StorageError::from_io("creating", directory, error)),
    };
    files.sync_directory(parent).map_err(|error| {
        if is_new && !cannot_sync(&error) {
            // After a failed sync, a later one may succeed without storing the name. So we remove
            // the directory, and the next attempt creates it again.
            drop(files.remove_directory(directory));
        }
        StorageError::fatal("syncing", parent, error)
    })
}

/// Whether this process or file system cannot sync a directory.
fn cannot_sync(error: &io::Error) -> bool {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported)
}

/// Refuses states without a log: the log is created first.
fn check_log_exists(
    files: &dyn FileSystem,
    states: &Path,
    manifest: &Path,
) -> Result<(), StorageError> {
    if exists(files, states)? && !exists(files, manifest)? {
        let why = format!("{} exists, and was created after it", states.display());
        return Err(StorageError::Missing { path: manifest.to_owned(), why });
    }
    Ok(())
}

fn exists(files: &dyn FileSystem, path: &Path) -> Result<bool, StorageError> {
    files.exists(path).map_err(|error| StorageError::fatal("checking for", path, error))
}

#[cfg(feature = "testing")]
mod invariants {
    use super::*;
    use quorate_core::invariants::{Inspection, Invariants};

    /// Reads the whole state database, so the simulator does it only now and then.
    impl Invariants for Storage {
        fn check_invariants(&self, inspection: &mut Inspection) {
            self.state_writer.check_invariants(inspection);
            self.log.check_invariants(inspection);
        }
    }
}
