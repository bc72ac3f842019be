//! The etcd gateway.

mod api;
mod mirror;
mod model;
mod outages;
mod records;
mod reports;
pub mod support;
