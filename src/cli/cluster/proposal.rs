//! `quorate proposal`: the changes that wait for administrators, and their votes.

use super::proposing::{print_approvals, print_proposal, with_submitter};
use super::request_files::confirm;
use crate::audit::offline::{NO_CLUSTER_FILE, configuration};
use crate::globals::Globals;
use crate::{Failure, files};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::governance::{
    AdminKey, OversizedProposal, ProposalReport, PublicFile, Review, fetch_all,
};
use quorate_config::ClusterFile;
use quorate_message::{AdminVerdict, ProposalId, ProposalStatus, SignedProposal};
use serde::Serialize;
use std::fmt;
use std::path::PathBuf;

/// List, show, approve or withdraw proposals to change the cluster
///
/// The commands 'party', 'member', 'client', 'policy' and 'config set' create proposals, which have
/// ids such as acme/7. Each party has one administrator, who approves proposals with the party's
/// admin key. A proposal is executed as soon as enough administrators have approved it, by default
/// 3 of 4. If something that it depends on changes first, the proposal becomes stale, and has to be
/// made again.
///
/// To approve a change to keys in the store, see 'quorate consent'.
#[derive(Subcommand)]
pub enum Command {
    /// List the open proposals
    #[command(after_help = "Examples:
  quorate proposal list --all")]
    List {
        /// Include the closed proposals that the cluster still keeps
        #[arg(long)]
        all: bool,
    },
    /// Show a proposal, and who has approved it
    #[command(after_help = "Examples:
  quorate proposal show acme/7
  quorate proposal show acme/7 --save change")]
    Show {
        #[command(flatten)]
        source: ProposalArgument,
        /// Write the proposal and its approvals to this file, so that an administrator can sign it
        /// offline
        #[arg(long, value_name = "FILE")]
        save: Option<PathBuf>,
    },
    /// Approve a proposal
    ///
    /// Shows the proposal and asks for confirmation before signing it, unless you pass --digest. If
    /// you name a file instead of an id, the command works offline and adds your approval to the
    /// file, which you then send with 'quorate proposal submit'.
    #[command(after_help = "Examples:
  quorate proposal approve acme/7 --admin-key keys/admin.key
  quorate proposal approve change --cluster cluster.toml --admin-key keys/admin.key")]
    Approve {
        #[command(flatten)]
        voting: Voting,
        /// Sign without asking, but only if the proposal has this digest, which
        /// 'quorate proposal show' prints
        #[arg(long)]
        digest: Option<String>,
        /// Skip some safety checks: approve the change even if it could cost the cluster its
        /// quorum, set an unsafe number of approvals, or switch to a protocol version that some
        /// replicas or this binary do not know
        #[arg(long)]
        force: bool,
    },
    /// Decline a proposal, take back your approval, or close your own
    ///
    /// A withdrawal is final: you cannot approve the proposal afterwards. If you name a file
    /// instead of an id, the command works offline and adds your withdrawal to the file, which you
    /// then send with 'quorate proposal submit'.
    #[command(after_help = "Examples:
  quorate proposal withdraw acme/7 --admin-key keys/admin.key")]
    Withdraw(Voting),
    /// Submit a proposal file signed offline; needs no admin key
    #[command(after_help = "Examples:
  quorate proposal submit change")]
    Submit {
        /// A file that --save wrote
        file: PathBuf,
        /// Skip some safety checks, as for 'quorate proposal approve'
        #[arg(long)]
        force: bool,
    },
}

#[derive(Args)]
pub struct ProposalArgument {
    /// Id of a proposal, e.g. acme/7, or a file that --save wrote
    #[arg(value_name = "ID|FILE")]
    proposal: PathBuf,
    /// The cluster file, cluster.toml [default: from the configuration]
    #[arg(long, value_name = "FILE")]
    cluster: Option<PathBuf>,
}

