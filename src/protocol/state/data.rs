//! The service's access to its own part of the state.
//!
//! The first byte of a key in the tree tells whether it belongs to the system, the sessions or the
//! service. Services see only their own keys, without that byte: through [`RawData`] when they
//! apply an operation, and through [`RawSnapshot`] when they answer a query. Both count their work
//! (WK-1).

use super::clients::{self, ClientRecord};
use super::limits::DEFAULT_RESULT_BYTES;
use super::namespace::{DATA, key_in};
use super::policy::{self, Protection};
use super::timers::{self, Timer};
use super::tree::{self, Entries, Entry, KeyRange, Tree, TreeValue, VALUE_HEAD_BYTES, Walk};
use super::work::{self, CAP, FETCH, ITEM, KEY_BYTE, Meter, READ, WRITE, Work};
use quorate_core::marked::KnownHashes;
use quorate_core::types::{ClientId, Seq, Span};
use quorate_core::{Frozen, wire};
use smallvec::{SmallVec, smallvec};
use std::borrow::Cow;
use std::cell::Cell;

/// The price of changing a timer. It is fixed, because timers lie among the system's entries.
const TIMER: Frozen<Work> = WRITE.times(5);

/// Maximum bytes of a service's key. The tree's limit also covers the first byte.
pub const MAX_KEY_BYTES: Frozen<usize> = tree::MAX_KEY_BYTES - 1;

/// The key of the tree for a key of the service.
pub fn data_key(key: &[u8]) -> Vec<u8> {
    key_in(DATA, &[key])
}

fn writable_key(key: &[u8]) -> Vec<u8> {
    assert!(key.len() <= MAX_KEY_BYTES, "the service accepted a key of {} bytes", key.len());
    data_key(key)
}

/// The range of the tree for a range of the service's keys.
pub fn data_range(range: &KeyRange) -> KeyRange {
    let from = data_key(&range.from);
    let until = match &range.until {
        Some(until) => data_key(until).max(from.clone()),
        None => vec![DATA + 1],
    };
    KeyRange { from: from.into(), until: Some(until.into()) }
}

/// A stored value. Its length is free, and its bytes count when they are read.
#[derive(Clone, Copy, Debug)]
pub struct StoredValue<'a> {
    /// The first bytes, if the tree keeps them apart from the rest.
    head: &'a [u8],
    rest: &'a [u8],
    meter: Option<&'a Meter>,
}

impl<'a> StoredValue<'a> {
    /// Bytes that were counted already, such as those of the operation.
    pub const fn uncounted(bytes: &'a [u8]) -> StoredValue<'a> {
        StoredValue { head: &[], rest: bytes, meter: None }
    }

    /// A value that was counted when it was written or replaced.
    pub fn uncounted_value(value: &'a TreeValue) -> StoredValue<'a> {
        let (head, rest) = value.parts();
        StoredValue { head, rest, meter: None }
    }

    pub fn len(&self) -> usize {
        self.head.len() + self.rest.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn read(self) -> Cow<'a, [u8]> {
        self.count_read(self.len());
        tree::join(self.head, self.rest)
    }

    /// Reads the head ([`TreeValue::with_head`]), and returns it with the unread rest. A value that
    /// is too short has none.
    pub fn read_head(self) -> (Option<&'a [u8; VALUE_HEAD_BYTES]>, StoredValue<'a>) {
        let (head, rest) = match self.rest.split_first_chunk() {
            Some((head, rest)) if self.head.is_empty() => (Some(head), rest),
            _ => (self.head.first_chunk(), self.rest),
        };
        self.count_read(self.len() - rest.len());
        (head, StoredValue { head: &[], rest, meter: self.meter })
    }

    /// Reads at most `count` bytes from the beginning.
    pub fn read_beginning(self, count: usize) -> Cow<'a, [u8]> {
        let head = &self.head[..count.min(self.head.len())];
        let rest = &self.rest[..(count - head.len()).min(self.rest.len())];
        StoredValue { head, rest, ..self }.read()
    }

    fn count_read(&self, bytes: usize) {
        if let Some(meter) = self.meter {
            meter.count(FETCH);
            meter.count_bytes(bytes);
        }
    }
}

/// Read-only access to the service's data. For a query, it records when the data that was read last
/// changed.
pub struct RawSnapshot<'a> {
    tree: &'a Tree,
    meter: Option<&'a Meter>,
    is_query: bool,
    changed: Cell<Seq>,
}

