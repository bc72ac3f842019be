//! A simulated file system in memory, with the faults of real ones.
//!
//! - A power failure loses any sectors and file names that were not synced. The end of a process
//!   loses nothing.
//! - Data of a failed sync may stay unwritten, although later syncs succeed.
//! - Other operations can fail, too.
//! - A full disk accepts no new pages and cuts writes short.
//! - Disks may ignore syncs, and files may suffer [`Damage`].
//!
//! A process can end after any operation: see [`SimulatedFiles::end_after`].

mod damage;
mod states;

pub use damage::Damage;
pub use states::StatesInMemory;

use crate::chain::EPOCH_PROOFS;
use crate::file_system::{FileSystem, Handle};
use crate::log::{self, KEY_FILE};
use crate::states::VALUES;
use crate::{ROLLED_BACK, STATES, StorageError};
use quorate_core::random::Random;
use quorate_core::sync::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard};

/// Bytes of a page. Free space is counted in pages.
const PAGE_BYTES: usize = 4096;

/// Bytes that are written completely or not at all.
const SECTOR_BYTES: usize = 512;

/// Chance that the system writes an unsynced page to disk before its next change, per thousand.
const WRITTEN_BACK: u64 = 100;

type Page = [u8; PAGE_BYTES];

/// Contents of a file. Copies share pages. A missing page reads as zeros.
#[derive(Clone, Default)]
struct Content {
    length: usize,
    pages: Vec<Option<Arc<Page>>>,
}

/// Contents of a file in memory and on disk.
#[derive(Clone, Default)]
struct File {
    now: Content,
    durable: Content,
    /// Pages that the next sync writes.
    dirty: BTreeSet<usize>,
    defects: damage::Defects,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Entry {
    Directory,
    File(u64),
}

type Names = BTreeMap<PathBuf, Entry>;

/// An atomic change of file names.
#[derive(Clone)]
struct Change {
    removed: Vec<PathBuf>,
    added: Vec<(PathBuf, Entry)>,
}

/// A disk, and the cache of its system.
#[derive(Clone)]
struct Machine {
    files: BTreeMap<u64, File>,
    next_file: u64,
    names: Names,
    durable_names: Names,
    /// Changes of names that are not synced.
    changes: Vec<Change>,
    /// Number of the current process. Operations of earlier processes fail.
    process: u64,
    /// Operations left until the process ends; none for no limit.
    operations_left: Option<u64>,
    /// Free pages; none for no limit.
    free: Option<usize>,
    /// Whether overwriting a page needs a free page.
    copies_on_write: bool,
    /// Syncs that succeed before one fails.
    good_syncs: Option<u64>,
    /// Other operations that succeed before one fails.
    good_operations: Option<u64>,
    ignores_syncs: bool,
    syncs: u64,
    random: Random,
}

/// The file system as one process sees it.
#[derive(Clone)]
pub struct SimulatedFiles {
    machine: Arc<Mutex<Machine>>,
    process: u64,
}

struct Open {
    files: SimulatedFiles,
    file: u64,
    is_uncached: bool,
}

impl SimulatedFiles {
    /// Creates an empty disk. The seed decides which data faults destroy.
    pub fn new(seed: u64) -> SimulatedFiles {
        let machine = Machine {
            files: BTreeMap::new(),
            next_file: 0,
            names: Names::new(),
            durable_names: Names::new(),
            changes: Vec::new(),
            process: 0,
            operations_left: None,
            free: None,
            copies_on_write: false,
            good_syncs: None,
            good_operations: None,
            ignores_syncs: false,
            syncs: 0,
            random: Random::new(seed),
        };
        SimulatedFiles { machine: Arc::new(Mutex::new(machine)), process: 0 }
    }

    /// Returns the machine, if this process is still running.
    fn running(&self) -> io::Result<MutexGuard<'_, Machine>> {
        let machine = self.machine.lock();
        if machine.process == self.process { Ok(machine) } else { Err(ended()) }
    }

