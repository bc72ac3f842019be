//! Follows changes of files, so that a renewed certificate or a removed user needs no restart.
//!
//! It polls, because that also works where notifications do not: Kubernetes replaces a Secret by
//! changing a link further up the path.

use super::ServeError;
use crate::state_machine::access::{Changes, POLL_INTERVAL, Stamp};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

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
                changes.on_failed_load();
                tracing::error!(files = ?paths, "a change has no effect, and the earlier contents of all these files apply: {error}");
            }
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::fs;
    use std::time::Duration;

    /// A certificate may be revoked during its handshake, before anybody waits for that.
    #[test]
    fn wait_sees_the_current_contents() {
        let (sender, receiver) = watch::channel(Arc::new("valid"));
        let reloaded = Reloaded(receiver);
        let is_revoked = || reloaded.until(|state| *state == "revoked").now_or_never().is_some();
        assert!(!is_revoked());
        sender.send_replace(Arc::new("revoked"));
        assert!(is_revoked());
    }

    /// The model cannot see the order in which this module looks at a file and reads it.
    #[tokio::test]
    async fn change_during_a_load_is_loaded_too() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        std::os::unix::fs::symlink("file", &link).unwrap();
        fs::write(&link, "").unwrap();
        let load = {
            let link = link.clone();
            move || {
                let version: u8 = fs::read_to_string(&link)?.parse().unwrap_or(0);
                fs::write(&link, (version + 1).to_string())?;
                if version == 2 {
                    Err(std::io::Error::other("unusable").into())
                } else {
                    Ok(version)
                }
            }
        };
        let reloaded = Reloaded::start(vec![link], load).unwrap();
        let third = reloaded.until(|version| *version >= 3);
        tokio::time::timeout(Duration::from_secs(120), third).await.expect("each change is loaded");
    }
}
