//! Answers an auditor's questions about all keys under a prefix: what they hold at the end of a
//! ledger, and whether each of their changes had the required consent.
//!
//! The check of the consent has a beginning, which only the auditor chooses. We judge the keys that
//! exist at that point by what the state has on record about them, and each later change by its
//! batch. By default the beginning is batch 1, before which only a restored cluster has any keys.

use super::lines::{Authors, changes_by, recorded};
use super::{AuditError, Verdict};
use crate::store_output::changes::{change_header, change_line, value_text};
use quorate_core::quote;
use quorate_core::types::{Seq, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::{ChangeCause, Item, RecordedChange};
use quorate_ledger::{ExecutedBatch, LedgerAudit, ReplayEvent};
use quorate_receipt::{Describe, FieldValue, Fields, Report, RequiredConsent, fields};
use quorate_state::{KeyRange, RawSnapshot, Tree};

const FIRST_BATCH: Seq = Seq(1);

const CHANGED_SINCE: &str = "The list may have changed since the time above.";

const ANY_CONSENT: &str = "You required no consent, so one party may have changed the list alone.";

const BEFORE_RESTORE: &str = "One party may have changed or deleted keys alone before the restore.\n\
    Only the old cluster's ledger shows all those changes.";

const BEFORE_BEGINNING: &str = "Earlier deletions and overwritten values are not covered, so one\n\
    party may have removed a key alone before that point.";

pub struct ListQuestion {
    pub prefix: Blob,
    pub consent: RequiredConsent,
    /// Requires the consent only from this agreed time on.
    pub since: Option<Timestamp>,
}

/// Follows the events of a [`LedgerAudit`] of the key-value store.
pub(super) struct ListAudit {
    question: ListQuestion,
    /// The batch with which the check begins, unless the question has a time.
    from: Seq,
    /// The number and the time of the first batch that was judged.
    first: Option<(Seq, Timestamp)>,
    /// The state before the next batch, until the check has begun.
    earlier: Option<Tree>,
    /// Whether that state is from before the question's time.
    is_early: bool,
    authors: Authors,
    has_had_keys: bool,
    changes: u64,
    /// One line for each change that lacks the consent.
    without_consent: Vec<String>,
}

impl ListAudit {
    pub(super) fn new(question: ListQuestion, from: Option<Seq>) -> ListAudit {
        ListAudit {
            question,
            from: from.unwrap_or_default().max(FIRST_BATCH),
            first: None,
            earlier: None,
            is_early: true,
            authors: Authors::default(),
            has_had_keys: false,
            changes: 0,
            without_consent: Vec::new(),
        }
    }

    /// Adds the event that the audit has just returned.
    pub(super) fn add(
        &mut self,
        event: &ReplayEvent,
        audit: &LedgerAudit,
    ) -> Result<(), AuditError> {
        if !matches!(event, ReplayEvent::Batch(_) | ReplayEvent::State { .. }) {
            return Ok(());
        }
        let executor = audit.executor()?;
        if let ReplayEvent::Batch(batch) = event {
            self.authors.learn(executor.state());
            self.add_batch(batch);
        }
        if self.first.is_none() {
            self.earlier = Some(executor.state().tree().clone());
            // A restored cluster has no time at first, although its keys have a past.
            let time = executor.agreed().time;
            let has_time = time > Timestamp(0) || !is_restored(audit);
            self.is_early = has_time && self.question.since.is_some_and(|since| time < since);
        }
        Ok(())
    }

    fn add_batch(&mut self, batch: &ExecutedBatch) {
        let is_first = match self.question.since {
            Some(since) => self.is_early && batch.time >= since,
            None => batch.seq >= self.from,
        };
        if self.first.is_none() && is_first {
            self.first = Some((batch.seq, batch.time));
            if let Some(earlier) = self.earlier.take() {
                self.judge_keys_in(&RawSnapshot::new(&earlier));
            }
        }
        for operation in &batch.executed.operations {
            for (event, change) in Vec::from_iter(changes_by(operation, &self.authors)) {
                if event.key.starts_with(&self.question.prefix) {
                    self.has_had_keys = true;
                    if self.first.is_some() {
                        self.changes += 1;
                        self.judge(&event.key, &change);
                    }
                }
            }
        }
    }

    /// As for a receipt, a key's history must show the consent to its present value.
    fn judge_keys_in(&mut self, data: &RawSnapshot<'_>) {
        for item in quorate_kv::items_in(&KeyRange::prefix(&self.question.prefix), data) {
            let change = quorate_kv::last_change_of(&item.key, data);
            self.judge(&item.key, &change.unwrap_or_else(|| unknown_change(&item)));
        }
    }

    fn judge(&mut self, key: &[u8], change: &RecordedChange) {
        if !self.question.consent.is_met_by(change.cause.parties()) {
            self.without_consent.push(change_line(change, Some(key)));
        }
    }

    /// The batch from which the ledger must have no gap, if the question requires a consent.
    pub(super) fn first_needed_batch(&self) -> Result<Option<Seq>, AuditError> {
        match (self.question.since, self.first) {
            _ if self.question.consent.is_none() => Ok(None),
            (None, _) => Ok(Some(self.from)),
            (Some(_), Some((first, _))) => Ok(Some(first)),
            (Some(since), None) => Err(AuditError::NotCovered(since)),
        }
    }

    /// Turns the report on the whole ledger into the answer. The caller has checked that the ledger
    /// is recent, and has all needed batches.
    pub(super) fn finish(self, audit: &LedgerAudit, report: Report) -> Result<Verdict, AuditError> {
        let ListQuestion { prefix, consent, since } = self.question;
        let executor = audit.executor()?;
        let data = RawSnapshot::new(executor.state().tree());
        let items = quorate_kv::items_in(&KeyRange::prefix(&prefix), &data);
        let name = quote::cell(&prefix);
        if items.is_empty() && !self.has_had_keys {
            return Err(AuditError::UnknownPrefix(name));
        }
        if !self.without_consent.is_empty() {
            let table = change_header("KEY AND VALUE") + &self.without_consent.concat();
            let table = table.trim_end().to_owned();
            return Err(AuditError::WithoutConsent { prefix: name, consent, table });
        }

        let is_restored = is_restored(audit);
        let later_start = self.first.filter(|(seq, _)| *seq > FIRST_BATCH && !consent.is_none());
        let period = match (later_start, since) {
            (Some(_), Some(since)) => format!(" SINCE {since}"),
            (Some((seq, time)), None) => format!(" SINCE batch {seq}, of {},", time.rounded()),
            (None, _) if is_restored => " SINCE THE RESTORE".to_owned(),
            (None, _) => String::new(),
        };
        let time = executor.agreed().time.rounded();
        let mut verdict = format!("The list {name} had {} at {time}", count_keys(items.len()));
        if !consent.is_none() {
            verdict += &format!(", and each of its changes{period} had the consent of {consent}");
            if !period.is_empty() {
                verdict += ", as did each key that it held then";
            }
        }

        let list: FieldValue =
            items.iter().map(|Item { key, value, .. }| fields! { key, value }).collect();
        let mut proven = fields! { prefix, list, changes_of_the_list: self.changes };
        let mut not_proven = fields! { current_state: CHANGED_SINCE }
            .and_if(consent.is_none(), fields! { consent: ANY_CONSENT });
        if let Some((since_batch, _)) = later_start {
            proven = proven.and(fields! { since_batch });
            not_proven = not_proven.and(fields! { earlier_changes: BEFORE_BEGINNING });
        } else if is_restored {
            not_proven = not_proven.and(fields! { earlier_changes: BEFORE_RESTORE });
        }
        let line = |item: &Item| {
            format!("{}  {}", quote::cell(&item.key), value_text(&recorded(&item.value)))
        };
        let keys = items.iter().map(line).collect();
        Ok(Verdict { report: report.answering(verdict + ".", proven, not_proven), keys })
    }
}

fn is_restored(audit: &LedgerAudit) -> bool {
    audit.replay().verifier().epoch().genesis().origin.is_some()
}

fn count_keys(count: usize) -> String {
    match count {
        0 => "no key".to_owned(),
        1 => "1 key".to_owned(),
        count => format!("{count} keys"),
    }
}

fn unknown_change(item: &Item) -> RecordedChange {
    RecordedChange {
        revision: item.modified,
        time: None,
        author: None,
        cause: ChangeCause::Unknown,
        value: Some(recorded(&item.value)),
        is_restored: true,
    }
}
