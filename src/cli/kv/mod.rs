//! Commands that read and write the key-value store.

pub mod args;
mod child_processes;
pub mod compact;
pub mod consent;
pub mod del;
pub mod elect;
pub mod get;
pub mod history;
pub mod lease;
pub mod list;
pub mod lock;
pub mod put;
mod read;
pub mod txn;
pub mod watch;
