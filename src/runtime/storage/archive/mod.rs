//! The archive: executed batches and checkpoint certificates, kept for followers of the ledger
//! (LG-2).
//!
//! The replica never waits for the archive, and never reads it for itself. So any failure here only
//! leaves a gap, for which followers ask other replicas. They verify all records.

mod segment;
#[cfg(test)]
mod tests;
mod writer;

use super::StorageOptions;
use super::file_system::{FileSystem, OsFileSystem};
use quorate_core::sync::{Mutex, ignore_poison};
use quorate_core::types::Seq;
use quorate_core::wire;
use quorate_message::{LedgerRecord, LedgerResponse};
use quorate_replica::ArchiveRange;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar};
use std::thread::JoinHandle;
use writer::Writer;

pub(super) const DIRECTORY: &str = "ledger";

/// Maximum bytes that wait for the disk. Further records are dropped.
const MAX_QUEUED_BYTES: usize = 128 << 20;

/// Bytes from which the queue is written before the next checkpoint.
const WRITE_BYTES: usize = 4 << 20;

/// The writing end of an archive. Dropping it writes the queued records.
pub struct Archive {
    shared: Arc<Shared>,
    /// None if the archive is disabled.
    worker: Option<Worker>,
}

enum Worker {
    Thread(JoinHandle<()>),
    /// The caller of [`Archive::work`].
    Caller(Writer),
}

/// Reads an archive on any thread.
#[derive(Clone)]
pub struct ArchiveReader(Arc<Shared>);

struct Shared {
    files: Arc<dyn FileSystem>,
    directory: PathBuf,
    state: Mutex<State>,
    due: Condvar,
}

#[derive(Default)]
struct State {
    queue: Vec<LedgerRecord>,
    queued_bytes: usize,
    /// The number of records that did not fit into the queue.
    dropped: u64,
    is_due: bool,
    is_closed: bool,
    /// The last batch that was queued.
    queued: Seq,
    /// The last batch that was written, or lost in the attempt.
    written: Seq,
    /// The size of each segment, by its first batch.
    segments: BTreeMap<Seq, u64>,
}

impl Archive {
    /// Opens the archive in a data directory that this process has locked.
    pub(super) fn open(
        files: Arc<dyn FileSystem>,
        data: &Path,
        options: &StorageOptions,
    ) -> Archive {
        let state = Mutex::new(State::default());
        let due = Condvar::new();
        let shared = Arc::new(Shared { files, directory: data.join(DIRECTORY), state, due });
        let writer = Writer::open(Arc::clone(&shared), options.ledger_bytes);
        let worker = (options.ledger_bytes > 0).then(|| {
            if options.has_threads {
                Worker::Thread(std::thread::spawn(move || writer.run()))
            } else {
                Worker::Caller(writer)
            }
        });
        Archive { shared, worker }
    }

    pub(super) fn has_work(&self) -> bool {
        self.shared.state.lock().is_due
    }

    /// Writes the queue if it is due, and if no thread does.
    pub(super) fn work(&mut self) {
        if self.has_work()
            && let Some(Worker::Caller(writer)) = &mut self.worker
        {
            writer.write_queue();
        }
    }

    /// Reads all records from the data directory of a stopped replica, without changing it.
    pub fn inspect(data: &Path) -> Vec<LedgerRecord> {
        Archive::inspect_on(&OsFileSystem, data)
    }

    pub fn inspect_on(files: &dyn FileSystem, data: &Path) -> Vec<LedgerRecord> {
        let directory = data.join(DIRECTORY);
        segment::list(files, &directory)
            .into_keys()
            .flat_map(|first| segment::records(files, &directory, first))
            .collect()
    }

    /// Queues records. After a checkpoint, they are written and synced immediately: the log will
    /// soon be deleted. So is its certificate: without it, a damaged log would make the state
    /// useless (RS-1).
    pub fn append(&self, records: Vec<LedgerRecord>, is_checkpoint: bool) {
        if self.worker.is_none() || (records.is_empty() && !is_checkpoint) {
            return;
        }
        let has_certificate =
            records.iter().any(|record| matches!(record, LedgerRecord::Checkpoint(_)));
        let mut state = self.shared.state.lock();
        for record in records {
            state.push(record);
        }
        if is_checkpoint || has_certificate || state.queued_bytes >= WRITE_BYTES {
            state.is_due = true;
            self.shared.due.notify_one();
        }
    }

    pub fn reader(&self) -> ArchiveReader {
        ArchiveReader(Arc::clone(&self.shared))
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.due.notify_one();
        match self.worker.take() {
            // A panic of the thread has been printed.
            Some(Worker::Thread(thread)) => drop(thread.join()),
            Some(Worker::Caller(writer)) => writer.run(),
            None => {}
        }
    }
}

impl State {
    fn push(&mut self, record: LedgerRecord) {
        if self.queued_bytes >= MAX_QUEUED_BYTES {
            self.dropped += 1;
            return;
        }
        if let LedgerRecord::Decided(certificate, _) = &record {
            // After a restart, the replica executes batches again.
            if certificate.seq() <= self.queued {
                return;
            }
            self.queued = certificate.seq();
        }
        self.queued_bytes += wire::size(&record);
        self.queue.push(record);
    }
}

impl Shared {
    /// Waits until the queue is due. Returns false once the archive is closed and written.
    fn wait_until_due(&self) -> bool {
        let waiting = |state: &mut State| !state.is_due && !state.is_closed;
        let state = ignore_poison(self.due.wait_while(self.state.lock(), waiting));
        !(state.is_closed && state.queue.is_empty())
    }

    fn take_queue(&self) -> Vec<LedgerRecord> {
        let mut state = self.state.lock();
        state.is_due = false;
        state.queued_bytes = 0;
        std::mem::take(&mut state.queue)
    }
}

impl ArchiveReader {
    /// Reads the first records of a range.
    pub fn read(&self, range: ArchiveRange) -> LedgerResponse {
        let first = range.after.next();
        let mut state = self.0.state.lock();
        if state.written < first && first <= state.queued {
            state.is_due = true;
            self.0.due.notify_one();
            return LedgerResponse::Records(Vec::new().into());
        }
        let segment = state.segments.range(..=first).next_back().map(|(start, _)| *start);
        drop(state);
        let path = segment.map(|start| segment::path(&self.0.directory, start));
        let records =
            path.map_or_else(Vec::new, |path| segment::read(&*self.0.files, &path, range));
        if records.iter().any(|record| matches!(record, LedgerRecord::Decided(..))) {
            LedgerResponse::Records(records.into())
        } else {
            LedgerResponse::Gone
        }
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Archive {
        fn audit(&self, audit: &mut Audit) {
            let state = self.shared.state.lock();
            // There is one entry in `segments` for each file, so the size of the archive limits
            // them.
            fields!(audit, &*state => State {
                counted: queue, queued_bytes;
                single: segments;
                fixed: dropped, is_due, is_closed, queued, written;
            });
            let bytes = queue.iter().map(wire::size).sum();
            audit.recounted("the archive's queued bytes", *queued_bytes, bytes);
        }
    }
}
