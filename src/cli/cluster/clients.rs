//! `quorate client`: the clients of a running cluster.

use super::proposal::exchange::{self, PublicFile};
use super::proposal::{Printed, Proposing, carry};
use crate::globals::Globals;
use crate::output::Output;
use crate::{Exit, Failure, files};
use clap::{Args, Subcommand, ValueEnum};
use comfy_table::{Table, presets::NOTHING};
use quorate_client::Error;
use quorate_config::{ClusterFile, new_client};
use quorate_core::crypto::{Ed25519, Scheme};
use quorate_core::name::Name;
use quorate_core::types::{ClientId, Span, Timestamp};
use quorate_core::wire::Blob;
use quorate_message::{
    Change, ClientChange, ClientRequest, Command as ClusterCommand, ProposalStatus, Response,
};
use quorate_state::{ClientRecord, Denial, KeyRange, Owner, Right, Rights, Touched};
use serde_json::json;
use std::cell::Cell;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Add, change or revoke clients of a running cluster
///
/// Each change is a proposal, except that a client may revoke itself.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate client new billing --owner acme --cluster cluster.toml --dir billing
  quorate client add billing.request --allow rw:acme/billing/ --admin-key keys/admin.key
  quorate client join billing --id 4 --dir billing
  quorate client add trial --dir trial --allow rw: --admin-key keys/admin-0.key
  quorate client revoke billing --admin-key keys/admin.key")]
pub enum Command {
    /// List all clients
    List(ListClients),
    /// Create a client's private keys on its own host, and a public request for its owner
    New(New),
    /// Add a client
    Add(Add),
    /// Write the configuration of a client whose request was executed
    Join(Join),
    /// Replace a client's keys; only its owner can, and needs no other approval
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
    common: Globals,
}

/// What a client may do.
#[derive(Args)]
struct RightsArgs {
    /// Grant read (r), write (w) or read-write (rw) access to a key prefix, e.g. rw:billing/; may be
    /// repeated. rw: covers all keys, and none grants nothing
    #[arg(long = "allow", required = true, value_name = "ACCESS:PREFIX", value_parser = parse_right)]
    allowed: Vec<Allowed>,
    /// Rate limit, in writes per second on average
    #[arg(long, value_name = "WRITES")]
    max_rate: Option<NonZeroU32>,
    /// Storage quota in bytes; deletes are always allowed
    #[arg(long, value_name = "BYTES")]
    max_bytes: Option<u64>,
}

/// A value of `--allow`: a right, or `none`.
#[derive(Clone)]
struct Allowed(Option<Right>);

fn parse_right(text: &str) -> Result<Allowed, String> {
    if text == "none" {
        return Ok(Allowed(None));
    }
    let (access, prefix) =
        text.split_once(':').ok_or("expected ACCESS:PREFIX, e.g. rw:billing/, or none")?;
    let (read, write) = match access {
        "r" => (true, false),
        "w" => (false, true),
        "rw" => (true, true),
        _ => return Err("ACCESS must be r, w or rw, e.g. rw:billing/".into()),
    };
    Ok(Allowed(Some(Right { keys: KeyRange::prefix(prefix.as_bytes()), read, write })))
}

impl RightsArgs {
    fn rights(&self) -> Result<Rights, Failure> {
        let RightsArgs { allowed, max_rate, max_bytes } = self;
        if allowed.len() > 1 && allowed.iter().any(|allowed| allowed.0.is_none()) {
            return Err(Failure::usage(
                "--allow none contradicts the other --allow: pass only one of them",
            ));
        }
        let keys = allowed.iter().filter_map(|allowed| allowed.0.clone()).collect();
        let max_rate = max_rate.map(NonZeroU32::get);
        let rights = Rights { keys, max_rate, max_bytes: *max_bytes };
        warn_about_wildcard(&rights);
        rights
            .are_valid()
            .then_some(rights)
            .ok_or_else(|| Failure::usage(quorate_state::ClientRefusal::Rights))
    }
}

pub fn warn_about_wildcard(rights: &Rights) {
    for right in rights.keys.iter().filter(|right| right.keys.from.ends_with(b"*")) {
        note!(
            "WARNING: '*' is no wildcard, so {} covers only keys with a literal '*': omit it",
            describe_right(right)
        );
    }
}

