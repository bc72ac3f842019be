//! Damages the files of a disk, and judges what the storage makes of that (ST-10 to ST-13).

use super::{DIRECTORY, Disk};
use quorate_core::random::Random;
use quorate_storage::file_system::FileSystem;
use quorate_storage::log::{KEY_FILE, Log};
use quorate_storage::simulated::Damage;
use quorate_storage::{DiskOwner, StorageError};
use std::path::Path;
use std::sync::Arc;

/// What is known about a disk from its first damage until the storage has repaired all of it.
#[derive(Clone, Copy, Default)]
pub(super) struct Unrepaired {
    /// Whether a start may refuse the disk.
    may_hide_promise: bool,
    /// Whether one copy of the keys or of the manifest may be gone.
    has_lost_copy: bool,
    /// Whether this process has checked all files since.
    pub(super) is_scrubbed: bool,
}

/// What damage means for the next start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outlook {
    /// The replica must start, and have all of its promises.
    KeepsKey,
    LosesKey,
    /// The last frames are damaged, and look like a torn write. That is a known gap.
    LooksTorn,
}

impl Disk {
    pub fn is_damaged(&self) -> bool {
        self.damage.is_some()
    }

    /// Damages one file. Returns its place, or nothing if there was no such file.
    pub fn damage_file(&mut self, random: &mut Random) -> Option<&'static str> {
        let is_running = self.open.is_some();
        let places =
            ["log", "log", "log", "log/manifest", KEY_FILE, "links", "states.redb", "values"];
        let place = match *random.pick(&places)? {
            // The substitute for the database has no scrub.
            "states.redb" | "values" if is_running && !self.has_store() => "log",
            "values" if !self.has_store() => "states.redb",
            place => place,
        };
        let damage = *random.pick(&Damage::ALL)?;

        // Until the power fails, only a read that bypasses the cache finds such damage.
        let is_cached = is_running && random.in_thousand(500);
        self.files.damage(&Path::new(DIRECTORY).join(place), damage, is_cached).then_some(())?;

        let known = self.damage.get_or_insert_default();
        known.is_scrubbed = false;
        known.may_hide_promise |= match place {
            "log" => true,
            "log/manifest" | KEY_FILE => {
                std::mem::replace(&mut known.has_lost_copy, true) || damage == Damage::MissingFile
            }
            _ => false,
        };
        Some(place)
    }

    /// Makes the damaged data readable again, as after a fault of a cable or a controller.
    pub fn undo_damage(&self) {
        self.files.undo_damage();
    }

    /// Tries a start on a copy. Any refusal that this does not announce is a failure.
    pub fn outlook(&self, identity: DiskOwner) -> Outlook {
        if !self.damage.is_some_and(|known| known.may_hide_promise) {
            return Outlook::KeepsKey;
        }
        let [damaged, intact] = [0, 0].map(|seed| self.reliable_files(seed).restart());
        intact.undo_damage();
        if matches!(damaged.exists(&Path::new(DIRECTORY).join("log/manifest")), Ok(false)) {
            return Outlook::LosesKey;
        }
        let ends = [damaged, intact].map(|files| {
            let opened = Log::open(Arc::new(files), Path::new(DIRECTORY), identity, &self.options);
            opened.map(|(log, _)| log.position())
        });
        match ends {
            [Err(StorageError::Damaged { .. } | StorageError::Missing { .. }), _] => {
                Outlook::LosesKey
            }
            [Ok(damaged), Ok(intact)] if damaged < intact => Outlook::LooksTorn,
            _ => Outlook::KeepsKey,
        }
    }

    /// Whether the storage has checked all files, and claims that they are intact again.
    pub fn claims_repair(&self) -> bool {
        self.damage.is_some_and(|known| known.is_scrubbed)
            && !self.ignores_syncs()
            && self.open_storage().is_some_and(|storage| storage.health().damaged.is_empty())
    }

    /// Holds the disk to all of its duties again. Describes what a start would miss.
    pub fn end_repair(&mut self, random: &mut Random) -> Option<String> {
        self.damage = None;
        self.durable.archive.clear();
        let lost = self.probe(random);

        // What remains is in the archive, or in unused space.
        self.undo_damage();
        lost
    }
}
