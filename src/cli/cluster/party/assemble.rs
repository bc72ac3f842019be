//! `quorate party assemble`: builds the cluster file from party files.

use crate::cluster::init::NewCluster;
use crate::globals::Globals;
use crate::{Failure, binary_name};
use clap::Args;
use quorate_admin::founding::{Terms, load_party};
use quorate_config::founding::{assemble, publish};
use quorate_message::Parameters;
use std::path::{Path, PathBuf};

/// Build the cluster file from the files of all parties
///
/// Writes DIR/cluster.toml, which contains no secrets. Anyone can run this, and gets the same bytes
/// from the same party files and protocol version.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate party assemble *.party --name trade --dir out")]
pub struct Assemble {
    /// Party files from 'quorate party new', one for each party
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Name of the cluster
    #[arg(long)]
    name: String,
    #[command(flatten)]
    new: NewCluster,
    /// Number of parties that must approve a proposal [default: a quorum, e.g. 3 of 4]
    #[arg(long, value_name = "N")]
    approvals: Option<u16>,
}

impl Assemble {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let Assemble { files, name, new, approvals } = self;
        let parties = files.iter().map(load_party).collect::<Result<Vec<_>, _>>()?;
        let file = assemble(&name, &parties, approvals, Parameters::recommended().with(&new.set))?;
        let path = publish(&new.dir, &file)?;
        let terms = Terms::new(file);
        globals.output().print(&format!("{terms}\n{}", describe_published(&path)), &terms)
    }
}

fn describe_published(cluster: &Path) -> String {
    let binary = binary_name();
    let cluster = cluster.display();
    format!(
        "Wrote {cluster}. It contains no secrets.\n\n\
         Next step, for each party on its own host, with the path of its copy:\n  {binary} party join {cluster} --dir /etc/quorate\n"
    )
}
