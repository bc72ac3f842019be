//! Who the parties of this cluster are, and whether it was restored. The protocol writes that, so that
//! the service can share out its space (HI-4), and tell the reader of a history (HI-5).

use crate::state::system_key;
use crate::work::ITEM;
use crate::{RawSnapshot, Registry};
use quorate_core::Frozen;
use quorate_core::crypto::ClusterId;
use quorate_core::name::Name;
use quorate_core::wire::{self, List, MAX_BYTES, Wire};

// These are the protocol's entries, so a restore does not carry them into the next cluster.
const CLUSTER: Frozen<&[u8]> = b"consortium/cluster";
const PARTIES: Frozen<&[u8]> = b"consortium/parties";
const RESTORED_BEFORE: Frozen<&[u8]> = b"consortium/restored";

impl Registry<'_> {
    /// Nothing reads this entry, but it is part of the state's digest in protocol versions 3 and 4.
    pub fn set_cluster(&mut self, cluster: ClusterId) {
        self.set_system(CLUSTER, wire::encode(&cluster.0).into());
    }

    pub fn set_parties(&mut self, parties: &List<Name>) {
        self.set_system(PARTIES, wire::encode(parties).into());
    }

    /// Notes that all restored data is older than this revision, unless a lower one is known.
    pub fn note_restore(&mut self, revision: u64) {
        if self.system(RESTORED_BEFORE).is_none() {
            self.set_system(RESTORED_BEFORE, wire::encode(&revision).into());
        }
    }
}

/// `parties` and `restored_before` both return `None` in a state that runs without the protocol.
impl RawSnapshot<'_> {
    pub fn parties(&self) -> Option<List<Name>> {
        let parties: List<Name> = self.decoded(PARTIES)?;
        self.count(ITEM.times(1 + parties.len() as u64 / 4));
        Some(parties)
    }

    /// The revision of [`Registry::note_restore`]. None if the cluster was not restored.
    pub fn restored_before(&self) -> Option<u64> {
        self.decoded(RESTORED_BEFORE)
    }

    fn decoded<T: Wire>(&self, name: &[u8]) -> Option<T> {
        let value = self.entry(&system_key(name))?.value.whole();
        Some(wire::decode(&value, MAX_BYTES).expect("only the registry writes it"))
    }
}
