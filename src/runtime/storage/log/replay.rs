//! Reads the log at a start, and tells a torn end from damage (ST-2, ST-8, ST-11).
//!
//! No frame is written before the previous one is synced. So a crash leaves at most one incomplete
//! frame, and no valid one behind it. That **torn end** is ignored, and the next frame overwrites
//! it. Nothing that depended on it has left the replica.
//!
//! By its bytes alone, a torn end looks like a synced frame that was damaged later. We know that a
//! frame was synced if a valid frame follows it, or if it lies before the position in the [key
//! file](super::key_file).
//!
//! Damage breaks the chain of frames. The last intact compaction says how far back the promises
//! go. If the chain is broken after that, the replica does not start. An earlier break costs only
//! decided batches, and the open log repairs it like damage that the scrub has found.

use super::content::{Content, ContentBuilder};
use super::entry::{self, Entry, SeqRange};
use super::frame::{self, LogId, Position};
use super::housekeeping::{create_segment, remove};
use super::key_file::{BoundKeys, KEY_FILE};
use super::manifest::Manifest;
use super::segments::{self, Layout, OpenSegment, Segment, segment_path};
use crate::error::{IoResult, StorageError};
use crate::file_system::FileSystem;
use crate::{Cores, DiskOwner, StorageOptions, ensure_directory, reading};
use quorate_core::types::Seq;
use quorate_message::Batch;
use quorate_replica::{Record, StoredKeys};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

const FIRST_SEGMENT: u64 = 1;

/// Content of a log at start.
pub struct Replayed {
    /// The records that are not obsolete. The decided batches come last.
    pub records: Vec<Record>,
    pub keys: Option<StoredKeys>,
    /// The saved state after which the decided batches begin.
    pub saved: Seq,
    /// Bytes of a torn frame that was ignored.
    pub(crate) cut_bytes: u64,
    /// Whether the log was created.
    pub(crate) is_new: bool,
}

/// All that reading a log finds.
pub(crate) struct Scan {
    pub(super) id: LogId,
    /// The keys, unless their file is missing or damaged. A rescue can use the log without them.
    pub(crate) keys: Result<Option<StoredKeys>, StorageError>,
    pub(super) layout: Layout,
    /// The needed segments with damage that hides no promise.
    pub(super) damaged: BTreeSet<u64>,
    pub(super) end: End,
    pub(crate) content: Content,
}

/// The end of the valid frames.
pub(super) struct End {
    pub(super) position: Position,
    /// The tag of the last frame.
    pub(super) chain: u64,
    pub(super) cut_bytes: u64,
    /// The offset of the last frame.
    last_frame: u64,
}

impl End {
    /// Writes and syncs the last frame again. Each earlier frame was synced before the next began.
    pub(super) fn rewrite_last_frame(&self, active: &OpenSegment) -> Result<(), StorageError> {
        let OpenSegment { file, path, .. } = active;
        let mut bytes =
            vec![0; (self.position.offset.min(active.bytes) - self.last_frame) as usize];
        file.read_at(self.last_frame, &mut bytes).or_fatal("reading", path)?;
        file.write_at(self.last_frame, &bytes).or_full_or_fatal("writing", path)?;
        file.sync().or_fatal("syncing", path)
    }
}

/// Creates an empty log if there is none. Returns whether it did.
///
/// The manifest comes last, so a crash before it leaves nothing of value.
pub(super) fn create_if_missing(
    files: &dyn FileSystem,
    data: &Path,
    owner: DiskOwner,
    options: &StorageOptions,
) -> Result<bool, StorageError> {
    let directory = data.join(super::DIRECTORY);
    ensure_directory(files, &directory)?;
    if Manifest::read(files, data)?.is_some() {
        return Ok(false);
    }
    let missing = |witness: &Path, what| {
        let why = format!("{} {what}, so this replica had a log", witness.display());
        Err(StorageError::Missing { path: Manifest::path(data), why })
    };

    // With a new log, these keys could contradict the votes in the lost one.
    if BoundKeys::read(files, data)?.is_some_and(|bound| bound.keys.is_some()) {
        return missing(&data.join(KEY_FILE), "holds keys");
    }
    for number in segments::list(files, data)? {
        let path = segment_path(data, number);
        if files.read(&path).or_fatal("reading", &path)?.iter().any(|byte| *byte != 0) {
            return missing(&path, "holds records");
        }
        remove(files, &path)?;
    }

    let mut random = [0; 16];
    files.randomize(&mut random);
    let id = LogId { owner, random };
    create_segment(files, &segment_path(data, FIRST_SEGMENT), options.segment_bytes)?;
    files.sync_directory(&directory).or_fatal("syncing", &directory)?;
    let synced = Position { segment: FIRST_SEGMENT, offset: 0 };
    BoundKeys { log: id, synced, keys: None }.write(files, data)?;
    let archive = Default::default();
    Manifest { id, archive, first_needed: FIRST_SEGMENT, last: FIRST_SEGMENT }
        .write(files, data)?;
    Ok(true)
}

