//! Opens the database file of the states.

use super::file_system::{FileSystem, Handle};
use redb::{Builder, Database, DatabaseError, StorageBackend};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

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
    Builder::new()
        .set_cache_size(cache_bytes)
        .create_with_backend(DatabaseFile { file, unsynced_bytes: AtomicUsize::new(0) })
}

/// Bytes after which the file is synced, also within a transaction.
///
/// A sync of the log may have to wait for all that the disk is writing. If a large state went there
/// at its commit, the replica would stand still for seconds.
const SYNC_BYTES: usize = 2 << 20;

/// The file of the database. The data directory is locked, so it needs no lock of its own.
#[derive(Debug)]
struct DatabaseFile {
    file: Box<dyn Handle>,
    unsynced_bytes: AtomicUsize,
}

impl StorageBackend for DatabaseFile {
    fn len(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, out)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.file.resize(length)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);

        // A second sync might report success although data was lost. So the error must not look
        // like a full disk, after which we try again.
        self.file.sync().map_err(|error| io::Error::other(format!("a sync failed: {error}")))
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)?;
        let earlier = self.unsynced_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        if earlier + bytes.len() >= SYNC_BYTES { self.sync_data() } else { Ok(()) }
    }
}
