//! A view of the real file system that changes nothing.
//!
//! Opening a data directory repairs the database after a crash. In
//! this view, such writes stay in the memory of their handle, and changes of names have no effect.

use super::file_system::{FileSystem, Handle, OsFileSystem};
use quorate_core::sync::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

const PAGE_BYTES: u64 = 4096;

pub(super) struct ReadOnly;

/// A file with its changes. A missing file is empty.
#[derive(Default)]
struct Changed {
    file: Option<File>,
    /// The bytes of the real file that were not cut off.
    kept: u64,
    length: u64,
    /// The written pages, by offset.
    pages: BTreeMap<u64, Vec<u8>>,
}

struct Overlay(Mutex<Changed>);

impl std::fmt::Debug for Overlay {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("a read-only file")
    }
}

impl FileSystem for ReadOnly {
    fn create(&self, _: &Path) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(Overlay(Mutex::new(Changed::default()))))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let file = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return self.create(path),
            opened => opened?,
        };
        let length = file.metadata()?.len();
        let changed = Changed { file: Some(file), kept: length, length, pages: BTreeMap::new() };
        Ok(Box::new(Overlay(Mutex::new(changed))))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        OsFileSystem.read(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        OsFileSystem.exists(path)
    }

    fn names(&self, directory: &Path) -> io::Result<Vec<String>> {
        OsFileSystem.names(directory)
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn create_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        OsFileSystem.free_bytes(directory)
    }

    fn randomize(&self, bytes: &mut [u8]) {
        OsFileSystem.randomize(bytes);
    }
}

impl Changed {
    /// Reads from the real file, with zeros after its end.
    fn read_original(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let stored = self.kept.saturating_sub(offset).min(bytes.len() as u64);
        let (stored, zeros) = bytes.split_at_mut(stored as usize);
        zeros.fill(0);
        self.file.as_ref().map_or(Ok(()), |file| file.read_exact_at(stored, offset))
    }
}

/// The bytes that a page and an access share, as ranges of the page and of the access.
fn overlap(page: u64, offset: u64, end: u64) -> [std::ops::Range<usize>; 2] {
    let from = page.max(offset);
    let until = (page + PAGE_BYTES).min(end);
    [page, offset].map(|start| (from - start) as usize..(until - start) as usize)
}

impl Handle for Overlay {
    fn length(&self) -> io::Result<u64> {
        Ok(self.0.lock().length)
    }

    fn resize(&self, length: u64) -> io::Result<()> {
        let mut changed = self.0.lock();
        changed.kept = changed.kept.min(length);
        changed.length = length;
        changed.pages.split_off(&length);
        if let Some(last) = changed.pages.get_mut(&(length - length % PAGE_BYTES)) {
            last[(length % PAGE_BYTES) as usize..].fill(0);
        }
        Ok(())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let changed = self.0.lock();
        let end = offset
            .checked_add(bytes.len() as u64)
            .filter(|end| *end <= changed.length)
            .ok_or(ErrorKind::UnexpectedEof)?;
        changed.read_original(offset, bytes)?;
        for (start, page) in changed.pages.range(offset - offset % PAGE_BYTES..end) {
            let [of_page, of_bytes] = overlap(*start, offset, end);
            bytes[of_bytes].copy_from_slice(&page[of_page]);
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut changed = self.0.lock();
        let end = offset.checked_add(bytes.len() as u64).ok_or(ErrorKind::FileTooLarge)?;
        for start in (offset - offset % PAGE_BYTES..end).step_by(PAGE_BYTES as usize) {
            let mut page = changed.pages.remove(&start).unwrap_or_default();
            if page.is_empty() {
                page.resize(PAGE_BYTES as usize, 0);
                changed.read_original(start, &mut page)?;
            }
            let [of_page, of_bytes] = overlap(start, offset, end);
            page[of_page].copy_from_slice(&bytes[of_bytes]);
            changed.pages.insert(start, page);
        }
        changed.length = changed.length.max(end);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
