//! Large values, each stored once. Rows of entries name them by their digests.
//!
//! New values are appended to [**packs**](super::packs). A value is **live** while the snapshot or
//! a later state has it, and a pack is deleted when none of its values is. If too many bytes are
//! dead, the live values of the emptiest packs are appended again. Rows never name a pack, so they
//! stay as they are.
//!
//! The list of packs and the rows change in one transaction. So a state is never on disk without
//! its values (CP-1).

use super::packs::{self, HEAD_BYTES, PackFiles};
use super::{PACKS, StoreError};
use crate::{Cores, StorageError};
use quorate_core::types::Digest;
use quorate_state::tree::Entry;
use quorate_state::tree::TreeValue;
use redb::{ReadTransaction, ReadableTable, WriteTransaction};
use std::collections::{BTreeMap, HashMap, hash_map};

/// A pack ends with the value that takes it above this size.
const PACK_BYTES: usize = 2 << 20;

/// We tolerate one dead byte for this many live ones. The live values of a pack are then moved only
/// if at least a third of the pack is dead.
const LIVE_PER_DEAD: u64 = 2;

/// The values of all packs, while the states are read.
pub(super) type Loaded = HashMap<Digest, TreeValue>;

struct ValueLocation {
    pack: u64,
    bytes: u32,
    /// The entries with this value in the snapshot, and in the deltas above it.
    references: u32,
}

#[derive(Default)]
struct Pack {
    bytes: u64,
    live_bytes: u64,
}

/// Where each live value is.
#[derive(Default)]
pub(super) struct Values {
    places: HashMap<Digest, ValueLocation>,
    packs: BTreeMap<u64, Pack>,
    /// The content of the next pack. It is empty between transactions.
    content: Vec<u8>,
    /// A pack that was damaged or missing when it was read.
    pub(super) damaged: Option<u64>,
}

const INVALID_PACK: StoreError =
    StoreError::Corrupt("a file of its large values is damaged or missing");

/// The values of a pack; None for a damaged one.
fn decode(pack: u64, content: &[u8]) -> Vec<Option<(Digest, TreeValue)>> {
    let with_digest =
        |(digest, bytes): (Digest, &[u8])| (digest, TreeValue::with_digest(bytes.into(), digest));
    packs::values(pack, content).map(|stored| stored.map(with_digest)).collect()
}

/// Where a transaction writes: the database, and the files beside it.
pub(super) struct Target<'a> {
    pub(super) transaction: &'a WriteTransaction,
    pub(super) packs: &'a mut PackFiles,
}

/// The numbers of the packs that count, in order.
pub(super) fn listed_packs(transaction: &ReadTransaction) -> Result<Vec<u64>, StoreError> {
    transaction.open_table(PACKS)?.iter()?.map(|row| Ok(row?.0.value())).collect()
}

impl Values {
    /// Reads all packs, and relies on the stored digests (ST-14). The caller counts the references,
    /// and then calls [`Values::forget_unused`].
    pub(super) fn read(
        transaction: &ReadTransaction,
        files: &PackFiles,
        cores: Cores,
    ) -> Result<(Values, Loaded), StoreError> {
        let listed = listed_packs(transaction)?;
        let contents = cores.map(listed.clone(), |pack| Ok(decode(pack, &files.read(pack)?)));
        let contents: Vec<_> =
            contents.into_iter().collect::<Result<_, _>>().map_err(StoreError::File)?;

        let count = contents.iter().map(Vec::len).sum();
        let mut values = Values::default();
        let mut loaded = Loaded::default();
        values.places.reserve(count);
        loaded.reserve(count);
        for (pack, content) in listed.into_iter().zip(contents) {
            // Only the states that need a damaged value are lost.
            if content.is_empty() || content.iter().any(Option::is_none) {
                values.damaged = Some(pack);
            }
            values.add_pack(pack, content.iter().flatten());
            loaded.extend(content.into_iter().flatten());
        }
        Ok((values, loaded))
    }