    /// Counts an operation and returns the machine, unless the operation fails.
    fn operate(&self) -> io::Result<MutexGuard<'_, Machine>> {
        let mut machine = self.running()?;
        machine.count()?;
        if runs_out(&mut machine.good_operations) {
            return Err(failed());
        }
        Ok(machine)
    }

    /// Counts a sync and returns the machine. Failures of syncs are decided later.
    fn operate_sync(&self) -> io::Result<MutexGuard<'_, Machine>> {
        let mut machine = self.running()?;
        machine.count()?;
        Ok(machine)
    }

    /// Ends the current process, and returns the file system for the next one.
    pub fn restart(&self) -> SimulatedFiles {
        let mut machine = self.machine.lock();
        machine.process += 1;
        machine.operations_left = None;
        SimulatedFiles { machine: Arc::clone(&self.machine), process: machine.process }
    }

    /// Ends the process during the operation after this many.
    pub fn end_after(&self, operations: u64) {
        self.machine.lock().operations_left = Some(operations);
    }

    /// Whether the process has ended.
    pub fn has_ended(&self) -> bool {
        self.running().is_err()
    }

    /// Runs the work of one thread until the operation after this many. Other threads can then take
    /// their own last steps, as if they had run at the same time.
    pub fn interrupt_after<T>(&self, operations: u64, work: impl FnOnce() -> T) -> T {
        self.machine.lock().process = self.process;
        self.end_after(operations);
        work()
    }

    /// Simulates a power failure. `kept` is the share of unsynced sectors and names that remain,
    /// per thousand.
    pub fn lose_power(&self, kept: u64) {
        let machine = &mut *self.machine.lock();
        machine.process += 1;
        machine.operations_left = None;
        machine.ignores_syncs = false;
        for change in std::mem::take(&mut machine.changes) {
            if machine.random.in_thousand(kept) {
                change.apply(&mut machine.durable_names);
            }
        }
        let names = &machine.durable_names;
        let is_reachable = |path: &Path| {
            let directories = path.ancestors().skip(1).filter(|path| path.parent().is_some());
            directories.into_iter().all(|directory| names.contains_key(directory))
        };
        let left = names.iter().filter(|(path, _)| is_reachable(path));
        machine.names = left.map(|(path, entry)| (path.clone(), *entry)).collect();
        machine.durable_names = machine.names.clone();
        let used: BTreeSet<u64> = machine.names.values().filter_map(|entry| entry.file()).collect();
        machine.files.retain(|id, _| used.contains(id));
        for file in machine.files.values_mut() {
            file.lose_power(&mut machine.random, kept);
        }
    }

    /// Copies the disk. The seed decides which data faults destroy on the copy.
    pub fn copy(&self, seed: u64) -> SimulatedFiles {
        let machine = Machine { random: Random::new(seed), ..self.machine.lock().clone() };
        let process = machine.process;
        SimulatedFiles { machine: Arc::new(Mutex::new(machine)), process }
    }

    /// Sets the number of free pages; none for no limit.
    ///
    /// With `copies_on_write`, overwriting a page needs a free page too.
    pub fn set_free(&self, pages: Option<usize>, copies_on_write: bool) {
        let mut machine = self.machine.lock();
        machine.free = pages;
        machine.copies_on_write = copies_on_write;
    }

    /// Makes the sync after this many fail; none for no failure.
    pub fn fail_sync(&self, after: Option<u64>) {
        self.machine.lock().good_syncs = after;
    }

    /// Makes the operation after this many fail, not counting syncs; none for no failure.
    pub fn fail_operation(&self, after: Option<u64>) {
        self.machine.lock().good_operations = after;
    }

    /// Whether a sync or another operation is still going to fail.
    pub fn awaits_failure(&self) -> bool {
        let machine = self.machine.lock();
        machine.good_syncs.is_some() || machine.good_operations.is_some()
    }

    /// Makes the disk ignore syncs. `false` writes everything and ends that.
    pub fn ignore_syncs(&self, ignores: bool) {
        let machine = &mut *self.machine.lock();
        if machine.ignores_syncs && !ignores {
            machine.files.values_mut().for_each(File::sync);
            for change in std::mem::take(&mut machine.changes) {
                change.apply(&mut machine.durable_names);
            }
        }
        machine.ignores_syncs = ignores;
    }

    /// Returns the number of syncs so far.
    pub fn syncs(&self) -> u64 {
        self.machine.lock().syncs
    }

    /// Returns the paths of all files.
    pub fn paths(&self) -> Vec<PathBuf> {
        let machine = self.machine.lock();
        let files = machine.names.iter().filter(|(_, entry)| entry.file().is_some());
        files.map(|(path, _)| path.clone()).collect()
    }

    /// Writes a file and syncs it.
    pub fn put(&self, path: &Path, bytes: &[u8]) {
        let file = self.create(path).expect("the process runs");
        file.write_at(0, bytes).expect("there is space");
        file.sync().expect("the disk works");
        self.sync_directory(path.parent().expect("a file has a directory"))
            .expect("the disk works");
    }
}

