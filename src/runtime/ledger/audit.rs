//! Verifies a snapshot or ledger on disk, record by record.

use crate::coverage::{BatchStatus, Coverage};
use crate::directory::{self, DirectoryReader};
use crate::file::{self, FileError};
use crate::format::LedgerFileKind;
use crate::joined::{self, Joined};
use crate::order::RecordOrder;
use crate::prefetch::{self, Cached, Fetched, Group, Input};
use crate::restore::InputFile;
use crate::{LedgerRecord, Replay, ReplayEvent};
use quorate_core::types::Seq;
use quorate_execution::Executor;
use quorate_message::VerifiedGenesis;
use quorate_state::RawService;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::Receiver;

/// A [`Replay`] of a snapshot or ledger on disk. A second thread reads ahead and verifies
/// signatures.
///
/// After an error, it must not be used further.
pub struct LedgerAudit {
    replay: Replay<Cached>,
    order: RecordOrder,
    groups: Receiver<Group>,
    fetched: std::vec::IntoIter<Fetched>,
    /// The file of the last record.
    path: PathBuf,
    bytes_read: u64,
    total_bytes: u64,
    coverage: Coverage,
    /// The number of the state that the reader itself vouches for.
    own_state: Option<Seq>,
    doubtful_through: Seq,
}

impl LedgerAudit {
    /// Opens a snapshot file.
    pub fn snapshot(
        path: &Path,
        genesis: Arc<VerifiedGenesis>,
        service: Arc<dyn RawService>,
    ) -> Result<LedgerAudit, FileError> {
        let reader = file::open(path, genesis.cluster(), false)?;
        let bytes = path.metadata().map_err(|error| FileError::new(path, error))?.len();
        let kind = reader.header().kind;
        LedgerAudit::start(Input::Snapshot(path.to_owned(), reader), kind, bytes, genesis, service)
    }

    /// Opens the directory of a ledger.
    pub fn ledger(
        path: &Path,
        genesis: Arc<VerifiedGenesis>,
        service: Arc<dyn RawService>,
    ) -> Result<LedgerAudit, FileError> {
        let reader = DirectoryReader::open(path, genesis.cluster())?;
        let bytes = reader.total_bytes();
        LedgerAudit::start(Input::Ledger(reader), LedgerFileKind::Ledger, bytes, genesis, service)
    }

    /// Opens all ledgers in these directories as one history. With a snapshot, that history begins
    /// at its state, whose number is returned, and earlier batches are not even verified.
    pub fn history(
        directories: &[PathBuf],
        snapshot: Option<&Path>,
        genesis: Arc<VerifiedGenesis>,
        service: Arc<dyn RawService>,
    ) -> Result<(LedgerAudit, Option<Seq>), FileError> {
        let cluster = genesis.cluster();
        let mut paths = Vec::from_iter(snapshot.map(Path::to_owned));
        for parent in directories {
            paths.extend(directory::names_in(parent)?.iter().map(|name| parent.join(name)));
        }
        if let ([only], None, 1) = (directories, snapshot, paths.len()) {
            return Ok((LedgerAudit::ledger(only, genesis, service)?, None));
        }
        let start = snapshot.map(|path| {
            // This refuses a directory, whose sender would choose where it begins.
            file::open(path, cluster, false)?;
            joined::start_of(InputFile::open(path, cluster)?)
        });
        let start = start.transpose()?;
        let files = paths.iter().map(|path| InputFile::open(path, cluster));
        let files: Vec<InputFile> = files.collect::<Result<_, _>>()?;
        let bytes = files.iter().map(|file| file.total_bytes).sum();
        let input = Input::Joined(Joined::new(files, start.unwrap_or_default()));
        let audit = LedgerAudit::start(input, LedgerFileKind::Ledger, bytes, genesis, service)?;
        Ok((LedgerAudit { own_state: start, ..audit }, start))
    }

    fn start(
        input: Input,
        kind: LedgerFileKind,
        total_bytes: u64,
        genesis: Arc<VerifiedGenesis>,
        service: Arc<dyn RawService>,
    ) -> Result<LedgerAudit, FileError> {
        let replay =
            Replay::new(genesis, service, Cached::default()).for_disk(kind == LedgerFileKind::Disk);
        let path = input.path().to_owned();
        let groups = prefetch::start(input, Arc::clone(replay.verifier().epoch()))
            .map_err(|error| FileError::new(&path, error))?;
        let fetched = Vec::new().into_iter();
        let coverage = Coverage::default();
        Ok(LedgerAudit {
            replay,
            order: RecordOrder::new(kind),
            groups,
            fetched,
            path,
            bytes_read: 0,
            total_bytes,
            coverage,
            own_state: None,
            doubtful_through: Seq::GENESIS,
        })
    }

    /// Verifies the next record. None at the current end; a ledger may have more records later.
    pub fn next_event(&mut self) -> Result<Option<ReplayEvent>, FileError> {
        self.read()?.map(|record| self.apply(record)).transpose()
    }

    pub(crate) fn read(&mut self) -> Result<Option<LedgerRecord>, FileError> {
        loop {
            if let Some(Fetched { record, path, bytes_read }) = self.fetched.next() {
                self.bytes_read = bytes_read;
                if let Some(path) = path {
                    self.path = path;
                }
                return record;
            }
            let group = self.groups.recv().expect("the thread runs while it has a receiver");
            self.replay.verifier().scheme().replace(group.valid);
            self.fetched = group.fetched.into_iter();
        }
    }

    pub(crate) fn apply(&mut self, record: LedgerRecord) -> Result<ReplayEvent, FileError> {
        let placed = self.order.advance(&record);
        let event = self.replay.apply(record).map_err(|error| FileError::new(&self.path, error))?;
        placed.map_err(|problem| FileError::new(&self.path, problem))?;
        match &event {
            ReplayEvent::Batch(batch) => self.coverage.extend(batch.seq, BatchStatus::Decided),
            ReplayEvent::State { after, seq } => {
                self.coverage.extend(*seq, BatchStatus::Missing);
                let epoch = self.replay.verifier().epoch();
                if after < seq && *seq != epoch.start() && Some(*seq) != self.own_state {
                    self.doubtful_through = epoch.proven_end().unwrap_or(self.doubtful_through);
                }
            }
            ReplayEvent::Epoch(_)
            | ReplayEvent::Part
            | ReplayEvent::Checkpoint(_)
            | ReplayEvent::Pending(_) => {}
        }
        self.coverage.certify(self.replay.certified());
        Ok(event)
    }

    /// The state after the records so far. The input is complete only if this succeeds at its end.
    pub fn executor(&self) -> Result<&Executor, FileError> {
        self.replay.executor().map_err(|error| FileError::new(&self.path, error))
    }

    pub fn replay(&self) -> &Replay<Cached> {
        &self.replay
    }

    /// What the header says. Nobody signs it.
    pub fn kind(&self) -> LedgerFileKind {
        self.order.kind()
    }

    /// Whether there was no state or batch so far. Anyone can write such a file.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// The last batch whose effects old keys could have falsified, or 0 (EP-9).
    ///
    /// Such keys can sign any state within their epoch. They could put a later state in place of
    /// the true one, so that the real batches count as repeated and seem to change nothing. All
    /// later checkpoints would still match. Only the state at the epoch's end is beyond doubt again,
    /// because the cluster file has its digest.
    pub fn doubtful_through(&self) -> Seq {
        self.doubtful_through
    }

    /// The bytes of the records so far.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// The size of the input when it was opened.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }
}
