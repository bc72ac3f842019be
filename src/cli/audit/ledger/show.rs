//! `quorate ledger show`: the operations that a ledger proves were executed.

use super::filter::FilterArgs;
use super::requirements::RequirementArgs;
use crate::Failure;
use crate::audit::offline::{OfflineArgs, decode_state, progress_bar};
use crate::globals::Globals;
use crate::output::{Output, Reader, json_in_ascii, now, print, print_to_reader};
use clap::Args;
use indicatif::ProgressBar;
use quorate_admin::audit::{Search, Totals, ledger_header, signed};
use quorate_ledger::LedgerAudit;
use quorate_receipt::Encoding;
use quorate_state::RawService;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Buffered text is printed once it exceeds this size, because escaped bytes take far more memory
/// than the operations that are held back.
const MAX_TEXT_BYTES: usize = 64 << 10;

/// How often `--follow` looks for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Show who did what, and when
///
/// Verifies the ledger, and prints one line for each changed key, like 'quorate history'. Refused
/// operations, changes to the cluster and other operations have lines of their own.
/// A * marks an operation whose result has not yet been confirmed by a signed checkpoint. Requests
/// that had no effect, such as duplicates, do not appear. Gaps are always shown, and the last entry
/// says how far the ledger reaches.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate ledger show audit --key contract/1 --cluster cluster.toml --cluster-id $ID
  quorate ledger show audit --client billing --since 2h --config client.toml
  quorate ledger show audit --follow -o json --config client.toml

With -o json, prints one object per line, with the whole operation, its signing key and its result.
Exits with 4 if verification fails, or if the ledger does not meet your requirements, even if
the reader of the output has stopped.")]
pub struct Show {
    /// The directory of the ledger
    directory: PathBuf,
    #[command(flatten)]
    filter: FilterArgs,
    /// Keep printing while 'quorate ledger follow' appends to the directory
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    requirements: RequirementArgs,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Show {
    pub fn run(
        &self,
        globals: &Globals,
        service: Arc<dyn RawService>,
        encoding: Encoding,
    ) -> Result<(), Failure> {
        decode_state(|| self.print(globals, service, encoding))
    }

    fn print(
        &self,
        globals: &Globals,
        service: Arc<dyn RawService>,
        encoding: Encoding,
    ) -> Result<(), Failure> {
        let began = now();
        let genesis = self.offline.genesis(globals)?;
        let mut requirements = self.requirements.to_requirements(globals, genesis.cluster())?;
        // A reader that waits for more may begin with an empty ledger.
        requirements.allow_empty |= self.follow;
        let mut audit = LedgerAudit::ledger(&self.directory, genesis, Arc::clone(&service))?;
        let filter = self.filter.to_filter();
        let output = globals.output();
        let search = Search::new(&filter, encoding, &*service);
        if output == Output::Table {
            print(&ledger_header())?;
        }
        let bar = progress_bar(audit.total_bytes());
        let mut printer =
            Printer { search, totals: Totals::default(), output, bar, reader: Reader::Open };
        printer.catch_up(&mut audit)?;
        printer.bar.finish_and_clear();
        let report = printer.totals.report(&audit, &*service, &requirements)?;
        let report = signed(report, &audit, &requirements);
        requirements.check(&audit, began..=now())?;
        let last_match = printer.search.last_match();
        requirements.require_kept(last_match.unwrap_or_default())?;
        if !self.follow {
            filter.require_known_client(audit.executor()?.state())?;
            if last_match.is_none() {
                note!("quorate: no operation in the ledger matches");
            }
            return output.print(&format!("\n{report}"), &report);
        }
        printer.reader = output.stream(&format!("\n{report}\n"), &report)?;
        while printer.reader == Reader::Open {
            std::thread::sleep(POLL_INTERVAL);
            printer.catch_up(&mut audit)?;
            requirements.require_kept(printer.search.last_match().unwrap_or_default())?;
        }
        Ok(())
    }
}

struct Printer<'a> {
    search: Search<'a>,
    totals: Totals,
    output: Output,
    bar: ProgressBar,
    reader: Reader,
}

impl Printer<'_> {
    /// Prints the entries up to the current end of the ledger. It verifies them all even if nobody
    /// reads them any more, because the exit code must tell whether those that were read are true.
    fn catch_up(&mut self, audit: &mut LedgerAudit) -> Result<(), Failure> {
        let incomplete = |error| {
            let Failure { exit, message, .. } = Failure::from(error);
            Failure::new(exit, format!("{message}; the output is incomplete"))
        };
        while let Some(event) = audit.next_event().map_err(incomplete)? {
            self.bar.set_position(audit.bytes_read());
            self.totals.count(&event);
            self.search.add(&event, audit)?;
            self.print_released()?;
        }
        self.search.release_unconfirmed();
        self.print_released()
    }

    fn print_released(&mut self) -> Result<(), Failure> {
        let mut flush = |text: String| {
            if self.reader == Reader::Open && !text.is_empty() {
                self.reader = self.bar.suspend(|| print_to_reader(&text))?;
            }
            Ok(())
        };
        let mut text = String::new();
        let entries: &mut dyn Iterator<Item = String> = match self.output {
            Output::Table => &mut self.search.drain_lines(),
            Output::Json => &mut self.search.drain().map(|entry| json_in_ascii(&entry) + "\n"),
        };
        for entry in entries {
            text += &entry;
            if text.len() > MAX_TEXT_BYTES {
                flush(std::mem::take(&mut text))?;
            }
        }
        flush(text)
    }
}