/// Moves all data into a new subdirectory, as an operator does before a recovery.
pub fn set_aside(files: &SimulatedFiles, directory: &Path) -> Result<(), StorageError> {
    files.undo_damage();
    let move_all = || {
        let mut data = Vec::new();
        for name in [KEY_FILE, log::DIRECTORY, STATES, VALUES, EPOCH_PROOFS, ROLLED_BACK] {
            if files.exists(&directory.join(name))? {
                data.push(name);
            }
        }
        if data.is_empty() {
            return Ok(());
        }
        let mut aside = directory.join("lost");
        while files.exists(&aside)? {
            aside.as_mut_os_string().push("+");
        }
        files.create_directory(&aside)?;
        for name in data {
            files.rename(&directory.join(name), &aside.join(name))?;
        }
        files.sync_directory(&aside)?;
        files.sync_directory(directory)
    };
    move_all().map_err(|error| StorageError::from_io("setting aside", directory, error))
}

/// The decided batches and checkpoint certificates that a rescue would find.
pub fn rescue_archive(files: &SimulatedFiles, directory: &Path) -> Vec<quorate_replica::Record> {
    let manifest = log::Manifest::read(files, directory).ok().flatten();
    manifest.map_or_else(Vec::new, |manifest| log::read_archive(files, directory, &manifest.id))
}

impl Machine {
    /// Counts an operation, and ends the process if its limit is reached.
    fn count(&mut self) -> io::Result<()> {
        if runs_out(&mut self.operations_left) {
            self.process += 1;
            return Err(ended());
        }
        Ok(())
    }

    fn change(&mut self, removed: Vec<PathBuf>, added: Vec<(PathBuf, Entry)>) {
        let change = Change { removed, added };
        change.apply(&mut self.names);
        self.changes.push(change);
    }

    /// Makes the changes within a directory durable before the directory is renamed.
    ///
    /// A change has only paths. Later, these may belong to a new directory with the old name.
    fn sync_names_below(&mut self, directory: &Path) {
        let is_below = |change: &mut Change| {
            change.paths().any(|path| path != directory && path.starts_with(directory))
        };
        for change in self.changes.extract_if(.., is_below) {
            change.apply(&mut self.durable_names);
        }
    }

