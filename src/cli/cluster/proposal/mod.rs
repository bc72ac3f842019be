//! `quorate proposal`: the changes that wait for administrators, and their votes.

mod checks;
pub mod exchange;
mod proposing;

pub use proposing::{Context, Proposing};

use crate::globals::{Globals, parse_timeout};
use crate::output::Output;
use crate::{Failure, files};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets::NOTHING};
use exchange::PublicFile;
use quorate_admin::governance::{ProposalReport, QueryError, fetch, fetch_all, overview};
use quorate_client::{Client, Error};
use quorate_config::{ClusterFile, keys};
use quorate_core::crypto::{Ed25519, Scheme};
use quorate_message::proposal::KEPT_PROPOSALS;
use quorate_message::{
    Change, ClientChange, Command as ClusterCommand, CommandRefusal, Overview, Proposal,
    ProposalId, ProposalStatus, Response, SignedProposal, Verdict,
};
use quorate_state::Owner;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often a command without a reply checks whether its client is still listed.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// List, show, approve or withdraw proposed changes
///
/// The commands 'member', 'client' and 'party' create proposals. A proposal is executed as soon as enough
/// administrators have approved it.
#[derive(Subcommand)]
#[command(after_help = "Examples:
  quorate proposal list
  quorate proposal show acme/7
  quorate proposal approve acme/7 --admin-key keys/admin.key
  quorate proposal show acme/7 --save change
  quorate proposal approve change --cluster cluster.toml --admin-key admin.key
  quorate proposal submit change")]
pub enum Command {
    /// List the open proposals
    List(ListProposals),
    /// Show a proposal, and who has approved it
    Show(Show),
    /// Approve a proposal
    ///
    /// Shows the proposal and asks before it signs, unless --digest is given. With a file, it contacts no
    /// replica, and adds the approval to the file.
    Approve(Approve),
    /// Withdraw your own proposal, or your approval of another one
    ///
    /// This is final. With a file, it contacts no replica, and adds the withdrawal to the file.
    Withdraw(Voting),
    /// Send the votes in a file to the cluster; needs no admin key
    Submit(Submit),
}

#[derive(Args)]
pub struct ListProposals {
    /// Include the closed proposals that the cluster still keeps
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    common: Globals,
}