/// Create a client's private keys on its own host, and a public request for its owner
///
/// Writes NAME.request to the current directory. To rotate the keys of a client, use its name and a new --dir.
#[derive(Args)]
pub struct New {
    /// Name of the client
    name: Name,
    /// The party that owns the client [default: the only founding administrator]
    #[arg(long, value_name = "PARTY")]
    owner: Option<Name>,
    /// The cluster file, cluster.toml
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// New directory for its keys and configuration
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

/// Write the configuration of a client whose request was executed
#[derive(Args)]
pub struct Join {
    /// Name of the client
    name: Name,
    /// Its number, as 'quorate client list' shows it
    #[arg(long, value_name = "N")]
    id: u32,
    /// The directory that was given to 'quorate client new'
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Where a client's new keys come from.
#[derive(Args)]
struct NewKeys {
    /// A file from 'quorate client new'; or, with --dir, the name of the client
    #[arg(value_name = "REQUEST|NAME")]
    request: PathBuf,
    /// For a client that runs on this host: create its keys and configuration in this new directory
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The fingerprint that 'quorate client new' printed; without it, the command asks
    #[arg(long, conflicts_with = "dir")]
    fingerprint: Option<String>,
    #[command(flatten)]
    proposing: Proposing,
}

/// Add a client
///
/// Only the owner that the request names can add it: its party proposes that.
#[derive(Args)]
pub struct Add {
    #[command(flatten)]
    keys: NewKeys,
    #[command(flatten)]
    rights: RightsArgs,
}

/// Replace a client's keys; only its owner can, and needs no other approval
///
/// Restart the client with its new files within the --overlap period.
#[derive(Args)]
pub struct Rotate {
    #[command(flatten)]
    keys: NewKeys,
    /// How long the previous keys stay valid; use 0s if they were compromised
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    overlap: Duration,
}

/// Revoke a client permanently
///
/// Its connections are closed, and its name cannot be used again. Its owner needs no other approval.
#[derive(Args)]
pub struct Revoke {
    /// Name of the client
    name: Name,
    #[command(flatten)]
    proposing: Proposing,
}

/// Replace a client's access rights
///
/// The new rights take effect with the client's next operation.
#[derive(Args)]
pub struct SetRights {
    /// Name of the client
    name: Name,
    #[command(flatten)]
    rights: RightsArgs,
    #[command(flatten)]
    proposing: Proposing,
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
    common: Globals,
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
            Command::New(command) => command.run(),
            Command::Add(Add { keys, rights }) => {
                let rights = rights.rights()?;
                keys.install(|request| ClientChange::Add { request, rights })
            }
            Command::Join(Join { name, id, dir, output }) => {
                join(dir, name, ClientId(*id), *output)
            }
            Command::Rotate(Rotate { keys, overlap }) => keys
                .install(|request| ClientChange::Rotate { request, overlap: Span::from(*overlap) }),
            Command::Revoke(command) => command.run(),
            Command::Rights(SetRights { name, rights, proposing }) => {
                let (to, clients) = (rights.rights()?, ask(&proposing.common)?);
                let from = find(&clients, &name.to_string())?.1.rights.clone();
                change(proposing, None, |_| {
                    Ok(ClientChange::SetRights { name: name.clone(), from, to })
                })
            }
            Command::Check(command) => command.run(),
        }
    }
}

