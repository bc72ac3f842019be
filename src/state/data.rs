//! The service's access to its own part of the state.
//!
//! The first byte of a key in the tree tells whether it belongs to the system, the sessions or the
//! service. Services see only their own keys, without that byte: through [`Data`] when they apply
//! an operation, and through [`Snapshot`] when they answer a query.

use super::namespace::{DATA, key_in};
use super::timers;
use super::tree::{Entry, KeyRange, Tree};
use quorate_core::types::{Seq, Span};
use quorate_core::wire::Blob;
use std::cell::Cell;
use std::rc::Rc;

/// Bytes of a written or compared value that take as long as another entry.
const BYTES_PER_ENTRY: u64 = 1 << 10;

/// Maximum bytes of a service's key. The tree's limit also covers the first byte.
pub const MAX_KEY_BYTES: usize = 1_023;

/// The key of the tree for a key of the service.
pub fn data_key(key: &[u8]) -> Vec<u8> {
    key_in(DATA, &[key])
}

/// The range of the tree for a range of the service's keys. Proofs cover it.
pub fn data_range(range: &KeyRange) -> KeyRange {
    let from = data_key(&range.from);
    let until = match &range.until {
        Some(until) => data_key(until).max(from.clone()),
        None => vec![DATA + 1],
    };
    KeyRange { from: from.into(), until: Some(until.into()) }
}

/// Read-only access to the service's data. It records when the data that was read last changed.
pub struct Snapshot<'a> {
    tree: &'a Tree,
    changed: Cell<Seq>,
    /// Counts the entries that were read.
    work: Rc<Cell<u64>>,
}

impl<'a> Snapshot<'a> {
    /// A snapshot of the service's data in this tree.
    pub fn new(tree: &'a Tree) -> Snapshot<'a> {
        Snapshot { tree, changed: Cell::new(Seq::GENESIS), work: Rc::default() }
    }

    /// The value of a key, with the sequence number at which it was written.
    pub fn get(&self, key: &[u8]) -> Option<&'a Entry> {
        let key = data_key(key);
        let found = self.tree.get(&key);
        count(&self.work);
        self.note(match found {
            Some(entry) => entry.changed,
            None => self.tree.last_change(&KeyRange::single(&key)),
        });
        found
    }

    /// The entries of a range in the order of their keys.
    ///
    /// Only the entries taken from the iterator count as read, and one for the search.
    pub fn range<'v>(
        &'v self,
        range: &KeyRange,
    ) -> impl Iterator<Item = (&'a [u8], &'a Entry)> + use<'v, 'a> {
        count(&self.work);
        let range = data_range(range);
        let entries = self.tree.range(&range);
        Reading { view: self, entries, range, progress: Progress::Nothing }
    }

    /// The sequence number at which the data read so far last changed (RD-2).
    ///
    /// For missing keys and ranges it may be a later number, but never an earlier one. Replicas
    /// with the same state return the same number.
    pub fn changed(&self) -> Seq {
        self.changed.get()
    }

    /// Counts bytes that take time beside reading their entry. Returns as how many entries they count.
    pub fn count_bytes(&self, bytes: usize) -> u64 {
        let entries = bytes as u64 / BYTES_PER_ENTRY;
        self.work.set(self.work.get() + entries);
        entries
    }

    /// The number of entries that were read so far.
    pub fn work(&self) -> u64 {
        self.work.get()
    }

    /// States that later changes cannot affect the answer, because it is about an earlier version.
    pub fn ignore_changes(&self) {
        self.changed.set(Seq::GENESIS);
    }

    fn note(&self, changed: Seq) {
        self.changed.set(self.changed.get().max(changed));
    }
}

/// How far a range was read.
enum Progress<'a> {
    Nothing,
    Through(&'a [u8]),
    All,
}

/// An iterator over a range. When dropped, it tells the view how far the range was read.
struct Reading<'v, 'a, I> {
    view: &'v Snapshot<'a>,
    entries: I,
    range: KeyRange,
    progress: Progress<'a>,
}

