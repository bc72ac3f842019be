//! The commands that start a local cluster for a newcomer or a test.

#[cfg(feature = "demo")]
mod cluster_script;
#[cfg(feature = "demo")]
pub mod demo;
#[cfg(feature = "demo")]
pub mod dev;
mod unoptimised;
