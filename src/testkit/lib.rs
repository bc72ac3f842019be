//! Whole clusters on one machine, for tests, demonstrations and measurements.
//!
//! | type | replicas |
//! | --- | --- |
//! | [`Cluster`] | all in this process, with temporary files |
//! | [`Processes`] | each in its own process, which can be paused or killed |
//!
//! Some replicas may be [byzantine](quorate_sim::byzantine). Production clusters do not use
//! this module.
//!
//! ```
//! use quorate_testkit::Cluster;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut cluster = Cluster::builder().start().await?;
//! let client = cluster.key_value().await?;
//! client.put(b"greeting", b"hello").await?;
//! cluster.stop(0).await?; // the primary of view 0
//! client.put(b"greeting", b"goodbye").await?;
//! assert!(cluster.status(1).is_some_and(|status| status.executed >= 1));
//! cluster.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A test can define its own byzantine behaviour:
//!
//! ```no_run
//! use quorate_sim::byzantine::{Behaviour, ByzantineReplica};
//! use quorate_testkit::{Cluster, ClusterError};
//! use quorate_message::PeerMessage;
//! use quorate_core::types::ReplicaId;
//!
//! /// Never commits.
//! struct Uncommitted;
//!
//! impl Behaviour for Uncommitted {
//!     fn on_send(
//!         &mut self,
//!         _: &mut ByzantineReplica,
//!         _: ReplicaId,
//!         message: PeerMessage,
//!     ) -> Vec<PeerMessage> {
//!         if matches!(message, PeerMessage::Commit(_)) { vec![] } else { vec![message] }
//!     }
//! }
//!
//! # async fn start() -> Result<(), ClusterError> {
//! let cluster = Cluster::builder().behaviour(2, || Box::new(Uncommitted)).start().await?;
//! # Ok(())
//! # }
//! ```

#![allow(clippy::disallowed_types, clippy::disallowed_methods, clippy::disallowed_macros)]

pub mod admin;
pub mod byzantine;
pub mod local;
pub mod processes;

pub use byzantine::ByzantineInterceptor;
pub use local::{Builder, Cluster, ClusterError};
pub use processes::{ProcessError, Processes};

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

/// Creates a temporary folder, which is private to this user and deleted when dropped.
pub fn temporary_folder() -> io::Result<TempDir> {
    let private = Permissions::from_mode(0o700);
    tempfile::Builder::new().prefix("quorate-").permissions(private).tempdir()
}