/// Reads the needed segments, and changes nothing.
pub(crate) fn scan(
    files: &dyn FileSystem,
    data: &Path,
    owner: DiskOwner,
    cores: Cores,
) -> Result<Scan, StorageError> {
    let Some(manifest) = Manifest::read(files, data)? else {
        let why = "it was there a moment ago".to_owned();
        return Err(StorageError::Missing { path: Manifest::path(data), why });
    };
    require_owner(&Manifest::path(data), manifest.id, owner)?;
    let present = segments::list(files, data)?;
    let mut segments = BTreeMap::new();
    for listed in &manifest.archive {
        if listed.number < manifest.first_needed && present.binary_search(&listed.number).is_ok() {
            segments.insert(listed.number, Segment::from_manifest(listed));
        }
    }

    let mut reader = Reader::new(data, &manifest);
    let needed = Vec::from_iter(manifest.first_needed..=manifest.last.max(manifest.first_needed));
    for file in cores.map(needed, |number| SegmentFile::read(files, data, &manifest.id, number)) {
        let file = file?;
        segments.insert(file.number, reader.add_segment(file));
    }
    reader.require_readable_end()?;
    for &number in present.iter().filter(|number| **number > manifest.last) {
        require_unused(files, data, manifest.id, number)?;
    }

    let bound = BoundKeys::read(files, data).and_then(|bound| {
        let why = "the log exists, and was created after it".to_owned();
        bound.ok_or(StorageError::Missing { path: data.join(KEY_FILE), why })
    });
    if let Ok(bound) = &bound {
        reader.require_bound(bound)?;
    }
    let content = reader.take_content()?;
    let Reader { damaged, end, .. } = reader;
    let layout = Layout { segments, first_needed: manifest.first_needed };
    Ok(Scan { id: manifest.id, keys: bound.map(|bound| bound.keys), layout, damaged, end, content })
}

/// Requires that a segment which the manifest does not list has no frames. A segment is listed
/// before it gets a frame, so a frame there would show that the manifest is an old copy.
fn require_unused(
    files: &dyn FileSystem,
    data: &Path,
    id: LogId,
    segment: u64,
) -> Result<(), StorageError> {
    let path = segment_path(data, segment);
    let bytes = reading::read(files, &path)?.unwrap_or_default().bytes;
    if frame::find_all(&id, Position { segment, offset: 0 }, &bytes).next().is_none() {
        return Ok(());
    }
    let what = format!("it is an old copy, which does not list {}", path.display());
    Err(StorageError::Damaged { path: Manifest::path(data), offset: 0, what })
}

/// Refuses data of another replica or cluster.
fn require_owner(path: &Path, id: LogId, owner: DiskOwner) -> Result<(), StorageError> {
    if id.owner == owner {
        return Ok(());
    }
    let DiskOwner { replica, cluster } = id.owner;
    Err(StorageError::Foreign { path: path.to_owned(), replica, cluster: cluster.0.short() })
}

/// The decoded frames of a segment.
struct SegmentFile {
    number: u64,
    length: u64,
    frames: Vec<DecodedFrame>,
    loss: Option<Loss>,
}

struct DecodedFrame {
    bytes: Range<u64>,
    chain: u64,
    tag: u64,
    /// None if it is incomplete or damaged.
    entries: Option<Vec<Entry<Batch>>>,
}

/// Why we do not have all bytes of a segment.
enum Loss {
    Missing,
    Unreadable(Vec<Range<u64>>),
}

impl SegmentFile {
    fn read(
        files: &dyn FileSystem,
        data: &Path,
        id: &LogId,
        number: u64,
    ) -> Result<SegmentFile, StorageError> {
        let path = segment_path(data, number);
        let Some(content) = reading::read(files, &path)? else {
            return Ok(SegmentFile {
                number,
                length: 0,
                frames: Vec::new(),
                loss: Some(Loss::Missing),
            });
        };
        let mut frames = Vec::new();
        for frame in frame::find_all(id, Position { segment: number, offset: 0 }, &content.bytes) {
            let frame::Frame { offset, end, chain, tag, body } = frame;
            let entries = body.map(|body| entry::read_all(body, entry::decode)).transpose();
            let entries = entries.map_err(|what| StorageError::Damaged {
                path: path.clone(),
                offset,
                what,
            })?;
            frames.push(DecodedFrame { bytes: offset..end, chain, tag, entries });
        }
        let loss = (!content.unreadable.is_empty()).then_some(Loss::Unreadable(content.unreadable));
        Ok(SegmentFile { number, length: content.bytes.len() as u64, frames, loss })
    }
}

/// Follows the chain of frames through the needed segments.
struct Reader<'a> {
    data: &'a Path,
    manifest: &'a Manifest,
    end: End,
    has_frames: bool,
    content: ContentBuilder,
    /// Where the last break in the chain begins.
    last_break: Option<Position>,
    losses: BTreeMap<u64, Loss>,
    damaged: BTreeSet<u64>,
}

