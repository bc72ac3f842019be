//! `quorate consent`: changes keys under a consent policy.

use super::args::{bytes, read_value};
use crate::Failure;
use crate::globals::Globals;
use crate::output::{Reader, is_confirmed};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets::NOTHING};
use quorate_admin::store_output::{ListedRequest, RequestReport, describe_awaited};
use quorate_client::internal::Requested;
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_kv::{ChangeRequest, ConsentOperation, Edit, KvOperation, RequestStatus};
use quorate_message::describe::names;
use serde::Serialize;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::PathBuf;

/// Request and approve changes of keys that need consent
///
/// Keys under a consent policy (see 'quorate policy') cannot be written directly. Instead, one
/// party opens a change request, which gets a number such as 7, and the keys change once enough
/// parties have approved it. To change the cluster itself, see 'quorate proposal'.
///
/// Your client acts on behalf of the party that owns it, and needs the rights to read and write the
/// policy's whole prefix.
#[derive(Subcommand)]
pub enum Command {
    /// List the change requests that wait for your party
    #[command(after_help = "Examples:
  quorate consent list
  quorate consent list --all")]
    List {
        /// Also list closed requests, and open ones that are not waiting for your party
        #[arg(long)]
        all: bool,
    },
    /// Watch for change requests that need your party's consent
    ///
    /// Prints the requests that are already waiting, and then each new one, until you stop the
    /// command.
    #[command(after_help = "Examples:
  quorate consent watch
  quorate consent watch -o json")]
    Watch,
    /// Show a change request as a diff, and who has approved it
    #[command(after_help = "Examples:
  quorate consent show 7")]
    Show {
        /// Number of the change request
        #[arg(value_parser = parse_number)]
        number: u64,
    },
    /// Request a change of up to 32 keys, with your party's consent
    ///
    /// The request applies only to the current versions of the keys. If another request changes one
    /// of these keys first, yours is closed as stale.
    #[command(after_help = "Examples:
  quorate consent request --put contracts/fee 120
  quorate consent request --put contracts/2027 - --delete contracts/draft < contract.txt")]
    Request(NewRequest),
    /// Consent to a change request; it is executed once enough parties agree
    ///
    /// On a terminal, the command shows the request and asks for confirmation. In a script it does
    /// not ask, because a request cannot be edited, so its number always refers to the same change.
    #[command(after_help = "Examples:
  quorate consent approve 7
  quorate consent approve 7 --receipt contract.receipt")]
    Approve {
        #[command(flatten)]
        request: Decide,
        /// Do not show the request, and do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Take your party's consent back, or decline to give it
    ///
    /// A withdrawal is final: your party cannot approve the request afterwards. The request is
    /// closed if your party opened it, or if too few parties remain that could still consent.
    #[command(after_help = "Examples:
  quorate consent withdraw 7")]
    Withdraw(Decide),
}

#[derive(Args)]
pub struct NewRequest {
    /// Set this key to this value; pass - as the value to read it from standard input. May be
    /// repeated
    #[arg(long, num_args = 2, value_names = ["KEY", "VALUE"], allow_negative_numbers = true)]
    #[arg(required_unless_present = "delete")]
    put: Vec<OsString>,
    /// Delete this key. May be repeated
    #[arg(long, value_name = "KEY")]
    delete: Vec<OsString>,
    #[command(flatten)]
    receipt: ReceiptFile,
}

#[derive(Args)]
pub struct Decide {
    /// Number of the change request
    #[arg(value_parser = parse_number)]
    number: u64,
    #[command(flatten)]
    receipt: ReceiptFile,
}

#[derive(Args)]
struct ReceiptFile {
    /// Write a receipt to this new file; it proves the edits, the status and who has consented
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
}

#[derive(Serialize)]
struct RequestList {
    requests: Vec<ListedRequest>,
}

fn parse_number(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| {
        "a change request has a number, such as 7. For a proposal, such as acme/7, use 'quorate proposal'"
    })
}