#[derive(Args)]
pub struct Voting {
    #[command(flatten)]
    source: ProposalArgument,
    /// Private admin key, or the .pub file of a key in ssh-agent
    #[arg(long, value_name = "FILE")]
    admin_key: PathBuf,
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        match self {
            Command::List { all } => {
                let (_, kept) = globals.with_client(async |client| Ok(fetch_all(client).await?))?;
                let shown = kept
                    .readable
                    .into_iter()
                    .filter(|(_, status)| all || status.is_open())
                    .map(|(signed, status)| ProposalReport::new(&signed, Some(status)));
                let mut too_large = kept.too_large;
                too_large.retain(|proposal| all || proposal.is_open);
                globals.output().show(&ProposalList { proposals: shown.collect(), too_large })
            }
            Command::Show { source, save } => {
                let (file, review) = source.load(globals)?;
                if let Some(path) = save {
                    files::write_new(&path, review.signed.to_text().as_bytes())?;
                }
                print_proposal(globals, &review.report, &file)
            }
            Command::Approve { voting, digest, force } => {
                voting.run(globals, AdminVerdict::Approve, digest.as_deref(), force)
            }
            Command::Withdraw(voting) => voting.run(globals, AdminVerdict::Withdraw, None, false),
            Command::Submit { file, force } => {
                let cluster = globals.config()?.cluster;
                let signed = SignedProposal::load(&file, &cluster.id())?;
                let report = with_submitter(globals, async |submitter| {
                    Ok(submitter.submit(signed, force).await?)
                })?;
                print_proposal(globals, &report, &cluster)
            }
        }
    }
}

impl ProposalArgument {
    fn id(&self) -> Option<ProposalId> {
        let (proposer, serial) = self.proposal.to_str()?.split_once('/')?;
        Some(ProposalId { proposer: proposer.parse().ok()?, serial: serial.parse().ok()? })
    }

    fn load(&self, globals: &Globals) -> Result<(ClusterFile, Review), Failure> {
        let number = self.proposal.to_str().and_then(|text| text.parse::<u64>().ok());
        if let Some(number) = number.filter(|_| !self.proposal.exists()) {
            return Err(Failure::usage(format!(
                "{number} is neither a file nor the id of a proposal, such as acme/{number}. For a \
                 change request, use 'quorate consent'"
            )));
        }
        let file = match &self.cluster {
            Some(path) => ClusterFile::load(path)?,
            None => configuration(globals, NO_CLUSTER_FILE)?.cluster,
        };
        let review = match self.id() {
            None => Review::of_file(SignedProposal::load(&self.proposal, &file.id())?, &file),
            Some(id) if globals.config()?.cluster.id() != file.id() => {
                return Err(Failure::usage(format!(
                    "cannot fetch {id}: the client belongs to another cluster than --cluster; pass another --config"
                )));
            }
            Some(id) => {
                with_submitter(globals, async |submitter| Ok(Review::fetch(submitter, &id).await?))?
            }
        };
        Ok((file, review))
    }
}

impl Voting {
    fn run(
        self,
        globals: &Globals,
        verdict: AdminVerdict,
        digest: Option<&str>,
        force: bool,
    ) -> Result<(), Failure> {
        let (file, mut review) = self.source.load(globals)?;
        let key = AdminKey::load(&self.admin_key)?;
        if verdict == AdminVerdict::Approve {
            review = review.for_approval(&key, force)?;
            confirm(&review.report.text(&file), review.signed.proposal.digest(), "digest", digest)?;
        }
        let report = if self.source.id().is_some() {
            with_submitter(globals, async |submitter| {
                Ok(review.vote(submitter, &key, verdict, force).await?)
            })?
        } else {
            let signed = review.sign(&key, verdict)?;
            files::replace(&self.source.proposal, signed.to_text().as_bytes())?;
            ProposalReport::new(&signed, None)
        };
        let was_shown = verdict == AdminVerdict::Approve && digest.is_none();
        if was_shown {
            return print_approvals(globals, &report);
        }
        print_proposal(globals, &report, &file)?;
        if verdict == AdminVerdict::Withdraw && report.status == Some(ProposalStatus::Open) {
            note!("Your party has declined, which is final. The others can still approve.");
        }
        Ok(())
    }
}

#[derive(Serialize)]
struct ProposalList {
    proposals: Vec<ProposalReport>,
    too_large: Vec<OversizedProposal>,
}

impl fmt::Display for ProposalList {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.proposals.is_empty() && self.too_large.is_empty() {
            return writeln!(out, "no proposals; for changes of keys, see 'quorate consent list'");
        }
        let mut table = Table::new();
        table.load_style(NOTHING).set_header(["ID", "STATUS", "APPROVED BY", "EXPIRES", "CHANGES"]);
        for report in &self.proposals {
            table.add_row([
                report.proposal.id.to_string(),
                report.status_word().into(),
                report.approvals(),
                report.proposal.expires.rounded().to_string(),
                report.titles().join("\n"),
            ]);
        }
        for proposal in &self.too_large {
            let status = if proposal.is_open { "open" } else { "closed" };
            table.add_row([proposal.id.as_str(), status, "?", "?", proposal.problem.as_str()]);
        }
        writeln!(out, "{}", table.trim_fmt())
    }
}
