//! `quorate admin`: the administrators, who approve changes.

use super::proposing::{Approvals, Proposing, query_overview};
use super::requests::{NewRequest, confirm, require_writable};
use crate::globals::Globals;
use crate::{Failure, files};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::governance::{AdminKey, PublicFile};
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_message::AdminRequest;
use serde::Serialize;
use std::fmt;
use std::path::{Path, PathBuf};

/// List, add or remove the administrators, who approve changes
#[derive(Subcommand)]
pub enum Command {
    /// List the administrators, and how many must approve a change
    #[command(after_help = "Examples:
  quorate admin list")]
    List,
    /// Create a private admin key, and its public request
    ///
    /// Writes DIR/keys/admin.key, and NAME.admin to the current directory. The fingerprint is the
    /// public key. With --ssh-key, it uses a key in ssh-agent instead, which may be on a hardware
    /// token.
    #[command(after_help = "Examples:
  quorate admin new echo --dir vault
  quorate admin new echo --ssh-key quorate-admin.pub")]
    New {
        /// Name of the administrator
        name: Name,
        /// Directory for its key
        #[arg(long, value_name = "DIR", required_unless_present = "ssh_key")]
        dir: Option<PathBuf>,
        /// The .pub file of an ssh-ed25519 key in ssh-agent; do not use that key for logins
        #[arg(long, value_name = "FILE", conflicts_with = "dir")]
        ssh_key: Option<PathBuf>,
    },
    /// Propose to add administrators
    #[command(after_help = "Examples:
  quorate admin add echo.admin --admin-key keys/admin.key")]
    Add(Add),
    /// Propose to replace an administrator with new ones, and to revoke all its clients
    ///
    /// Its replica stays a member. 'quorate party replace' replaces both.
    #[command(after_help = "Examples:
  quorate admin replace dune echo.admin --admin-key keys/admin.key")]
    Replace {
        /// Name of the administrator that leaves
        name: Name,
        #[command(flatten)]
        new: Add,
    },
    /// Propose to remove administrators, and to revoke all their clients
    ///
    /// Their replicas stay members. 'quorate party remove' removes both.
    #[command(after_help = "Examples:
  quorate admin remove echo --admin-key keys/admin.key")]
    Remove {
        /// Their names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<Name>,
        #[command(flatten)]
        approvals: Approvals,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Propose to replace your own admin key; sign with the current one
    #[command(after_help = "Examples:
  quorate admin rotate acme.admin --admin-key keys/admin.key")]
    Rotate {
        /// The request for the next key, from 'quorate admin new' with your name
        file: PathBuf,
        /// The fingerprint that 'quorate admin new' printed; without it, the command asks
        #[arg(long)]
        fingerprint: Option<String>,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Propose how many administrators must approve a change
    #[command(after_help = "Examples:
  quorate admin approvals 4 --admin-key keys/admin.key")]
    Approvals {
        /// Fewer than a quorum, or all administrators, requires --force
        #[arg(value_name = "N")]
        count: u16,
        #[command(flatten)]
        proposing: Proposing,
    },
}

#[derive(Args)]
pub struct Add {
    /// The requests of the new administrators, from 'quorate admin new'
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// A file's fingerprint, as its author told you; once for each FILE. Without it, the command
    /// asks
    #[arg(long)]
    fingerprint: Vec<String>,
    #[command(flatten)]
    approvals: Approvals,
    #[command(flatten)]
    proposing: Proposing,
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::List => {
                let listed = query_overview(globals)?.admins;
                let admins = listed.iter().map(|(name, key)| Admin { name, key }).collect();
                globals.output().show(&AdminList { admins, approvals: listed.needed })
            }
            Command::New { name, dir, ssh_key } => create(globals, &name, dir, ssh_key),
            Command::Add(new) => new.run(globals, &[]),
            Command::Replace { name, new } => new.run(globals, &[name]),
            Command::Remove { names, approvals, proposing } => proposing
                .run(globals, |planner| planner.change_admins(&names, vec![], approvals.count)),
            Command::Rotate { file, fingerprint, proposing } => {
                let request = load_confirmed(globals, &file, fingerprint.as_deref())?;
                proposing.run(globals, |planner| planner.rotate_admin(request))
            }
            Command::Approvals { count, proposing } => {
                proposing.run(globals, |planner| planner.change_admins(&[], vec![], Some(count)))
            }
        }
    }
}

impl Add {
    fn run(self, globals: &Globals, removed: &[Name]) -> Result<(), Failure> {
        let mut given = self.fingerprint.iter().map(String::as_str);
        let added = self
            .files
            .iter()
            .map(|file| load_confirmed(globals, file, given.next()))
            .collect::<Result<_, _>>()?;
        let approvals = self.approvals.count;
        self.proposing.run(globals, |planner| planner.change_admins(removed, added, approvals))
    }
}

fn load_confirmed(
    globals: &Globals,
    file: &Path,
    fingerprint: Option<&str>,
) -> Result<AdminRequest, Failure> {
    let request = AdminRequest::load(file, &globals.config()?.cluster.id())?;
    let shown = format!("administrator {}; fingerprint {}", request.name, request.key);
    confirm(&shown, request.key, "fingerprint", fingerprint)?;
    Ok(request)
}

fn create(
    globals: &Globals,
    name: &Name,
    dir: Option<PathBuf>,
    ssh_key: Option<PathBuf>,
) -> Result<(), Failure> {
    let file = format!("{name}.admin");
    require_writable(&file)?;
    let (written, request) = if let Some(path) = ssh_key {
        let request =
            AdminKey::in_agent(&path)?.sign(|signer| AdminRequest::new(name.clone(), signer))?;
        (NewRequest::of_agent(&file, request.key), request)
    } else {
        let dir = dir.expect("clap requires one of the two");
        let request = quorate_config::init_admin(&dir, name.clone()).map_err(Failure::local)?;
        (NewRequest::new(&file, request.key, &dir), request)
    };
    files::replace(file.as_ref(), request.to_text().as_bytes())?;
    let text = format!(
        "{written}
Next steps:
  Tell the administrators the fingerprint over another channel. With the file, one of them runs:
    quorate admin add {file} --admin-key FILE
  If {name} is already an administrator, it runs this instead, with its current key:
    quorate admin rotate {file} --admin-key FILE
  For a new party, pass the fingerprint to 'quorate party new {name} --admin-public-key' instead.
"
    );
    globals.output().print(&text, &written)
}

#[derive(Serialize)]
struct AdminList<'a> {
    admins: Vec<Admin<'a>>,
    approvals: u16,
}

#[derive(Serialize)]
struct Admin<'a> {
    name: &'a Name,
    key: &'a PublicKey,
}

impl fmt::Display for AdminList<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AdminList { admins, approvals } = self;
        let mut table = Table::new();
        table.load_style(NOTHING).set_header(["NAME", "KEY"]);
        table.add_rows(admins.iter().map(|admin| [admin.name.to_string(), admin.key.to_string()]));
        writeln!(out, "{approvals} of {} must approve a change\n\n{table}", admins.len())
    }
}
