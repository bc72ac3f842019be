//! The parts of a network connection that need no socket: the bounded queues of outgoing frames,
//! the limits and timeouts, and the backoff between attempts to connect.
//!
//! They are separate from `quorate-net`, so that the simulator can run the same code as real
//! replicas and clients.

mod backoff;
pub mod limits;
mod outbox;

pub use backoff::Backoff;
pub use limits::ConnectionLimits;
pub use outbox::{Capacity, Outbox, PIECE_BYTES, Piece};
