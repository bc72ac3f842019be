//! Decides whether a genuine receipt proves what was asked (HI-6).
//!
//! The question alone selects the rule. The receipt can only meet that rule or fail it.

use crate::effects::{Ending, KeyChange, KeyRead, ProvedChange, ProvedHistory};
use crate::{
    Expected, ExpectedValue, NotProvenError, OutdatedError, ProvedOperation, Question, sentence,
};
use quorate_core::name::Name;
use quorate_core::types::{Digest, Seq, Span, Timestamp};
use quorate_core::wire::Blob;
use quorate_kv::{ChangeCause, RecordedValue};
use std::time::Duration;

/// What a receipt has proven.
pub(crate) enum Answer<'a> {
    /// The key held this value, or none. A history may also show the change that made it so.
    State(&'a Blob, Option<RecordedValue>, Option<ProvedChange>),
    /// The key got this value, or was deleted.
    Change(&'a Blob, Option<&'a Blob>, ProvedChange),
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
            let state = match (receipt.history(), receipt.plain_get()) {
                (Some(history), _) => state_in_history(&history, expected),
                (None, Some(read)) if !expected.names_parties() => state_in_read(&read, expected),
                (None, Some(_) | None) => return Err(other_kind),
            };
            // An objection to the state also tells what the key holds, so it must be recent, too.
            require_recent_receipt(receipt, *max_age, now)?;
            let (value, change) = state?;
            // A history has only the digest of a large value.
            let value = if let Expected::Value(known) = &expected.value {
                Some(whole(known))
            } else {
                value
            };
            Ok(Answer::State(&expected.key, value, change))
        }
        Question::Change { expected, revision } => {
            let value = match &expected.value {
                Expected::Value(value) => Some(value),
                Expected::Absent => None,
                Expected::Anything => return Err(NotProvenError::NoSuchChange),
            };
            let change = match receipt.history() {
                Some(history) => change_in_history(&history, expected, *revision)?,
                None if receipt.is_write() => change_by_write(receipt, expected, value, *revision)?,
                None => return Err(other_kind),
            };
            Ok(Answer::Change(&expected.key, value, change))
        }
        Question::History { key, max_age } => {
            let history = receipt.history().ok_or(other_kind)?;
            require_recent_receipt(receipt, *max_age, now)?;
            require(history.query.key == *key, NotProvenError::OtherKey)?;
            // The sender has chosen the page, and could leave out the changes that it dislikes.
            let is_only_page = history.query.until == 0 && history.page.next.is_none();
            require(is_only_page, NotProvenError::PartOfHistory)?;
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

/// What a key held, and the change that made it so.
type KeyState = (Option<RecordedValue>, Option<ProvedChange>);

fn state_in_read(read: &KeyRead, expected: &ExpectedValue) -> Result<KeyState, NotProvenError> {
    require(read.key == expected.key, NotProvenError::OtherKey)?;
    let value = read.value.as_ref().map(whole);
    require(is_expected(value.as_ref(), &expected.value), NotProvenError::OtherState)?;
    Ok((value, None))
}

/// Every page of a history names the key's present revision, so an earlier page cannot pass an old
/// value off as the present one.
fn state_in_history(
    history: &ProvedHistory,
    expected: &ExpectedValue,
) -> Result<KeyState, NotProvenError> {
    require(history.query.key == expected.key, NotProvenError::OtherKey)?;
    let Some(last) = history.last_change() else {
        if history.page.present.is_some() {
            require(expected.value != Expected::Absent, NotProvenError::OtherState)?;
            return Err(NotProvenError::LastChangeHidden);
        }
        require(is_expected(None, &expected.value), NotProvenError::OtherState)?;
        require(!expected.names_parties(), NotProvenError::DeletionHidden)?;
        return Ok((None, None));
    };
    let is_consistent = history.page.present.is_some() == last.value.is_some();
    require(
        is_consistent && is_expected(last.value.as_ref(), &expected.value),
        NotProvenError::OtherState,
    )?;
    Ok((last.value.clone(), Some(require_parties(last.into(), expected)?)))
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
        .filter(|change| is_expected(change.value.as_ref(), &expected.value));
    let mut latest_error = None;
    for change in candidates {
        match require_parties(change.into(), expected) {
            Ok(change) => return Ok(change),
            Err(error) => latest_error.get_or_insert(error),
        };
    }
    Err(latest_error.unwrap_or(NotProvenError::NoSuchChangeInHistory))
}

fn is_expected(found: Option<&RecordedValue>, expected: &Expected) -> bool {
    match expected {
        Expected::Value(value) => found.is_some_and(|found| found.digest == Digest::of(value)),
        Expected::Absent => found.is_none(),
        Expected::Anything => true,
    }
}

fn whole(value: &Blob) -> RecordedValue {
    RecordedValue {
        digest: Digest::of(value),
        size: value.len() as u64,
        bytes: Some(value.clone()),
    }
}

/// Requires that the operation gave the key the expected value, and did nothing else to it.
fn change_by_write(
    receipt: &ProvedOperation,
    expected: &ExpectedValue,
    value: Option<&Blob>,
    revision: Option<u64>,
) -> Result<ProvedChange, NotProvenError> {
    let key = expected.key.clone();
    let wanted = match value {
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
    if !expected.consent.is_met_by(change.cause.parties()) {
        require(change.cause != ChangeCause::Unknown, NotProvenError::UnknownConsent)?;
        let how = sentence::how_it_was_made(&change);
        return Err(NotProvenError::MissingConsent { required: expected.consent.clone(), how });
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

fn require_recent_receipt(
    receipt: &ProvedOperation,
    max_age: Duration,
    now: Timestamp,
) -> Result<(), OutdatedError> {
    if receipt.is_cluster_replaced {
        return Err(OutdatedError::Replaced);
    }
    require_recent(receipt.time, receipt.epoch_end, max_age.into(), now)
}

/// Requires that what a quorum has signed at this agreed time can speak for the present.
pub fn require_recent(
    time: Timestamp,
    epoch_end: Option<Seq>,
    max_age: Span,
    now: Timestamp,
) -> Result<(), OutdatedError> {
    // Whoever has collected the old keys of a quorum can sign any time with them. An honest sender
    // loses nothing, because it can always ask the present members.
    if epoch_end.is_some() {
        Err(OutdatedError::EpochEnded)
    } else if now.0.abs_diff(time.0) <= max_age.0 {
        Ok(())
    } else if time < now {
        Err(OutdatedError::TooOld { time: time.rounded(), max_age })
    } else {
        // A clock that is behind would otherwise accept every receipt as new.
        Err(OutdatedError::InFuture { time: time.rounded(), max_age })
    }
}
