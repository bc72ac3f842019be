//! New clusters: what their parties agree to, and the restored state with which they may start.
//!
//! [`quorate_config::founding`] writes and checks the files, and [`quorate_ledger::restore`]
//! verifies backups.

mod join;
mod report;
mod restore;
mod terms;

pub use join::{JoinOptions, join};
pub use report::RestoreReport;
pub use restore::{DiskInput, Restore};
pub use terms::Terms;

use quorate_config::founding::FoundingError;
use quorate_config::party::PartyFile;
use quorate_config::{ConfigError, InitError, InstallError};
use quorate_core::name::Name;
use quorate_message::origin::ClientConflict;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error(transparent)]
    Founding(#[from] FoundingError),
    #[error(transparent)]
    Init(#[from] InitError),
    /// A file from another party cannot be loaded.
    #[error(transparent)]
    Received(ConfigError),
    #[error(transparent)]
    Clients(#[from] ClientConflict),
    #[error(
        "the party file of {0} has the keys of a replica of the old cluster: {0} must run \
         'quorate party new' with a new --dir, and send the new file"
    )]
    OldParty(Name),
    #[error(
        "a restore cannot lower the protocol version, because the state has records of version {0}: \
         omit '--set protocol_version', or restore a state from before the switch"
    )]
    LowerVersion(u16),
    #[error(
        "this cluster starts from a restored state, whose author can put any value, consent or key \
         into it: rebuild that state yourself, by running the same 'quorate snapshot restore' with \
         '--dir {0}'. If you cannot, and you trust the author, add --trust-copy"
    )]
    NotRebuilt(PathBuf),
    #[error(
        "the cluster file describes another cluster than {0}, which you have built: either the parties \
         have used different inputs or options for 'quorate snapshot restore', or somebody has \
         changed the file. Do not join until you all get the same cluster id"
    )]
    OtherRestore(PathBuf),
    #[error(
        "the restored state {0} is missing: repeat 'quorate snapshot restore', or copy it together with the cluster file"
    )]
    NoBase(PathBuf),
    #[error("cannot update {path} with the given cluster file ({error}): {}", update_advice(error))]
    Update { path: PathBuf, error: InstallError },
}

fn update_advice(error: &InstallError) -> &'static str {
    match error {
        InstallError::Fork => {
            "run 'quorate config check' on both, compare the epoch's id with the other parties, and \
             replace the false file"
        }
        InstallError::OtherCluster(_) => "correct the given file, or use a new directory or volume",
        InstallError::Io(_) => "check that it is intact, and writable for this user",
    }
}

/// Loads the file of another party, and verifies its signatures.
pub fn load_party(path: impl AsRef<Path>) -> Result<PartyFile, SetupError> {
    PartyFile::load(path.as_ref()).map_err(SetupError::Received)
}