    fn file(&self, path: &Path) -> io::Result<u64> {
        let entry = self.names.get(path).and_then(|entry| entry.file());
        entry.ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Whether damage hides this name.
    fn is_missing(&self, path: &Path) -> bool {
        self.file(path).is_ok_and(|file| self.files[&file].defects.is_missing)
    }

    fn visible_file(&self, path: &Path) -> io::Result<u64> {
        if self.is_missing(path) { Err(ErrorKind::NotFound.into()) } else { self.file(path) }
    }

    /// Frees the pages of a deleted file.
    fn release(&mut self, id: u64) {
        let pages = self.files[&id].now.pages.iter().flatten().count();
        self.free = self.free.map(|free| free + pages);
    }

    /// Writes until the disk is full.
    fn write(&mut self, id: u64, mut offset: usize, mut bytes: &[u8]) -> io::Result<()> {
        let file = self.files.get_mut(&id).ok_or(ErrorKind::NotFound)?;
        while !bytes.is_empty() {
            let index = offset / PAGE_BYTES;
            let from = offset % PAGE_BYTES;
            if !self.ignores_syncs && self.random.in_thousand(WRITTEN_BACK) {
                file.write_back(index);
            }
            let (chunk, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES - from));
            let is_there = file.now.pages.get(index).is_some_and(Option::is_some);
            if self.free == Some(0) && (!is_there || self.copies_on_write) {
                if is_there {
                    file.write(index, from, &chunk[..interrupted_length(from, chunk.len() / 2)]);
                }
                return Err(ErrorKind::StorageFull.into());
            }
            if !is_there {
                self.free = self.free.map(|free| free - 1);
            }
            file.write(index, from, chunk);
            offset += chunk.len();
            bytes = rest;
        }
        Ok(())
    }

    /// Counts a sync. Returns whether it writes data; a disk that ignores syncs does not.
    fn sync(&mut self) -> io::Result<bool> {
        self.syncs += 1;
        if runs_out(&mut self.good_syncs) {
            // Like file systems that allocate space only at a sync. Retrying does not help.
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(!self.ignores_syncs)
    }
}

impl Entry {
    fn file(self) -> Option<u64> {
        match self {
            Entry::File(id) => Some(id),
            Entry::Directory => None,
        }
    }
}

impl Change {
    fn apply(&self, names: &mut Names) {
        names.retain(|path, _| !self.removed.contains(path));
        names.extend(self.added.iter().cloned());
    }

    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.removed.iter().chain(self.added.iter().map(|(path, _)| path))
    }

    fn is_in(&self, directory: &Path) -> bool {
        self.paths().any(|path| path.parent() == Some(directory))
    }
}

impl File {
    fn read(&self, offset: usize, bytes: &mut [u8], is_uncached: bool) -> io::Result<()> {
        self.now.read(offset, bytes)?;
        self.defects.distort(offset, bytes, is_uncached)
    }

    fn write(&mut self, index: usize, from: usize, bytes: &[u8]) {
        let end = index * PAGE_BYTES + from + bytes.len();
        if end > self.now.length {
            self.now.resize(end);
        }
        self.now.page(index)[from..from + bytes.len()].copy_from_slice(bytes);
        self.dirty.insert(index);
        self.defects.overwrite(end - bytes.len()..end);
    }

    fn resize(&mut self, length: usize) {
        let before = self.now.pages.len();
        self.now.resize(length);
        // A page that was cut off may be written again, and old contents may remain until the sync.
        self.dirty.extend(length / PAGE_BYTES..before);
    }

    fn sync(&mut self) {
        self.durable.resize(self.now.length);
        for index in std::mem::take(&mut self.dirty) {
            if let Some(page) = self.now.pages.get(index) {
                self.durable.pages[index] = page.clone();
            }
        }
    }

    /// Writes a page to disk before its sync.
    fn write_back(&mut self, index: usize) {
        let now = self.now.pages.get(index);
        let durable = self.durable.pages.get_mut(index);
        if let (Some(now), Some(durable), true) = (now, durable, self.dirty.contains(&index)) {
            durable.clone_from(now);
        }
    }

    /// Simulates a failed sync: a part is written, but all pages count as clean.
    fn fail_sync(&mut self, random: &mut Random) {
        self.durable = self.after_power_failure(random, 500);
        self.dirty.clear();
    }

    fn lose_power(&mut self, random: &mut Random, kept: u64) {
        self.durable = self.after_power_failure(random, kept);
        self.now = self.durable.clone();
        self.defects.drop_cache();
        self.dirty.clear();
    }

    fn after_power_failure(&self, random: &mut Random, kept: u64) -> Content {
        let mut left = self.durable.clone();
        if self.now.length != left.length && random.in_thousand(kept) {
            left.resize(self.now.length);
        }
        for index in &self.dirty {
            for sector in index * PAGE_BYTES / SECTOR_BYTES..(index + 1) * PAGE_BYTES / SECTOR_BYTES
            {
                if random.in_thousand(kept) {
                    left.put_sector(sector, self.now.sector(sector));
                }
            }
        }
        left
    }
}

