//! The write-ahead log: a replica's votes, and each batch once (ST-1, ST-2, ST-7 to ST-13).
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
//! The log keeps its **promises** in memory, too: the records that no peer can replace. So each
//! compaction can say how far back they go, and [`Log::begin_repair`] can write them again.
//!
//! This file has all that the event loop waits for: to encode, write and sync. After any error but
//! a full disk, the log writes nothing more, because a second sync might report success although
//! data was lost.
//!
//! | file | content |
//! | --- | --- |
//! | `frame`, `entry` | the format of a segment |
//! | `replay` | reads the log at a start, and tells a torn end from damage |
//! | `content` | which of its records still count |
//! | `scrub` | checks the files while the log is open |
//! | `archive` | reads decided batches for followers and for a rescue |
//! | `segments` | what each segment holds, shared by all threads |
//! | `housekeeping` | the thread that prepares, reuses and deletes segments |
//! | `manifest` | the list of the segments on disk |
//! | `key_file` | the voting keys, bound to this log |

mod archive;
mod content;
mod entry;
pub(crate) mod frame;
mod housekeeping;
mod key_file;
mod manifest;
mod replay;
mod scrub;
mod segments;

pub use archive::ArchiveReader;
pub(crate) use archive::read_all as read_archive;
pub use frame::Position;
pub use key_file::KEY_FILE;
pub(crate) use manifest::Manifest;
pub use replay::Replayed;
pub(crate) use replay::{Scan, scan};
pub(crate) use scrub::LogFiles;

use crate::error::{IoResult, StorageError};
use crate::file_system::FileSystem;
use crate::health::{FileKind, Health};
use crate::{DiskOwner, StorageOptions, small_file};
use content::{Content, Promise};
use entry::{BatchId, CompactionEntry, Older, Role, SeqRange};
use frame::{HEAD_BYTES, LogId};
use housekeeping::Housekeeper;
use key_file::{BoundKeys, KeyFile};
use quorate_core::types::Seq;
use quorate_replica::{Compaction, Durable, Record, StoredKeys};
use segments::{Archivable, OpenSegment, Segments};
use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::path::Path;
use std::sync::Arc;

/// The log's directory within the data directory.
pub const DIRECTORY: &str = "log";

/// Records that nothing waits for are written once they have this many bytes.
const MAX_DEFERRED_BYTES: usize = 1 << 20;

/// Writes are padded to a multiple of this size, because a write that ends within a page makes the
/// system read the rest of that page first.
const PAGE_BYTES: u64 = 4096;

/// An open log.
pub struct Log {
    id: LogId,
    segments: Arc<Segments>,
    housekeeper: Housekeeper,
    key_file: Arc<KeyFile>,
    /// The segment that takes new frames.
    active: OpenSegment,
    /// The offset of the next frame in it.
    end: u64,
    /// The tag of the last frame.
    chain: u64,
    /// Frames that take no further records, and are not written yet.
    closed: VecDeque<Frame>,
    open: Frame,
    /// The number of the open frame.
    frames: u64,
    /// Frames of at least this many bytes are closed.
    frame_bytes: usize,
    /// Whether an output waits for one of the unwritten records.
    is_awaited: bool,
    /// The batches above the stable checkpoint that the log has already.
    batches: BTreeSet<BatchId>,
    /// The records that no peer can replace, in the order in which a start would read them. Their
    /// batches share memory with the replica's own copies.
    promises: Vec<Promise>,
    /// The stable checkpoint of the last compaction.
    below: Seq,
    last_repair: Repair,
    /// The highest [`Compaction::saved`] so far.
    saved: Seq,
    /// The error that stopped the log.
    failure: Option<String>,
}

/// A copy of all promises, which makes the earlier segments unnecessary (ST-13).
#[derive(Clone, Copy, Default)]
struct Repair {
    /// The copy is in this segment or later ones.
    segment: u64,
    /// The stable checkpoint when the copy was made. The copy lacks the decided batches up to it,
    /// so the earlier segments are needed until a state at or above this checkpoint is saved.
    below: Seq,
}

/// A frame that is not on disk yet.
struct Frame {
    /// Space for the head, and the entries.
    bytes: Vec<u8>,
    numbers: SeqRange,
    /// What the last compaction in this frame lets us archive, once the frame is synced.
    release: Option<Archivable>,
    /// The frame's tag, which is set when the frame is given its position in the log. The frame
    /// keeps that position even if the write fails, because a failed write may still have left a
    /// valid frame, which must not be followed by a second copy.
    tag: Option<u64>,
}

