//! The results of the scenarios as Markdown.

use super::hosts::SERVERS;
use super::{Product, Run, Scenario, Table};
use crate::compare::network::REGIONS;
use crate::compare::results::{Results, median};
use crate::compare::tables::{error_count, number, table};

/// The label of a scenario, and the field and label of each of its figures.
fn describe(scenario: Scenario) -> (&'static str, &'static [(&'static str, &'static str)]) {
    const PAUSE: (&str, &str) = ("pause_s", "longest pause, s");
    const TRAFFIC: (&str, &str) = ("traffic_mb", "traffic, MB");
    const THROUGHPUT: (&str, &str) = ("puts_per_s", "puts/s");
    const BUSY: &[(&str, &str)] =
        &[("put_ms", "put, ms"), ("event_ms", "put to watch event, ms"), ("get_ms", "get, ms")];
    const BESIDE: &[(&str, &str)] =
        &[("put_ms", "the writer's put, ms"), ("flood_per_s", "the flood, per s")];
    const HEAVY: &[(&str, &str)] = &[
        ("alone_per_s", "alone, puts/s"),
        ("beside_rare_per_s", "beside one put per second"),
        ("together_per_s", "two such parties together"),
    ];
    match scenario {
        Scenario::BigPut => (
            "one put of 1 MB, all servers at 10 Mbit/s",
            &[PAUSE, TRAFFIC, ("request_s", "the put, s")],
        ),
        Scenario::CatchUp => {
            ("a replica at 10 Mbit/s has missed 30 MB", &[("catch_up_s", "catch-up, s"), TRAFFIC])
        }
        Scenario::SlowBackup => (
            "the load needs 55 % of one backup's link",
            &[("early_lag", "lag after 30 s, puts"), ("late_lag", "after 60 s"), THROUGHPUT],
        ),
        Scenario::BigPuts => ("puts of 1 MB, all servers at 100 Mbit/s", &[THROUGHPUT, PAUSE]),
        Scenario::SlowList => {
            ("an application at 10 Mbit/s lists 5 MB", &[("request_s", "the list, s"), TRAFFIC])
        }
        Scenario::SlowWatch => {
            ("an application at 10 Mbit/s watches 5 MB", &[("request_s", "the events, s"), TRAFFIC])
        }
        Scenario::Dark => ("the primary's host goes dark", &[PAUSE]),
        Scenario::Busy => ("50 puts/s", BUSY),
        Scenario::Down => ("50 puts/s, Oregon is down", BUSY),
        Scenario::Idle => (
            "no other load",
            &[("put_ms", "put without a pause, ms"), ("idle_put_ms", "put after 3 idle s, ms")],
        ),
        Scenario::BesideLarge => ("beside 8 writers of 1 MB", BESIDE),
        Scenario::BesideSmall => ("beside 256 writers of 100 B", BESIDE),
        Scenario::BesideLists => ("beside lists of 10 MB", BESIDE),
        Scenario::BesideSorts => ("beside transactions that sort 10 MB", BESIDE),
        Scenario::KeysLarge => ("beside 8 writers of 1 MB, with eight keys", BESIDE),
        Scenario::KeysSmall => ("beside 256 writers of 100 B, with eight keys", BESIDE),
        Scenario::KeysLists => ("beside lists of 10 MB, with eight keys", BESIDE),
        Scenario::KeysSorts => ("beside transactions that sort 10 MB, with eight keys", BESIDE),
        Scenario::HeavyLarge => ("8 writers of 1 MB", HEAVY),
        Scenario::HeavySmall => ("256 writers of 100 B", HEAVY),
    }
}

/// The mean over some runs.
#[derive(Clone, Copy)]
struct Figure {
    value: f64,
    /// A time limit stopped the measurement, so the true value is higher.
    is_cut_off: bool,
}

impl Figure {
    fn of(results: &Results, runs: &[Run], field: &str) -> Option<Self> {
        let medians = runs.iter().map(|run| median(results.field(&run.key(), field)));
        let value = medians.sum::<Option<f64>>()? / runs.len() as f64;
        let is_cut_off = total(results, runs, &format!("{field}_cut_off")) > Some(0.0);
        value.is_finite().then_some(Self { value, is_cut_off })
    }

