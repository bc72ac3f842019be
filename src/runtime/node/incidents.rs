//! What stays visible until an operator dismisses it: the first evidence against each replica
//! (EV-1), and this replica's first divergence (CP-5).
//!
//! Each incident is a file in the data directory. The protocol never reads or deletes these files,
//! so no peer can erase one. An operator dismisses an incident on the replica's host, and the node
//! notices that the file is gone.

use super::report::{epoch_of, evidence_record, saved_evidence};
use quorate_core::hex::hex;
use quorate_core::types::ReplicaId;
use quorate_message::{ActiveEpoch, Evidence, SavedEvidence};
use quorate_net::node_status::EvidenceRecord;
use quorate_replica::{Notice, Replica};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const EVIDENCE_PREFIX: &str = "evidence-";
const DIVERGENCE_FILE: &str = "divergence";

enum Incident {
    Evidence(Box<SavedEvidence>),
    /// Holds the number of the checkpoint.
    Divergence(u64),
}

impl Incident {
    fn to_bytes(&self) -> Vec<u8> {
        match self {
            Incident::Evidence(saved) => saved.to_bytes(),
            Incident::Divergence(seq) => format!("{seq}\n").into_bytes(),
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Incident> {
        Some(match SavedEvidence::from_bytes(bytes) {
            Some(saved) => Incident::Evidence(Box::new(saved.ok()?)),
            None => Incident::Divergence(str::from_utf8(bytes).ok()?.trim().parse().ok()?),
        })
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        quorate_os::durable::replace_private(path, |file| file.write_all(&self.to_bytes()))
    }
}

struct Kept {
    incident: Incident,
    is_on_disk: bool,
}

/// The incidents of a running node.
pub(super) struct Incidents {
    data: PathBuf,
    kept: BTreeMap<PathBuf, Kept>,
    /// The epoch of the next notice. Within one step, the replica may have begun a later one.
    epoch: Arc<ActiveEpoch>,
}

impl Incidents {
    pub(super) fn open(data: &Path, replica: &Replica) -> io::Result<Incidents> {
        let epoch = Arc::clone(replica.epoch());
        let mut incidents = Incidents { data: data.to_owned(), kept: read_all(data)?, epoch };
        // A crash may have come between the log's record and the file.
        incidents.keep_current_evidence(replica);
        Ok(incidents)
    }

    pub(super) fn on_notice(&mut self, notice: &Notice, replica: &Replica) {
        match notice {
            Notice::Evidence(evidence) => self.keep_evidence(evidence, replica),
            Notice::Diverged { seq, .. } | Notice::WrongValue(seq) => {
                self.keep(DIVERGENCE_FILE, Incident::Divergence(seq.0))
            }
            Notice::BeganEpoch(..) => self.epoch = Arc::clone(replica.epoch()),
            _ => {}
        }
    }

    /// Retries failed writes, and forgets dismissed incidents. Returns whether any was dismissed.
    pub(super) fn refresh(&mut self, replica: &Replica) -> bool {
        let before = self.kept.len();
        self.kept.retain(|path, kept| !kept.is_dismissed(path));
        for (path, kept) in self.kept.iter_mut().filter(|(_, kept)| !kept.is_on_disk) {
            kept.is_on_disk = kept.incident.write(path).is_ok();
        }
        let was_dismissed = self.kept.len() < before;
        if was_dismissed {
            self.keep_current_evidence(replica);
        }
        was_dismissed
    }

    /// The kept evidence, followed by any other evidence of the current epoch.
    pub(super) fn evidence(&self, replica: &Replica) -> Vec<EvidenceRecord> {
        let kept = self.kept.values().filter_map(|kept| match &kept.incident {
            Incident::Evidence(saved) => Some(evidence_record(saved)),
            Incident::Divergence(_) => None,
        });
        let mut records: Vec<EvidenceRecord> = kept.collect();
        for evidence in replica.evidence() {
            let record =
                evidence_record(&saved_evidence(evidence, replica.epoch().number(), replica));
            if !records.contains(&record) {
                records.push(record);
            }
        }
        records
    }

    pub(super) fn diverged_at(&self) -> Option<u64> {
        self.kept.values().find_map(|kept| match kept.incident {
            Incident::Divergence(seq) => Some(seq),
            Incident::Evidence(_) => None,
        })
    }

    fn keep_current_evidence(&mut self, replica: &Replica) {
        for evidence in replica.evidence() {
            self.keep_evidence(evidence, replica);
        }
    }

    fn keep_evidence(&mut self, evidence: &Evidence, replica: &Replica) {
        let Some(accused) = self.epoch.member(evidence.accused()) else { return };
        // Later, another replica may have the same number.
        let name = format!("{EVIDENCE_PREFIX}{}-{}", accused.id, hex(&accused.identity.0[..8]));
        let saved = saved_evidence(evidence, self.epoch.number(), replica);
        self.keep(&name, Incident::Evidence(Box::new(saved)));
    }

    fn keep(&mut self, name: &str, incident: Incident) {
        let path = self.data.join(name);
        if self.kept.get(&path).is_some_and(|first| !first.is_dismissed(&path)) {
            return;
        }
        let written = incident.write(&path).inspect_err(|error| {
            tracing::error!(%error, ?path, "cannot write a file: check the disk; the replica retries");
        });
        self.kept.insert(path, Kept { incident, is_on_disk: written.is_ok() });
    }
}

impl Kept {
    fn is_dismissed(&self, path: &Path) -> bool {
        self.is_on_disk && matches!(path.try_exists(), Ok(false))
    }
}

fn read_all(data: &Path) -> io::Result<BTreeMap<PathBuf, Kept>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(data)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // Dismissed and partly written files have an extension.
        if path.extension().is_none()
            && (name == DIVERGENCE_FILE || name.starts_with(EVIDENCE_PREFIX))
        {
            let damaged = || io::Error::other(format!("{name} is damaged: move it away"));
            let incident = Incident::from_bytes(&fs::read(&path)?).ok_or_else(damaged)?;
            all.insert(path, Kept { incident, is_on_disk: true });
        }
    }
    Ok(all)
}

