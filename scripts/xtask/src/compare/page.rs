//! Puts the results into the documentation.

use super::results::Results;
use super::rows::{Section, Selection};
use super::{catch_up, chart, tables};
use crate::Result;
use std::fs;

const PAGE: &str = "docs/reference/benchmarks.md";
const IMAGES: &str = "docs/images";
const CHART: &str = "docs/images/throughput.svg";

pub const EXTRA_DELAY: &str =
    "results with --delay do not fit the headings in the docs; leave out --write";

/// Only complete sections are written, so that a partial run removes no rows.
pub fn update(results: &Results, selection: &Selection) -> Result {
    if results.extra_delay_us > 0 {
        return Err(EXTRA_DELAY.into());
    }
    let rows = &selection.rows;
    let is_complete = |section: &Section| results.measured(*section, rows) == section.rows();
    let published = Section::ALL.into_iter().filter(|&section| section != Section::Extra);
    let (complete, incomplete): (Vec<_>, Vec<_>) = published.partition(is_complete);
    let has_catch_up = selection.has_catch_up && catch_up::is_complete(results);
    if complete.is_empty() && !has_catch_up {
        return Err("nothing was written: no section has results for all its rows".into());
    }
    let mut page = fs::read_to_string(PAGE)?;
    if !complete.is_empty() {
        page = replace_block(&page, "setup", results.method())?;
    }
    // Each table names its versions and its machine, because they can be measured separately.
    for section in complete {
        let table = tables::render(results, section, &section.rows());
        let text = format!("{}\n\n{table}", results.environment());
        page = replace_block(&page, section.name(), &text)?;
    }
    if has_catch_up {
        let text = format!("{}\n\n{}", results.environment(), catch_up::render(results));
        page = replace_block(&page, catch_up::NAME, &text)?;
    }
    fs::write(PAGE, page)?;
    eprintln!("Updated {PAGE}");
    let incomplete = incomplete.into_iter().map(|section| section.name());
    for name in incomplete.chain((!has_catch_up).then_some(catch_up::NAME)) {
        eprintln!("  except the section {name}, which lacks results");
    }
    if chart::sections().all(is_complete) {
        fs::create_dir_all(IMAGES)?;
        fs::write(CHART, chart::draw(results))?;
        eprintln!("Updated {CHART}");
    }
    Ok(())
}

fn replace_block(page: &str, name: &str, text: &str) -> Result<String> {
    let start = format!("<!-- compare: {name} -->");
    let end = format!("<!-- end: {name} -->");
    let missing = || format!("{PAGE} has no place for the results; add `{start}` and `{end}`");
    let (before, rest) = page.split_once(&start).ok_or_else(missing)?;
    let (_, after) = rest.split_once(&end).ok_or_else(missing)?;
    Ok(format!("{before}{start}\n\n{text}\n\n{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_has_a_block_for_each_published_section() {
        let page = include_str!("../../../../docs/reference/benchmarks.md");
        let published = Section::ALL.into_iter().filter(|&section| section != Section::Extra);
        for name in published.map(|section| section.name()).chain([catch_up::NAME, "setup"]) {
            let first = replace_block(page, name, "first figures").unwrap();
            assert!(first.contains("first figures"));
            let second = replace_block(&first, name, "second figures").unwrap();
            assert_eq!(second, first.replace("first figures", "second figures"));
        }
    }
}
