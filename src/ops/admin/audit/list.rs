//! Answers an auditor's questions about all keys under a prefix: what they hold at the end of a
//! ledger, and whether each of their changes had the required consent.

use super::AuditError;
use super::lines::{Authors, changes_by, recorded};
use crate::store_output::changes::{change_header, change_line, quote_exactly, value_text};
use quorate_core::types::Timestamp;
use quorate_core::wire::Blob;
use quorate_kv::{ChangeCause, Item, RecordedChange};
use quorate_ledger::{LedgerAudit, ReplayEvent};
use quorate_receipt::{Describe, FieldValue, Fields, Report, RequiredConsent, fields};
use quorate_state::{KeyRange, RawSnapshot};
use std::collections::BTreeSet;

const CHANGED_SINCE: &str = "The list may have changed since the time above.";

const ANY_CONSENT: &str = "You required no consent, so one party may have changed the list alone.";

const BEFORE_RESTORE: &str = "One party may have changed or deleted keys alone before the restore.\n\
    Only the old cluster's ledger shows all those changes.";

/// Follows the events of a [`LedgerAudit`] of the key-value store.
pub struct ListAudit {
    prefix: Blob,
    consent: RequiredConsent,
    authors: Authors,
    changes: u64,
    /// The keys that have changed. Any others come from a state, such as that of a restore.
    changed: BTreeSet<Blob>,
    /// One line for each change that lacks the consent.
    without_consent: Vec<String>,
}

/// The keys under the prefix at the end of the ledger.
pub struct List {
    pub report: Report,
    items: Vec<Item>,
}

impl ListAudit {
    pub fn new(prefix: Blob, consent: RequiredConsent) -> ListAudit {
        ListAudit {
            prefix,
            consent,
            authors: Authors::default(),
            changes: 0,
            changed: BTreeSet::new(),
            without_consent: Vec::new(),
        }
    }

    /// Adds the event that the audit has just returned.
    pub fn add(&mut self, event: &ReplayEvent, audit: &LedgerAudit) -> Result<(), AuditError> {
        let ReplayEvent::Batch(batch) = event else { return Ok(()) };
        self.authors.learn(audit.executor()?.state());
        for operation in &batch.executed.operations {
            for (event, change) in Vec::from_iter(changes_by(operation, &self.authors)) {
                if event.key.starts_with(&self.prefix) {
                    self.changes += 1;
                    self.judge(&event.key, &change);
                    self.changed.insert(event.key);
                }
            }
        }
        Ok(())
    }

    fn judge(&mut self, key: &[u8], change: &RecordedChange) {
        if !self.consent.is_met_by(change.cause.parties()) {
            self.without_consent.push(change_line(change, Some(key)));
        }
    }

    /// Turns the report on the whole ledger into the answer. The caller has checked that the ledger
    /// is recent and, if a consent is required, that it has no gap.
    pub fn finish(mut self, audit: &LedgerAudit, report: Report) -> Result<List, AuditError> {
        let executor = audit.executor()?;
        let data = RawSnapshot::new(executor.state().tree());
        let items = quorate_kv::items_in(&KeyRange::prefix(&self.prefix), &data);
        let prefix = quote_exactly(&self.prefix);
        if items.is_empty() && self.changes == 0 {
            return Err(AuditError::UnknownPrefix(prefix));
        }

        // A restored key has no change in the ledger. As for a receipt, its history must show the consent.
        for item in &items {
            if !self.changed.contains(&item.key) {
                let change = quorate_kv::last_change_of(&item.key, &data);
                self.judge(&item.key, &change.unwrap_or_else(|| unknown_change(item)));
            }
        }
        if !self.without_consent.is_empty() {
            let table = change_header("KEY AND VALUE") + &self.without_consent.concat();
            let table = table.trim_end().to_owned();
            return Err(AuditError::WithoutConsent { prefix, consent: self.consent, table });
        }

        let is_restored = audit.replay().verifier().epoch().genesis().origin.is_some();
        let verdict = self.sentence(&prefix, items.len(), executor.agreed().time, is_restored);
        let list: FieldValue =
            items.iter().map(|Item { key, value, .. }| fields! { key, value }).collect();
        let proven = fields! { prefix: self.prefix, list, changes_of_the_list: self.changes };
        let not_proven = fields! { current_state: CHANGED_SINCE }
            .and_if(self.consent.is_none(), fields! { consent: ANY_CONSENT })
            .and_if(is_restored, fields! { earlier_changes: BEFORE_RESTORE });
        Ok(List { report: report.answering(verdict, proven, not_proven), items })
    }

    fn sentence(&self, prefix: &str, keys: usize, time: Timestamp, is_restored: bool) -> String {
        let keys = match keys {
            0 => "no key".to_owned(),
            1 => "1 key".to_owned(),
            count => format!("{count} keys"),
        };
        let content = format!("The list {prefix} had {keys} at {}", time.rounded());
        if self.consent.is_none() {
            return format!("{content}.");
        }
        let since = if is_restored { " SINCE THE RESTORE" } else { "" };
        format!("{content}, and each of its changes{since} had the consent of {}.", self.consent)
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

impl List {
    /// One line for each key, with its value.
    pub fn lines(&self) -> Vec<String> {
        let line = |item: &Item| {
            format!("{}  {}", quote_exactly(&item.key), value_text(&recorded(&item.value)))
        };
        self.items.iter().map(line).collect()
    }
}
