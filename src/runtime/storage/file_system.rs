//! File operations that the storage needs.
//!
//! A node uses the real file system. The simulator has its own, which loses data,
//! fails and fills up as a seed decides.

use quorate_core::crypto::SecretBytes;
use std::fmt::Debug;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;

/// The unit in which disks fail, and to which reads past the cache are aligned.
pub(crate) const BLOCK_BYTES: usize = 4096;

pub trait FileSystem: Send + Sync {
    /// Creates a file, or truncates an existing one.
    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>>;
    /// Opens an existing file.
    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>>;
    /// Opens an existing file, which may be read-only.
    fn open_to_read(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        self.open(path)
    }
    /// Opens an existing file to read what the disk has, and not what the system has cached.
    fn open_uncached(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        self.open_to_read(path)
    }
    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Whether a file or directory exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Names of the entries of a directory, in no order.
    fn names(&self, directory: &Path) -> io::Result<Vec<String>>;
    /// Renames a file or directory; replaces an existing file.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory that other users cannot read: it holds the whole state.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_directory(&self, path: &Path) -> io::Result<()>;
    /// Makes the names of a directory's entries durable.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
    /// Bytes that can still be written to the file system of a directory.
    fn free_bytes(&self, directory: &Path) -> io::Result<u64>;
    /// Fills a buffer with random bytes.
    fn randomize(&self, bytes: &mut [u8]);
}

/// An open file.
pub trait Handle: Debug + Send + Sync {
    /// Length of the file in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Truncates the file, or extends it with zeros.
    fn resize(&self, length: u64) -> io::Result<()>;
    /// Fills the buffer from an offset.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Writes all bytes at an offset.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes all written data durable.
    fn sync(&self) -> io::Result<()>;
    /// Advises the system to drop the file from its cache.
    fn uncache(&self) {}
}

/// The file system of the operating system.
pub(super) struct OsFileSystem;

impl FileSystem for OsFileSystem {
    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).open(path)?;
        Ok(Box::new(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        Ok(Box::new(File::open(path)?))
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let file = File::open(path)?;
        if quorate_os::bypass_cache(&file).is_ok() {
            return Ok(Box::new(DirectFile(file)));
        }

        // Some file systems have no direct I/O.
        file.uncache();
        Ok(Box::new(file))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn names(&self, directory: &Path) -> io::Result<Vec<String>> {
        fs::read_dir(directory)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(directory)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn randomize(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("the operating system has random bytes");
    }
}

impl Handle for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn resize(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn uncache(&self) {
        quorate_os::uncache(self);
    }
}

/// A file that is open for direct I/O, and only for reading.
#[derive(Debug)]
struct DirectFile(File);

impl Handle for DirectFile {
    fn length(&self) -> io::Result<u64> {
        self.0.length()
    }

    fn resize(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Direct I/O needs whole blocks, in the file and in memory.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let skipped = (offset % BLOCK_BYTES as u64) as usize;
        let wanted = skipped + bytes.len();
        let length = wanted.next_multiple_of(BLOCK_BYTES);
        // The file may hold the voting keys.
        let mut buffer = SecretBytes(vec![0u8; length + BLOCK_BYTES]);
        let padding = buffer.as_ptr().align_offset(BLOCK_BYTES);
        let blocks = &mut buffer[padding..padding + length];
        if FileExt::read_at(&self.0, blocks, offset - skipped as u64)? < wanted {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        bytes.copy_from_slice(&blocks[skipped..wanted]);
        Ok(())
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}
