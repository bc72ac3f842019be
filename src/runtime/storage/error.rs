//! Storage errors, as an operator reads them.

use quorate_core::types::ReplicaId;
use rustix::io::Errno;
use std::io;
use std::path::{Path, PathBuf};

/// Advice for data that can no longer be used.
const RECOVER: &str = "check the disk, move everything out of the data directory, run \
     'quorate member recover', and start this replica: it fetches the state from the other replicas. \
     Recover one replica at a time";

/// A failed operation on the data directory.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The disk is full or read-only.
    ///
    /// Nothing is lost, and the operation may be tried again.
    #[error("{}", describe_full(path, error))]
    Full {
        /// The file that could not be written.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The user that runs this replica lacks permission.
    #[error(
        "{} cannot be used ({error}): make it writable for the user that runs this replica, and \
         start the node again",
        path.display()
    )]
    NotPermitted {
        /// The file that could not be used.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The process or the system has too many open files.
    #[error(
        "{} cannot be opened ({error}), because no file descriptor is left: start the node again, and raise \
         'ulimit -n' (LimitNOFILE= in systemd) or fs.file-max if this recurs",
        path.display()
    )]
    OutOfFiles {
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// Other users can access the directory.
    #[error(
        "other users can access the data directory {} (mode {mode:03o}), which holds the whole \
         state: run `chmod 700 {}`, or set 'data' in the replica's file to a new directory",
        path.display(),
        path.display()
    )]
    OpenToOthers {
        /// The data directory.
        path: PathBuf,
        mode: u32,
    },
    /// Another user owns the directory.
    #[error(
        "the data directory {} belongs to user {owner}, but this process runs as user {ours}: \
         run the node as its owner, or change the owner with chown",
        path.display()
    )]
    OtherOwner {
        /// The data directory.
        path: PathBuf,
        owner: u32,
        /// The user that runs this process.
        ours: u32,
    },
    /// The path of the data directory is not a directory.
    #[error(
        "{} is not a directory: move it away, or set 'data' in the replica's file to another path",
        path.display()
    )]
    NotADirectory { path: PathBuf },
    /// No directory can be created at this path.
    #[error(
        "{} cannot be created ({error}): set 'data' in the replica's file to a directory on a disk",
        path.display()
    )]
    NoPlace {
        /// The path of the data directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The disk failed. The latest writes may be lost, and nothing is written until a restart.
    #[error(
        "{doing} {} failed: {error}; the disk may be failing: check it, then start the node again",
        path.display()
    )]
    Failed {
        /// The operation.
        doing: &'static str,
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// An earlier error stopped all writing.
    #[error("writing stopped after an earlier error: {0}")]
    Stopped(String),
    /// A file does not contain the written data.
    #[error("{} is damaged at byte {offset}: {what}; {RECOVER}", path.display())]
    Damaged {
        path: PathBuf,
        /// Position of the damage in the file.
        offset: u64,
        /// Description of the damage.
        what: String,
    },
    /// A required file is missing.
    #[error("{} is missing: {why}; restore it if it was moved, otherwise {RECOVER}", path.display())]
    Missing {
        /// The missing file.
        path: PathBuf,
        /// The reason why it is required.
        why: String,
    },
    /// An earlier start has found that the log lost data.
    #[error(
        "an earlier start found that {} lost data or is an old copy, so this replica must not vote \
         with it: stop any other process with its keys, {RECOVER}",
        path.display()
    )]
    RolledBack {
        /// The data directory.
        path: PathBuf,
    },
    /// A state in memory has a value that does not match its digest (ST-14). The states that were
    /// waiting are dropped, and the replica must fetch another one.
    #[error("a value of the state does not match its digest")]
    WrongValue,
    /// The state database cannot be read. This normally starts a repair, so callers see the error
    /// only if the repair fails in the same way.
    #[error(
        "{} cannot be read: {why}; the disk may be failing: check it, then start the node again",
        path.display()
    )]
    Unreadable {
        /// The file of the states.
        path: PathBuf,
        /// The error of the database.
        why: String,
    },
    /// The data belongs to another replica.
    #[error(
        "{} belongs to replica {replica} of the cluster {cluster}, not to this one: check \
         'data' in the replica's file, and the cluster file",
        path.display()
    )]
    Foreign {
        path: PathBuf,
        /// Its owner.
        replica: ReplicaId,
        /// The owner's cluster, abbreviated.
        cluster: String,
    },
    /// Another version of this program wrote the data.
    #[error(
        "{}: this file has format {found}, but this binary reads format {expected}: another release \
         wrote it. Use that release",
        path.display()
    )]
    OtherVersion {
        path: PathBuf,
        /// The version found.
        found: u32,
        /// The supported version.
        expected: u32,
    },
    /// Another process uses the directory.
    #[error(
        "the data directory {} is in use by {holder}: stop that process, or set 'data' in the \
         replica's file to another directory if this is another replica",
        path.display()
    )]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The other process.
        holder: String,
    },
    /// A record exceeds the size limit.
    #[error("a record of {bytes} bytes exceeds the limit of {limit}; nothing was written")]
    TooLarge {
        /// Bytes of the record.
        bytes: usize,
        /// Maximum bytes of a record.
        limit: usize,
    },
}

