//! What each segment holds. The writer, the housekeeper and the readers of the archive share it.
//!
//! Nobody does any file operation while holding its lock, so the event loop never waits for one.

use super::entry::SeqRange;
use super::frame::LogId;
use super::manifest::{ArchivedSegment, Manifest};
use crate::error::{IoResult, StorageError};
use crate::file_system::{FileSystem, Handle};
use crate::health::{FileKind, Health};
use quorate_core::sync::Mutex;
use quorate_core::types::Seq;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar};

/// A stretch takes no further frames once it has this many bytes.
const STRETCH_BYTES: u64 = 256 << 10;

pub(super) fn segment_path(data: &Path, number: u64) -> PathBuf {
    data.join(super::DIRECTORY).join(format!("{number:016x}.log"))
}

/// The numbers of the segments in a data directory, in order.
pub(super) fn list(files: &dyn FileSystem, data: &Path) -> Result<Vec<u64>, StorageError> {
    let number = |name: &String| {
        let digits = name.strip_suffix(".log").filter(|digits| digits.len() == 16)?;
        u64::from_str_radix(digits, 16).ok()
    };
    let directory = data.join(super::DIRECTORY);
    let names = files.names(&directory).or_fatal("reading", &directory)?;
    let mut numbers: Vec<u64> = names.iter().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// A segment that is ready for frames.
pub(super) struct OpenSegment {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn Handle>,
    /// The length of the file when it was opened.
    pub(super) bytes: u64,
}

/// Consecutive synced frames. To find a batch, a reader reads the stretches that have its number.
#[derive(Clone)]
pub(super) struct Stretch {
    pub(super) bytes: Range<u64>,
    pub(super) numbers: SeqRange,
}

#[derive(Default)]
pub(super) struct Segment {
    pub(super) file_bytes: u64,
    pub(super) stretches: Vec<Stretch>,
    /// Whether it is known only from the manifest, as one stretch.
    pub(super) is_unread: bool,
    pub(super) is_damaged: bool,
}

impl Segment {
    pub(super) fn empty(file_bytes: u64) -> Segment {
        Segment { file_bytes, ..Segment::default() }
    }

    pub(super) fn from_manifest(listed: &ArchivedSegment) -> Segment {
        let whole = Stretch { bytes: 0..listed.end, numbers: listed.numbers };
        Segment { stretches: vec![whole], is_unread: true, ..Segment::empty(listed.file_bytes) }
    }

    pub(super) fn add_frame(&mut self, bytes: Range<u64>, numbers: SeqRange) {
        self.file_bytes = self.file_bytes.max(bytes.end);
        match self.stretches.last_mut() {
            Some(last) if last.bytes.end - last.bytes.start < STRETCH_BYTES => {
                last.bytes.end = bytes.end;
                last.numbers = last.numbers.with(numbers);
            }
            _ => self.stretches.push(Stretch { bytes, numbers }),
        }
    }

    /// The end of its last frame.
    pub(super) fn end(&self) -> u64 {
        self.stretches.last().map_or(0, |stretch| stretch.bytes.end)
    }

    fn numbers(&self) -> SeqRange {
        self.stretches.iter().map(|stretch| stretch.numbers).fold(SeqRange::NONE, SeqRange::with)
    }
}

/// The segments of a log, by their numbers.
pub(crate) struct Layout {
    pub(super) segments: BTreeMap<u64, Segment>,
    /// A start needs no earlier segment. The manifest may not say so yet.
    pub(super) first_needed: u64,
}

impl Layout {
    pub(super) fn last(&self) -> u64 {
        *self.segments.keys().next_back().expect("the active segment is never deleted")
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.file_bytes).sum()
    }

    pub(super) fn archive(&self) -> impl Iterator<Item = (u64, &Segment)> {
        self.segments.range(..self.first_needed).map(|(number, segment)| (*number, segment))
    }

    /// The last damaged segment that a start needs.
    pub(super) fn last_damaged(&self) -> Option<u64> {
        let mut needed = self.segments.range(self.first_needed..);
        needed.rfind(|(_, segment)| segment.is_damaged).map(|(number, _)| *number)
    }

    pub(super) fn manifest(&self, id: LogId) -> Manifest {
        let listed = |(number, segment): (u64, &Segment)| ArchivedSegment {
            number,
            file_bytes: segment.file_bytes,
            end: segment.end(),
            numbers: segment.numbers(),
        };
        let archive = self.archive().map(listed).collect();
        Manifest { id, archive, first_needed: self.first_needed, last: self.last() }
    }
}

