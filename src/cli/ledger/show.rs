//! `quorate ledger show`: the operations that a ledger proves were executed.
//!
//! An operation is held back until the next checkpoint confirms its result. So a binary with another
//! service fails before it prints wrong results, and each entry says whether it is confirmed.

use super::filter::Filter;
use super::offline::{OfflineArgs, progress_bar};
use super::summary::{self, Totals};
use crate::cli::Failure;
use crate::cli::access::{Output, Reader, json_in_ascii, print_verbatim};
use clap::Args;
use indicatif::ProgressBar;
use quorate_core::types::Seq;
use quorate_ledger::{Audit, Event, ExecutedOperation, Status};
use quorate_session::fields;
use quorate_session::statement::{Describe, Encoding, Fields, or_else};
use quorate_state::{Cause, KeyRange, RawService, Snapshot};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The size of the held operations above which they are printed without waiting for a checkpoint.
const MAX_HELD_BYTES: usize = 64 << 20;

/// The memory that a held operation or key takes besides its bytes, roughly.
const OVERHEAD_BYTES: usize = 200;

/// How often `--follow` looks for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Show who did what, and when
///
/// Verifies the ledger, and prints each executed operation with its time, client, signing key, result and
/// changed keys. Requests that had no effect, such as repeated ones, do not appear. Gaps are always
/// shown, and the last entry says how far the ledger reaches.
#[derive(Args)]
#[command(after_help = "Examples:
  quorate ledger show audit --key contract/1 --cluster demo/config/cluster.toml
  quorate ledger show audit --client billing --since 2h --cluster demo/config/cluster.toml
  quorate ledger show audit --follow -o json --cluster demo/config/cluster.toml