/// A proposal in the cluster, or in a file.
#[derive(Args)]
struct Source {
    /// Id of a proposal, e.g. acme/7, or a file that --save wrote
    #[arg(value_name = "ID|FILE")]
    proposal: PathBuf,
    /// The cluster file; for a FILE on a machine without a client
    #[arg(long, value_name = "FILE")]
    cluster: Option<PathBuf>,
    /// Client configuration file
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,
    /// Timeout, e.g. 500ms or 1m [default: from the configuration file]
    #[arg(long, value_name = "TIME", value_parser = parse_timeout)]
    timeout: Option<Duration>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

#[derive(Args)]
pub struct Show {
    #[command(flatten)]
    source: Source,
    /// Write the proposal with its votes to this file, for an administrator without a connection
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

#[derive(Args)]
pub struct Voting {
    #[command(flatten)]
    source: Source,
    /// Private admin key
    #[arg(long, value_name = "FILE")]
    admin_key: PathBuf,
}

#[derive(Args)]
pub struct Approve {
    #[command(flatten)]
    voting: Voting,
    /// The digest that 'quorate proposal show' printed; only that proposal is signed
    #[arg(long)]
    digest: Option<String>,
    /// Approve the change even if the cluster could lose its quorum
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub struct Submit {
    /// A file that --save wrote
    file: PathBuf,
    /// Submit the change even if the cluster could lose its quorum
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: Globals,
}

impl Command {
    pub fn run(&self) -> Result<(), Failure> {
        match self {
            Command::List(command) => command.run(),
            Command::Show(command) => command.run(),
            Command::Approve(command) => command.run(),
            Command::Withdraw(voting) => {
                let (file, signed, _) = voting.source.load()?;
                voting.vote(signed, Verdict::Withdraw, &file, true)
            }
            Command::Submit(command) => command.run(),
        }
    }
}

/// Sends a command that may revoke this client or its keys. None if they have become invalid: replicas then
/// close the connections without a reply, and only a new connection shows why.
pub async fn carry(
    client: &Client,
    common: &Globals,
    command: ClusterCommand,
) -> Result<Option<quorate_message::CommandResult>, Failure> {
    let refused = async {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let probe = common.client_builder()?.timeout(PROBE_INTERVAL).connect().await?;
            let result = probe.clients().await;
            probe.close().await;
            if matches!(result, Err(Error::NotAuthorised(_))) {
                return Ok(None);
            }
        }
    };
    tokio::select! {
        result = client.command(&command) => Ok(Some(result?)),
        result = refused => result,
    }
}

/// Explains the missing reply, if executing the proposal invalidates the keys of the client that carries it.
async fn own_loss(client: &Client, common: &Globals, proposal: &Proposal) -> Option<String> {
    let may_invalidate = |change: &Change| {
        matches!(
            change,
            Change::RemoveAdmin(_)
                | Change::Client(ClientChange::Revoke { .. } | ClientChange::Rotate { .. })
        )
    };
    proposal.changes.iter().find(|change| may_invalidate(change))?;
    let own = common.config().ok()?.id;
    let (_, record) = client.clients().await.ok()?.into_iter().find(|(id, _)| *id == own)?;
    let name = record.name.escape_ascii();
    let revoked = || format!("client {name} is now revoked, as the proposal asks");
    proposal.changes.iter().find_map(|change| match change {
        Change::RemoveAdmin(party) if record.owner == Owner::Party(party.clone()) => Some(revoked()),
        Change::Client(change) if change.name().to_blob() == record.name => match change {
            ClientChange::Revoke { .. } => Some(revoked()),
            ClientChange::Rotate { .. } => Some(format!(
                "the previous keys of client {name} are now invalid, as the proposal asks (write its new \
                 configuration with 'quorate client join {name} --id {own} --dir DIR')"
            )),
            ClientChange::Add { .. } | ClientChange::SetRights { .. } => None,
        },
        _ => None,
    })
}

async fn send_votes(
    client: &Client,
    common: &Globals,
    signed: SignedProposal,
) -> Result<ProposalReport, Failure> {
    let proposal = signed.proposal.clone();
    let (id, is_withdrawal) = (&proposal.id, !signed.voters(Verdict::Withdraw).is_empty());
    let own_loss = own_loss(client, common, &proposal).await;
    let result =
        carry(client, common, ClusterCommand::Vote(signed)).await.map_err(|mut failure| {
            failure.message += &format!("; check 'quorate proposal show {id}'");
            failure
        })?;
    match result {
        Some(Ok(Response::Voted(standing))) => Ok(ProposalReport::after_vote(proposal, standing)),
        Some(Ok(_)) => Err(Error::Unreadable.into()),
        Some(Err(CommandRefusal::WrongSerial { next })) if id.serial > next => {
            let what = if is_withdrawal { "NOT withdrawn" } else { "no vote was recorded" };
            Err(Failure::refused(format!(
                "{what}: {id} is not open yet, because its proposer's next serial number is {next}. It can \
                 still be executed until {}, unless the administrators change: submit this file again as \
                 soon as 'quorate proposal list' shows it",
                proposal.expires.to_string()
            )))
        }
        Some(Err(refusal)) => Err(Failure::refused(refusal)),
        None => {
            let what = own_loss.unwrap_or_else(|| {
                "the outcome is unknown, because this client's keys became invalid".into()
            });
            Err(Failure::no_quorum(format!(
                "{what}. The command used those keys, so the cluster sends it no confirmation: run \
                 'quorate proposal show {id}' with valid keys"
            )))
        }
    }
}

fn not_an_admin(key: &Path) -> Failure {
    Failure::refused(format!(
        "{} is no administrator's key: 'quorate member list' shows the current administrators",
        key.display()
    ))
}

/// Loads a proposal, and verifies all its signatures.
fn load_file(path: &Path, cluster: &ClusterFile) -> Result<SignedProposal, Failure> {
    let signed = SignedProposal::load(path)?;
    let is_valid = signed.checks(&cluster.id()).is_ok_and(|checks| Ed25519.verify_all(&checks));
    is_valid.then_some(signed).ok_or_else(|| exchange::forged(path))
}

impl Source {
    fn id(&self) -> Option<ProposalId> {
        let (proposer, serial) = self.proposal.to_str()?.split_once('/')?;
        Some(ProposalId { proposer: proposer.parse().ok()?, serial: serial.parse().ok()? })
    }