/// What a compaction makes unnecessary for a start.
#[derive(Clone, Copy)]
pub(super) struct Archivable {
    /// The records below this saved state.
    pub(super) saved: Seq,
    /// The segments before this one, which a repair has replaced.
    pub(super) replaced_below: u64,
}

pub(super) struct Segments {
    pub(super) files: Arc<dyn FileSystem>,
    pub(super) data: PathBuf,
    pub(super) id: LogId,
    pub(super) health: Health,
    pub(super) state: Mutex<State>,
    /// Wakes the housekeeper.
    pub(super) changed: Condvar,
}

pub(super) struct State {
    pub(super) layout: Layout,
    /// Empty segments that are ready to follow the active one, and that the manifest already lists.
    /// Normally there is at most one, but a crash can leave two.
    pub(super) spares: VecDeque<OpenSegment>,
    pub(super) is_housekeeping_due: bool,
    pub(super) is_closed: bool,
    /// The error that stopped the housekeeper or the scrub, until the writer reports it.
    pub(super) failure: Option<StorageError>,
}

impl Segments {
    pub(super) fn new(
        files: Arc<dyn FileSystem>,
        data: &Path,
        id: LogId,
        layout: Layout,
    ) -> Segments {
        let state = State {
            layout,
            spares: VecDeque::new(),
            is_housekeeping_due: true,
            is_closed: false,
            failure: None,
        };
        Segments {
            files,
            data: data.to_owned(),
            id,
            health: Health::default(),
            state: Mutex::new(state),
            changed: Condvar::new(),
        }
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        segment_path(&self.data, number)
    }

    pub(super) fn open(&self, number: u64) -> Result<OpenSegment, StorageError> {
        let path = self.path(number);
        let file = self.files.open(&path).or_full_or_fatal("opening", &path)?;
        let bytes = file.length().or_fatal("opening", &path)?;
        Ok(OpenSegment { number, path, file, bytes })
    }

    /// Notes a frame that is synced, so that followers may read it.
    pub(super) fn add_frame(&self, number: u64, bytes: Range<u64>, numbers: SeqRange) {
        let mut state = self.state.lock();
        let segment = state.layout.segments.get_mut(&number).expect("the active segment is listed");
        segment.add_frame(bytes, numbers);
    }

    /// Turns the oldest segments into the archive, after a compaction in segment `compacted_in` was
    /// synced (ST-9).
    pub(super) fn release(
        &self,
        Archivable { saved, replaced_below }: Archivable,
        compacted_in: u64,
    ) {
        let mut state = self.state.lock();
        let layout = &mut state.layout;

        // The number of the saved state itself counts, because a rescue needs its certificate.
        let mut older = layout.segments.range(layout.first_needed..compacted_in);
        let needed = older.find(|(_, segment)| segment.numbers().overlap(saved, Seq(u64::MAX)));
        let first_needed = needed.map_or(compacted_in, |(number, _)| *number).max(replaced_below);
        if first_needed > layout.first_needed {
            layout.first_needed = first_needed;
            state.is_housekeeping_due = true;
            self.changed.notify_one();
        }
    }

    /// Notes that a segment is damaged or missing, unless it was reused or deleted meanwhile.
    pub(super) fn report_damage(&self, number: u64) {
        let path = self.path(number);
        self.request_housekeeping_after(|state| {
            let Some(segment) = state.layout.segments.get_mut(&number) else { return };
            segment.is_damaged = true;
            if number < state.layout.first_needed {
                return tracing::warn!(
                    path = %path.display(),
                    "a segment of the archive is damaged or missing: followers of the ledger get \
                     its batches from other replicas. Check the disk"
                );
            }
            self.health.report_damage(FileKind::Log, &path);

            // A repair must write to a segment after the damaged one, so we drop any other spare.
            state.spares.retain(|spare| spare.number > number);
        });
    }

    /// Takes the segment that follows the active one, if it is ready.
    pub(super) fn take_spare(&self) -> Option<OpenSegment> {
        self.request_housekeeping_after(|state| state.spares.pop_front())
    }

    pub(super) fn request_housekeeping(&self) {
        self.request_housekeeping_after(|_| ());
    }

    fn request_housekeeping_after<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        state.is_housekeeping_due = true;
        self.changed.notify_one();
        change(&mut state)
    }

    pub(super) fn is_housekeeping_due(&self) -> bool {
        self.state.lock().is_housekeeping_due
    }

    pub(super) fn take_failure(&self) -> Result<(), StorageError> {
        self.state.lock().failure.take().map_or(Ok(()), Err)
    }
}
