//! Opens the inputs of a restore.

use crate::directory::DirectoryReader;
use crate::format::{DiskLabel, LedgerFileKind};
use crate::order::RecordOrder;
use crate::prefetch::Input;
use crate::{FileError, LedgerRecord, file};
use quorate_core::crypto::ClusterId;
use std::path::Path;

/// The unverified records of a snapshot file or a ledger directory.
pub struct InputFile {
    input: Input,
    order: RecordOrder,
    /// None unless it is a disk.
    pub label: Option<DiskLabel>,
    /// The size when it was opened.
    pub total_bytes: u64,
}

impl InputFile {
    /// Opens a snapshot or ledger of this cluster.
    pub fn open(path: &Path, cluster: ClusterId) -> Result<InputFile, FileError> {
        let metadata = path.metadata().map_err(|error| FileError::new(path, error))?;
        Ok(if metadata.is_dir() {
            let reader = DirectoryReader::open(path, cluster)?;
            let total_bytes = reader.total_bytes();
            let order = RecordOrder::new(LedgerFileKind::Ledger);
            InputFile { input: Input::Ledger(reader), order, label: None, total_bytes }
        } else {
            let reader = file::open(path, cluster, false)?;
            let label = reader.label();
            let total_bytes = metadata.len();
            let order = RecordOrder::new(reader.header().kind);
            InputFile { input: Input::Snapshot(path.to_owned(), reader), order, label, total_bytes }
        })
    }

    /// Reads the next record; none at the end.
    pub fn read(&mut self) -> Result<Option<LedgerRecord>, FileError> {
        let Some(record) = self.input.read()? else { return Ok(None) };
        self.order.advance(&record).map_err(|error| FileError::new(self.input.path(), error))?;
        Ok(Some(record))
    }

    /// Whether it has had no state or batch so far, and is no disk. A replica may have
    /// prepared nothing, or lack the state of its epoch (RS-1).
    pub fn is_empty_backup(&self) -> bool {
        self.order.kind() != LedgerFileKind::Disk && self.order.is_empty()
    }

    pub(crate) fn path(&self) -> &Path {
        self.input.path()
    }

    /// The bytes of the records so far.
    pub fn bytes_read(&self) -> u64 {
        self.input.bytes_read()
    }
}
