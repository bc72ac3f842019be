//! A file that does not have its final name yet.

use super::{Access, parent};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// Bytes after which a file is synced. One long sync at the end could stall replicas on the same
/// disk.
const SYNC_BYTES: usize = 32 << 20;

const RANDOM_CHARACTERS: usize = 6;
const EXTENSION: &str = ".partial";

/// An unbuffered temporary file beside its destination. Dropping it before [`PartialFile::commit`]
/// deletes it.
#[derive(Debug)]
pub struct PartialFile {
    temporary: NamedTempFile,
    directory: File,
    destination: PathBuf,
    may_replace: bool,
    unsynced_bytes: usize,
}

impl PartialFile {
    /// Starts a file whose name must be free, both now and at the commit.
    pub fn creating(path: &Path, access: Access) -> io::Result<PartialFile> {
        if path.symlink_metadata().is_ok() {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "it already exists"));
        }
        Ok(PartialFile { may_replace: false, ..PartialFile::replacing(path, access)? })
    }

    /// Starts a file that may replace a regular file, but not, for example, `/dev/null`.
    pub fn replacing(path: &Path, access: Access) -> io::Result<PartialFile> {
        let mut prefix = path.file_name().unwrap_or_default().to_owned();
        // `file_name` ignores a trailing slash, with which only the commit would fail.
        let is_file_name =
            !prefix.is_empty() && path.as_os_str().as_bytes().ends_with(prefix.as_bytes());
        if !is_file_name || path.metadata().is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::new(ErrorKind::InvalidInput, "it is not a regular file"));
        }
        prefix.push(".");
        let mut options = File::options();
        options.write(true).create_new(true).mode(0o666 & access.mask());
        let temporary = tempfile::Builder::new()
            .prefix(&prefix)
            .rand_bytes(RANDOM_CHARACTERS)
            .suffix(EXTENSION)
            .make_in(parent(path), |path| options.open(path))?;
        Ok(PartialFile {
            temporary,
            directory: File::open(parent(path))?,
            destination: path.to_owned(),
            may_replace: true,
            unsynced_bytes: 0,
        })
    }

    /// Whether a partial file's name can have this text after the name of its destination.
    pub fn is_suffix(text: &str) -> bool {
        let random = text.strip_prefix('.').and_then(|rest| rest.strip_suffix(EXTENSION));
        random.is_some_and(|random| random.len() == RANDOM_CHARACTERS)
    }

    pub(crate) fn file(&self) -> &File {
        self.temporary.as_file()
    }

    /// Syncs the file, gives it its name, and syncs the directory.
    pub fn commit(self) -> io::Result<File> {
        self.file().sync_all()?;
        let file = if self.may_replace {
            self.temporary.persist(&self.destination)?
        } else {
            self.temporary.persist_noclobber(&self.destination)?
        };
        self.directory.sync_all()?;
        Ok(file)
    }
}

impl Write for PartialFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= SYNC_BYTES {
            self.file().sync_data()?;
            self.unsynced_bytes = 0;
        }
        let written = self.file().write(bytes)?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
