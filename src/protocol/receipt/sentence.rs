//! The first line of a verdict: the answer, in one sentence.
//!
//! Many readers stop after this line, so it names the key, the value, the time and the parties, and
//! says so if the receipt shows that a change has been undone.

use crate::ProvedOperation;
use crate::answer::Answer;
use crate::effects::{Ending, ProvedChange, ProvedHistory};
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_core::types::Timestamp;
use quorate_core::wire::Blob;
use quorate_kv::{ChangeCause, RecordedValue};

const OLD_KEYS: &str = " This is signed with OLD keys, so it says nothing about the present.";

pub(crate) fn sentence(receipt: &ProvedOperation, answer: &Answer<'_>) -> String {
    // The keys of an ended epoch can sign any time, so a reader must not rely on the times in the
    // answer.
    let caveat = if receipt.epoch_end.is_some() { OLD_KEYS } else { "" };
    format!("{}{caveat}", of_answer(receipt, answer))
}

fn of_answer(receipt: &ProvedOperation, answer: &Answer<'_>) -> String {
    let time = receipt.time.rounded();
    let sender = author(receipt.party.as_ref(), Some(&receipt.client_name));
    match answer {
        Answer::State(key, value, change) => of_state(key, value.as_ref(), change.as_ref(), time),
        Answer::Change(key, value, change) => of_change(key, *value, change, receipt.history()),
        Answer::History(history) => of_history(history, time),
        Answer::Refusal => format!("The cluster REFUSED an operation of {sender} at {time}."),
        Answer::Operation => {
            let operation = match receipt.history() {
                Some(history) => {
                    format!("read a history of the key {}", quote::in_sentence(&history.query.key))
                }
                None => "sent an operation".to_owned(),
            };
            let exception = exception_in(receipt);
            format!("The receipt is genuine: {sender} {operation} at {time}{exception}.")
        }
    }
}

fn of_state(
    key: &[u8],
    value: Option<&RecordedValue>,
    change: Option<&ProvedChange>,
    time: Timestamp,
) -> String {
    let key = quote::in_sentence(key);
    let value = value.map(|RecordedValue { digest, size, bytes }| match bytes {
        Some(bytes) => quote::in_sentence(bytes),
        None => format!("{size} bytes with the SHA-256 {digest}"),
    });
    match (value, change.map(how_it_was_made)) {
        (Some(value), None) => format!("The key {key} held {value} at {time}."),
        (Some(value), Some(how)) => format!("The key {key} held {value} at {time}, written {how}."),
        (None, None) => format!("The key {key} did not exist at {time}."),
        (None, Some(how)) => {
            format!("The key {key} did not exist at {time}, having been deleted {how}.")
        }
    }
}

fn of_change(
    key: &[u8],
    value: Option<&Blob>,
    change: &ProvedChange,
    history: Option<ProvedHistory>,
) -> String {
    let key = quote::in_sentence(key);
    let what = match value {
        Some(value) => format!("set to {}", quote::in_sentence(value)),
        None => "deleted".to_owned(),
    };
    let when = change.time.map_or("an unknown time".to_owned(), |time| time.rounded().to_string());
    let how = how_it_was_made(change);
    let fate = match history {
        Some(history) => fate_of(change, value.is_none(), &history),
        None => "but may have changed since".to_owned(),
    };
    format!("The key {key} was {what} at {when} {how}, {fate}.")
}

/// What has become of the key after a change.
fn fate_of(change: &ProvedChange, is_deletion: bool, history: &ProvedHistory) -> String {
    let time = history.time.rounded();
    let last_revision = history.page.present.or(history.last_change().map(|last| last.revision));
    let is_last = last_revision == change.revision;
    match (is_deletion, history.page.present.is_some()) {
        (false, true) if is_last => format!("and still had it at {time}"),
        (false, true) => format!("but had been CHANGED again by {time}"),
        (false, false) => format!("but had been DELETED by {time}"),
        (true, true) => format!("but EXISTED again at {time}"),
        (true, false) if is_last => format!("and did not exist at {time}"),
        // Otherwise, a consent to this deletion would pass for the consent to a later one.
        (true, false) => format!("but may have been written and deleted AGAIN by {time}"),
    }
}

fn of_history(ProvedHistory { query, page, .. }: &ProvedHistory, time: Timestamp) -> String {
    let key = quote::in_sentence(&query.key);
    let changes = match page.changes().count() {
        1 => "1 change".to_owned(),
        count => format!("{count} changes"),
    };
    if page.is_complete(query) {
        format!("The whole history of the key {key} up to {time} has {changes}.")
    } else {
        format!(
            "The history of the key {key} up to {time} has {changes} on record, and gaps that may \
             hide others."
        )
    }
}

/// Names each case in which the operation did not do what a reader would assume from its request.
fn exception_in(receipt: &ProvedOperation) -> &'static str {
    if receipt.ending() == Ending::DoneWithoutResult {
        ", but its result was too large to be kept"
    } else if receipt.has_unexecuted_request() {
        ", but its change request was NOT executed"
    } else if receipt.has_failed_conditions() {
        ", but a condition of its transaction FAILED"
    } else {
        ""
    }
}

/// Continues "the change was made".
pub(crate) fn how_it_was_made(change: &ProvedChange) -> String {
    let author = author(change.party.as_ref(), change.client_name.as_ref());
    match &change.cause {
        ChangeCause::Consent(parties) => format!("with the consent of {}", list(parties)),
        ChangeCause::Alone => format!("by {author} ALONE"),
        ChangeCause::Unknown => format!("by {author} with UNKNOWN consent"),
        ChangeCause::Program => format!("by a program that {author} called"),
        ChangeCause::Amendment if change.party.is_none() => "by the administrators".to_owned(),
        ChangeCause::Amendment => format!("by the administrators in the name of {author}"),
        ChangeCause::Expiry => "by the expiry of its lease".to_owned(),
        ChangeCause::Revocation => format!("by {author} revoking its lease"),
    }
}

/// The party comes first, because a party can give its clients misleading names.
fn author(party: Option<&Name>, client: Option<&Name>) -> String {
    match (party, client) {
        (Some(party), Some(client)) => format!("the party {party} (client \"{client}\")"),
        (Some(party), None) => format!("the party {party}"),
        (None, Some(client)) => format!("no party (client \"{client}\")"),
        (None, None) => "an unknown party".to_owned(),
    }
}

fn list(parties: &[Name]) -> String {
    let names = Vec::from_iter(parties.iter().map(Name::as_str));
    match &names[..] {
        [] => "no party".to_owned(),
        [only] => format!("only {only}"),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    }
}
