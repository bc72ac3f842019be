//! Signs changes of the members as an administrator, and submits them.

use super::super::access::{CommonArgs, Output, quote_full};
use super::super::status::Problem;
use super::super::{Failure, files};
use super::overview;
use clap::Args;
use quorate_client::Client;
use quorate_client::internal::Survey;
use quorate_config::{ClusterFile, keys};
use quorate_core::crypto::{ClusterId, Ed25519, PublicKey, Signature};
use quorate_core::types::{Committee, ReplicaId};
use quorate_core::wire;
use quorate_message::{
    Admins, Change, Command, Contact, Learner, NextMember, Overview, SignedCommand,
};
use quorate_net::status::Status;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Maximum time for which a command waits until enough members take part: after a change, they need a moment.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// How a change is signed and submitted.
#[derive(Args)]
pub(super) struct Signing {
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    signatures: Approval,
}

/// The administrators who sign.
#[derive(Args)]
pub(in crate::cli) struct Signatures {
    /// Private admin key to sign with; may be repeated
    #[arg(long = "admin-key", value_name = "FILE")]
    admin_keys: Vec<PathBuf>,
}

#[derive(Args)]
struct Approval {
    #[command(flatten)]
    by: Signatures,
    /// Write the signed change to this file for another administrator to co-sign, instead of submitting it
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Submit the change even if the cluster would lose its quorum
    #[arg(long)]
    force: bool,
}

/// Co-sign and submit a change that another administrator has saved
///
/// Without --admin-key, the command only shows the change.
#[derive(Args)]
pub struct Sign {
    /// The file that another administrator wrote with --save
    change: PathBuf,
    /// Submit the change without adding a signature
    #[arg(long, conflicts_with = "save")]
    submit: bool,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    signatures: Approval,
}

impl Sign {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let (signed, approval) = (load(&self.change)?, &self.signatures);
        let file = self.common.config()?.cluster;
        self.common.with_client(async |client| {
            let context = Context { file, overview: Some(overview(client).await?) };
            if approval.by.admin_keys.is_empty() && !self.submit {
                return approval.report(&signed, &context, false, self.common.output());
            }
            for change in &*signed.command.changes {
                let change = |_: &Overview| Ok(change.clone());
                approval.safe_change(client, &self.common, change).await?;
            }
            approval.finish(client, signed, &context, &self.common).await
        })
    }
}

/// Show or co-sign a saved change on a machine that cannot reach the cluster
///
/// It shows names and administrators as the cluster file lists them, which may be outdated.
#[derive(Args)]
pub struct SignOffline {
    /// The file that was written with --save
    change: PathBuf,
    /// The cluster file, cluster.toml
    #[arg(long, value_name = "FILE")]
    cluster: PathBuf,
    /// Private admin key to sign with
    #[arg(long, value_name = "FILE", requires = "save")]
    admin_key: Option<PathBuf>,
    /// Write the signed change to this new file
    #[arg(long, value_name = "FILE", requires = "admin_key")]
    save: Option<PathBuf>,
}

impl SignOffline {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let by = Signatures { admin_keys: self.admin_key.iter().cloned().collect() };
        let approval = Approval { by, save: self.save.clone(), force: false };
        let context = Context { file: ClusterFile::load(&self.cluster)?, overview: None };
        let signed = approval.sign(load(&self.change)?, &context)?;
        approval.report(&signed, &context, false, Output::Table)
    }
}

fn load(path: &Path) -> Result<SignedCommand, Failure> {
    wire::decode(&files::read(path)?, wire::MAX_BYTES).map_err(|_| {
        let path = path.display();
        Failure::local(format!("{path} is not a saved change: pass a file written by --save"))
    })
}

/// Where the names in a description come from. Offline, only the cluster file is known.
struct Context {
    file: ClusterFile,
    overview: Option<Overview>,
}

impl Context {
    fn admins(&self) -> &Admins {
        self.overview.as_ref().map_or(&self.file.admins, |overview| &overview.configuration.admins)
    }

    fn label(&self, id: ReplicaId) -> String {
        let first = self.file.replicas.get(usize::from(id.0)).map(|replica| &replica.name);
        let later = self.overview.as_ref().and_then(|overview| {
            let next = overview.next.iter().map(|next| (next.member.id, &next.member.name));
            let learners = overview.learners.iter().map(|learner| (learner.id, &learner.name));
            next.chain(learners).find_map(|(other, name)| (other == id).then_some(name))
        });
        first.or(later).map_or_else(|| format!("replica {id}"), |name| name.label(id))
    }
}

