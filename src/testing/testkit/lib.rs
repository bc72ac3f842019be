//! Real Quorate clusters inside a test, with byzantine replicas if you like.
//!
//! A [`Cluster`] runs all replicas in this process, with temporary files and local ports.
//!
//! ```
//! use quorate_testkit::Cluster;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = Cluster::builder().byzantine(2, "client-liar").start().await?;
//! let client = cluster.key_value().await?;
//! client.put("price", "42").await?;
//! assert_eq!(client.get("price").await?.found.map(|item| item.value), Some("42".into()));
//! cluster.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! End each test with [`Cluster::shutdown`], which checks for failures that your own assertions
//! would miss. It fails if correct replicas have diverged, or if a byzantine replica never got to
//! misbehave.
//!
//! | to | use |
//! | --- | --- |
//! | make a replica misbehave | [`ClusterBuilder::byzantine`] |
//! | write an attack of your own | [`unstable::Behaviour`], [`ClusterBuilder::behaviour`] |
//! | stop and restart replicas | [`Cluster::stop`], [`Cluster::start`] |
//! | delay and partition | [`Network`] |
//! | change parameters and timeouts | [`ClusterBuilder::set`] |
//! | act as several organisations | [`ClusterBuilder::parties`], [`Cluster::party`] |
//! | protect keys | [`Cluster::set_policy`], [`Cluster::require_consent`] |
//! | run a service of your own | [`ClusterBuilder::service`] |
//! | look inside | [`Cluster::status`], [`Cluster::wait_for`], [`Cluster::deviations`] |
//!
//! The guide `docs/guides/testing.md` walks through these features.

#![warn(missing_docs, unreachable_pub)]

mod admin;
mod builder;
mod byzantine;
mod catalogue;
mod cluster;
mod error;
mod governance;
mod http;
mod network;
mod processes;
mod settings;
mod temporary;
mod verdict;
mod witness;

pub use builder::ClusterBuilder;
pub use cluster::Cluster;
pub use error::ClusterError;
pub use network::{Links, Network, Site};
pub use quorate_client::Policy;
pub use quorate_node::NodeStatus;
pub use verdict::Finding;

/// What you need to write an attack of your own.
///
/// An attack works on the protocol's messages, so unlike the rest of this crate, this module may
/// change in any release. If you use it, require an exact version of the crate.
pub mod unstable {
    pub use quorate_byzantine::{Behaviour, ByzantineReplica, Outbound, OutboundReply};
    #[doc(no_inline)]
    pub use {
        quorate_core::types::{ClientId, Digest, Instant, ReplicaId, Seq, Span, View},
        quorate_message::{
            Checkpoint, Commit, NewView, PeerMessage, PrePrepare, Prepare, Reply, ReplyOutcome,
            Signed, ToClient, ViewChange,
        },
    };
}

/// For Quorate's own binary and tests. Not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::byzantine::ByzantineInterceptor;
    pub use crate::catalogue::{ListedBehaviour, list_behaviours};
    pub use crate::governance::Administrators;
    pub use crate::network::{Condition, RELAYED};
    pub use crate::processes::{ProcessError, Processes, existing_layout};
    pub use crate::settings::{Setting, write_files};
    pub use crate::temporary::temporary_directory;
    pub use crate::verdict::{catch_up, find_divergence, find_idle};
    pub use crate::witness::{Witness, WitnessAt};

    pub mod http {
        pub use crate::http::{Response, request};
    }

    pub mod admin {
        pub use crate::admin::{evidence, get, status};
    }
}
