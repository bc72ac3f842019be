//! Finds the operations that a ledger proves were executed.
//!
//! An operation is held back until the next checkpoint confirms its result. So a binary with
//! another service fails before it shows wrong results, and each entry says whether it is
//! confirmed.

use super::OperationFilter;
use super::changed_clients::ChangedClients;
use super::lines::{Authors, OperationLines, summarize};
use quorate_core::types::Seq;
use quorate_core::wire::Blob;
use quorate_ledger::{
    BatchStatus, ExecutedBatch, ExecutedOperation, FileError, LedgerAudit, ReplayEvent,
};
use quorate_message::Configuration;
use quorate_receipt::fields;
use quorate_receipt::{Describe, Encoding, Fields, or_else};
use quorate_state::{KeyRange, RawService, RawSnapshot, StepCause};
use std::collections::VecDeque;

/// The size of the held operations above which they are released without waiting for a checkpoint.
const MAX_HELD_BYTES: usize = 64 << 20;

/// The memory that a held operation or key takes besides its bytes, roughly.
const OVERHEAD_BYTES: usize = 200;

/// Turns the events of a [`LedgerAudit`] into entries. Drain it after each event.
pub struct Search<'a> {
    filter: &'a OperationFilter,
    encoding: Encoding,
    service: &'a dyn RawService,
    /// The matching operations that wait for their checkpoint, with the clients that they revoked.
    held: VecDeque<(ExecutedOperation, Vec<Blob>)>,
    held_bytes: usize,
    /// The first and last batch since the last gap that were released without a checkpoint, and
    /// still have none.
    unconfirmed: Option<(Seq, Seq)>,
    released: Vec<Entry>,
    authors: Authors,
    last_match: Option<Seq>,
}

enum Entry {
    /// Described only when it is drained, because a description takes far more memory.
    Operation {
        operation: Box<ExecutedOperation>,
        revoked: Vec<Blob>,
        checkpoint: Option<Seq>,
    },
    Described {
        fields: Fields,
        line: String,
    },
}

