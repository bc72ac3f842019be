//! The gateway: an etcd v3 server that keeps its data in a Quorate cluster.
//!
//! It runs beside an application, with a client key of its own. It accepts only matching answers of enough
//! replicas, so the application need not trust any server of the cluster. `docs/etcd.md` lists its calls, and
//! the differences from etcd.
//!
//! | file | contains |
//! | --- | --- |
//! | `server` | connections, and the way from a request to its method |
//! | `convert` | etcd's messages as operations of the [store](quorate_kv), and back |
//! | `errors` | etcd's errors, which its clients compare by their text |
//! | `kv` | reads and transactions |
//! | `revisions` | the latest revision, asked once for all reads that wait |
//! | `watch`, `feed` | watches, and the changes that they share |
//! | `lease`, `locks` | leases, locks and elections |
//! | `maintenance` | members, status and health |
//! | `json` | the same methods with JSON |

#![allow(clippy::disallowed_types, clippy::disallowed_methods, clippy::disallowed_macros)]

mod convert;
mod errors;
mod feed;
mod json;
mod kv;
mod lease;
mod locks;
mod maintenance;
mod metrics;
mod revisions;
mod server;
mod watch;

pub use server::{Security, ServeError};

use feed::Feeds;
use locks::Queues;
use metrics::Metrics;
use quorate_client::KeyValueClient;
use quorate_core::crypto::ClusterId;
use quorate_core::types::Digest;
use revisions::Revisions;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The messages and services of etcd's interface.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod api {
    /// Keys and events.
    pub mod mvccpb {
        include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
    }
    /// The main services.
    pub mod etcdserverpb {
        include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
    }
    /// Locks.
    pub mod v3lockpb {
        include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
    }
    /// Elections.
    pub mod v3electionpb {
        include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
    }
    /// The standard health check of gRPC.
    pub mod health {
        include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
    }
    /// The definitions of all these, for reflection and JSON.
    pub const DEFINITIONS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/etcd.bin"));
}

use api::etcdserverpb::ResponseHeader;

/// The version of etcd whose interface the gateway has.
const ETCD_VERSION: &str = "3.7.1";

/// Settings of a gateway.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The addresses that clients are told to use. If there are none, they are told the one they have used.
    pub advertise: Vec<String>,
    /// Whether to serve JSON under `/v3/`, too.
    pub has_json: bool,
}

/// An etcd server that keeps its data in a cluster. It is cheap to clone.
///
/// ```no_run
/// use quorate_client::{ClientBuilder, KeyValueClient};
/// use quorate_gateway::{Gateway, Options, Security};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let builder = ClientBuilder::from_file("client-0.toml")?;
/// let cluster = builder.directory().cluster();
/// let client = KeyValueClient::new(builder.connect().await?);
/// let gateway = Gateway::new(client, cluster, Options::default());
/// let listener = tokio::net::TcpListener::bind("127.0.0.1:2379").await?;
/// gateway.serve(listener, Security::Plain).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Gateway(Arc<Inner>);

struct Inner {
    client: KeyValueClient,
    cluster: u64,
    /// The highest revision in any answer.
    highest: AtomicU64,
    options: Options,
    revisions: Revisions,
    feeds: Feeds,
    queues: Queues,
    metrics: Metrics,
}

impl Gateway {
    /// Creates a gateway on the current Tokio runtime.
    pub fn new(client: KeyValueClient, cluster: ClusterId, options: Options) -> Gateway {
        let Digest(digest) = cluster.0;
        Gateway(Arc::new(Inner {
            cluster: u64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes")),
            highest: AtomicU64::new(0),
            options,
            revisions: Revisions::new(client.clone()),
            feeds: Feeds::new(client.clone()),
            queues: Queues::default(),
            metrics: Metrics::default(),
            client,
        }))
    }

    /// The header of an answer. All gateways of a cluster have the same IDs.
    fn header(&self, revision: u64) -> Option<ResponseHeader> {
        self.0.highest.fetch_max(revision, Ordering::Relaxed);
        let revision = convert::signed(revision);
        Some(ResponseHeader { cluster_id: self.0.cluster, member_id: 1, revision, raft_term: 1 })
    }

    /// The highest revision that any answer had.
    fn highest_revision(&self) -> u64 {
        self.0.highest.load(Ordering::Relaxed)
    }
}
