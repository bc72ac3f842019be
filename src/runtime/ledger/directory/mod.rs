//! A ledger: a directory of segments, `00000000.ledger` and upwards. Their records form one
//! sequence.
//!
//! All ledgers use the same names for their segments, so a copy of one would overwrite a copy of
//! another. A new ledger therefore gets a subdirectory that is named after the moment at which it
//! was begun. The parent directory stands for that ledger, as long as it contains no other.
//!
//! # Invariants
//!
//! - A segment appears atomically, with at least its header, and after the previous one was ended
//!   and synced.
//! - Only the last segment may lack its end. Its last frame may be torn, or still be growing.
//! - A state appears as a whole ([`Appender::begin_state`]), so a crash leaves a valid ledger.
//! - At most one process appends. Any number of others may read at the same time.
//!
//! Nothing here verifies records: pass them to [`Replay`](crate::Replay), or use
//! [`LedgerAudit`](crate::LedgerAudit).

mod appender;
#[cfg(test)]
mod tests;

pub use appender::{Appender, Resume};

use crate::LedgerRecord;
use crate::file::{self, FileError, FileProblem, FileReader};
use crate::format::FormatError;
use quorate_core::crypto::ClusterId;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".ledger";

/// How the name of a ledger's own directory begins.
const PREFIX: &str = "begun-";

fn segment_name(number: u64) -> String {
    format!("{number:08}{SUFFIX}")
}

/// Finds the ledger that a path stands for. We never choose among several, because an older one
/// would pass for the whole history.
fn locate(directory: &Path) -> Result<PathBuf, FileError> {
    match &names_in(directory)?[..] {
        [only] if only == "." => Ok(directory.to_owned()),
        [only] => Ok(directory.join(only)),
        several => Err(FileError::new(directory, FileProblem::SeveralLedgers(several.to_vec()))),
    }
}

/// The names of the ledgers among the directory itself and its subdirectories, of which there is at
/// least one. A path that ends with `/.` names only the segments in the directory itself.
pub(crate) fn names_in(directory: &Path) -> Result<Vec<OsString>, FileError> {
    let is_ledger = |path: &Path| {
        !measure(path).is_err_and(|error| matches!(error.problem, FileProblem::NoSegments))
    };
    let mut ledgers = Vec::new();
    if is_ledger(directory) {
        ledgers.push(OsString::from("."));
        if directory.to_string_lossy().ends_with("/.") {
            return Ok(ledgers);
        }
    }
    for entry in directory.read_dir().map_err(|error| FileError::new(directory, error))? {
        let entry = entry.map_err(|error| FileError::new(directory, error))?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) && is_ledger(&entry.path()) {
            ledgers.push(entry.file_name());
        }
    }
    ledgers.sort();
    if ledgers.is_empty() {
        return Err(FileError::new(directory, FileProblem::NoSegments));
    }
    Ok(ledgers)
}

/// The bytes of all segments. Files with other suffixes are ignored.
fn measure(directory: &Path) -> Result<u64, FileError> {
    let list = || {
        let mut sizes = BTreeMap::new();
        for entry in directory.read_dir()? {
            let entry = entry?;
            let name = entry.file_name();
            let text = name.to_string_lossy();
            let Some(stem) = text.strip_suffix(SUFFIX) else { continue };
            let number = stem
                .parse()
                .ok()
                .filter(|number| segment_name(*number) == text)
                .ok_or_else(|| FileProblem::SegmentName(name.clone()))?;
            sizes.insert(number, entry.path().metadata()?.len());
        }
        if sizes.is_empty() { Err(FileProblem::NoSegments) } else { Ok(sizes) }
    };
    let sizes = list().map_err(|problem| FileError::new(directory, problem))?;
    match (0..).zip(sizes.keys()).find(|(expected, number)| expected != *number) {
        Some((missing, _)) => {
            Err(FileError::new(&directory.join(segment_name(missing)), FileProblem::MissingSegment))
        }
        None => Ok(sizes.into_values().fold(0, u64::saturating_add)),
    }
}

/// Reads the records of a ledger, which may be growing.
pub struct DirectoryReader {
    directory: PathBuf,
    number: u64,
    path: PathBuf,
    reader: FileReader,
    /// Whether the current segment was read up to its end frame.
    is_ended: bool,
    earlier_bytes: u64,
    total_bytes: u64,
}

impl DirectoryReader {
    /// Opens the ledger of this cluster. Fails if a segment is missing.
    pub fn open(directory: &Path, cluster: ClusterId) -> Result<DirectoryReader, FileError> {
        let directory = locate(directory)?;
        let total_bytes = measure(&directory)?;
        let path = directory.join(segment_name(0));
        Ok(DirectoryReader {
            directory,
            number: 0,
            reader: file::open(&path, cluster, true)?,
            path,
            is_ended: false,
            earlier_bytes: 0,
            total_bytes,
        })
    }

    /// Reads the next record. None at the current end; a later call returns what was appended
    /// since.
    pub fn read(&mut self) -> Result<Option<LedgerRecord>, FileError> {
        loop {
            if let Some(record) = self.read_segment(false)? {
                return Ok(Some(record));
            }
            let next = self.directory.join(segment_name(self.number + 1));
            if !next.try_exists().map_err(|error| FileError::new(&next, error))? {
                return Ok(None);
            }
            // The segment may have grown since the first attempt.
            if let Some(record) = self.read_segment(true)? {
                return Ok(Some(record));
            }
            self.earlier_bytes = self.bytes_read();
            self.reader = file::open(&next, self.reader.header().cluster, true)?;
            self.number += 1;
            self.path = next;
            self.is_ended = false;
        }
    }

    fn read_segment(&mut self, must_end: bool) -> Result<Option<LedgerRecord>, FileError> {
        let record = match self.reader.read() {
            // An appender that resumes replaces a torn frame, so its bytes must be read again.
            Err(FormatError::Truncated { .. }) if !must_end => self.reader.rewind().map(|()| None),
            record => record.inspect(|record| self.is_ended = record.is_none()),
        };
        record.map_err(|error| FileError::new(&self.path, error))
    }

    /// The segment of the last record.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The bytes of all complete frames so far.
    pub fn bytes_read(&self) -> u64 {
        self.earlier_bytes + self.reader.offset()
    }

    /// The size of the ledger when it was opened.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }
}
