//! `quorate client`: the clients of a running cluster.

use super::Failure;
use super::access::CommonArgs;
use super::member::{Signatures, overview};
use clap::{Args, Subcommand, ValueEnum};
use comfy_table::{Table, presets::NOTHING};
use quorate_config::NewClient;
use quorate_core::types::{ClientId, Span, Timestamp};
use quorate_core::wire::Blob;
use quorate_message::{Change, Command as Changes, CommandRefusal, SignedCommand};
use quorate_state::{
    ClientChange, ClientKeys, ClientRecord, Denial, KeyRange, Right, Rights, Touched,
};
use serde_json::json;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

/// Add, change or revoke clients of a running cluster
///
/// Changes require an admin key, or the configuration of a manager client.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate client add billing --dir billing --admin-key admin/keys/admin-0.key
  quorate client list
  quorate client rotate billing --dir billing-2 --admin-key admin/keys/admin-0.key
  quorate client revoke billing --admin-key admin/keys/admin-0.key")]
pub enum Command {
    /// List all clients
    List(ListClients),
    /// Add a client, and write its files
    Add(Add),
    /// Rotate a client's keys, and write its new files
    Rotate(Rotate),
    /// Revoke a client permanently
    Revoke(Revoke),
    /// Replace a client's access rights
    Rights(SetRights),
    /// Check whether a client may read or write a key
    Check(Check),
}

/// List all clients
#[derive(Args)]
pub struct ListClients {
    #[command(flatten)]
    common: CommonArgs,
}

/// Who makes a change, and with which rights.
#[derive(Args)]
struct Authority {
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    signatures: Signatures,
}

/// What a client may do.
#[derive(Args)]
struct RightsArgs {
    /// Grant read (r), write (w) or read-write (rw) access to a key prefix, e.g. rw:billing/; may be
    /// repeated. A new client defaults to rw:, which covers all keys
    #[arg(long = "allow", value_name = "ACCESS:PREFIX", value_parser = parse_right)]
    allowed: Vec<Right>,
    /// Allow the client to add, change and revoke other clients
    #[arg(long)]
    manager: bool,
    /// Rate limit, in writes per second on average
    #[arg(long, value_name = "WRITES")]
    max_rate: Option<NonZeroU32>,
    /// Storage quota in bytes; deletes are always allowed
    #[arg(long, value_name = "BYTES")]
    max_bytes: Option<u64>,
}

fn parse_right(text: &str) -> Result<Right, String> {
    let (access, prefix) =
        text.split_once(':').ok_or("expected ACCESS:PREFIX, e.g. rw:billing/")?;
    let (read, write) = match access {
        "r" => (true, false),
        "w" => (false, true),
        "rw" => (true, true),
        _ => return Err("ACCESS must be r, w or rw, e.g. rw:billing/".into()),
    };
    Ok(Right { keys: KeyRange::prefix(prefix.as_bytes()), read, write })
}

impl RightsArgs {
    fn rights(&self) -> Rights {
        let max_rate = self.max_rate.map(NonZeroU32::get);
        let (is_manager, max_bytes) = (self.manager, self.max_bytes);
        let mut rights = Rights { is_manager, max_rate, max_bytes, ..Rights::default() };
        if !self.allowed.is_empty() {
            rights.keys = self.allowed.clone().into();
        }
        rights
    }
}

/// Add a client, and write its files
///
/// Copy the directory to the client's host, then delete the local copy.
#[derive(Args)]
pub struct Add {
    /// Unique name of the client
    name: String,
    /// Directory for its files
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    rights: RightsArgs,
    #[command(flatten)]
    authority: Authority,
}

/// Rotate a client's keys, and write its new files
///
/// Copy the directory to the client's host, and restart the client with the new files. The previous
/// keys stay valid for the --overlap period.
#[derive(Args)]
pub struct Rotate {
    /// Name of the client
    name: String,
    /// Directory for its new files
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// How long the previous keys stay valid; use 0s if they were compromised
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    overlap: Duration,
    #[command(flatten)]
    authority: Authority,
}

/// Revoke a client permanently
///
/// Its connections are closed, and no further requests from it are executed.
#[derive(Args)]
pub struct Revoke {
    /// Name of the client
    name: String,
    #[command(flatten)]
    authority: Authority,
}

/// Replace a client's access rights
///
/// The new rights take effect with the client's next operation.
#[derive(Args)]
pub struct SetRights {
    /// Name of the client
    name: String,
    #[command(flatten)]
    rights: RightsArgs,
    #[command(flatten)]
    authority: Authority,
}

