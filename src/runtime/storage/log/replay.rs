//! Reads the log at a start, and tells a torn end from damage (ST-2, ST-8).
//!
//! No frame is written before the previous one is synced. So a crash leaves at most one incomplete
//! frame, and no valid one behind it. That **torn end** is ignored, and the next frame overwrites
//! it. Nothing that depended on it has left the replica.
//!
//! Its bytes alone cannot tell it from a synced frame that was damaged later. Two things can: a
//! valid frame behind it, and the position in the [key file](super::key_file). With either, the
//! replica has lost something that it may have promised, and does not start.

use super::entry::{self, Content, ContentBuilder, Entry, Numbers};
use super::frame::{self, Frame, LogId, Position};
use super::housekeeping::{create_segment, remove};
use super::key_file::{BoundKeys, KEY_FILE};
use super::manifest::Manifest;
use super::segments::{self, Layout, OpenSegment, Segment, segment_path};
use crate::error::{IoResult, StorageError};
use crate::file_system::FileSystem;
use crate::{DiskOwner, StorageOptions, ensure_directory};
use quorate_core::types::Seq;
use quorate_replica::{Record, StoredKeys};
use std::collections::BTreeMap;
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
    /// Makes the last frame durable. All earlier ones are.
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
    for number in manifest.first_needed..=manifest.last.max(manifest.first_needed) {
        let path = segment_path(data, number);
        if present.binary_search(&number).is_err() {
            let why =
                format!("the log has the segments {} to {}", manifest.first_needed, manifest.last);
            return Err(StorageError::Missing { path, why });
        }
        let bytes = files.read(&path).or_fatal("reading", &path)?;
        segments.insert(number, reader.read_segment(number, &bytes)?);
    }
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
    let (end, content) = reader.finish()?;
    let layout = Layout { segments, first_needed: manifest.first_needed };
    Ok(Scan { id: manifest.id, keys: bound.map(|bound| bound.keys), layout, end, content })
}

/// Refuses a manifest that is older than the log: a segment is listed before it gets a frame.
fn require_unused(
    files: &dyn FileSystem,
    data: &Path,
    id: LogId,
    segment: u64,
) -> Result<(), StorageError> {
    let path = segment_path(data, segment);
    let bytes = files.read(&path).or_fatal("reading", &path)?;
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

/// Follows the chain of frames through the needed segments.
struct Reader<'a> {
    data: &'a Path,
    manifest: &'a Manifest,
    end: End,
    has_frames: bool,
    content: ContentBuilder,
}

impl<'a> Reader<'a> {
    fn new(data: &'a Path, manifest: &'a Manifest) -> Reader<'a> {
        let position = Position { segment: manifest.first_needed, offset: 0 };
        let end = End { position, chain: 0, cut_bytes: 0, last_frame: 0 };
        Reader { data, manifest, end, has_frames: false, content: ContentBuilder::default() }
    }

    /// Damage at the place where the next frame should be.
    fn damaged(&self, what: impl Into<String>) -> StorageError {
        let Position { segment, offset } = self.end.position;
        StorageError::Damaged { path: segment_path(self.data, segment), offset, what: what.into() }
    }

    fn read_segment(&mut self, number: u64, bytes: &[u8]) -> Result<Segment, StorageError> {
        let mut segment = Segment::empty(bytes.len() as u64);
        let start = Position { segment: number, offset: 0 };
        for frame in frame::find_all(&self.manifest.id, start, bytes) {
            let Some(body) = frame.body else {
                self.end.cut_bytes = frame.end - frame.offset;
                continue;
            };
            let position = Position { offset: frame.offset, ..start };
            self.require_next(position, &frame)?;
            self.end.position = position;

            let entries = entry::read_all(body).map_err(|what| self.damaged(what))?;
            let numbers = entries.iter().map(Entry::numbers).fold(Numbers::NONE, Numbers::with);
            self.content.add(entries).map_err(|what| self.damaged(what))?;
            segment.add_frame(frame.offset..frame.end, numbers);

            let position = Position { offset: frame.end, ..start };
            self.end = End { position, chain: frame.tag, cut_bytes: 0, last_frame: frame.offset };
            self.has_frames = true;
        }
        Ok(segment)
    }

    /// Requires that a valid frame is the successor of the last one.
    fn require_next(&mut self, position: Position, frame: &Frame) -> Result<(), StorageError> {
        let expected = self.end.position;
        let is_in_place = position == expected
            || (self.has_frames
                && position == Position { segment: expected.segment + 1, offset: 0 });
        if is_in_place && (!self.has_frames || frame.chain == self.end.chain) {
            return Ok(());
        }
        let Position { segment, offset } = position;

        // If the chain goes on in a later segment, the damage is at the beginning of that one.
        if segment > expected.segment && offset > 0 && self.has_frames {
            self.end.position = Position { segment, offset: 0 };
        }
        Err(self.damaged(format!(
            "records are invalid or missing here, before a valid one at byte {offset} of segment {segment}"
        )))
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

    fn finish(mut self) -> Result<(End, Content), StorageError> {
        // Only a compaction makes the first segment unnecessary.
        if self.manifest.first_needed > FIRST_SEGMENT && !self.content.has_compaction() {
            return Err(self.damaged("the log ends before its first needed record"));
        }
        match std::mem::take(&mut self.content).finish() {
            Ok(content) => Ok((self.end, content)),
            Err(seq) => {
                Err(self.damaged(format!("the log lacks the batch {seq} before this place")))
            }
        }
    }
}
