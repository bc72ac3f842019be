//! The write-ahead log: appends one frame for each sync, into preallocated segments.
//!
//! After any error but a full disk, the log writes nothing more: a second sync might report success
//! although data was lost.

use super::entry::{self, Content, TooLarge};
use super::error::StorageError;
use super::file_system::{FileSystem, Handle};
use super::frame::{HEAD_BYTES, HEADER_BYTES, Header, Name, Place, frame_bytes, seal};
use super::manifest::Manifest;
use super::preallocation::Preallocator;
use super::replay::{End, Segment, require_identity};
use super::synced::Synced;
use super::{DiskOwner, StorageOptions, ensure_directory};
use crate::error::IoResult;
use quorate_core::types::Seq;
use quorate_core::wire::MAX_BYTES;
use quorate_replica::Durable;
use quorate_replica::{Compaction, Record};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum bytes of a frame. A compaction and its records are never split.
const MAX_FRAME_BYTES: usize = 1 << 30;

/// An open log.
pub struct Log {
    files: Arc<dyn FileSystem>,
    directory: PathBuf,
    segment_bytes: u64,
    active: Active,
    /// The highest number in the records of each old segment.
    old_segments: BTreeMap<u64, Seq>,
    /// Complete frames that are not written yet. Each begins with space for its head.
    full_frames: VecDeque<Vec<u8>>,
    /// The frame that takes further records.
    buffer: Vec<u8>,
    /// Frames of at least this many bytes take no further record.
    frame_bytes: usize,
    /// The unwritten frame that must begin a segment, counted from 0.
    segment_start: Option<usize>,
    /// Whether old segments hold an old voting secret, and must be removed before the next message.
    must_erase: bool,
    unsynced: Unsynced,
    compacted: Compacted,
    manifest: Manifest,
    pub(super) preallocator: Preallocator,
    synced: Synced,
    /// The error that stopped the log.
    failure: Option<String>,
}

/// The last segment, which takes new frames.
struct Active {
    number: u64,
    path: PathBuf,
    file: Box<dyn Handle>,
    bytes: u64,
    end: End,
}

/// The latest durable compaction.
#[derive(Clone, Copy, Default)]
struct Compacted {
    below: Seq,
    /// The segment that holds it. Later records without a number are still needed.
    segment: u64,
}

/// Properties of the records that are not durable yet.
#[derive(Default)]
struct Unsynced {
    highest: Seq,
    below: Option<Seq>,
    /// The segment of their first frame, once it is written.
    segment: Option<u64>,
}

/// Content of a log at start.
pub struct Replayed {
    pub records: Vec<Record>,
    /// The stable checkpoint at which the log begins.
    pub below: Seq,
    /// Bytes of a torn frame that were cut off.
    pub(super) cut_bytes: usize,
    pub(super) segments: usize,
    /// Whether the log was created.
    pub(super) is_new: bool,
}

fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}.log"))
}

fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

impl Log {
    /// Reads the log of a directory, or creates one.
    pub fn open(
        files: Arc<dyn FileSystem>,
        directory: &Path,
        identity: DiskOwner,
        options: &StorageOptions,
    ) -> Result<(Log, Replayed), StorageError> {
        ensure_directory(&*files, directory)?;
        let names = files.names(directory).or_fatal("reading", directory)?;
        let numbers: BTreeMap<u64, PathBuf> = names
            .iter()
            .filter_map(|name| Some((segment_number(name)?, directory.join(name))))
            .collect();
        match Manifest::read(&*files, directory)? {
            Some(manifest) => {
                require_identity(&directory.join("manifest"), &manifest.name, identity)?;
                Log::replay(files, directory, options, manifest, numbers)
            }
            None => Log::create(files, directory, identity, options, &numbers),
        }
    }