impl Content {
    /// Sets the length. Bytes after the end read as zeros.
    fn resize(&mut self, length: usize) {
        self.pages.resize(length.div_ceil(PAGE_BYTES), None);
        let used = length % PAGE_BYTES;
        if length < self.length && used > 0 && self.pages[length / PAGE_BYTES].is_some() {
            self.page(length / PAGE_BYTES)[used..].fill(0);
        }
        self.length = length;
    }

    fn page(&mut self, index: usize) -> &mut Page {
        Arc::make_mut(self.pages[index].get_or_insert_with(|| Arc::new([0; PAGE_BYTES])))
    }

    fn sector(&self, sector: usize) -> &[u8; SECTOR_BYTES] {
        let at = sector * SECTOR_BYTES;
        let page = self.pages.get(at / PAGE_BYTES).and_then(Option::as_ref);
        let bytes = page.and_then(|page| page[at % PAGE_BYTES..].first_chunk());
        bytes.unwrap_or(&[0; SECTOR_BYTES])
    }

    /// Overwrites a sector, up to the end of the file.
    fn put_sector(&mut self, sector: usize, bytes: &[u8; SECTOR_BYTES]) {
        let at = sector * SECTOR_BYTES;
        let end = self.length.min(at + SECTOR_BYTES);
        if at < end {
            let from = at % PAGE_BYTES;
            self.page(at / PAGE_BYTES)[from..from + end - at].copy_from_slice(&bytes[..end - at]);
        }
    }

    fn read(&self, mut offset: usize, mut out: &mut [u8]) -> io::Result<()> {
        if offset.checked_add(out.len()).is_none_or(|end| end > self.length) {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        while !out.is_empty() {
            let from = offset % PAGE_BYTES;
            let (chunk, rest) = out.split_at_mut(out.len().min(PAGE_BYTES - from));
            match &self.pages[offset / PAGE_BYTES] {
                Some(page) => chunk.copy_from_slice(&page[from..from + chunk.len()]),
                None => chunk.fill(0),
            }
            offset += chunk.len();
            out = rest;
        }
        Ok(())
    }
}

fn ended() -> io::Error {
    io::Error::other("the process has ended")
}

fn failed() -> io::Error {
    io::Error::other("simulated disk failure")
}

/// Counts down to a planned failure. Returns whether this operation fails.
fn runs_out(left: &mut Option<u64>) -> bool {
    let is_out = *left == Some(0);
    *left = left.and_then(|left| left.checked_sub(1));
    is_out
}

/// Returns the length of an interrupted write: it ends at a sector boundary.
fn interrupted_length(offset: usize, length: usize) -> usize {
    let end = (offset + length) / SECTOR_BYTES * SECTOR_BYTES;
    end.saturating_sub(offset)
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| ErrorKind::FileTooLarge.into())
}