    /// Finds the packs that a new database can keep: those whose values all match their digests.
    pub(super) fn salvage(files: &mut PackFiles) -> Result<Values, StorageError> {
        let mut values = Values::default();
        files.offer_all(|pack, content| {
            let content = decode(pack, content);
            let is_right = content
                .iter()
                .all(|stored| stored.as_ref().is_some_and(|(_, value)| value.matches_digest()));
            if is_right {
                values.add_pack(pack, content.iter().flatten());
            }
            is_right
        })?;
        Ok(values)
    }

    /// Notes the values of a pack on disk, as yet without references.
    fn add_pack<'a>(&mut self, pack: u64, content: impl Iterator<Item = &'a (Digest, TreeValue)>) {
        let total = &mut self.packs.entry(pack).or_default().bytes;
        for (digest, value) in content {
            let bytes = (HEAD_BYTES + value.len()) as u32;
            *total += u64::from(bytes);
            self.places.insert(*digest, ValueLocation { pack, bytes, references: 0 });
        }
    }

    /// Lists the salvaged packs in a new database.
    pub(super) fn list_all(&self, transaction: &WriteTransaction) -> Result<(), StoreError> {
        let mut table = transaction.open_table(PACKS)?;
        for pack in self.packs.keys() {
            table.insert(pack, ())?;
        }
        Ok(())
    }

    pub(super) fn pack_lengths(&self) -> BTreeMap<u64, u64> {
        self.packs.iter().map(|(number, pack)| (*number, pack.bytes)).collect()
    }

    /// Counts a reference to a value. Returns false if that is not stored.
    pub(super) fn retain(&mut self, digest: &Digest) -> bool {
        let Some(place) = self.places.get_mut(digest) else { return false };
        if place.references == 0 {
            self.packs.entry(place.pack).or_default().live_bytes += u64::from(place.bytes);
        }
        place.references += 1;
        true
    }

    /// Releases all values, so that their packs are deleted after the transaction.
    pub(super) fn release_all(&mut self) {
        self.places.clear();
        for pack in self.packs.values_mut() {
            pack.live_bytes = 0;
        }
    }

    pub(super) fn forget_unused(&mut self) {
        self.places.retain(|_, place| place.references > 0);
    }

    /// Counts the references to large values in these entries, and stores the new ones.
    pub(super) fn add_all<'a>(
        &mut self,
        target: &mut Target,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Result<(), StoreError> {
        let mut large: Vec<(Digest, &Entry)> =
            entries.filter_map(|entry| Some((entry.value.digest_if_large()?, entry))).collect();

        // We store values in the order in which they were written, because the store deletes its
        // history oldest first, and whole packs then die together. In the order of keys, each pack
        // would lose a few values at a time, and we would have to move the others.
        large.sort_by_key(|(_, entry)| entry.changed);
        for (digest, entry) in large {
            if !self.retain(&digest) {
                self.append(target, digest, &entry.value, 1)?;
            }
        }
        Ok(())
    }

    pub(super) fn release(&mut self, digests: impl IntoIterator<Item = Digest>) {
        for digest in digests {
            let hash_map::Entry::Occupied(mut place) = self.places.entry(digest) else { continue };
            place.get_mut().references -= 1;
            if place.get().references == 0 {
                let ValueLocation { pack, bytes, .. } = place.remove();
                self.packs.entry(pack).or_default().live_bytes -= u64::from(bytes);
            }
        }
    }

    fn append(
        &mut self,
        target: &mut Target,
        digest: Digest,
        value: &TreeValue,
        references: u32,
    ) -> Result<(), StoreError> {
        let bytes = (HEAD_BYTES + value.len()) as u32;
        let open = target.packs.next();
        packs::push_value(open, &mut self.content, digest, value);
        self.places.insert(digest, ValueLocation { pack: open, bytes, references });
        let pack = self.packs.entry(open).or_default();
        pack.bytes += u64::from(bytes);
        pack.live_bytes += u64::from(bytes);
        if self.content.len() >= PACK_BYTES { self.close_pack(target) } else { Ok(()) }
    }

    fn close_pack(&mut self, target: &mut Target) -> Result<(), StoreError> {
        if !self.content.is_empty() {
            target.transaction.open_table(PACKS)?.insert(target.packs.next(), ())?;
            target.packs.add(&self.content).map_err(StoreError::File)?;
            self.content.clear();
        }
        Ok(())
    }

    /// Completes a transaction: writes the open pack, and frees the room of dead values.
    pub(super) fn finish(&mut self, target: &mut Target) -> Result<(), StoreError> {
        self.close_pack(target)?;
        for pack in self.packs_to_free() {
            let live_bytes = self.packs.remove(&pack).map_or(0, |pack| pack.live_bytes);
            if live_bytes > 0 && self.append_live_values(target, pack)? != live_bytes {
                return Err(INVALID_PACK);
            }
            target.transaction.open_table(PACKS)?.remove(pack)?;
            target.packs.remove_after_commit(pack);
        }
        self.close_pack(target)
    }

    /// The packs without live values, and as many of the emptiest others as it takes to limit the
    /// dead bytes.
    fn packs_to_free(&self) -> Vec<u64> {
        let dead_bytes = |pack: &Pack| pack.bytes - pack.live_bytes;
        let live: u64 = self.packs.values().map(|pack| pack.live_bytes).sum();
        let mut dead: u64 = self.packs.values().map(dead_bytes).sum();
        let mut packs: Vec<_> = self
            .packs
            .iter()
            .filter(|(_, pack)| pack.live_bytes == 0 || dead_bytes(pack) > 0)
            .collect();
        packs.sort_by_key(|(_, pack)| (pack.live_bytes << 20).div_ceil(pack.bytes.max(1)));
        let freed = packs.into_iter().take_while(|(_, pack)| {
            let is_freed = pack.live_bytes == 0 || dead * LIVE_PER_DEAD > live;
            dead -= dead_bytes(pack);
            is_freed
        });
        freed.map(|(number, _)| *number).collect()
    }

    /// Moves the live values of a pack into the open pack, and returns their bytes. The result is
    /// less than the pack's live bytes if its file is missing or truncated.
    fn append_live_values(&mut self, target: &mut Target, pack: u64) -> Result<u64, StoreError> {
        let mut moved = 0;
        let content = target.packs.read(pack).map_err(StoreError::File)?;
        for stored in packs::values(pack, &content) {
            let (digest, value) = stored.ok_or(INVALID_PACK)?;
            let Some(place) = self.places.get(&digest).filter(|place| place.pack == pack) else {
                continue;
            };
            moved += u64::from(place.bytes);
            self.append(target, digest, &value.into(), place.references)?;
        }
        Ok(moved)
    }
}

#[cfg(feature = "testing")]
impl Values {
    /// Compares these counts with those that were just read from the database.
    pub(super) fn compare(
        &self,
        found: &Values,
        inspection: &mut quorate_core::invariants::Inspection,
    ) {
        let places = |values: &Values| -> BTreeMap<_, _> {
            values
                .places
                .iter()
                .map(|(digest, place)| (*digest, (place.pack, place.bytes, place.references)))
                .collect()
        };
        let packs = |values: &Values| -> Vec<_> {
            values
                .packs
                .iter()
                .map(|(number, pack)| (*number, pack.bytes, pack.live_bytes))
                .collect()
        };
        inspection.recounted("the places of large values", places(self), places(found));
        inspection.recounted("the packs of large values", packs(self), packs(found));
        let live: u64 = found.packs.values().map(|pack| pack.live_bytes).sum();
        let all: u64 = found.packs.values().map(|pack| pack.bytes).sum();
        inspection.at_most(
            "dead bytes in packs",
            (all - live) as usize,
            (live / LIVE_PER_DEAD) as usize,
        );
        inspection.at_most("bytes of an unwritten pack", self.content.len(), 0);
    }
}
