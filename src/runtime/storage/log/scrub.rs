//! Checks the files of an open log, on the thread of the scrub (ST-13).

use super::frame::{self, LogId, Position};
use super::key_file::KeyFile;
use super::manifest::Manifest;
use super::segments::Segments;
use crate::error::StorageError;
use crate::health::FileKind;
use crate::reading::{self, Pace, check_each};
use crate::small_file;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct LogFiles {
    pub(super) segments: Arc<Segments>,
    pub(super) key_file: Arc<KeyFile>,
}

impl LogFiles {
    pub(crate) fn bytes(&self) -> u64 {
        self.segments.state.lock().layout.bytes()
    }

    /// Handles a failed write of the scrub. A failed sync may have lost the writes of others, too,
    /// so the log stops. After a full disk, the next pass tries again.
    pub(crate) fn stop_after(&self, error: StorageError) {
        if !error.is_full() {
            self.segments.state.lock().failure = Some(error);
        }
    }

    /// Checks all that a start would read. The latest segments have the promises, and come first.
    pub(crate) fn check_needed(&self, pace: Pace) -> Result<(), StorageError> {
        let keys = self.check_key_file(pace);
        let manifest = self.check_manifest(pace);
        let state = self.segments.state.lock();
        let needed = state.layout.first_needed..=state.layout.last();
        drop(state);
        let segments = check_each(needed.rev(), |number| self.check_segment(number, pace));
        keys.and(manifest).and(segments)
    }

    pub(crate) fn check_archive(&self, pace: Pace) -> Result<(), StorageError> {
        let archive =
            Vec::from_iter(self.segments.state.lock().layout.archive().map(|(number, _)| number));
        check_each(archive, |number| self.check_segment(number, pace))
    }

    fn check_key_file(&self, pace: Pace) -> Result<(), StorageError> {
        let health = &self.segments.health;
        if !self.key_file.is_intact(pace)? {
            health.report_damage(FileKind::VotingKeys, &self.key_file.path());
            if let Err(error) = self.key_file.rewrite() {
                self.stop_after(error);
                return Ok(());
            }
        }
        health.report_intact(FileKind::VotingKeys);
        Ok(())
    }

    fn check_manifest(&self, pace: Pace) -> Result<(), StorageError> {
        let Segments { files, data, health, id, .. } = &*self.segments;
        let path = Manifest::path(data);

        // The housekeeper may list further segments while we read.
        let last = self.segments.state.lock().layout.last();
        let bytes = reading::read_uncached(&**files, &path, pace)?.unwrap_or_default();
        let is_current = Manifest::decode(&bytes, &path)
            .is_ok_and(|found| found.id == *id && found.last >= last);
        if !is_current || !small_file::has_both_copies(&bytes) {
            health.report_damage(FileKind::Manifest, &path);
            self.segments.request_housekeeping();
        }
        Ok(())
    }

    fn check_segment(&self, number: u64, pace: Pace) -> Result<(), StorageError> {
        // The writer may append while we read, so only the frames that are synced by now count.
        let synced = match self.segments.state.lock().layout.segments.get(&number) {
            Some(segment) if !segment.is_damaged => segment.end(),
            _ => return Ok(()),
        };
        let Segments { files, id, .. } = &*self.segments;
        let bytes = reading::read_uncached(&**files, &self.segments.path(number), pace)?;
        if !bytes.is_some_and(|bytes| has_frames_until(id, number, &bytes, synced)) {
            self.segments.report_damage(number);
        }
        Ok(())
    }
}

/// Whether an unbroken chain of frames leads from the beginning of a segment to `end`.
fn has_frames_until(id: &LogId, segment: u64, bytes: &[u8], end: u64) -> bool {
    let synced = &bytes[..bytes.len().min(end as usize)];
    let mut reached = 0;
    let mut previous = None;
    for frame in frame::find_all(id, Position { segment, offset: 0 }, synced) {
        let is_next = frame.offset == reached && previous.is_none_or(|tag| tag == frame.chain);
        if !is_next || frame.body.is_none() {
            return false;
        }
        reached = frame.end;
        previous = Some(frame.tag);
    }
    reached == end
}