impl Signing {
    /// Signs a change and submits it. The change may depend on the current members.
    pub(super) fn submit(
        &self,
        change: impl Fn(&Overview, &ClusterFile) -> Result<Change, Failure>,
    ) -> Result<(), Failure> {
        if self.signatures.by.admin_keys.is_empty() && self.signatures.save.is_none() {
            return Err(Failure::usage(
                "this change must be signed: pass an admin key with --admin-key, or --save it unsigned",
            ));
        }
        let file = self.common.config()?.cluster;
        self.common.with_client(async |client| {
            let change = |overview: &Overview| change(overview, &file);
            let safe = self.signatures.safe_change(client, &self.common, change).await?;
            let (overview, change) = safe;
            require_free_address(&change, &overview, &file)?;
            let command = Command { after: overview.last_command, changes: vec![change].into() };
            let signed = SignedCommand { command, signatures: Vec::new().into() };
            let context = Context { file: file.clone(), overview: Some(overview) };
            self.signatures.finish(client, signed, &context, &self.common).await
        })
    }
}

impl Signatures {
    /// Signs a command with all keys, in the order of the public keys.
    pub(in crate::cli) fn sign(
        &self,
        command: &Command,
        cluster: &ClusterId,
    ) -> Result<Vec<(PublicKey, Signature)>, Failure> {
        let sign = |path: &PathBuf| {
            let key = keys::load(path, false)?;
            Ok((key.public(), command.sign(cluster, &key)))
        };
        let signatures: Result<BTreeSet<_>, Failure> = self.admin_keys.iter().map(sign).collect();
        Ok(signatures?.into_iter().collect())
    }
}

