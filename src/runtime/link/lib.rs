//! The parts of a connection that need no socket. Replicas, clients and the simulator share them.

mod backoff;
pub mod limits;
mod outbox;

pub use backoff::Backoff;
pub use limits::ConnectionLimits;
pub use outbox::{Outbox, PIECE_BYTES, Piece, Room};
