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
//! assert!(client.get("price").await?.is_some_and(|item| item.value == "42"));
//! cluster.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! End each test with [`Cluster::shutdown`], which checks for failures that your own assertions
//! would miss. It fails if correct replicas have diverged, or if the application never met the
//! attack of a byzantine replica.
//!
//! | to | use |
//! | --- | --- |
//! | make a replica misbehave | [`ClusterBuilder::byzantine`], [`Cluster::corrupt`], [`Cluster::make_honest`], [`behaviours`] |
//! | write an attack of your own | [`unstable::Behaviour`], [`ClusterBuilder::behaviour`], [`Cluster::corrupt_with`] |
//! | crash, freeze and restart replicas | [`Cluster::kill`], [`Cluster::pause`], [`Cluster::wipe`], [`Cluster::stop`], [`Cluster::start`] |
//! | delay and partition | [`Network`] |
//! | change parameters and timeouts | [`ClusterBuilder::set`] |
//! | act as several organisations | [`ClusterBuilder::parties`], [`Cluster::party`], [`Cluster::allow`] |
//! | protect keys | [`Cluster::set_policy`], [`Cluster::require_consent`] |
//! | run a service of your own | [`ClusterBuilder::service`], [`Cluster::upgrade`] |
//! | look inside | [`Cluster::status`], [`Cluster::wait_for`], [`Cluster::deviations`] |
//!
//! The guide `docs/guides/testing.md` walks through these features.

#![warn(missing_docs, unreachable_pub)]

mod admin;
mod attack;
mod builder;
mod byzantine;
mod catalogue;
mod cluster;
mod error;
mod faults;
mod governance;
mod http;
mod network;
mod processes;
mod settings;
mod stage;
mod temporary;
mod verdict;
mod witness;

pub use builder::ClusterBuilder;
pub use catalogue::behaviours;
pub use cluster::Cluster;
pub use error::ClusterError;
pub use network::{Links, Network, Site};
pub use quorate_node::NodeStatus;
pub use quorate_state::Policy;
pub use verdict::Finding;

/// What you need to write an attack of your own.
///
/// An attack works on the protocol's messages, so unlike the rest of this crate, this module may
/// change in any release. If you use it, require an exact version of the crate.
pub mod unstable {
    pub use quorate_byzantine::{
        Behaviour, ByzantineReplica, ClientRequest, Outbound, OutboundReply,
    };
    /// The operations and results of the key-value store, which have `from_bytes` and `to_bytes`.
    #[doc(no_inline)]
    pub use quorate_kv as store;
    pub use quorate_service::internal::{decode_operation, encode_result};
    #[doc(no_inline)]
    pub use {
        quorate_core::types::{ClientId, Digest, Instant, ReplicaId, Seq, Span, View},
        quorate_core::wire::Blob,
        quorate_message::{
            Batch, BatchItem, Checkpoint, Commit, NewView, PeerMessage, PrePrepare, Prepare, Reply,
            ReplyOutcome, Request, Signed, ToClient, VerifiedPeerMessage, ViewChange,
        },
    };
}

/// For Quorate's own binary and tests. Not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::attack::{Attack, Faults};
    pub use crate::byzantine::ByzantineInterceptor;
    pub use crate::catalogue::{ListedBehaviour, list_behaviours};
    pub use crate::governance::Administrators;
    pub use crate::network::{Condition, RELAYED};
    pub use crate::processes::{ProcessError, Processes, existing_layout};
    pub use crate::settings::{Setting, default_parameters, write_files};
    pub use crate::stage::Stage;
    pub use crate::temporary::temporary_directory;
    pub use crate::verdict::{await_deviation, catch_up, find_divergence, find_idle};
    pub use crate::witness::{Order, Witness, WitnessAt};

    pub mod http {
        pub use crate::http::{Response, request};
    }

    pub mod admin {
        pub use crate::admin::{evidence, get, status};
    }
}