impl StorageError {
    /// Whether the operation can succeed once there is room.
    pub fn is_full(&self) -> bool {
        matches!(self, StorageError::Full { .. })
    }

    /// Whether a sync failed for lack of space. The replica must end, and can start when there is
    /// room.
    pub fn ended_for_lack_of_space(&self) -> bool {
        matches!(self, StorageError::Failed { error, .. } if is_out_of_space(error))
    }

    /// Whether the file system is read-only.
    pub fn is_read_only(&self) -> bool {
        let kind = io::ErrorKind::ReadOnlyFilesystem;
        matches!(self, StorageError::Full { error, .. } if error.kind() == kind)
    }

    /// The error of an operation that may be retried if the disk is full.
    pub(super) fn from_io(doing: &'static str, path: &Path, error: io::Error) -> StorageError {
        if is_out_of_space(&error) {
            StorageError::Full { path: path.to_owned(), error }
        } else {
            StorageError::fatal(doing, path, error)
        }
    }

    /// The error of an operation that must not be retried, such as a sync.
    pub(super) fn fatal(doing: &'static str, path: &Path, error: io::Error) -> StorageError {
        let path = path.to_owned();
        if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) {
            return StorageError::OutOfFiles { path, error };
        }
        match error.kind() {
            io::ErrorKind::PermissionDenied => StorageError::NotPermitted { path, error },
            _ => StorageError::Failed { doing, path, error },
        }
    }
}

/// Says what the storage was doing when an I/O operation failed.
pub(crate) trait IoResult<T> {
    /// For an operation that must not be retried, such as a sync.
    fn or_fatal(self, doing: &'static str, path: &Path) -> Result<T, StorageError>;

    /// For an operation that may be retried if the disk is full.
    fn or_full_or_fatal(self, doing: &'static str, path: &Path) -> Result<T, StorageError>;
}

impl<T> IoResult<T> for io::Result<T> {
    fn or_fatal(self, doing: &'static str, path: &Path) -> Result<T, StorageError> {
        self.map_err(|error| StorageError::fatal(doing, path, error))
    }

    fn or_full_or_fatal(self, doing: &'static str, path: &Path) -> Result<T, StorageError> {
        self.map_err(|error| StorageError::from_io(doing, path, error))
    }
}

/// Describes why the file cannot be written, and the fix.
fn describe_full(path: &Path, error: &io::Error) -> String {
    let path = path.display();
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => format!(
            "{path} cannot be written ({error}): its file system is read-only, perhaps after disk \
             errors; check the disk and mount it writable"
        ),
        io::ErrorKind::QuotaExceeded => {
            format!("no room to write {path} ({error}): free some space, or raise the quota")
        }
        _ => format!("no room to write {path} ({error}): free some space on its file system"),
    }
}

/// Whether the disk is full or read-only.
pub(super) fn is_out_of_space(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem)
}

/// Whether the file's content is invalid: it is damaged, or not a state database.
pub(super) fn is_corruption(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    matches!(error.kind(), InvalidData | UnexpectedEof)
}

/// Whether a read failed because the disk has lost the data. File systems with checksums of their
/// own report a mismatch in the same ways.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    match Errno::from_io_error(error) {
        Some(Errno::IO | Errno::BADMSG) => true,
        #[cfg(target_os = "linux")]
        Some(Errno::NODATA | Errno::UCLEAN) => true,
        _ => false,
    }
}
