//! The thread that prepares, reuses and deletes segments (ST-9, LG-2).
//!
//! Two ordering rules keep the log intact through any crash. First, a segment gets no frame until
//! its file name, and then a manifest that lists it, are on disk. Second, a segment is not reused
//! or deleted until the manifest on disk lists it as archived.

use super::manifest::Manifest;
use super::segments::{self, Segment, Segments, State};
use crate::StorageOptions;
use crate::error::{IoResult, StorageError};
use crate::file_system::FileSystem;
use crate::health::FileKind;
use quorate_core::sync::ignore_poison;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// Free bytes that the archive leaves for the log and the states. Below that, it shrinks.
const MIN_FREE_BYTES: u64 = 256 << 20;

/// The thread looks at the free space this often, because others use the disk, too.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Zeros that are written at once. Linux caches the file in folios of this size, and each later
/// write and sync visits all blocks of its folio.
const CHUNK_BYTES: u64 = 32 << 10;

/// Zeros that are synced at once. A sync of the log may have to wait for all of them.
const SYNC_BYTES: u64 = 2 << 20;

pub(super) enum Housekeeper {
    /// A background thread, until it is joined.
    Thread(Arc<Segments>, Option<JoinHandle<()>>),
    /// The caller of [`Housekeeper::work`].
    Caller(Box<Routine>),
}

impl Housekeeper {
    /// Removes what a crash has left over, and makes the manifest durable. `active` is the segment
    /// in which the log ends.
    pub(super) fn start(
        segments: Arc<Segments>,
        active: u64,
        options: &StorageOptions,
    ) -> Result<Housekeeper, StorageError> {
        let manifest = segments.state.lock().layout.manifest(segments.id);
        manifest.write(&*segments.files, &segments.data)?;
        let last_damaged = segments.state.lock().layout.last_damaged();
        for number in segments::list(&*segments.files, &segments.data)? {
            let is_listed = segments.state.lock().layout.segments.contains_key(&number);
            if !is_listed {
                remove(&*segments.files, &segments.path(number))?;
            } else if number > active && Some(number) > last_damaged {
                let spare = segments.open(number)?;
                segments.state.lock().spares.push_back(spare);
            }
        }
        let routine = Routine {
            segments: Arc::clone(&segments),
            segment_bytes: options.segment_bytes,
            max_bytes: options.ledger_bytes,
            first_needed_on_disk: manifest.first_needed,
            has_failed: false,
        };
        if !options.has_threads {
            return Ok(Housekeeper::Caller(Box::new(routine)));
        }
        Ok(Housekeeper::Thread(segments, Some(std::thread::spawn(move || routine.run()))))
    }

    pub(super) fn work(&mut self) {
        if let Housekeeper::Caller(routine) = self {
            routine.work();
        }
    }
}

impl Drop for Housekeeper {
    fn drop(&mut self) {
        if let Housekeeper::Thread(segments, thread) = self {
            segments.state.lock().is_closed = true;
            segments.changed.notify_one();
            // A panic of the thread was already printed.
            drop(thread.take().map(JoinHandle::join));
        }
    }
}

pub(super) struct Routine {
    segments: Arc<Segments>,
    segment_bytes: u64,
    /// The size of the log up to which it keeps an archive.
    max_bytes: u64,
    /// Only segments before this one may be reused or deleted.
    first_needed_on_disk: u64,
    has_failed: bool,
}

impl Routine {
    fn run(mut self) {
        loop {
            let state = self.segments.state.lock();
            let is_idle = |state: &mut State| !state.is_housekeeping_due && !state.is_closed;
            let waited = self.segments.changed.wait_timeout_while(state, CHECK_INTERVAL, is_idle);
            if ignore_poison(waited).0.is_closed {
                return;
            }
            self.work();
        }
    }

    fn work(&mut self) {
        self.segments.state.lock().is_housekeeping_due = false;
        if self.has_failed {
            return;
        }

        // A full disk needs no report from us. The active segment grows, and the writer reports
        // when it cannot.
        if let Err(error) = self.tidy()
            && !error.is_full()
        {
            self.has_failed = true;
            self.segments.state.lock().failure = Some(error);
        }
    }

    fn tidy(&mut self) -> Result<(), StorageError> {
        self.restore_directory()?;

        // We free space first, because the steps below write to the disk.
        while self.is_short_of_room()? && self.delete_oldest()? {}

        let first_needed = self.segments.state.lock().layout.first_needed;
        let is_damaged = self.segments.health.is_damaged(FileKind::Manifest);
        if first_needed > self.first_needed_on_disk || is_damaged {
            self.write_manifest(self.manifest())?;
        }
        if self.segments.state.lock().spares.is_empty() {
            self.prepare_spare()?;
        }
        while (self.bytes() > self.max_bytes || self.is_short_of_room()?) && self.delete_oldest()? {
        }
        Ok(())
    }

    /// Creates the log's directory again if it has vanished. This process then has the last copy of
    /// the promises in memory, and a repair needs a place to write them (ST-13).
    fn restore_directory(&self) -> Result<(), StorageError> {
        let Segments { files, data, .. } = &*self.segments;
        let directory = data.join(super::DIRECTORY);
        if crate::exists(&**files, &directory)? {
            return Ok(());
        }

        // If the lock file is gone too, the disk may only be unmounted. We must not write a second
        // log then, because the first could come back as an old copy with the same voting keys.
        if !crate::exists(&**files, &data.join(crate::lock::LOCK))? {
            let why = "it was moved, unmounted or emptied while the replica ran".to_owned();
            return Err(StorageError::Missing { path: data.clone(), why });
        }
        crate::ensure_directory(&**files, &directory)
    }

