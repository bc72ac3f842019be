//! The write-ahead log: a replica's votes, and each batch once (ST-1, ST-2, ST-7 to ST-9).
//!
//! The log is a row of numbered files, the **segments**. Each sync appends one **frame** of records
//! to the last one.
//!
//! ```text
//!        archive             needed by a start         spare
//!  ┌────┬────┬────┬────┐ ┌────┬────┬────┬──────────┐   ┌────┐
//!  │ 12 │ 13 │ 14 │ 15 │ │ 16 │ 17 │ 18 │ 19 ─▶ end│   │ 20 │
//!  └────┴────┴────┴────┘ └────┴────┴────┴──────────┘   └────┘
//!    └───────────────────── reused as ───────────────────▶
//! ```
//!
//! A start reads the segments from the saved state on. Earlier ones are the **archive**: only
//! followers of the ledger read them, so damage there stops nothing. When the log has its full
//! size, the oldest one is renamed and overwritten. That is faster than a new file, whose syncs
//! would also have to store its growth.
//!
//! This file has all that the event loop waits for: to encode, write and sync. After any error but
//! a full disk, the log writes nothing more, because a second sync might report success although
//! data was lost.
//!
//! | file | content |
//! | --- | --- |
//! | `frame`, `entry` | the format of a segment |
//! | `replay` | reads the log at a start, and tells a torn end from damage |
//! | `archive` | reads decided batches for followers and for a rescue |
//! | `segments` | what each segment holds, shared by all threads |
//! | `housekeeping` | the thread that prepares, reuses and deletes segments |
//! | `manifest` | the list of the segments on disk |
//! | `key_file` | the voting keys, bound to this log |

mod archive;
mod entry;
pub(crate) mod frame;
mod housekeeping;
mod key_file;
mod manifest;
mod replay;
mod segments;

pub use archive::ArchiveReader;
pub(crate) use archive::read_all as read_archive;
pub use key_file::KEY_FILE;
pub(crate) use manifest::Manifest;
pub use replay::Replayed;
pub(crate) use replay::{Scan, scan};

use crate::error::{IoResult, StorageError};
use crate::file_system::FileSystem;
use crate::{DiskOwner, StorageOptions};
use entry::{BatchId, Numbers};
use frame::{HEAD_BYTES, LogId, Position};
use housekeeping::Housekeeper;
use key_file::KeyFile;
use quorate_core::types::Seq;
use quorate_replica::{Compaction, Durable, Record, StoredKeys};
use segments::{OpenSegment, Segments};
use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::path::Path;
use std::sync::Arc;

/// The log's directory within the data directory.
pub const DIRECTORY: &str = "log";

/// Records that nothing waits for are written once they have this many bytes.
const MAX_DEFERRED_BYTES: usize = 1 << 20;

/// A write that ends within a page makes the system read the rest of that page first.
const PAGE_BYTES: u64 = 4096;

/// An open log.
pub struct Log {
    id: LogId,
    segments: Arc<Segments>,
    housekeeper: Housekeeper,
    key_file: KeyFile,
    /// The segment that takes new frames.
    active: OpenSegment,
    /// The offset of the next frame in it.
    end: u64,
    /// The tag of the last frame.
    chain: u64,
    /// Frames that take no further records, and are not written yet.
    closed: VecDeque<Frame>,
    open: Frame,
    /// Frames of at least this many bytes are closed.
    frame_bytes: usize,
    /// Whether an output waits for one of the unwritten records.
    is_awaited: bool,
    /// The batches above the stable checkpoint that the log has already.
    batches: BTreeSet<BatchId>,
    /// The highest [`Compaction::saved`] so far.
    saved: Seq,
    /// The error that stopped the log.
    failure: Option<String>,
}

/// A frame that is not on disk yet.
struct Frame {
    /// Space for the head, and the entries.
    bytes: Vec<u8>,
    numbers: Numbers,
    /// The saved state of its last compaction.
    saved: Option<Seq>,
    /// Its tag, once it has a place. It keeps that place even if the write fails: a failed write
    /// may have left a valid frame, which must not be followed by a second copy.
    tag: Option<u64>,
}

impl Frame {
    fn in_buffer(mut bytes: Vec<u8>) -> Frame {
        bytes.clear();
        bytes.resize(HEAD_BYTES, 0);
        Frame { bytes, numbers: Numbers::NONE, saved: None, tag: None }
    }

    fn is_empty(&self) -> bool {
        self.bytes.len() == HEAD_BYTES
    }
}