impl<'a, I: Iterator<Item = (&'a [u8], &'a Entry)>> Iterator for Reading<'_, 'a, I> {
    type Item = (&'a [u8], &'a Entry);

    fn next(&mut self) -> Option<Self::Item> {
        let Some((key, entry)) = self.entries.next() else {
            self.progress = Progress::All;
            return None;
        };
        count(&self.view.work);
        self.progress = Progress::Through(key);
        Some((&key[1..], entry))
    }
}

impl<I> Drop for Reading<'_, '_, I> {
    fn drop(&mut self) {
        let until = match self.progress {
            Progress::Nothing => return,
            Progress::Through(key) => KeyRange::single(key).until,
            Progress::All => self.range.until.clone(),
        };
        let read = KeyRange { from: self.range.from.clone(), until };
        self.view.note(self.view.tree.last_change(&read));
    }
}

fn count(work: &Cell<u64>) {
    work.set(work.get() + 1);
}

/// Read and write access to the service's data for one operation.
pub struct Data<'a> {
    tree: &'a mut Tree,
    seq: Seq,
    /// Counts the entries that were read, changed or removed.
    work: Rc<Cell<u64>>,
}

impl<'a> Data<'a> {
    /// Access to the service's data in this tree. Writes are marked with `seq`.
    pub fn new(tree: &'a mut Tree, seq: Seq) -> Data<'a> {
        Data { tree, seq, work: Rc::default() }
    }

    /// The value of a key, with the sequence number at which it was written.
    pub fn get(&self, key: &[u8]) -> Option<&Entry> {
        count(&self.work);
        self.tree.get(&data_key(key))
    }

    /// The entries of a range in the order of their keys.
    pub fn range(&self, range: &KeyRange) -> impl Iterator<Item = (&[u8], &Entry)> {
        self.tree.range(&data_range(range)).map(|(key, entry)| {
            count(&self.work);
            (&key[1..], entry)
        })
    }

    /// Sets the value of a key, and returns the previous entry.
    ///
    /// # Panics
    /// If the key exceeds [`MAX_KEY_BYTES`]. Services must refuse longer keys from clients.
    pub fn put(&mut self, key: &[u8], value: impl Into<Blob>) -> Option<Entry> {
        assert!(key.len() <= MAX_KEY_BYTES, "the service accepted a key of {} bytes", key.len());
        let value = value.into();
        self.work.set(self.work.get() + 1 + value.len() as u64 / BYTES_PER_ENTRY);
        self.tree.put(&data_key(key), value, self.seq)
    }

    /// Deletes a key, and returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Option<Blob> {
        count(&self.work);
        self.tree.remove(&data_key(key), self.seq)
    }

    /// Starts a timer, or starts it again. When it has ended, the service is told (TM-1).
    pub fn start_timer(&mut self, timer: u64, span: Span) {
        count(&self.work);
        timers::start(self.tree, timer, span, self.seq);
    }

    /// Stops a timer.
    pub fn stop_timer(&mut self, timer: u64) {
        count(&self.work);
        timers::stop(self.tree, timer, self.seq);
    }

