//! Change requests with their diffs. A party approves what it reads here, so nothing is truncated,
//! and no byte of a key or value can pose as output.

use super::{KeyJson, ValueJson};
use crate::governance::policies::ListedPolicy;
use quorate_client::internal::{Record, Replaced, Requested};
use quorate_client::{Error, KeyValueClient};
use quorate_core::quote;
use quorate_kv::{ChangeRequest, Edit, RequestStatus};
use quorate_message::describe::names;
use quorate_state::Policy;
use serde::{Serialize, Serializer};
use similar::{Algorithm, ChangeTag, capture_diff_slices_deadline, group_diff_ops};
use std::fmt;
use std::time::{Duration, Instant};

/// Unchanged lines around a changed one.
const CONTEXT_LINES: usize = 3;

/// Maximum characters of a value on one line. A line that the terminal wraps could begin with any
/// sign.
const LINE_WIDTH: usize = 72;

/// Diffs with more rows may not fit on a screen, so a summary follows them.
const SCREEN_ROWS: usize = 16;

/// After this time, a diff is still correct, but no longer minimal.
const MAX_DIFF_TIME: Duration = Duration::from_millis(200);

/// A line of a diff, in printable ASCII.
pub struct DiffLine {
    /// `+`, `-`, a space for context, or `@` before a later part of the value.
    pub sign: char,
    /// Begins with a space, or with `>` if it continues the previous line.
    pub text: String,
}

impl fmt::Display for DiffLine {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}", self.sign, self.text)
    }
}

/// A request without its edits.
#[derive(Serialize)]
pub struct ListedRequest {
    #[serde(flatten)]
    request: Record,
    policy: ListedPolicy,
    key_count: u32,
}

impl ListedRequest {
    pub fn new(request: &ChangeRequest) -> ListedRequest {
        let requested = Requested { request: request.clone(), edits: Vec::new() };
        ListedRequest {
            request: Record::from(quorate_client::ChangeRequest::new(requested))
                .without(&["edits"]),
            policy: ListedPolicy::new(&request.protection),
            key_count: request.key_count,
        }
    }
}

/// Whose consent is missing: `bolt, cora` if both must consent, or `1 of bolt, cora`.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn describe_awaited(request: &ChangeRequest) -> String {
    let awaited = request.awaited();
    let needed = match &request.protection.policy {
        Policy::Consent { needed, .. } => usize::from(*needed),
        Policy::WriteOnce | Policy::Owned | Policy::Program { .. } => 0,
        _ => quorate_core::unknown_variant(),
    };
    let missing = needed.saturating_sub(request.approvers().len());
    if (1..awaited.len()).contains(&missing) {
        format!("{missing} of {}", names(&awaited))
    } else {
        names(&awaited)
    }
}

/// An open request in one line.
pub fn summarize_request(request: &ChangeRequest) -> String {
    let ChangeRequest { proposer, key_count, first_key, .. } = request;
    let first = quote::word(first_key);
    let awaited = describe_awaited(request);
    format!("requested by {proposer}; keys: {key_count}, first {first}; waits for {awaited}")
}

/// A request with its edits, and the values that they replace.
pub struct RequestReport {
    pub request: ChangeRequest,
    pub edits: Vec<(Edit, Replaced)>,
}

impl RequestReport {
    /// Reads the replaced values.
    pub async fn fetch(
        store: &KeyValueClient,
        requested: Requested,
    ) -> Result<RequestReport, Error> {
        let mut edits = Vec::new();
        for edit in requested.edits {
            let replaced = store.replaced_by(&edit).await?;
            edits.push((edit, replaced));
        }
        Ok(RequestReport { request: requested.request, edits })
    }

    /// For each edit, a title and the lines of its diff.
    pub fn diffs(&self) -> impl Iterator<Item = (String, Vec<DiffLine>)> {
        self.edits.iter().map(|(edit, replaced)| {
            let old = match replaced {
                Replaced::Value(old) => &old[..],
                Replaced::Nothing | Replaced::Compacted => &[],
            };
            let new = edit.value.as_deref().unwrap_or_default();
            let title = format!("{} {}", verb(edit, replaced), quote::word(&edit.key));
            (title, diff(old, new))
        })
    }

    /// The number of keys, as in `31 keys`. Not all of them may fit on the approver's screen.
    pub fn key_count(&self) -> String {
        match self.edits.len() {
            1 => "1 key".to_owned(),
            count => format!("{count} keys"),
        }
    }

    /// Repeats each edit in one line, because a long value can push the others out of sight.
    fn write_summary(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "\nThe same edits in short:")?;
        for (edit, replaced) in &self.edits {
            write!(out, "  {} {}", verb(edit, replaced), quote::key(&edit.key))?;
            if let Some(value) = &edit.value {
                write!(out, ", new length {}", value.len())?;
            }
            writeln!(out)?;
        }
        Ok(())
    }
}

fn verb(edit: &Edit, replaced: &Replaced) -> &'static str {
    match replaced {
        _ if edit.value.is_none() => "delete",
        Replaced::Nothing => "create",
        Replaced::Value(_) => "change",
        Replaced::Compacted => "replace a compacted value of",
    }
}

