//! Temporary directories for the files of a cluster.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

/// Creates a temporary directory, which is private to this user and deleted when dropped.
pub fn temporary_directory() -> io::Result<TempDir> {
    let private = Permissions::from_mode(0o700);
    tempfile::Builder::new().prefix("quorate-").permissions(private).tempdir()
}
