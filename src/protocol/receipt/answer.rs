//! Decides whether a genuine receipt proves what was asked (HI-6).
//!
//! The question alone selects the rule. The receipt can only meet that rule or fail it.

use crate::effects::{Ending, KeyChange, ProvedChange, ProvedHistory};
use crate::{ExpectedValue, NotProvenError, ProvedOperation, Question, sentence};
use quorate_core::name::Name;
use quorate_core::types::{Digest, Span, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::{ChangeCause, RecordedChange};
use std::time::Duration;

/// What a receipt has proven.
pub(crate) enum Answer<'a> {
    /// The key was as expected. A history may also show the change that made it so.
    State(&'a ExpectedValue, Option<ProvedChange>),
    Change(&'a ExpectedValue, ProvedChange),
    History(ProvedHistory),
    Refusal,
    Operation,
}

pub(crate) fn answer<'a>(
    receipt: &ProvedOperation,
    question: &'a Question,
    now: Timestamp,
) -> Result<Answer<'a>, NotProvenError> {
    if receipt.ending() == Ending::Unknown {
        return Err(NotProvenError::UnknownEnding);
    }
    let is_refusal = receipt.ending() == Ending::Refused;
    let other_kind =
        NotProvenError::OtherKind { found: kind_of(receipt), needed: kind_needed_for(question) };
    match question {
        Question::State { expected, max_age } => {
            let change = match (receipt.history(), receipt.plain_get()) {
                (Some(history), _) => state_in_history(&history, expected)?,
                (None, Some(read)) if !expected.names_parties() => {
                    require(read.key == expected.key, NotProvenError::OtherKey)?;
                    require(read.value == expected.value, NotProvenError::OtherState)?;
                    None
                }
                (None, Some(_) | None) => return Err(other_kind),
            };
            require_recent(receipt.time, *max_age, now)?;
            Ok(Answer::State(expected, change))
        }
        Question::Change { expected, revision } => {
            let change = match receipt.history() {
                Some(history) => change_in_history(&history, expected, *revision)?,
                None if receipt.is_write() => change_by_write(receipt, expected, *revision)?,
                None => return Err(other_kind),
            };
            Ok(Answer::Change(expected, change))
        }
        Question::History { key, max_age } => {
            let history = receipt.history().ok_or(other_kind)?;
            require(history.query.key == *key, NotProvenError::OtherKey)?;
            // The sender has chosen the page, and could leave out the changes that it dislikes.
            let is_only_page = history.query.until == 0 && history.page.next.is_none();
            require(is_only_page, NotProvenError::PartOfHistory)?;
            require_recent(receipt.time, *max_age, now)?;
            Ok(Answer::History(history))
        }
        Question::Refusal { party } => {
            require(is_refusal, other_kind)?;
            require_party(receipt.party.as_ref(), party.as_ref())?;
            Ok(Answer::Refusal)
        }
        Question::Operation => {
            require(!is_refusal, other_kind)?;
            Ok(Answer::Operation)
        }
    }
}

fn require(condition: bool, error: NotProvenError) -> Result<(), NotProvenError> {
    if condition { Ok(()) } else { Err(error) }
}

fn kind_of(receipt: &ProvedOperation) -> &'static str {
    if receipt.ending() == Ending::Refused {
        "an operation that was REFUSED"
    } else if receipt.history().is_some() {
        "the history of a key"
    } else if receipt.plain_get().is_some() {
        "a get"
    } else if receipt.has_unexecuted_request() {
        "a change request that was NOT executed"
    } else if receipt.executed_request().is_some() {
        "a change request that was executed at some time"
    } else if receipt.is_write() {
        "a write or a transaction at some time"
    } else {
        "another kind of operation"
    }
}

fn kind_needed_for(question: &Question) -> &'static str {
    match question {
        Question::State { expected, .. } if !expected.names_parties() => {
            "a receipt of 'quorate history KEY', or of 'quorate get KEY' without further options"
        }
        Question::State { .. } | Question::History { .. } => "a receipt of 'quorate history KEY'",
        Question::Change { .. } => {
            "the receipt of the write or of the last approval, or one of 'quorate history KEY'"
        }
        Question::Refusal { .. } => "the receipt of an operation that was refused",
        Question::Operation => {
            "one that was carried out; to read a refusal, ask the question 'refusal'"
        }
    }
}