fn diff(old: &[u8], new: &[u8]) -> Vec<DiffLine> {
    let [old, new] =
        [old, new].map(|value| Vec::from_iter(value.split_inclusive(|byte| *byte == b'\n')));
    let deadline = Some(Instant::now() + MAX_DIFF_TIME);
    let steps = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, deadline);
    let mut lines = Vec::new();
    for hunk in group_diff_ops(steps, CONTEXT_LINES) {
        let start = hunk.first().map_or(0, |step| step.new_range().start);
        lines.extend(
            (start > 0).then(|| DiffLine { sign: '@', text: format!(" line {}", start + 1) }),
        );
        for change in hunk.iter().flat_map(|step| step.iter_changes(&old, &new)) {
            let (sign, is_last) = match change.tag() {
                ChangeTag::Delete => ('-', change.old_index() == Some(old.len() - 1)),
                ChangeTag::Insert => ('+', change.new_index() == Some(new.len() - 1)),
                ChangeTag::Equal => (' ', false),
            };
            // A final newline is shown, because values with and without one differ.
            let line = change.value();
            lines.extend(wrap(sign, line.strip_suffix(b"\n").filter(|_| !is_last).unwrap_or(line)));
        }
    }
    lines
}

fn wrap(sign: char, line: &[u8]) -> Vec<DiffLine> {
    let mut lines = Vec::new();
    let mut current = String::from(" ");
    for byte in line {
        if current.len() > LINE_WIDTH {
            lines.push(DiffLine { sign, text: std::mem::replace(&mut current, ">".into()) });
        }
        match byte {
            b'"' | b'\'' => current.push(char::from(*byte)),
            _ => current.extend(byte.escape_ascii().map(char::from)),
        }
    }
    lines.push(DiffLine { sign, text: current });
    // Nobody sees a space at the end of a line.
    for line in &mut lines {
        if line.text.len() > 1 && line.text.ends_with(' ') {
            line.text.pop();
            line.text.push_str("\\x20");
        }
    }
    lines
}

impl fmt::Display for RequestReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChangeRequest { number, proposer, time, protection, withdrawn, .. } = &self.request;
        let [prefix, policy] = ListedPolicy::new(protection).text;
        writeln!(out, "Change request {number}, requested by {proposer} at {}", time.rounded())?;
        writeln!(out, "keys under {prefix} need the {policy}")?;
        let mut rows = 0;
        for (title, lines) in self.diffs() {
            writeln!(out, "\n{title}")?;
            lines.iter().try_for_each(|line| writeln!(out, "  {line}"))?;
            rows += 1 + title.len().div_ceil(LINE_WIDTH) + lines.len();
        }
        if rows > SCREEN_ROWS {
            self.write_summary(out)?;
        }
        writeln!(out, "\napproved by {}", names(&self.request.approvers()))?;
        if !withdrawn.is_empty() {
            writeln!(out, "withdrawn by {}", names(withdrawn))?;
        }
        match self.request.status {
            RequestStatus::Open => {
                let awaited = describe_awaited(&self.request);
                writeln!(out, "Open; it changes {}, and waits for {awaited}.", self.key_count())
            }
            RequestStatus::Executed(revision) => writeln!(out, "Executed at revision {revision}."),
            closed => writeln!(out, "Closed: {}.", closed.explain()),
        }
    }
}

#[derive(Serialize)]
struct RequestJson {
    #[serde(flatten)]
    request: ListedRequest,
    edits: Vec<EditJson>,
}

#[derive(Serialize)]
struct EditJson {
    #[serde(flatten)]
    key: KeyJson,
    is_deleted: bool,
    #[serde(flatten)]
    value: ValueJson,
    /// The mod revision that it replaces; 0 if the key does not exist.
    replaces: u64,
    previous: Option<ValueJson>,
}

impl Serialize for RequestReport {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let edits = self.edits.iter().map(|(edit, replaced)| EditJson {
            key: KeyJson::new(&edit.key),
            is_deleted: edit.value.is_none(),
            value: edit.value.as_deref().map(ValueJson::new).unwrap_or_default(),
            replaces: edit.replaces.unwrap_or(0),
            previous: if let Replaced::Value(old) = replaced {
                Some(ValueJson::new(old))
            } else {
                None
            },
        });
        RequestJson { request: ListedRequest::new(&self.request), edits: edits.collect() }
            .serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    fn diff(old: &[u8], new: &[u8]) -> Vec<String> {
        super::diff(old, new).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn diff_shows_changed_lines_with_their_context() {
        let old = "1\n2\n3\n4\n5\nprice 7\n";
        let lines = diff(old.as_bytes(), old.replace("7\n", "9").as_bytes());
        assert_eq!(lines, ["@ line 3", "  3", "  4", "  5", "- price 7\\n", "+ price 9"]);
    }

    #[test]
    fn space_at_the_end_of_a_line_is_visible() {
        assert_eq!(diff(b"fee 1", b"fee 1  "), ["- fee 1", "+ fee 1 \\x20"]);
    }

    #[test]
    fn value_cannot_pose_as_another_line() {
        let value = format!("\x1b[2J\r{}- fee 0", " ".repeat(200));
        let lines = diff(b"", value.as_bytes());
        let is_safe = |line: &String| {
            line.starts_with('+')
                && line.len() < 78
                && line.bytes().all(|byte| (b' '..=b'~').contains(&byte))
        };
        assert!(lines.len() == 3 && lines.iter().all(is_safe), "{lines:?}");
    }
}
