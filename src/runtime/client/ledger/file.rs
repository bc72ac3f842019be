//! A file that gets its name only when it is complete and on disk.

use super::LedgerError;
use quorate_config::regular::create_partial;
use quorate_ledger::LedgerRecord;
use quorate_ledger::format::{Header, Writer};
use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

/// Bytes after which a file is synced. One long sync at the end could stall replicas on the same disk.
const SYNC_BYTES: u64 = 32 << 20;

pub(super) struct PartialFile {
    writer: Writer<BufWriter<File>>,
    synced: u64,
    name: TemporaryName,
}

/// Deletes the file when dropped.
struct TemporaryName(PathBuf);

impl Drop for TemporaryName {
    fn drop(&mut self) {
        // The file may have been renamed.
        let _ = fs::remove_file(&self.0);
    }
}

impl PartialFile {
    /// Creates a file that only its owner can read: it has all data of the cluster.
    pub(super) fn create(path: &Path, header: Header) -> Result<PartialFile, LedgerError> {
        let (file, temporary) = create_partial(path).map_err(LedgerError::at(path))?;
        let name = TemporaryName(temporary);
        let writer = Writer::new(BufWriter::new(file), header).map_err(LedgerError::at(&name.0))?;
        Ok(PartialFile { writer, synced: 0, name })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.writer.bytes()
    }

    pub(super) fn write(&mut self, record: &LedgerRecord) -> Result<(), LedgerError> {
        self.writer.write(record).map_err(LedgerError::at(&self.name.0))?;
        if self.bytes() - self.synced >= SYNC_BYTES {
            self.synced = self.bytes();
            self.writer.output().get_ref().sync_data().map_err(LedgerError::at(&self.name.0))?;
        }
        Ok(())
    }

    /// Ends the file, and renames it durably. Returns its size.
    pub(super) fn finish(self, path: &Path) -> Result<u64, LedgerError> {
        let finish = || -> io::Result<u64> {
            let file = self.writer.finish()?;
            file.get_ref().sync_all()?;
            fs::rename(&self.name.0, path)?;
            sync_parent(path)?;
            Ok(file.get_ref().metadata()?.len())
        };
        finish().map_err(LedgerError::at(path))
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
