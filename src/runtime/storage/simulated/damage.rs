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
        let bytes = match damage {
            Damage::MissingFile => {
                file.defects.is_missing = true;
                return true;
            }
            Damage::FlippedBit => {
                let written = Vec::from_iter(
                    (0..SECTOR_BYTES).filter(|at| file.now.sector(sector)[*at] != 0),
                );
                let at = start + machine.random.pick(&written).expect("the sector is written");
                at..at + 1
            }
            Damage::ZeroedSector | Damage::UnreadableSector => start..start + SECTOR_BYTES,
        };
        file.defects.spots.push(Spot { damage, bytes, is_cached });
        true
    }

    pub fn undo_damage(&self) {
        for file in self.machine.lock().files.values_mut() {
            file.defects = Defects::default();
        }
    }
}
