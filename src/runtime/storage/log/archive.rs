//! Reads decided batches and checkpoint certificates, for followers of the ledger (LG-2) and for a
//! rescue (RS-1).
//!
//! Both verify all that they get, and can ask elsewhere. So whatever cannot be read here is only
//! left out. That includes a segment that is reused while we read it: its new frames are not valid
//! under its old number.

use super::entry::{self, BatchId, Entry, SeqRange};
use super::frame::{self, LogId, Position};
use super::segments::{self, Segment, Segments, segment_path};
use crate::file_system::FileSystem;
use crate::reading;
use quorate_core::types::Seq;
use quorate_core::wire;
use quorate_message::batch::NULL;
use quorate_message::{
    Batch, CheckpointCertificate, CommitCertificate, LedgerRecord, LedgerResponse,
};
use quorate_replica::{ArchiveRange, Record};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// Reads the synced part of a log, on any thread.
#[derive(Clone)]
pub struct ArchiveReader(Arc<Segments>);

impl ArchiveReader {
    pub(super) fn new(segments: Arc<Segments>) -> ArchiveReader {
        ArchiveReader(segments)
    }

    /// Reads the first records of a range.
    pub fn read(&self, range: ArchiveRange) -> LedgerResponse {
        let mut search =
            Search { segments: &self.0, visited: BTreeSet::new(), found: Found::default() };
        let mut records = BTreeMap::new();
        let mut reached = range.after;
        let mut bytes = 0;
        while reached < range.last && bytes < range.bytes {
            let Some((certificate, batch)) = search.decided(reached.next()) else { break };
            reached = reached.next();
            let record = LedgerRecord::Decided(certificate, batch);
            bytes += wire::size(&record);
            records.insert((reached, Kind::Batch), record);
        }
        if records.is_empty() {
            return LedgerResponse::Gone;
        }

        // A checkpoint becomes stable some batches later, so its certificate may be further on.
        search.read_stretches(range.after, reached);
        for (seq, certificate) in search.found.checkpoints {
            if range.certified < seq
                && seq <= reached
                && range.epoch_end.is_none_or(|end| seq < end)
            {
                records.insert((seq, Kind::Checkpoint), LedgerRecord::Checkpoint(certificate));
            }
        }
        LedgerResponse::Records(records.into_values().collect())
    }
}

/// The order of the records with the same number.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Batch,
    Checkpoint,
}

/// Reads all decided batches and checkpoint certificates in a stopped replica's data directory.
pub(crate) fn read_all(files: &dyn FileSystem, data: &Path, id: &LogId) -> Vec<Record> {
    let mut found = Found::default();
    for segment in segments::list(files, data).unwrap_or_default() {
        if let Ok(Some(content)) = reading::read(files, &segment_path(data, segment)) {
            found.add_frames(id, Position { segment, offset: 0 }, &content.bytes);
        }
    }
    let mut records = Vec::new();
    for seq in Vec::from_iter(found.decided.keys().copied()) {
        let decided = found.take_decided(seq);
        records.extend(decided.map(|(certificate, batch)| Record::Decided(certificate, batch)));
    }
    records.extend(found.checkpoints.into_values().map(Record::Stable));
    records
}

/// Reads the stretches that one response needs, each of them once.
struct Search<'a> {
    segments: &'a Segments,
    visited: BTreeSet<Position>,
    found: Found,
}

impl Search<'_> {
    fn decided(&mut self, seq: Seq) -> Option<(CommitCertificate, Option<Batch>)> {
        self.found.take_decided(seq).or_else(|| {
            self.read_stretches(seq, seq);
            self.found.take_decided(seq)
        })
    }

    /// Reads all stretches with records from `first` to `last`. The numbers in a log do not always
    /// ascend: a batch is written when it is prepared, and a restart may fill an earlier gap.
    fn read_stretches(&mut self, first: Seq, last: Seq) {
        let mut wanted = Vec::new();
        for (&number, segment) in &self.segments.state.lock().layout.segments {
            for stretch in &segment.stretches {
                let start = Position { segment: number, offset: stretch.bytes.start };
                if stretch.numbers.overlap(first, last) && self.visited.insert(start) {
                    wanted.push((number, stretch.bytes.clone()));
                }
            }
        }
        for (segment, bytes) in wanted {
            self.read_stretch(segment, bytes);
        }
    }

    fn read_stretch(&mut self, segment: u64, range: Range<u64>) -> Option<()> {
        let file = self.segments.files.open_to_read(&self.segments.path(segment)).ok()?;
        let end = range.end.min(file.length().ok()?);
        let mut bytes = vec![0; usize::try_from(end.checked_sub(range.start)?).ok()?];
        file.read_at(range.start, &mut bytes).ok()?;
        let start = Position { segment, offset: range.start };
        let stretches = self.found.add_frames(&self.segments.id, start, &bytes).stretches;

        // If this segment was known only from the manifest, we have just read all of it. We
        // remember its stretches, so that later responses can read only the ones that they need.
        let mut state = self.segments.state.lock();
        let unread = state.layout.segments.get_mut(&segment).filter(|known| known.is_unread)?;
        let starts =
            stretches.iter().map(|stretch| Position { segment, offset: stretch.bytes.start });
        self.visited.extend(starts);
        unread.stretches = stretches;
        unread.is_unread = false;
        Some(())
    }
}

#[derive(Default)]
struct Found {
    decided: BTreeMap<Seq, CommitCertificate>,
    /// Encoded batches.
    batches: BTreeMap<BatchId, Vec<u8>>,
    checkpoints: BTreeMap<Seq, CheckpointCertificate>,
}

impl Found {
    /// Adds the intact frames in bytes that were read from `start` on. Returns where they are.
    fn add_frames(&mut self, id: &LogId, start: Position, bytes: &[u8]) -> Segment {
        let mut segment = Segment::default();
        for frame in frame::find_all(id, start, bytes) {
            let entries = frame.body.map(|body| entry::read_all(body, |batch| Ok(batch.to_vec())));
            let Some(Ok(entries)) = entries else { continue };
            let numbers = entries.iter().map(Entry::numbers).fold(SeqRange::NONE, SeqRange::with);
            segment.add_frame(frame.offset..frame.end, numbers);
            for entry in entries {
                self.add(entry);
            }
        }
        segment
    }

    fn add(&mut self, entry: Entry<Vec<u8>>) {
        match entry {
            Entry::Batch(id, bytes) => _ = self.batches.insert(id, bytes),
            Entry::Record(record, _) | Entry::InHead(record, _) => self.add_record(record),
            Entry::Compaction(_) => {}
        }
    }

    fn add_record(&mut self, record: Record) {
        match record {
            Record::Decided(certificate, _) => {
                self.decided.insert(certificate.seq(), certificate);
            }
            // A new epoch certifies its first checkpoint a second time. We keep the certificate of
            // the earlier epoch.
            Record::Stable(certificate) => {
                self.checkpoints.entry(certificate.seq()).or_insert(certificate);
            }
            _ => {}
        }
    }

    fn take_decided(&mut self, seq: Seq) -> Option<(CommitCertificate, Option<Batch>)> {
        let digest = self.decided.get(&seq)?.digest();
        let batch = if digest == NULL {
            None
        } else {
            let batch: Batch = entry::decode(&self.batches.remove(&(seq, digest))?).ok()?;
            Some(Some(batch).filter(|batch| batch.digest() == digest)?)
        };
        Some((self.decided.remove(&seq)?, batch))
    }
}