impl FileSystem for SimulatedFiles {
    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let mut machine = self.operate()?;
        let file = match machine.file(path) {
            Ok(file) => {
                machine.release(file);
                let existing = machine.files.get_mut(&file).expect("named files exist");
                existing.resize(0);
                existing.defects = Default::default();
                file
            }
            Err(_) => {
                let file = machine.next_file;
                machine.next_file += 1;
                machine.files.insert(file, File::default());
                machine.change(Vec::new(), vec![(path.to_owned(), Entry::File(file))]);
                file
            }
        };
        Ok(Box::new(Open { files: self.clone(), file, is_uncached: false }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let file = self.operate()?.visible_file(path)?;
        Ok(Box::new(Open { files: self.clone(), file, is_uncached: false }))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let machine = self.operate()?;
        let file = &machine.files[&machine.visible_file(path)?];
        let mut bytes = vec![0; file.now.length];
        file.read(0, &mut bytes, false)?;
        Ok(bytes)
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let file = self.operate()?.visible_file(path)?;
        Ok(Box::new(Open { files: self.clone(), file, is_uncached: true }))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        if path.parent().is_none() {
            return Ok(true);
        }
        let machine = self.operate()?;
        Ok(machine.names.contains_key(path) && !machine.is_missing(path))
    }

    fn names(&self, directory: &Path) -> io::Result<Vec<String>> {
        let machine = self.operate()?;
        let paths = machine.names.keys().filter(|path| path.parent() == Some(directory));
        let names =
            paths.filter(|path| !machine.is_missing(path)).filter_map(|path| path.file_name());
        Ok(names.map(|name| name.to_string_lossy().into_owned()).collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut machine = self.operate()?;
        if let Ok(replaced) = machine.file(to) {
            machine.release(replaced);
        }
        let moved = |(path, entry): (&PathBuf, &Entry)| {
            let rest = path.strip_prefix(from).ok()?;
            let new = if rest == Path::new("") { to.to_owned() } else { to.join(rest) };
            Some((path.clone(), (new, *entry)))
        };
        let (removed, added): (Vec<_>, Vec<_>) = machine.names.iter().filter_map(moved).unzip();
        if removed.is_empty() || machine.is_missing(from) {
            return Err(ErrorKind::NotFound.into());
        }
        machine.sync_names_below(from);
        machine.change(removed, added);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut machine = self.operate()?;
        let file = machine.file(path)?;
        machine.release(file);
        machine.change(vec![path.to_owned()], Vec::new());
        Ok(())
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let mut machine = self.operate()?;
        if machine.names.contains_key(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        machine.change(Vec::new(), vec![(path.to_owned(), Entry::Directory)]);
        Ok(())
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        let mut machine = self.operate()?;
        if machine.names.keys().any(|name| name.parent() == Some(path)) {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        machine.change(vec![path.to_owned()], Vec::new());
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let machine = &mut *self.operate_sync()?;
        let synced = machine.sync();
        if matches!(synced, Ok(false)) {
            return Ok(());
        }
        for change in machine.changes.extract_if(.., |change| change.is_in(path)) {
            if synced.is_ok() || machine.random.in_thousand(500) {
                change.apply(&mut machine.durable_names);
            }
        }
        synced.map(drop)
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.operate()?.free.map_or(u64::MAX, |pages| (pages * PAGE_BYTES) as u64))
    }

    fn randomize(&self, bytes: &mut [u8]) {
        let mut machine = self.machine.lock();
        for byte in bytes.iter_mut() {
            *byte = machine.random.below(256) as u8;
        }
    }
}

impl std::fmt::Debug for Open {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "file {}", self.file)
    }
}

impl Open {
    fn with<T>(&self, look: impl FnOnce(&mut File) -> T) -> io::Result<T> {
        let mut machine = self.files.operate()?;
        let file = machine.files.get_mut(&self.file).ok_or(ErrorKind::NotFound)?;
        Ok(look(file))
    }
}

impl Handle for Open {
    fn length(&self) -> io::Result<u64> {
        self.with(|file| file.now.length as u64)
    }

    fn resize(&self, length: u64) -> io::Result<()> {
        let length = position(length)?;
        let freed = self.with(|file| {
            let cut = file.now.pages.iter().skip(length.div_ceil(PAGE_BYTES)).flatten().count();
            file.resize(length);
            cut
        })?;
        let mut machine = self.files.machine.lock();
        machine.free = machine.free.map(|free| free + freed);
        Ok(())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let offset = position(offset)?;
        self.with(|file| file.read(offset, bytes, self.is_uncached))?
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut machine = self.files.running()?;
        let fails = runs_out(&mut machine.good_operations);
        let offset = position(offset)?;
        let mut written = bytes.len();
        if fails || machine.operations_left == Some(0) {
            written = interrupted_length(offset, machine.random.below(written as u64) as usize);
        }
        machine.write(self.file, offset, &bytes[..written])?;
        machine.count()?;
        if fails { Err(failed()) } else { Ok(()) }
    }

