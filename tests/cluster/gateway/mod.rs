//! The etcd gateway.

mod api;
mod mirror;
mod model;
mod outages;
mod programs;
mod records;
mod reports;
