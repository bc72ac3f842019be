//! What is damaged in a data directory, and what was repaired (ST-13).
//!
//! Whoever finds damage reports it here: a start, the scrub or a writer. The owner of the file
//! sees it here, repairs it, and says so. Operators read the same record.

use quorate_core::sync::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The parts of a data directory that are repaired independently.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileKind {
    /// The segments that a start needs.
    Log,
    Manifest,
    VotingKeys,
    /// The database, and the files of its values.
    States,
    EpochProofs,
}

/// The condition of a data directory. Counts are since it was opened.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct DiskHealth {
    /// What is not repaired yet, each with the first file in which damage was found.
    pub damaged: BTreeMap<FileKind, PathBuf>,
    pub repairs: u64,
    /// Damaged segments in the archive. They are not repaired (LG-2).
    pub archive_gaps: u64,
    /// Complete passes over all files.
    pub scrubs: u64,
    pub scrubbed_bytes: u64,
}

/// The [`DiskHealth`] that all threads of a storage share.
#[derive(Clone, Default)]
pub(crate) struct Health(Arc<Mutex<DiskHealth>>);

impl Health {
    pub(crate) fn get(&self) -> DiskHealth {
        self.0.lock().clone()
    }

    pub(crate) fn is_damaged(&self, kind: FileKind) -> bool {
        self.0.lock().damaged.contains_key(&kind)
    }

    pub(crate) fn report_damage(&self, kind: FileKind, path: &Path) {
        self.0.lock().damaged.entry(kind).or_insert_with(|| path.to_owned());
        tracing::warn!(
            path = %path.display(),
            "a file is damaged or missing: a running replica repairs it by itself. Check the disk"
        );
    }

    /// Notes that a part is intact on disk. That is a repair only if it was damaged.
    pub(crate) fn report_intact(&self, kind: FileKind) {
        let mut health = self.0.lock();
        let Some(path) = health.damaged.remove(&kind) else { return };
        health.repairs += 1;
        drop(health);
        tracing::info!(path = %path.display(), "repaired the damage");
    }

    pub(crate) fn count_scrubbed(&self, bytes: usize) {
        self.0.lock().scrubbed_bytes += bytes as u64;
    }

    pub(crate) fn count_scrub(&self) {
        self.0.lock().scrubs += 1;
    }
}