impl<'a> Reader<'a> {
    fn new(data: &'a Path, manifest: &'a Manifest) -> Reader<'a> {
        let position = Position { segment: manifest.first_needed, offset: 0 };
        let mut content = ContentBuilder::default();
        if manifest.first_needed > FIRST_SEGMENT {
            // We skip the archive, so a compaction must confirm that it has no promise.
            content.add_break();
        }
        Reader {
            data,
            manifest,
            end: End { position, chain: 0, cut_bytes: 0, last_frame: 0 },
            has_frames: false,
            content,
            last_break: None,
            losses: BTreeMap::new(),
            damaged: BTreeSet::new(),
        }
    }

    fn missing(&self, segment: u64) -> StorageError {
        let Manifest { first_needed, last, .. } = self.manifest;
        let why = format!("the log has the segments {first_needed} to {last}");
        StorageError::Missing { path: segment_path(self.data, segment), why }
    }

    /// Damage at the place where the next frame should be.
    fn damaged(&self, what: impl Into<String>) -> StorageError {
        let Position { segment, offset } = self.end.position;
        StorageError::Damaged { path: segment_path(self.data, segment), offset, what: what.into() }
    }

    fn add_segment(&mut self, file: SegmentFile) -> Segment {
        if let Some(loss) = file.loss {
            self.losses.insert(file.number, loss);
            self.damaged.insert(file.number);
        }
        let mut segment = Segment::empty(file.length);
        for DecodedFrame { bytes, chain, tag, entries } in file.frames {
            let Some(entries) = entries else {
                self.end.cut_bytes = self.end.cut_bytes.max(bytes.end - bytes.start);
                continue;
            };
            let position = Position { segment: file.number, offset: bytes.start };
            let is_next = if self.has_frames {
                chain == self.end.chain
            } else {
                position == self.end.position
            };
            if !is_next {
                self.add_break_before(position);
            }

            let numbers = entries.iter().map(Entry::numbers).fold(SeqRange::NONE, SeqRange::with);
            self.content.add(entries);
            let position = Position { offset: bytes.end, ..position };
            self.end = End { position, chain: tag, cut_bytes: 0, last_frame: bytes.start };
            self.has_frames = true;
            segment.add_frame(bytes, numbers);
        }
        segment
    }

    fn add_break_before(&mut self, next: Position) {
        // If the next intact frame is in the middle of a segment, the damage is in that segment.
        // Otherwise it is in the previous one.
        let segment = if next.offset > 0 { next.segment } else { next.segment - 1 };
        self.last_break = Some(self.end.position.max(Position { segment, offset: 0 }));
        self.damaged.insert(segment);
        self.content.add_break();
    }

    /// Requires that the disk can read the place where a further frame would be. Otherwise we
    /// cannot know that the log really ends here, and might forget votes.
    fn require_readable_end(&self) -> Result<(), StorageError> {
        let End { position, cut_bytes, .. } = self.end;
        for (&segment, loss) in self.losses.range(position.segment..) {
            let Loss::Unreadable(blocks) = loss else { return Err(self.missing(segment)) };
            let offset = if segment == position.segment { position.offset } else { 0 };
            let end = offset + cut_bytes.max(frame::HEAD_BYTES as u64);
            if blocks.iter().any(|block| block.start < end && offset < block.end) {
                let what = "the disk cannot read what follows, which may be votes".to_owned();
                return Err(StorageError::Damaged {
                    path: segment_path(self.data, segment),
                    offset,
                    what,
                });
            }
        }
        Ok(())
    }

    /// Requires that the keys belong to this log, and that it has all that was synced (ST-8).
    fn require_bound(&self, bound: &BoundKeys) -> Result<(), StorageError> {
        let path = self.data.join(KEY_FILE);
        require_owner(&path, bound.log, self.manifest.id.owner)?;
        if bound.log != self.manifest.id {
            let what = "it belongs to another log of this replica, so one of the two was replaced";
            return Err(StorageError::Damaged { path, offset: 0, what: what.to_owned() });
        }
        if bound.synced > self.end.position {
            let Position { segment, offset } = bound.synced;
            return Err(self.damaged(format!(
                "the log ends here, but was synced up to byte {offset} of segment {segment}, so it \
                 has lost data or is an old copy"
            )));
        }
        Ok(())
    }

    fn take_content(&mut self) -> Result<Content, StorageError> {
        if !self.content.has_all_promises() {
            return Err(self.lost_promises());
        }
        let content = std::mem::take(&mut self.content).finish();
        content
            .map_err(|seq| self.damaged(format!("the log lacks the batch {seq} before this place")))
    }

    fn lost_promises(&self) -> StorageError {
        let Some(Position { segment, offset }) = self.last_break else {
            return self.damaged("the log ends before its first needed record");
        };
        if let Some(Loss::Missing) = self.losses.get(&segment) {
            return self.missing(segment);
        }
        let what = "records are invalid or missing here, and may be votes that still count".into();
        StorageError::Damaged { path: segment_path(self.data, segment), offset, what }
    }
}
