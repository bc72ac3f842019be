//! Whatever a byte of a receipt or an evidence file is changed to, verification either
//! fails or prints a statement that is true in the store's history.
//!
//! The files come from a real state. What is true is written down separately, by hand. Signatures
//! are those of the simulator, which makes it affordable to try every byte;
//! `tests/protocol/messages` covers Ed25519.

mod evidence;
mod histories;
mod ledgers;
mod questions;
mod receipts;
mod support;
