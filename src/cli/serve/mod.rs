//! Commands that run a server.

#[cfg(feature = "console")]
pub mod console;
#[cfg(feature = "gateway")]
pub mod gateway;
pub mod node;
pub mod replica;
pub mod volume;