    fn prepare_spare(&mut self) -> Result<(), StorageError> {
        let Segments { files, data, .. } = &*self.segments;
        let number = self.segments.state.lock().layout.last() + 1;
        let path = self.segments.path(number);
        let has_full_size = self.bytes().saturating_add(self.segment_bytes) > self.max_bytes;
        if !((has_full_size || self.is_short_of_room()?) && self.reuse_oldest(&path)?) {
            create_segment(&**files, &path, self.segment_bytes)?;
        }
        let directory = data.join(super::DIRECTORY);
        files.sync_directory(&directory).or_fatal("syncing", &directory)?;
        let spare = self.segments.open(number)?;

        // A reused segment's old content may be cached in large folios, which would make small
        // syncs slow.
        spare.file.uncache();

        self.write_manifest(Manifest { last: number, ..self.manifest() })?;
        let mut state = self.segments.state.lock();
        state.layout.segments.insert(number, Segment::empty(spare.bytes));
        state.spares.push_back(spare);
        Ok(())
    }

    /// Gives the oldest segment of the archive a new name. Returns false if there is none.
    fn reuse_oldest(&self, path: &Path) -> Result<bool, StorageError> {
        let Some((number, oldest)) = self.take_oldest() else { return Ok(false) };
        let files = &*self.segments.files;
        let old_path = self.segments.path(number);

        // A segment that has grown a lot is deleted instead. Reusing it would keep the log above
        // its size limit for ever.
        let has_usual_size =
            (self.segment_bytes..=2 * self.segment_bytes).contains(&oldest.file_bytes);
        if has_usual_size && !oldest.is_damaged && files.rename(&old_path, path).is_ok() {
            return Ok(true);
        }
        remove(files, &old_path).map(|()| false)
    }

    /// Returns false if the archive is empty.
    fn delete_oldest(&self) -> Result<bool, StorageError> {
        let Some((number, _)) = self.take_oldest() else { return Ok(false) };
        remove(&*self.segments.files, &self.segments.path(number)).map(|()| true)
    }

    fn take_oldest(&self) -> Option<(u64, Segment)> {
        let mut state = self.segments.state.lock();
        let oldest = state.layout.segments.first_entry()?;
        (*oldest.key() < self.first_needed_on_disk).then(|| oldest.remove_entry())
    }

    fn manifest(&self) -> Manifest {
        self.segments.state.lock().layout.manifest(self.segments.id)
    }

    fn write_manifest(&mut self, manifest: Manifest) -> Result<(), StorageError> {
        manifest.write(&*self.segments.files, &self.segments.data)?;
        self.first_needed_on_disk = manifest.first_needed;
        self.segments.health.report_intact(FileKind::Manifest);

        // A repair of the log is complete once a start would read no damaged segment.
        let state = self.segments.state.lock();
        let mut needed = state.layout.segments.range(manifest.first_needed..);
        if !needed.any(|(_, segment)| segment.is_damaged) {
            self.segments.health.report_intact(FileKind::Log);
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.segments.state.lock().layout.bytes()
    }

    fn is_short_of_room(&self) -> Result<bool, StorageError> {
        let Segments { files, data, .. } = &*self.segments;
        Ok(files.free_bytes(data).or_fatal("examining", data)? < MIN_FREE_BYTES)
    }
}

/// Shrinks the archive for a start that has found the disk full, before any thread runs.
pub(super) fn make_room(files: &dyn FileSystem, data: &Path) -> Result<(), StorageError> {
    let Some(manifest) = Manifest::read(files, data)? else { return Ok(()) };

    // The manifest that we have read may not be durable yet. We sync it first, because a crash
    // could otherwise bring back an earlier manifest that needs the segments we delete.
    let directory = data.join(super::DIRECTORY);
    files.sync_directory(&directory).or_fatal("syncing", &directory)?;
    for number in segments::list(files, data)? {
        if number >= manifest.first_needed {
            break;
        }
        remove(files, &segments::segment_path(data, number))?;
        if files.free_bytes(data).or_fatal("examining", data)? >= MIN_FREE_BYTES {
            break;
        }
    }
    Ok(())
}

/// Creates a file of zeros, so that syncs need not store its growth. Leaves no file if it fails.
pub(super) fn create_segment(
    files: &dyn FileSystem,
    path: &Path,
    bytes: u64,
) -> Result<(), StorageError> {
    let write_zeros = || {
        let file = files.create(path).or_full_or_fatal("creating", path)?;
        let zeros = vec![0; CHUNK_BYTES as usize];
        for offset in (0..bytes).step_by(CHUNK_BYTES as usize) {
            let end = bytes.min(offset + CHUNK_BYTES);
            file.write_at(offset, &zeros[..(end - offset) as usize])
                .or_full_or_fatal("writing", path)?;
            if end == bytes || end.is_multiple_of(SYNC_BYTES) {
                // Unlike other syncs, this one may be retried after a full disk. A failure deletes
                // the file, so the next attempt writes all of it again.
                file.sync().or_full_or_fatal("syncing", path)?;
            }
        }
        Ok(())
    };
    write_zeros().inspect_err(|_| drop(files.remove(path)))
}

pub(super) fn remove(files: &dyn FileSystem, path: &Path) -> Result<(), StorageError> {
    match files.remove(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.or_full_or_fatal("removing", path),
    }
}
