//! `quorate history`: who has changed a key, when, and who agreed.

use super::args::Key;
use crate::Failure;
use crate::globals::Globals;
use crate::output::{Output, Reader, print};
use clap::Args;
use quorate_admin::store_output::{change_header, history_line, history_record};
use quorate_client::{Error, KeyValueClient};
use quorate_kv::{HistoryLine, HistoryPage, HistoryQuery, KvOperation, KvOutcome, KvRefusal};
use quorate_state::Denial;
use serde::Serialize;
use std::fmt;
use std::path::{Path, PathBuf};

/// Show who changed a key, when, and who agreed
///
/// Prints one line for each change, the latest first. A change that two or more parties consented
/// to stays on record for ever, with the SHA-256 of its value. All other changes are kept only
/// until they are compacted, after which the history shows a gap.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate history contracts/fee
  quorate history contracts/fee --receipt fee.receipt
  quorate history contracts/fee --revision 12 --limit 1 -o json

With -o json, prints one object per line, and then a summary.")]
pub struct History {
    #[command(flatten)]
    key: Key,
    /// Maximum number of changes [default: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Show only the changes up to this revision [default: the latest]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    revision: u64,
    /// Read one page, of at most 256 changes, and write its receipt to this new file
    #[arg(long, value_name = "FILE")]
    receipt: Option<PathBuf>,
}

impl History {
    pub fn run(&self, globals: &Globals) -> Result<(), Failure> {
        let query = HistoryQuery {
            key: self.key.bytes().into(),
            until: self.revision,
            limit: self.limit.unwrap_or(0),
        };
        match &self.receipt {
            Some(file) => print_with_receipt(globals, &query, file),
            None => globals.run(async |client| print_pages(client, query, globals.output()).await),
        }
    }
}

fn print_with_receipt(globals: &Globals, query: &HistoryQuery, file: &Path) -> Result<(), Failure> {
    let ((_, outcome), saved) = globals.execute(KvOperation::History(query.clone()), Some(file))?;
    let KvOutcome::History(page) = outcome else { return Err(Error::Unreadable.into()) };
    let output = globals.output();
    let mut summary = Summary::new(query, page.present);
    summary.add(&page);
    print_header(output)?;
    print_lines(output, &page)?;
    output.show(&summary)?;
    if saved.is_ok() && page.next.is_some() {
        note!("the receipt covers only these lines: earlier changes need a receipt of their own");
    }
    saved
}

/// Pages go back in time, so a write between two of them changes none of the remaining ones. A
/// compaction shows as a gap.
async fn print_pages(
    client: &KeyValueClient,
    mut query: HistoryQuery,
    output: Output,
) -> Result<(), Failure> {
    let mut page = read_page(client, &query).await?;
    let mut summary = Summary::new(&query, page.present);
    print_header(output)?;
    while print_lines(output, &page)? == Reader::Open {
        summary.add(&page);
        let printed = u32::try_from(page.changes().count()).unwrap_or(u32::MAX);
        let is_enough = query.limit != 0 && printed >= query.limit;
        let Some(next) = page.next.filter(|_| !is_enough) else { return output.show(&summary) };
        query.until = next;
        query.limit = query.limit.saturating_sub(printed);
        page = read_page(client, &query).await?;
    }
    Ok(())
}

async fn read_page(client: &KeyValueClient, query: &HistoryQuery) -> Result<HistoryPage, Error> {
    loop {
        match client.raw_history(query.clone()).await {
            Err(Error::Refused(KvRefusal::Denied(Denial::RateLimited { retry_after }))) => {
                tokio::time::sleep(retry_after.into()).await;
            }
            result => return result,
        }
    }
}

fn print_header(output: Output) -> Result<(), Failure> {
    match output {
        Output::Table => print(&change_header("VALUE")),
        Output::Json => Ok(()),
    }
}

fn print_lines(output: Output, page: &HistoryPage) -> Result<Reader, Failure> {
    for line in &page.lines {
        if output.stream(&history_line(line), &history_record(line))? == Reader::Closed {
            return Ok(Reader::Closed);
        }
    }
    Ok(Reader::Open)
}

/// The state of the key at the first page, and what the printed lines leave out.
#[derive(Serialize)]
#[serde(tag = "type", rename = "summary")]
struct Summary {
    present_revision: Option<u64>,
    is_complete: bool,
    is_cluster_restored: bool,
    omitted_through_revision: Option<u64>,
    #[serde(skip)]
    omitted_after_revision: Option<u64>,
    #[serde(skip)]
    end_of_latest_gap: Option<u64>,
}

impl Summary {
    fn new(query: &HistoryQuery, present_revision: Option<u64>) -> Summary {
        Summary {
            present_revision,
            is_complete: false,
            is_cluster_restored: false,
            omitted_through_revision: None,
            omitted_after_revision: (query.until != 0).then_some(query.until),
            end_of_latest_gap: None,
        }
    }

    fn add(&mut self, page: &HistoryPage) {
        for line in &page.lines {
            if let HistoryLine::Gap { last, .. } = line {
                self.end_of_latest_gap.get_or_insert(*last);
            }
        }
        self.is_cluster_restored = page.is_cluster_restored;
        self.omitted_through_revision = page.next;
        self.is_complete = page.next.is_none()
            && !page.is_cluster_restored
            && self.omitted_after_revision.is_none()
            && self.end_of_latest_gap.is_none();
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.present_revision {
            Some(revision) => writeln!(out, "\nThe key has the value of revision {revision}.")?,
            None => writeln!(out, "\nThe key is absent.")?,
        }
        if self.is_complete {
            writeln!(out, "This is its whole history.")?;
        }
        if let Some(revision) = self.omitted_after_revision {
            writeln!(out, "Changes after revision {revision} are not shown.")?;
        }
        if let Some(revision) = self.end_of_latest_gap {
            writeln!(out, "Up to revision {revision}, its history is known only in part.")?;
        }
        if self.is_cluster_restored {
            writeln!(
                out,
                "This cluster began with a RESTORE. Only its founders vouch for the restored lines,\n\
                 which need not be marked, and some changes may be lost."
            )?;
        }
        if let Some(revision) = self.omitted_through_revision {
            writeln!(out, "It has earlier changes: continue with --revision {revision}.")?;
        }
        Ok(())
    }
}