/// Check whether a client may read or write a key
///
/// Prints the right that grants access, or exits with 1 if access is denied.
#[derive(Args)]
pub struct Check {
    /// Name of the client
    name: String,
    /// Kind of access to check
    access: Access,
    /// The key
    key: String,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Access {
    Read,
    Write,
}

impl Command {
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Command::List(command) => command.run(),
            Command::Add(command) => command.run(),
            Command::Rotate(command) => command.run(),
            Command::Revoke(Revoke { name, authority }) => {
                authority.change(name, ClientChange::Revoke)?;
                authority.report(&format!("revoked {name}"), name)
            }
            Command::Rights(SetRights { name, rights, authority }) => {
                if rights.allowed.is_empty() {
                    let message = "no rights given: this command replaces all rights, so list them with \
                                   --allow, e.g. 'rw:' for all keys";
                    return Err(Failure::usage(message));
                }
                authority.change(name, |id| ClientChange::SetRights(id, rights.rights()))?;
                let rights = describe(&rights.rights());
                authority.report(&format!("{name} has these rights: {rights}"), name)
            }
            Command::Check(command) => command.run(),
        }
    }
}

pub(super) fn ask(common: &CommonArgs) -> Result<Vec<(ClientId, ClientRecord)>, Failure> {
    common.with_client(async |client| client.clients().await.map_err(Failure::from))
}

/// Finds a client that was not revoked.
fn find<'a>(
    clients: &'a [(ClientId, ClientRecord)],
    name: &str,
) -> Result<&'a (ClientId, ClientRecord), Failure> {
    let is_found = |(_, record): &&(ClientId, ClientRecord)| {
        *record.name == *name.as_bytes() && !record.is_revoked
    };
    clients.iter().find(is_found).ok_or_else(|| {
        let message = format!("no client has the name {name:?}: see 'quorate client list'");
        Failure::refused(message)
    })
}

impl Check {
    fn run(&self) -> Result<(), Failure> {
        let Check { name, access, key, common } = self;
        let clients = ask(common)?;
        let (_, record) = find(&clients, name)?;
        let is_written = *access == Access::Write;
        let touched = Touched { keys: KeyRange::single(key.as_bytes()), is_written };
        if !record.rights.allow(&touched) {
            return Err(Failure::refused(Denial::Forbidden {
                keys: touched.keys,
                is_write: is_written,
            }));
        }
        let decides = |right: &&Right| {
            right.keys.contains(key.as_bytes()) && if is_written { right.write } else { right.read }
        };
        let right = record.rights.keys.iter().find(decides).map(describe_right);
        let right = right.unwrap_or_default();
        let text = format!("allowed by the right {right}\n");
        common.output().print(&text, &json!({ "allowed": true, "right": right }))
    }
}

impl ListClients {
    fn run(&self) -> Result<(), Failure> {
        let clients = ask(&self.common)?;
        let json = json!({ "clients": clients.iter().map(to_json).collect::<Vec<_>>() });
        self.common.output().print(&format!("{}\n", table(&clients)), &json)
    }
}

impl Add {
    fn run(&self) -> Result<(), Failure> {
        let Add { name, dir, authority, .. } = self;
        let new = authority.create_files(dir, name)?;
        let (signing, tls) = new.public_keys();
        let keys = vec![ClientKeys { signing, tls, until: None }].into();
        let (name_bytes, rights) = (name.as_str().into(), self.rights.rights());
        let record = ClientRecord { name: name_bytes, keys, rights, is_revoked: false };
        let id = authority.submit(ClientChange::Add(record))?;
        authority.finish(&new, id, name)
    }
}

impl Rotate {
    fn run(&self) -> Result<(), Failure> {
        let Rotate { name, dir, overlap, authority } = self;
        let new = authority.create_files(dir, name)?;
        let (signing, tls) = new.public_keys();
        let overlap = Span::from(*overlap);
        let id =
            authority.change(name, |id| ClientChange::ReplaceKeys(id, signing, tls, overlap))?;
        authority.finish(&new, id, name)
    }
}

impl Authority {
    fn create_files(&self, dir: &std::path::Path, name: &str) -> Result<NewClient, Failure> {
        let cluster = self.common.config()?.cluster;
        NewClient::create(dir, name, &cluster).map_err(Failure::local)
    }

