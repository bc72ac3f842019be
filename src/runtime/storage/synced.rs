//! Stores the position up to which the log was synced.
//!
//! Without it, a lost synced frame at the log's end looks like one torn by a crash.
//! The position is written after each sync of the log, but not synced itself. So it is cheap and
//! never ahead of the log, and it may be behind after a power failure.

use super::error::StorageError;
use super::file_system::{FileSystem, Handle};
use super::frame::{Name, Place, checksum};
use crate::error::IoResult;
use std::io::ErrorKind;
use std::path::Path;

/// Bytes of a position: segment, offset, and a checksum that covers the log's name.
const BYTES: usize = 8 + 8 + 4;

/// The file that holds the position.
pub(super) struct Synced(Box<dyn Handle>);

impl Synced {
    /// Opens or creates the file. Refuses a log that ends before the stored position.
    ///
    /// The log ends at `end`, in the file `last`.
    pub(super) fn open(
        files: &dyn FileSystem,
        directory: &Path,
        last: &Path,
        end: Place,
    ) -> Result<Synced, StorageError> {
        let path = directory.join("synced");
        let file = match files.open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => files.create(&path),
            opened => opened,
        };
        let file = file.or_full_or_fatal("opening", &path)?;
        let mut bytes = [0; BYTES];
        match file.read_at(0, &mut bytes) {
            // The file is new or was cut short: it holds no position.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
            read => read.or_fatal("reading", &path)?,
        }
        let number = |at| u64::from_le_bytes(*bytes[at..].first_chunk().expect("there are twenty"));
        let segment = number(0);
        let offset = number(8);
        let is_ahead = (segment, offset) > (end.segment, end.offset as u64);
        if is_ahead && encode(end.name, segment, offset) == bytes {
            let what = format!(
                "the log ends here, but was synced up to byte {offset} of segment {segment}"
            );
            let path = last.to_owned();
            let offset = end.offset as u64;
            return Err(StorageError::Damaged { path, offset, what });
        }
        Ok(Synced(file))
    }

    /// Stores the end of the synced log.
    pub(super) fn store(&self, end: Place) {
        // A failure is harmless: an old position only detects less.
        let _ = self.0.write_at(0, &encode(end.name, end.segment, end.offset as u64));
    }
}

fn encode(name: &Name, segment: u64, offset: u64) -> [u8; BYTES] {
    let checksum = checksum(name, segment, offset, [0; 3]);
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(&segment.to_le_bytes());
    bytes[8..16].copy_from_slice(&offset.to_le_bytes());
    bytes[16..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}