    /// Creates a log. Removes the empty segments of an interrupted creation.
    fn create(
        files: Arc<dyn FileSystem>,
        directory: &Path,
        identity: DiskOwner,
        options: &StorageOptions,
        found: &BTreeMap<u64, PathBuf>,
    ) -> Result<(Log, Replayed), StorageError> {
        for path in found.values() {
            let bytes = files.read(path).or_fatal("reading", path)?;
            if bytes.iter().skip(HEADER_BYTES).any(|byte| *byte != 0) {
                let why =
                    format!("{} holds records, and the manifest names their owner", path.display());
                return Err(StorageError::Missing { path: directory.join("manifest"), why });
            }
        }
        for path in found.values() {
            remove(&*files, path)?;
        }
        let mut random = [0; 16];
        files.randomize(&mut random);
        let name = Name { identity, random };
        let mut preallocator = Preallocator::new(files.clone(), directory, options.has_threads);
        let header = Header { name, number: 1, chain: 0 };
        let bytes = options.segment_bytes.max(HEADER_BYTES as u64);
        let active = create_segment(&*files, directory, &mut preallocator, header, bytes)?;
        let manifest = Manifest { name, first: 1, last: 1 };
        manifest.write(&*files, directory)?;
        let mut log = Log::new(files, directory, options, manifest, active, preallocator)?;
        log.preallocator.prepare(options.segment_bytes);
        let records = Vec::new();
        let below = Seq::GENESIS;
        Ok((log, Replayed { records, below, cut_bytes: 0, segments: 1, is_new: true }))
    }

    /// Opens a log for writing at the end of a segment.
    fn new(
        files: Arc<dyn FileSystem>,
        directory: &Path,
        options: &StorageOptions,
        manifest: Manifest,
        active: Active,
        preallocator: Preallocator,
    ) -> Result<Log, StorageError> {
        let end = active.end(&manifest.name);
        let synced = Synced::open(&*files, directory, &active.path, end)?;
        Ok(Log {
            files,
            directory: directory.to_owned(),
            segment_bytes: options.segment_bytes,
            active,
            old_segments: BTreeMap::new(),
            full_frames: VecDeque::new(),
            buffer: vec![0; HEAD_BYTES],
            frame_bytes: options.frame_bytes,
            segment_start: None,
            must_erase: false,
            unsynced: Unsynced::default(),
            compacted: Compacted::default(),
            manifest,
            preallocator,
            synced,
            failure: None,
        })
    }

    fn replay(
        files: Arc<dyn FileSystem>,
        directory: &Path,
        options: &StorageOptions,
        manifest: Manifest,
        mut found: BTreeMap<u64, PathBuf>,
    ) -> Result<(Log, Replayed), StorageError> {
        let needed = found.split_off(&manifest.first);
        let last = needed.keys().next_back().copied().unwrap_or(0).max(manifest.last);
        let mut content = Content::default();
        let mut old_segments = BTreeMap::new();
        let mut before: Option<End> = None;
        let mut erases = false;
        let mut active = None;
        let mut compacted = Compacted::default();
        for number in manifest.first..=last {
            let path = segment_path(directory, number);
            let bytes = if needed.contains_key(&number) {
                files.read(&path)
            } else {
                let why = format!("the log has the segments {} to {last}", manifest.first);
                return Err(StorageError::Missing { path, why });
            };
            let bytes = bytes.or_fatal("reading", &path)?;
            let segment = Segment { path: &path, bytes: &bytes, number, is_last: number == last };
            let header = segment.header(manifest.name.identity)?;
            let follows = before.is_none_or(|end| end.chain == header.chain);
            if header.name != manifest.name || !follows {
                let what = "this segment does not follow the previous one".to_owned();
                return Err(StorageError::Damaged { path, offset: 0, what });
            }
            let (end, has_compaction) = segment.read(&header, &mut content)?;
            if has_compaction {
                compacted = Compacted { below: content.below, segment: number };
            }
            if let Some(end) = before.replace(end) {
                old_segments.insert(number - 1, end.highest);
            }
            if std::mem::take(&mut content.begins_epoch) {
                erases = true;
                for highest in old_segments.values_mut() {
                    *highest = Seq::GENESIS;
                }
            }
            active = Some((path, bytes, header));
        }
        let (Some((path, bytes, header)), Some(end)) = (active, before) else {
            let why = "the manifest names no segment".to_owned();
            return Err(StorageError::Missing { path: segment_path(directory, last), why });
        };
        let file = files.open(&path).or_full_or_fatal("opening", &path)?;
        let active = Active { number: last, path, file, bytes: bytes.len() as u64, end };
        let preallocator = Preallocator::new(files.clone(), directory, options.has_threads);
        let mut log = Log::new(files, directory, options, manifest, active, preallocator)?;
        if last > manifest.last && log.active.is_empty() {
            // A failed sync of the segment's name could go unnoticed, so the segment is created
            // again.
            let files = &*log.files;
            let preallocator = &mut log.preallocator;
            let bytes = log.active.bytes;
            log.active = create_segment(files, directory, preallocator, header, bytes)?;
        } else {
            log.active.rewrite_last_frame(bytes)?;
        }
        log.files.sync_directory(directory).or_fatal("syncing", directory)?;
        let cut_bytes = std::mem::take(&mut log.active.end.torn);
        let segments = old_segments.len() + 1;
        // A crash interrupted the removal of these segments. They may hold an old secret.
        let leftover = found.split_off(&manifest.first);
        for number in found.into_keys() {
            remove(&*log.files, &segment_path(directory, number))?;
        }
        old_segments.extend(leftover.into_keys().map(|number| (number, Seq::GENESIS)));
        log.old_segments = old_segments;
        log.compacted = compacted;
        log.remove_before(manifest.first)?;
        // A crash may have come before the removal of a previous epoch's segments.
        log.must_erase = erases;
        log.remove_old_segments()?;
        log.must_erase = false;
        log.synced.store(log.active.end(&manifest.name));
        log.preallocator.prepare(options.segment_bytes);
        let records = content.records;
        let below = content.below;
        Ok((log, Replayed { records, below, cut_bytes, segments, is_new: false }))
    }

