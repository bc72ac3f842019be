//! Quorate's throughput relative to that of CometBFT and of etcd, as a bar chart in SVG. It has its
//! own background, so it is legible on any page.
//!
//! The scale is logarithmic, and the bars begin at 1. So half the throughput looks as bad as twice
//! the throughput looks good.

use super::results::Results;
use super::rows::{Row, Section, System};
use super::tables::number;

/// Each group has a heading, and the rows of its sections.
const GROUPS: [(&str, &[Section]); 2] = [
    (
        "Against CometBFT: four servers each, and clients that sign each request",
        &[Section::CometBft, Section::CometBftDelayed, Section::CometBftFailures],
    ),
    (
        "Against etcd, which trusts its three servers: with etcd's own client",
        &[Section::Loopback, Section::Delayed],
    ),
];

const WIDTH: f64 = 880.0;
const MARGIN: f64 = 20.0;
const ROW_HEIGHT: f64 = 19.0;
/// Where a ratio of 1 is.
const PARITY: f64 = 480.0;
/// The length of a bar for a ratio of 2.
const DOUBLING: f64 = 48.0;
/// Longer bars are cut off.
const RATIOS: std::ops::RangeInclusive<f64> = 0.2..=16.0;
/// The right edges of the columns with the throughput of Quorate and of the other system.
const COLUMNS: [f64; 2] = [WIDTH - MARGIN - 80.0, WIDTH - MARGIN];

const STYLE: &str = "<style>
text { font: 13px system-ui, 'Segoe UI', Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 16px } .title, .bold { font-weight: 600 }
.note { fill: #59636e } .small { font-size: 11px } .end { text-anchor: end }
.card { fill: #ffffff; stroke: #d1d9e0 } .parity { stroke: #1f2328 }
.ahead { fill: #2f81f7 } .behind { fill: #d4882a }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .note { fill: #9198a1 } .parity { stroke: #f0f6fc }
  .card { fill: #0d1117; stroke: #3d444d }
}
</style>";

struct Chart<'a> {
    results: &'a Results,
    /// The baseline of the current line of text.
    y: f64,
    elements: Vec<String>,
}

pub fn sections() -> impl Iterator<Item = &'static Section> {
    GROUPS.into_iter().flat_map(|(_, sections)| sections)
}

pub fn draw(results: &Results) -> String {
    let mut chart = Chart { results, y: 32.0, elements: Vec::new() };
    let title = "Quorate's throughput, relative to CometBFT and etcd";
    chart.text(MARGIN, "title", title);
    for (heading, sections) in GROUPS {
        chart.group(heading, sections);
    }
    chart.y += 12.0;
    let (versions, machine) = results.environment().split_once(". ").unwrap_or_default();
    for line in [&format!("{versions}. The scale is logarithmic."), machine] {
        chart.y += 16.0;
        chart.text(MARGIN, "note small", line);
    }
    let height = chart.y + MARGIN;
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' \
         viewBox='0 0 {WIDTH} {height}' role='img'>\n<title>{title}</title>\n{STYLE}\n\
         <rect class='card' x='0.5' y='0.5' width='{}' height='{}' rx='6'/>\n{}\n</svg>\n",
        WIDTH - 1.0,
        height - 1.0,
        chart.elements.join("\n"),
    )
}

impl Chart<'_> {
    fn group(&mut self, heading: &str, sections: &[Section]) {
        self.y += 34.0;
        self.text(MARGIN, "bold", heading);
        self.text(COLUMNS[1], "note end", "operations per second");
        self.y += ROW_HEIGHT;
        self.text(PARITY - 8.0, "note end", "← slower");
        self.text(PARITY + 8.0, "note", "faster →");
        self.text(COLUMNS[0], "bold end", "Quorate");
        self.text(COLUMNS[1], "bold end", sections[0].baseline().map_or("", System::product));

        let top = self.y - 12.0;
        for row in sections.iter().flat_map(|section| section.rows()) {
            // What matters about the others is their pause, and not their throughput.
            if row.case.signal().is_none() {
                self.row(row);
            }
        }
        let bottom = self.y + 7.0;
        self.elements.push(format!("<path class='parity' d='M{PARITY} {top}V{bottom}'/>"));
    }

    fn row(&mut self, row: Row) {
        let Some(other) = row.section.baseline() else { return };
        let Some(ratio) = self.results.ratio(row, other, "throughput") else { return };
        self.y += ROW_HEIGHT;
        let distance = if row.case.network.is_distant() { "20 ms apart: " } else { "" };
        self.text(MARGIN, "", &format!("{distance}{}", row.label()));

        let errors: f64 =
            row.systems().iter().filter_map(|&system| self.results.errors(row.case, system)).sum();
        let remark = if errors > 0.0 { format!(", {errors} errors") } else { String::new() };
        let length = DOUBLING * ratio.clamp(*RATIOS.start(), *RATIOS.end()).log2();
        if length >= 0.0 {
            self.bar("ahead", PARITY, length);
        } else {
            self.bar("behind", PARITY + length, -length);
        }
        self.text(PARITY + length.max(0.0) + 6.0, "bold", &format!("{ratio:.2}×{remark}"));

        for (x, system) in COLUMNS.into_iter().zip(row.systems()) {
            let throughput = self.results.median(row.case, system, "throughput");
            self.text(x, "end", &throughput.map(number).unwrap_or_default());
        }
    }

    fn bar(&mut self, class: &str, x: f64, width: f64) {
        let y = self.y - 11.0;
        let size = format!("width='{width:.1}' height='13'");
        self.elements.push(format!("<rect class='{class}' x='{x:.1}' y='{y}' {size}/>"));
    }

    fn text(&mut self, x: f64, class: &str, text: &str) {
        let y = self.y;
        let text = text.replace('&', "&amp;").replace('<', "&lt;");
        self.elements.push(format!("<text class='{class}' x='{x:.1}' y='{y}'>{text}</text>"));
    }
}
