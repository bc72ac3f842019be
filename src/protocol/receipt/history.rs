//! What the receipt of a key's history proves (HI-6).
//!
//! Its sender chose the page, and may show a change that was undone long ago. So an expectation
//! without a revision is about the key's present state, and each verdict says what that was.

use crate::expectation::UnexpectedError;
use crate::file::ProvedOperation;
use crate::report::{Describe, FieldValue, Fields, Report, fields, or_else};
use quorate_core::name::Name;
use quorate_core::types::{Digest, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::{
    ChangeAuthor, ChangeCause, HistoryLine, HistoryPage, HistoryQuery, KvOperation, KvOutcome,
    RecordedChange, RecordedValue,
};

const RESTORED_CHANGE: &str =
    " It is from before a RESTORE, so only this cluster's founders vouch for it.";
const RESTORED_CLUSTER: &str = " The cluster began with a RESTORE, so only its founders vouch for \
                                earlier changes, and some may be lost.";

/// A page of a key's history that a quorum has signed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProvedHistory {
    /// The key, and the page that was asked for.
    pub query: HistoryQuery,
    pub page: HistoryPage,
    /// The agreed time at which it was read.
    pub time: Timestamp,
}

impl ProvedOperation {
    /// None unless the operation has read the history of a key.
    pub fn history(&self) -> Option<ProvedHistory> {
        let operation = KvOperation::from_bytes(&self.operation).ok()?;
        let KvOperation::History(query) = operation else { return None };
        let KvOutcome::History(page) = self.store_outcome()? else { return None };
        Some(ProvedHistory { query, page, time: self.time })
    }
}

impl ProvedHistory {
    /// The change at a revision, or else the one that has led to the key's present state.
    fn change(&self, revision: Option<u64>) -> Option<&RecordedChange> {
        match revision.or(self.page.present) {
            Some(revision) => self.page.changes().find(|change| change.revision == revision),
            // After a deletion, a gap or a later page may hide that the key came back for a while.
            None if self.query.until == 0 => self.page.lines.first()?.change(),
            None => None,
        }
    }

    /// Requires that the key got this value or was deleted, with the consent of these parties.
    pub(crate) fn require(
        &self,
        key: &Blob,
        revision: Option<u64>,
        value: Option<&Blob>,
        consent: &[Name],
    ) -> Result<(), UnexpectedError> {
        if self.query.key != *key {
            return Err(UnexpectedError::OtherKey);
        }
        let (missing, different) = match revision {
            Some(revision) => {
                (UnexpectedError::NoChangeAt { revision }, UnexpectedError::OtherChange)
            }
            None => (UnexpectedError::NoLastChange, UnexpectedError::OtherPresentState),
        };
        if revision.is_none() {
            if value.is_some() != self.page.present.is_some() {
                return Err(different);
            }
            if value.is_none() && consent.is_empty() {
                return Ok(());
            }
        }
        let change = self.change(revision).ok_or(missing)?;
        let digest = change.value.as_ref().map(|value| value.digest);
        if digest != value.map(|value| Digest::of(value)) {
            return Err(different);
        }
        consent.iter().try_for_each(|party| require_consent(change, party))
    }

    /// For a reader who has expected nothing.
    pub(crate) fn with_verdict_on_page(&self, report: Report) -> Report {
        let time = self.time;
        let is_complete = self.page.is_complete(&self.query);
        let mut verdict = if is_complete {
            format!("The receipt is valid, and shows the key's whole history AS OF {time}.")
        } else {
            format!(
                "The receipt is valid, but shows only a PART of the key's history AS OF {time}."
            )
        };
        if self.page.is_cluster_restored {
            verdict += RESTORED_CLUSTER;
        }
        if is_complete { report.with_verdict(verdict) } else { report.with_warning(verdict) }
    }

