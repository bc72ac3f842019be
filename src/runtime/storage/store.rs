//! Opens the database file of the states.

use super::file_system::{FileSystem, Handle};
use redb::{Builder, Database, DatabaseError, StorageBackend};
use std::io;
use std::path::Path;

/// Opens or creates the database at `path`.
///
/// A new one gets this name only when it is complete. So a crash or a full disk leaves no partial
/// database.
pub(super) fn open(
    files: &dyn FileSystem,
    path: &Path,
    cache_bytes: usize,
) -> Result<Database, redb::Error> {
    let file = match files.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let new = path.with_extension("new");
            drop(open_file(files.create(&new)?, cache_bytes)?);
            files.rename(&new, path)?;
            files.open(path)?
        }
        opened => opened?,
    };
    Ok(open_file(file, cache_bytes)?)
}

fn open_file(file: Box<dyn Handle>, cache_bytes: usize) -> Result<Database, DatabaseError> {
    Builder::new().set_cache_size(cache_bytes).create_with_backend(FinalSyncErrors(file))
}

/// A database file that treats a failed sync as final.
///
/// A second sync might report success although data was lost. The data directory is locked, so the
/// file needs no lock.
#[derive(Debug)]
struct FinalSyncErrors(Box<dyn Handle>);

impl StorageBackend for FinalSyncErrors {
    fn len(&self) -> io::Result<u64> {
        self.0.length()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read_at(offset, out)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.resize(length)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync().map_err(|error| io::Error::other(format!("a sync failed: {error}")))
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, bytes)
    }
}