/// Every page of a history names the key's present revision, so an earlier page cannot pass an old
/// value off as the present one.
fn state_in_history(
    history: &ProvedHistory,
    expected: &ExpectedValue,
) -> Result<Option<ProvedChange>, NotProvenError> {
    require(history.query.key == expected.key, NotProvenError::OtherKey)?;
    let exists = history.page.present.is_some();
    require(exists == expected.value.is_some(), NotProvenError::OtherState)?;
    let Some(last) = history.last_change() else {
        require(!exists && !expected.names_parties(), NotProvenError::LastChangeHidden)?;
        return Ok(None);
    };
    require(has_value(last, expected.value.as_ref()), NotProvenError::OtherState)?;
    require_parties(last.into(), expected).map(Some)
}

/// The key may have had the value several times. The latest change that meets the question counts.
fn change_in_history(
    history: &ProvedHistory,
    expected: &ExpectedValue,
    revision: Option<u64>,
) -> Result<ProvedChange, NotProvenError> {
    require(history.query.key == expected.key, NotProvenError::OtherKey)?;
    let candidates = history
        .page
        .changes()
        .filter(|change| revision.is_none_or(|revision| revision == change.revision))
        .filter(|change| has_value(change, expected.value.as_ref()));
    let mut latest_error = None;
    for change in candidates {
        match require_parties(change.into(), expected) {
            Ok(change) => return Ok(change),
            Err(error) => latest_error.get_or_insert(error),
        };
    }
    Err(latest_error.unwrap_or(NotProvenError::NoSuchChangeInHistory))
}

fn has_value(change: &RecordedChange, value: Option<&Blob>) -> bool {
    change.value.as_ref().map(|value| value.digest) == value.map(|value| Digest::of(value))
}

/// Requires that the operation gave the key the expected value, and did nothing else to it.
fn change_by_write(
    receipt: &ProvedOperation,
    expected: &ExpectedValue,
    revision: Option<u64>,
) -> Result<ProvedChange, NotProvenError> {
    let key = expected.key.clone();
    let wanted = match &expected.value {
        Some(value) => KeyChange::Put { key, value: Some(value.clone()) },
        None => KeyChange::Delete { key },
    };
    let mut changes = receipt.changes();
    changes.retain(|change| change.key() == wanted.key());
    require(changes == [wanted], NotProvenError::NoSuchChange)?;

    let change = receipt.circumstances_of_changes();
    require(revision.is_none() || revision == change.revision, NotProvenError::NoSuchChange)?;
    require_parties(change, expected)
}

fn require_parties(
    change: ProvedChange,
    expected: &ExpectedValue,
) -> Result<ProvedChange, NotProvenError> {
    let consenting = change.cause.parties();
    if let Some(party) = expected.consent.iter().find(|party| !consenting.contains(party)) {
        require(change.cause != ChangeCause::Unknown, NotProvenError::UnknownConsent)?;
        let how = sentence::how_it_was_made(&change);
        return Err(NotProvenError::MissingConsent { party: party.clone(), how });
    }
    require_party(change.party.as_ref(), expected.party.as_ref())?;
    Ok(change)
}

fn require_party(found: Option<&Name>, expected: Option<&Name>) -> Result<(), NotProvenError> {
    let Some(expected) = expected.cloned() else { return Ok(()) };
    match found {
        Some(found) if *found == expected => Ok(()),
        Some(found) => Err(NotProvenError::OtherParty { found: found.clone(), expected }),
        None => Err(NotProvenError::UnknownParty { expected }),
    }
}

/// A time far in the future fails, too, because a clock that is behind would otherwise accept every
/// receipt as new.
fn require_recent(
    time: Timestamp,
    max_age: Option<Duration>,
    now: Timestamp,
) -> Result<(), NotProvenError> {
    let Some(max_age) = max_age.map(Span::from) else { return Ok(()) };
    if now.0.abs_diff(time.0) <= max_age.0 {
        Ok(())
    } else if time < now {
        Err(NotProvenError::TooOld { time: time.rounded(), max_age })
    } else {
        Err(NotProvenError::InFuture { time: time.rounded(), max_age })
    }
}
