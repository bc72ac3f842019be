//! The modules that proposals name.
//!
//! Nobody can tell from a module what it does. So an approver builds the module from the source that
//! it has reviewed, and approves only if the digests are equal.

use super::{GovernanceError, RefusedError};
use quorate_client::{Client, Error, KeyValueClient};
use quorate_config::regular;
use quorate_core::types::Digest;
use quorate_core::wire::Blob;
use quorate_kv::KvOperation;
use quorate_message::{Change, ChangeProposal};
use quorate_program::{InvalidModuleError, Program};
use quorate_state::Policy;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A larger file is no module that somebody has merely forgotten to optimize.
const MAX_FILE_BYTES: u64 = 256 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ModuleFileError {
    #[error("cannot read {0} ({1}): check the path and the permissions")]
    Read(PathBuf, std::io::Error),
    #[error("{0} is no valid program: {1}")]
    Invalid(PathBuf, InvalidModuleError),
}

/// Why an approver's modules are not those of a proposal.
#[derive(Debug, thiserror::Error)]
pub enum CodeError {
    #[error(
        "nothing was signed, because the proposal installs the program with SHA-256 {0}: review its \
         source, build it yourself, and pass your module with --code FILE"
    )]
    Missing(Digest),
    #[error(
        "nothing was signed, because the proposal does not install {path}, whose SHA-256 is {built}. \
         If both were built from the same source, use the same compiler and options as the proposer"
    )]
    Differs { path: PathBuf, built: Digest },
}

/// A valid program in a file.
pub struct ModuleFile {
    pub path: PathBuf,
    pub bytes: Blob,
    pub code: Digest,
    pub program: Program,
}

impl ModuleFile {
    pub fn load(path: &Path) -> Result<ModuleFile, ModuleFileError> {
        let bytes = regular::read(path, MAX_FILE_BYTES)
            .map_err(|error| ModuleFileError::Read(path.into(), error))?;
        let program = Program::compile(&bytes)
            .map_err(|error| ModuleFileError::Invalid(path.into(), error))?;
        Ok(ModuleFile { path: path.into(), code: Digest::of(&bytes), bytes: bytes.into(), program })
    }

    /// Gives the cluster the module, which it installs when a proposal that names it is executed.
    pub async fn upload(&self, client: &Client) -> Result<(), GovernanceError> {
        let store = KeyValueClient::new(client.clone());
        store.execute(KvOperation::Upload(self.bytes.clone())).await?;
        Ok(())
    }

    /// Adds an approver's copy, in case the proposer's later uploads have displaced the module. That
    /// is rare, so a client that may not upload can still approve.
    pub async fn upload_if_allowed(&self, client: &Client) -> Result<(), GovernanceError> {
        match self.upload(client).await {
            Err(GovernanceError::Client(Error::Service(_))) => Ok(()),
            uploaded => uploaded,
        }
    }
}

/// The digests of the modules that a proposal installs.
pub(super) fn installed_by(proposal: &ChangeProposal) -> BTreeSet<Digest> {
    let code = |change: &Change| match change {
        Change::SetPolicy { to, .. } => to.as_ref().and_then(Policy::code),
        _ => None,
    };
    proposal.changes.iter().filter_map(code).collect()
}

/// Requires that a proposal installs exactly these modules.
pub(super) fn require_same(
    proposal: &ChangeProposal,
    modules: &[ModuleFile],
) -> Result<(), RefusedError> {
    let mut unchecked = installed_by(proposal);
    if let Some(other) = modules.iter().find(|module| !unchecked.contains(&module.code)) {
        return Err(CodeError::Differs { path: other.path.clone(), built: other.code }.into());
    }
    unchecked.retain(|code| modules.iter().all(|module| module.code != *code));
    unchecked.first().map_or(Ok(()), |code| Err(CodeError::Missing(*code).into()))
}
