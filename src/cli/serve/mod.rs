//! Commands that run a server.

#[cfg(feature = "console")]
pub mod console;
pub mod directories;
#[cfg(feature = "gateway")]
pub mod gateway;
pub mod listening;
pub mod metrics;
pub mod node;
pub mod replica;
#[cfg(feature = "gateway")]
pub mod users;
pub mod volume;
