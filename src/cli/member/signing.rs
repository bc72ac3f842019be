//! Signs changes of the members as an administrator, and submits them.

use super::super::access::{CommonArgs, print, quote_full};
use super::super::status::Problem;
use super::super::{Failure, files};
use super::overview;
use clap::Args;
use quorate_client::Client;
use quorate_client::internal::Survey;
use quorate_config::{ClusterFile, keys};
use quorate_core::crypto::{ClusterId, PublicKey, Signature};
use quorate_core::types::{Committee, ReplicaId};
use quorate_core::wire;
use quorate_message::{
    Admins, Change, Command, Contact, Learner, NextMember, Overview, SignedCommand,
};
use quorate_net::status::Status;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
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
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    signatures: Approval,
}

impl Sign {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let saved = files::read(&self.change)?;
        let signed: SignedCommand = wire::decode(&saved, wire::MAX_BYTES).map_err(|_| {
            Failure::local(format!(
                "{} is not a saved change: pass a file written by --save",
                self.change.display()
            ))
        })?;
        if self.signatures.by.admin_keys.is_empty() {
            let file = self.common.config()?.cluster;
            let changes = signed.command.changes.iter().map(|change| describe(change, &file));
            let changes: Vec<String> = changes.collect();
            return print(format!("not submitted yet: {}\n", changes.join("\n")).as_bytes());
        }
        self.common.with_client(async |client| {
            for change in &*signed.command.changes {
                let change = |_: &Overview| Ok(change.clone());
                self.signatures.safe_change(client, &self.common, change).await?;
            }
            self.signatures.finish(client, signed, &self.common).await
        })
    }
}

impl Signing {
    /// Signs a change and submits it. The change may depend on the current members.
    pub(super) fn submit(
        &self,
        change: impl Fn(&Overview, &ClusterFile) -> Result<Change, Failure>,
    ) -> Result<(), Failure> {
        if self.signatures.by.admin_keys.is_empty() {
            return Err(Failure::usage(
                "this change must be signed: pass an admin key with --admin-key",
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
            self.signatures.finish(client, signed, &self.common).await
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
        common: &CommonArgs,
    ) -> Result<(), Failure> {
        let file = &common.config()?.cluster;
        let SignedCommand { command, signatures } = signed;
        let mut signatures = signatures.to_vec();
        signatures.extend(self.by.sign(&command, &file.id())?);
        signatures.sort();
        signatures.dedup();
        let changes: Vec<String> =
            command.changes.iter().map(|change| describe(change, file)).collect();
        let count = signatures.len();
        let signed = SignedCommand { command, signatures: signatures.into() };
        let mut text = changes.join("\n");
        if let Some(path) = &self.save {
            files::write_new(path, &wire::encode(&signed))?;
            text = format!("saved to {} with {count} signature(s): {text}", path.display());
        } else {
            let result = client.command(&signed).await?;
            result.map_err(Failure::refused)?;
        }
        let is_saved = self.save.is_some();
        let json = json!({ "changes": changes, "signatures": count, "is_saved": is_saved });
        common.output().print(&format!("{text}\n"), &json)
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
fn describe(change: &Change, file: &ClusterFile) -> String {
    match change {
        Change::Admit(Learner { id, replaces, address, identity }) => {
            let old = replaces.map_or("join".into(), |old| format!("replace replica {old}"));
            let address = quote_full(address);
            format!("replica {id} may {old}: start it now. Address {address}, TLS key {identity}")
        }
        Change::Remove(id) => format!(
            "replica {id} will not be in the next epoch. If it is a member, keep it running: it stops \
             by itself when the others do not need it"
        ),
        Change::Move(id, address) => {
            let address = quote_full(address);
            format!("from the next epoch on, replica {id} has the address {address}")
        }
        Change::SetParameters(parameters) => {
            let parameters = file.table_of(parameters);
            let parameters = parameters.iter().map(|(name, value)| format!("\n  {name} = {value}"));
            format!("the next epoch has these parameters:{}", parameters.collect::<String>())
        }
        Change::Client(change) => format!("{change:?}"),
        Change::SetAdmins(Admins { keys, needed }) => {
            let keys: String = keys.iter().map(|key| format!("\n  {key}")).collect();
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
