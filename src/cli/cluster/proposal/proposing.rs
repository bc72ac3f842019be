//! The options and steps of every command that proposes a change.

use super::Printed;
use super::exchange::PublicFile;
use super::{checks, not_an_admin, overview, send_votes};
use crate::globals::Globals;
use crate::{Failure, files};
use clap::Args;
use quorate_admin::governance::ProposalReport;
use quorate_client::Client;
use quorate_config::{ClusterFile, keys};
use quorate_core::crypto::SecretKey;
use quorate_core::name::Name;
use quorate_core::types::{Span, Timestamp};
use quorate_message::proposal::{KEPT_PROPOSALS, MAX_LIFETIME};
use quorate_message::{Admins, Change, Overview, Proposal, ProposalId, SignedProposal, Verdict};
use std::path::PathBuf;
use std::time::Duration;

/// How a change is proposed.
#[derive(Args)]
pub struct Proposing {
    #[command(flatten)]
    pub common: Globals,
    /// Private admin key of the proposer; repeat it to add the approvals of other administrators
    #[arg(long = "admin-key", value_name = "FILE")]
    admin_keys: Vec<PathBuf>,
    /// Time after which the proposal can no longer be executed; at most 30d
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = parse_lifetime)]
    expires: Duration,
    /// Write the proposal to this file, and do not submit it
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Save it unsigned, for this administrator whose key is on another machine
    #[arg(long, value_name = "NAME", requires = "save", conflicts_with = "admin_keys")]
    proposer: Option<Name>,
    /// Propose the change even if the cluster could lose its quorum or an open proposal, or if --needed is unsafe
    #[arg(long)]
    force: bool,
}

fn parse_lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_allowed = !lifetime.is_zero() && Span::from(lifetime) <= MAX_LIFETIME;
    is_allowed.then_some(lifetime).ok_or_else(|| "a proposal expires after 1s to 30d".into())
}

/// What a change may depend on.
pub struct Context<'a> {
    pub overview: &'a Overview,
    pub file: &'a ClusterFile,
    pub proposer: &'a Name,
}

impl Proposing {
    /// Whether the options name an administrator.
    pub fn has_admin(&self) -> bool {
        !self.admin_keys.is_empty() || self.save.is_some()
    }

    /// Proposes changes, and prints the proposal.
    pub fn run(
        &self,
        changes: impl FnOnce(Context<'_>) -> Result<Vec<Change>, Failure>,
    ) -> Result<(), Failure> {
        self.propose(changes)?
            .require_success()?
            .print(&self.common.config()?.cluster, self.common.output())
    }

    /// Proposes changes. They are executed immediately if the given keys are enough. The caller checks the status.
    pub fn propose(
        &self,
        changes: impl FnOnce(Context<'_>) -> Result<Vec<Change>, Failure>,
    ) -> Result<ProposalReport, Failure> {
        let keys: Vec<SecretKey> =
            self.admin_keys.iter().map(|path| keys::load(path, false)).collect::<Result<_, _>>()?;
        if keys.is_empty() && self.proposer.is_none() {
            return Err(Failure::usage(
                "an administrator must propose this change: pass --admin-key, or --save FILE --proposer NAME \
                 to sign it on another machine",
            ));
        }
        let file = self.common.config()?.cluster;
        self.common.with_client(async |client| {
            let overview = overview(client).await?;
            let index = self.find_proposer(&overview.admins, &keys)?;
            let proposer = &overview.admins.names[index];
            let proposal = Proposal {
                id: ProposalId { proposer: proposer.clone(), serial: overview.next_serials[index] },
                expires: Timestamp(overview.time.0.saturating_add(Span::from(self.expires).0)),
                admins: overview.admins.clone(),
                admins_version: overview.admins_version,
                changes: changes(Context { overview: &overview, file: &file, proposer })?.into(),
            };
            self.require_room(client, &proposal.id).await?;
            checks::online(client, &self.common, &proposal, self.force).await?;
            let mut signed = SignedProposal::new(proposal);
            for (key, path) in keys.iter().zip(&self.admin_keys) {
                signed.vote(Verdict::Approve, &file.id(), key).ok_or_else(|| not_an_admin(path))?;
            }
            let Some(path) = &self.save else {
                return send_votes(client, &self.common, signed).await;
            };
            files::write_new(path, signed.to_text().as_bytes())?;
            Ok(ProposalReport::new(&signed, None))
        })
    }

    fn find_proposer(&self, admins: &Admins, keys: &[SecretKey]) -> Result<usize, Failure> {
        match keys.first().zip(self.admin_keys.first()) {
            Some((key, path)) => admins
                .keys
                .iter()
                .position(|it| *it == key.public())
                .ok_or_else(|| not_an_admin(path)),
            None => {
                (self.proposer.as_ref().and_then(|name| admins.position(name))).ok_or_else(|| {
                    Failure::usage("--proposer is no administrator: see 'quorate member list'")
                })
            }
        }
    }

    /// Refuses a proposal that would take the place of an open one (GV-3).
    async fn require_room(&self, client: &Client, new: &ProposalId) -> Result<(), Failure> {
        let old = ProposalId { serial: new.serial.saturating_sub(KEPT_PROPOSALS), ..new.clone() };
        if self.force || old.serial == 0 {
            return Ok(());
        }
        // The number may have been skipped, and the client's debt must not block a revocation (GV-6).
        let shown = client.command(&quorate_message::Command::Show(old.clone())).await?;
        if matches!(shown, Ok(quorate_message::Response::Proposal(_, status)) if status.is_open()) {
            return Err(Failure::refused(format!(
                "the cluster keeps only your last {KEPT_PROPOSALS} proposals, and {old} is still open: \
                 withdraw it, or use --force to drop it"
            )));
        }
        Ok(())
    }
}
