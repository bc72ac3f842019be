//! Why a demo fails.

use super::TIMEOUT;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    #[error("there is no replica {name}: use 0 to {}, or one of {}", parties.len() - 1, parties.join(", "))]
    NoSuchReplica { name: String, parties: Vec<String> },
    #[error("there is no client {name}: the clients are {}", clients.join(", "))]
    NoSuchClient { name: String, clients: Vec<String> },
    #[error("there is no party {name}: the parties are {}", parties.join(", "))]
    NoSuchParty { name: String, parties: Vec<String> },
    #[error(
        "there is no link between these groups: each link has a replica at one end, and another replica or a client at the other"
    )]
    NoLinks,
    #[error("replica {0} has two behaviours: name it once")]
    TwoBehaviours(u16),
    #[error("use at least 4 replicas")]
    TooFewReplicas,
    #[error("the cluster has stopped: start it again")]
    Stopped,
    #[error(
        "{0} within {TIMEOUT:?}: see the replicas' logs in the cluster's directory, which --dir keeps"
    )]
    Timeout(&'static str),
    #[error(
        "there is no verdict, because replica {0} has not shown its states: see its log, and ask again"
    )]
    NoVerdict(u16),
    #[error("{0} acknowledged writes were lost")]
    LostWrites(u64),
    #[error("{liar} lied, but the client named {named:?}")]
    WrongLiar { liar: String, named: Vec<String> },
    #[error("{key} must be {expected}, but it is {found:?}")]
    WrongValue { key: &'static str, expected: &'static str, found: Option<String> },
    #[error("one party has changed {0} alone, although its policy needs two")]
    ChangedAlone(&'static str),
    #[error("a cluster is already running in {0}: stop it, or choose another --dir")]
    DirectoryInUse(PathBuf),
    #[error(
        "{0} has files that neither 'demo' nor 'dev' created: choose a new or empty directory with --dir"
    )]
    OtherFiles(PathBuf),
    #[error("cannot prepare {0} ({1}): choose a --dir that you may write to")]
    Prepare(PathBuf, io::Error),
    #[error("cannot write {0} ({1}): choose a --dir with free space")]
    Write(PathBuf, io::Error),
    #[error("cannot delete {0} ({1})")]
    Delete(PathBuf, io::Error),
    #[error("cannot start {0} ({1})")]
    Spawn(PathBuf, io::Error),
    #[error("cannot listen at 127.0.0.1 ({0}): check 'ulimit -n'")]
    Listen(io::Error),
    #[error("cannot listen at {0} ({1}): choose another address for that gateway")]
    Gateway(SocketAddr, io::Error),
    #[error("cannot {purpose}: {message}")]
    Command { purpose: &'static str, message: String },
    #[error(transparent)]
    Client(#[from] quorate_client::Error),
    #[error(transparent)]
    Config(#[from] quorate_config::ConfigError),
    #[error(transparent)]
    Connect(#[from] quorate_client::ConnectError),
    #[error(transparent)]
    Founding(#[from] quorate_config::founding::FoundingError),
    #[error(transparent)]
    Cluster(#[from] quorate_testkit::ClusterError),
    #[error(transparent)]
    Process(#[from] quorate_testkit::internal::ProcessError),
    #[error(transparent)]
    Behaviour(#[from] quorate_byzantine::UnknownBehaviour),
    #[error(transparent)]
    Console(#[from] quorate_console::ConsoleError),
}