/// What an operator dismisses.
#[derive(Clone, Copy, Debug)]
pub enum Dismissal {
    /// The evidence against this replica.
    Evidence(ReplicaId),
    /// The divergence of the local replica.
    Divergence,
}

/// Why nothing was dismissed.
#[derive(Debug, thiserror::Error)]
pub enum DismissError {
    /// There is no such incident.
    #[error(
        "this replica keeps no such record: 'quorate evidence list' and 'quorate status' show which replicas do"
    )]
    NotFound,
    /// The key that signed the conflicting messages still votes.
    #[error(
        "the evidence is of the current epoch, so the key that signed it still votes: first replace the \
         accused replica, or recover it from an empty directory"
    )]
    CurrentEpoch,
    /// The data directory cannot be read or changed.
    #[error(
        "cannot use the data directory ({0}): run this command on the replica's host, as its user"
    )]
    Io(#[from] io::Error),
    /// The data directory has another protocol version.
    #[error(transparent)]
    Storage(#[from] quorate_storage::StorageError),
}

/// Dismisses incidents, whether the node runs or not. Returns the new paths of their files.
pub fn dismiss(data: &Path, what: Dismissal) -> Result<Vec<PathBuf>, DismissError> {
    quorate_storage::require_version(data)?;
    let mut dismissed = Vec::new();
    let mut refusal = DismissError::NotFound;
    for (path, kept) in read_all(data)? {
        match (kept.incident, what) {
            (Incident::Evidence(saved), Dismissal::Evidence(id))
                if saved.evidence.accused() == id =>
            {
                if !quorate_storage::has_epoch_ended(data, epoch_of(&saved)) {
                    refusal = DismissError::CurrentEpoch;
                    continue;
                }
            }
            (Incident::Divergence(_), Dismissal::Divergence) => {}
            _ => continue,
        }
        let target = path.with_extension("dismissed");
        quorate_os::durable::rename(&path, &target)?;
        dismissed.push(target);
    }
    if dismissed.is_empty() { Err(refusal) } else { Ok(dismissed) }
}
