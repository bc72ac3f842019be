//! Writes files atomically and durably.
//!
//! A file gets its name only when it is complete and on disk, and that name is on disk when the
//! call returns. An error removes the temporary file; a killed process leaves it as
//! `NAME.*.partial`. Nothing is written through a symbolic link at the file's name.
//!
//! A replica's log and states are in `quorate-storage`, which also runs on a simulated file system.

mod partial;
#[cfg(test)]
mod tests;

pub use partial::PartialFile;

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::Path;

/// Who may use a new file or directory, from the moment of its creation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Only its owner.
    Private,
    /// Everyone whom the umask allows.
    Public,
}

impl Access {
    fn mask(self) -> u32 {
        match self {
            Access::Private => 0o700,
            Access::Public => 0o777,
        }
    }
}

/// What happens if a replaced file cannot keep its owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OtherOwner {
    Allowed,
    /// The replacement fails, because the file could become unreadable for the service that uses
    /// it.
    Refused,
}

/// Writes a new file, or fails with [`ErrorKind::AlreadyExists`]. No buffer keeps a copy of a
/// secret.
pub fn create(path: &Path, access: Access, bytes: &[u8]) -> io::Result<()> {
    let mut partial = PartialFile::creating(path, access)?;
    partial.write_all(bytes)?;
    partial.commit().map(drop)
}

/// Writes a public file, or replaces a file and keeps its owner and permissions.
pub fn replace(path: &Path, bytes: &[u8], other_owner: OtherOwner) -> io::Result<()> {
    let previous = path.metadata().ok();
    let access = if previous.is_some() { Access::Private } else { Access::Public };
    let mut partial = PartialFile::replacing(path, access)?;
    partial.write_all(bytes)?;
    if let Some(previous) = previous {
        let owned = fchown(partial.file(), Some(previous.uid()), Some(previous.gid()));
        if other_owner == OtherOwner::Refused {
            owned?;
        }
        partial.file().set_permissions(previous.permissions())?;
    }
    partial.commit().map(drop)
}

/// Writes or replaces a private file of any size.
pub fn replace_private(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<PartialFile>) -> io::Result<()>,
) -> io::Result<()> {
    let mut out = BufWriter::new(PartialFile::replacing(path, Access::Private)?);
    write(&mut out)?;
    out.into_inner()?.commit().map(drop)
}

/// Creates a directory that must not exist yet.
pub fn create_dir(path: &Path, access: Access) -> io::Result<()> {
    DirBuilder::new().mode(access.mask()).create(path)?;
    sync_parent(path)
}

/// Creates a directory and its missing parents. Existing directories keep their permissions.
pub fn create_dir_all(path: &Path, access: Access) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.is_dir();
    let missing = Vec::from_iter(path.components().as_path().ancestors().take_while(is_missing));
    missing.into_iter().rev().try_for_each(|path| match create_dir(path, access) {
        // Another process may have created it, and not synced it yet.
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => {
            sync_parent(path)
        }
        created => created,
    })
}

/// Renames a file within its directory. The caller has synced its content.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Deletes a file, so that it does not come back after a power failure.
pub fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    sync_parent(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
