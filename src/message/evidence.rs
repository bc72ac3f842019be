//! Evidence: two conflicting bodies signed by the same replica (EV-1).
//!
//! Anybody who has the configuration of the epoch can verify it.

use super::bodies::{Checkpoint, Commit, NewView, PrePrepare, Prepare, Signed, ViewChange};
use super::epoch::EpochProof;
use super::verified::Verified;
use bincode::{Decode, Encode};
use quorate_core::types::ReplicaId;
use quorate_core::wire::{self, List, Malformed};

/// Two conflicting signed bodies of one replica.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub enum Evidence {
    /// Two pre-prepares for the same view and number.
    PrePrepare(Signed<PrePrepare>, Signed<PrePrepare>),
    /// Two prepares for the same view and number.
    Prepare(Signed<Prepare>, Signed<Prepare>),
    /// Two commits for the same view and number.
    Commit(Signed<Commit>, Signed<Commit>),
    /// Two state digests for the same number.
    Checkpoint(Signed<Checkpoint>, Signed<Checkpoint>),
    /// Two view-changes for the same view.
    ViewChange(Box<Signed<ViewChange>>, Box<Signed<ViewChange>>),
    /// Two new-views for the same view.
    NewView(Box<Signed<NewView>>, Box<Signed<NewView>>),
}

/// Evidence for holders of the genesis, who do not know the epoch (EP-9).
#[derive(Clone, PartialEq, Eq, Debug, Encode, Decode)]
pub struct SavedEvidence {
    /// The links from epoch 0 to the epoch of the evidence.
    pub links: List<EpochProof>,
    /// The evidence.
    pub evidence: Evidence,
}

/// Magic bytes and format version at the start of an evidence file.
const FILE_HEADER: &[u8; 17] = b"quorate evidence2";

impl SavedEvidence {
    /// Encodes the record for a file.
    pub fn to_bytes(&self) -> Vec<u8> {
        [FILE_HEADER, wire::encode(self).as_slice()].concat()
    }

    /// Decodes a file without verifying it; `None` if it does not start like an evidence file.
    pub fn from_bytes(bytes: &[u8]) -> Option<Result<SavedEvidence, Malformed>> {
        Some(wire::decode(bytes.strip_prefix(FILE_HEADER)?, wire::MAX_BYTES))
    }
}

impl Evidence {
    /// The authors of the two bodies. They are equal in valid evidence.
    pub fn authors(&self) -> (ReplicaId, ReplicaId) {
        match self {
            Evidence::PrePrepare(first, second) => (first.body.by, second.body.by),
            Evidence::Prepare(first, second) => (first.body.by, second.body.by),
            Evidence::Commit(first, second) => (first.body.by, second.body.by),
            Evidence::Checkpoint(first, second) => (first.body.by, second.body.by),
            Evidence::ViewChange(first, second) => (first.body.by, second.body.by),
            Evidence::NewView(first, second) => (first.body.by, second.body.by),
        }
    }

    /// The replica that the evidence proves faulty, if its signatures are valid.
    pub fn accused(&self) -> ReplicaId {
        self.authors().0
    }

    /// Whether the bodies conflict: same author, view and number, but different content.
    pub fn is_conflict(&self) -> bool {
        let (first, second) = self.authors();
        first == second && self.has_same_place_and_different_content()
    }

    fn has_same_place_and_different_content(&self) -> bool {
        match self {
            Evidence::PrePrepare(first, second) => {
                (first.body.view, first.body.seq) == (second.body.view, second.body.seq)
                    && first.body.digest != second.body.digest
            }
            Evidence::Prepare(first, second) => {
                (first.body.view, first.body.seq) == (second.body.view, second.body.seq)
                    && first.body.digest != second.body.digest
            }
            Evidence::Commit(first, second) => {
                (first.body.view, first.body.seq) == (second.body.view, second.body.seq)
                    && first.body.digest != second.body.digest
            }
            Evidence::Checkpoint(first, second) => {
                first.body.seq == second.body.seq && first.body.digest != second.body.digest
            }
            Evidence::ViewChange(first, second) => {
                first.body.view == second.body.view && first.body != second.body
            }
            Evidence::NewView(first, second) => {
                first.body.view == second.body.view && first.body != second.body
            }
        }
    }
}

/// Implements the detection of conflicts between two verified bodies (EV-1).
macro_rules! conflict {
    ($($body:ty => $variant:ident($wrap:expr)),* $(,)?) => {$(
        impl Verified<Signed<$body>> {
            /// Evidence against the author, if this body conflicts with an earlier one.
            pub fn conflict(&self, earlier: &Verified<Signed<$body>>) -> Option<Verified<Evidence>> {
                let wrap = $wrap;
                let evidence = Evidence::$variant(wrap((**earlier).clone()), wrap((**self).clone()));
                evidence.is_conflict().then_some(Verified::new(evidence))
            }
        }
    )*};
}

conflict!(
    PrePrepare => PrePrepare(std::convert::identity),
    Prepare => Prepare(std::convert::identity),
    Commit => Commit(std::convert::identity),
    Checkpoint => Checkpoint(std::convert::identity),
    ViewChange => ViewChange(Box::new),
    NewView => NewView(Box::new),
);
