//! `quorate ledger show`: the operations that a ledger proves were executed.
//!
//! An operation is held back until the next checkpoint confirms its result. So a binary with another
//! service fails before it prints wrong results, and each entry says whether it is confirmed.

use super::filter::Filter;
use super::offline::{OfflineArgs, decode_state, progress_bar};
use super::requirements::Requirements;
use super::subjects::ChangedClients;
use super::summary::{self, Totals};
use crate::Failure;
use crate::output::{Output, Reader, json_in_ascii, print_to_reader};
use clap::Args;
use indicatif::ProgressBar;
use quorate_core::types::Seq;
use quorate_core::wire::Blob;
use quorate_ledger::{Audit, Event, ExecutedBatch, ExecutedOperation, Status};
use quorate_message::Configuration;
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

/// The size of the text above which it is printed. Escaped bytes take far more memory than held ones.
const MAX_TEXT_BYTES: usize = 64 << 10;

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

With -o json, prints one object per line. Exits with 4 if verification fails, or if the ledger is
empty or lacks required batches.")]
pub struct Show {
    /// The directory of the ledger
    directory: PathBuf,
    #[command(flatten)]
    filter: Filter,
    /// Keep printing while 'quorate ledger follow' appends to the directory
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    requirements: Requirements,
    #[command(flatten)]
    offline: OfflineArgs,
}

impl Show {
    pub fn run(&self, service: Arc<dyn RawService>, encoding: Encoding) -> Result<(), Failure> {
        decode_state(|| self.print(service, encoding))
    }

    fn print(&self, service: Arc<dyn RawService>, encoding: Encoding) -> Result<(), Failure> {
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
            is_closed: false,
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
                None => printer.release(Seq(u64::MAX), None)?,
            }
            printer.flush()?;
            if printer.is_closed {
                return Ok(());
            }
            if event.is_some() {
                continue;
            }
            if !std::mem::replace(&mut has_caught_up, true) {
                printer.bar.finish_and_clear();
                let report = summary::report(&audit, &totals, &*service)?;
                self.requirements.check(&audit, self.follow)?;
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
    /// The matching operations that wait for their checkpoint, with the clients that they revoked.
    held: VecDeque<(ExecutedOperation, Vec<Blob>)>,
    held_bytes: usize,
    /// The first and last batch since the last gap that were printed without a checkpoint, and still have none.
    unconfirmed: Option<(Seq, Seq)>,
    text: String,
    /// Whether nobody reads the output any more.
    is_closed: bool,
}

impl Printer<'_> {
    fn add(&mut self, event: &Event, audit: &Audit) -> Result<(), Failure> {
        self.bar.set_position(audit.bytes_read());
        match event {
            Event::Batch(batch) => self.hold(batch, audit)?,
            Event::State { after, seq } if after < seq => return self.add_gap(*after, *seq, audit),
            Event::State { .. } | Event::Checkpoint(_) => self.confirm(audit)?,
            Event::Epoch(epoch) => self.add_epoch(epoch, audit)?,
            Event::Part | Event::Pending(_) => {}
        }
        if self.held_bytes > MAX_HELD_BYTES {
            self.release(Seq(u64::MAX), None)?;
        }
        Ok(())
    }

    fn hold(&mut self, batch: &ExecutedBatch, audit: &Audit) -> Result<(), Failure> {
        let clients = ChangedClients::of(batch, audit.executor()?.state());
        for operation in &batch.executed.operations {
            let changes = |keys: &KeyRange| self.encoding.changes(operation, keys);
            if self.filter.matches(operation, &clients.subjects_of(operation))
                && self.keys.as_ref().is_none_or(changes)
            {
                let revoked = clients.revoked_by(operation);
                self.held_bytes += memory_of(operation, &revoked);
                self.held.push_back((operation.clone(), revoked));
            }
        }
        Ok(())
    }

    /// Prints what the latest checkpoint confirms.
    fn confirm(&mut self, audit: &Audit) -> Result<(), Failure> {
        let checkpoint = audit.replay().certified();
        let mut stretches = audit.coverage().stretches().iter().rev();
        let certified =
            stretches.find(|it| it.last == checkpoint && it.status == Status::Certified);
        let Some(certified) = certified else { return Ok(()) };
        if let Some((_, last)) = self.unconfirmed.take_if(|(first, _)| *first <= checkpoint) {
            self.unconfirmed = (last > checkpoint).then_some((checkpoint.next(), last));
            let confirms_batches = fields! { first: certified.first, last: certified.last };
            self.write(&fields! { kind: "checkpoint", confirms_batches })?;
        }
        self.release(checkpoint, Some(checkpoint))
    }

    /// Prints the held operations up to a number.
    fn release(&mut self, last: Seq, checkpoint: Option<Seq>) -> Result<(), Failure> {
        while self.held.front().is_some_and(|(operation, _)| operation.seq <= last) {
            let Some((operation, revoked)) = self.held.pop_front() else { break };
            self.held_bytes -= memory_of(&operation, &revoked);
            if checkpoint.is_none() {
                self.unconfirmed.get_or_insert((operation.seq, operation.seq)).1 = operation.seq;
            }
            let entry = self.encoding.describe_operation(&operation, self.keys.as_ref());
            let confirmed_by_checkpoint = or_else(&checkpoint, "none so far");
            let entry = entry
                .and_if(!revoked.is_empty(), fields! { clients_revoked_in_batch: revoked[..] });
            self.write(&entry.and(fields! { confirmed_by_checkpoint }))?;
        }
        Ok(())
    }

    /// An approved change of the replicas or parameters is only a plan until an epoch begins with it.
    fn add_epoch(&mut self, configuration: &Configuration, audit: &Audit) -> Result<(), Failure> {
        self.confirm(audit)?;
        self.release(configuration.start, None)?;
        let executor = audit.executor().ok().filter(|it| it.executed() == configuration.start);
        let time = executor.map(|executor| executor.agreed().time);
        if !self.filter.matches_epoch(configuration.start, time) {
            return Ok(());
        }
        self.write(
            &fields! { kind: "epoch", agreed_time: or_else(&time, "unknown"), configuration },
        )
    }

    fn add_gap(&mut self, after: Seq, seq: Seq, audit: &Audit) -> Result<(), Failure> {
        self.release(Seq(u64::MAX), None)?;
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
        self.write(&entry)
    }

    fn write(&mut self, entry: &Fields) -> Result<(), Failure> {
        match self.output {
            Output::Table => self.text += &entry.to_text(),
            Output::Json => self.text += &(json_in_ascii(&entry.to_json()) + "\n"),
        }
        self.separate();
        if self.text.len() > MAX_TEXT_BYTES { self.flush() } else { Ok(()) }
    }

    fn separate(&mut self) {
        self.text.extend((self.output == Output::Table).then_some('\n'));
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let text = std::mem::take(&mut self.text);
        if !text.is_empty() && !self.is_closed {
            self.is_closed =
                self.bar.suspend(|| print_to_reader(text.as_bytes()))? == Reader::Closed;
        }
        Ok(())
    }
}

fn memory_of(operation: &ExecutedOperation, revoked: &[Blob]) -> usize {
    let own = match &operation.cause {
        Cause::Request { operation, result, .. } => operation.len() + result.len(),
        Cause::Expiry { .. } => 0,
    };
    let writes = operation.writes.iter().map(|write| {
        let values = write.previous.iter().chain(&write.value).map(|value| value.len());
        OVERHEAD_BYTES + write.key.len() + values.sum::<usize>()
    });
    OVERHEAD_BYTES * (1 + revoked.len()) + own + writes.sum::<usize>()
}
