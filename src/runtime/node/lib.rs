//! A Quorate replica as a server inside your own process: its storage, its connections and its
//! admin address.
//!
//! For a complete binary with logging, signals and admin commands, use `quorate::run` instead.
//!
//! ```
//! use quorate_node::NodeBuilder;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # use quorate_config::{InitOptions, Ports, init, ports};
//! # let temporary = tempfile::tempdir()?;
//! # let directory = temporary.path().join("demo");
//! # let ports = Ports::Given(ports::free(4));
//! # init(&InitOptions { directory: directory.clone(), ports, ..Default::default() })?;
//! // `quorate init` has written the configuration and keys to this directory.
//! let node = NodeBuilder::load(directory.join("config/replica-0.toml"))?.start().await?;
//! println!("listening on {}, in view {}", node.address(), node.status().view);
//! node.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Threads
//!
//! The event loop and the connections to the peers share one thread. So a message passes from a
//! socket to the replica, and its answer back to a socket, without waking another thread. On a busy
//! machine, that would take longer than all other steps. A disk sync blocks this thread; messages
//! that arrive meanwhile share the next step.
//!
//! Other threads check large messages, write checkpoints and answer operators. If the machine has
//! more than two cores, incoming connections run on the caller's runtime.
//!
//! A node has no global state, so several nodes can share a process.

#![warn(missing_docs, unreachable_pub)]

// | module | purpose |
// | --- | --- |
// | `builder`, `start`, `running` | assembles a node, and runs its thread |
// | `host` | runs the event loop of `quorate-driver`, and observes it |
// | `platform` | clocks and threads for the driver |
// | `connections` | passes the frames of replicas and clients to the driver |
// | `heartbeats` | tells clients whether the replica can serve |
// | `interceptor` | extension points for test clusters, which change messages and compare states |
// | `admin`, `admin_listener` | HTTP interface for operators |
// | `report`, `metrics`, `causes` | data for operators |
// | `incidents` | keeps evidence and divergences until an operator dismisses them |
// | `monitor` | derives metrics and log lines from the events |
// | `waits` | remembers whose requests have waited under which primary |
// | `proposals` | finds the proposals that wait for approvals |
// | `progress` | measures how far each peer is behind |
// | `recorder` | records protocol steps while a console asks for them |
// | `file_limit` | keeps connections from using up the file descriptors |
// | `first_key` | the file of the first voting key |
// | `clock` | monotonic clock and wall clock |

mod admin;
mod admin_listener;
mod builder;
mod causes;
mod clock;
mod config;
mod config_warnings;
mod connections;
mod error;
mod file_limit;
mod first_key;
mod heartbeats;
mod host;
mod incidents;
mod interceptor;
mod lost_proofs;
mod metrics;
mod monitor;
mod platform;
mod progress;
mod proposals;
mod recorder;
mod report;
mod running;
#[doc(hidden)]
mod salvage;
mod service_file;
mod shared_keys;
mod start;

#[cfg(test)]
mod tests;
mod waits;

pub use builder::NodeBuilder;
pub use error::NodeError;
pub use quorate_config::ConfigError;
pub use quorate_net::node_status::{
    DiskProblem, EvidenceSummary, NodeStatus, ReportedParticipation, Role, RunState,
};
pub use running::Node;

/// For Quorate's own binary and tests. Not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::admin_listener::{listen_patiently, serve_metrics};
    pub use crate::config::{LogFormat, LogSettings, ReplicaConfig, StorageSettings};
    pub use crate::first_key::permit_recovery;
    pub use crate::incidents::{DismissError, Dismissal, dismiss};
    pub use crate::interceptor::{Inspector, Interceptor};
    pub use crate::salvage::{SalvageError, SavedDisk, save_disk};
    pub use quorate_storage::StorageError;

    /// Whether the compiler has optimised the replica.
    pub fn is_optimised() -> bool {
        env!("QUORATE_OPT_LEVEL") != "0"
    }
}

use running::Published;
