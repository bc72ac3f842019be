//! Appends to a ledger, and resumes after a crash.

use super::{DirectoryReader, PREFIX, locate, segment_name};
use crate::LedgerRecord;
use crate::file::{BUFFER_BYTES, FileError, FileProblem};
use crate::format::{Header, LedgerFileKind, Writer};
use quorate_core::crypto::ClusterId;
use quorate_core::types::Timestamp;
use quorate_os::durable::{self, Access};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The size above which a segment is ended.
const SEGMENT_BYTES: u64 = 256 << 20;

/// The name of a segment that readers must not see yet. It is fixed, so crashes leave at most one.
const HIDDEN: &str = "next.tmp";

type FileWriter = Writer<BufWriter<File>>;

/// A ledger that this process has locked. Read its records, then append.
pub struct Resume {
    lock: File,
    reader: DirectoryReader,
}

impl Resume {
    /// Locks a ledger. Begins a new one if the directory does not exist or has none.
    pub fn open(directory: &Path, cluster: ClusterId) -> Result<Resume, FileError> {
        let lock_of = |path: &Path| lock(path).map_err(|problem| FileError::new(path, problem));
        // This lock keeps two processes from each beginning a ledger.
        let outer_lock = lock_of(directory)?;
        let ledger = match locate(directory) {
            Err(FileError { problem: FileProblem::NoSegments, .. }) => {
                begin(directory, cluster).map_err(|error| FileError::new(directory, error))?
            }
            found => found?,
        };
        let lock = if ledger == directory { outer_lock } else { lock_of(&ledger)? };
        Ok(Resume { lock, reader: DirectoryReader::open(&ledger, cluster)? })
    }

    /// The records that the ledger already has.
    pub fn reader(&mut self) -> &mut DirectoryReader {
        &mut self.reader
    }

    /// Skips the unread records, and removes a torn frame after the last one.
    pub fn into_appender(mut self) -> Result<Appender, FileError> {
        while self.reader.read()?.is_some() {}
        let DirectoryReader { directory, number, path, reader, is_ended, .. } = self.reader;
        let cluster = reader.header().cluster;
        let reopen = || -> io::Result<FileWriter> {
            let file = OpenOptions::new().append(true).open(&path)?;
            file.set_len(reader.offset())?;
            Ok(reader.into_writer(BufWriter::with_capacity(BUFFER_BYTES, file)))
        };
        let writer =
            (!is_ended).then(reopen).transpose().map_err(|error| FileError::new(&path, error))?;
        Ok(Appender {
            directory,
            _lock: self.lock,
            cluster,
            number,
            writer,
            is_hidden: false,
            has_failed: false,
            segment_bytes: SEGMENT_BYTES,
        })
    }
}

/// Appends verified records to a ledger. After an error, all calls fail: a record may be missing.
pub struct Appender {
    directory: PathBuf,
    _lock: File,
    cluster: ClusterId,
    /// The number of the last visible segment.
    number: u64,
    /// None if that segment is ended, and no hidden one follows.
    writer: Option<FileWriter>,
    is_hidden: bool,
    has_failed: bool,
    segment_bytes: u64,
}

impl Appender {
    /// Sets the size above which a segment is ended.
    pub fn with_segment_bytes(self, segment_bytes: u64) -> Appender {
        Appender { segment_bytes, ..self }
    }

    /// Buffers a record.
    pub fn append(&mut self, record: &LedgerRecord) -> Result<(), FileError> {
        let is_full = |writer: &FileWriter| writer.bytes() >= self.segment_bytes;
        if !self.is_hidden && self.writer.as_ref().is_none_or(is_full) {
            self.begin_state()?;
            self.sync()?;
        }
        self.with_writer(|writer| writer.write(record))
    }