impl Approval {
    /// Builds a change from the current members. Refuses one that would stop the cluster, or some of its
    /// replicas. After an earlier change, that may take some seconds.
    async fn safe_change(
        &self,
        client: &Client,
        common: &CommonArgs,
        change: impl Fn(&Overview) -> Result<Change, Failure>,
    ) -> Result<(Overview, Change), Failure> {
        let survey = survey(common)?;
        let due = Instant::now() + MAX_WAIT;
        loop {
            // If another change follows, the command is outdated.
            let overview = overview(client).await?;
            let change = change(&overview)?;
            if let Change::SetParameters(next) = &change
                && next.protocol_version != overview.configuration.parameters.protocol_version
            {
                require_support(&survey, next.protocol_version).await?;
                return Ok((overview, change));
            }
            if self.force {
                return Ok((overview, change));
            }
            let (left, quorum) = count_participants(&survey, &overview, &change).await;
            if left >= quorum {
                return Ok((overview, change));
            }
            if Instant::now() >= due {
                let message = format!(
                    "the change would break quorum: only {left} of the other members are healthy, and \
                     {quorum} are needed; check 'quorate status' and repair them first, or use --force"
                );
                return Err(Failure::refused(message));
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    /// Signs a command, and submits or saves it.
    async fn finish(
        &self,
        client: &Client,
        signed: SignedCommand,
        context: &Context,
        common: &CommonArgs,
    ) -> Result<(), Failure> {
        let signed = self.sign(signed, context)?;
        if self.save.is_none() {
            client.command(&signed).await?.map_err(Failure::refused)?;
        }
        self.report(&signed, context, self.save.is_none(), common.output())
    }

    fn sign(&self, signed: SignedCommand, context: &Context) -> Result<SignedCommand, Failure> {
        let SignedCommand { command, signatures } = signed;
        let mut signatures = signatures.to_vec();
        signatures.extend(self.by.sign(&command, &context.file.id())?);
        signatures.sort();
        signatures.dedup();
        Ok(SignedCommand { command, signatures: signatures.into() })
    }

    /// Saves a command if requested, and prints its changes and who has approved them.
    fn report(
        &self,
        signed: &SignedCommand,
        context: &Context,
        is_submitted: bool,
        output: Output,
    ) -> Result<(), Failure> {
        let changes = signed.command.changes.iter().map(|change| describe(change, context));
        let changes: Vec<String> = changes.collect();
        let (admins, cluster) = (context.admins(), context.file.id());
        let signers =
            admins.iter().filter(|(_, key)| signed.is_signed_by(**key, &cluster, &Ed25519));
        let signers: Vec<&str> = signers.map(|(name, _)| name.as_str()).collect();
        let state = match &self.save {
            Some(path) => {
                files::write_new(path, &wire::encode(signed))?;
                format!("saved to {}: ", path.display())
            }
            None if is_submitted => String::new(),
            None => "not submitted yet: ".into(),
        };
        let text = format!(
            "{state}{}\napproved by {}: {} of {}\n",
            changes.join("\n"),
            if signers.is_empty() { "nobody".into() } else { signers.join(", ") },
            signers.len(),
            admins.needed,
        );
        let json = json!({
            "changes": changes,
            "signatures": signed.signatures.len(),
            "approved_by": signers,
            "is_saved": self.save.is_some(),
        });
        output.print(&text, &json)
    }
}

fn survey(common: &CommonArgs) -> Result<Survey, Failure> {
    let timeout = common.timeout().unwrap_or(Duration::from_secs(2));
    Survey::new(common.client_builder()?, timeout).map_err(Failure::local)
}

/// Refuses an address that another replica has.
fn require_free_address(
    change: &Change,
    overview: &Overview,
    file: &ClusterFile,
) -> Result<(), Failure> {
    let (Change::Admit(Learner { id, address, .. }) | Change::Move(id, address)) = change else {
        return Ok(());
    };
    let in_file =
        |id: ReplicaId| file.replicas.get(usize::from(id.0)).map(|it| it.address.as_bytes());
    let next = overview.next.iter().map(|next| next.member.contact());
    let contacts = next.chain(overview.learners.iter().map(Learner::contact));
    let mut others = contacts.filter(|other| other.id != *id);
    let has_it = |other: &Contact<'_>| {
        if other.address.is_empty() {
            in_file(other.id) == Some(&**address)
        } else {
            other.address == address
        }
    };
    match others.find(has_it) {
        None => Ok(()),
        Some(other) => {
            let message =
                format!("replica {} already has this address: choose another one", other.id);
            Err(Failure::usage(message))
        }
    }
}

/// Says what a change does, and what the operator does next.
fn describe(change: &Change, context: &Context) -> String {
    match change {
        Change::Admit(Learner { id, name, replaces, address, identity }) => {
            let old =
                replaces.map_or("join".into(), |old| format!("replace {}", context.label(old)));
            let address = quote_full(address);
            let new = name.label(*id);
            format!("{new} may {old}: start it now. Address {address}, TLS key {identity}")
        }
        Change::Remove(id) => format!(
            "{} will not be in the next epoch. If it is a member, keep it running: it stops \
             by itself when the others do not need it",
            context.label(*id)
        ),
        Change::Move(id, address) => {
            let address = quote_full(address);
            format!("from the next epoch on, {} has the address {address}", context.label(*id))
        }
        Change::SetParameters(parameters) => {
            let parameters = context.file.table_of(parameters);
            let parameters = parameters.iter().map(|(name, value)| format!("\n  {name} = {value}"));
            format!("the next epoch has these parameters:{}", parameters.collect::<String>())
        }
        Change::Client(change) => format!("{change:?}"),
        // The cluster refuses such a list, and its names would not show all keys.
        Change::SetAdmins(admins) if !admins.are_valid() => {
            "an invalid list of administrators".into()
        }
        Change::SetAdmins(admins) => {
            // Whoever wrote the change chose the names, and could put its own key under another's.
            let line = |(name, key)| {
                let is_known = context.admins().iter().any(|known| known == (name, key));
                format!("\n  {name}={key}{}", if is_known { "" } else { " (NEW)" })
            };
            let (keys, needed) = (admins.iter().map(line).collect::<String>(), admins.needed);
            format!("the next epoch has these administrators; {needed} must sign a change:{keys}")
        }
    }
}

/// Refuses a protocol version that a member's binary does not support: the member would stop.
async fn require_support(survey: &Survey, version: u16) -> Result<(), Failure> {
    let statuses = survey.statuses().await;
    let supports = |status: &Status| status.protocol_version >= version;
    let others = statuses.iter().filter(|(_, status)| !status.as_ref().is_ok_and(supports));
    let others: Vec<String> = others.map(|(id, _)| id.to_string()).collect();
    if others.is_empty() {
        return Ok(());
    }
    let message = format!(
        "not all members support protocol version {version}: upgrade and restart replica {} first",
        others.join(", ")
    );
    Err(Failure::refused(message))
}

/// Returns how many of the planned members take part and stay, and the quorum after the change.
async fn count_participants(
    survey: &Survey,
    overview: &Overview,
    change: &Change,
) -> (usize, usize) {
    let statuses = survey.statuses().await;
    let members = overview.next.len();
    let (leaving, size) = match change {
        Change::Remove(leaving) => (Some(leaving), members.saturating_sub(1)),
        Change::Move(leaving, _) => (Some(leaving), members),
        Change::Admit(Learner { replaces, .. }) => {
            (replaces.as_ref(), members + usize::from(replaces.is_none()))
        }
        // These changes leave the members as they are.
        Change::SetParameters(_) | Change::SetAdmins(_) | Change::Client(_) => return (0, 0),
    };
    let committee = survey.epoch().committee();
    let takes_part = |next: &&NextMember| match statuses.get(&next.member.id) {
        Some(status) => Problem::reported(next.member.id, status, committee).is_none(),
        None => next.has_announced,
    };
    let present = &overview.configuration;
    // A member that moves may be on its way when the next epoch begins.
    let moves = |next: &NextMember| {
        let before = present.member(next.member.id);
        before.is_some_and(|before| before.address != next.member.address)
    };
    let staying = overview.next.iter();
    let staying = staying.filter(|next| Some(&next.member.id) != leaving && !moves(next));
    let left = staying.filter(takes_part).count();
    let quorum = u16::try_from(size).ok().and_then(Committee::new).map_or(0, Committee::quorum);
    (left, quorum)
}