impl Frame {
    fn in_buffer(mut bytes: Vec<u8>) -> Frame {
        bytes.clear();
        bytes.resize(HEAD_BYTES, 0);
        Frame { bytes, numbers: SeqRange::NONE, release: None, tag: None }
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
        let Scan { id, keys, layout, damaged, end, content } =
            replay::scan(&*files, data, owner, options.cores())?;
        let keys = keys?;
        let segments = Arc::new(Segments::new(Arc::clone(&files), data, id, layout));
        report_damage(&segments, damaged)?;

        // The previous process may have ended before a sync, or because one failed. What we have
        // just read may then exist only in the system's cache, and another sync may succeed without
        // storing it. We are about to rely on it, so we write it again.
        let active = segments.open(end.position.segment)?;
        end.rewrite_last_frame(&active)?;
        let housekeeper = Housekeeper::start(Arc::clone(&segments), end.position.segment, options)?;
        let bound = BoundKeys { log: id, synced: end.position, keys: keys.clone() };
        let key_file = Arc::new(KeyFile::create(files, data, bound)?);
        segments.health.report_intact(FileKind::Manifest);
        segments.health.report_intact(FileKind::VotingKeys);

        let Content { records, below, saved, promises, frames, .. } = content;
        let batches = promises.iter().filter_map(|promise| entry::batch_of(&promise.record));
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
            frames,
            batches: batches.map(|(id, _)| id).collect(),
            promises,
            below,
            last_repair: Repair::default(),
            saved,
            failure: None,
        };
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
                log.append_record(record.clone(), Role::Plain)?;
                log.close_frame_if_full();
            }
            Ok(())
        })
    }

    /// Queues a compaction in the same frame as its head, the records that it carries over. One
    /// segment then has all the records without a sequence number that a start needs (ST-9).
    fn append_compaction(&mut self, compaction: &Compaction) -> Result<(), StorageError> {
        let Compaction { below, saved, begins_epoch, ref head } = *compaction;
        self.below = below;
        self.saved = self.saved.max(saved);
        let is_open = |seq| seq > below && !begins_epoch;

        // A start may skip the frames with the obsolete batches. We forget those batches, so that a
        // later record stores its batch again instead of referring to such a frame.
        self.batches.retain(|(seq, _)| is_open(*seq));
        let earlier = mem::take(&mut self.promises).into_iter();
        for record in head {
            self.append_record(record.clone(), Role::InHead)?;
        }
        self.promises.extend(earlier.filter(|promise| promise.record.seq().is_some_and(is_open)));

        let is_repaired = self.saved >= self.last_repair.below;
        let replaced_below = if is_repaired { self.last_repair.segment } else { 0 };
        self.open.release = Some(Archivable { saved: self.saved, replaced_below });
        let older = if begins_epoch { Older::OfEndedEpoch } else { Older::KeptIfOpen };
        self.end_head(head.len(), older)
    }

    /// Appends the entry with which a compaction takes effect.
    fn end_head(&mut self, head_records: usize, older: Older) -> Result<(), StorageError> {
        let oldest = self.promises.iter().map(|promise| promise.frame).min();
        let compaction = CompactionEntry {
            below: self.below,
            saved: self.saved,
            older,
            head_records: head_records as u64,
            promise_frames: oldest.map_or(0, |oldest| self.frames - oldest),
        };
        self.is_awaited = true;
        entry::put_compaction(&compaction, &mut self.open.bytes)
    }

    /// If a segment that a start needs is damaged, moves on to a fresh segment and queues a copy of
    /// all promises for it (ST-13). A start gets the same records with or without that copy.
    ///
    /// Returns a checkpoint. The repair completes once a state at or above it is saved.
    pub fn begin_repair(&mut self) -> Result<Option<Seq>, StorageError> {
        // We cannot leave the active segment while a sync is due, because a frame whose write has
        // failed must be written again at the same position.
        if self.is_awaited || !self.health().is_damaged(FileKind::Log) {
            return Ok(None);
        }
        let state = self.segments.state.lock();
        let has_new_damage = state.layout.last_damaged() >= Some(self.last_repair.segment);
        let can_begin = has_new_damage && !state.spares.is_empty();
        drop(state);
        if !can_begin || !self.move_to_spare() {
            return Ok(None);
        }
        self.last_repair = Repair { segment: self.active.number, below: self.below };
        self.batches.clear();
        self.unless_stopped(|log| {
            for promise in mem::take(&mut log.promises) {
                log.append_record(promise.record, Role::InHead)?;
                log.close_frame_if_full();
            }
            log.end_head(log.promises.len(), Older::Copied)?;
            Ok(Some(log.below))
        })
    }

    fn append_record(&mut self, record: Record, role: Role) -> Result<(), StorageError> {
        if let Some((id, batch)) = entry::batch_of(&record)
            && self.batches.insert(id)
        {
            entry::put_batch(id, batch, &mut self.open.bytes)?;
        }
        entry::put_record(&record, role, &mut self.open.bytes)?;
        self.open.numbers = self.open.numbers.with(SeqRange::of(&record));
        let closed_bytes: usize = self.closed.iter().map(|frame| frame.bytes.len()).sum();
        let is_much = closed_bytes + self.open.bytes.len() >= MAX_DEFERRED_BYTES;
        self.is_awaited |= record.is_awaited() || is_much;

        // The record's batch may be in an earlier frame. That frame then holds a promise for the
        // same sequence number, so a start requires it anyway.
        self.promises.push(Promise { record, frame: self.frames });
        Ok(())
    }

    fn close_frame_if_full(&mut self) {
        if self.open.bytes.len() >= self.frame_bytes {
            self.close_frame();
        }
    }

    fn close_frame(&mut self) {
        if !self.open.is_empty() {
            self.frames += 1;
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

    /// The saved state from which a start would replay the log. Earlier states are unnecessary, but
    /// only after the next successful sync.
    pub(crate) fn saved(&self) -> Seq {
        self.saved
    }

    /// Replaces the voting keys, and binds them to all that the log has synced (ST-8).
    pub fn store_keys(&mut self, keys: &StoredKeys) -> Result<(), StorageError> {
        assert!(!self.is_awaited, "the keys of an epoch must not outlive its first records");
        self.unless_stopped(|log| log.key_file.replace(keys, log.position()))
    }

    pub(crate) fn files(&self) -> LogFiles {
        LogFiles { segments: Arc::clone(&self.segments), key_file: Arc::clone(&self.key_file) }
    }

    pub(crate) fn health(&self) -> &Health {
        &self.segments.health
    }

    /// The number of damaged segments in the archive.
    pub(crate) fn archive_gaps(&self) -> u64 {
        let state = self.segments.state.lock();
        state.layout.archive().filter(|(_, segment)| segment.is_damaged).count() as u64
    }

    pub fn reader(&self) -> ArchiveReader {
        ArchiveReader::new(Arc::clone(&self.segments))
    }

    /// Whether the thread that prepares and deletes segments would be awake.
    pub fn has_housekeeping(&self) -> bool {
        self.segments.is_housekeeping_due()
    }

    /// Does the work of that thread, if there is none.
    pub fn do_housekeeping(&mut self) {
        self.housekeeper.work();
    }

    /// The place of the next frame.
    pub fn position(&self) -> Position {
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
            // The housekeeper can make room by deleting segments of the archive.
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
        if let Some(release) = frame.release {
            self.segments.release(release, self.active.number);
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
        if !fits && self.end > 0 {
            self.move_to_spare();
        }
    }

    /// Returns false if no spare is ready.
    fn move_to_spare(&mut self) -> bool {
        let Some(spare) = self.segments.take_spare() else { return false };
        self.active = spare;
        self.end = 0;
        true
    }
}

/// Reports the damage that a start has found and can do without.
fn report_damage(segments: &Segments, damaged: BTreeSet<u64>) -> Result<(), StorageError> {
    for number in damaged {
        segments.report_damage(number);
    }
    let Segments { files, data, health, .. } = segments;
    let read = |path| small_file::read(&**files, path).map(Option::unwrap_or_default);
    let manifest = Manifest::path(data);
    if !small_file::has_both_copies(&read(&manifest)?) {
        health.report_damage(FileKind::Manifest, &manifest);
    }
    let keys = data.join(KEY_FILE);
    if !key_file::has_both_copies(&read(&keys)?) {
        health.report_damage(FileKind::VotingKeys, &keys);
    }
    Ok(())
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
mod invariants {
    use super::*;
    use quorate_core::fields;
    use quorate_core::invariants::{Inspection, Invariants};

    impl Invariants for Log {
        fn check_invariants(&self, inspection: &mut Inspection) {
            fields!(inspection, self => Log {
                counted: closed, open;
                // `batches` and `promises` grow with the records since the stable checkpoint, which
                // the checker bounds.
                single: segments, housekeeper, key_file, active, batches, promises, failure;
                fixed: id, end, chain, frames, frame_bytes, is_awaited, below, last_repair, saved;
            });
            if !self.is_awaited {
                let deferred = closed.iter().chain([open]).map(|frame| frame.bytes.len()).sum();
                inspection.at_most("bytes of deferred records", deferred, MAX_DEFERRED_BYTES);
            }
        }
    }
}
