//! The diffs of one proposal or change request, of a size that a browser can draw.

use quorate_admin::governance::rights::RightsChange;
use quorate_admin::store_output::DiffLine;
use quorate_message::parameters::{ParameterChange, for_key_renewal};
use quorate_message::{Change, ClientChange};
use serde::Serialize;

/// Maximum lines for one key. Each key has its own limit, so that a long value hides no other key.
const MAX_LINES: usize = 200;

#[derive(Serialize)]
pub(super) struct Diff {
    title: String,
    lines: Vec<Line>,
    /// The number of further lines, which only the command line shows.
    omitted_lines: usize,
}

#[derive(Serialize)]
struct Line {
    kind: LineKind,
    text: String,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum LineKind {
    Add,
    Remove,
    Same,
}

pub(super) fn describe_edit(title: String, lines: &[DiffLine]) -> Diff {
    let convert = |line: &DiffLine| {
        let kind = match line.sign {
            '+' => LineKind::Add,
            '-' => LineKind::Remove,
            _ => LineKind::Same,
        };
        Line { kind, text: line.text.clone() }
    };
    Diff {
        title,
        lines: lines.iter().take(MAX_LINES).map(convert).collect(),
        omitted_lines: lines.len().saturating_sub(MAX_LINES),
    }
}

/// The lines of `proposal show`. A change that names the previous value shows both.
pub(super) fn describe_change(change: &Change) -> Diff {
    let mut parts = change.clauses().into_iter().map(|clause| clause.text);
    let mut title = parts.next().unwrap_or_default();
    let lines: Vec<(LineKind, String)> = match change {
        Change::SetParameters { from, to } => {
            let is_renewal = *to == for_key_renewal(*from);
            title = if is_renewal { "renew all voting keys" } else { "set parameters" }.to_owned();
            let both = |ParameterChange { name, from, to }| {
                [
                    (LineKind::Remove, format!("{name} = {from}")),
                    (LineKind::Add, format!("{name} = {to}")),
                ]
            };
            from.diff(*to).flat_map(both).collect()
        }
        Change::Client(ClientChange::SetRights { name, from, to }) => {
            let change = RightsChange { client: name, from, to };
            change
                .removed()
                .into_iter()
                .map(|right| (LineKind::Remove, right.text))
                .chain(change.added().into_iter().map(|right| (LineKind::Add, right.text)))
                .collect()
        }
        Change::SetPolicy { .. } => {
            [LineKind::Remove, LineKind::Add].into_iter().zip(parts).collect()
        }
        Change::Remove(_)
        | Change::RemoveAdmin(_)
        | Change::AmendKeys(_)
        | Change::Client(ClientChange::Revoke { .. }) => {
            parts.map(|line| (LineKind::Remove, line)).collect()
        }
        Change::Admit { .. }
        | Change::Move(..)
        | Change::AddParty { .. }
        | Change::SetAdmin(_)
        | Change::SetNeeded(_)
        | Change::Client(ClientChange::Add { .. } | ClientChange::Rotate { .. }) => {
            parts.map(|line| (LineKind::Add, line)).collect()
        }
    };
    let lines = lines.into_iter().map(|(kind, text)| Line { kind, text }).collect();
    Diff { title, lines, omitted_lines: 0 }
}
