//! Snapshots and the ledger of a running cluster (LG-4 to LG-6). No record is used or saved before
//! [`quorate_ledger::Replay`] has verified it.

mod batches;
mod follower;
mod operation;
mod snapshot;
mod sources;
mod state;

pub use follower::{Ledger, LedgerEvent};
pub use operation::LedgerOperation;
pub use snapshot::{SavedSnapshot, save_snapshot, write_snapshot};

use crate::health::current_epoch;
use crate::{Client, ClientBuilder, Error};
use quorate_core::crypto::Ed25519;
use quorate_kv::KeyValue;
use quorate_ledger::{FileError, ReplayError};
use quorate_service::Service;
use quorate_service::internal::into_raw;
use quorate_state::RawService;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

type Replay = quorate_ledger::Replay<Ed25519>;

/// Maximum attempts to download a snapshot. An attempt fails if the replicas delete the state or
/// its later batches during the download.
const MAX_ATTEMPTS: usize = 4;

/// The rate limit and the progress callback for downloading the cluster's state.
pub struct Pace {
    /// The maximum download rate. The default is low enough that even a replica on a small machine
    /// keeps most of its capacity for other clients.
    pub bytes_per_second: u64,
    /// Called with the number of bytes downloaded so far.
    pub on_progress: Box<dyn Fn(u64) + Send + Sync>,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { bytes_per_second: 40 << 20, on_progress: Box::new(drop) }
    }
}

/// Why a snapshot or the ledger cannot be fetched.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum LedgerError {
    /// The cluster does not answer, or does not accept the client.
    #[error(transparent)]
    Client(#[from] Error),
    /// The client does not have the right to read all keys, or has lost that right.
    #[error(
        "this client may not read all keys, which snapshots and the ledger contain: use a client with \
         the right 'r:', or grant it with 'quorate client rights'"
    )]
    Forbidden,
    /// The cluster answers reads, but no replica has sent the next record.
    #[error(
        "no replica sent the next record in time: they are overloaded, or the network is slow; try \
         again with a longer timeout"
    )]
    Stalled,
    /// The replicas deleted several states in a row before their downloads were complete.
    #[error(
        "the replicas deleted the state during each download: they keep two states for clients, and \
         give one up when much of its data has been overwritten; wait for other downloads to end, or \
         raise the rate"
    )]
    StateDeleted,
    /// The replicas no longer have the next batch. See [`Ledger::allow_gaps`].
    #[error(
        "the ledger has a gap: the replicas no longer have the batches after number {after}, \
         probably because the follower was offline for too long; to make them keep more batches in \
         future, raise 'storage.ledger_bytes' in their configuration"
    )]
    Gap {
        /// The last batch before the gap.
        after: u64,
    },
    /// The records carry the signatures of a quorum, but do not form a valid history.
    #[error(transparent)]
    Invalid(
        #[doc(hidden)]
        #[from]
        ReplayError,
    ),
    /// The directory of the ledger is invalid, locked or unusable.
    #[error(transparent)]
    Directory(
        #[doc(hidden)]
        #[from]
        FileError,
    ),
    /// The `base.state` beside the cluster file is unreadable, or belongs to another cluster.
    #[error(transparent)]
    Base(#[from] quorate_config::ConfigError),
    /// A snapshot cannot be written.
    #[error("cannot write {} ({error}): check the path, the permissions and the free space", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
}

quorate_core::debug_as_display!(LedgerError);

impl LedgerError {
    /// Whether the same call may succeed when the cluster is available again.
    pub fn is_outage(&self) -> bool {
        match self {
            LedgerError::Client(error) => error.is_outage(),
            LedgerError::Stalled | LedgerError::StateDeleted => true,
            _ => false,
        }
    }

    fn at(path: &Path) -> impl FnOnce(io::Error) -> LedgerError {
        move |error| LedgerError::Write { path: path.to_owned(), error }
    }
}

impl ClientBuilder {
    /// Sets the service that the cluster runs, which a ledger needs in order to execute each batch
    /// again. The default is the key-value store. This method needs the feature `ledger`.
    pub fn service(self, service: impl Service) -> ClientBuilder {
        self.raw_service(into_raw(service))
    }

    /// Like [`ClientBuilder::service`], for a service that works on bytes.
    #[doc(hidden)]
    pub fn raw_service(mut self, service: Arc<dyn RawService>) -> ClientBuilder {
        self.service = Some(service);
        self
    }
}

fn new_replay(client: &Client) -> Replay {
    let service = client.service.clone().unwrap_or_else(|| Arc::new(KeyValue));
    Replay::new(Arc::clone(current_epoch(client).genesis()), service, Ed25519)
}