impl<'a> RawSnapshot<'a> {
    /// A snapshot of the service's data in this tree, without a meter.
    pub fn new(tree: &'a Tree) -> RawSnapshot<'a> {
        RawSnapshot { tree, meter: None, is_query: true, changed: Cell::new(Seq::GENESIS) }
    }

    pub(super) fn metered(tree: &'a Tree, meter: &'a Meter) -> RawSnapshot<'a> {
        RawSnapshot { meter: Some(meter), ..RawSnapshot::new(tree) }
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Option<StoredValue<'a>> {
        self.data_entry(key).map(|entry| self.stored(&entry.value))
    }

    /// The batch that last wrote a key, or restored it in a rollback.
    pub fn written_at(&self, key: &[u8]) -> Option<Seq> {
        self.data_entry(key).map(|entry| entry.changed)
    }

    /// The record of a client, also of a revoked one, and the batch that last changed it.
    pub fn client(&self, client: ClientId) -> Option<(ClientRecord, Seq)> {
        let entry = self.entry(&clients::client_key(client))?;
        let record = clients::decode(&self.stored(&entry.value).read());
        self.count(ITEM.times(1 + record.rights.keys.len() as u64));
        Some((record, entry.changed))
    }

    /// The owner of a client. It never changes, so looking it up counts neither as work nor as a
    /// read.
    pub fn owner_of(&self, client: ClientId) -> Option<crate::Owner> {
        clients::client_in(self.tree, client).map(|record| record.owner)
    }

    /// The policy that covers a key, or else the next one after it.
    pub fn policy_from(&self, key: &[u8]) -> Option<Protection> {
        let range = policy::entries_after(key);
        let mut entries = self.tree.range(&range);
        let found = entries.next();
        let lookup = READ.plus(KEY_BYTE.times(range.from.len() as u64));
        self.count(lookup.plus(work::of_reading(entries.take_walk())));
        self.note(|| self.tree.last_change(&range));
        let protection = policy::decode(&self.stored(&found?.1.value).read());
        self.count(ITEM.times(1 + protection.policy.parties().len() as u64 / 4));
        Some(protection)
    }