impl<'a> Search<'a> {
    pub fn new(
        filter: &'a OperationFilter,
        encoding: Encoding,
        service: &'a dyn RawService,
    ) -> Search<'a> {
        let held = VecDeque::new();
        let released = Vec::new();
        Search {
            filter,
            encoding,
            service,
            held,
            held_bytes: 0,
            unconfirmed: None,
            released,
            authors: Authors::default(),
            last_match: None,
        }
    }

    /// Adds the event that the audit has just returned.
    pub fn add(&mut self, event: &ReplayEvent, audit: &LedgerAudit) -> Result<(), FileError> {
        match event {
            ReplayEvent::Batch(batch) => self.hold(batch, audit)?,
            ReplayEvent::State { after, seq } if after < seq => {
                self.add_gap(*after, *seq, audit)?
            }
            ReplayEvent::State { .. } | ReplayEvent::Checkpoint(_) => self.confirm(audit),
            ReplayEvent::Epoch(epoch) => self.add_epoch(epoch, audit),
            ReplayEvent::Part | ReplayEvent::Pending(_) => {}
        }
        if self.held_bytes > MAX_HELD_BYTES {
            self.release_unconfirmed();
        }
        Ok(())
    }

    /// The batch of the latest operation that has matched.
    pub fn last_match(&self) -> Option<Seq> {
        self.last_match
    }

    /// Stops waiting for the next checkpoint, for example at the end of the ledger.
    pub fn release_unconfirmed(&mut self) {
        self.release(Seq(u64::MAX), None);
    }

    /// Takes the released entries, in order, with all their fields.
    pub fn drain(&mut self) -> impl Iterator<Item = Fields> {
        self.released.drain(..).map(|entry| match entry {
            Entry::Described { fields, .. } => fields,
            Entry::Operation { operation, revoked, checkpoint } => self
                .encoding
                .describe_operation(&operation, self.filter.keys.as_ref(), self.service)
                .and_if(!revoked.is_empty(), fields! { clients_revoked_in_batch: revoked[..] })
                .and(fields! { confirmed_by_checkpoint: or_else(&checkpoint, "none so far") }),
        })
    }

    /// Like [`Search::drain`], with the short lines of each entry.
    pub fn drain_lines(&mut self) -> impl Iterator<Item = String> {
        self.released.drain(..).map(|entry| match entry {
            Entry::Described { line, .. } => line + "\n",
            Entry::Operation { operation, revoked, checkpoint } => {
                let lines = OperationLines {
                    executed: &operation,
                    encoding: self.encoding,
                    service: self.service,
                    keys: self.filter.keys.as_ref(),
                    authors: &self.authors,
                    revoked: &revoked,
                    is_confirmed: checkpoint.is_some(),
                };
                lines.text()
            }
        })
    }

    fn hold(&mut self, batch: &ExecutedBatch, audit: &LedgerAudit) -> Result<(), FileError> {
        let state = audit.executor()?.state();
        self.authors.learn(state);
        let clients = ChangedClients::of(batch, state);
        for operation in &batch.executed.operations {
            let changes = |keys: &KeyRange| self.encoding.changes(operation, keys);
            if self.filter.matches(operation, &clients.subjects_of(operation))
                && self.filter.keys.as_ref().is_none_or(changes)
            {
                self.last_match = Some(operation.seq);
                let revoked = clients.revoked_by(operation);
                self.held_bytes += memory_of(operation, &revoked);
                self.held.push_back((operation.clone(), revoked));
            }
        }
        Ok(())
    }

    /// Releases what the latest checkpoint confirms.
    fn confirm(&mut self, audit: &LedgerAudit) {
        let checkpoint = audit.replay().certified();
        let certified =
            audit.coverage().stretches().iter().rev().find(|stretch| {
                stretch.last == checkpoint && stretch.status == BatchStatus::Certified
            });
        let Some(certified) = certified else { return };
        if let Some((_, last)) = self.unconfirmed.take_if(|(first, _)| *first <= checkpoint) {
            self.unconfirmed = (last > checkpoint).then_some((checkpoint.next(), last));
            let confirms_batches = fields! { first: certified.first, last: certified.last };
            self.released.push(Entry::Described {
                fields: fields! { kind: "checkpoint", confirms_batches },
                line: format!("CHECKPOINT: confirms batches {} to {checkpoint}", certified.first),
            });
        }
        self.release(checkpoint, Some(checkpoint));
    }

    /// Releases the held operations up to a number.
    fn release(&mut self, last: Seq, checkpoint: Option<Seq>) {
        while self.held.front().is_some_and(|(operation, _)| operation.seq <= last) {
            let Some((operation, revoked)) = self.held.pop_front() else { break };
            self.held_bytes -= memory_of(&operation, &revoked);
            if checkpoint.is_none() {
                self.unconfirmed.get_or_insert((operation.seq, operation.seq)).1 = operation.seq;
            }
            self.released.push(Entry::Operation {
                operation: operation.into(),
                revoked,
                checkpoint,
            });
        }
    }

    /// An approved change of the replicas or parameters is only a plan until an epoch begins with
    /// it.
    fn add_epoch(&mut self, configuration: &Configuration, audit: &LedgerAudit) {
        self.confirm(audit);
        self.release(configuration.start, None);
        let executor =
            audit.executor().ok().filter(|executor| executor.executed() == configuration.start);
        let time = executor.map(|executor| executor.agreed().time);
        if self.filter.matches_epoch(configuration.start, time) {
            let agreed_time = or_else(&time, "unknown");
            let members = configuration.members.iter().map(|member| member.name.as_str());
            let line = format!(
                "EPOCH {}: begins after batch {}, with protocol version {} and the members {}",
                configuration.epoch,
                configuration.start,
                configuration.parameters.protocol_version,
                Vec::from_iter(members).join(", ")
            );
            let fields = fields! { kind: "epoch", agreed_time, configuration };
            self.released.push(Entry::Described { fields, line });
        }
    }

    fn add_gap(&mut self, after: Seq, seq: Seq, audit: &LedgerAudit) -> Result<(), FileError> {
        self.release_unconfirmed();
        self.unconfirmed = None;
        let executor = audit.executor()?;
        let mut entry = fields! {
            kind: "gap",
            missing_batches: fields! { first: after.next(), last: seq },
            warning: "They may contain matching operations.",
            agreed_time_after_gap: executor.agreed().time,
        };
        let mut line = format!(
            "GAP: batches {} to {seq} are missing, and may contain matching operations",
            after.next()
        );
        if let Some(keys) = self.filter.keys.as_ref().filter(|keys| keys.is_single()) {
            let data = RawSnapshot::new(executor.state().tree());
            let key_after_gap = self.encoding.describe_key(&keys.from, &data);
            line += &format!("; the key after them: {}", summarize(&key_after_gap));
            entry = entry.and(fields! { key_after_gap });
        }
        self.released.push(Entry::Described { fields: entry, line });
        Ok(())
    }
}

fn memory_of(operation: &ExecutedOperation, revoked: &[Blob]) -> usize {
    let own = match &operation.cause {
        StepCause::Request { operation, result, .. } => operation.len() + result.len(),
        StepCause::Expiry { .. } => 0,
    };
    let writes = operation.writes.iter().map(|write| {
        let values = write.previous.iter().chain(&write.value).map(|value| value.len());
        OVERHEAD_BYTES + write.key.len() + values.sum::<usize>()
    });
    OVERHEAD_BYTES * (1 + revoked.len()) + own + writes.sum::<usize>()
}