    /// For a reader whose expectation was met.
    pub(crate) fn with_verdict_on_change(&self, report: Report, revision: Option<u64>) -> Report {
        let time = self.time;
        let subject = match revision {
            None => format!("state AS OF {time}"),
            Some(revision) => format!("change at revision {revision}"),
        };
        let mut verdict = format!("The receipt is valid, and proves the expected {subject}.");
        let change = self.change(revision);
        if let Some(RecordedChange { cause, author, .. }) = change {
            verdict += " ";
            verdict += &who_agreed(cause, author.as_ref().map(|author| &author.name));
        }
        let warning = match change {
            Some(change) => change.is_restored.then_some(RESTORED_CHANGE),
            // The key may be absent only because the restore has undone its creation.
            None => self.page.is_cluster_restored.then_some(RESTORED_CLUSTER),
        };
        verdict.extend(warning);

        // What became of the key comes last. If it came before the sentence on who agreed, a reader
        // would think that they agreed to the later value.
        if let Some(revision) = revision {
            let fate = match self.page.present {
                Some(present) if present == revision => "still has that value".to_owned(),
                Some(present) => format!("has a LATER value, of revision {present}"),
                None => "is ABSENT".to_owned(),
            };
            verdict += &format!(" AS OF {time}, the key {fate}.");
        }
        if warning.is_some() { report.with_warning(verdict) } else { report.with_verdict(verdict) }
    }
}

fn require_consent(change: &RecordedChange, party: &Name) -> Result<(), UnexpectedError> {
    match (&change.cause, &change.author) {
        (ChangeCause::Consent(parties), _) if parties.contains(party) => Ok(()),
        (ChangeCause::Consent(_), _) => {
            Err(UnexpectedError::MissingConsent { party: party.clone() })
        }
        (ChangeCause::Unknown, _) => Err(UnexpectedError::UnknownConsent),
        (ChangeCause::Alone, Some(author)) => {
            Err(UnexpectedError::MadeAlone { client: author.name.clone() })
        }
        (cause, _) => Err(UnexpectedError::NoChangeRequest { cause: cause.name() }),
    }
}

/// The sentence of a verdict that says how a change came about.
pub(crate) fn who_agreed(cause: &ChangeCause, author: Option<&Name>) -> String {
    let author = author.map_or("", Name::as_str);
    match cause {
        ChangeCause::Unknown => "Its time and its consent are UNKNOWN.".to_owned(),
        ChangeCause::Alone => format!("The client \"{author}\" made it ALONE."),
        ChangeCause::Consent(parties) => {
            let parties = Vec::from_iter(parties.iter().map(|party| format!("\"{party}\"")));
            format!("It has the consent of {}.", parties.join(", "))
        }
        ChangeCause::Program => format!("A program made it for the client \"{author}\"."),
        ChangeCause::Amendment => "Administrators made it, as an amendment.".to_owned(),
        ChangeCause::Expiry => "The key's lease has expired.".to_owned(),
        ChangeCause::Revocation => format!("The client \"{author}\" revoked the key's lease."),
    }
}

pub(crate) fn describe_page(query: &HistoryQuery, page: &HistoryPage) -> Fields {
    let HistoryPage { present, lines, next, is_cluster_restored } = page;
    fields! {
        type: "history",
        present_revision: or_else(present, "none, the key is absent"),
        is_complete: page.is_complete(query),
        is_cluster_restored,
        lines,
        omitted_through_revision: or_else(next, "none, this is the last page"),
    }
}

impl Describe for HistoryLine {
    fn describe(&self) -> FieldValue {
        FieldValue::Fields(match self {
            HistoryLine::Change(change) => describe_change(change),
            HistoryLine::Gap { first, last } => {
                fields! { type: "gap", first_revision: first, last_revision: last }
            }
        })
    }
}

fn describe_change(change: &RecordedChange) -> Fields {
    let RecordedChange { revision, time, author, cause, value, is_restored } = change;
    let mut described = fields! {
        type: if value.is_some() { "put" } else { "delete" },
        revision,
        agreed_time: or_else(time, "unknown"),
    };
    if let Some(ChangeAuthor { client, name, party }) = author {
        described =
            described.and(fields! { client, client_name: name, party: or_else(party, "none") });
    }
    described = described
        .and(fields! { cause: cause.name() })
        .and_if(!cause.parties().is_empty(), fields! { consent: cause.parties() });
    if let Some(RecordedValue { digest, size, bytes }) = value {
        described =
            described.and(fields! { value: or_else(bytes, "not shown"), sha256: digest, size });
    }
    described.and(fields! { is_restored })
}
