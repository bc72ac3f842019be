//! The session file: stores a client's request numbers between runs.
//!
//! Each client identity has one file, locked while in use. Two sessions at once would use the same
//! numbers for different operations, and acknowledge each other's.
//!
//! A number is on disk *before* it is used. To write seldom, the client reserves numbers ahead, and
//! more at a time the more it uses. A crash skips the unused ones, which does no harm.
//!
//! If the file is missing, damaged or of another cluster, the session asks the replicas for its
//! numbers (see [`quorate_session::resume`]). The file has no numbers until the session has skipped all numbers
//! that earlier sessions may have used (CL-9). If the session ends before that, the next one asks again.
//!
//! Only its owner may open the file, because each process that can open it can lock it. The file
//! does not have the session id: each run draws a new one, so a copied or restored file causes no
//! confusion between sessions (CL-2).

use quorate_core::crypto::ClusterId;
use quorate_core::types::{ClientId, RequestNumber};
use quorate_session::Start;
use rustix::fs::OFlags;
use std::fs::{File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Maximum numbers reserved ahead.
const MAX_RESERVED: u64 = 64;

/// Pause between two attempts to lock the file.
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// Permissions of the file: its owner may read and write it.
const PRIVATE: u32 = 0o600;

/// Size of the file in bytes: one line, written at once.
const BYTES: usize = 192;

/// Why the session file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SessionFileError {
    /// Another process uses the file.
    #[error(
        "the session file {} is in use: another process runs as this client; wait for it to end, \
         or use the configuration of another client",
        path.display()
    )]
    InUse {
        /// The path of the file.
        path: PathBuf,
    },
    /// Reading or writing the file failed.
    #[error(
        "the session file {} cannot be read or written ({error}); check its directory and \
         permissions",
        path.display()
    )]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
}

/// A locked session file.
#[derive(Debug)]
pub(super) struct SessionFile {
    path: PathBuf,
    file: File,
    cluster: ClusterId,
    client: ClientId,
    /// The highest number that later sessions will not use. `None` if the file has no numbers.
    reserved: Option<u64>,
    /// How many numbers to reserve ahead next time.
    ahead: u64,
}

