//! The Rust client, and services that applications write themselves.

mod cluster_file;
mod coordination;
mod custom_service;
mod operations;
pub mod receipts;
pub mod recipes;
mod sessions;
mod streams;
