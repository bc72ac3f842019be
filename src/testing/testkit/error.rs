//! Why a cluster does not start, or its test fails.

use crate::Finding;
use crate::cluster::TIMEOUT;
use quorate_byzantine::UnknownBehaviour;
use quorate_client::ConnectError;
use quorate_config::{ConfigError, InitError};
use quorate_node::{NodeError, NodeStatus};
use std::io;
use std::sync::Arc;

/// Why a cluster does not start, a command to it fails, or its test has not passed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// [`Cluster::shutdown`](crate::Cluster::shutdown) has found these problems, so the test fails.
    #[error("{}", Vec::from_iter(.0.iter().map(with_opt_out)).join("\n"))]
    Verdict(Vec<Finding>),
    /// There is no byzantine behaviour of this name.
    #[error(transparent)]
    Behaviour(
        #[doc(hidden)]
        #[from]
        UnknownBehaviour,
    ),
    /// There is no replica or client of this number.
    #[error("{kind} {id} does not exist: the cluster has {count}, numbered from 0")]
    Unknown {
        /// `replica` or `client`.
        kind: &'static str,
        /// Requested number.
        id: u32,
        /// Number of replicas or clients in the cluster.
        count: usize,
    },
    /// There is no party of this name.
    #[error("there is no party {0:?}: name it in ClusterBuilder::parties")]
    UnknownParty(String),
    /// The command needs a cluster with parties.
    #[error("policies and rights need parties: name them with ClusterBuilder::parties")]
    NoParties,
    /// The options contradict each other, or describe no cluster.
    #[error("{0}")]
    Options(String),
    /// The names of the parties are invalid, or too few.
    #[error("the parties are invalid: {0}")]
    Parties(String),
    /// A parameter or a setting is unknown, or its value is invalid.
    #[error("cannot set {name}: {why}")]
    Setting {
        /// Its name.
        name: String,
        /// The problem.
        why: String,
    },
    /// The cluster has not accepted a policy or a right.
    #[error("cannot change the cluster: {0}")]
    Governance(Box<dyn std::error::Error + Send + Sync>),
    /// The files cannot be written.
    #[error(transparent)]
    Init(
        #[doc(hidden)]
        #[from]
        InitError,
    ),
    /// A file is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A node does not start, or failed.
    #[error("replica {id}: {error}")]
    Node {
        /// Number of the replica.
        id: u16,
        /// Its error.
        error: NodeError,
    },
    /// A client cannot connect.
    #[error(transparent)]
    Client(#[from] ConnectError),
    /// The temporary directory cannot be written.
    #[error("cannot write the cluster's files ({0}): free disk space, or set TMPDIR")]
    Directory(#[from] io::Error),
    /// The controlled network cannot open the TCP relays that carry its links.
    #[error("cannot open a relay for each link ({0}): raise 'ulimit -n', or use fewer clients")]
    Network(io::Error),
    /// The command needs a running replica.
    #[error("replica {0} is stopped or paused: start or resume it first")]
    Stopped(u16),
    /// The command needs a replica that takes part in the cluster.
    #[error(
        "replica {0} cannot reach a quorum: first end the other faults that keep it from doing so"
    )]
    NoQuorum(u16),
    /// The others pass over this replica, and cannot forget the evidence against it now.
    #[error(
        "replica {id} is proven faulty, so it can't become the primary again until all replicas \
         work: first start, resume or reconnect replica {missing}"
    )]
    ProvenFaulty {
        /// Number of the replica.
        id: u16,
        /// A replica that does not work.
        missing: u16,
    },
    /// A replica would take minutes to recover from the loss of its disk.
    #[error(
        "replica {id} would wait for minutes for a new voting key unless all replicas work: first \
         start, resume or reconnect replica {missing}"
    )]
    CannotRecover {
        /// Number of the replica.
        id: u16,
        /// A replica that does not work.
        missing: u16,
    },
    /// The replicas have not done this in time, although they all seemed able to.
    #[error(
        "the replicas have not {0} within {TIMEOUT:?}: end any delays and partitions of their \
         links, and check that no more than f of them were faulty at once"
    )]
    Stuck(&'static str),
    /// A replica does not become ready.
    #[error("replica {id} was not ready within {TIMEOUT:?}: {}", why.join("; "))]
    NotReady {
        /// Number of the replica.
        id: u16,
        /// The reasons that it reports.
        why: Vec<String>,
    },
    /// A replica's status did not meet the awaited condition in time. The value is its last status.
    #[error("replica {} did not meet the condition within {TIMEOUT:?}; it is in view {} and has executed batch {}", .0.id, .0.view, .0.executed)]
    Timeout(Arc<NodeStatus>),
    /// These replicas do not catch up.
    #[error("the replicas {0:?} are behind, and have executed nothing for {TIMEOUT:?}")]
    Behind(Vec<u16>),
}

quorate_core::debug_as_display!(ClusterError);

fn with_opt_out(finding: &Finding) -> String {
    let method = match finding {
        Finding::Diverged { .. } => "allow_divergence",
        Finding::Idle { .. } => "allow_idle",
        Finding::Crashed { .. } => return finding.to_string(),
    };
    format!("{finding} If the test intends this, use ClusterBuilder::{method}.")
}
