//! Tests with correct and hostile peers over real sockets.
//!
//! Hostile peers use the TLS library or plain TCP, never an [`Endpoint`]: they do what an endpoint
//! would not do.

mod admission;
mod connections;
mod fixtures;
mod frames;
mod keys;
mod support;
mod unauthorised;
mod waste;
