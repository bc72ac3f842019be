//! The options and the output of every command that proposes a change.

use crate::globals::Globals;
use crate::{Failure, binary_name, files};
use clap::Args;
use quorate_admin::governance::{
    AdminKey, GovernanceError, Planner, Powers, ProposalReport, Proposer, PublicFile, Submitter,
    overview,
};
use quorate_config::ClusterFile;
use quorate_core::name::Name;
use quorate_core::types::Span;
use quorate_message::proposal::MAX_LIFETIME;
use quorate_message::{Change, Overview};
use std::path::PathBuf;

/// Boxed, so that the steps of proposing are compiled once and not for each command.
type Plan<'a> = Box<dyn FnOnce(Planner<'_>) -> Result<Vec<Change>, GovernanceError> + 'a>;

#[derive(Args, Clone)]
pub struct Proposing {
    /// Admin key with which to sign the proposal: a private key file, or the .pub file of a key in
    /// ssh-agent. Repeat the option to add the approvals of other administrators
    #[arg(long = "admin-key", value_name = "FILE")]
    admin_keys: Vec<PathBuf>,
    /// Time after which the proposal can no longer be executed; at most 30d
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = parse_lifetime)]
    expires: Span,
    /// Write the proposal to this file, and do not submit it
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// With --save: leave the proposal unsigned, so that this party can sign it on the machine that
    /// has its admin key
    #[arg(long, value_name = "NAME", requires = "save", conflicts_with = "admin_keys")]
    proposer: Option<Name>,
    /// Skip some safety checks: propose the change even if it could cost the cluster its quorum,
    /// displace one of your open proposals, or set an unsafe number of approvals
    #[arg(long)]
    force: bool,
}

#[derive(Args)]
pub struct Approvals {
    /// Number of parties that must approve later proposals [default: a quorum, e.g. 3 of 4, if the
    /// number of parties changes; otherwise unchanged]
    #[arg(long = "approvals", id = "approvals", value_name = "N")]
    pub count: Option<u16>,
}

fn parse_lifetime(text: &str) -> Result<Span, String> {
    let lifetime = text.parse::<Span>().map_err(|error| error.to_string())?;
    let is_allowed = lifetime.0 > 0 && lifetime <= MAX_LIFETIME;
    is_allowed.then_some(lifetime).ok_or_else(|| "a proposal expires after 1s to 30d".into())
}

impl Proposing {
    /// Whether the options name an administrator.
    pub fn has_admin(&self) -> bool {
        !self.admin_keys.is_empty() || self.save.is_some()
    }

    /// Proposes the planned changes, and prints the proposal.
    pub fn run(
        self,
        globals: &Globals,
        plan: impl FnOnce(Planner<'_>) -> Result<Vec<Change>, GovernanceError>,
    ) -> Result<(), Failure> {
        let report = self.propose(globals, Box::new(plan))??;
        print_proposal(globals, &report, &globals.config()?.cluster)
    }

    /// Sends or saves a proposal. The outer error is about the options and files on this host.
    pub fn propose(
        self,
        globals: &Globals,
        plan: Plan<'_>,
    ) -> Result<Result<ProposalReport, GovernanceError>, Failure> {
        let Proposing { admin_keys, expires: lifetime, save, proposer: name, force } = self;
        if admin_keys.is_empty() && name.is_none() {
            return Err(Failure::usage(
                "an administrator must propose this change: pass --admin-key, or --save FILE --proposer NAME \
                 to sign it on another machine",
            ));
        }
        let keys = admin_keys.iter().map(|path| AdminKey::load(path)).collect::<Result<_, _>>()?;
        let proposer = Proposer { keys, name, lifetime, force };
        with_submitter(globals, async |submitter| {
            let report = match (proposer.draft(submitter, plan).await, save) {
                (Ok(signed), Some(path)) => {
                    files::write_new(&path, signed.to_text().as_bytes())?;
                    Ok(ProposalReport::new(&signed, None))
                }
                (Ok(signed), None) => submitter.open(signed).await,
                (Err(error), _) => Err(error),
            };
            let Ok(mut report) = report else { return Ok(report) };

            // The proposal exists now, so a failed query must not fail the command.
            if report.applied().is_none() {
                report =
                    report.with_consequences(Powers::fetch(submitter.client).await.ok().as_ref());
            }
            report.warnings.extend(submitter.warn_of_outdated_clients(&report.proposal).await);
            Ok(Ok(report))
        })
    }
}

pub fn with_submitter<T>(
    globals: &Globals,
    work: impl AsyncFnOnce(&Submitter<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let config = &globals.config()?;
    let survey_timeout = globals.timeout();
    globals.with_client(async |client| work(&Submitter { client, config, survey_timeout }).await)
}

pub fn query_overview(globals: &Globals) -> Result<Overview, Failure> {
    globals.with_client(async |client| Ok(overview(client).await?))
}

pub fn print_proposal(
    globals: &Globals,
    report: &ProposalReport,
    file: &ClusterFile,
) -> Result<(), Failure> {
    print_with_outcome(globals, report, report.text(file))
}

/// Prints only the approvals and the outcome, for an approver who has just read the proposal.
pub fn print_approvals(globals: &Globals, report: &ProposalReport) -> Result<(), Failure> {
    print_with_outcome(globals, report, format!("approved by {}\n", report.approvals()))
}

fn print_with_outcome(
    globals: &Globals,
    report: &ProposalReport,
    mut text: String,
) -> Result<(), Failure> {
    text += &format!("{}\n", report.outcome());
    text.extend(report.next_steps(binary_name()).into_iter().map(|step| step + "\n"));
    globals.output().print(&text, report)
}
