//! `quorate party join`: checks the cluster file, and writes a party's configuration.

use crate::audit::restore::show_progress;
use crate::commands::{packaged_data, start_command};
use crate::globals::Globals;
use crate::{Failure, binary_name};
use clap::Args;
use quorate_admin::founding::{JoinOptions, Terms, join};
use quorate_core::name::Name;
use quorate_state::RawService;
use serde::Serialize;
use std::fmt;
use std::path::PathBuf;

/// Check a cluster file, and write this party's configuration
///
/// The command refuses the cluster file unless it lists your party exactly as your party file does.
/// It then prints the terms that you are agreeing to, and the cluster id. Compare that id with the
/// other parties before you start the replica. The command is safe to repeat.
///
/// To join a restored cluster, first run 'quorate snapshot restore' yourself, with the same --dir.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate party join out/cluster.toml --dir /etc/quorate
  quorate party join cluster.toml --replica 4 --dir /etc/quorate")]
pub struct Join {
    /// The cluster file that 'quorate party assemble' or 'quorate snapshot restore' wrote
    cluster: PathBuf,
    /// The directory that was given to 'quorate party new'
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Data directory of the replica [default: /var/lib/quorate if DIR is /etc/quorate, and
    /// otherwise DIR/data/replica]
    #[arg(long, value_name = "DIR", value_parser = crate::files::absolute)]
    data: Option<String>,
    /// Admin port for metrics and health checks, on loopback only
    #[arg(long, value_name = "PORT", default_value_t = 7200)]
    admin_port: u16,
    /// To join a running cluster: the ID of this party's replica, as the executed proposal shows it
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(0..128))]
    replica: Option<u16>,
    /// To join a restored cluster: use the base.state beside the cluster file, instead of one that
    /// you have restored yourself. Whoever made that file could have planted any value, consent or
    /// key in it
    #[arg(long, conflicts_with = "replica")]
    trust_copy: bool,
}

#[derive(Serialize)]
struct JoinedParty {
    party: Name,
    #[serde(flatten)]
    terms: Terms,
    replica_config: String,
    client_config: String,
    is_founder: bool,
    is_repeated: bool,
}

impl Join {
    pub fn run(self, globals: &Globals, service: &dyn RawService) -> Result<(), Failure> {
        let data = self.data.or_else(|| packaged_data(&self.dir));
        let options = JoinOptions {
            cluster: &self.cluster,
            directory: &self.dir,
            data: data.as_deref(),
            admin_port: self.admin_port,
            admitted: self.replica,
            trusts_copy: self.trust_copy,
        };
        let (joined, terms) = join(&options, service, show_progress)?;
        globals.output().show(&JoinedParty {
            party: joined.name,
            terms,
            replica_config: joined.replica.display().to_string(),
            client_config: joined.client.display().to_string(),
            is_founder: options.admitted.is_none(),
            is_repeated: joined.is_repeated,
        })
    }
}

impl fmt::Display for JoinedParty {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JoinedParty { party, terms, replica_config, client_config, .. } = self;
        let compared = if self.is_founder {
            "the whole id and the addresses with every other party, over a channel that you trust"
        } else {
            write!(out, "The cluster as it was founded. ")?;
            writeln!(out, "'member list', 'party list' and 'client list' show later changes.\n")?;
            "both ids with 'quorate config check config/cluster.toml' at every other party"
        };
        writeln!(out, "{terms}")?;
        let binary = binary_name();
        let epoch = terms.file.describe_epoch();
        if !self.is_founder || !terms.file.epoch_proofs.is_empty() {
            writeln!(out, "The cluster is in {epoch}: compare that id, too.\n")?;
        }
        if self.is_repeated {
            writeln!(out, "{party} has already joined this cluster: its files were kept.")?;
            writeln!(
                out,
                "To change the data directory or the admin port, edit {replica_config}.\n"
            )?;
        } else {
            writeln!(out, "Wrote the configuration of {party}.\n")?;
        }
        writeln!(out, "Next steps:\n  Compare {compared}.\n  Only if all have the same:")?;
        writeln!(out, "    {}", start_command(replica_config))?;
        writeln!(out, "    {binary} status --config {client_config}")
    }
}
