//! What the commands share that check receipts, snapshots and ledgers offline.

use crate::globals::Globals;
use crate::{Exit, Failure, files};
use clap::{ArgAction, Args};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate_admin::audit::AuditError;
use quorate_client::internal::ClientConfig;
use quorate_config::{ClusterFile, ConfigError};
use quorate_core::crypto::{ClusterId, Ed25519};
use quorate_core::name::Name;
use quorate_core::panic_guard::catch_panic;
use quorate_ledger::{FileError, LedgerAudit, ReplayEvent};
use quorate_message::VerifiedGenesis;
use quorate_receipt::VerifyError;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

// The genesis never comes from the files that are checked: their author could have made it up.
// The same author may have supplied the cluster file, so a cluster id must vouch for it.
#[derive(Args)]
pub struct OfflineArgs {
    /// The cluster file, cluster.toml [default: from the configuration]
    #[arg(long, value_name = "FILE")]
    cluster: Option<PathBuf>,
    /// The cluster id that the parties have published [default: from the configuration]
    #[arg(long, value_name = "ID")]
    cluster_id: Option<ClusterId>,
}

impl OfflineArgs {
    pub fn genesis(&self, globals: &Globals) -> Result<Arc<VerifiedGenesis>, Failure> {
        let path = match &self.cluster {
            Some(path) => path.clone(),
            None => configuration(globals, NO_CLUSTER_FILE)?.cluster_path,
        };
        let expected = match self.cluster_id {
            Some(id) => id,
            None => configuration(globals, NO_CLUSTER_ID)?.cluster.id(),
        };
        let mut file = load_trusted(&path, expected)?;
        if self.cluster.is_some() && globals.client_config_path().is_ok() {
            let own = globals.config()?.cluster;
            if own.id() == expected {
                file = with_most_epochs(own, file, &path)?;
            }
        }
        file.verified().map_err(Failure::local)
    }
}

#[derive(Args)]
pub struct RestoredArgs {
    /// If the cluster has since been restored from a backup: the new cluster's cluster.toml, so
    /// that what the restore has undone is refused. Get this file from the parties, never from the
    /// sender of what you check [default: from the configuration]
    #[arg(long, value_name = "FILE")]
    restored: Option<PathBuf>,
}

impl RestoredArgs {
    /// The file of the cluster that was restored from `old`. Anyone can write a file that claims a
    /// restore, so only the user's own files count, and never `--cluster`.
    pub fn successor(&self, globals: &Globals, old: ClusterId) -> Result<Option<PathBuf>, Failure> {
        if self.restored.is_some() || globals.client_config_path().is_err() {
            return Ok(self.restored.clone());
        }
        let config = globals.config()?;
        let Some(origin) = &config.cluster.origin else { return Ok(None) };
        if origin.cluster == old {
            return Ok(Some(config.cluster_path));
        }
        if config.cluster.id() != old {
            note!(
                "WARNING: your cluster was restored, but not directly from cluster {}. If it descends \
                 from that one, the operation may have been undone: pass the file of the direct \
                 successor as --restored",
                old.0.short()
            );
        }
        Ok(None)
    }
}

#[derive(Args)]
pub struct ConsentArgs {
    /// Require that these parties consented to the change
    #[arg(long, value_name = "PARTIES", value_delimiter = ',', action = ArgAction::Set)]
    pub consent_of: Option<Vec<Name>>,
    /// Accept the consent of any N of those parties, as a consent policy does [default: all]
    #[arg(long, value_name = "N")]
    pub needed: Option<usize>,
}

/// Loads a cluster file that may come from anyone, and requires that it has this id.
pub fn load_trusted(path: &Path, id: ClusterId) -> Result<ClusterFile, Failure> {
    ClusterFile::load_expected(path, id).map_err(|error| match error {
        ConfigError::OtherCluster { .. } => Failure::not_verified(error),
        error => error.into(),
    })
}

/// Chooses between two files of one cluster. The id does not cover the epoch proofs, so the sender
/// of a file may have removed some, or have had the quorum of an ended epoch sign others (EP-9).
fn with_most_epochs(
    own: ClusterFile,
    given: ClusterFile,
    given_path: &Path,
) -> Result<ClusterFile, Failure> {
    let known = own.verified().map_err(Failure::local)?;
    if known.with_epoch_proofs(given.epoch_proofs.clone(), Ed25519).is_err() {
        return Err(Failure::not_verified(format!(
            "{} contradicts the epochs that your configuration knows, so one of them is forged: omit \
             --cluster, and tell the parties",
            files::printable(given_path)
        )));
    }
    Ok(if given.epoch_proofs.len() > own.epoch_proofs.len() { given } else { own })
}

pub const NO_CLUSTER_FILE: &str = "no cluster file: add --cluster FILE or --config FILE";

// This message must not show the id of the file, or users would copy it from there.
const NO_CLUSTER_ID: &str = "no cluster id, and anyone can make up a cluster file: add --cluster-id \
    with the id that the parties have published, or --config FILE if you are a client of the cluster";

/// The client's configuration, in place of an option that is missing.
pub fn configuration(globals: &Globals, missing: &str) -> Result<ClientConfig, Failure> {
    globals.client_config_path().map_err(|_| Failure::usage(missing))?;
    globals.config()
}

/// Verifies all records, with a progress bar.
pub fn verify_all(
    audit: &mut LedgerAudit,
    mut on_event: impl FnMut(&ReplayEvent, &LedgerAudit) -> Result<(), AuditError>,
) -> Result<(), AuditError> {
    let bar = progress_bar(audit.total_bytes());
    while let Some(event) = audit.next_event()? {
        on_event(&event, audit)?;
        bar.set_position(audit.bytes_read());
    }
    Ok(())
}

impl From<AuditError> for Failure {
    fn from(error: AuditError) -> Failure {
        match error {
            AuditError::File(error) => error.into(),
            AuditError::UnknownClient(_) | AuditError::UnknownPrefix(_) | AuditError::NoOverlap => {
                Failure::refused(error)
            }
            _ => Failure::not_verified(error),
        }
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Failure {
        Failure::new(if error.is_invalid() { Exit::NotVerified } else { Exit::Local }, error)
    }
}

/// The failure for a receipt or evidence that was not verified.
pub fn unverified(file: &Path, error: &VerifyError) -> Failure {
    let exit = match error {
        // The file may be genuine, so a script must not take it for a forgery.
        VerifyError::Version(_) => Exit::Local,
        _ => Exit::NotVerified,
    };
    Failure::new(exit, format!("{}: {error}", files::printable(file)))
}

/// The failure for files without a state or batch. The subject includes its verb.
pub fn empty_input(subject: impl Display) -> Failure {
    Failure::not_verified(format!(
        "{subject} empty, and anyone can write an empty file: use another copy, or pass \
         --allow-empty if the cluster had executed nothing"
    ))
}

/// Runs code that decodes a state from a file. A faulty quorum can sign a state over which it
/// panics.
pub fn decode_state<T>(decode: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    catch_panic(decode).map_err(AuditError::UnreadableState)?
}

/// A progress bar on standard error, if that is a terminal. It disappears when it is dropped.
pub fn progress_bar(total_bytes: u64) -> ProgressBar {
    let style =
        ProgressStyle::with_template("verifying {wide_bar} {bytes}/{total_bytes}, {eta} left");
    let bar = ProgressBar::new(total_bytes).with_finish(ProgressFinish::AndClear);
    bar.with_style(style.expect("a valid template"))
}
