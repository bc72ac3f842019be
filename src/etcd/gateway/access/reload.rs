//! Follows changes of files, so that a renewed certificate or a removed user needs no restart.
//!
//! It polls, because that also works where notifications do not: Kubernetes replaces a Secret by
//! changing a link further up the path.

use super::ServeError;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A failure is repeated in the log, because the operator may believe that a user is locked out.
const POLLS_BETWEEN_ATTEMPTS: u32 = 60;

/// The latest usable contents of some files.
pub(super) struct Reloaded<T>(watch::Receiver<Arc<T>>);

impl<T> Clone for Reloaded<T> {
    fn clone(&self) -> Reloaded<T> {
        Reloaded(self.0.clone())
    }
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Loads the files now, and after each change until the last clone is dropped.
    pub(super) fn start(
        paths: Vec<PathBuf>,
        load: impl Fn() -> Result<T, ServeError> + Send + 'static,
    ) -> Result<Reloaded<T>, ServeError> {
        // Taken before the files are read, so that a change in between is noticed.
        let changes = Changes::since(stamps(&paths));
        let (sender, receiver) = watch::channel(Arc::new(load()?));
        std::thread::Builder::new()
            .name("reload".to_owned())
            .spawn(move || follow(&paths, changes, load, &sender))
            .map_err(ServeError::Thread)?;
        Ok(Reloaded(receiver))
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.0.borrow())
    }

    /// Waits until the contents, now or later, meet a condition.
    pub(super) async fn until(&self, mut condition: impl FnMut(&T) -> bool) {
        let mut contents = self.0.clone();
        loop {
            let current = Arc::clone(&contents.borrow_and_update());
            if condition(&current) {
                return;
            }
            if contents.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

fn follow<T>(
    paths: &[PathBuf],
    mut changes: Changes,
    load: impl Fn() -> Result<T, ServeError>,
    sender: &watch::Sender<Arc<T>>,
) {
    while !sender.is_closed() {
        std::thread::sleep(POLL_INTERVAL);
        if !changes.is_load_due(stamps(paths)) {
            continue;
        }
        match load() {
            Ok(contents) => {
                sender.send_replace(Arc::new(contents));
                tracing::info!(files = ?paths, "reloaded");
            }
            Err(error) => {
                changes.polls_until_retry = Some(POLLS_BETWEEN_ATTEMPTS);
                tracing::error!(files = ?paths, "a change has no effect, and the earlier contents of all these files apply: {error}");
            }
        }
    }
}

/// Differs after any change of a file, its permissions, or a link that leads to it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

impl Stamp {
    fn of(path: &Path) -> Option<Stamp> {
        let file = path.metadata().ok()?;
        let changed = (file.ctime(), file.ctime_nsec());
        Some(Stamp { inode: file.ino(), bytes: file.len(), changed })
    }
}

fn stamps(paths: &[PathBuf]) -> Vec<Option<Stamp>> {
    paths.iter().map(|path| Stamp::of(path)).collect()
}

/// Decides when to load the files.
struct Changes {
    loaded: Vec<Option<Stamp>>,
    last_seen: Vec<Option<Stamp>>,
    /// Whether the last poll has put a change off.
    has_waited: bool,
    polls_until_retry: Option<u32>,
}

impl Changes {
    fn since(loaded: Vec<Option<Stamp>>) -> Changes {
        Changes { last_seen: loaded.clone(), loaded, has_waited: false, polls_until_retry: None }
    }

    fn is_load_due(&mut self, seen: Vec<Option<Stamp>>) -> bool {
        // `cp` empties a file before it writes it, and loading that state would remove all users.
        // But we wait only once, or a stream of changes would put a removal off for ever.
        let is_changing = seen != self.last_seen;
        self.last_seen.clone_from(&seen);
        self.has_waited = is_changing && !self.has_waited;
        if self.has_waited {
            return false;
        }
        self.polls_until_retry = self.polls_until_retry.map(|polls| polls - 1);
        if seen == self.loaded && self.polls_until_retry != Some(0) {
            return false;
        }
        self.loaded = seen;
        self.polls_until_retry = None;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_of(bytes: u64) -> Vec<Option<Stamp>> {
        vec![Some(Stamp { inode: 1, bytes, changed: (0, 0) })]
    }

    #[test]
    fn change_is_loaded_at_the_next_poll_even_if_more_follow() {
        let mut changes = Changes::since(file_of(10));
        let loads = [10, 0, 20, 20, 21, 22, 22].map(|bytes| changes.is_load_due(file_of(bytes)));
        assert_eq!(loads, [false, false, true, false, false, true, false]);
    }

    #[test]
    fn failed_load_is_repeated_without_a_change() {
        let mut changes = Changes::since(file_of(10));
        changes.polls_until_retry = Some(2);
        let loads = [10, 10, 10].map(|bytes| changes.is_load_due(file_of(bytes)));
        assert_eq!(loads, [false, true, false]);
    }
}
