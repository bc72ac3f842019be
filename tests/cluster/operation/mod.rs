//! Running a cluster: connections, monitoring, backups and packages.

pub mod connections;
#[cfg(all(feature = "console", feature = "testing"))]
pub mod console;
#[cfg(feature = "testing")]
mod fixtures;
mod following;
pub mod health;
mod incidents;
mod multi_core;
mod packaging;
pub mod system_services;
#[cfg(feature = "gateway")]
mod unattended;