    /// Looks up a key of the tree.
    pub(crate) fn entry(&self, key: &[u8]) -> Option<&'a Entry> {
        let mut walk = Walk::default();
        let found = self.tree.get_counting(key, &mut walk);
        self.count(READ.plus(KEY_BYTE.times(key.len() as u64)).plus(work::of_reading(walk)));
        match found {
            Some(entry) => self.note(|| entry.changed),
            None => self.note(|| self.tree.last_change(&KeyRange::single(key))),
        }
        found
    }

    /// Looks up a key of the service, without an allocation if it is short.
    fn data_entry(&self, key: &[u8]) -> Option<&'a Entry> {
        let mut in_tree: SmallVec<[u8; 64]> = smallvec![DATA];
        in_tree.extend_from_slice(key);
        self.entry(&in_tree)
    }

    /// The keys and values of a range in order. Only those taken from the iterator count as read.
    pub fn range<'v>(
        &'v self,
        range: &KeyRange,
    ) -> impl Iterator<Item = (&'a [u8], StoredValue<'a>)> + use<'v, 'a> {
        self.range_since(range, Seq::GENESIS)
    }

    /// Like [`RawSnapshot::range`], but only the keys that were written in this batch or later. It
    /// skips unchanged subtrees without visiting their keys.
    pub fn range_since<'v>(
        &'v self,
        range: &KeyRange,
        seq: Seq,
    ) -> impl Iterator<Item = (&'a [u8], StoredValue<'a>)> + use<'v, 'a> {
        let bounds = range.from.len() + range.until.as_ref().map_or(0, |until| until.len());
        self.count(READ.plus(KEY_BYTE.times(bounds as u64)));
        let range = data_range(range);
        let mut entries = self.tree.range(&range);
        if let Some(before) = seq.0.checked_sub(1) {
            entries = entries.changed_after(Seq(before));
        }
        Reading { snapshot: self, entries, range, progress: Progress::Nothing }
    }

    /// The number of keys in a range, without visiting them.
    pub fn count_keys(&self, range: &KeyRange) -> u64 {
        self.search_by_rank(range, |range, walk| self.tree.count(range, walk)).into()
    }

    /// The last key of a range with its value, without visiting the others.
    pub fn last(&self, range: &KeyRange) -> Option<(&'a [u8], StoredValue<'a>)> {
        let (key, entry) = self.search_by_rank(range, |range, walk| self.tree.last(range, walk))?;
        Some((&key[1..], self.stored(&entry.value)))
    }

    fn search_by_rank<T>(
        &self,
        range: &KeyRange,
        search: impl FnOnce(&KeyRange, &mut Walk) -> T,
    ) -> T {
        let bounds = range.from.len() + range.until.as_ref().map_or(0, |until| until.len());
        let range = data_range(range);
        let mut walk = Walk::default();
        let found = search(&range, &mut walk);
        self.count(READ.plus(KEY_BYTE.times(bounds as u64)).plus(work::of_counting(walk)));
        self.note(|| self.tree.last_change(&range));
        found
    }

    /// The size above which a result is refused.
    pub fn max_result_bytes(&self) -> u64 {
        self.meter.map_or(DEFAULT_RESULT_BYTES, |meter| meter.max_result_bytes)
    }

    /// The sequence number at which the data read so far last changed (RD-2).
    ///
    /// For missing keys and ranges it may be a later number, but never an earlier one. Replicas
    /// with the same state return the same number.
    pub fn changed(&self) -> Seq {
        self.changed.get()
    }

    /// Counts work that the service does besides its accesses.
    #[inline]
    pub fn count(&self, work: Work) {
        if let Some(meter) = self.meter {
            meter.count(work);
        }
    }

    /// Makes bytes of the service's own count like a stored value.
    pub fn counted<'b>(&self, bytes: &'b [u8]) -> StoredValue<'b>
    where
        'a: 'b,
    {
        StoredValue { meter: self.meter, ..StoredValue::uncounted(bytes) }
    }

    /// Like [`RawSnapshot::counted`], for a value that is in the tree or about to be.
    pub fn stored<'b>(&self, value: &'b TreeValue) -> StoredValue<'b>
    where
        'a: 'b,
    {
        StoredValue { meter: self.meter, ..StoredValue::uncounted_value(value) }
    }

    /// Whether work that can continue later should stop, to stay clear of the cap.
    ///
    /// A query may first run under a lower cap. That must not change its answer, so it is not used
    /// here.
    pub fn is_half_spent(&self) -> bool {
        self.meter.is_some_and(|meter| meter.spent().times(2) > CAP)
    }

    /// Leaves the number of the last change out of the answer. Use it if that number says nothing:
    /// the answer is about an earlier version, or names its own version.
    pub fn ignore_changes(&self) {
        self.changed.set(Seq::GENESIS);
    }

    /// Finding a stamp repeats a counted walk at most, so it does not count.
    fn note(&self, changed: impl FnOnce() -> Seq) {
        if self.is_query {
            self.changed.set(self.changed.get().max(changed()));
        }
    }
}

/// How far a range was read.
enum Progress<'a> {
    Nothing,
    Through(&'a [u8]),
    All,
}

/// An iterator over a range. When dropped, it tells the snapshot how far the range was read.
struct Reading<'v, 'a> {
    snapshot: &'v RawSnapshot<'a>,
    entries: Entries<'a>,
    range: KeyRange,
    progress: Progress<'a>,
}

impl<'a> Iterator for Reading<'_, 'a> {
    type Item = (&'a [u8], StoredValue<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.entries.next();
        self.progress = next.map_or(Progress::All, |(key, _)| Progress::Through(key));
        let step = next.map_or(Work(0), |(key, _)| work::step(key));
        self.snapshot.count(step.plus(work::of_reading(self.entries.take_walk())));
        next.map(|(key, entry)| (&key[1..], self.snapshot.stored(&entry.value)))
    }
}

impl Drop for Reading<'_, '_> {
    fn drop(&mut self) {
        self.snapshot.note(|| {
            let until = match self.progress {
                Progress::Nothing => return Seq::GENESIS,
                Progress::Through(key) => KeyRange::single(key).until,
                Progress::All => self.range.until.clone(),
            };
            self.snapshot.tree.last_change(&KeyRange { from: self.range.from.clone(), until })
        });
    }
}

/// A changed key of the tree, with the value that a rollback restores.
#[derive(Clone, Debug)]
pub struct TreeChange {
    pub(super) key: Vec<u8>,
    pub(super) previous: Option<TreeValue>,
}