    fn divide(self, etcd: Self) -> Option<Self> {
        let ratio = Self { value: self.value / etcd.value, ..self };
        (ratio.value.is_finite() && !etcd.is_cut_off).then_some(ratio)
    }
}

fn total(results: &Results, runs: &[Run], field: &str) -> Option<f64> {
    runs.iter().flat_map(|run| results.field(&run.key(), field)).reduce(|sum, value| sum + value)
}

fn cell(figure: Option<Figure>, format: fn(f64) -> String) -> String {
    match figure {
        Some(Figure { value, is_cut_off: true }) => format!("**over {}**", format(value)),
        Some(Figure { value, is_cut_off: false }) => format(value),
        None => "-".into(),
    }
}

/// `scenarios` belong to the table. A figure that lacks one of its runs is a dash.
pub fn render(results: &Results, kind: Table, scenarios: &[Scenario]) -> String {
    let mut header = ["case", "figure", "Quorate", "etcd", "ratio"].map(String::from).to_vec();
    if kind == Table::Primaries {
        header.extend(REGIONS.map(|region| format!("primary in {region}")));
    }
    header.push("errors".into());
    let rows = scenarios.iter().flat_map(|&scenario| rows(results, scenario));
    format!("Cells with several figures: Quorate / etcd.\n\n{}", table(header, rows))
}

fn rows(results: &Results, scenario: Scenario) -> Vec<Vec<String>> {
    let runs = |include: &dyn Fn(&Run) -> bool| {
        [Product::Quorate, Product::Etcd].map(|product| {
            scenario.plan().filter(|run| run.product == product && include(run)).collect::<Vec<_>>()
        })
    };
    let errors = runs(&|_| true).map(|runs| error_count(total(results, &runs, "errors")));
    let (label, figures) = describe(scenario);
    // Only the first row of a scenario has its label and its errors.
    let mut once = Some((label.to_owned(), errors.join(" / ")));
    let row = |&(field, figure): &(&str, &str)| {
        let (label, errors) = once.take().unwrap_or_default();
        let [ours, etcd] = runs(&|_| true).map(|runs| Figure::of(results, &runs, field));
        let ratio = ours.zip(etcd).and_then(|(ours, etcd)| ours.divide(etcd));
        let mut cells = vec![label, figure.into(), cell(ours, number), cell(etcd, number)];
        cells.push(cell(ratio, |ratio| format!("{ratio:.2}")));
        if scenario.table() == Table::Primaries {
            cells.extend(SERVERS.map(|host| {
                let runs = runs(&|run| run.primary == host);
                runs.map(|runs| cell(Figure::of(results, &runs, field), number)).join(" / ")
            }));
        }
        cells.push(errors);
        cells
    };
    figures.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn render_with(scenario: Scenario, figures: fn(Run) -> Value) -> String {
        let mut results = Results::new(String::new(), 0);
        for run in scenario.plan() {
            results.push(run.key(), figures(run));
        }
        render(&results, scenario.table(), &[scenario])
    }

    #[test]
    fn figure_at_its_time_limit_is_a_lower_bound() {
        let table = render_with(Scenario::CatchUp, |run| match run.product {
            Product::Quorate => json!({ "catch_up_s": 150, "catch_up_s_cut_off": 1 }),
            Product::Etcd => json!({ "catch_up_s": 50, "catch_up_s_cut_off": 0 }),
        });
        assert!(table.contains("| **over 150** | 50.0 | **over 3.00** | - / - |"), "{table}");
    }

    #[test]
    fn case_without_etcd_is_printed_but_not_published() {
        let mut results = Results::new(String::new(), 0);
        let selected = [Scenario::Dark];
        for run in Scenario::Dark.plan().filter(|run| !run.is_etcd()) {
            results.push(run.key(), json!({ "pause_s": 1.5, "errors": 2 }));
        }
        assert!(Table::Links.measured(&results, &selected).is_empty());
        let table = render(&results, Table::Links, &Table::Links.with_figures(&results, &selected));
        assert!(table.contains("| 1.5 | - | - | **2** / - |"), "{table}");
    }

    #[test]
    fn mean_covers_each_running_primary() {
        let table =
            render_with(Scenario::Down, |run| json!({ "get_ms": 100 + 30 * run.primary.0 }));
        let expected = "| 150 | 130 | 1.15 | 100 / 100 | - / - | 160 / 160 | 190 / - |";
        assert!(table.contains(expected), "{table}");
    }
}