pub fn ask(common: &Globals) -> Result<Vec<(ClientId, ClientRecord)>, Failure> {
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

fn owner_of(name: &Name, party: Option<&Name>) -> Result<Owner, Failure> {
    party.cloned().map(Owner::Party).ok_or_else(|| {
        Failure::usage(format!("{name} needs an owner: name its party with --owner"))
    })
}

impl New {
    fn run(&self) -> Result<(), Failure> {
        let New { name, owner, cluster, dir } = self;
        let file = ClusterFile::load(cluster)?;
        let only = file.admins.names.first().filter(|_| file.admins.names.len() == 1);
        let owner = owner_of(name, owner.as_ref().or(only))?;
        let path = PathBuf::from(format!("{name}.request"));
        let request = new_client::create(dir, name, owner, &file).map_err(Failure::local)?;
        files::replace(&path, request.to_text().as_bytes())?;
        say!("Wrote {}: public keys, signed by their owner.", path.display());
        say!("Fingerprint: {}", request.fingerprint());
        say!("{}", cluster_line(&file));
        say!("The private keys are in {}, and must stay on this host.", dir.join("keys").display());
        say!(
            "\nNext steps:\n  Send the file to {}, and tell them the fingerprint over another channel:",
            request.owner
        );
        say!("    quorate client add {} --allow rw:PREFIX --admin-key FILE", path.display());
        say!(
            "  When that is executed:\n    quorate client join {name} --id N --dir {}",
            dir.display()
        );
        Ok(())
    }
}

/// Anyone who carried the cluster file could have swapped it for that of another cluster.
fn cluster_line(file: &ClusterFile) -> String {
    format!(
        "Cluster id: {}\nCompare this id with the client's owner, over a channel that you trust.",
        file.id().0
    )
}

fn join(dir: &Path, name: &Name, id: ClientId, output: Output) -> Result<(), Failure> {
    let path = new_client::write_config(dir, name, id).map_err(Failure::local)?;
    let file = ClusterFile::load(&path.with_file_name("cluster.toml"))?;
    let path = path.display().to_string();
    let text = format!(
        "Wrote the configuration of {name}.\n{}\nTo test it:\n  quorate status --config {path}\n",
        cluster_line(&file)
    );
    let (name, cluster) = (name.to_string(), file.id().0.to_string());
    output
        .print(&text, &json!({ "client": name, "id": id.0, "config": path, "cluster_id": cluster }))
}

impl NewKeys {
    /// Makes a change that installs the keys.
    fn install(
        &self,
        with: impl FnOnce(Box<ClientRequest>) -> ClientChange,
    ) -> Result<(), Failure> {
        let NewKeys { request: path, dir, fingerprint: given, proposing } = self;
        let file = proposing.common.config()?.cluster;
        let Some(dir) = dir else {
            let request = ClientRequest::load(path)?;
            if !Ed25519.verify_all(&request.checks(&file.id())) {
                return Err(exchange::forged(path));
            }
            let (owner, fingerprint) = (request.owner.clone(), request.fingerprint());
            let made = with(Box::new(request));
            // Anyone who swapped the file would get the client, and there may be no other approver.
            exchange::confirm(&made.to_string(), fingerprint, "fingerprint", given.as_deref())?;
            return change(proposing, None, |party| match &owner {
                Owner::Party(owner) if party != Some(owner) => Err(Failure::refused(format!(
                    "the request names {owner} as the owner, so only {owner} can propose it, with its --admin-key"
                ))),
                _ => Ok(made),
            });
        };
        let name: Name = path.to_string_lossy().parse().map_err(Failure::usage)?;
        let local = Local { dir, name: &name, is_awaited: Cell::new(false) };
        let mut is_created = false;
        let result = change(proposing, Some(&local), |party| {
            let request = new_client::create(dir, &name, owner_of(&name, party)?, &file)
                .map_err(Failure::local)?;
            is_created = true;
            Ok(with(Box::new(request)))
        });
        // After any other failure, the cluster may have the keys.
        let is_refused = result.as_ref().is_err_and(|failure| failure.exit == Exit::Refused);
        if is_created && is_refused && !local.is_awaited.get() {
            let _ = std::fs::remove_dir_all(dir);
        }
        result
    }
}

impl Revoke {
    fn run(&self) -> Result<(), Failure> {
        let Revoke { name, proposing } = self;
        let (clients, common) = (ask(&proposing.common)?, &proposing.common);
        let (id, record) = find(&clients, &name.to_string())?;
        if record.is_party_client() {
            return Err(Failure::refused(quorate_message::CommandRefusal::PartyClient));
        }
        let revoke = ClientChange::Revoke { name: name.clone(), owner: record.owner.clone() };
        if proposing.has_admin() || *id != common.config()?.id {
            return change(proposing, None, |_| Ok(revoke));
        }
        let command = ClusterCommand::RevokeSelf(name.clone());
        let result = common.with_client(async |client| carry(client, common, command).await)?;
        result.transpose().map_err(Failure::refused)?;
        common.output().print(&format!("Revoked {name}.\n"), &json!({ "client": name.to_string() }))
    }
}

/// A client whose keys this command has created.
struct Local<'a> {
    dir: &'a Path,
    name: &'a Name,
    /// Whether a proposal with its keys is open. A blocked one can still install them.
    is_awaited: Cell<bool>,
}

