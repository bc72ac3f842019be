//! Small clusters, and votes as members of certificates.

use crate::Cluster;
use quorate_core::types::{ClientId, Digest, ReplicaId, RequestNumber, Seq, Timestamp};
use quorate_core::wire::Blob;
use quorate_message::{
    Batch, BatchItem, Body, Checkpoint, CheckpointCertificate, Commit, CommitCertificate,
    Endorsement, Parameters, Prepare, PreparedCertificate, ReceiptBody, ReceiptCertificate,
    Request, Signed,
};

/// Number of listed clients in each cluster.
pub const CLIENTS: u32 = 3;

/// Small limits, so that tests can reach each of them.
pub fn parameters() -> Parameters {
    Parameters {
        checkpoint_interval: 4,
        window: 8,
        batch_items: 3,
        batch_bytes: 2048,
        bundle_operations: 4,
        bundle_bytes: 256,
        client_window: 16,
        ..Parameters::default()
    }
}

/// The digest of a text.
pub fn digest(of: &str) -> Digest {
    Digest::of(of.as_bytes())
}

impl Cluster {
    /// A cluster of `n` replicas with small limits.
    pub fn of(n: u16) -> Cluster {
        Cluster::new(n, CLIENTS, parameters())
    }

    /// A replica with a key that the genesis does not list.
    pub fn stranger(&self) -> u16 {
        self.size()
    }

    /// The first `Q` replicas.
    pub fn lowest(&self) -> Vec<u16> {
        (0..self.quorum()).collect()
    }

    /// The first `Q - 1` backups of a view.
    pub fn lowest_backups(&self, view: u64) -> Vec<u16> {
        let primary = self.primary(view);
        let backups = (0..self.size()).filter(|id| *id != primary);
        backups.take(usize::from(self.quorum() - 1)).collect()
    }

    /// A batch with one request of client 0.
    pub fn batch(&self, first: u64) -> Batch {
        let request = self.sign(request_body(0, first, 0, &["put"]));
        Batch::new(Timestamp(1_000), vec![BatchItem::Request(request)])
    }

    /// A receipt of client 1's operation `put` with number 7.
    pub fn receipt(&self, by: u16, seq: u64, result: Digest) -> Signed<ReceiptBody> {
        self.sign(ReceiptBody { by: ReplicaId(by), ..receipt_body(seq, result) })
    }

    /// A certificate of the lowest backups.
    pub fn any_prepared(&self, view: u64, seq: u64, digest: Digest) -> PreparedCertificate {
        self.prepared(view, seq, digest, &self.lowest_backups(view))
    }

    /// A certificate of the lowest replicas.
    pub fn any_committed(&self, view: u64, seq: u64, digest: Digest) -> CommitCertificate {
        self.committed(view, seq, digest, &self.lowest())
    }

    /// A certificate of the lowest replicas.
    pub fn any_stable(&self, seq: u64, digest: Digest) -> CheckpointCertificate {
        self.stable(seq, digest, &self.lowest())
    }

    /// A certificate of the lowest replicas.
    pub fn any_receipted(&self, seq: u64, result: Digest) -> ReceiptCertificate {
        let receipts = endorsements(&self.lowest(), |by| self.receipt(by, seq, result));
        crate::receipted_of(receipt_body(seq, result), receipts)
    }
}

pub fn request_body(client: u32, first: u64, acknowledged: u64, operations: &[&str]) -> Request {
    Request {
        client: ClientId(client),
        key: crate::client_key(client).public(),
        session: crate::SESSION,
        first: RequestNumber(first),
        acknowledged: RequestNumber(acknowledged),
        operations: operations.iter().map(|operation| Blob::from(*operation)).collect(),
    }
}

/// The body of a receipt of client 1's operation `put` with number 7.
pub fn receipt_body(seq: u64, result: Digest) -> ReceiptBody {
    ReceiptBody {
        client: ClientId(1),
        names: quorate_message::ClientNames::new(b"client-1", &Default::default()),
        number: RequestNumber(7),
        seq: Seq(seq),
        time: Timestamp(9),
        operation: digest("put"),
        result,
        by: ReplicaId(0),
    }
}

/// A vote that names its author.
pub trait Vote: Body {
    fn by(&self) -> ReplicaId;
}

macro_rules! impl_vote {
    ($($type:ty),*) => {$(
        impl Vote for $type {
            fn by(&self) -> ReplicaId {
                self.by
            }
        }
    )*};
}
impl_vote!(Prepare, Commit, Checkpoint, ReceiptBody);

/// A vote as a member of a certificate.
pub fn endorsement<T: Vote>(vote: &Signed<T>) -> Endorsement {
    Endorsement { by: vote.body.by(), signature: vote.signature }
}

/// Votes of these replicas, as members of a certificate.
pub fn endorsements<T: Vote>(by: &[u16], vote: impl Fn(u16) -> Signed<T>) -> Vec<Endorsement> {
    by.iter().map(|by| endorsement(&vote(*by))).collect()
}