    fn sync(&self) -> io::Result<()> {
        let machine = &mut *self.files.operate_sync()?;
        let synced = machine.sync();
        let file = machine.files.get_mut(&self.file).ok_or(ErrorKind::NotFound)?;
        match synced {
            Ok(true) => file.sync(),
            Ok(false) => {}
            Err(_) => file.fail_sync(&mut machine.random),
        }
        synced.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(name: &str) -> PathBuf {
        Path::new("/").join(name)
    }

    fn write(files: &SimulatedFiles, name: &str, byte: u8) -> Box<dyn Handle> {
        let file = files.create(&path(name)).expect("the process runs");
        file.write_at(0, &[byte; 3 * SECTOR_BYTES]).expect("there is space");
        file
    }

    /// Returns the possible contents of a file after a power failure, from many seeds.
    fn contents_after_power_failure(
        files: &SimulatedFiles,
        name: &str,
    ) -> BTreeSet<Option<Vec<u8>>> {
        let after = |seed| {
            let copy = files.copy(seed);
            copy.lose_power(500);
            copy.restart().read(&path(name)).ok()
        };
        (0..200).map(after).collect()
    }

    /// Found by `quorate-sim --schedule 30558.567908`.
    #[test]
    fn unsynced_name_does_not_appear_in_new_directory_with_the_old_name() {
        let files = SimulatedFiles::new(0);
        let root = Path::new("/");
        let log = Path::new("/log");
        files.create_directory(log).expect("a new name");
        files.create(&log.join("segment")).expect("a new name");
        files.rename(log, Path::new("/lost")).expect("the directory exists");
        files.create_directory(log).expect("a new name");
        files.sync_directory(root).expect("the disk works");
        files.sync_directory(log).expect("the disk works");
        files.lose_power(0);
        assert_eq!(files.paths(), [Path::new("/lost/segment")]);
    }

    #[test]
    fn power_failure_loses_any_unsynced_sectors() {
        let files = SimulatedFiles::new(0);
        let file = write(&files, "a", 1);
        file.sync().expect("the disk works");
        assert_eq!(
            contents_after_power_failure(&files, "a").len(),
            2,
            "the file, or none if its name is lost"
        );
        files.sync_directory(Path::new("/")).expect("the disk works");
        assert_eq!(contents_after_power_failure(&files, "a").len(), 1);
        file.write_at(0, &[2; 3 * SECTOR_BYTES]).expect("there is space");
        assert_eq!(contents_after_power_failure(&files, "a").len(), 8);
        files.restart();
        assert_eq!(
            contents_after_power_failure(&files, "a").len(),
            8,
            "the end of a process lost data"
        );
    }

    #[test]
    fn later_sync_does_not_write_data_of_failed_sync() {
        let files = SimulatedFiles::new(0);
        files.put(&path("a"), &[1; 3 * SECTOR_BYTES]);
        let file = files.open(&path("a")).expect("the file exists");
        file.write_at(0, &[2; 3 * SECTOR_BYTES]).expect("there is space");
        files.fail_sync(Some(0));
        file.sync().expect_err("the sync fails");
        file.sync().expect("later syncs succeed");
        let seen = files.read(&path("a")).expect("the file exists");
        assert_eq!(seen, [2; 3 * SECTOR_BYTES]);
        assert!(!contents_after_power_failure(&files, "a").contains(&Some(seen)));
    }

    #[test]
    fn file_name_is_durable_after_directory_sync() {
        let files = SimulatedFiles::new(0);
        files.put(&path("a"), &[1]);
        files.put(&path("b"), &[2]);
        files.rename(&path("b"), &path("a")).expect("the file exists");
        assert_eq!(
            contents_after_power_failure(&files, "a"),
            [Some(vec![1]), Some(vec![2])].into()
        );
        files.sync_directory(Path::new("/")).expect("the disk works");
        assert_eq!(contents_after_power_failure(&files, "a"), [Some(vec![2])].into());
        assert_eq!(contents_after_power_failure(&files, "b"), [None].into());
    }
}
