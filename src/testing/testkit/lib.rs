//! Real Quorate clusters inside a test, with byzantine replicas if you like.
//!
//! A [`Cluster`] runs all replicas in this process, with temporary files and local ports.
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
//! [`ClusterBuilder::byzantine`] makes a replica misbehave in a predefined way. For another way,
//! implement [`Behaviour`]; `examples/custom_behaviour.rs` shows how. The protocol's messages are
//! re-exported for that purpose, and change with the protocol.

#![warn(missing_docs, unreachable_pub)]

mod admin;
mod byzantine;
mod http;
mod local;
mod processes;
mod temporary;

pub use local::{Cluster, ClusterBuilder, ClusterError};
pub use quorate_byzantine::{Behaviour, ByzantineReplica, Outbound, OutboundReply};
#[doc(no_inline)]
pub use {
    quorate_core::types::{ClientId, Digest, Instant, ReplicaId, Seq, Span, View},
    quorate_message::{
        Checkpoint, Commit, NewView, Parameters, PeerMessage, PrePrepare, Prepare, Reply,
        ReplyOutcome, Signed, ToClient, ViewChange,
    },
    quorate_node::NodeStatus,
};

/// For Quorate's own binary and tests. Not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::byzantine::ByzantineInterceptor;
    pub use crate::processes::{ProcessError, Processes, existing_layout};
    pub use crate::temporary::temporary_directory;

    pub mod http {
        pub use crate::http::{Response, request};
    }

    pub mod admin {
        pub use crate::admin::{evidence, get, status};
    }
}