    /// Hides the following records until [`Appender::sync`]. If the process ends before, they are
    /// all dropped.
    ///
    /// Call it before a state and the epoch proofs that lead to it: a part of them is not a valid
    /// ledger. A second call drops the hidden records.
    pub fn begin_state(&mut self) -> Result<(), FileError> {
        if self.is_hidden {
            self.writer = None;
        }
        self.unless_failed(|this| {
            if let Some(writer) = this.writer.take() {
                writer.finish()?.get_ref().sync_data()?;
            }
            this.writer = Some(create_hidden(&this.directory, this.cluster)?);
            this.is_hidden = true;
            Ok(())
        })
    }

    /// Lets readers see the records so far, unless they are hidden. A power loss may still lose
    /// them.
    pub fn flush(&mut self) -> Result<(), FileError> {
        self.with_writer(|writer| writer.output().flush())
    }

    /// Makes the records so far visible and durable.
    pub fn sync(&mut self) -> Result<(), FileError> {
        self.unless_failed(|this| match &mut this.writer {
            Some(writer) if this.is_hidden => {
                publish(&this.directory, this.number + 1, writer)?;
                this.number += 1;
                this.is_hidden = false;
                Ok(())
            }
            writer => writer.as_mut().map_or(Ok(()), sync),
        })
    }

    fn with_writer(
        &mut self,
        work: impl FnOnce(&mut FileWriter) -> io::Result<()>,
    ) -> Result<(), FileError> {
        self.unless_failed(|this| this.writer.as_mut().map_or(Ok(()), work))
    }

    fn unless_failed(
        &mut self,
        work: impl FnOnce(&mut Appender) -> io::Result<()>,
    ) -> Result<(), FileError> {
        let done = if self.has_failed {
            Err(io::Error::other("an earlier write failed"))
        } else {
            work(self)
        };
        self.has_failed = done.is_err();
        done.map_err(|error| FileError::new(&self.directory, error))
    }
}

/// Begins a ledger in a subdirectory of its own, and returns its path.
fn begin(parent: &Path, cluster: ClusterId) -> io::Result<PathBuf> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = Timestamp(now.as_micros().try_into().unwrap_or(u64::MAX));
    // `scp` and `tar` would misread colons.
    let directory = parent.join(format!("{PREFIX}{now}").replace(':', "-"));
    durable::create_dir_all(&directory, Access::Private)?;
    publish(&directory, 0, &mut create_hidden(&directory, cluster)?)?;
    Ok(directory)
}

/// Creates and locks the directory. Only its owner may enter it, because a ledger has all the data.
fn lock(directory: &Path) -> Result<File, FileProblem> {
    durable::create_dir_all(directory, Access::Private)?;
    let handle = File::open(directory)?;
    match handle.try_lock() {
        Ok(()) => Ok(handle),
        Err(TryLockError::WouldBlock) => Err(FileProblem::Locked),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

fn create_hidden(directory: &Path, cluster: ClusterId) -> io::Result<FileWriter> {
    let path = directory.join(HIDDEN);
    // A crash may have left a hidden segment. If that file cannot be removed, creating the new one
    // fails.
    let _ = fs::remove_file(&path);
    let file = BufWriter::with_capacity(BUFFER_BYTES, File::create_new(path)?);
    Writer::new(file, Header { kind: LedgerFileKind::Ledger, cluster })
}

fn publish(directory: &Path, number: u64, hidden: &mut FileWriter) -> io::Result<()> {
    sync(hidden)?;
    durable::rename(&directory.join(HIDDEN), &directory.join(segment_name(number)))
}

fn sync(writer: &mut FileWriter) -> io::Result<()> {
    writer.output().flush()?;
    writer.output().get_ref().sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Digest;

    #[test]
    fn state_stays_hidden_after_a_failed_write() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut appender = Resume::open(directory.path(), ClusterId(Digest([1; 32])))
            .and_then(Resume::into_appender)
            .expect("a ledger");
        appender.begin_state().expect("a writable disk");
        assert!(appender.with_writer(|_| Err(io::ErrorKind::StorageFull.into())).is_err());
        assert!(appender.sync().is_err());
        assert!(!appender.directory.join(segment_name(1)).exists());
    }
}
