//! Opens the inputs of a restore.

use crate::directory::DirectoryReader;
use crate::format::DiskLabel;
use crate::prefetch::Input;
use crate::{FileError, LedgerRecord, file};
use quorate_core::crypto::ClusterId;
use std::path::Path;

/// The unverified records of a snapshot file or a ledger directory.
pub struct InputFile {
    input: Input,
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
            InputFile { input: Input::Ledger(reader), label: None, total_bytes }
        } else {
            let reader = file::open(path, cluster, false)?;
            let (label, total_bytes) = (reader.label(), metadata.len());
            InputFile { input: Input::Snapshot(path.to_owned(), reader), label, total_bytes }
        })
    }

    /// Reads the next record; none at the end.
    pub fn read(&mut self) -> Result<Option<LedgerRecord>, FileError> {
        match self.input.read()? {
            Some(LedgerRecord::Prepared(..)) if self.label.is_none() => {
                Err(FileError::new(self.input.path(), crate::Problem::Undecided))
            }
            record => Ok(record),
        }
    }

    /// The bytes of the records so far.
    pub fn bytes_read(&self) -> u64 {
        self.input.bytes_read()
    }
}
