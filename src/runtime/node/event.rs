//! The events that the event loop handles.

use quorate_core::types::{Digest, ReplicaId, Seq, View};
use quorate_message::{BatchVerdict, Received, UnverifiedMessage};
use quorate_net::Principal;
use quorate_replica::Remote;
use quorate_storage::StorageError;

/// An event for the event loop.
pub(super) enum Event {
    /// A message whose signatures are not checked yet.
    Unverified(Remote, UnverifiedMessage),
    /// A message with valid signatures.
    Verified(Remote, Received),
    /// The connection from a peer has closed, after all of its messages.
    Disconnected(ReplicaId),
    /// The node will stop soon.
    HandOver,
    /// The result of checking the signatures in a batch.
    BatchChecked(BatchVerdict),
    /// The result of writing a checkpoint's state to disk.
    StateSaved(Result<(Seq, Digest), StorageError>),
    /// The vote reservation up to this number is on disk.
    VotesReserved(View, Seq),
}

/// The replica or client that pays for the work of a connection.
pub(super) fn principal_of(remote: Remote) -> Principal {
    match remote {
        Remote::Replica(id) => Principal::Replica(id),
        Remote::Client(process) => Principal::Client(process.client),
    }
}
