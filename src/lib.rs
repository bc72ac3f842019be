//! Quorate is a Byzantine fault-tolerant replication service, based on PBFT with signatures.
//!
//! This crate is the `quorate` binary. `docs/architecture.md` lists the other crates and their boundaries.

#![allow(clippy::disallowed_types, clippy::disallowed_methods, clippy::disallowed_macros)]

pub mod cli;

/// Runs the examples of the README and of the guide to the store as documentation tests.
#[cfg(doctest)]
mod guides {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../docs/store.md")]
    struct Store;
}
