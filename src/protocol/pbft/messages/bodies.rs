//! The six messages of PBFT. Each names its author, who signs it for one epoch, so that it is
//! invalid in all others (MS-1).

use super::{CheckpointCertificate, PreparedCertificate, Signed};
use bincode::{Decode, Encode};
use quorate_core::Frozen;
use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_core::wire::List;

/// The digest of the null batch, the no-op with which a new view fills gaps (MS-2). No real batch
/// hashes to this value.
pub const NULL: Frozen<Digest> = Digest([0; 32]);

/// The primary proposes a batch for a sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct PrePrepare {
    /// The primary's view.
    pub view: View,
    /// The sequence number of the batch.
    pub seq: Seq,
    /// The digest of the batch, or [`NULL`].
    pub digest: Digest,
    /// The primary.
    pub by: ReplicaId,
}

/// A backup accepts a pre-prepare.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct Prepare {
    /// The view of the pre-prepare.
    pub view: View,
    /// The sequence number of the batch.
    pub seq: Seq,
    /// The digest of the batch.
    pub digest: Digest,
    /// The backup.
    pub by: ReplicaId,
}

/// A replica's commit vote, which states that it has a prepared certificate for the batch on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct Commit {
    /// The view of the prepared certificate.
    pub view: View,
    /// The sequence number of the batch.
    pub seq: Seq,
    /// The digest of the batch.
    pub digest: Digest,
    /// The author.
    pub by: ReplicaId,
}

/// A replica's state digest after executing all batches up to `seq`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Encode, Decode)]
pub struct Checkpoint {
    /// The last executed sequence number.
    pub seq: Seq,
    /// The digest of the state.
    pub digest: Digest,
    /// The author.
    pub by: ReplicaId,
}

/// A replica asks for a new view, and reports its certificates (VC-5).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct ViewChange {
    /// The requested view.
    pub view: View,
    /// The author.
    pub by: ReplicaId,
    /// The latest stable checkpoint; none for the start of the epoch.
    pub stable: Option<CheckpointCertificate>,
    /// The prepared certificate of the highest view for each sequence number above the stable
    /// checkpoint, in ascending order.
    pub prepared: List<PreparedCertificate>,
}

impl ViewChange {
    /// The sequence number of the stable checkpoint, in an epoch that began at `start`.
    pub fn stable_seq(&self, start: Seq) -> Seq {
        self.stable.as_ref().map_or(start, CheckpointCertificate::seq)
    }
}

/// The message with which a primary starts its view. It contains the view-changes that prove which
/// batches the view must start with.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Encode, Decode)]
pub struct NewView {
    /// The new view.
    pub view: View,
    /// The primary.
    pub by: ReplicaId,
    /// View-changes of a quorum, in ascending order of replicas.
    pub view_changes: List<Signed<ViewChange>>,
    /// The pre-prepares that follow from the view-changes, in ascending order (VC-9).
    pub pre_prepares: List<Signed<PrePrepare>>,
}
