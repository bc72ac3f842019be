//! Creates and replaces the key with which a party approves proposals.

use crate::cluster::proposing::Proposing;
use crate::cluster::request_files::{NewRequest, confirm, require_writable};
use crate::globals::Globals;
use crate::{Failure, files};
use clap::Args;
use quorate_admin::governance::{AdminKey, PublicFile};
use quorate_core::name::Name;
use quorate_message::AdminRequest;
use std::path::{Path, PathBuf};

/// Create an admin key on its own, without the keys of a replica or a client
///
/// Use this command to keep the admin key away from the replica's host, to rotate the key, or to
/// join as a party that runs no replica.
///
/// The command writes the private key to DIR/keys/admin.key, and the public file NAME.admin to the
/// current directory. The fingerprint that it prints is the public key itself. With --ssh-key, it
/// uses an existing key in ssh-agent instead, which may be on a hardware token.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate party new-key echo --dir vault
  quorate party new-key echo --ssh-key quorate-admin.pub")]
pub struct NewKey {
    /// Name of the party
    name: Name,
    /// Directory for the admin key
    #[arg(long, value_name = "DIR", required_unless_present = "ssh_key")]
    dir: Option<PathBuf>,
    /// The .pub file of an ssh-ed25519 key in ssh-agent; do not use that key for logins
    #[arg(long, value_name = "FILE", conflicts_with = "dir")]
    ssh_key: Option<PathBuf>,
}

impl NewKey {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let NewKey { name, dir, ssh_key } = self;
        let file = format!("{name}.admin");
        require_writable(&file)?;
        let (written, request) = if let Some(path) = ssh_key {
            let key = AdminKey::in_agent(&path)?;
            let request = key.sign(|signer| AdminRequest::new(name.clone(), signer))?;
            (NewRequest::of_agent(&file, request.key), request)
        } else {
            let dir = dir.expect("clap requires one of the two");
            let request = quorate_config::init_admin(&dir, name.clone()).map_err(Failure::local)?;
            (NewRequest::new(&file, request.key, &dir), request)
        };
        files::replace(file.as_ref(), request.to_text().as_bytes())?;
        let key = request.key;
        let text = format!(
            "{written}
Next steps:
  If {name} is new and will run a replica, run this on the replica's host:
    quorate party new {name} --address HOST:7100 --dir /etc/quorate --admin-public-key {key}
  If {name} is new and will run none, tell the parties the fingerprint. One of them runs:
    quorate party add {file} --admin-key keys/admin.key
  If {name} is already a party, replace its key, and sign with the current one:
    quorate party rotate {file} --admin-key keys/admin.key
"
        );
        globals.output().print(&text, &written)
    }
}

/// Propose to replace your own admin key; sign with the current one
#[derive(Args)]
#[command(after_help = "Examples:
  quorate party rotate acme.admin --admin-key keys/admin.key")]
pub struct Rotate {
    /// The NAME.admin file of the new key, from running 'quorate party new-key' with your party's
    /// name
    file: PathBuf,
    /// The fingerprint that 'quorate party new-key' printed; if omitted, the command asks you to
    /// confirm the fingerprint
    #[arg(long)]
    fingerprint: Option<String>,
    #[command(flatten)]
    proposing: Proposing,
}

impl Rotate {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let request = load_confirmed_key(globals, &self.file, self.fingerprint.as_deref())?;
        self.proposing.run(globals, |planner| planner.rotate_admin(request))
    }
}

pub(super) fn load_confirmed_key(
    globals: &Globals,
    file: &Path,
    fingerprint: Option<&str>,
) -> Result<AdminRequest, Failure> {
    let request = AdminRequest::load(file, &globals.config()?.cluster.id())?;
    let shown = format!("administrator {}; fingerprint {}", request.name, request.key);
    confirm(&shown, request.key, "fingerprint", fingerprint)?;
    Ok(request)
}
