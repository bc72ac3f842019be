//! Commands that save, verify and restore what a cluster has signed.

pub mod download;
pub mod evidence;
pub mod ledger;
pub mod offline;
pub mod receipt;
pub mod restore;
pub mod snapshot;
