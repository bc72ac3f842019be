//! Founding a cluster, and changing its members, parties and version.

mod changes;
mod founding;
mod governance;
mod members;
#[cfg(all(feature = "gateway", feature = "testing"))]
mod programs;
#[cfg(all(feature = "gateway", feature = "testing"))]
mod releases;
mod ssh_agent;
#[cfg(all(feature = "gateway", feature = "testing"))]
mod upgrade;
