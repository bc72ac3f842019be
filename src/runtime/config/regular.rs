//! Reads regular files only. A path from a user may lead to a pipe, which would block the process,
//! or to a device without an end.

use rustix::fs::OFlags;
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Opens a regular file for reading. Returns an error at once if the path is something else.
pub fn open(path: &Path) -> io::Result<File> {
    // Without this flag, opening a pipe blocks until another process writes to it.
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    Ok(file)
}

/// Reads a regular file of at most `max_bytes`.
pub fn read(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(max_bytes.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        let what = format!("it has more than {max_bytes} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, what));
    }
    Ok(bytes)
}

/// What happens if a replaced file cannot keep its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OtherOwner {
    Allowed,
    /// The file could become unreadable for the service that uses it.
    Refused,
}

/// Writes a file. An existing one is replaced only when the new content is on disk, and keeps its permissions.
pub fn replace(path: &Path, bytes: &[u8], other_owner: OtherOwner) -> io::Result<()> {
    let mut new = path.as_os_str().to_owned();
    new.push(format!(".{}.new", std::process::id()));
    // A file of this name may be left over, or be a link that someone planted to overwrite a key.
    let _ = std::fs::remove_file(&new);
    let mut file = OpenOptions::new().write(true).create_new(true).open(&new)?;
    file.write_all(bytes)?;
    if let Ok(old) = std::fs::metadata(path) {
        let owned = std::os::unix::fs::fchown(&file, Some(old.uid()), Some(old.gid()));
        if owned.is_err() && other_owner == OtherOwner::Refused {
            return std::fs::remove_file(&new).and(owned);
        }
        file.set_permissions(old.permissions())?;
    }
    file.sync_all()?;
    std::fs::rename(&new, path)
}

/// Creates an empty file that other users cannot read, to be renamed to `path` later. Returns it with its name.
///
/// The name is random: writers in different containers may have the same process id.
pub fn create_partial(path: &Path) -> io::Result<(File, PathBuf)> {
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{random:016x}.partial"));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&name)?;
    Ok((file, name.into()))
}

/// Writes a large file that other users cannot read. It gets its name only when it is complete and on disk.
pub fn replace_private(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<&File>) -> io::Result<()>,
) -> io::Result<()> {
    let (file, new) = create_partial(path)?;
    let mut out = BufWriter::new(&file);
    let written = write(&mut out).and_then(|()| out.flush()).and_then(|()| file.sync_all());
    written.and_then(|()| std::fs::rename(&new, path)).inspect_err(|_| {
        let _ = std::fs::remove_file(&new);
    })?;
    File::open(super::beside(path, Path::new(".")))?.sync_all()
}
