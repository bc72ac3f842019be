//! Commands that read and write the key-value store.

pub mod args;
pub mod del;
pub mod descendants;
pub mod elect;
pub mod get;
pub mod list;
pub mod put;
pub mod txn;
pub mod watch;
pub mod writers;
