//! Why a benchmark fails.

use quorate_core::types::Span;
use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("there is no replica {id}: the IDs are 0 to {}", replicas - 1)]
    NoSuchReplica { id: u16, replicas: usize },
    #[error(
        "{replicas} replicas tolerate {tolerated} faulty, but {named} are named: raise --replicas"
    )]
    TooManyFaulty { replicas: u16, tolerated: usize, named: usize },
    #[error("{0} contains no cluster: name a directory created by 'quorate init', or omit --dir")]
    NoCluster(PathBuf),
    #[error(
        "the cluster has only {listed} clients, not {clients}: lower --clients, or create a \
         cluster with 'quorate init --clients {clients}'"
    )]
    TooFewClients { listed: usize, clients: u32 },
    #[error("cannot create a temporary directory ({0}): check TMPDIR")]
    TemporaryDirectory(io::Error),
    #[error(transparent)]
    Cluster(#[from] quorate_testkit::ClusterError),
    #[error(
        "no quorum answered within {0}: run 'quorate status' to see which replicas are missing"
    )]
    NoQuorum(Span),
    #[error(
        "no request of {clients} clients was answered within {duration} ({errors}): run \
         'quorate status' to check the replicas"
    )]
    NoResponse { clients: u32, duration: Span, errors: String },
    #[error("interrupted: the measurements so far are discarded")]
    Interrupted,
    #[error(transparent)]
    Client(#[from] quorate_client::Error),
    #[error(transparent)]
    Config(#[from] quorate_config::ConfigError),
    #[error(transparent)]
    Connect(#[from] quorate_client::ConnectError),
    #[error(transparent)]
    Init(#[from] quorate_config::InitError),
    #[error(transparent)]
    Process(#[from] quorate_testkit::internal::ProcessError),
    #[error(transparent)]
    Key(#[from] quorate_config::KeyError),
}
