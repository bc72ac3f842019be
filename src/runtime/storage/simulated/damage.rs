//! Damage to simulated files. It lies over their content, so a test can take it back.

use super::{SECTOR_BYTES, SimulatedFiles};
use rustix::io::Errno;
use std::io;
use std::ops::Range;
use std::path::Path;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    FlippedBit,
    ZeroedSector,
    UnreadableSector,
    MissingFile,
}

impl Damage {
    pub const ALL: [Damage; 4] =
        [Damage::FlippedBit, Damage::ZeroedSector, Damage::UnreadableSector, Damage::MissingFile];
}

/// The damage of one file.
#[derive(Clone, Default)]
pub(super) struct Defects {
    pub(super) is_missing: bool,
    spots: Vec<Spot>,
}

#[derive(Clone)]
struct Spot {
    damage: Damage,
    bytes: Range<usize>,
    /// Whether the page cache still has the intact bytes.
    is_cached: bool,
}

impl Spot {
    fn within(&self, range: &Range<usize>) -> Range<usize> {
        self.bytes.start.max(range.start)..self.bytes.end.min(range.end)
    }
}

impl Defects {
    fn add(&mut self, damage: Damage, at: usize, is_cached: bool) {
        let bytes = match damage {
            Damage::MissingFile => {
                self.is_missing = true;
                return;
            }
            Damage::FlippedBit => at..at + 1,
            Damage::ZeroedSector | Damage::UnreadableSector => at..at + SECTOR_BYTES,
        };
        self.spots.push(Spot { damage, bytes, is_cached });
    }

    pub(super) fn overwrite(&mut self, written: Range<usize>) {
        self.spots.retain(|spot| spot.within(&written).is_empty());
    }

    pub(super) fn drop_cache(&mut self) {
        for spot in &mut self.spots {
            spot.is_cached = false;
        }
    }

    /// Applies the damage to bytes that were read at this offset.
    pub(super) fn distort(
        &self,
        offset: usize,
        bytes: &mut [u8],
        is_uncached: bool,
    ) -> io::Result<()> {
        for spot in self.spots.iter().filter(|spot| is_uncached || !spot.is_cached) {
            for at in spot.within(&(offset..offset + bytes.len())) {
                match spot.damage {
                    Damage::FlippedBit => bytes[at - offset] ^= 1 << (at % 8),
                    Damage::ZeroedSector => bytes[at - offset] = 0,
                    Damage::UnreadableSector | Damage::MissingFile => return Err(Errno::IO.into()),
                }
            }
        }
        Ok(())
    }
}

impl SimulatedFiles {
    /// Damages a random written byte at or below this path. Returns false if there is none.
    pub fn damage(&self, path: &Path, damage: Damage, is_cached: bool) -> bool {
        let machine = &mut *self.machine.lock();
        let below = machine.names.iter().filter(|(name, _)| name.starts_with(path));
        let mut written = Vec::new();
        for id in below.filter_map(|(_, entry)| entry.file()) {
            let content = &machine.files[&id].now;
            let sectors = 0..content.length.div_ceil(SECTOR_BYTES);
            let is_written = |sector: &usize| *content.sector(*sector) != [0; SECTOR_BYTES];
            written.extend(sectors.filter(is_written).map(|sector| (id, sector)));
        }
        let Some(&(id, sector)) = machine.random.pick(&written) else { return false };
        let file = machine.files.get_mut(&id).expect("listed above");
        let start = sector * SECTOR_BYTES;
        let at = if damage == Damage::FlippedBit {
            let written =
                Vec::from_iter((0..SECTOR_BYTES).filter(|at| file.now.sector(sector)[*at] != 0));
            start + machine.random.pick(&written).expect("the sector is written")
        } else {
            start
        };
        file.defects.add(damage, at, is_cached);
        true
    }

    /// Damages the byte or the sector at this offset of a file.
    #[cfg(test)]
    pub(crate) fn damage_at(&self, path: &Path, at: usize, damage: Damage, is_cached: bool) {
        let machine = &mut *self.machine.lock();
        let id = machine.names[path].file().expect("it is a file");
        machine.files.get_mut(&id).expect("it has a name").defects.add(damage, at, is_cached);
    }

    /// The offsets of all that [`SimulatedFiles::damage`] could choose in a file.
    #[cfg(test)]
    pub(crate) fn places_of(&self, damage: Damage, path: &Path) -> Vec<usize> {
        let machine = self.machine.lock();
        let content = &machine.files[&machine.names[path].file().expect("it is a file")].now;
        let sectors = (0..content.length).step_by(SECTOR_BYTES);
        let sector_at = |at: usize| content.sector(at / SECTOR_BYTES);
        let written = sectors.filter(|start| *sector_at(*start) != [0; SECTOR_BYTES]);
        match damage {
            Damage::FlippedBit => written
                .flat_map(|start| start..start + SECTOR_BYTES)
                .filter(|at| sector_at(*at)[at % SECTOR_BYTES] != 0)
                .collect(),
            Damage::ZeroedSector | Damage::UnreadableSector => written.collect(),
            Damage::MissingFile => written.take(1).collect(),
        }
    }

    pub fn undo_damage(&self) {
        for file in self.machine.lock().files.values_mut() {
            file.defects = Defects::default();
        }
    }
}
