//! The file in the data directory that names the service whose data this is.
//!
//! The protocol cannot tell one service from another. A binary with the wrong one would execute the
//! log in its own way, and go on voting with that state until the next checkpoint.

use crate::NodeError;
use std::io::Write;
use std::path::{Path, PathBuf};

pub(super) struct ServiceFile {
    path: PathBuf,
    name: &'static str,
    exists: bool,
}

impl ServiceFile {
    /// Fails if the data belongs to another service. A new directory has no such file yet, and
    /// neither has one of release 0.7.
    pub(super) fn check(data: &Path, name: &'static str) -> Result<ServiceFile, NodeError> {
        let path = data.join("service");
        let found = match std::fs::read(&path) {
            Err(error) if path.exists() => Some(format!("an unknown one: {error}").into_bytes()),
            found => found.ok(),
        };
        match found.as_deref().map(<[u8]>::trim_ascii) {
            Some(found) if found != name.trim_ascii().as_bytes() => {
                let found = found.escape_ascii().to_string();
                Err(NodeError::OtherService { path, found, own: name })
            }
            _ => Ok(ServiceFile { path, name, exists: found.is_some() }),
        }
    }

    /// Claims the directory, once the replica has started from it.
    pub(super) fn create(self) {
        // A full disk must not keep a replica down that could otherwise run.
        if !self.exists
            && let Err(error) = quorate_os::durable::replace_private(&self.path, |file| {
                writeln!(file, "{}", self.name)
            })
        {
            tracing::warn!(%error, "cannot write {}: the next start tries again", self.path.display());
        }
    }
}
