//! The results as Markdown.

use super::attacks;
use super::network::{REGION_ROUND_TRIPS, REGIONS};
use super::peers::Peer;
use super::results::Results;
use super::rows::{LARGE_PUT, Row, Section, System, UPDATE};
use crate::markdown;

/// `rows` belong to the section, and are not empty.
pub fn render(results: &Results, section: Section, rows: &[Row]) -> String {
    match section {
        Section::Hostile => return attacks::render(results, rows),
        Section::Rotation => return rotation(results, rows),
        _ => {}
    }
    let mut paragraphs = Vec::new();
    if section == Section::Regions {
        paragraphs.extend([round_trips(), placement()]);
    }
    if section.baseline().is_some() {
        let products = each_system(rows[0], |system| system.product().into());
        paragraphs.push(format!("Cells with several figures: {products}."));
    }
    paragraphs.push(table(header(section), rows.iter().map(|&row| cells(results, row))));
    let large_puts = rows.iter().filter(|row| [LARGE_PUT, UPDATE].contains(&row.case.operation));
    paragraphs.extend(large_puts.map(|&row| write_amplification(results, row)));
    let peer = section.baseline().and_then(System::peer);
    paragraphs.extend(peer.map(|peer| tunings(results, peer, rows)));
    paragraphs.join("\n\n")
}

/// The columns with a figure for each system: the title, the field of the report, and its divisor.
fn columns(section: Section) -> Vec<(&'static str, &'static str, f64)> {
    let mut columns = vec![("p50 ms", "p50_us", 1e3), ("p99 ms", "p99_us", 1e3)];
    if section == Section::CometBftFailures {
        columns.push(("longest pause, ms", "longest_pause_us", 1e3));
    }
    if section.has_cpu_times() {
        columns.push(("CPU µs: all", "cpu_us_per_operation", 1.0));
        columns.push(("CPU µs: busiest server", "busiest_cpu_us_per_operation", 1.0));
    }
    columns
}

fn header(section: Section) -> Vec<String> {
    let mut header = vec!["load".into(), "operations/s".into()];
    header.extend(section.baseline().map(|system| format!("ratio to {}", system.product())));
    header.extend(columns(section).into_iter().map(|(title, ..)| title.into()));
    header.push("errors".into());
    header
}

fn cells(results: &Results, row: Row) -> Vec<String> {
    let medians = |field, unit: f64| {
        each_system(row, |system| {
            or_dash(results.median(row.case, system, field), |value| number(value / unit))
        })
    };
    let mut cells = vec![row.label(), medians("throughput", 1.0)];
    cells.extend(row.section.baseline().map(|baseline| throughput_ratio(results, row, baseline)));
    cells.extend(columns(row.section).into_iter().map(|(_, field, unit)| medians(field, unit)));
    cells.push(each_system(row, |system| error_count(results.errors(row.case, system))));
    cells
}

pub fn tunings(results: &Results, peer: Peer, rows: &[Row]) -> String {
    let lines = rows.iter().map(|row| {
        let tuning = results.text(row.case, System::Peer(peer), "tuning");
        format!("- {}: {}", row.label(), tuning.unwrap_or("none"))
    });
    let list = lines.collect::<Vec<_>>().join("\n");
    let product = peer.product();
    format!("<details><summary>{product}'s best settings</summary>\n\n{list}\n\n</details>")
}

/// The ratio of the medians, and the lowest and highest ratio of a round.
fn throughput_ratio(results: &Results, row: Row, baseline: System) -> String {
    let ratio =
        or_dash(results.ratio(row, baseline, "throughput"), |ratio| format!("**{ratio:.2}**"));
    let [ours, theirs] =
        [row.system, baseline].map(|system| results.values(row.case, system, "throughput"));
    let mut rounds: Vec<f64> =
        ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect();
    rounds.sort_by(f64::total_cmp);
    match rounds[..] {
        [lowest, .., highest] => format!("{ratio} ({lowest:.2}–{highest:.2})"),
        _ => ratio,
    }
}

fn write_amplification(results: &Results, row: Row) -> String {
    let factors = each_system(row, |system| {
        let stored = f64::from(row.case.operation.value_bytes) * f64::from(system.nodes());
        let written = results.median(row.case, system, "written_bytes_per_operation");
        or_dash(written, |written| format!("{:.2}", written / stored))
    });
    format!("Bytes written to disk per byte stored and node ({}): {factors}.", row.label())
}

fn round_trips() -> String {
    let header = ["round trip, ms"].into_iter().chain(REGIONS).map(String::from).collect();
    let rows = REGIONS.iter().zip(REGION_ROUND_TRIPS).map(|(region, times)| {
        [region.to_string()].into_iter().chain(times.map(|time| time.to_string())).collect()
    });
    table(header, rows)
}

/// The throughput with the primary in each region. All primaries have equal terms, so that of a
/// whole rotation is their mean.
fn rotation(results: &Results, rows: &[Row]) -> String {
    let header = ["load"].into_iter().chain(REGIONS);
    let header = header.chain(["whole rotation", "etcd", "ratio to etcd", "errors"]);
    let loads = rows.iter().filter(|row| row.system.first_region() == 0).map(|first| {
        let case = first.case;
        let turns = Vec::from_iter(rows.iter().filter(|row| row.case == case));
        let throughput = |system| results.median(case, system, "throughput");
        let rates = Vec::from_iter((0..REGIONS.len() as u16).map(|region| {
            throughput(turns.iter().find(|row| row.system.first_region() == region)?.system)
        }));
        let mean = rates.iter().copied().sum::<Option<f64>>().map(|sum| sum / rates.len() as f64);
        let etcd = throughput(System::Etcd);

        let mut cells = vec![first.label()];
        cells.extend(rates.into_iter().chain([mean, etcd]).map(|rate| or_dash(rate, number)));
        let ratio = mean.zip(etcd).map(|(ours, theirs)| ours / theirs);
        cells.push(or_dash(ratio, |ratio| format!("**{ratio:.2}**")));
        cells.push(error_count(turns.iter().map(|row| results.errors(case, row.system)).sum()));
        cells
    });
    let table = table(header.map(String::from).collect(), loads);
    format!("Operations per second, by the region of Quorate's primary:\n\n{table}")
}

fn placement() -> String {
    let [home, second, third, _] = REGIONS;
    format!(
        "The application and its gateway are in {home}. Quorate has a replica in each region, \
         and its primary is in {home}.\netcd has its leader in {home}, and followers in \
         {second} and {third}."
    )
}

pub fn table(header: Vec<String>, rows: impl Iterator<Item = Vec<String>>) -> String {
    markdown::table(header, 1, rows)
}

fn each_system(row: Row, cell: impl Fn(System) -> String) -> String {
    row.systems().into_iter().map(cell).collect::<Vec<_>>().join(" / ")
}

pub fn or_dash(value: Option<f64>, format: impl Fn(f64) -> String) -> String {
    value.map_or("-".into(), format)
}

pub fn error_count(count: Option<f64>) -> String {
    or_dash(count, |count| if count == 0.0 { "0".into() } else { format!("**{count}**") })
}

/// One decimal below 100, and thousands separators above.
pub fn number(value: f64) -> String {
    if value < 99.95 {
        return format!("{value:.1}");
    }
    markdown::with_separators(format!("{value:.0}"))
}
