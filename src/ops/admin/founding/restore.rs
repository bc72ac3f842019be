//! Founds a cluster on a restored state. It keeps the old parameters: its data and clients may need
//! the limits.

use super::report::clients_at_start;
use super::terms::RestoredTerms;
use super::{RestoreReport, SetupError, Terms};
use crate::governance::Powers;
use quorate_config::founding::{self, FoundingError};
use quorate_config::party::PartyFile;
use quorate_config::{ClusterFile, InitOptions, Layout};
use quorate_core::crypto::ClusterId;
use quorate_core::name::Name;
use quorate_core::types::Seq;
use quorate_ledger::format::DiskLabel;
use quorate_ledger::restore::{Restored, Until};
use quorate_message::parameters::Assignment;
use quorate_message::{Origin, Parameters, origin};
use std::path::PathBuf;

/// A verified restore that is not written yet.
pub struct Restore {
    pub restored: Restored,
    /// The id of the old cluster.
    pub old: ClusterId,
    pub disks: Vec<DiskInput>,
    pub until: Until,
}

/// An input that is a disk.
pub struct DiskInput {
    pub path: PathBuf,
    pub label: DiskLabel,
}

impl Restore {
    /// Whether no input has a state or the first batch, and the operator has not named that end.
    /// Anyone can write such inputs.
    pub fn is_unexpectedly_empty(&self) -> bool {
        self.restored.end == Seq::GENESIS && self.until != Until::Seq(Seq::GENESIS)
    }

    /// Like [`quorate_config::init()`]. The caller stores the base.
    pub fn create_trial(
        &self,
        options: &InitOptions,
        assignments: &[Assignment],
    ) -> Result<(Layout, RestoreReport), SetupError> {
        let options = InitOptions {
            parameters: self.parameters(assignments)?,
            origin: Some(self.origin(&Name::sequence("client", options.clients as usize))),
            restored_clients: self.restored.base.clients().to_vec(),
            has_policies: !self.restored.base.policies().is_empty(),
            ..options.clone()
        };
        let layout = quorate_config::init(&options)?;
        let file = ClusterFile::load(&layout.cluster).map_err(FoundingError::from)?;
        Ok((layout, self.report(&file)?))
    }

    /// Like [`founding::assemble`]. Writes nothing.
    pub fn assemble(
        &self,
        name: &str,
        parties: &[PartyFile],
        approvals: Option<u16>,
        assignments: &[Assignment],
    ) -> Result<(Terms, RestoreReport), SetupError> {
        let old_replicas = &self.restored.old_replicas;
        let mut file = founding::assemble(name, parties, approvals, self.parameters(assignments)?)?;
        // The voting key of an old party file is gone, and its client keys may have been replaced
        // since (RS-5).
        if let Some(old) =
            file.replicas.iter().find(|listed| old_replicas.contains(&listed.tls_key))
        {
            return Err(SetupError::OldParty(old.name.clone()));
        }
        file.origin = Some(self.origin(file.clients.iter().map(|client| &client.name)));
        let report = self.report(&file)?;
        let base = &self.restored.base;
        let powers = Powers::at_start(&file, &clients_at_start(&file, base)?, base.policies());
        let restored = Some(RestoredTerms { text: report.text.clone(), powers });
        Ok((Terms { file, own: None, restored, is_base_copied: false }, report))
    }

    fn parameters(&self, assignments: &[Assignment]) -> Result<Parameters, SetupError> {
        let old = self.restored.parameters;
        let new = old.with(assignments);
        // A lower version would admit releases that do not know all kinds of records in the state.
        if new.protocol_version < old.protocol_version {
            return Err(SetupError::LowerVersion(old.protocol_version));
        }
        Ok(new)
    }

    /// The origin of a new cluster whose first clients have these names.
    fn origin<'a>(&self, clients: impl IntoIterator<Item = &'a Name>) -> Origin {
        let Restored { base, seq, .. } = &self.restored;
        let client_ids = origin::number_clients(clients, base.clients());
        Origin { cluster: self.old, seq: *seq, base: base.digest(), client_ids }
    }
}
