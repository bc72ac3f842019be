//! Messages that the replica sends, and their recipients.

use quorate_core::types::{ClientProcess, Epoch, ReplicaId, Seq, View};
use quorate_message::{PeerMessage, ToClient};

/// The recipient of a message between replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum To {
    /// Every other replica, except former members of the cluster ([`super::Replica::departed`]).
    Everyone,
    Peer(ReplicaId),
}

/// The other end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Remote {
    Replica(ReplicaId),
    Client(ClientProcess),
}

/// A message to send. The network may lose or reorder it (M-6).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outgoing {
    /// To one or all other replicas in this epoch.
    Peer(To, Epoch, Box<PeerMessage>),
    /// To a process of a client, if it is connected.
    Client(ClientProcess, ToClient),
    /// A note to this replica itself that a vote reservation is now on disk. The reservation is a
    /// log record that covers the replica's prepares and pre-prepares in this view, up to this
    /// sequence number (OP-3). The host delivers it as [`super::Input::Reserved`].
    Reserved(View, Seq),
}