    fn common(&self) -> Result<Globals, Failure> {
        let config = self.config.as_ref().ok_or_else(|| {
            Failure::usage("no cluster given: pass --config or set QUORATE_CONFIG; for a FILE, --cluster is enough")
        })?;
        Ok(Globals::of(config).with(self.timeout, self.output))
    }

    fn load(&self) -> Result<(ClusterFile, SignedProposal, ProposalReport), Failure> {
        let file = match &self.cluster {
            Some(path) if self.id().is_none() => ClusterFile::load(path)?,
            _ => self.common()?.config()?.cluster,
        };
        let (signed, status) = match self.id() {
            Some(id) => {
                let (signed, status) =
                    self.common()?.with_client(async |client| Ok(fetch(client, &id).await?))?;
                (signed, Some(status))
            }
            None => (load_file(&self.proposal, &file)?, None),
        };
        let mut view = ProposalReport::new(&signed, status);
        view.warnings
            .extend(checks::offline(&signed.proposal, false).err().map(|failure| failure.message));
        if view.status.is_none() && signed.proposal.admins != file.admins {
            view.warnings.push(
                "the administrators differ from the founding ones, so their names cannot be verified offline; \
                 the cluster executes the proposal only if they are its current ones"
                    .into(),
            );
        }
        Ok((file, signed, view))
    }
}

impl Show {
    fn run(&self) -> Result<(), Failure> {
        let (file, signed, view) = self.source.load()?;
        if let Some(path) = &self.save {
            files::write_new(path, signed.to_text().as_bytes())?;
        }
        view.print(&file, self.source.output)
    }
}

impl Approve {
    fn run(&self) -> Result<(), Failure> {
        let Voting { source, admin_key } = &self.voting;
        let (file, signed, view) = source.load()?;
        let proposal = &signed.proposal;
        let key = keys::load(admin_key, false)?.public();
        let (voter, _) = proposal
            .admins
            .iter()
            .find(|(_, it)| **it == key)
            .ok_or_else(|| not_an_admin(admin_key))?;
        let mut view = if view.status.as_ref().is_some_and(ProposalStatus::is_open) {
            view
        } else {
            view.require_success()?
        };
        if signed.voters(Verdict::Withdraw).contains(voter) {
            return Err(Failure::refused(format!(
                "{voter} has withdrawn, which is final: propose the change again"
            )));
        }
        // Nobody could open such a proposal to withdraw an approval.
        if *voter != proposal.id.proposer && !view.approvers.contains(&proposal.id.proposer) {
            return Err(Failure::refused(
                "its proposer has not approved this file: let the proposer sign first",
            ));
        }
        if view.status.is_none() && *voter != proposal.id.proposer {
            view.warnings.push(format!(
                "an approval can be withdrawn only once the proposal is open in the cluster: sign only a \
                 file that you saved yourself with 'quorate proposal show {} --save'",
                proposal.id
            ));
        }
        checks::offline(proposal, self.force)?;
        exchange::confirm(&view.text(&file), proposal.digest(), "digest", self.digest.as_deref())?;
        let is_executed = matches!(view.status, Some(ProposalStatus::Executed(_)));
        self.voting.vote(signed, Verdict::Approve, &file, self.force || is_executed)
    }
}

impl Voting {
    fn vote(
        &self,
        mut signed: SignedProposal,
        verdict: Verdict,
        file: &ClusterFile,
        force: bool,
    ) -> Result<(), Failure> {
        let Voting { source, admin_key } = self;
        let key = keys::load(admin_key, false)?;
        signed.vote(verdict, &file.id(), &key).ok_or_else(|| not_an_admin(admin_key))?;
        if source.id().is_none() {
            files::replace(&source.proposal, signed.to_text().as_bytes())?;
            return ProposalReport::new(&signed, None).print(file, source.output);
        }
        let common = source.common()?;
        let view = common.with_client(async |client| {
            if verdict == Verdict::Approve {
                checks::online(client, &common, &signed.proposal, force).await?;
            }
            send_votes(client, &common, signed).await
        })?;
        let view = match (verdict, &view.status) {
            (Verdict::Approve, _) => view.require_success()?,
            (Verdict::Withdraw, Some(ProposalStatus::Executed(_))) => {
                return Err(Failure::refused(
                    "the proposal was already executed: propose the opposite change",
                ));
            }
            (Verdict::Withdraw, _) => view,
        };
        view.print(file, source.output)
    }
}

impl Submit {
    fn run(&self) -> Result<(), Failure> {
        let file = self.common.config()?.cluster;
        let signed = load_file(&self.file, &file)?;
        let is_withdrawal = !signed.voters(Verdict::Withdraw).is_empty();
        let view = self.common.with_client(async |client| {
            // A withdrawal must not wait for a healthy cluster, unless the file's approvals are enough.
            let is_enough =
                signed.voters(Verdict::Approve).len() >= usize::from(signed.proposal.needed());
            if is_enough || !is_withdrawal {
                checks::online(client, &self.common, &signed.proposal, self.force).await?;
            }
            send_votes(client, &self.common, signed).await
        })?;
        let is_withdrawn = is_withdrawal && view.status == Some(ProposalStatus::Withdrawn);
        let view = if is_withdrawn { view } else { view.require_success()? };
        view.print(&file, self.common.output())
    }
}

impl ListProposals {
    fn run(&self) -> Result<(), Failure> {
        let (_, kept) = self.common.with_client(async |client| Ok(fetch_all(client).await?))?;
        let shown = kept.into_iter().filter(|(_, status)| self.all || status.is_open());
        let views: Vec<ProposalReport> =
            shown.map(|(signed, status)| ProposalReport::new(&signed, Some(status))).collect();
        let text =
            if views.is_empty() { "no proposals\n".into() } else { format!("{}\n", table(&views)) };
        self.common.output().print(&text, &json!({ "proposals": views }))
    }
}

fn table(views: &[ProposalReport]) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header(["ID", "STATUS", "APPROVED BY", "EXPIRES", "CHANGES"]);
    for view in views {
        let proposal = &view.proposal;
        let summary = |text: String| text.split("; ").next().unwrap_or_default().to_owned();
        let changes: Vec<String> =
            proposal.changes.iter().map(|change| summary(change.to_string())).collect();
        let (id, expires) = (proposal.id.to_string(), proposal.expires.to_string());
        table.add_row([
            id,
            view.status_word().into(),
            view.approvals(),
            expires,
            changes.join("\n"),
        ]);
    }
    table
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Failure {
        match error {
            QueryError::Client(error) => error.into(),
            QueryError::Refused(refusal) => Failure::refused(refusal),
        }
    }
}

pub trait Printed: Sized {
    fn print(&self, file: &ClusterFile, output: Output) -> Result<(), Failure>;
    fn require_success(self) -> Result<Self, Failure>;
}

impl Printed for ProposalReport {
    fn print(&self, file: &ClusterFile, output: Output) -> Result<(), Failure> {
        output.print(&format!("{}{}\n", self.text(file), self.outcome()), self)
    }

    fn require_success(self) -> Result<Self, Failure> {
        if self.is_success() { Ok(self) } else { Err(Failure::refused(self.outcome())) }
    }
}
