//! `quorate config check`: validates configuration files.

use super::any_file::AnyFile;
use crate::Failure;
use crate::output::Output;
use clap::Args;
use quorate_client::internal::ClientConfig;
use quorate_config::ClusterFile;
use quorate_core::crypto::ClusterId;
use quorate_core::types::{Committee, Span};
use quorate_node::internal::ReplicaConfig;
use rustix::fs::Access;
use serde_json::json;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// Validate configuration files
///
/// Checks each file and the files that it references, including private keys. Warns of valid settings that
/// are probably mistakes.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate config check demo/config/cluster.toml
  quorate config check demo/config/*.toml
  quorate config check demo/config/*.toml -o json | jq .valid

Exits with 7 if a file is invalid.")]
pub struct Check {
    /// Cluster, replica or client configuration files
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

impl Check {
    pub fn run(&self) -> Result<(), Failure> {
        let mut problems = 0;
        let (mut lines, mut rows) = (String::new(), Vec::new());
        let mut clusters: Vec<(ClusterId, &PathBuf)> = Vec::new();
        for path in &self.files {
            let loaded = AnyFile::load(path);
            let warnings = loaded.as_ref().map(warnings).unwrap_or_default();
            let checked = match loaded {
                Ok(AnyFile::Cluster(file)) => Ok((file.id(), describe_cluster(&file))),
                Ok(AnyFile::Replica(config)) => describe_replica(&config),
                Ok(AnyFile::Client(config)) => describe_client(&config),
                Err(error) => Err(error.to_string()),
            };
            let file = path.display().to_string();
            match checked {
                Ok((id, text)) => {
                    lines += &format!("{file}: {text}\n");
                    warnings.iter().for_each(|warning| lines += &format!("  warning: {warning}\n"));
                    let cluster = id.0.to_string();
                    rows.push(
                        json!({ "file": file, "cluster": cluster, "description": text, "problem": null, "warnings": warnings }),
                    );
                    clusters.push((id, path));
                }
                Err(problem) => {
                    let prefix = if problem.starts_with(&file) {
                        String::new()
                    } else {
                        format!("{file}: ")
                    };
                    lines += &format!("INVALID: {prefix}{problem}\n");
                    rows.push(
                        json!({ "file": file, "cluster": null, "description": null, "problem": problem, "warnings": warnings }),
                    );
                    problems += 1;
                }
            }
        }
        let mut mixed = None;
        if let [(first, first_path), rest @ ..] = clusters.as_slice()
            && let Some((_, other_path)) = rest.iter().find(|(id, _)| id != first)
        {
            let text = format!(
                "{} and {} belong to different clusters and cannot connect: use the same \
                 cluster.toml for both",
                first_path.display(),
                other_path.display()
            );
            lines += &format!("{text}\n");
            mixed = Some(text);
            problems += 1;
        }
        let json = json!({ "valid": problems == 0, "files": rows, "problem": mixed });
        self.output.print(&lines, &json)?;
        match problems {
            0 => Ok(()),
            1 => Err(Failure::local("found 1 problem").beside_answer()),
            count => Err(Failure::local(format!("found {count} problems")).beside_answer()),
        }
    }
}

/// Below this timeout, one slow disk sync replaces the primary.
const MIN_USUAL_TIMEOUT: Span = Span::milliseconds(100);

/// Valid settings that are probably mistakes.
fn warnings(file: &AnyFile) -> Vec<String> {
    let config = match file {
        AnyFile::Cluster(file) => return loopback_warnings(file),
        AnyFile::Client(config) => return loopback_warnings(&config.cluster),
        AnyFile::Replica(config) => config,
    };
    let mut warnings = loopback_warnings(&config.cluster);
    if !can_hold_data(&config.data) {
        warnings.push(format!(
            "this user cannot create or write {}: correct `data`, or run this command as the replica's user",
            config.data.display()
        ));
    }
    if config.settings.view_change_timeout < MIN_USUAL_TIMEOUT {
        let warning = "view_change_timeout is below 100ms, so a slow disk sync replaces the primary: raise it";
        warnings.push(warning.to_owned());
    }
    warnings
}

fn loopback_warnings(file: &ClusterFile) -> Vec<String> {
    let is_loopback = |address: &str| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
    };
    if file.replicas.iter().all(|replica| is_loopback(&replica.address)) {
        return Vec::new();
    }
    let local = file.replicas.iter().filter(|replica| is_loopback(&replica.address));
    local.map(|replica| format!(
        "{} has the loopback address {}, which the replicas on other hosts cannot reach: correct it",
        replica.name, replica.address
    )).collect()
}

/// Whether the directory, or else its closest ancestor, is writable and on a file system with space for files.
fn can_hold_data(directory: &Path) -> bool {
    let directory = Path::new(".").join(directory);
    directory.ancestors().find(|path| path.exists()).is_some_and(|path| {
        path.is_dir()
            && rustix::fs::access(path, Access::WRITE_OK).is_ok()
            && rustix::fs::statvfs(path).is_ok_and(|system| system.f_blocks > 0)
    })
}

fn describe_cluster(file: &ClusterFile) -> String {
    let committee = u16::try_from(file.replicas.len()).ok().and_then(Committee::new);
    let faults = committee.map_or(0, Committee::faults);
    format!(
        "cluster {} ({}): {} replicas, tolerates {faults} faulty, {} clients at its founding; proves {}",
        file.id().0,
        file.name,
        file.replicas.len(),
        file.clients.len(),
        file.describe_epoch(),
    )
}

fn describe_replica(config: &ReplicaConfig) -> Result<(ClusterId, String), String> {
    config.keys().map_err(|error| error.to_string())?;
    let listen = config.listen_address().map_err(|error| error.to_string())?;
    let id = config.directory.cluster();
    let text = format!(
        "{} of cluster {}: listens at {listen}, admin at {}, data in {}",
        config.directory.genesis().latest_epoch().label(config.id),
        id.0.short(),
        config.admin,
        config.data.display(),
    );
    Ok((id, text))
}

fn describe_client(config: &ClientConfig) -> Result<(ClusterId, String), String> {
    config.keys().map_err(|error| error.to_string())?;
    let id = config.directory.cluster();
    let text = format!("client {} of cluster {}", config.id, id.0.short());
    Ok((id, text))
}
