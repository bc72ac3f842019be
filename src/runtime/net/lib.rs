//! The network layer of replicas and clients: connections that are authenticated by mutual TLS, and
//! the framing of messages on them.
//!
//! Peers must show a TLS key that the [`Directory`] lists. A refusal has a reason, which goes to
//! the log, to a counter and, if possible, to the peer. A [`Connection`] exists only after both
//! sides have verified the other's key and compared their cluster files.
//!
//! | module | task |
//! | --- | --- |
//! | [`directory`] | the listed members |
//! | [`identity`] | the local TLS key |
//! | [`verifier`] | verification of a peer's key |
//! | [`hello`] | the first message of each side |
//! | [`frame`] | reading and writing frames |
//! | [`meter`] | TLS on which a sender pays for records without data |
//! | [`strangers`] | the CPU time for peers that have not authenticated yet |
//! | [`floods`] | who has exceeded either limit |
//! | [`admission`] | limits on the number and rate of connections |
//! | [`acceptor`], [`endpoint`] | incoming and outgoing connections |
//! | [`refusal`] | reasons to refuse a connection |
//! | [`peer_connection`] | a permanent connection to one replica |
//! | [`heartbeat`] | what a replica tells a client about itself twice a second |
//! | [`PeerConnections`] | the connections to all replicas |
//! | [`http_listener`], [`host`] | connection limits and host names of the HTTP servers |
//! | [`alarm`] | a timer for deadlines that move often |
//!
//! This module does not interpret protocol messages and reads no files.

pub mod acceptor;
pub mod admission;
pub mod alarm;
pub mod client_query;
pub mod directory;
mod disconnection;
pub mod endpoint;
pub mod floods;
pub mod frame;
pub mod heartbeat;
pub mod hello;
pub mod host;
#[cfg(any(test, feature = "testing"))]
pub mod hostile;
pub mod http_listener;
pub mod identity;
pub mod listener;
pub mod meter;
pub mod node_status;
pub mod peer_connection;
mod peer_connections;

pub mod refusal;
mod saturation;
pub mod strangers;
mod tls;
pub mod trace;
pub mod verifier;

#[cfg(test)]
mod tests;

pub use acceptor::Acceptor;
pub use alarm::Alarm;
pub use directory::{Directory, Listed};
pub use disconnection::{DisconnectCause, Disconnection};
pub use endpoint::{Connection, DialError, Endpoint};
pub use frame::{FrameError, FrameReader, FrameWriter};
pub use identity::Identity;
pub use peer_connection::{ConnectionState, FrameSink, PeerConnection, ReceivedFrame};
pub use peer_connections::PeerConnections;
pub use quorate_core::types::Principal;
pub use quorate_link::{Capacity, ConnectionLimits, Outbox, Piece, limits};
pub use refusal::ConnectionRefusal;
