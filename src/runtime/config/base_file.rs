//! `base.state`: the state with which a restored cluster starts. It lies beside `cluster.toml`.

use super::{ConfigError, InitError, beside, regular, wrong};
use quorate_message::Origin;
use quorate_state::{Base, BaseError};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

/// The bytes between two reports of progress.
const BUFFER_BYTES: usize = 256 << 10;

/// The path of the base that belongs to a cluster file.
pub fn path(cluster: &Path) -> PathBuf {
    beside(cluster, Path::new("base.state"))
}

/// Loads the base beside a cluster file, and checks it against the origin in that file. None if it
/// is missing. `progress` gets the bytes so far, and the size of the file.
pub fn load(
    cluster: &Path,
    origin: &Origin,
    progress: impl FnMut(u64, u64),
) -> Result<Option<Base>, ConfigError> {
    let path = path(cluster);
    let file = match regular::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ConfigError::Read { path, error }),
    };
    let total = file.metadata().map_or(0, |metadata| metadata.len());
    let file = Counting { inner: file, done: 0, total, progress };
    match Base::read(BufReader::with_capacity(BUFFER_BYTES, file), origin.base) {
        Ok(base) => Ok(Some(base)),
        Err(BaseError::Version(error)) => Err(ConfigError::Version { path, error }),
        Err(error) => {
            let problem = format!("this is not the state that the cluster file names ({error})");
            let fix = "copy it again, or repeat 'quorate snapshot restore'";
            Err(wrong(&path, format!("{problem}: {fix}")))
        }
    }
}

/// Writes the base beside a cluster file, and returns its path. `progress` is as for [`load`].
pub fn store(
    cluster: &Path,
    base: &Base,
    progress: impl FnMut(u64, u64),
) -> Result<PathBuf, InitError> {
    let path = path(cluster);
    let written = quorate_os::durable::replace_private(&path, |inner| {
        let out = Counting { inner, done: 0, total: base.file_bytes(), progress };
        base.write(&mut BufWriter::with_capacity(BUFFER_BYTES, out))
    });
    match written {
        Ok(()) => Ok(path),
        Err(error) => Err(InitError::Write { path, error }),
    }
}

/// Reports the bytes that pass.
struct Counting<T, F> {
    inner: T,
    done: u64,
    total: u64,
    progress: F,
}

impl<T, F: FnMut(u64, u64)> Counting<T, F> {
    fn count(&mut self, bytes: usize) -> usize {
        self.done += bytes as u64;
        (self.progress)(self.done, self.total);
        bytes
    }
}

impl<T: Read, F: FnMut(u64, u64)> Read for Counting<T, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).map(|bytes| self.count(bytes))
    }
}

impl<T: Write, F: FnMut(u64, u64)> Write for Counting<T, F> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.inner.write(buffer).map(|bytes| self.count(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
