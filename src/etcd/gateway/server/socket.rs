//! A Unix socket that only its owner, and perhaps one group, can use.
//!
//! Any local user can connect to a port on loopback, and can listen on it while the gateway is
//! stopped. For a socket, its mode prevents the first, and those of its directories the second.

use nix::unistd::Group;
use rustix::process::geteuid;
use std::fs::{self, File, Metadata, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use tokio::net::{UnixListener, UnixSocket, UnixStream};

const WRITABLE_BY_OTHERS: u32 = 0o022;

/// In such a directory, users can remove only their own entries.
const STICKY: u32 = 0o1000;

/// The limit of macOS. That of Linux is a little higher.
const MAX_PATH_BYTES: usize = 103;

/// Connections that wait to be accepted. Beyond them, a Unix socket refuses new ones at once.
const BACKLOG: u32 = 4_096;

/// Why a gateway cannot listen on a Unix socket.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Clients could not connect to this path.
    #[error(
        "clients cannot reach a socket at {0:?}: choose a path of at most {MAX_PATH_BYTES} bytes, \
         made of letters, digits and characters of /-_.@+"
    )]
    Path(PathBuf),
    /// Other users can change this directory.
    #[error(
        "other users can write to {0:?}, so they could put a socket of their own in the gateway's \
         place: choose a directory that only its owner can write, such as your home"
    )]
    SharedDirectory(PathBuf),
    /// A directory or a link on the way belongs to another user.
    #[error(
        "{0:?} belongs to another user, who could put a socket of their own in the gateway's place: \
         choose a path that only root and the gateway's user can change"
    )]
    ForeignDirectory(PathBuf),
    /// Another process has the socket.
    #[error("another process listens at {0:?}: stop it, or choose another path")]
    InUse(PathBuf),
    /// The path names something else.
    #[error("{0:?} exists, and is no socket: choose another path")]
    NoSocket(PathBuf),
    /// The group does not exist.
    #[error("there is no group {0:?}: create it with 'groupadd', or give its number")]
    UnknownGroup(String),
    /// The gateway's user is not in the group.
    #[error("cannot give the socket to its group ({0}): add the gateway's user to that group")]
    Group(io::Error),
    /// The system has refused something else.
    #[error(
        "cannot create {path:?} ({error}): check that its directory exists, and that \
         the gateway's user can write to both"
    )]
    Io { path: PathBuf, error: io::Error },
}

/// A listening socket. Dropping it removes its file.
pub struct PrivateSocket {
    pub(super) listener: UnixListener,
    pub(super) claim: PathLock,
}

/// The sole right to a path. The system ends it with the process, even after SIGKILL.
pub(super) struct PathLock {
    path: PathBuf,
    /// The lock file is never removed. Otherwise one gateway could hold the lock on the removed
    /// file while another locks a new file with the same name.
    lock: File,
}

