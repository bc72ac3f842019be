//! `quorate config check`: validates configuration files.

use crate::Failure;
use crate::files::printable;
use crate::globals::Globals;
use clap::Args;
use quorate_client::internal::ClientConfig;
use quorate_config::parse::ConfigKind;
use quorate_config::{ClusterFile, ConfigError, ConfigWarning};
use quorate_core::crypto::ClusterId;
use quorate_core::types::{ClientId, Committee};
use quorate_node::internal::ReplicaConfig;
use serde::Serialize;
use std::cmp::Reverse;
use std::fmt;
use std::path::{Path, PathBuf};

/// Validate configuration files
///
/// Checks each file and the files that it references, including private keys. Warns of valid
/// settings that are probably mistakes. Of several copies of a cluster file, one must continue all
/// others, and the command names that one.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate config check demo/config/*.toml
  quorate config check demo/config/*.toml -o json | jq .valid

Exits with 7 if a file is invalid.")]
pub struct Check {
    /// Cluster, replica or client configuration files
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl Check {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let files = Vec::from_iter(self.files.iter().map(|path| CheckedFile::new(path)));
        let problem = describe_mixed_clusters(&files).or_else(|| describe_contradiction(&files));
        let problems = files.iter().flat_map(|file| &file.problem).chain(&problem).count();
        let has_copies = problems == 0 && copies_in(&files).count() > 1;
        let latest = latest_copy(&files);
        let latest = latest.filter(|_| has_copies).map(|(name, _)| name.to_owned());
        globals.output().show(&Report { valid: problems == 0, files, problem, latest })?;
        match problems {
            0 => Ok(()),
            1 => Err(Failure::local("found 1 problem").beside_answer()),
            count => Err(Failure::local(format!("found {count} problems")).beside_answer()),
        }
    }
}

#[derive(Serialize)]
struct Report {
    valid: bool,
    files: Vec<CheckedFile>,
    /// Why the files do not fit together.
    problem: Option<String>,
    /// The copy of the cluster file that continues all others, if there are several.
    latest: Option<String>,
}

/// Has either a cluster and a description, or a problem.
#[derive(Default, Serialize)]
struct CheckedFile {
    file: String,
    cluster: Option<String>,
    description: Option<String>,
    problem: Option<String>,
    warnings: Vec<ConfigWarning>,
    #[serde(skip)]
    copy: Option<ClusterFile>,
}

impl CheckedFile {
    fn new(path: &Path) -> CheckedFile {
        let mut checked = CheckedFile { file: printable(path), ..Default::default() };
        match checked.load(path) {
            Ok((id, text)) => {
                (checked.cluster, checked.description) = (Some(id.0.to_string()), Some(text))
            }
            Err(error) => checked.problem = Some(error.to_string()),
        }
        checked
    }

    /// Loads a file of any kind with its keys, and describes it.
    fn load(&mut self, path: &Path) -> Result<(ClusterId, String), ConfigError> {
        match ConfigKind::of(path, &quorate_config::read(path)?)? {
            ConfigKind::Cluster => {
                let file = ClusterFile::load(path)?;
                self.warnings = file.warnings();
                let file = self.copy.insert(file);
                Ok((file.id(), describe_cluster(file)))
            }
            ConfigKind::Replica => {
                let config = ReplicaConfig::load(path)?;
                self.warnings = config.warnings();
                config.keys()?;
                Ok((config.cluster.id(), describe_replica(&config)?))
            }
            ConfigKind::Client => {
                let config = ClientConfig::load(path)?;
                self.warnings = config.cluster.warnings();
                config.keys()?;
                let id = config.cluster.id();
                let client = match config.id {
                    ClientId::NONE => "a client".to_owned(),
                    known => format!("client {known}"),
                };
                Ok((id, format!("{client} of cluster {}", id.0.short())))
            }
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for CheckedFile { file, description, problem, warnings, .. } in &self.files {
            match problem {
                Some(problem) if problem.starts_with(file) => writeln!(out, "INVALID: {problem}")?,
                Some(problem) => writeln!(out, "INVALID: {file}: {problem}")?,
                None => writeln!(out, "{file}: {}", description.as_deref().unwrap_or_default())?,
            }
            warnings.iter().try_for_each(|warning| writeln!(out, "  warning: {warning}"))?;
        }
        if let Some(latest) = &self.latest {
            writeln!(
                out,
                "The copies agree, and none is later than this one, so use it: {latest}"
            )?;
        }
        self.problem.iter().try_for_each(|problem| writeln!(out, "{problem}"))
    }
}

fn describe_mixed_clusters(files: &[CheckedFile]) -> Option<String> {
    let mut valid = files.iter().filter(|file| file.cluster.is_some());
    let first = valid.next()?;
    let other = valid.find(|file| file.cluster != first.cluster)?;
    Some(format!(
        "{} and {} belong to different clusters and cannot connect: use the same cluster.toml for both",
        first.file, other.file
    ))
}

fn copies_in(files: &[CheckedFile]) -> impl Iterator<Item = (&str, &ClusterFile)> {
    files.iter().filter_map(|file| Some((file.file.as_str(), file.copy.as_ref()?)))
}

/// Of equally late copies this is the first, which is usually the user's own.
fn latest_copy(files: &[CheckedFile]) -> Option<(&str, &ClusterFile)> {
    copies_in(files).min_by_key(|(_, copy)| Reverse(copy.epoch_proofs.len()))
}

/// Old keys can make up any number of epochs (EP-9), so the higher epoch says nothing by itself.
fn describe_contradiction(files: &[CheckedFile]) -> Option<String> {
    let (latest_name, latest) = latest_copy(files)?;
    let (name, _) = copies_in(files)
        .find(|(_, copy)| latest.require_same_history(&copy.epoch_proofs).is_err())?;
    Some(format!(
        "{name} and {latest_name} contradict each other, so one of them is FORGED: use neither, tell all \
         parties, and ask two others for their copies"
    ))
}

fn describe_cluster(file: &ClusterFile) -> String {
    let faults = u16::try_from(file.replicas.len())
        .ok()
        .and_then(Committee::new)
        .map_or(0, Committee::faults);
    format!(
        "cluster {} ({}): {} replicas, tolerates {faults} faulty, {} clients at its founding; proves {}",
        file.id().0,
        file.name,
        file.replicas.len(),
        file.clients.len(),
        file.describe_epoch(),
    )
}

fn describe_replica(config: &ReplicaConfig) -> Result<String, ConfigError> {
    Ok(format!(
        "{} of cluster {}: listens at {}, admin at {}, data in {}",
        config.directory.genesis().latest_epoch().label(config.id),
        config.cluster.id().0.short(),
        config.listen_address()?,
        config.admin,
        config.data.display(),
    ))
}
