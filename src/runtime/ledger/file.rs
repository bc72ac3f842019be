//! Opens the files of snapshots and ledgers, and names them in errors.

use crate::ReplayError;
use crate::format::{FormatError, LedgerFileKind, RecordReader};
use quorate_core::crypto::ClusterId;
use quorate_core::types::Seq;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

/// Bytes of the buffer of a file.
pub(crate) const BUFFER_BYTES: usize = 256 << 10;

pub(crate) type FileReader = RecordReader<BufReader<File>>;

/// A problem with a file or directory. Its sender may have chosen a name that looks like a verdict.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display().to_string().replace('\n', "\\n"))]
pub struct FileError {
    pub path: PathBuf,
    pub problem: FileProblem,
}

/// What is wrong with a file or directory.
#[derive(Debug, thiserror::Error)]
pub enum FileProblem {
    #[error("{0}: check the path, the permissions and the free space")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Format(FormatError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error("this is not a regular file: a snapshot is one file, and a ledger is a directory")]
    NotAFile,
    #[error("the directory has no ledger: create one with 'quorate ledger follow'")]
    NoSegments,
    #[error("the directory has several ledgers, {0:?}: add one of these names to the path")]
    SeveralLedgers(Vec<OsString>),
    #[error("this segment is missing, although later ones exist: restore it from a copy")]
    MissingSegment,
    #[error("{0:?} is not named like a segment, NNNNNNNN.ledger: move it out of the directory")]
    SegmentName(OsString),
    #[error("the file belongs to cluster {}: use the cluster file of that cluster", .0.0)]
    OtherCluster(ClusterId),
    #[error("this is a snapshot, not a segment of a ledger: move it out of the directory")]
    NotASegment,
    #[error("this is a segment of a ledger: run 'quorate ledger verify' on its directory")]
    NotASnapshot,
    #[error("only the snapshot of a disk may have undecided batches: the file is forged")]
    Undecided,
    #[error(
        "a file has each batch once and in order, and a snapshot has at most one state, before its \
         batches: the file is forged"
    )]
    Misplaced,
    #[error(
        "this differs from another input at number {0}, so one is forged or the history has a fork: \
         verify each alone, and then run 'quorate ledger compare'"
    )]
    Differs(Seq),
    #[error("another process appends to this ledger: stop it, or choose another directory")]
    Locked,
}

impl From<FormatError> for FileProblem {
    fn from(error: FormatError) -> FileProblem {
        match error {
            FormatError::Io(error) => FileProblem::Io(error),
            error => FileProblem::Format(error),
        }
    }
}

impl FileError {
    pub(crate) fn new(path: &Path, problem: impl Into<FileProblem>) -> FileError {
        FileError { path: path.to_owned(), problem: problem.into() }
    }

    /// Whether the contents are invalid. Otherwise they could not be read or written.
    pub fn is_invalid(&self) -> bool {
        use FileProblem::{Format, Io, Locked, NoSegments, NotAFile, Replay, SeveralLedgers};
        match &self.problem {
            Io(_) | NotAFile | NoSegments | SeveralLedgers(_) | Locked => false,
            Format(FormatError::Version(_)) => false,
            Replay(error) => !error.needs_other_release(),
            _ => true,
        }
    }
}

/// Opens a file of this cluster: a segment of a ledger, or else a snapshot.
pub(crate) fn open(
    path: &Path,
    cluster: ClusterId,
    is_segment: bool,
) -> Result<FileReader, FileError> {
    let open = || {
        // Opening a pipe would block.
        if !path.metadata()?.is_file() {
            return Err(FileProblem::NotAFile);
        }
        let reader = RecordReader::new(BufReader::with_capacity(BUFFER_BYTES, File::open(path)?))?;
        let header = reader.header();
        match (header.kind == LedgerFileKind::Ledger, is_segment) {
            _ if header.cluster != cluster => Err(FileProblem::OtherCluster(header.cluster)),
            (true, false) => Err(FileProblem::NotASnapshot),
            (false, true) => Err(FileProblem::NotASegment),
            _ => Ok(reader),
        }
    };
    open().map_err(|problem| FileError::new(path, problem))
}