With -o json, prints one object per line. Exits with 4 if verification fails.")]
pub struct Show {
    /// The directory of the ledger
    directory: PathBuf,
    #[command(flatten)]
    filter: Filter,
    /// Keep printing while 'quorate ledger follow' appends to the directory
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Show {
    pub fn run(&self, service: Arc<dyn RawService>, encoding: Encoding) -> Result<(), Failure> {
        let genesis = self.offline.genesis()?;
        let mut audit = Audit::ledger(&self.directory, genesis, Arc::clone(&service))?;
        let mut printer = Printer {
            filter: &self.filter,
            keys: self.filter.keys(),
            encoding,
            output: self.offline.output,
            bar: progress_bar(audit.total_bytes()),
            held: VecDeque::new(),
            held_bytes: 0,
            unconfirmed: None,
            text: String::new(),
        };
        let (mut totals, mut has_caught_up) = (Totals::default(), false);
        loop {
            let event = audit.next_event().map_err(|error| {
                let Failure { exit, message, .. } = error.into();
                Failure::new(exit, format!("{message}; the output is incomplete"))
            })?;
            match &event {
                Some(event) => {
                    totals.count(event);
                    printer.add(event, &audit)?;
                }
                None => printer.release(Seq(u64::MAX), None),
            }
            if printer.flush()? == Reader::Closed {
                return Ok(());
            }
            if event.is_some() {
                continue;
            }
            if !std::mem::replace(&mut has_caught_up, true) {
                printer.bar.finish_and_clear();
                let report = summary::report(&audit, &totals, &*service)?;
                if !self.follow {
                    self.filter.require_known_client(audit.executor()?.state())?;
                    return self.offline.print(&report);
                }
                self.offline.print(&report)?;
                printer.separate();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

struct Printer<'a> {
    filter: &'a Filter,
    keys: Option<KeyRange>,
    encoding: Encoding,
    output: Output,
    bar: ProgressBar,
    /// The matching operations that wait for their checkpoint.
    held: VecDeque<ExecutedOperation>,
    held_bytes: usize,
    /// The first and last batch since the last gap that were printed without a checkpoint, and still have none.
    unconfirmed: Option<(Seq, Seq)>,
    text: String,
}

impl Printer<'_> {
    fn add(&mut self, event: &Event, audit: &Audit) -> Result<(), Failure> {
        self.bar.set_position(audit.bytes_read());
        match event {
            Event::Batch(batch) => batch.executed.operations.iter().for_each(|it| self.hold(it)),
            Event::State { after, seq } if after < seq => return self.add_gap(*after, *seq, audit),
            Event::State { .. } | Event::Checkpoint(_) | Event::Epoch(_) => self.confirm(audit),
            Event::Part | Event::Prepared(..) => {}
        }
        if self.held_bytes > MAX_HELD_BYTES {
            self.release(Seq(u64::MAX), None);
        }
        Ok(())
    }

    fn hold(&mut self, operation: &ExecutedOperation) {
        let changes = |keys: &KeyRange| self.encoding.changes(operation, keys);
        if self.filter.matches(operation) && self.keys.as_ref().is_none_or(changes) {
            self.held_bytes += memory_of(operation);
            self.held.push_back(operation.clone());
        }
    }

    /// Prints what the latest checkpoint confirms.
    fn confirm(&mut self, audit: &Audit) {
        let checkpoint = audit.replay().certified();
        let mut stretches = audit.coverage().stretches().iter().rev();
        let certified =
            stretches.find(|it| it.last == checkpoint && it.status == Status::Certified);
        let Some(certified) = certified else { return };
        if let Some((_, last)) = self.unconfirmed.take_if(|(first, _)| *first <= checkpoint) {
            self.unconfirmed = (last > checkpoint).then_some((checkpoint.next(), last));
            let confirms_batches = fields! { first: certified.first, last: certified.last };
            self.write(&fields! { kind: "checkpoint", confirms_batches });
        }
        self.release(checkpoint, Some(checkpoint));
    }

    /// Prints the held operations up to a number.
    fn release(&mut self, last: Seq, checkpoint: Option<Seq>) {
        while self.held.front().is_some_and(|operation| operation.seq <= last) {
            let Some(operation) = self.held.pop_front() else { break };
            self.held_bytes -= memory_of(&operation);
            if checkpoint.is_none() {
                self.unconfirmed.get_or_insert((operation.seq, operation.seq)).1 = operation.seq;
            }
            let entry = self.encoding.describe_operation(&operation, self.keys.as_ref());
            let confirmed_by_checkpoint = or_else(&checkpoint, "none so far");
            self.write(&entry.and(fields! { confirmed_by_checkpoint }));
        }
    }

    fn add_gap(&mut self, after: Seq, seq: Seq, audit: &Audit) -> Result<(), Failure> {
        self.release(Seq(u64::MAX), None);
        self.unconfirmed = None;
        let executor = audit.executor()?;
        let mut entry = fields! {
            kind: "gap",
            missing_batches: fields! { first: after.next(), last: seq },
            warning: "They may contain matching operations.",
            agreed_time_after_gap: executor.agreed().time,
        };
        if let Some(keys) = self.keys.as_ref().filter(|keys| keys.is_single()) {
            let data = Snapshot::new(executor.state().tree());
            entry =
                entry.and(fields! { key_after_gap: self.encoding.describe_key(&keys.from, &data) });
        }
        self.write(&entry);
        Ok(())
    }

    fn write(&mut self, entry: &Fields) {
        match self.output {
            Output::Table => self.text += &entry.to_text(),
            Output::Json => self.text += &(json_in_ascii(&entry.to_json()) + "\n"),
        }
        self.separate();
    }

    fn separate(&mut self) {
        self.text.extend((self.output == Output::Table).then_some('\n'));
    }

    fn flush(&mut self) -> Result<Reader, Failure> {
        match std::mem::take(&mut self.text) {
            text if text.is_empty() => Ok(Reader::Open),
            text => self.bar.suspend(|| print_verbatim(text.as_bytes())),
        }
    }
}

fn memory_of(operation: &ExecutedOperation) -> usize {
    let own = match &operation.cause {
        Cause::Request { operation, result, .. } => operation.len() + result.len(),
        Cause::Expiry { .. } => 0,
    };
    let writes = operation.writes.iter().map(|write| {
        let values = write.previous.iter().chain(&write.value).map(|value| value.len());
        OVERHEAD_BYTES + write.key.len() + values.sum::<usize>()
    });
    OVERHEAD_BYTES + own + writes.sum::<usize>()
}