    /// Writes the configuration of a client whose keys the cluster has accepted.
    fn finish(&self, new: &NewClient, id: ClientId, name: &str) -> Result<(), Failure> {
        let path = new.write_config(id).map_err(Failure::local)?;
        let text = format!(
            "Wrote the files of {name}.\n\nNext steps:\n  Copy the directory to the client's host, \
             then delete the local copy.\n  Test it on that host:\n    quorate status --config {}",
            path.display()
        );
        self.report(&text, name)
    }

    fn report(&self, text: &str, name: &str) -> Result<(), Failure> {
        self.common.output().print(&format!("{text}\n"), &json!({ "client": name }))
    }

    /// Makes a change of the client with this name. Returns its ID.
    fn change(
        &self,
        name: &str,
        change: impl Fn(ClientId) -> ClientChange,
    ) -> Result<ClientId, Failure> {
        let clients = ask(&self.common)?;
        let (id, _) = find(&clients, name)?;
        self.submit(change(*id))
    }

    /// Submits a change. Returns the changed client.
    fn submit(&self, change: ClientChange) -> Result<ClientId, Failure> {
        let cluster = self.common.config()?.cluster.id();
        self.common.with_client(async |client| {
            loop {
                let after = overview(client).await?.last_command;
                let changes = vec![Change::Client(change.clone())].into();
                let command = Changes { after, changes };
                let signatures = self.signatures.sign(&command, &cluster)?;
                let signed = SignedCommand { command, signatures: signatures.into() };
                match client.command(&signed).await? {
                    Ok(overview) => {
                        let changed = overview.clients.first().copied();
                        return changed.ok_or_else(|| Failure::local("the cluster reported no changed client: check 'quorate client list'"));
                    }
                    // Another administrator was faster, or another client submitted a copy of this command.
                    Err(CommandRefusal::Outdated) => {
                        let clients = client.clients().await?;
                        if let Some((id, _)) =
                            clients.iter().find(|client| is_made(&change, client))
                        {
                            return Ok(*id);
                        }
                    }
                    Err(refusal) => return Err(Failure::refused(refusal)),
                }
            }
        })
    }
}

/// Whether a client is as a change would leave it.
fn is_made(change: &ClientChange, (id, record): &(ClientId, ClientRecord)) -> bool {
    let signs_with = |key| record.keys.first().is_some_and(|keys| keys.signing == key);
    match change {
        ClientChange::Add(new) => new.keys.first().is_some_and(|keys| signs_with(keys.signing)),
        ClientChange::ReplaceKeys(client, signing, ..) => id == client && signs_with(*signing),
        ClientChange::SetRights(client, rights) => id == client && record.rights == *rights,
        ClientChange::Revoke(client) => id == client && record.is_revoked,
    }
}

/// Describes rights in the form of `--allow`.
fn describe(rights: &Rights) -> String {
    let manager = rights.is_manager.then(|| "manager".to_string());
    let rate = rights.max_rate.map(|rate| format!("{rate}/s"));
    let bytes = rights.max_bytes.map(|bytes| format!("{bytes}B"));
    let all = rights.keys.iter().map(describe_right).chain(manager).chain(rate).chain(bytes);
    let all: Vec<String> = all.collect();
    all.join(" ")
}

fn describe_right(right: &Right) -> String {
    let access = match (right.read, right.write) {
        (true, true) => "rw",
        (true, false) => "r",
        _ => "w",
    };
    format!("{access}:{}", text(&right.keys.from))
}

fn text(bytes: &Blob) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn table(clients: &[(ClientId, ClientRecord)]) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(["CLIENT", "NAME", "RIGHTS", "KEY"]);
    for (id, record) in clients {
        let key = record.keys.first().map_or_else(|| "-".into(), |keys| keys.signing.to_string());
        let rights = if record.is_revoked { "revoked".into() } else { describe(&record.rights) };
        table.add_row([id.to_string(), text(&record.name), rights, key]);
    }
    table
}

fn to_json((id, record): &(ClientId, ClientRecord)) -> serde_json::Value {
    let until = |until: Timestamp| until.0 / 1_000;
    let keys = record.keys.iter().map(|keys| {
        json!({
            "key": keys.signing.to_string(),
            "tls_key": keys.tls.to_string(),
            "valid_until_ms": keys.until.map(until),
        })
    });
    json!({
        "id": id.0,
        "name": text(&record.name),
        "is_revoked": record.is_revoked,
        "is_manager": record.rights.is_manager,
        "max_rate": record.rights.max_rate,
        "max_bytes": record.rights.max_bytes,
        "rights": record.rights.keys.iter().map(describe_right).collect::<Vec<_>>(),
        "keys": keys.collect::<Vec<_>>(),
    })
}
