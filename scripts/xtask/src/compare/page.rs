//! Puts the results into the documentation. The raw results of each table are kept beside the page,
//! and both the tables and the chart are made from those files.

use super::results::{Results, key};
use super::rows::{Row, Section};
use super::slow_links::{Experiment, Scenario};
use super::{chart, tables};
use crate::Result;
use crate::markdown::replace_block;
use std::fs;
use std::path::{Path, PathBuf};

const PAGE: &str = "docs/reference/benchmarks.md";
const RAW_RESULTS: &str = "docs/reference/benchmarks";
const CHART: &str = "docs/images/throughput.svg";

pub const EXTRA_DELAY: &str =
    "results with --delay do not fit the headings in the docs; leave out --write";

#[derive(Clone, Copy)]
enum Table {
    Section(Section),
    Experiment(Experiment),
}

impl Table {
    fn all() -> impl Iterator<Item = Table> {
        Section::ALL.map(Table::Section).into_iter().chain(Experiment::ALL.map(Table::Experiment))
    }

    fn name(self) -> &'static str {
        match self {
            Table::Section(section) => section.name(),
            Table::Experiment(experiment) => experiment.name(),
        }
    }

    /// The measurements that the table shows.
    fn keys(self) -> Vec<String> {
        let of_row = |row: Row| row.systems().into_iter().map(move |system| key(row.case, system));
        match self {
            Table::Section(section) => section.rows().into_iter().flat_map(of_row).collect(),
            Table::Experiment(experiment) => {
                experiment.scenarios().into_iter().map(Scenario::key).collect()
            }
        }
    }

    fn file(self, root: &Path) -> PathBuf {
        root.join(RAW_RESULTS).join(format!("{}.json", self.name()))
    }

    /// Each table names its versions and its machine, because tables can be measured separately.
    fn render(self, results: &Results) -> String {
        let table = match self {
            Table::Section(section) => tables::render(results, section, &section.rows()),
            Table::Experiment(experiment) => experiment.render(results),
        };
        let rounds = match results.rounds() {
            1 => "one round".to_owned(),
            rounds => format!("{rounds} rounds"),
        };
        let link = format!("[Raw results](benchmarks/{}.json)", self.name());
        format!("{} {link} of {rounds}.\n\n{table}", results.environment())
    }
}

/// Only complete tables are replaced, so that a partial run removes no rows.
pub fn update(results: &Results) -> Result {
    if results.extra_delay_us > 0 {
        return Err(EXTRA_DELAY.into());
    }
    let complete = |table: Table| Some((table, results.only(table.keys())?));
    let complete: Vec<_> = Table::all().filter_map(complete).collect();
    if complete.is_empty() {
        return Err("nothing was written: no table has results for all its rows".into());
    }
    let root = Path::new(".");
    for (table, results) in complete {
        results.save(&table.file(root))?;
        eprintln!("Updating the table {}", table.name());
    }
    fs::write(PAGE, page_from_raw_results(root)?)?;
    Ok(fs::write(CHART, chart_from_raw_results(root)?)?)
}

fn page_from_raw_results(root: &Path) -> Result<String> {
    let mut page = fs::read_to_string(root.join(PAGE))?;
    for table in Table::all() {
        let results = Results::load(&[table.file(root)])?;
        page = replace_block(&page, "compare", table.name(), &table.render(&results))?;
    }
    Ok(page)
}

fn chart_from_raw_results(root: &Path) -> Result<String> {
    chart::draw(|section| Results::load(&[Table::Section(section).file(root)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_and_chart_show_the_raw_results() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let published = |file| fs::read_to_string(root.join(file)).unwrap();
        let hint = "run `cargo xtask compare --write --from FILE` with a file of raw results";
        assert!(page_from_raw_results(&root).unwrap() == published(PAGE), "{hint}");
        assert!(chart_from_raw_results(&root).unwrap() == published(CHART), "{hint}");
    }
}
