//! Creates a client's keys, proposes them, and writes its configuration.

use crate::cluster::proposing::{Proposing, print_proposal};
use crate::cluster::request_files::{Fingerprint, NewRequest, require_writable};
use crate::globals::Globals;
use crate::{Failure, files};
use clap::Args;
use quorate_admin::governance::clients::{self, LocalKeys};
use quorate_admin::governance::{GovernanceError, Planner, PublicFile};
use quorate_config::ClusterFile;
use quorate_config::new_client::NewClient;
use quorate_config::paths::CONFIG;
use quorate_core::name::Name;
use quorate_message::{Change, ClientChange, ClientRequest};
use std::path::{Path, PathBuf};

/// Anyone who carried the cluster file could have swapped it for that of another cluster.
const COMPARE: &str = "Compare this id with the client's owner, over a channel that you trust.";

#[derive(Args)]
pub struct New {
    /// Name of the client
    name: Name,
    /// The party that owns the client [default: the founding administrator, if the cluster was
    /// founded with only one]
    #[arg(long, value_name = "PARTY")]
    owner: Option<Name>,
    /// The cluster file [default: DIR/config/cluster.toml]
    #[arg(long, value_name = "FILE")]
    cluster: Option<PathBuf>,
    /// Directory for the client's keys and configuration, which may have other clients, too
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

/// Propose to add your party's clients for backups, monitoring and a first application
///
/// The founders of a cluster have these three clients from the start. A party that has joined
/// later, or has founded its cluster with release 0.8, gets those that it lacks with this one
/// proposal. Their keys and configurations are created in --dir.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate party add-clients --dir . --admin-key keys/admin.key")]
pub struct AddFurther {
    /// Directory for the clients' keys and configurations
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    proposing: Proposing,
}

#[derive(Args, Clone)]
pub struct NewKeys {
    /// The client's request file, from 'quorate client new'
    #[arg(required_unless_present = "dir", conflicts_with = "dir")]
    file: Option<PathBuf>,
    /// Instead of reading a request file, create the keys and the configuration in this directory.
    /// A rotation replaces the client's old keys there
    #[arg(long, value_name = "DIR", conflicts_with = "fingerprint")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    fingerprint: Fingerprint,
    #[command(flatten)]
    proposing: Proposing,
}

impl New {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let New { name, owner, cluster, dir } = self;
        let cluster = cluster.unwrap_or_else(|| dir.join(CONFIG).join("cluster.toml"));
        let cluster = ClusterFile::load(&cluster)?;
        let file = format!("{name}.request");
        require_writable(&file)?;
        let owner = clients::owner_of_new(&name, owner.as_ref(), &cluster)?;
        let NewClient { request, config, .. } =
            NewClient::create(&dir, &name, owner, &cluster, false).map_err(Failure::local)?;
        files::replace(file.as_ref(), request.to_text().as_bytes())?;
        let mut written = NewRequest::new(&file, request.fingerprint(), &dir);
        let cluster = cluster.id().0;
        let config = config.display();
        written.cluster = Some(cluster);
        let text = format!(
            "{written}
Cluster id: {cluster}
{COMPARE}

Next steps:
  Send the file to {owner}, and tell them the fingerprint over another channel:
    quorate client add {name} {file} --allow rw:PREFIX --admin-key keys/admin.key
  When that is executed, the client can connect with the configuration {config}.
If {name} exists already, and these keys are to replace its old ones, run this instead:
    quorate client rotate {name} {file} --admin-key keys/admin.key
"
        );
        globals.output().print(&text, &written)
    }
}

impl AddFurther {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let existing = globals.with_client(async |client| Ok(client.clients().await?))?;
        propose_local_keys(globals, self.proposing, &self.dir, |keys, planner| {
            keys.add_further_clients(planner, &existing)
        })
    }
}

impl NewKeys {
    /// Proposes a change that installs the keys.
    pub fn install(
        self,
        globals: &Globals,
        name: &Name,
        is_rotation: bool,
        change: impl FnOnce(Box<ClientRequest>) -> ClientChange,
    ) -> Result<(), Failure> {
        let Some(dir) = self.dir else {
            let file = self.file.expect("required without --dir");
            let request = ClientRequest::load(&file, &globals.config()?.cluster.id())?;
            // The fingerprint proves who wrote the file, but its author may have claimed any name.
            if request.name != *name {
                return Err(Failure::not_verified(format!(
                    "nothing was signed: {} has keys for the client {}, not for {name}; ask its author why",
                    file.display(),
                    request.name
                )));
            }
            let fingerprint = request.fingerprint();
            let change = change(Box::new(request));
            self.fingerprint.confirm(&change.to_string(), fingerprint)?;
            return self.proposing.run(globals, |planner| planner.change_client(change));
        };
        propose_local_keys(globals, self.proposing, &dir, |keys, planner| {
            planner.change_client(change(keys.create(name, planner, is_rotation)?))
        })
    }
}

/// Makes a proposal whose plan creates the keys of clients in this directory.
fn propose_local_keys(
    globals: &Globals,
    proposing: Proposing,
    directory: &Path,
    plan: impl FnOnce(&mut LocalKeys<'_>, &Planner<'_>) -> Result<Vec<Change>, GovernanceError>,
) -> Result<(), Failure> {
    let cluster = globals.config()?.cluster;
    let mut keys = LocalKeys::new(directory);
    let report = proposing
        .propose(globals, Box::new(|planner| plan(&mut keys, &planner)))?
        .inspect_err(|error| keys.clean_up_after(error))?;
    for client in &keys.created {
        let name = &client.request.name;
        if !client.replacements().is_empty() && report.applied().is_none() {
            for (new, old) in client.replacements() {
                note!("Once this is executed, rename {} to {}.", new.display(), old.display());
            }
        } else {
            client.install().map_err(Failure::local)?;
            note!("Wrote the keys of {name}, whose configuration is {}.", client.config.display());
        }
    }
    print_proposal(globals, &report, &cluster)
}
