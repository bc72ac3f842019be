//! Decides which states the search treats as one, and gives each of them an id.
//!
//! A state's **fingerprint** is the list of bytes that its `Hash` writes. We compare those bytes,
//! and not a hash of them, so there are no collisions. The state of an `Agreement` derives `Hash`,
//! so a new field is part of the fingerprint without anybody's help. The few implementations that
//! are written by hand take their struct apart, and do not compile until a new field is listed.
//!
//! The search usually leaves out one thing, the **proofs**: who has signed a certificate, and from
//! which view-changes a new-view follows. Once a message is verified, a replica acts on what the
//! message says, and only passes the proof on. `reductions.rs` tests that assumption.

use crate::{Certificate, Claim, NewView, Output, PreparedCertificate, Signed, ViewChange};
use std::cell::Cell;
use std::hash::{Hash, Hasher};
use std::ops::Index;

/// The standard hasher would take a large part of the search's time.
#[expect(clippy::disallowed_types, reason = "nobody iterates over these maps")]
pub(super) type Map<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;

/// The id of a value in its [`Table`].
pub(super) type Id = u32;

/// Gives each fingerprint an id, and keeps its first value to represent all the others.
pub(super) struct Table<T> {
    tells_proofs_apart: bool,
    ids: Map<Vec<u8>, Id>,
    values: Vec<T>,
    buffer: Fingerprint,
}

impl<T: Hash> Table<T> {
    pub(super) fn new(tells_proofs_apart: bool) -> Table<T> {
        let buffer = Fingerprint(Vec::new());
        Table { tells_proofs_apart, ids: Map::default(), values: Vec::new(), buffer }
    }

    pub(super) fn intern(&mut self, value: T) -> Id {
        INCLUDES_PROOFS.set(self.tells_proofs_apart);
        self.buffer.0.clear();
        value.hash(&mut self.buffer);
        if let Some(id) = self.ids.get(&self.buffer.0) {
            return *id;
        }
        let id = Id::try_from(self.values.len()).expect("memory runs out first");
        self.ids.insert(self.buffer.0.clone(), id);
        self.values.push(value);
        id
    }

    pub(super) fn len(&self) -> usize {
        self.values.len()
    }
}

impl<T> Index<Id> for Table<T> {
    type Output = T;

    fn index(&self, id: Id) -> &T {
        &self.values[id as usize]
    }
}

struct Fingerprint(Vec<u8>);

impl Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        unreachable!("the bytes themselves are the fingerprint")
    }
}

thread_local! {
    /// A derived `Hash` can pass no argument to the fields, so the table leaves its choice here.
    static INCLUDES_PROOFS: Cell<bool> = const { Cell::new(true) };
}

/// Adds a part of a proof to a fingerprint, unless the search leaves proofs out.
pub(crate) fn hash_proof(part: &impl Hash, hasher: &mut impl Hasher) {
    if INCLUDES_PROOFS.get() {
        part.hash(hasher);
    }
}

impl<T: Hash> Hash for Signed<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Signed { body, signature } = self;
        body.hash(hasher);
        hash_proof(signature, hasher);
    }
}

// The fields of the two certificates are private, but they belong to a frozen format.
impl Hash for PreparedCertificate {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.proposal().hash(hasher);
        self.voters().for_each(|voter| hash_proof(&voter, hasher));
    }
}

impl<C: Claim + Hash> Hash for Certificate<C> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.claim().hash(hasher);
        self.voters().for_each(|voter| hash_proof(&voter, hasher));
    }
}

impl Hash for ViewChange {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let ViewChange { view, by, stable, prepared } = self;
        view.hash(hasher);
        by.hash(hasher);
        stable.hash(hasher);
        prepared.hash(hasher);
    }
}

impl Hash for NewView {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let NewView { view, by, view_changes, pre_prepares } = self;
        view.hash(hasher);
        by.hash(hasher);
        pre_prepares.hash(hasher);

        // The view begins at the highest checkpoint, so that much of the view-changes is content.
        let checkpoints = view_changes.iter().filter_map(|change| change.body.stable.as_ref());
        checkpoints.max_by_key(|certificate| certificate.seq()).hash(hasher);
        hash_proof(view_changes, hasher);
    }
}

impl Hash for Output {
    fn hash<H: Hasher>(&self, _: &mut H) {
        unreachable!("the search takes all outputs before it compares states")
    }
}