impl Drop for PathLock {
    fn drop(&mut self) {
        // If the directory was replaced, the path may be another gateway's by now.
        let id = |file: io::Result<Metadata>| file.ok().map(|file| (file.dev(), file.ino()));
        if id(self.lock.metadata()) == id(fs::metadata(lock_path(&self.path))) {
            // If the socket's file cannot be removed, the next gateway replaces it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl PrivateSocket {
    /// Listens at a path, for this process's user, and for a group if one is named or numbered. Replaces
    /// the socket of a process that has died.
    pub async fn bind(path: &Path, group: Option<&str>) -> Result<PrivateSocket, SocketError> {
        let path = &std::path::absolute(path).map_err(failure_at(path))?;
        let failure = failure_at(path);
        require_usable_in_url(path)?;
        let group = group.map(group_id).transpose()?;
        require_private_directory(path)?;
        let claim = claim(path).await?;

        // Nobody can connect before `listen`, so the mode that the umask gives the socket does no
        // harm.
        let socket = UnixSocket::new_stream().map_err(&failure)?;
        socket.bind(path).map_err(&failure)?;
        if group.is_some() {
            // The group's rights would otherwise go to all whom the directory's default ACL names.
            quorate_os::remove_acl(path).map_err(&failure)?;
            chown(path, None, group).map_err(SocketError::Group)?;
        }
        let mode = if group.is_some() { 0o660 } else { 0o600 };
        fs::set_permissions(path, Permissions::from_mode(mode)).map_err(&failure)?;
        Ok(PrivateSocket { listener: socket.listen(BACKLOG).map_err(&failure)?, claim })
    }

    /// The endpoint for clients of etcd.
    pub fn url(&self) -> String {
        format!("unix://{}", self.claim.path.display())
    }
}

fn lock_path(socket: &Path) -> PathBuf {
    format!("{}.lock", socket.display()).into()
}

fn failure_at(path: &Path) -> impl Fn(io::Error) -> SocketError {
    move |error| SocketError::Io { path: path.to_owned(), error }
}

/// Clients get the path in the list of members, and do not agree on how to unescape it.
fn require_usable_in_url(path: &Path) -> Result<(), SocketError> {
    let is_plain = |character: char| character.is_alphanumeric() || "/-_.@+".contains(character);
    let is_usable = |text: &str| text.len() <= MAX_PATH_BYTES && text.chars().all(is_plain);
    if path.to_str().is_some_and(is_usable) {
        Ok(())
    } else {
        Err(SocketError::Path(path.to_owned()))
    }
}

fn group_id(name: &str) -> Result<u32, SocketError> {
    let named = Group::from_name(name).ok().flatten().map(|group| group.gid.as_raw());
    // For `chown`, the highest number means "keep the group".
    let numbered = name.parse().ok().filter(|number| *number != u32::MAX);
    named.or(numbered).ok_or_else(|| SocketError::UnknownGroup(name.to_owned()))
}

/// Requires that only this user and root can change where the socket's path leads.
fn require_private_directory(socket: &Path) -> Result<(), SocketError> {
    let directory = socket.parent().ok_or_else(|| SocketError::NoSocket(socket.to_owned()))?;

    // The sticky bit is not enough for the socket's own directory, because another user could take
    // the socket's name while the gateway is stopped.
    if fs::metadata(directory).map_err(failure_at(socket))?.mode() & WRITABLE_BY_OTHERS != 0 {
        return Err(SocketError::SharedDirectory(directory.to_owned()));
    }
    require_private_way(directory, socket)
}

/// Goes down from the root, so that nobody else can change what has been checked.
fn require_private_way(directory: &Path, socket: &Path) -> Result<(), SocketError> {
    let mut way = PathBuf::new();
    for component in directory.components() {
        let next = way.join(component);
        let entry = fs::symlink_metadata(&next).map_err(failure_at(socket))?;
        if ![0, geteuid().as_raw()].contains(&entry.uid()) {
            return Err(SocketError::ForeignDirectory(next));
        }
        if entry.is_symlink() {
            let target = fs::read_link(&next).map_err(failure_at(socket))?;
            require_private_way(&way.join(target), socket)?;
        } else if entry.mode() & WRITABLE_BY_OTHERS != 0 && entry.mode() & STICKY == 0 {
            return Err(SocketError::SharedDirectory(next));
        }
        way = next;
    }
    Ok(())
}

/// Frees the path, unless somebody listens there. Without the lock, two gateways that start together
/// could both find a dead socket, and the second would remove the new one of the first.
async fn claim(path: &Path) -> Result<PathLock, SocketError> {
    if fs::symlink_metadata(path).is_ok_and(|entry| !entry.file_type().is_socket()) {
        return Err(SocketError::NoSocket(path.to_owned()));
    }
    let failure = failure_at(path);
    let in_use = || SocketError::InUse(path.to_owned());
    let lock_path = lock_path(path);
    let lock = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&lock_path)
        .map_err(failure_at(&lock_path))?;
    lock.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => in_use(),
        TryLockError::Error(error) => failure(error),
    })?;

    // Other programs, such as etcd, do not take the lock.
    match UnixStream::connect(path).await.map_err(|error| error.kind()) {
        Err(ErrorKind::NotFound) => {}
        Err(ErrorKind::ConnectionRefused) => fs::remove_file(path).map_err(&failure)?,
        Ok(_) | Err(ErrorKind::WouldBlock) => return Err(in_use()),
        Err(kind) => return Err(failure(kind.into())),
    }
    Ok(PathLock { path: path.to_owned(), lock })
}

/// `tests/external/etcd/socket.sh` has the tests with other users and real clients.
#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn private_directory() -> tempfile::TempDir {
        tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in("/tmp")
            .unwrap()
    }

    async fn refusal(path: &Path) -> SocketError {
        PrivateSocket::bind(path, None).await.err().expect("it is refused")
    }

    #[tokio::test]
    async fn only_a_dead_socket_is_replaced() {
        let directory = private_directory();
        let path = directory.path().join("socket");
        let other_program = UnixListener::bind(&path).unwrap();
        assert!(matches!(refusal(&path).await, SocketError::InUse(_)));
        drop(other_program);

        let PrivateSocket { listener, claim } = PrivateSocket::bind(&path, None).await.unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        // Like a gateway that is about to listen.
        drop(listener);
        assert!(matches!(refusal(&path).await, SocketError::InUse(_)));
        assert!(path.exists());
        drop(claim);
        assert!(!path.exists());

        fs::write(&path, "precious").unwrap();
        assert!(matches!(refusal(&path).await, SocketError::NoSocket(_)));
        assert_eq!(fs::read(&path).unwrap(), b"precious");
    }

    #[tokio::test]
    async fn socket_of_a_successor_is_not_removed() {
        let directory = private_directory();
        let path = directory.path().join("socket");
        let first = PrivateSocket::bind(&path, None).await.unwrap();
        fs::remove_file(&path).unwrap();
        fs::remove_file(lock_path(&path)).unwrap();
        let _second = PrivateSocket::bind(&path, None).await.unwrap();
        drop(first);
        assert!(path.exists());
    }

    #[tokio::test]
    async fn path_that_others_could_redirect_is_refused() {
        let directory = private_directory();
        let at = |path: &str| directory.path().join(path);
        for (name, mode) in
            [("sticky", 0o1777), ("sticky/own", 0o755), ("team", 0o775), ("team/own", 0o700)]
        {
            fs::create_dir(at(name)).unwrap();
            fs::set_permissions(at(name), Permissions::from_mode(mode)).unwrap();
        }
        symlink("sticky/own", at("safe")).unwrap();
        symlink("../safe", at("team/link")).unwrap();
        symlink("team/link/", at("detour")).unwrap();
        for name in ["sticky", "team", "team/own", "detour"] {
            let error = refusal(&at(name).join("socket")).await;
            assert!(matches!(error, SocketError::SharedDirectory(_)), "{name}: {error}");
        }
        PrivateSocket::bind(&at("safe/socket"), None).await.unwrap();
    }
}
