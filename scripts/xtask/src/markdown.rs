//! The generated parts of the book's pages.

use crate::Result;

/// The first `text_columns` are aligned to the left, and the others to the right.
pub fn table(
    header: Vec<String>,
    text_columns: usize,
    rows: impl Iterator<Item = Vec<String>>,
) -> String {
    let mut alignments = vec!["---:".to_owned(); header.len()];
    alignments[..text_columns].fill("---".into());
    let lines = [header, alignments].into_iter().chain(rows);
    lines.map(|cells| format!("| {} |", cells.join(" | "))).collect::<Vec<_>>().join("\n")
}

/// Separates the thousands.
pub fn with_separators(mut digits: String) -> String {
    for position in (1..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(position, ',');
    }
    digits
}

/// Replaces the part of a page that is marked with this task and name.
pub fn replace_block(page: &str, task: &str, name: &str, text: &str) -> Result<String> {
    let start = format!("<!-- {task}: {name} -->");
    let end = format!("<!-- end: {name} -->");
    let missing = || format!("the page has no place for the results; add `{start}` and `{end}`");
    let (before, rest) = page.split_once(&start).ok_or_else(missing)?;
    let (_, after) = rest.split_once(&end).ok_or_else(missing)?;
    Ok(format!("{before}{start}\n\n{text}\n\n{end}{after}"))
}
