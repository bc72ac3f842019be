//! Allocates the next log segment in the background, as a file of zeros.
//!
//! So a full disk is noticed early, and writing the log never waits for zeros.

use super::error::StorageError;
use super::file_system::FileSystem;
use crate::error::IoResult;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

/// Bytes written at once. Linux caches the file in folios of this size, and each later write and
/// sync visits all blocks of its folio.
const CHUNK_BYTES: usize = 32 << 10;

/// Delay of the thread. Syncs of the log are slow while the disk writes the zeros, and a replica
/// that has just begun a segment may be busy, e.g. with the first votes of an epoch.
const DELAY: Duration = Duration::from_millis(500);

/// Keeps one preallocated segment ready.
pub(super) struct Preallocator {
    files: Arc<dyn FileSystem>,
    path: PathBuf,
    /// Bytes of the preallocated segment, if it exists.
    ready: Option<u64>,
    /// Bytes of the segment that is being created in the background.
    requested: Option<u64>,
    allocator: Option<Allocator>,
}

/// The thread that creates preallocated segments.
struct Allocator {
    requests: Sender<u64>,
    /// Ends the delay, if the log waits for the segment.
    hurry: Sender<()>,
    made: Receiver<io::Result<u64>>,
    thread: JoinHandle<()>,
}

impl Preallocator {
    /// Without a thread, [`work`](Preallocator::work) creates the segment.
    pub(super) fn new(
        files: Arc<dyn FileSystem>,
        directory: &Path,
        has_thread: bool,
    ) -> Preallocator {
        let path = directory.join("spare");
        let allocator = has_thread.then(|| Allocator::new(files.clone(), path.clone()));
        Preallocator { files, path, ready: None, requested: None, allocator }
    }

    /// Starts creating a preallocated segment, unless there is one.
    pub(super) fn prepare(&mut self, bytes: u64) {
        if self.ready.is_none() && self.requested.is_none() {
            self.requested = Some(bytes);
            // Without its thread, the segment is created when it is needed.
            if let Some(allocator) = &self.allocator {
                _ = allocator.requests.send(bytes);
            }
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.requested.is_some()
    }

    /// Creates the requested segment, or waits until the thread has.
    pub(super) fn work(&mut self) {
        let Some(bytes) = self.requested.take() else { return };
        self.ready = match &self.allocator {
            Some(allocator) => allocator.finish().and_then(Result::ok),
            None => create(&*self.files, &self.path, bytes).ok(),
        };
    }

    /// Returns the path of a preallocated segment with at least this many bytes.
    ///
    /// Creates one if necessary. Further calls return the same file until
    /// [`mark_used`](Preallocator::mark_used).
    pub(super) fn provide(&mut self, bytes: u64) -> Result<&Path, StorageError> {
        self.work();
        if self.ready.is_none_or(|ready| ready < bytes) {
            self.ready = None;
            let made =
                create(&*self.files, &self.path, bytes).or_full_or_fatal("writing", &self.path)?;
            self.ready = Some(made);
        }
        Ok(&self.path)
    }

    /// Notes that the preallocated segment was renamed.
    pub(super) fn mark_used(&mut self) {
        self.ready = None;
    }
}

impl Drop for Preallocator {
    fn drop(&mut self) {
        if let Some(Allocator { requests, hurry, thread, .. }) = self.allocator.take() {
            drop((requests, hurry));
            // A panic of the thread was already printed.
            let _ = thread.join();
        }
    }
}

impl Allocator {
    fn new(files: Arc<dyn FileSystem>, path: PathBuf) -> Allocator {
        let (requests, received) = mpsc::channel::<u64>();
        let (hurry, hurried) = mpsc::channel();
        let (results, made) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            for bytes in received {
                let _ = hurried.recv_timeout(DELAY);
                if results.send(create(&*files, &path, bytes)).is_err() {
                    return;
                }
            }
        });
        Allocator { requests, hurry, made, thread }
    }

    /// Waits for the requested segment.
    fn finish(&self) -> Option<io::Result<u64>> {
        self.hurry.send(()).ok()?;
        self.made.recv().ok()
    }
}

/// Creates a file of zeros, durably. Leaves no file if it fails.
fn create(files: &dyn FileSystem, path: &Path, bytes: u64) -> io::Result<u64> {
    let made = write_zeros(files, path, bytes);
    if made.is_err() {
        // A partial file would take up space.
        let _ = files.remove(path);
    }
    made.map(|()| bytes)
}

fn write_zeros(files: &dyn FileSystem, path: &Path, bytes: u64) -> io::Result<()> {
    let file = files.create(path)?;
    let chunk_of = |bytes| usize::try_from(bytes).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
    let zeros = vec![0; chunk_of(bytes)];
    let mut offset = 0;
    while offset < bytes {
        let chunk = &zeros[..chunk_of(bytes - offset)];
        file.write_at(offset, chunk)?;
        offset += chunk.len() as u64;
    }
    file.sync()
}