impl SessionFile {
    /// Opens and locks the file, and reads the numbers for the next session. Waits up to `timeout`
    /// if another process uses it.
    pub(super) fn open(
        path: &Path,
        cluster: ClusterId,
        client: ClientId,
        timeout: Duration,
    ) -> Result<(SessionFile, Start), SessionFileError> {
        let io = |error| SessionFileError::Io { path: path.to_owned(), error };
        let file = open_private(path).map_err(io)?;
        let deadline = Instant::now() + timeout;
        loop {
            match file.try_lock() {
                Ok(()) => break,
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    std::thread::sleep(LOCK_RETRY);
                }
                Err(TryLockError::WouldBlock) => {
                    return Err(SessionFileError::InUse { path: path.to_owned() });
                }
                Err(TryLockError::Error(error)) => return Err(io(error)),
            }
        }
        // If the file is new, its name must be durable too.
        let folder = path.parent().filter(|folder| *folder != Path::new(""));
        let synced =
            File::open(folder.unwrap_or(Path::new("."))).and_then(|folder| folder.sync_all());
        synced.map_err(io)?;
        let mut opened =
            SessionFile { path: path.to_owned(), file, cluster, client, reserved: None, ahead: 0 };
        let start = opened.read().map_err(io)?;
        if let Start::Continue { used, .. } = start {
            opened.reserved = Some(used.0);
        }
        Ok((opened, start))
    }

    /// Whether [`SessionFile::reserve`] has nothing to write.
    pub(super) fn covers(&self, start: Start) -> bool {
        match start {
            Start::Continue { used, .. } => Some(used.0) <= self.reserved,
            Start::New | Start::Lost => self.reserved.is_none(),
        }
    }

    /// Makes sure that no later session uses the numbers up to `start`. Must be called before a
    /// request with them is sent.
    pub(super) fn reserve(&mut self, start: Start) -> Result<(), SessionFileError> {
        let Start::Continue { used, executed } = start else { return self.clear() };
        if self.covers(start) {
            return Ok(());
        }
        let reserved = used.0.saturating_add(self.ahead);
        self.ahead = (2 * self.ahead + 1).min(MAX_RESERVED);
        // A write that fails may still leave numbers in the file.
        self.reserved.get_or_insert(0);
        self.write(RequestNumber(reserved), executed)?;
        self.reserved = Some(reserved);
        Ok(())
    }

    /// Saves the numbers that were really used, at the end of a session.
    pub(super) fn save(&mut self, start: Start) -> Result<(), SessionFileError> {
        match start {
            Start::Continue { used, executed } => self.write(used, executed),
            Start::New | Start::Lost => self.clear(),
        }
    }

    /// Removes the numbers from the file. The next session asks the replicas.
    fn clear(&mut self) -> Result<(), SessionFileError> {
        if self.reserved.is_none() {
            return Ok(());
        }
        let emptied = self.file.set_len(0).and_then(|()| self.file.sync_data());
        emptied.map_err(|error| SessionFileError::Io { path: self.path.clone(), error })?;
        self.reserved = None;
        Ok(())
    }

    /// Makes all later writes fail.
    #[cfg(test)]
    pub(super) fn make_read_only(&mut self) {
        self.file = File::open(&self.path).expect("the file exists");
    }

    fn line(&self, used: RequestNumber, executed: RequestNumber) -> String {
        let (cluster, client) = (self.cluster.0, self.client);
        let line = format!("cluster {cluster} client {client} used {used} executed {executed}");
        let line = format!("{line} checksum {:08x}", crc32fast::hash(line.as_bytes()));
        format!("{line:<width$}\n", width = BYTES - 1)
    }

    fn write(&self, used: RequestNumber, executed: RequestNumber) -> Result<(), SessionFileError> {
        let line = self.line(used, executed);
        let written = self.file.write_all_at(line.as_bytes(), 0);
        let written = written.and_then(|()| self.file.sync_data());
        written.map_err(|error| SessionFileError::Io { path: self.path.clone(), error })
    }

    fn read(&self) -> io::Result<Start> {
        let mut bytes = [0; BYTES];
        match self.file.read_exact_at(&mut bytes, 0) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(Start::Lost),
            Err(error) => return Err(error),
        }
        Ok(self.parse(&bytes).unwrap_or(Start::Lost))
    }

    fn parse(&self, bytes: &[u8]) -> Option<Start> {
        let mut words = std::str::from_utf8(bytes).ok()?.split_ascii_whitespace();
        let mut field = |name: &str| (words.next()? == name).then(|| words.next()).flatten();
        let is_ours = field("cluster")? == self.cluster.0.to_string()
            && field("client")? == self.client.to_string();
        let used = RequestNumber(field("used")?.parse().ok()?);
        let executed = RequestNumber(field("executed")?.parse().ok()?);
        let is_intact = bytes == self.line(used, executed).as_bytes();
        (is_ours && is_intact && executed <= used).then_some(Start::Continue { used, executed })
    }
}

