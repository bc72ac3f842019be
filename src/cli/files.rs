//! Reads and writes receipts and evidence records.

use crate::Failure;
use crate::output::on_one_line;
use quorate_config::regular;
use quorate_os::durable::{self, Access, OtherOwner, PartialFile};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

const MAX_FILE_BYTES: u64 = 64 << 20;

/// Writes a new file; fails if it exists.
pub fn write_new(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    durable::create(path, Access::Public, bytes).map_err(|error| write_failure(path, &error, ""))
}

/// Writes a file, or replaces it atomically.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    durable::replace(path, bytes, OtherOwner::Allowed)
        .map_err(|error| write_failure(path, &error, ""))
}

/// Fails unless a new file can be created here. Checked before the request is sent.
pub fn require_new(path: &Path) -> Result<(), Failure> {
    PartialFile::creating(path, Access::Public)
        .map(drop)
        .map_err(|error| write_failure(path, &error, "; the request was not sent"))
}

fn write_failure(path: &Path, error: &io::Error, effect: &str) -> Failure {
    let path = path.display();
    match error.kind() {
        ErrorKind::AlreadyExists => {
            Failure::local(format!("{path} already exists{effect}: choose another file name"))
        }
        _ => Failure::local(format!(
            "cannot write {path} ({error}){effect}: check the path, the permissions and the free \
             space"
        )),
    }
}

pub fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    let failed = |error| {
        let path = printable(path);
        Failure::local(format!("cannot read {path} ({error}): check the path and the permissions"))
    };
    regular::read(path, MAX_FILE_BYTES).map_err(failed)
}

/// A file's name on one line. Its sender may have chosen it to look like a verdict.
pub fn printable(path: &Path) -> String {
    on_one_line(path.display())
}

/// Reads a file; `-` is standard input.
pub fn read_file_or_stdin(path: &Path) -> Result<Vec<u8>, Failure> {
    if path != Path::new("-") {
        return read(path);
    }
    let mut bytes = Vec::new();
    io::stdin()
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| Failure::local(format!("cannot read standard input: {error}")))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(Failure::usage(format!("standard input exceeds {MAX_FILE_BYTES} bytes")));
    }
    Ok(bytes)
}

/// Parses a path that is written to a configuration file, where a relative one would have another
/// meaning.
pub fn absolute(text: &str) -> std::io::Result<String> {
    std::path::absolute(text).map(|path| path.display().to_string())
}