impl Command {
    pub fn run(self, globals: &Globals) -> Result<(), Failure> {
        let (operation, file) = match self {
            Command::List { all } => return list(globals, all),
            Command::Watch => return watch(globals),
            Command::Show { number } => return globals.output().show(&fetch(globals, number)?),
            Command::Request(command) => {
                (ConsentOperation::Propose(command.edits()?.into()), command.receipt)
            }
            Command::Approve { request: Decide { number, receipt }, yes } => {
                if !yes && std::io::stdin().is_terminal() {
                    confirm(&fetch(globals, number)?)?;
                }
                (ConsentOperation::Approve(number), receipt)
            }
            Command::Withdraw(Decide { number, receipt }) => {
                (ConsentOperation::Withdraw(number), receipt)
            }
        };
        let is_withdrawal = matches!(operation, ConsentOperation::Withdraw(_));
        let ((_, outcome), saved) =
            globals.execute(KvOperation::Consent(operation), file.receipt.as_deref())?;
        let request = Requested::from_outcome(outcome)?.request;
        let listed = ListedRequest::new(&request);
        let confirmation = if is_withdrawal { "Your party has withdrawn.\n" } else { "" };
        let text = format!("{confirmation}{}", describe(&request));
        globals.output().print(&text, &listed).map_err(Failure::after_success)?;
        saved
    }
}

impl NewRequest {
    fn edits(&self) -> Result<Vec<Edit>, Failure> {
        if self.put.chunks(2).filter(|pair| pair[1] == "-").count() > 1 {
            return Err(Failure::usage(
                "only one value can come from standard input: pass the others as arguments",
            ));
        }
        self.put
            .chunks(2)
            .map(|pair| Ok(Edit::put(bytes(&pair[0]), &read_value(&pair[1])?)))
            .chain(self.delete.iter().map(|key| Ok(Edit::delete(bytes(key)))))
            .collect()
    }
}

fn fetch(globals: &Globals, number: u64) -> Result<RequestReport, Failure> {
    globals.run(async |store| {
        RequestReport::fetch(store, store.raw_change_request(number).await?).await
    })
}

/// Asks the user whether to consent. An approval of a closed request changes nothing, so it needs
/// no question.
fn confirm(report: &RequestReport) -> Result<(), Failure> {
    if report.request.status != RequestStatus::Open {
        return Ok(());
    }
    note!("{report}");
    if is_confirmed(&format!("Consent to changing {} for your party?", report.key_count())) {
        Ok(())
    } else {
        Err(Failure::refused("no consent was given"))
    }
}

fn describe(request: &ChangeRequest) -> String {
    let number = request.number;
    let approvers = names(&request.approvers());
    match request.status {
        RequestStatus::Open => format!(
            "Change request {number} has the consent of {approvers}, and waits for {}.\nThey read it with 'quorate consent \
             show {number}', and consent with 'quorate consent approve {number}'.\n",
            describe_awaited(request)
        ),
        RequestStatus::Executed(revision) => {
            format!(
                "Change request {number} was executed at revision {revision}, with the consent of {approvers}.\n"
            )
        }
        closed => format!("Change request {number} is closed: {}.\n", closed.explain()),
    }
}

fn list(globals: &Globals, all: bool) -> Result<(), Failure> {
    let (mut requests, own) = globals.run(async |store| {
        Ok::<_, Failure>((store.raw_change_requests().await?, store.party().await?))
    })?;
    let is_own = |party: &Name| Some(party.as_str()) == own.as_deref();
    requests.retain(|request| all || request.awaited().iter().any(is_own));
    let text = match &requests[..] {
        [] if all => "no change requests\n".into(),
        [] => "no change request waits for your party; --all lists the others\n".into(),
        requests => format!("{}\n", table(requests).trim_fmt()),
    };
    globals
        .output()
        .print(&text, &RequestList { requests: requests.iter().map(ListedRequest::new).collect() })
}

fn watch(globals: &Globals) -> Result<(), Failure> {
    globals.run(async |store| {
        let mut watch = store.watch_change_requests().await?;
        loop {
            for request in watch.next_listed().await? {
                let ChangeRequest { number, proposer, .. } = &request;
                let text =
                    format!("Change request {number} of {proposer}: {}\n", describe_keys(&request));
                if globals.output().stream(&text, &ListedRequest::new(&request))? == Reader::Closed
                {
                    return Ok::<_, Failure>(());
                }
            }
        }
    })
}

fn describe_keys(request: &ChangeRequest) -> String {
    let first = quote::key(&request.first_key);
    match request.key_count.saturating_sub(1) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

fn table(requests: &[ChangeRequest]) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_header([
        "NUMBER",
        "STATUS",
        "REQUESTED BY",
        "APPROVED BY",
        "WAITS FOR",
        "KEYS",
    ]);
    for request in requests {
        table.add_row([
            request.number.to_string(),
            request.status.name().into(),
            request.proposer.to_string(),
            names(&request.approvers()),
            names(&request.awaited()),
            describe_keys(request),
        ]);
    }
    table
}