/// Read and write access to the service's data for one operation or timer expiry.
pub struct RawData<'a> {
    tree: &'a mut Tree,
    changes: &'a mut Vec<TreeChange>,
    /// The number of changes that earlier operations have made.
    earlier_changes: usize,
    meter: &'a Meter,
    seq: Seq,
    /// The client that pays for the timers that are started (WK-3).
    payer: ClientId,
    known_hashes: KnownHashes<'a>,
}

impl<'a> RawData<'a> {
    /// Access to the service's data in this tree. Writes are marked with `seq`, and appended to
    /// `changes`.
    pub fn new(
        tree: &'a mut Tree,
        changes: &'a mut Vec<TreeChange>,
        meter: &'a Meter,
        seq: Seq,
        payer: ClientId,
    ) -> RawData<'a> {
        let known_hashes = KnownHashes::default();
        RawData { tree, earlier_changes: changes.len(), changes, meter, seq, payer, known_hashes }
    }

    /// Lets the tree use the hashes of the operation's large values.
    pub(crate) fn with_known_hashes(self, known_hashes: KnownHashes<'a>) -> RawData<'a> {
        RawData { known_hashes, ..self }
    }

    /// Runs the service. If it reaches the meter's cap, rolls back its changes and returns none.
    pub fn attempt<T>(&mut self, service: impl FnOnce(&mut RawData<'a>) -> T) -> Option<T> {
        let result = self.meter.run(|| service(self));
        if result.is_none() {
            self.roll_back();
        }
        result
    }

    /// Read-only access, which lets `apply` share code with `query`.
    pub fn snapshot(&self) -> RawSnapshot<'_> {
        RawSnapshot { is_query: false, ..RawSnapshot::metered(self.tree, self.meter) }
    }

    /// Sets the value of a key, and returns the previous one.
    ///
    /// # Panics
    /// If the key exceeds [`MAX_KEY_BYTES`]. Services must refuse longer keys from clients.
    pub fn put(&mut self, key: &[u8], value: impl Into<TreeValue>) -> Option<TreeValue> {
        let entry = self.entry(value.into());
        self.replace(writable_key(key), Some(entry)).map(|previous| previous.value)
    }

    /// Deletes a key, and returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Option<TreeValue> {
        self.replace(data_key(key), None).map(|previous| previous.value)
    }

    /// Sets or deletes a key. Moves its previous value to another key, where it need not be hashed
    /// again, and returns it.
    ///
    /// # Panics
    /// Like [`RawData::put`].
    pub fn replace_and_move(
        &mut self,
        key: &[u8],
        value: Option<TreeValue>,
        move_to: impl FnOnce() -> Vec<u8>,
    ) -> Option<TreeValue> {
        let entry = value.map(|value| self.entry(value));
        let mut previous = self.replace(writable_key(key), entry)?;
        let value = previous.value.clone();
        previous.changed = self.seq;
        self.replace(writable_key(&move_to()), Some(previous));
        Some(value)
    }

    /// Starts a timer, or starts it again. When it has ended, the service is told (TM-1).
    pub fn start_timer(&mut self, timer: u64, span: Span) {
        let owner = timers::get(self.tree, timer).map_or(self.payer, |running| running.owner);
        let started = wire::encode(&Timer::new(owner, span, self.seq));
        self.replace(timers::key_of(timer), Some(Entry::new(started, self.seq)));
    }

    /// Stops a timer.
    pub fn stop_timer(&mut self, timer: u64) {
        self.replace(timers::key_of(timer), None);
    }

    /// Undoes all changes of values and timers. That counts as work, too, but is never stopped.
    pub fn roll_back(&mut self) {
        self.lift_cap();
        for TreeChange { key, previous } in
            self.changes.split_off(self.earlier_changes).into_iter().rev()
        {
            self.replace(key, previous.map(|value| Entry::new(value, self.seq)));
        }
        self.changes.truncate(self.earlier_changes);
    }

    /// Lets the rest of the operation exceed the cap. The service must have limited that work
    /// itself.
    pub fn lift_cap(&self) {
        self.meter.lift_cap();
    }

    /// Does work that no client pays for. It has no cap, so the service must limit it: see
    /// [`RawSnapshot::is_half_spent`].
    pub fn upkeep(&mut self, work: impl FnOnce(&mut RawData<'_>)) {
        let meter = Meter::without_cap();
        work(&mut RawData { meter: &meter, ..self.reborrow() });
        self.meter.count_upkeep(meter.spent());
    }

    /// The same access with a shorter lifetime.
    pub fn reborrow(&mut self) -> RawData<'_> {
        RawData { tree: self.tree, changes: self.changes, ..*self }
    }

    fn entry(&mut self, value: TreeValue) -> Entry {
        value.use_known_hashes(&mut self.known_hashes);
        Entry::new(value, self.seq)
    }

    /// Writes or removes a key of the tree. The work is counted last, so that a rollback knows the
    /// change.
    fn replace(&mut self, key: Vec<u8>, entry: Option<Entry>) -> Option<Entry> {
        let mut walk = Walk { seq: self.seq, ..Walk::default() };
        let written = entry.as_ref().map(|entry| entry.value.len());
        let previous = match entry {
            Some(entry) => self.tree.put_counting(&key, entry, &mut walk),
            None => self.tree.remove_counting(&key, &mut walk),
        };
        let value = previous.as_ref().map(|previous| &previous.value);
        let is_changed = written.is_some() || previous.is_some();
        let access = match (key[0], is_changed) {
            (DATA, true) => WRITE.plus(work::of_writing(walk)),
            (DATA, false) => READ.plus(work::of_reading(walk)),
            _ => TIMER,
        };
        let access = access.plus(KEY_BYTE.times(key.len() as u64));
        if is_changed {
            self.changes.push(TreeChange { key, previous: value.cloned() });
        }
        self.meter.count(access);
        self.meter.count_bytes(written.unwrap_or(0) + value.map_or(0, |old| old.len()));
        previous
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{SESSIONS, SYSTEM};
    use quorate_core::wire::Blob;

    fn keys(snapshot: &RawSnapshot<'_>, range: &KeyRange) -> Vec<Vec<u8>> {
        snapshot.range(range).map(|(key, _)| key.to_vec()).collect()
    }

    fn change<T>(tree: &mut Tree, seq: u64, service: impl FnOnce(&mut RawData<'_>) -> T) -> T {
        service(&mut RawData::new(
            tree,
            &mut Vec::new(),
            &Meter::without_cap(),
            Seq(seq),
            ClientId(0),
        ))
    }

    fn sample_data() -> Tree {
        let mut tree = Tree::new();
        for (at, key) in ["", "a", "b", "c"].iter().enumerate() {
            change(&mut tree, at as u64 + 1, |data| data.put(key.as_bytes(), ""));
        }
        tree
    }

    /// RD-2: a client relies on `changed` to tell an old answer from a new one.
    #[test]
    fn each_kind_of_read_notes_the_batch_that_changed_its_result() {
        let reads: [fn(&RawSnapshot<'_>) -> String; 8] = [
            |data| format!("{:?}", data.get(b"b").map(StoredValue::read)),
            |data| format!("{:?}", data.written_at(b"b")),
            |data| format!("{:?}", keys(data, &KeyRange::between(b"a", b"c"))),
            |data| format!("{:?}", data.range(&KeyRange::all()).nth(1).map(|(key, _)| key)),
            |data| data.range_since(&KeyRange::all(), Seq(20)).count().to_string(),
            |data| data.count_keys(&KeyRange::between(b"a", b"c")).to_string(),
            |data| format!("{:?}", data.last(&KeyRange::between(b"a", b"c")).map(|(key, _)| key)),
            |data| format!("{:?}", data.policy_from(b"b")),
        ];
        let mut random = quorate_core::random::Random::new(1);
        let mut tree = Tree::new();
        for seq in 1..500 {
            let before = tree.clone();
            let key = *random.pick(&["a", "ab", "b", "c"]).expect("a key");
            let policy_key = policy::entry_key(key.as_bytes()).expect("a valid prefix");
            let policy =
                Protection { prefix: key.into(), policy: crate::Policy::Owned, since: seq };
            match random.below(4) {
                0 => drop(change(&mut tree, seq, |data| data.remove(key.as_bytes()))),
                1 => drop(change(&mut tree, seq, |data| data.put(key.as_bytes(), key))),
                2 => drop(tree.remove(&policy_key, Seq(seq))),
                _ => drop(tree.put(
                    &policy_key,
                    quorate_core::wire::encode(&policy).into(),
                    Seq(seq),
                )),
            }
            for (index, read) in reads.iter().enumerate() {
                let snapshot = RawSnapshot::new(&tree);
                if read(&snapshot) != read(&RawSnapshot::new(&before)) {
                    assert_eq!(snapshot.changed(), Seq(seq), "read {index}");
                }
            }
        }
    }

    #[test]
    fn service_accesses_only_its_own_keys() {
        let mut tree = sample_data();
        for namespace in [SYSTEM, SESSIONS, DATA + 1, 0xff] {
            tree.put(&key_in(namespace, &[b"b"]), Blob::from("foreign"), Seq(9));
        }
        for key in [[SYSTEM, b'b'], [SESSIONS, b'b'], [DATA, b'b']] {
            assert!(RawSnapshot::new(&tree).get(&key).is_none());
            assert!(change(&mut tree, 10, |data| data.remove(&key)).is_none());
        }
        let snapshot = RawSnapshot::new(&tree);
        assert_eq!(keys(&snapshot, &KeyRange::all()), [&b""[..], b"a", b"b", b"c"]);
        assert_eq!(keys(&snapshot, &KeyRange::prefix([0xff, 0xff])), [b""; 0]);
        assert_eq!(tree.len(), 8);
    }

    /// ID-8
    #[test]
    fn value_of_the_operation_is_not_hashed_again() {
        use quorate_core::{marked::MarkedValue, operations::Operations};
        let value = Blob::from(vec![7; 2000]);
        let operations = Operations::from(vec![wire::encode(&MarkedValue(value.clone())).into()]);
        let known = operations.abridged().next().expect("one operation").known_hashes();
        let record = Blob::concat(&[1; tree::VALUE_HEAD_BYTES], &value);

        let mut tree = Tree::new();
        change(&mut tree, 1, |data| {
            data.reborrow().with_known_hashes(known).put(b"a", record.clone())
        });
        let entry = tree.get(&data_key(b"a")).expect("it was written");
        assert!(entry.value.has_digest());
        assert_eq!(entry.value.digest_if_large(), TreeValue::from(record).digest_if_large());
    }

    #[test]
    fn accepts_key_of_maximum_length() {
        let mut tree = Tree::new();
        change(&mut tree, 1, |data| data.put(&[7; MAX_KEY_BYTES], ""));
        assert!(RawSnapshot::new(&tree).get(&[7; MAX_KEY_BYTES]).is_some());
    }

    #[test]
    #[should_panic(expected = "the service accepted a key of 8256 bytes")]
    fn put_panics_on_longer_key() {
        change(&mut Tree::new(), 1, |data| data.put(&[7; MAX_KEY_BYTES + 1], ""));
    }

    #[test]
    fn reversed_range_is_empty() {
        let tree = sample_data();
        let backwards = KeyRange { from: Blob::from("c"), until: Some(Blob::from("a")) };
        assert_eq!(keys(&RawSnapshot::new(&tree), &backwards), [b""; 0]);
    }

    #[test]
    fn unread_range_does_not_count_as_changed() {
        let tree = sample_data();
        let snapshot = RawSnapshot::new(&tree);
        drop(snapshot.range(&KeyRange::all()));
        assert_eq!(snapshot.changed(), Seq::GENESIS);
    }

    #[test]
    fn changed_is_the_latest_write_of_all_keys_read() {
        let tree = sample_data();
        let snapshot = RawSnapshot::new(&tree);
        snapshot.get(b"c");
        assert_eq!(snapshot.changed(), Seq(4));
        snapshot.get(b"a");
        assert_eq!(snapshot.changed(), Seq(4));
    }

    #[test]
    fn deletion_counts_as_change_of_missing_key() {
        let mut tree = sample_data();
        change(&mut tree, 7, |data| data.remove(b"b"));
        let snapshot = RawSnapshot::new(&tree);
        assert!(snapshot.get(b"b").is_none());
        assert_eq!(snapshot.changed(), Seq(7));
    }

    #[test]
    fn complete_range_covers_deletion_at_its_end() {
        let mut tree = sample_data();
        change(&mut tree, 7, |data| data.remove(b"c"));
        let snapshot = RawSnapshot::new(&tree);
        assert_eq!(keys(&snapshot, &KeyRange::between(b"a", b"d")).len(), 2);
        assert_eq!(snapshot.changed(), Seq(7), "the deleted key belongs to the range");
    }

    /// Missing keys are covered by a wider range, so the number may be later.
    #[test]
    fn partial_range_covers_at_least_entries_taken() {
        let mut tree = sample_data();
        change(&mut tree, 7, |data| data.put(b"a", "again"));
        let snapshot = RawSnapshot::new(&tree);
        assert_eq!(snapshot.range(&KeyRange::all()).take(2).count(), 2);
        assert_eq!(snapshot.changed(), Seq(7));
    }
}