/// Proposes a change. `make` gets the proposer, if there is one.
///
/// If it is executed and `local` names the directory of the client, writes the configuration there.
fn change(
    proposing: &Proposing,
    local: Option<&Local<'_>>,
    make: impl FnOnce(Option<&Name>) -> Result<ClientChange, Failure>,
) -> Result<(), Failure> {
    let (common, output) = (&proposing.common, proposing.common.output());
    let view =
        proposing.propose(|context| Ok(vec![Change::Client(make(Some(context.proposer))?)]))?;
    if let Some(local) = local {
        local.is_awaited.set(view.status.as_ref().is_some_and(ProposalStatus::is_open));
    }
    let view = view.require_success()?;
    match (&view.status, local) {
        (Some(ProposalStatus::Executed(applied)), Some(Local { dir, name, .. }))
            if !applied.clients.is_empty() =>
        {
            join(dir, name, applied.clients[0], output)
        }
        (Some(ProposalStatus::Open), Some(Local { dir, name, .. })) => {
            view.print(&common.config()?.cluster, output)?;
            note!(
                "When it is executed: quorate client join {name} --id ID --dir {}",
                dir.display()
            );
            Ok(())
        }
        _ => view.print(&common.config()?.cluster, output),
    }
}

/// Describes rights in the form of `--allow`.
fn describe(rights: &Rights) -> String {
    let rate = rights.max_rate.map(|rate| format!("{rate}/s"));
    let bytes = rights.max_bytes.map(|bytes| format!("{bytes}B"));
    let none = rights.keys.is_empty().then(|| "none".into());
    let all = rights.keys.iter().map(describe_right).chain(none).chain(rate).chain(bytes);
    let all: Vec<String> = all.collect();
    all.join(" ")
}

fn describe_right(right: &Right) -> String {
    let is_prefix = right.keys == KeyRange::prefix(&right.keys.from);
    let access = match (right.read, right.write) {
        (true, true) if is_prefix => "rw",
        (true, false) if is_prefix => "r",
        (false, true) if is_prefix => "w",
        // `--allow` cannot express it, but a proposal or a manager can.
        _ => return format!("({})", quorate_message::describe::right(right)),
    };
    format!("{access}:{}", text(&right.keys.from))
}

fn text(bytes: &Blob) -> String {
    bytes.escape_ascii().to_string()
}

/// One line for each key that may sign for a client.
fn describe_keys(record: &ClientRecord) -> String {
    let lines = record.keys.iter().enumerate().map(|(index, keys)| match keys.until {
        Some(end) => format!("{} until {}", keys.signing, end.to_string()),
        None if index == 0 => keys.signing.to_string(),
        // A restore has kept it (RS-5).
        None => format!("{} until the next rotation", keys.signing),
    });
    if record.keys.is_empty() { "-".into() } else { lines.collect::<Vec<_>>().join("\n") }
}

fn table(clients: &[(ClientId, ClientRecord)]) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(["CLIENT", "NAME", "OWNER", "RIGHTS", "KEYS"]);
    for (id, record) in clients {
        let keys = describe_keys(record);
        let rights = if record.is_revoked { "revoked".into() } else { describe(&record.rights) };
        table.add_row([id.to_string(), text(&record.name), record.owner.to_string(), rights, keys]);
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
        "owner": record.owner.to_string(),
        "max_rate": record.rights.max_rate,
        "max_bytes": record.rights.max_bytes,
        "rights": record.rights.keys.iter().map(describe_right).collect::<Vec<_>>(),
        "keys": keys.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_every_key_with_its_end() {
        let key = |seed| quorate_core::crypto::SecretKey::from_seed(&[seed; 32]).public();
        let keys = [(0, None), (1, Some(Timestamp(4_102_444_800_000_000))), (2, None)].map(
            |(seed, until)| quorate_state::ClientKeys { signing: key(seed), tls: key(9), until },
        );
        let record = ClientRecord { keys: keys.to_vec().into(), ..ClientRecord::default() };
        let shown = table(&[(ClientId(0), record)]).to_string();
        for (seed, end) in [(0, ""), (1, " until 2100-01-01"), (2, " until the next rotation")] {
            assert!(shown.contains(&format!("{}{end}", key(seed))), "{shown}");
        }
    }

    #[test]
    fn range_is_not_shown_as_prefix() {
        let right = |keys| describe_right(&Right { keys, read: true, write: true });
        assert_eq!(right(KeyRange::prefix(b"dune/")), "rw:dune/");
        let open = KeyRange { from: "dune/".into(), until: None };
        assert_eq!(right(open), "(read and write all keys from \"dune/\" on)");
    }
}