/// Opens or creates a regular file that only its owner may open. Follows no symbolic link.
fn open_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(PRIVATE);
    let file = options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path)?;
    let found = file.metadata()?;
    if !found.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    if found.mode() & 0o777 != PRIVATE {
        file.set_permissions(Permissions::from_mode(PRIVATE))?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Digest;

    const CLUSTER: ClusterId = ClusterId(Digest([7; 32]));

    fn at(used: u64, executed: u64) -> Start {
        Start::Continue { used: RequestNumber(used), executed: RequestNumber(executed) }
    }

    fn open(path: &Path) -> (SessionFile, Start) {
        SessionFile::open(path, CLUSTER, ClientId(3), Duration::ZERO).expect("the file is unlocked")
    }

    #[test]
    fn next_session_starts_with_saved_numbers() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("session");
        let (mut file, start) = open(&path);
        assert_eq!(start, Start::Lost);
        file.save(at(5, 4)).expect("a disk");
        drop(file);
        assert_eq!(open(&path).1, at(5, 4));
    }

    #[test]
    fn crash_skips_reserved_numbers_and_reuses_none() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("session");
        let (mut file, _) = open(&path);
        for used in 1..100 {
            file.reserve(at(used, used - 1)).expect("a disk");
        }
        drop(file);
        let Start::Continue { used, .. } = open(&path).1 else { panic!("the numbers are lost") };
        assert!((99..99 + MAX_RESERVED).contains(&used.0), "{used}");
    }

    #[test]
    fn first_request_reserves_no_numbers_ahead() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("session");
        let (mut file, _) = open(&path);
        file.reserve(at(1, 0)).expect("a disk");
        drop(file);
        assert_eq!(open(&path).1, at(1, 0));
    }

    #[test]
    fn crash_after_lost_numbers_makes_next_session_ask_replicas() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("session");
        open(&path).0.save(at(500, 499)).expect("a disk");
        open(&path).0.reserve(Start::Lost).expect("a disk");
        assert_eq!(open(&path).1, Start::Lost);
    }

    #[test]
    fn numbers_learned_from_replicas_replace_higher_ones() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("session");
        let (mut file, _) = open(&path);
        for start in [at(500, 499), Start::Lost, at(5, 4)] {
            file.reserve(start).expect("a disk");
        }
        drop(file);
        assert_eq!(open(&path).1, at(6, 4), "one number is reserved ahead");
    }

    #[test]
    fn session_file_in_use_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("session");
        let (_locked, _) = open(&path);
        let second = SessionFile::open(&path, CLUSTER, ClientId(3), Duration::ZERO);
        assert!(matches!(second, Err(SessionFileError::InUse { .. })));
    }

    #[test]
    fn session_file_is_private() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("session");
        let mode = || std::fs::metadata(&path).expect("the file exists").mode() & 0o777;
        drop(open(&path));
        assert_eq!(mode(), 0o600);
        std::fs::set_permissions(&path, Permissions::from_mode(0o666)).expect("our own file");
        drop(open(&path));
        assert_eq!(mode(), 0o600, "an existing file becomes private");
    }

    #[test]
    fn session_file_behind_symbolic_link_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, target) = (folder.path().join("session"), folder.path().join("target"));
        std::fs::write(&target, "something else").expect("a disk");
        std::os::unix::fs::symlink(&target, &path).expect("a disk");
        let opened = SessionFile::open(&path, CLUSTER, ClientId(3), Duration::ZERO);
        assert!(matches!(opened, Err(SessionFileError::Io { .. })), "{opened:?}");
    }

    #[test]
    fn numbers_in_damaged_file_are_ignored() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("session");
        let (mut file, _) = open(&path);
        file.save(at(5, 4)).expect("a disk");
        drop(file);
        let intact = std::fs::read(&path).expect("the file exists");
        for at in (0..intact.len()).filter(|at| intact[*at] != b' ') {
            let mut damaged = intact.clone();
            damaged[at] ^= 1;
            std::fs::write(&path, &damaged).expect("a disk");
            assert_eq!(open(&path).1, Start::Lost, "byte {at}");
        }
    }

    #[test]
    fn numbers_in_truncated_file_or_of_another_client_are_ignored() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("session");
        let (mut file, _) = open(&path);
        file.save(at(5, 4)).expect("a disk");
        drop(file);
        let other =
            SessionFile::open(&path, CLUSTER, ClientId(4), Duration::ZERO).expect("unlocked");
        assert_eq!(other.1, Start::Lost);
        drop(other);
        let intact = std::fs::read(&path).expect("the file exists");
        for length in 0..intact.len() {
            std::fs::write(&path, &intact[..length]).expect("a disk");
            assert_eq!(open(&path).1, Start::Lost, "{length} bytes");
        }
    }
}
