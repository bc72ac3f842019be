//! Quorate's throughput relative to that of other systems, as a bar chart in SVG. It has its own
//! background, so it is legible on any page.
//!
//! The scale is logarithmic, and the bars begin at 1. So half the throughput looks as bad as twice
//! the throughput looks good.

use super::results::Results;
use super::rows::{Row, Section, System, select};
use super::tables::number;
use crate::Result;
use std::collections::BTreeSet;

/// Each group has a heading, and its rows as values of `--only`. We show few rows, so that the chart
/// can be read at a glance. They include the closest race with each system.
const GROUPS: [(&str, &[&str]); 3] = [
    (
        "Against SmartBFT, with the native client",
        &["smartbft-loopback/put-1", "smartbft-loopback/put-256", "smartbft-20ms/put-16"],
    ),
    ("Against CometBFT, with the native client", &["cometbft-loopback/put-256"]),
    (
        "Against etcd, which trusts its servers, through the gateway",
        &["loopback/put-1", "loopback/put-256", "loopback/get-256"],
    ),
];

const WIDTH: f64 = 800.0;
const MARGIN: f64 = 20.0;
const ROW_HEIGHT: f64 = 24.0;
/// Where a ratio of 1 is.
const PARITY: f64 = 450.0;
/// The length of a bar for a ratio of 2.
const DOUBLING: f64 = 90.0;
/// Longer bars are cut off.
const RATIOS: std::ops::RangeInclusive<f64> = 0.25..=2.5;
/// The right edges of the columns with the throughput of Quorate and of the other system.
const COLUMNS: [f64; 2] = [WIDTH - MARGIN - 90.0, WIDTH - MARGIN];

const STYLE: &str = "<style>
text { font: 14px system-ui, 'Segoe UI', Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 16px } .title, .bold { font-weight: 600 }
.note { fill: #59636e } .small { font-size: 11px } .end { text-anchor: end }
.card { fill: #ffffff; stroke: #d1d9e0 } .parity { stroke: #1f2328 }
.ahead { fill: #2f81f7 } .behind { fill: #d4882a }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .note { fill: #9198a1 } .parity { stroke: #f0f6fc }
  .card { fill: #0d1117; stroke: #3d444d }
}
</style>";

struct Chart {
    /// The baseline of the current line of text.
    y: f64,
    elements: Vec<String>,
}

pub fn draw(results_of: impl Fn(Section) -> Result<Results>) -> Result<String> {
    let mut chart = Chart { y: 32.0, elements: Vec::new() };
    let title = "Quorate's throughput, relative to other systems";
    chart.text(MARGIN, "title", title);
    chart.text(COLUMNS[1], "note end", "operations per second");
    let mut machines = BTreeSet::new();
    for (heading, selectors) in GROUPS {
        let rows = select(&Vec::from_iter(selectors.iter().map(ToString::to_string)))?.rows;
        chart.heading(heading, rows[0]);
        for row in rows {
            let results = results_of(row.section)?;
            chart.row(row, &results).ok_or(format!("the results lack {}", row.case.name()))?;
            let (_, machine) = results.environment().split_once(". ").unwrap_or_default();
            machines.insert(machine.to_owned());
        }
    }
    chart.y += 12.0;
    for note in machines.into_iter().chain(["The scale is logarithmic.".into()]) {
        chart.y += 16.0;
        chart.text(MARGIN, "note small", &note);
    }
    let height = chart.y + MARGIN;
    Ok(format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' \
         viewBox='0 0 {WIDTH} {height}' role='img'>\n<title>{title}</title>\n{STYLE}\n\
         <rect class='card' x='0.5' y='0.5' width='{}' height='{}' rx='6'/>\n{}\n</svg>\n",
        WIDTH - 1.0,
        height - 1.0,
        chart.elements.join("\n"),
    ))
}

impl Chart {
    fn heading(&mut self, heading: &str, first: Row) {
        self.y += 36.0;
        self.text(MARGIN, "bold", heading);
        self.text(COLUMNS[0], "bold end", "Quorate");
        self.text(COLUMNS[1], "bold end", first.section.baseline().map_or("", System::product));
    }

    /// None if the results lack the row.
    fn row(&mut self, row: Row, results: &Results) -> Option<()> {
        let ratio = results.ratio(row, row.section.baseline()?, "throughput")?;
        self.y += ROW_HEIGHT;
        let distance = if row.case.network.is_distant() { ", 20 ms apart (simulated)" } else { "" };
        let cache = if row.case.operation.kind == "get" { ", cached" } else { "" };
        self.text(MARGIN, "", &format!("{}{distance}{cache}", row.label()));

        let errors: f64 =
            row.systems().iter().filter_map(|&system| results.errors(row.case, system)).sum();
        let remark = if errors > 0.0 { format!(", {errors} errors") } else { String::new() };
        let length = DOUBLING * ratio.clamp(*RATIOS.start(), *RATIOS.end()).log2();
        if length >= 0.0 {
            self.bar("ahead", PARITY, length);
        } else {
            self.bar("behind", PARITY + length, -length);
        }
        let top = self.y - 17.0;
        self.elements.push(format!("<path class='parity' d='M{PARITY} {top}v{ROW_HEIGHT}'/>"));
        self.text(PARITY + length.max(0.0) + 6.0, "bold", &format!("{ratio:.2}×{remark}"));

        for (x, system) in COLUMNS.into_iter().zip(row.systems()) {
            let throughput = results.median(row.case, system, "throughput");
            self.text(x, "end", &throughput.map(number).unwrap_or_default());
        }
        Some(())
    }

    fn bar(&mut self, class: &str, x: f64, width: f64) {
        let y = self.y - 13.0;
        let size = format!("width='{width:.1}' height='16'");
        self.elements.push(format!("<rect class='{class}' x='{x:.1}' y='{y}' {size}/>"));
    }

    fn text(&mut self, x: f64, class: &str, text: &str) {
        let y = self.y;
        let text = text.replace('&', "&amp;").replace('<', "&lt;");
        self.elements.push(format!("<text class='{class}' x='{x:.1}' y='{y}'>{text}</text>"));
    }
}
