//! Creates and signs a party file.

use crate::cluster::request_files::{Fingerprint, NewRequest};
use crate::cluster::rights::RightsArgs;
use crate::globals::Globals;
use crate::{Failure, binary_name, files};
use clap::Args;
use quorate_admin::founding::load_party;
use quorate_admin::governance::AdminKey;
use quorate_config::founding::{PartyOptions, new_party};
use quorate_config::party::default_grants;
use quorate_core::crypto::PublicKey;
use quorate_core::name::Name;
use quorate_message::describe;
use serde::Serialize;
use std::path::PathBuf;

/// Create a party's private keys, and its public party file
///
/// Run this on the host of the party's replica. The command writes NAME.party, which has the public
/// keys to send to the other parties, to the current directory. It never overwrites a key, and is
/// safe to repeat.
///
/// The command also creates four clients. With the first one, the party talks to the cluster, and
/// unless you pass --allow, it may write under NAME/ (rw:NAME/) and read all keys (r:). The others
/// are NAME-backup (r:), NAME-monitor (none) and NAME-app (rw:NAME/). --max-rate and --max-bytes
/// apply to each of the four.
#[derive(Args)]
#[command(mut_arg("allow", |allow| allow.required(false)))]
#[command(after_help = "Examples:
  quorate party new acme --address q.acme.example:7100 --dir /etc/quorate")]
pub struct New {
    /// Name of the party, and of its replica, administrator and first client
    name: Name,
    /// Address of the party's replica, as host:port
    #[arg(long)]
    address: String,
    /// Directory for the party's keys and configuration
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    rights: RightsArgs,
    /// Use an existing admin key, which is on another machine or in ssh-agent, instead of creating
    /// one; pass the fingerprint that 'quorate party new-key' printed
    #[arg(long, value_name = "KEY")]
    admin_public_key: Option<PublicKey>,
    /// Create only the first client, as a party must that joins a running cluster; it gets the
    /// others with 'quorate party add-clients' afterwards
    #[arg(long)]
    first_client_only: bool,
}

/// Sign a party file with an admin key that is kept on another machine
#[derive(Args)]
#[command(after_help = "Examples:
  quorate party sign acme.party --admin-key keys/admin.key")]
pub struct Sign {
    /// The party file; the signature is added to it
    file: PathBuf,
    /// Private admin key, or the .pub file of a key in ssh-agent
    #[arg(long, value_name = "FILE")]
    admin_key: PathBuf,
    #[command(flatten)]
    fingerprint: Fingerprint,
}

#[derive(Serialize)]
struct SignedParty {
    file: String,
    fingerprint: String,
}

impl New {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let New { name, address, dir, rights, admin_public_key, first_client_only } = self;
        let file = format!("{name}.party");
        let options = PartyOptions {
            directory: dir.clone(),
            allow: if rights.allow.is_empty() { default_grants(&name) } else { rights.grants()? },
            max_rate: rights.max_rate,
            max_bytes: rights.max_bytes.map(|size| size.0),
            admin_key: admin_public_key,
            has_further_clients: !first_client_only,
            name,
            address,
        };
        let party = new_party(&options, file.as_ref())?;
        let written = NewRequest::new(&file, party.founder().fingerprint(), &dir);
        let binary = binary_name();
        let dir = dir.display();
        let mut text = format!("{written}\nNext steps:\n");
        if !party.is_complete() {
            text += "  On the machine with the admin key:\n";
            text +=
                &format!("    quorate party sign {file} --admin-key ~/quorate/keys/admin.key\n");
        }
        text += &format!(
            "  Send {file} to the other parties. With the files of all parties:
    {binary} party assemble *.party --name CLUSTER --dir ~/quorate/config
  Then, on this host, with a copy of the resulting file:
    {binary} party join cluster.toml --dir {dir}
"
        );
        if first_client_only {
            text += "  To join a running cluster instead, tell each party the fingerprint, and let one run:\n";
            text += &format!("    quorate party add {file} --admin-key keys/admin.key\n");
        }
        globals.output().print(&text, &written)
    }
}

impl Sign {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let file = self.file.display().to_string();
        let party = load_party(&self.file)?;
        let key = AdminKey::load(&self.admin_key)?;
        let other_key = || {
            Failure::usage(format!(
                "{file} lists another admin key: pass the key whose public key was given to \
                 'quorate party new'"
            ))
        };
        if key.public() != party.founder().admin_key {
            return Err(other_key());
        }
        let fingerprint = party.founder().fingerprint().to_string();
        let fields = party.founder().fields();
        let fields = fields.iter().map(|(name, value)| format!("  {name} = {value}\n"));
        let further = party.founder().further_clients()?.into_iter().map(|client| {
            format!("  So the client {} {}\n", client.name, describe::rights(&client.rights()))
        });
        let lines = String::from_iter(fields.chain(further));
        let shown = format!("{file}:\n{lines}Fingerprint: {fingerprint}");
        self.fingerprint.confirm(&shown, &fingerprint)?;
        let party = key.sign(|signer| party.signed_by_admin(signer))?.ok_or_else(other_key)?;
        files::replace(&self.file, party.to_text().as_bytes())?;
        let text = format!("Signed {file}. Send it to the other parties.\n");
        globals.output().print(&text, &SignedParty { file, fingerprint })
    }
}
