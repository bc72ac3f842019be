//! Commands that found a cluster, inspect it and change it.

pub mod clients;
pub mod config_check;
pub mod init;
pub mod member;
pub mod party;
pub mod proposal;
pub mod status;