    /// Read-only access, which lets `apply` share code with `query`.
    pub fn snapshot(&self) -> Snapshot<'_> {
        Snapshot { work: Rc::clone(&self.work), ..Snapshot::new(self.tree) }
    }

    /// The same access with a shorter lifetime. Its work counts for this operation.
    pub fn reborrow(&mut self) -> Data<'_> {
        Data { tree: self.tree, seq: self.seq, work: Rc::clone(&self.work) }
    }

    /// Does work that the client of the operation has not caused.
    pub fn without_charge(&mut self, work: impl FnOnce(&mut Data<'a>)) {
        let before = self.work.get();
        work(self);
        self.work.set(before);
    }

    /// The number of entries that were read, changed or removed so far. Large values count as several.
    pub(super) fn work(&self) -> u64 {
        self.work.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{SESSIONS, SYSTEM};

    fn keys(view: &Snapshot<'_>, range: &KeyRange) -> Vec<Vec<u8>> {
        view.range(range).map(|(key, _)| key.to_vec()).collect()
    }

    fn sample_data() -> Tree {
        let mut tree = Tree::new();
        for (at, key) in ["", "a", "b", "c"].iter().enumerate() {
            Data::new(&mut tree, Seq(at as u64 + 1)).put(key.as_bytes(), "");
        }
        tree
    }

    #[test]
    fn service_accesses_only_its_own_keys() {
        let mut tree = sample_data();
        for namespace in [SYSTEM, SESSIONS, DATA + 1, 0xff] {
            tree.put(&key_in(namespace, &[b"b"]), Blob::from("foreign"), Seq(9));
        }
        let mut data = Data::new(&mut tree, Seq(10));
        assert_eq!(data.range(&KeyRange::all()).count(), 4);
        for key in [[SYSTEM, b'b'], [SESSIONS, b'b'], [DATA, b'b']] {
            assert!(data.get(&key).is_none());
            assert!(data.remove(&key).is_none());
        }
        assert_eq!(keys(&data.snapshot(), &KeyRange::all()), [&b""[..], b"a", b"b", b"c"]);
        assert_eq!(keys(&data.snapshot(), &KeyRange::prefix(&[0xff, 0xff])), [b""; 0]);
        assert_eq!(tree.len(), 8);
    }

    #[test]
    fn accepts_key_of_maximum_length() {
        let mut tree = Tree::new();
        Data::new(&mut tree, Seq(1)).put(&[7; MAX_KEY_BYTES], "");
        assert!(Snapshot::new(&tree).get(&[7; MAX_KEY_BYTES]).is_some());
    }

    #[test]
    #[should_panic(expected = "the service accepted a key of 1024 bytes")]
    fn put_panics_on_longer_key() {
        Data::new(&mut Tree::new(), Seq(1)).put(&[7; MAX_KEY_BYTES + 1], "");
    }

    #[test]
    fn reversed_range_is_empty() {
        let tree = sample_data();
        let backwards = KeyRange { from: Blob::from("c"), until: Some(Blob::from("a")) };
        assert_eq!(keys(&Snapshot::new(&tree), &backwards), [b""; 0]);
    }

    #[test]
    fn unread_range_does_not_count_as_changed() {
        let tree = sample_data();
        let view = Snapshot::new(&tree);
        drop(view.range(&KeyRange::all()));
        assert_eq!(view.changed(), Seq::GENESIS);
    }

    #[test]
    fn changed_is_the_latest_write_of_all_keys_read() {
        let tree = sample_data();
        let view = Snapshot::new(&tree);
        view.get(b"c");
        assert_eq!(view.changed(), Seq(4));
        view.get(b"a");
        assert_eq!(view.changed(), Seq(4));
    }

    #[test]
    fn deletion_counts_as_change_of_missing_key() {
        let mut tree = sample_data();
        Data::new(&mut tree, Seq(7)).remove(b"b");
        let view = Snapshot::new(&tree);
        assert!(view.get(b"b").is_none());
        assert_eq!(view.changed(), Seq(7));
    }

    #[test]
    fn complete_range_covers_deletion_at_its_end() {
        let mut tree = sample_data();
        Data::new(&mut tree, Seq(7)).remove(b"c");
        let view = Snapshot::new(&tree);
        assert_eq!(keys(&view, &KeyRange::between(b"a", b"d")).len(), 2);
        assert_eq!(view.changed(), Seq(7), "the deleted key belongs to the range");
    }

    /// Missing keys are covered by a wider range, so the number may be later.
    #[test]
    fn partial_range_covers_at_least_entries_taken() {
        let mut tree = sample_data();
        Data::new(&mut tree, Seq(7)).put(b"a", "again");
        let view = Snapshot::new(&tree);
        assert_eq!(view.range(&KeyRange::all()).take(2).count(), 2);
        assert_eq!(view.changed(), Seq(7));
    }
}
