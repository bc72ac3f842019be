//! Commands that run a server.

#[cfg(feature = "console")]
pub mod console;
#[cfg(feature = "gateway")]
pub mod gateway;
#[cfg(any(feature = "console", feature = "gateway"))]
pub mod listening;
pub mod node;
pub mod replica;
pub mod volume;