impl Log {
    /// Reads the log of a data directory, or creates one.
    pub fn open(
        files: Arc<dyn FileSystem>,
        data: &Path,
        owner: DiskOwner,
        options: &StorageOptions,
    ) -> Result<(Log, Replayed), StorageError> {
        match Log::try_open(Arc::clone(&files), data, owner, options) {
            Err(error) if error.is_full() && housekeeping::make_room(&*files, data).is_ok() => {
                Log::try_open(files, data, owner, options)
            }
            opened => opened,
        }
    }

    fn try_open(
        files: Arc<dyn FileSystem>,
        data: &Path,
        owner: DiskOwner,
        options: &StorageOptions,
    ) -> Result<(Log, Replayed), StorageError> {
        let is_new = replay::create_if_missing(&*files, data, owner, options)?;
        let Scan { id, keys, layout, end, content } = replay::scan(&*files, data, owner)?;
        let keys = keys?;

        // The previous process may have ended before a sync, or because one failed. What we have
        // just read may then exist only in the system's cache, and another sync may succeed without
        // storing it. We are about to rely on it, so we write it again.
        let segments = Arc::new(Segments::new(Arc::clone(&files), data, id, layout));
        let active = segments.open(end.position.segment)?;
        end.rewrite_last_frame(&active)?;
        let housekeeper = Housekeeper::start(Arc::clone(&segments), end.position.segment, options)?;
        let key_file = KeyFile::create(files, data, id, keys.as_ref(), end.position)?;

        let log = Log {
            id,
            segments,
            housekeeper,
            key_file,
            active,
            end: end.position.offset,
            chain: end.chain,
            closed: VecDeque::new(),
            open: Frame::in_buffer(Vec::new()),
            frame_bytes: options.frame_bytes,
            is_awaited: false,
            batches: content.open_batches,
            saved: content.saved,
            failure: None,
        };
        let entry::Content { records, saved, .. } = content;
        Ok((log, Replayed { records, keys, saved, cut_bytes: end.cut_bytes, is_new }))
    }

