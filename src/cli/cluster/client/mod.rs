//! `quorate client`: the clients of a running cluster.

pub mod keys;
mod list;

use super::proposing::{Proposing, with_submitter};
use super::rights::{RightsArgs, RightsEdit};
use crate::Failure;
use crate::globals::Globals;
use clap::{Subcommand, ValueEnum};
use quorate_admin::governance::clients;
use quorate_config::AccessGrant;
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Span};
use quorate_message::ClientChange;
use quorate_receipt::Encoding;
use quorate_state::ClientRecord;
use serde::Serialize;

/// Add, change or revoke clients of a running cluster
///
/// A client is a named identity with its own private keys and access rights, and is usually owned
/// by a party. Every change to a client is made through a proposal (see 'quorate proposal'), except
/// that a client may revoke itself.
#[derive(Subcommand)]
pub enum Command {
    /// List all clients
    ///
    /// A client that may read all keys also sees how much space the clients and parties use.
    #[command(after_help = "Examples:
  quorate client list")]
    List,
    /// Create a client's private keys and configuration on its own host, and a request file for its
    /// owner
    ///
    /// Writes NAME.request, which has the client's public keys, to the current directory. The party
    /// that owns the client then passes this file to 'quorate client add', or to 'quorate client
    /// rotate' if the client exists. No key is ever overwritten.
    #[command(after_help = "Examples:
  quorate client new billing --owner acme --dir /etc/quorate
  quorate client new billing --owner acme --cluster cluster.toml --dir billing")]
    New(keys::New),
    /// Propose to add a client; only the party that owns it can do this
    #[command(after_help = "Examples:
  quorate client add billing billing.request --allow rw:acme/billing/ --max-bytes 1GiB \\
      --admin-key keys/admin.key
  quorate client add trial --dir trial --allow rw: --admin-key=keys/admin-{acme,bolt,cora}.key")]
    Add {
        /// Name of the client
        name: Name,
        #[command(flatten)]
        rights: RightsArgs,
        #[command(flatten)]
        keys: keys::NewKeys,
    },
    /// Replace a client's keys; needs only the approval of its owner
    ///
    /// Only the party that owns the client can replace its keys. Restart the client with its new
    /// files before the --overlap period ends, because the previous keys then stop working.
    #[command(after_help = "Examples:
  quorate client rotate billing billing.request --admin-key keys/admin.key
  quorate client rotate acme-backup,acme-monitor --dir . --admin-key keys/admin.key")]
    Rotate {
        /// Name of the client; with --dir, you can list several
        #[arg(value_name = "NAME,...", value_delimiter = ',', required = true, num_args = 1, action = clap::ArgAction::Set)]
        names: Vec<Name>,
        /// How long the previous keys stay valid; use 0s if they were compromised
        #[arg(long, value_name = "DURATION", default_value = "1h")]
        overlap: Span,
        #[command(flatten)]
        keys: keys::NewKeys,
    },
    /// Revoke a client permanently
    ///
    /// The client's connections are closed, and its name cannot be used again. The party that owns
    /// the client can revoke it without the approval of other parties, and a client can revoke
    /// itself without an admin key.
    #[command(after_help = "Examples:
  quorate client revoke billing --admin-key keys/admin.key")]
    Revoke {
        /// Name of the client
        name: Name,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Propose to change the rights or limits of a client
    ///
    /// Use --add, --remove, --max-rate or --max-bytes to change one right or limit and keep the
    /// rest. In contrast, --allow replaces all of the client's rights, and also removes any limit
    /// that you do not specify again. The new rights take effect with the client's next operation.
    #[command(after_help = "Examples:
  quorate client rights billing --add rw:invoices/ --admin-key keys/admin.key
  quorate client rights billing --allow r: --max-rate 100 --admin-key keys/admin.key")]
    Rights {
        /// Name of the client
        name: Name,
        #[command(flatten)]
        rights: RightsEdit,
        #[command(flatten)]
        proposing: Proposing,
    },
    /// Check whether a client may read or write a key
    ///
    /// Prints the right that grants access, or exits with 1 if access is denied.
    #[command(after_help = "Examples:
  quorate client check billing write acme/billing/7")]
    Check {
        /// Name of the client
        name: Name,
        /// Kind of access to check
        access: Access,
        /// The key
        key: String,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Access {
    Read,
    Write,
}

#[derive(Serialize)]
struct Allowed {
    allowed: bool,
    right: String,
}

#[derive(Serialize)]
struct Revoked {
    name: Name,
}

impl Command {
    pub fn run(self, globals: &Globals, encoding: Encoding) -> Result<(), Failure> {
        match self {
            Command::List => list::run(globals, encoding),
            Command::New(command) => command.run(globals),
            Command::Add { name, keys, rights } => {
                let rights = rights.rights()?;
                keys.install(globals, &name, false, |request| ClientChange::Add { request, rights })
            }
            Command::Rotate { names, keys, overlap } => {
                let rotate = |request| ClientChange::Rotate { request, overlap };
                names.iter().try_for_each(|name| keys.clone().install(globals, name, true, rotate))
            }
            Command::Revoke { name, proposing } => revoke(globals, name, proposing),
            Command::Rights { name, rights, proposing } => {
                let (_, record) = find(globals, &name)?;
                let to = rights.apply_to(&record.rights)?;
                let change = ClientChange::SetRights { name, from: record.rights, to };
                proposing.run(globals, |planner| planner.change_client(change))
            }
            Command::Check { name, access, key } => {
                let (_, record) = find(globals, &name)?;
                let is_write = access == Access::Write;
                let right = clients::deciding_right(&record.rights, key.as_bytes(), is_write);
                let right = AccessGrant::describe(right.map_err(Failure::refused)?);
                let text = format!("allowed by the right {right}\n");
                globals.output().print(&text, &Allowed { allowed: true, right })
            }
        }
    }
}

fn find(globals: &Globals, name: &Name) -> Result<(ClientId, ClientRecord), Failure> {
    globals.with_client(async |client| Ok(clients::find(client, name).await?))
}

fn revoke(globals: &Globals, name: Name, proposing: Proposing) -> Result<(), Failure> {
    let (id, record) = find(globals, &name)?;
    let change = clients::revocation(&name, record)?;
    if proposing.has_admin() || id != globals.with_client(async |client| Ok(client.id()))? {
        return proposing.run(globals, |planner| planner.change_client(change));
    }
    with_submitter(globals, async |submitter| Ok(submitter.revoke_self(name.clone()).await?))?;
    globals.output().print(&format!("Revoked {name}.\n"), &Revoked { name })
}
