//! One line for each change of a key, for `history` and `ledger show`.
//!
//! Lines are printed as they arrive, so the columns have fixed widths. At least two spaces separate
//! them, and no key or value is shown with two in a row. Our own words are in parentheses, because a
//! party may call itself "alone".

use quorate_core::hex::hex;
use quorate_core::name::Name;
use quorate_core::quote;
use quorate_core::types::{Span, Timestamp};
use quorate_kv::{ChangeAuthor, ChangeCause, HistoryLine, RecordedChange, RecordedValue};

/// The titles of the columns. `last` is that of the last one.
pub fn change_header(last: &str) -> String {
    columns(["REVISION", "TIME", "PARTY", "CLIENT", "CONSENT", last])
}

/// A change or a gap in the history of one key.
pub fn history_line(line: &HistoryLine) -> String {
    match line {
        HistoryLine::Change(change) => change_line(change, None),
        HistoryLine::Gap { first, last } => {
            format!(
                "GAP: revisions {first} to {last} were compacted, and may have changed the key\n"
            )
        }
    }
}

pub(crate) fn change_line(change: &RecordedChange, key: Option<&[u8]>) -> String {
    let RecordedChange { revision, time, author, cause, value, is_restored } = change;
    let mut what = Vec::from_iter(key.map(quote::cell));
    what.push(value.as_ref().map_or("(deleted)".to_owned(), value_text));
    if *is_restored {
        what.push("(before a RESTORE)".to_owned());
    }
    let author = author.as_ref();
    columns([
        &revision.to_string(),
        &time_text(*time),
        party_text(author),
        client_text(author),
        &consent_text(cause),
        &what.join("  "),
    ])
}

/// A line in the same columns, for something that has no revision.
pub(crate) fn other_line(
    time: Timestamp,
    author: Option<&ChangeAuthor>,
    consent: &[Name],
    what: &str,
) -> String {
    let consent = if consent.is_empty() { "-".to_owned() } else { join_names(consent) };
    columns(["-", &time_text(Some(time)), party_text(author), client_text(author), &consent, what])
}

fn columns([revision, time, party, client, consent, what]: [&str; 6]) -> String {
    format!("{revision:<8}  {time:<20}  {party:<8}  {client:<12}  {consent:<14}  {what}\n")
}

fn time_text(time: Option<Timestamp>) -> String {
    let Some(Timestamp(micros)) = time else { return "(unknown)".to_owned() };
    Timestamp(micros - micros % Span::seconds(1).0).to_string()
}

fn party_text(author: Option<&ChangeAuthor>) -> &str {
    author.and_then(|author| author.party.as_ref()).map_or("(none)", |party| party.as_str())
}

fn client_text(author: Option<&ChangeAuthor>) -> &str {
    author.map_or("(none)", |author| author.name.as_str())
}

fn consent_text(cause: &ChangeCause) -> String {
    match cause.parties() {
        [] => format!("({})", cause.name()),
        parties => join_names(parties),
    }
}

fn join_names(names: &[Name]) -> String {
    Vec::from_iter(names.iter().map(Name::as_str)).join(",")
}

pub(crate) fn value_text(RecordedValue { digest, size, bytes }: &RecordedValue) -> String {
    match bytes {
        Some(bytes) => quote::cell(bytes),
        None => format!("sha256:{} ({size} bytes)", hex(&digest.0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::types::Digest;

    #[test]
    fn keys_and_values_cannot_pose_as_columns_or_lines() {
        let hostile = b"1\"   (deleted)\n7  \x1b[A\xe2\x80\xae";
        let bytes = Some(hostile[..].into());
        let change = RecordedChange {
            revision: 7,
            time: None,
            author: None,
            cause: ChangeCause::Unknown,
            value: Some(RecordedValue { digest: Digest::of(hostile), size: 24, bytes }),
            is_restored: false,
        };
        let line = change_line(&change, Some(hostile));
        let cells = Vec::from_iter(line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()));
        let quoted = r#""1\" \x20 (deleted)\n7 \x20\x1b[A\xe2\x80\xae""#;
        assert_eq!(cells, ["7", "(unknown)", "(none)", "(none)", "(unknown)", quoted, quoted]);
    }

    #[test]
    fn party_cannot_pose_as_a_cause() {
        let party = "alone".parse().expect("a valid name");
        let consent = ChangeCause::Consent(vec![party].into());
        assert_ne!(consent_text(&consent), consent_text(&ChangeCause::Alone));
    }
}
