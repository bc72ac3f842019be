//! Creates a client's keys, proposes them, and writes its configuration.

use crate::cluster::proposing::{Proposing, print_proposal};
use crate::cluster::request_files::{Fingerprint, NewRequest, require_writable};
use crate::globals::Globals;
use crate::{Failure, binary_name, files};
use clap::Args;
use quorate_admin::governance::clients::{self, LocalKeys};
use quorate_admin::governance::{Planner, PublicFile};
use quorate_config::{ClusterFile, new_client};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Digest};
use quorate_message::{ClientChange, ClientRequest};
use serde::Serialize;
use std::path::PathBuf;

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
    /// The cluster file, cluster.toml
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// New directory for the client's keys and configuration
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Args)]
pub struct Join {
    /// Name of the client
    name: Name,
    /// ID of the client, as 'quorate client list' shows it
    #[arg(long, value_name = "N")]
    id: u32,
    /// The directory that was given to 'quorate client new'
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Args)]
pub struct NewKeys {
    /// Name of the client
    name: Name,
    /// The client's request file, from 'quorate client new'
    #[arg(required_unless_present = "dir", conflicts_with = "dir")]
    file: Option<PathBuf>,
    /// Instead of reading a request file, create the keys and configuration in this new directory,
    /// for a client that will run on this host
    #[arg(long, value_name = "DIR", conflicts_with = "fingerprint")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    fingerprint: Fingerprint,
    #[command(flatten)]
    proposing: Proposing,
}

#[derive(Serialize)]
struct JoinedClient {
    name: Name,
    id: u32,
    config: String,
    cluster: Digest,
}

impl New {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let New { name, owner, cluster, dir } = self;
        let cluster = ClusterFile::load(&cluster)?;
        let file = format!("{name}.request");
        require_writable(&file)?;
        let request = clients::create(&dir, &name, owner.as_ref(), &cluster)?;
        files::replace(file.as_ref(), request.to_text().as_bytes())?;
        let mut written = NewRequest::new(&file, request.fingerprint(), &dir);
        let cluster = cluster.id().0;
        let owner = request.owner;
        let dir = dir.display();
        written.cluster = Some(cluster);
        let text = format!(
            "{written}
Cluster id: {cluster}
{COMPARE}

Next steps:
  Send the file to {owner}, and tell them the fingerprint over another channel:
    quorate client add {name} {file} --allow rw:PREFIX --admin-key keys/admin.key
  When that is executed:
    quorate client join {name} --id N --dir {dir}
If {name} exists already, and these keys are to replace its old ones, run this instead:
    quorate client rotate {name} {file} --admin-key keys/admin.key
"
        );
        globals.output().print(&text, &written)
    }
}

impl Join {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let Join { name, id, dir } = self;
        let path = new_client::write_config(&dir, &name, ClientId(id)).map_err(Failure::local)?;
        let cluster = ClusterFile::load(&path.with_file_name("cluster.toml"))?.id().0;
        let binary = binary_name();
        let config = path.display().to_string();
        let text = format!(
            "Wrote the configuration of {name}.\nCluster id: {cluster}\n{COMPARE}\n\
             To test it:\n  {binary} status --config {config}\n"
        );
        globals.output().print(&text, &JoinedClient { name, id, config, cluster })
    }
}

impl NewKeys {
    /// Proposes a change that installs the keys.
    pub fn install(
        self,
        globals: &Globals,
        change: impl FnOnce(Box<ClientRequest>) -> ClientChange,
    ) -> Result<(), Failure> {
        let cluster = globals.config()?.cluster;
        let name = self.name;
        let Some(dir) = self.dir else {
            let file = self.file.expect("required without --dir");
            let request = ClientRequest::load(&file, &cluster.id())?;
            // The fingerprint proves who wrote the file, but its author may have claimed any name.
            if request.name != name {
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
        let mut keys = LocalKeys::new(&dir);
        let plan = |planner: Planner<'_>| {
            planner.change_client(change(Box::new(keys.create(&name, &planner)?)))
        };
        let report = self
            .proposing
            .propose(globals, Box::new(plan))?
            .inspect_err(|error| keys.clean_up_after(error))?;
        if let Some(id) = report.applied().and_then(|applied| applied.clients.first()) {
            return Join { name, id: id.0, dir }.run(globals);
        }
        print_proposal(globals, &report, &cluster)?;
        note!("When it is executed: quorate client join {name} --id ID --dir {}", dir.display());
        Ok(())
    }
}
