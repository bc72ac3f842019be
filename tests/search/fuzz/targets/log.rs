//! Opening a data directory with a changed log (S1, S2, S6). The storage must return a prefix of
//! the written records, or refuse the directory.
//!
//! The bytes are changes to the files of a valid log.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_core::crypto::ClusterId;
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_replica::Record;
use quorate_storage::{Disk, DiskOwner, Storage, StorageError, StorageOptions};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use tempfile::TempDir;

const IDENTITY: DiskOwner =
    DiskOwner { cluster: ClusterId(Digest([7; 32])), replica: ReplicaId(2) };

fn options() -> StorageOptions {
    StorageOptions { segment_bytes: 2_048, cache_bytes: 1 << 20, ..StorageOptions::default() }
}

fn open(directory: &Path) -> Result<(Storage, Vec<Record>), StorageError> {
    let (storage, found) = Storage::open(directory, IDENTITY, options(), |_| ())?;
    Ok((storage, found.disk.records))
}

/// A valid directory, its records, and the files of its log.
struct ValidLog {
    directory: TempDir,
    records: Vec<Record>,
    files: Vec<(PathBuf, Vec<u8>)>,
}

fn valid_log() -> &'static ValidLog {
    static LOG: OnceLock<ValidLog> = OnceLock::new();
    LOG.get_or_init(|| {
        let directory =
            tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
        let private = fs::Permissions::from_mode(0o700);
        fs::set_permissions(directory.path(), private).expect("our own directory");
        let (mut storage, _) = open(directory.path()).expect("a new directory");
        let mut records = Vec::new();
        for number in 0..40u64 {
            let batch: Vec<Record> =
                (0..number % 5).map(|more| Record::Reserved(View(number), Seq(more))).collect();
            storage.append(None, &batch).expect("appended");
            storage.sync().expect("a working disk");
            records.extend(batch);
        }
        drop(storage);
        let mut files: Vec<(PathBuf, Vec<u8>)> = fs::read_dir(directory.path().join("log"))
            .expect("a log")
            .map(|name| name.expect("a name").path())
            .map(|path| (path.clone(), fs::read(path).expect("a file")))
            .collect();
        files.sort();
        ValidLog { directory, records, files }
    })
}

/// Reads changes from the fuzzer's bytes.
struct Changes<'a>(&'a [u8]);

impl Changes<'_> {
    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    /// A position in a file of this length.
    fn position(&mut self, length: usize) -> Option<usize> {
        let number = u16::from_le_bytes([self.byte()?, self.byte()?]);
        Some(usize::from(number) % (length + 1))
    }

    /// Applies one change. Returns `false` if the file is to be deleted, and `None` at the end of
    /// the bytes.
    fn apply(&mut self, file: &mut Vec<u8>) -> Option<bool> {
        match self.byte()? % 6 {
            0 => {
                let at = self.position(file.len())?;
                let value = self.byte()?;
                if let Some(byte) = file.get_mut(at) {
                    *byte ^= value;
                }
            }
            1 => {
                let from = self.position(file.len())?;
                let to = self.position(file.len())?;
                file[from.min(to)..from.max(to)].fill(0);
            }
            2 => {
                let from = self.position(file.len())?;
                let to = self.position(file.len())?;
                let length = self.byte()?;
                let room = file.len() - from.max(to);
                file.copy_within(from..from + usize::from(length).min(room), to);
            }
            3 => file.truncate(self.position(file.len())?),
            4 => {
                let at = self.position(file.len())?;
                let count = self.byte()?;
                for index in 0..usize::from(count) {
                    let value = self.byte()?;
                    if let Some(byte) = file.get_mut(at + index) {
                        *byte = value;
                    }
                }
            }
            _ => return Some(false),
        }
        Some(true)
    }
}

fuzz_target!(|data: &[u8]| {
    let valid = valid_log();
    let mut files: Vec<Option<Vec<u8>>> =
        valid.files.iter().map(|(_, bytes)| Some(bytes.clone())).collect();
    let mut changes = Changes(data);
    while let Some(which) = changes.byte() {
        let which = usize::from(which) % files.len();
        if let Some(file) = &mut files[which] {
            match changes.apply(file) {
                Some(true) => {}
                Some(false) => files[which] = None,
                None => break,
            }
        }
    }
    let log = valid.directory.path().join("log");
    for name in fs::read_dir(&log).expect("a log") {
        fs::remove_file(name.expect("a name").path()).expect("a permitted operation");
    }
    for ((path, _), bytes) in valid.files.iter().zip(&files) {
        if let Some(bytes) = bytes {
            fs::write(path, bytes).expect("a writable disk");
        }
    }
    match open(valid.directory.path()) {
        Ok((_, records)) => assert!(
            valid.records.starts_with(&records),
            "records that were never written: {records:?}"
        ),
        Err(StorageError::Failed { doing, path, error }) => {
            panic!("{doing} {}: {error}", path.display())
        }
        Err(error) => assert!(error.to_string().len() > 40),
    }
});