    /// Queues records until a sync succeeds.
    pub fn append(
        &mut self,
        compaction: Option<&Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError> {
        self.check_running()?;
        let frames = self.full_frames.len();
        let before = self.buffer.len();
        let segment_start = self.segment_start;
        if let Err(error) = self.append_all(compaction, records) {
            if self.full_frames.len() > frames {
                self.buffer = self.full_frames.swap_remove_back(frames).expect("a frame was added");
                self.full_frames.truncate(frames);
            }
            self.buffer.truncate(before);
            self.segment_start = segment_start;
            return Err(error);
        }
        let head = compaction.iter().flat_map(|compaction| &compaction.head);
        let seqs = records.iter().chain(head).filter_map(Record::seq);
        self.unsynced.highest = seqs.fold(self.unsynced.highest, Seq::max);
        if let Some(compaction) = compaction {
            self.unsynced.below = Some(compaction.below);
        }
        Ok(())
    }

    fn append_all(
        &mut self,
        compaction: Option<&Compaction>,
        records: &[Record],
    ) -> Result<(), StorageError> {
        let too_large = |TooLarge(bytes)| StorageError::TooLarge { bytes, limit: MAX_BYTES };
        if let Some(compaction) = compaction {
            if compaction.begins_epoch {
                self.begin_segment();
            }
            entry::put_compaction(compaction, &mut self.buffer).map_err(too_large)?;
            self.finish_full_frame()?;
        }
        for record in records {
            entry::put_record(record, &mut self.buffer).map_err(too_large)?;
            self.finish_full_frame()?;
        }
        Ok(())
    }

    /// Puts the next entry at the beginning of a new segment. So the previous ones can be deleted.
    fn begin_segment(&mut self) {
        if self.buffer.len() > HEAD_BYTES {
            let full = std::mem::replace(&mut self.buffer, vec![0; HEAD_BYTES]);
            self.full_frames.push_back(full);
        }
        self.segment_start = Some(self.full_frames.len());
    }

    /// Starts a new frame if the current one is large enough.
    fn finish_full_frame(&mut self) -> Result<(), StorageError> {
        match self.buffer.len() {
            bytes if bytes > MAX_FRAME_BYTES => {
                Err(StorageError::TooLarge { bytes, limit: MAX_FRAME_BYTES })
            }
            bytes if bytes >= self.frame_bytes => {
                let full = std::mem::replace(&mut self.buffer, vec![0; HEAD_BYTES]);
                self.full_frames.push_back(full);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Whether records wait for a sync.
    pub(super) fn has_waiting(&self) -> bool {
        !self.full_frames.is_empty() || self.buffer.len() > HEAD_BYTES
    }

    /// Makes all queued records durable. Returns the number up to which a compaction deleted data.
    ///
    /// If the disk is full, the records stay queued.
    pub fn sync(&mut self) -> Result<(Durable, Option<Seq>), StorageError> {
        self.check_running()?;
        if !self.has_waiting() && !self.must_erase {
            return Ok((Durable::after_sync(), None));
        }
        let synced = self.write_all().and_then(|()| self.apply_compaction());
        if let Err(error) = &synced
            && !error.is_full()
        {
            self.failure = Some(error.to_string());
        }
        Ok((Durable::after_sync(), synced?))
    }

    /// Applies a compaction once its record is durable.
    fn apply_compaction(&mut self) -> Result<Option<Seq>, StorageError> {
        let Unsynced { below, segment, .. } = std::mem::take(&mut self.unsynced);
        if let (Some(below), Some(segment)) = (below, segment) {
            self.compacted = Compacted { below, segment };
            self.remove_old_segments()?;
        } else if self.must_erase {
            self.remove_old_segments()?;
        }
        self.must_erase = false;
        Ok(below)
    }

    fn check_running(&self) -> Result<(), StorageError> {
        match &self.failure {
            None => Ok(()),
            Some(why) => Err(StorageError::Stopped(why.clone())),
        }
    }

    /// Writes all frames. Each is synced before the next, so only the last can be torn.
    fn write_all(&mut self) -> Result<(), StorageError> {
        while let Some(next) = self.full_frames.pop_front() {
            let last = std::mem::replace(&mut self.buffer, next);
            let written = self.write();
            let next = std::mem::replace(&mut self.buffer, last);
            if let Err(error) = written {
                self.full_frames.push_front(next);
                return Err(error);
            }
        }
        if self.has_waiting() { self.write() } else { Ok(()) }
    }

    fn write(&mut self) -> Result<(), StorageError> {
        // Includes the last byte of the body, which `seal` adds.
        let bytes = frame_bytes(self.buffer.len() - HEAD_BYTES + 1) as u64;
        self.active.clear_torn_frame()?;
        let begins_segment = self.segment_start == Some(0) && !self.active.is_empty();
        if begins_segment || self.active.end.offset as u64 + bytes > self.active.bytes {
            self.start_segment(bytes)?;
        }
        if self.segment_start == Some(0) {
            // Nothing in the previous segments is needed once this frame is durable.
            for highest in self.old_segments.values_mut() {
                *highest = Seq::GENESIS;
            }
        }
        let unsealed_bytes = self.buffer.len();
        let place = self.active.end(&self.manifest.name);
        let chain = seal(&mut self.buffer, place, self.active.end.chain);
        let path = &self.active.path;
        if let Err(error) = self.active.file.write_at(place.offset as u64, &self.buffer) {
            self.active.end.torn = self.buffer.len();
            self.buffer.truncate(unsealed_bytes);
            return Err(StorageError::from_io("writing", path, error));
        }
        self.active.file.sync().or_fatal("syncing", path)?;
        self.active.end.offset += self.buffer.len();
        self.synced.store(self.active.end(&self.manifest.name));
        self.active.end.chain = chain;
        self.active.end.highest = self.active.end.highest.max(self.unsynced.highest);
        if self.segment_start == Some(0) {
            self.unsynced.segment = None;
            self.must_erase = true;
        }
        self.segment_start = self.segment_start.and_then(|frames| frames.checked_sub(1));
        self.unsynced.segment.get_or_insert(self.active.number);
        self.buffer.truncate(HEAD_BYTES);
        Ok(())
    }

    /// Starts a new segment with room for a frame of this size.
    fn start_segment(&mut self, frame: u64) -> Result<(), StorageError> {
        // On a full disk, this makes room.
        self.remove_old_segments()?;
        let number = self.active.number + 1;
        let header = Header { name: self.manifest.name, number, chain: self.active.end.chain };
        let bytes = self.segment_bytes.max(HEADER_BYTES as u64 + frame);
        let files = &*self.files;
        let preallocator = &mut self.preallocator;
        let next = create_segment(files, &self.directory, preallocator, header, bytes)?;
        let full = std::mem::replace(&mut self.active, next);
        self.old_segments.insert(full.number, full.end.highest);
        self.remove_old_segments()?;
        self.preallocator.prepare(self.segment_bytes);
        Ok(())
    }

    /// Removes the oldest segments if none of their records is needed.
    fn remove_old_segments(&mut self) -> Result<(), StorageError> {
        let Compacted { below, segment } = self.compacted;
        let needed = self
            .old_segments
            .iter()
            .find(|(number, highest)| **number >= segment || **highest > below);
        let first = needed.map_or(self.active.number, |(number, _)| *number);
        if (first, self.active.number) == (self.manifest.first, self.manifest.last) {
            return Ok(());
        }
        self.remove_before(first)
    }

    /// Updates the manifest, and removes the segments before `first`.
    ///
    /// If the disk is full, it is tried again with the next segment; or at once, if the segments
    /// hold an old secret.
    fn remove_before(&mut self, first: u64) -> Result<(), StorageError> {
        let manifest = Manifest { name: self.manifest.name, first, last: self.active.number };
        match manifest.write(&*self.files, &self.directory) {
            Err(error) if error.is_full() && !self.must_erase => {
                tracing::warn!(%error, "old segments of the log cannot be removed yet");
                return Ok(());
            }
            written => written?,
        }
        self.manifest = manifest;
        let kept = self.old_segments.split_off(&first);
        for number in std::mem::replace(&mut self.old_segments, kept).into_keys() {
            remove(&*self.files, &segment_path(&self.directory, number))?;
        }
        Ok(())
    }
}

impl Active {
    /// The position of the next frame.
    fn end<'a>(&self, name: &'a Name) -> Place<'a> {
        Place { name, segment: self.number, offset: self.end.offset }
    }

    /// Whether no frame was ever written to this segment.
    fn is_empty(&self) -> bool {
        self.end.offset == HEADER_BYTES && self.end.torn == 0
    }

    /// Overwrites a partly written frame with zeros, because new frames need zeros behind them.
    fn clear_torn_frame(&mut self) -> Result<(), StorageError> {
        if self.end.torn > 0 {
            let zeros = vec![0; self.end.torn];
            self.file
                .write_at(self.end.offset as u64, &zeros)
                .or_full_or_fatal("writing", &self.path)?;
            self.file.sync().or_fatal("syncing", &self.path)?;
            self.end.torn = 0;
        }
        Ok(())
    }

    /// Writes the last frame again, and zeros behind it.
    ///
    /// The frame may exist only in the system's cache: the process may have ended before the sync,
    /// or the sync failed. A second sync alone could then report success without writing. Earlier
    /// frames are durable. The zeros remove the remains of a torn frame.
    fn rewrite_last_frame(&mut self, mut bytes: Vec<u8>) -> Result<(), StorageError> {
        let End { last, offset, .. } = self.end;
        let length = bytes.len().max(offset);
        bytes.truncate(offset);
        // In a debug build, `resize` would write the megabytes one by one.
        bytes.extend_from_slice(&vec![0; length - bytes.len()]);
        self.file.write_at(last as u64, &bytes[last..]).or_full_or_fatal("writing", &self.path)?;
        self.file.sync().or_fatal("syncing", &self.path)
    }
}

/// Creates a segment from the preallocated one. It gets its name after its header is durable.
fn create_segment(
    files: &dyn FileSystem,
    directory: &Path,
    preallocator: &mut Preallocator,
    header: Header,
    bytes: u64,
) -> Result<Active, StorageError> {
    let preallocated = preallocator.provide(bytes)?;
    let path = segment_path(directory, header.number);
    let failed = |error: io::Error| StorageError::from_io("creating", &path, error);
    let failed_fatally = |error: io::Error| StorageError::fatal("syncing", &path, error);
    let file = files.open(preallocated).map_err(failed)?;
    file.write_at(0, &header.encode()).map_err(failed)?;
    file.sync().map_err(failed_fatally)?;
    files.rename(preallocated, &path).map_err(failed)?;
    files.sync_directory(directory).map_err(failed_fatally)?;
    preallocator.mark_used();
    let offset = HEADER_BYTES;
    let chain = header.first_chain();
    let end = End { offset, last: offset, chain, highest: Seq::GENESIS, torn: 0 };
    Ok(Active { number: header.number, path, file, bytes, end })
}

/// Removes a segment. A failure stops the replica, because the segment may hold a voting secret
/// that must not outlive its epoch (EP-2). The next start tries again.
fn remove(files: &dyn FileSystem, path: &Path) -> Result<(), StorageError> {
    match files.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(StorageError::fatal("removing", path, error))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
impl Log {
    /// The position of the next frame.
    pub(super) fn position(&self) -> (PathBuf, usize) {
        (self.active.path.clone(), self.active.end.offset)
    }
}
