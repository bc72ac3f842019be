//! Commands that found a cluster, inspect it and change it.

mod amend;
pub mod client;
pub mod config_check;
mod errors;
pub mod init;
pub mod member;
pub mod monitoring;
pub mod parameters;
pub mod party;
pub mod policy;
pub mod proposal;
mod proposing;
mod request_files;
mod rights;
pub mod status;