    /// Queues a compaction and then records, until a sync succeeds.
    pub fn append(
        &mut self,
        compaction: Option<&Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError> {
        self.unless_stopped(|log| {
            if let Some(compaction) = compaction {
                log.append_compaction(compaction)?;
                log.close_frame_if_full();
            }
            for record in records {
                log.append_record(record)?;
                log.close_frame_if_full();
            }
            Ok(())
        })
    }

    /// A compaction and its head share a frame, so a crash leaves both or neither.
    fn append_compaction(&mut self, compaction: &Compaction) -> Result<(), StorageError> {
        self.saved = self.saved.max(compaction.saved);
        entry::put_compaction(compaction, self.saved, &mut self.open.bytes)?;
        self.open.saved = Some(self.saved);
        self.is_awaited = true;

        // No later record may refer to a batch whose segment can move to the archive.
        self.batches.retain(|(seq, _)| *seq > compaction.below);
        compaction.head.iter().try_for_each(|record| self.append_record(record))
    }

    fn append_record(&mut self, record: &Record) -> Result<(), StorageError> {
        if let Some((id, batch)) = entry::batch_of(record)
            && self.batches.insert(id)
        {
            entry::put_batch(id, batch, &mut self.open.bytes)?;
        }
        entry::put_record(record, &mut self.open.bytes)?;
        self.open.numbers = self.open.numbers.with(Numbers::of(record));
        let closed_bytes: usize = self.closed.iter().map(|frame| frame.bytes.len()).sum();
        let is_much = closed_bytes + self.open.bytes.len() >= MAX_DEFERRED_BYTES;
        self.is_awaited |= record.is_awaited() || is_much;
        Ok(())
    }

    fn close_frame_if_full(&mut self) {
        if self.open.bytes.len() >= self.frame_bytes {
            self.close_frame();
        }
    }

    fn close_frame(&mut self) {
        if !self.open.is_empty() {
            self.closed.push_back(mem::replace(&mut self.open, Frame::in_buffer(Vec::new())));
        }
    }

    /// Whether [`Log::sync`] would write anything.
    pub fn has_waiting(&self) -> bool {
        self.is_awaited
    }

    /// Makes all queued records durable, if an output waits for one of them.
    ///
    /// If the disk is full, the records stay queued.
    pub fn sync(&mut self) -> Result<Durable, StorageError> {
        self.unless_stopped(|log| if log.is_awaited { log.write_all() } else { Ok(()) })?;
        Ok(Durable::after_sync())
    }

    /// The saved state below which the log needs none. It holds once a sync has succeeded.
    pub(crate) fn saved(&self) -> Seq {
        self.saved
    }

    /// Replaces the voting keys, and binds them to all that the log has synced (ST-8).
    pub fn store_keys(&mut self, keys: &StoredKeys) -> Result<(), StorageError> {
        assert!(!self.is_awaited, "the keys of an epoch must not outlive its first records");
        self.unless_stopped(|log| log.key_file.replace(keys, log.position()))
    }

    pub fn reader(&self) -> ArchiveReader {
        ArchiveReader::new(Arc::clone(&self.segments))
    }

    /// Whether the thread that prepares and deletes segments would be awake.
    pub fn has_housekeeping(&self) -> bool {
        self.segments.is_housekeeping_due()
    }

    /// Does the work of that thread, if there is none.
    pub fn keep_house(&mut self) {
        self.housekeeper.work();
    }

    /// The place of the next frame.
    pub(crate) fn position(&self) -> Position {
        Position { segment: self.active.number, offset: self.end }
    }

    fn unless_stopped<T>(
        &mut self,
        operation: impl FnOnce(&mut Log) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Some(why) = &self.failure {
            return Err(StorageError::Stopped(why.clone()));
        }
        let result = operation(self);
        match &result {
            Ok(_) => {}
            // The archive gives way to what the replica must write.
            Err(error) if error.is_full() => self.segments.request_housekeeping(),
            Err(error) => self.failure = Some(error.to_string()),
        }
        result
    }

    /// Writes all frames. Each is synced before the next, so only the last can be torn.
    fn write_all(&mut self) -> Result<(), StorageError> {
        self.segments.take_failure()?;
        self.close_frame();
        while let Some(mut frame) = self.closed.pop_front() {
            if let Err(error) = self.write(&mut frame) {
                self.closed.push_front(frame);
                return Err(error);
            }

            // Frames are large under load, so the next one gets this memory.
            self.open = Frame::in_buffer(frame.bytes);
        }
        self.is_awaited = false;
        Ok(())
    }

    fn write(&mut self, frame: &mut Frame) -> Result<(), StorageError> {
        let tag = match frame.tag {
            Some(tag) => tag,
            None => {
                self.make_room(frame.bytes.len() as u64);
                let tag = frame::seal(&mut frame.bytes, &self.id, self.position(), self.chain);
                *frame.tag.insert(tag)
            }
        };
        let length = frame.bytes.len();
        let end = self.end + length as u64;
        let padded_end = end.next_multiple_of(PAGE_BYTES).min(self.active.bytes).max(end);
        frame.bytes.resize((padded_end - self.end) as usize, 0);
        let written = self.active.file.write_at(self.end, &frame.bytes);
        frame.bytes.truncate(length);
        written.or_full_or_fatal("writing", &self.active.path)?;
        self.active.file.sync().or_fatal("syncing", &self.active.path)?;

        self.segments.add_frame(self.active.number, self.end..end, frame.numbers);
        if let Some(saved) = frame.saved {
            self.segments.release(saved, self.active.number);
        }
        self.end = end;
        self.chain = tag;
        self.key_file.note_synced(self.position());
        Ok(())
    }

    /// Moves on to the spare segment if a frame does not fit. Without a spare, the active segment
    /// grows: that is slower, but we never wait for the thread.
    fn make_room(&mut self, frame_bytes: u64) {
        let fits = self.end + frame_bytes <= self.active.bytes;
        if !fits
            && self.end > 0
            && let Some(spare) = self.segments.take_spare()
        {
            self.active = spare;
            self.end = 0;
        }
    }
}

/// Writes the last decided batches, for followers and for a rescue. Nothing relies on them.
impl Drop for Log {
    fn drop(&mut self) {
        if !self.is_awaited {
            drop(self.unless_stopped(Log::write_all));
        }
    }
}

#[cfg(feature = "testing")]
mod audit {
    use super::*;
    use quorate_core::audit::{Audit, Audited};
    use quorate_core::fields;

    impl Audited for Log {
        fn audit(&self, audit: &mut Audit) {
            fields!(audit, self => Log {
                counted: closed, open;
                // One for each batch in the needed segments at most.
                single: segments, housekeeper, key_file, active, batches, failure;
                fixed: id, end, chain, frame_bytes, is_awaited, saved;
            });
            if !self.is_awaited {
                let deferred = closed.iter().chain([open]).map(|frame| frame.bytes.len()).sum();
                audit.at_most("bytes of deferred records", deferred, MAX_DEFERRED_BYTES);
            }
        }
    }
}
